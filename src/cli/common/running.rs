//! Talks to the running cosigner, through its control socket or its `[ops] listen` address.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use serde::de::DeserializeOwned;

use crate::cli::Failure;
use crate::config::{OpsListen, Overrides};
use crate::home::Home;
use crate::node::{ControlReply, ControlRequest, ask_cosigner};
use crate::ops::Status;
use crate::rpc::{LocalError, get_local};
use crate::wire_text::Refusal;

/// Explains why the control socket did not answer. `hint` says what to do if the cosigner is
/// running.
pub(in crate::cli) fn no_reply(home: &Home, error: &io::Error, hint: &str) -> Failure {
    let socket = home.control_socket();
    let socket = socket.display();
    Failure::failed(match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => format!(
            "no cosigner is listening at {socket}: {error}. Run `cosigner status` to see whether it \
             is running. If it is, its log says why it could not open the socket"
        ),
        _ => format!("the cosigner did not answer at {socket}: {error}. {hint}"),
    })
}

/// Converts the cosigner's rejection of a request into a failure.
pub(in crate::cli) fn rejection_failure(reason: String) -> Failure {
    match Refusal::from_control_socket(&reason) {
        Refusal::UnknownRequest => Failure::failed(
            "the running cosigner is an older release that does not support this command. Restart \
             it with this binary",
        ),
        Refusal::AwaitsOperator | Refusal::Rejected => Failure::usage(reason),
    }
}

/// Sends a request to the control socket. A rejected or failed request becomes an error.
pub(in crate::cli) fn ask(home: &Home, request: &ControlRequest) -> Result<ControlReply, Failure> {
    ask_with_hint(home, request, "Check its log")
}

/// Like [`ask`], with a custom hint for when the cosigner does not answer.
pub(in crate::cli) fn ask_with_hint(
    home: &Home,
    request: &ControlRequest,
    hint: &str,
) -> Result<ControlReply, Failure> {
    match ask_cosigner(home, request).map_err(|error| no_reply(home, &error, hint))? {
        ControlReply::Rejected { why } => Err(rejection_failure(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        reply => Ok(reply),
    }
}

/// Asks the running cosigner to change its home directory. Returns whether anything changed.
pub(in crate::cli) fn request_change(
    home: &Home,
    request: &ControlRequest,
) -> Result<bool, Failure> {
    let reply = ask_cosigner(home, request).map_err(|error| {
        let socket = home.control_socket();
        Failure::failed(format!(
            "a process is using this home directory but did not answer at {}: {error}. Try again \
             once the cosigner has fully started or stopped",
            socket.display()
        ))
    })?;

    match reply {
        ControlReply::Changed { changed } => Ok(changed),
        ControlReply::Rejected { why } => Err(Failure::usage(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        other => Err(Failure::failed(format!("unexpected reply from the cosigner: {other:?}"))),
    }
}

/// Where to ask.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct RunningArgs {
    /// Query this address, if the cosigner was started with this flag or environment variable
    #[arg(long, env = "COSIGNER_OPS_LISTEN", value_name = "ADDR")]
    ops_listen: Option<OpsListen>,
}

/// An HTTP client for the status endpoints of a cosigner, which may or may not be running.
pub(in crate::cli) struct StatusClient {
    address: SocketAddr,
}

impl StatusClient {
    pub(in crate::cli) fn new(home: &Home, args: &RunningArgs) -> Result<Self, Failure> {
        // With `--ops-listen`, no home directory is needed.
        let address = match args.ops_listen {
            Some(OpsListen(address)) => address,
            None => home.settings(&Overrides::default())?.ops_listen,
        };
        let disabled =
            "[ops] listen is disabled in cosigner.toml, so this cosigner does not serve its status";
        Ok(Self { address: address.ok_or_else(|| Failure::usage(disabled))? })
    }

    pub(in crate::cli) fn get(&self, path: &str) -> Result<String, Failure> {
        get_local(self.address, path).map_err(|error| match error {
            LocalError::BadRequest(refusal) => Failure::failed(format!(
                "the running cosigner rejected the request: {}",
                refusal.trim_end()
            )),
            other => self.no_answer(&other),
        })
    }

    pub(in crate::cli) fn status_json(&self) -> Result<String, Failure> {
        self.get("/status")
    }

    pub(in crate::cli) fn parse<T: DeserializeOwned>(&self, text: &str) -> Result<T, Failure> {
        serde_json::from_str(text).map_err(|error| self.no_answer(&error))
    }

    pub(in crate::cli) fn status(&self) -> Result<Status, Failure> {
        self.parse(&self.status_json()?)
    }

    fn no_answer(&self, error: &dyn Display) -> Failure {
        Failure::failed(format!(
            "no answer from http://{} ([ops] listen): {error}. The cosigner is not running, or it \
             was started with a different --ops-listen",
            self.address
        ))
    }
}
