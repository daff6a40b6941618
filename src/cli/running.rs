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
            "no cosigner is listening at {socket}: {why}. Run `cosigner status` to see whether it \
             is running. If it is, its log says why it could not open the socket"
        ),
        _ => format!("the cosigner did not answer at {socket}: {why}. {hint}"),
    })
}

/// A request that the node refuses.
pub(super) fn unfit(why: String) -> Failure {
    match Refusal::from_control_socket(&why) {
        Refusal::UnknownRequest => Failure::failed(
            "the running cosigner is an older release that does not support this command. Restart \
             it with this binary",
        ),
        Refusal::AwaitsOperator | Refusal::Rejected => Failure::usage(why),
    }
}

/// Asks the running node.
pub(super) fn ask(home: &Home, request: &ControlRequest) -> Result<ControlReply, Failure> {
    ask_or_say(home, request, "Check its log")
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
            "a process is using this home directory but did not answer at {}: {why}. Try again \
             once the cosigner has fully started or stopped",
            socket.display()
        ))
    })?;
    match reply {
        ControlReply::Changed { changed } => Ok(changed),
        ControlReply::Unfit { why } => Err(Failure::usage(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        other => Err(Failure::failed(format!("unexpected reply from the cosigner: {other:?}"))),
    }
}

/// Where to ask.
#[derive(Debug, clap::Args)]
pub(super) struct RunningArgs {
    /// Query this address, if the cosigner was started with this flag or environment variable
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
        let off =
            "[ops] listen is disabled in cosigner.toml, so this cosigner does not serve its status";
        Ok(Self { address: address.ok_or_else(|| Failure::usage(off))? })
    }

    pub(super) fn get(&self, path: &str) -> Result<String, Failure> {
        get_local(self.address, path).map_err(|error| match error {
            LocalError::BadRequest(refusal) => Failure::failed(format!(
                "the running cosigner rejected the request: {}",
                refusal.trim_end()
            )),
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
            "no answer from http://{} ([ops] listen): {why}. The cosigner is not running, or it \
             was started with a different --ops-listen",
            self.address
        ))
    }
}
