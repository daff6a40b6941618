//! What a running node says of itself at its `[ops] listen` address.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use serde::de::DeserializeOwned;

use super::Failure;
use crate::config::{OpsListen, Overrides};
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, ask_node};
use crate::ops::Status;
use crate::rpc::{LocalError, get_local};
use crate::wire_text::Refusal;

/// Why a request to the running node's socket has no answer. `hint` says what to do if the node runs.
pub(super) fn no_reply(home: &Home, why: &io::Error, hint: &str) -> Failure {
    let socket = home.control_socket();
    let socket = socket.display();
    Failure::failed(match why.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => format!(
            "no node listens at {socket}: {why}. `cosigner status` shows whether it runs; if it does, its log says why it \
             does not listen there"
        ),
        _ => format!("the node gives no answer at {socket}: {why}. {hint}"),
    })
}

/// A request that the node refuses.
pub(super) fn unfit(why: String) -> Failure {
    match Refusal::from_control_socket(&why) {
        Refusal::UnknownRequest => Failure::failed(
            "the running node is of an earlier release, which does not know this: restart it with this program",
        ),
        Refusal::Rejected => Failure::usage(why),
    }
}

/// Asks the running node.
pub(super) fn ask(home: &Home, request: &ControlRequest) -> Result<ControlReply, Failure> {
    ask_or_say(home, request, "Its log shows what it does")
}

/// The same, with what is to be said if it does not answer.
pub(super) fn ask_or_say(
    home: &Home,
    request: &ControlRequest,
    hint: &str,
) -> Result<ControlReply, Failure> {
    match ask_node(home, request).map_err(|why| no_reply(home, &why, hint))? {
        ControlReply::Unfit { why } => Err(unfit(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        reply => Ok(reply),
    }
}

/// Has the node that uses this home change it. Returns whether that made a difference.
pub(super) fn change_in_node(home: &Home, request: &ControlRequest) -> Result<bool, Failure> {
    let reply = ask_node(home, request).map_err(|why| {
        let socket = home.control_socket();
        Failure::failed(format!(
            "a process uses this home, but does not answer at {}: {why}. Run this again when the node runs, or when it \
             is stopped",
            socket.display()
        ))
    })?;
    match reply {
        ControlReply::Changed { changed } => Ok(changed),
        ControlReply::Unfit { why } => Err(Failure::usage(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        other => Err(Failure::failed(format!("the node gives another answer: {other:?}"))),
    }
}

/// Where to ask.
#[derive(Debug, clap::Args)]
pub(super) struct RunningArgs {
    /// Where the node serves its status, if it was started with this flag or variable
    #[arg(long, env = "COSIGNER_OPS_LISTEN", value_name = "ADDR")]
    ops_listen: Option<OpsListen>,
}

/// A node that serves its status, if it runs.
pub(super) struct Running {
    address: SocketAddr,
}

impl Running {
    pub(super) fn of(home: &Home, args: &RunningArgs) -> Result<Self, Failure> {
        // Where the address is given, no home is needed.
        let address = match args.ops_listen {
            Some(OpsListen(address)) => address,
            None => home.settings(&Overrides::default())?.ops_listen,
        };
        let off = "[ops] listen is switched off in this home, so its node serves no status";
        Ok(Self { address: address.ok_or_else(|| Failure::usage(off))? })
    }

    pub(super) fn get(&self, path: &str) -> Result<String, Failure> {
        get_local(self.address, path).map_err(|error| match error {
            LocalError::BadRequest(refusal) => {
                Failure::failed(format!("the running node says: {}", refusal.trim_end()))
            }
            other => self.no_answer(&other),
        })
    }

    pub(super) fn text(&self) -> Result<String, Failure> {
        self.get("/status")
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, text: &str) -> Result<T, Failure> {
        serde_json::from_str(text).map_err(|why| self.no_answer(&why))
    }

    pub(super) fn status(&self) -> Result<Status, Failure> {
        self.parse(&self.text()?)
    }

    fn no_answer(&self, why: &dyn Display) -> Failure {
        Failure::failed(format!(
            "no answer from http://{} ([ops] listen): {why}; \
             this node is not running, or it was started with another --ops-listen",
            self.address
        ))
    }
}
