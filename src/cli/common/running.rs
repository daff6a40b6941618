//! Talks to the running cosigner, through its control socket or its `[ops] listen` address.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cosigner_daemon::control::{Changed, ReportChain, ask_cosigner};
use cosigner_engine::call::{Call, CallError};
use cosigner_home::Home;
use cosigner_home::config::{OpsListen, Overrides};
use cosigner_monitor::{STOPPED_PREFIX, Status};
use cosigner_net::rpc::{LocalError, get_local};
use serde::de::DeserializeOwned;

use crate::cli::{Failure, note};
use crate::types::ChainId;

/// How long a cosigner may take to restart for a reload.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Makes a request again if the cosigner restarts meanwhile, as a command on another cosigner can
/// cause. The request must be safe to repeat.
pub(in crate::cli) fn across_restarts<T>(
    mut request: impl FnMut() -> Result<T, CallError>,
) -> Result<T, CallError> {
    let mut restart = RestartWait::default();
    loop {
        match request() {
            Err(error) if restart.wait_after(&error) => {}
            result => return result,
        }
    }
}

/// The wait for a cosigner that is restarting, with the time at which it began.
#[derive(Default)]
pub(in crate::cli) struct RestartWait(Option<Instant>);

impl RestartWait {
    /// Sleeps briefly if the error may be due to a restart. Returns whether to try again.
    pub(in crate::cli) fn wait_after(&mut self, error: &CallError) -> bool {
        use io::ErrorKind::{
            BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof,
        };

        // A restart leaves the socket file in place, whereas a clean stop removes it. So a missing
        // file counts as a restart only once another error has shown that one is under way.
        let is_restarting = match error {
            CallError::NoAnswer(NotFound, _) => self.0.is_some(),
            CallError::NoAnswer(kind, _) => {
                [ConnectionRefused, ConnectionReset, BrokenPipe, UnexpectedEof].contains(kind)
            }
            _ => false,
        };
        if !is_restarting || self.0.is_some_and(|at| at.elapsed() > RESTART_TIMEOUT) {
            return false;
        }

        if self.0.is_none() {
            note(format_args!("waiting for the cosigner to start"));
            self.0 = Some(Instant::now());
        }
        std::thread::sleep(RESTART_POLL_INTERVAL);
        true
    }
}

/// Converts the error of a request. `hint` says what to do if a running cosigner did not answer.
pub(in crate::cli) fn request_failure(home: &Home, error: CallError, hint: &str) -> Failure {
    let socket = home.control_socket();
    let socket = socket.display();
    match error {
        CallError::Rejected(reason) => Failure::usage(reason),
        CallError::Failed(_) | CallError::NotReady => Failure::failed(error),
        CallError::Unsupported => Failure::failed(
            "the running cosigner is an older release that does not support this command. Restart \
             it with this binary",
        ),
        CallError::NoAnswer(io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused, _) => {
            Failure::failed(format!(
                "no cosigner is listening at {socket}: {error}. Run `cosigner status` to see \
                 whether it is running. If it is, its log says why it could not open the socket"
            ))
        }
        CallError::NoAnswer(..) => {
            Failure::failed(format!("the cosigner did not answer at {socket}: {error}. {hint}"))
        }
    }
}

/// Sends a request to the control socket.
pub(in crate::cli) fn ask<C: Call>(home: &Home, request: &C) -> Result<C::Reply, Failure> {
    ask_with_hint(home, request, "Check its log")
}

/// Whether the cosigner is running, and answers for this chain.
pub(in crate::cli) fn is_served(home: &Home, chain: &ChainId) -> bool {
    ask_cosigner(home, &ReportChain(chain.clone())).is_ok()
}

/// Like [`ask`], but waits for a cosigner that is restarting.
pub(in crate::cli) fn ask_across_restarts<C: Call>(
    home: &Home,
    request: &C,
) -> Result<C::Reply, Failure> {
    across_restarts(|| ask_cosigner(home, request))
        .map_err(|error| request_failure(home, error, "Check its log"))
}

/// Like [`ask`], with a custom hint for when the cosigner does not answer.
pub(in crate::cli) fn ask_with_hint<C: Call>(
    home: &Home,
    request: &C,
    hint: &str,
) -> Result<C::Reply, Failure> {
    ask_cosigner(home, request).map_err(|error| request_failure(home, error, hint))
}

/// Asks the process that has locked the home directory to change it. Returns whether anything
/// changed.
pub(in crate::cli) fn request_change(
    home: &Home,
    request: &impl Call<Reply = Changed>,
) -> Result<bool, Failure> {
    ask_cosigner(home, request).map(|reply| reply.changed).map_err(|error| match error {
        CallError::NoAnswer(..) => Failure::failed(format!(
            "a process is using this home directory but did not answer at {}: {error}. Try again \
             once the cosigner has fully started or stopped",
            home.control_socket().display()
        )),
        error => request_failure(home, error, ""),
    })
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
            LocalError::Status { body, .. } if body.starts_with(STOPPED_PREFIX) => {
                Failure::failed(body.trim_end())
            }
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
