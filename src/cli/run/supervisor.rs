//! `start --supervise`: keeps a container running while its cosigner is stopped, so that the
//! commands for a stopped cosigner can run in that container.
//!
//! The supervisor runs the cosigner as a child process, and never locks the home directory or the
//! boot record. It stays after exit codes 0, 2 and 3, which systemd does not restart either. It then
//! answers the health checks until a second `cosigner start` asks for a new child. After any other
//! exit it exits too, and leaves the restart and its backoff to the container runtime.
//!
//! The supervisor never restarts the cosigner by itself. A stop is not stored, so a new container
//! starts the cosigner, as a reboot would.

mod socket;

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use cosigner_daemon::control::{ShowReload, ask_cosigner};
use cosigner_home::Home;
use cosigner_home::config::{OpsListen, Overrides};
use cosigner_home::failure::{Exit, Failure};
use cosigner_monitor::{STOPPED_PREFIX, serve_stopped};
use cosigner_net::rpc::{LocalError, get_local};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpListener;
use tokio::signal::unix::{self, SignalKind, signal};

use crate::cli::common::script::POLL_INTERVAL;
use crate::cli::{note, print};
use crate::fs::remove_if_exists;
use socket::{Directory, Listener, Reply, Request, Stop};

/// The environment variable of `--supervise`.
pub(super) const VARIABLE: &str = "COSIGNER_SUPERVISE";

pub(in crate::cli) const START_SERVICE: &str = "systemctl enable --now cosigner";

/// How long a second `cosigner start` waits for the cosigner to answer.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Finds the home directory. The result can change while an operator repairs the volume.
pub(in crate::cli) type FindHome<'a> = &'a dyn Fn() -> Result<Home, Failure>;

fn is_enabled() -> bool {
    env::var_os(VARIABLE).is_some_and(|value| value == "true")
}

/// Whether this container's supervisor is listening at `address`, which it frees before a start.
pub(in crate::cli) fn is_listening_at(address: SocketAddr) -> bool {
    is_enabled()
        && matches!(
            get_local(address, "/readyz"),
            Err(LocalError::Status { body, .. }) if body.starts_with(STOPPED_PREFIX)
        )
}

/// The command with which an operator starts the cosigner in this environment.
pub(in crate::cli) fn start_command() -> &'static str {
    if is_enabled() { "cosigner start" } else { START_SERVICE }
}

/// Becomes the supervisor. If one is already running, asks it to start the cosigner.
pub(super) fn run(find_home: FindHome<'_>, overrides: &Overrides) -> Result<(), Failure> {
    let directory = Directory::create()?;
    let Some(_lock) = directory.lock().map_err(system_failure)? else {
        // A container that restarts in a loop must not keep starting a stopped cosigner.
        if rustix::process::getpid().is_init() {
            return Err(Failure::refused(
                "another container is running a cosigner with this RUNTIME_DIRECTORY. Stop it first",
            ));
        }
        return request_start(&directory, &find_home()?);
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(system_failure)?.block_on(async {
        Supervisor::new(directory, find_home, overrides).map_err(system_failure)?.run().await
    })
}

/// Leaves a child's error message for its supervisor. The exit code suffices if this fails.
pub(super) fn report_failure(file: &Path, failure: &Failure) {
    let _ = fs::write(file, &failure.message);
}

fn system_failure(error: io::Error) -> Failure {
    Failure::failed(format!("cannot supervise the cosigner: {error}"))
}

/// Asks the supervisor for one start, and waits until the cosigner answers or has failed.
fn request_start(directory: &Directory, home: &Home) -> Result<(), Failure> {
    let started_at = Instant::now();
    let mut has_started = false;

    while started_at.elapsed() < START_TIMEOUT {
        // A cosigner that was just drained may still be exiting, so keep asking for the start.
        let request = Request { home: home.root().to_owned(), wants_start: !has_started };
        match directory.ask(&request)? {
            Reply::Starting => has_started = true,
            Reply::Running if ask_cosigner(home, &ShowReload).is_ok() => {
                return print(if has_started { "started\n" } else { "already running\n" });
            }
            Reply::Running => {}
            Reply::Stopped(Stop::Drained) => {
                return Err(Failure::failed("the cosigner started, but was stopped again"));
            }
            Reply::Stopped(Stop::Invalid(message)) => return Err(Failure::usage(message)),
            Reply::Stopped(Stop::Refused(message)) => return Err(Failure::refused(message)),
            Reply::OtherHome => {
                return Err(Failure::usage(
                    "the running supervisor uses another home directory. Check --home",
                ));
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    Err(Failure::failed("the cosigner is running but has not answered yet. Check its log"))
}

struct Supervisor<'a> {
    directory: Directory,
    find_home: FindHome<'a>,
    overrides: &'a Overrides,
    listener: Listener,
    terminate: unix::Signal,
    interrupt: unix::Signal,
    hangup: unix::Signal,
    child_changed: unix::Signal,
    /// Whether SIGTERM or SIGINT has arrived.
    is_exiting: bool,
}

impl<'a> Supervisor<'a> {
    fn new(
        directory: Directory,
        find_home: FindHome<'a>,
        overrides: &'a Overrides,
    ) -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            child_changed: signal(SignalKind::child())?,
            listener: directory.listen()?,
            directory,
            find_home,
            overrides,
            is_exiting: false,
        })
    }

    async fn run(mut self) -> Result<(), Failure> {
        while !self.is_exiting {
            let child = self.spawn().map_err(system_failure)?;
            let status = self.wait_for_exit(child).await.map_err(system_failure)?;
            let stop = self.classify(status)?;
            if !self.is_exiting {
                self.stay_stopped(&stop).await;
            }
        }
        Ok(())
    }

    fn spawn(&self) -> io::Result<Child> {
        let failure_file = self.directory.failure_file();
        remove_if_exists(&failure_file)?;

        Command::new(env::current_exe()?)
            .args(env::args_os().skip(1))
            .args(["--ends-with-parent", &std::process::id().to_string(), "--failure-file"])
            .arg(failure_file)
            .spawn()
    }

    /// Forwards signals to the cosigner until it exits.
    async fn wait_for_exit(&mut self, mut child: Child) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }

            let signal = tokio::select! {
                _ = self.terminate.recv() => Signal::TERM,
                _ = self.interrupt.recv() => Signal::TERM,
                _ = self.hangup.recv() => Signal::HUP,
                _ = self.child_changed.recv() => continue,
                caller = self.listener.accept() => {
                    caller.answer(self.find_home, |_| Reply::Running).await;
                    continue;
                }
            };
            self.is_exiting |= signal == Signal::TERM;
            kill_process(Pid::from_child(&child), signal)?;
        }
    }

    /// Says why the cosigner stays stopped. Fails if the container runtime should restart it.
    fn classify(&self, status: ExitStatus) -> Result<Stop, Failure> {
        let message = || {
            fs::read_to_string(self.directory.failure_file())
                .unwrap_or_else(|_| "the cosigner failed. Check its log".to_owned())
        };

        match status.code() {
            Some(0) => Ok(Stop::Drained),
            Some(code) if code == Exit::Usage as i32 => Ok(Stop::Invalid(message())),
            Some(code) if code == Exit::Refused as i32 => Ok(Stop::Refused(message())),
            // A cosigner that is still loading its home directory does not handle SIGTERM yet.
            None if self.is_exiting && status.signal() == Some(Signal::TERM.as_raw()) => {
                Ok(Stop::Drained)
            }
            _ => Err(Failure::failed(format!("the cosigner failed ({status})"))),
        }
    }

    /// Answers health checks until an operator asks for a start, or a signal ends the supervisor.
    async fn stay_stopped(&mut self, stop: &Stop) {
        note(format_args!("cosigner: stopped until you run `cosigner start` in this container"));
        let health = serve_health((self.find_home)().ok(), self.overrides, stop);
        tokio::pin!(health);
        let reply =
            |wants_start| if wants_start { Reply::Starting } else { Reply::Stopped(stop.clone()) };

        while !self.is_exiting {
            tokio::select! {
                _ = self.terminate.recv() => self.is_exiting = true,
                _ = self.interrupt.recv() => self.is_exiting = true,
                // Otherwise the signal would reach the next child before it can handle it.
                _ = self.hangup.recv() => {}
                never = &mut health => match never {},
                caller = self.listener.accept() => {
                    if matches!(caller.answer(self.find_home, reply).await, Some(Reply::Starting)) {
                        return;
                    }
                }
            }
        }
    }
}

/// Serves the health checks at the cosigner's address. Dropping the future frees the port.
async fn serve_health(home: Option<Home>, overrides: &Overrides, stop: &Stop) -> Infallible {
    let settings = home.as_ref().and_then(|home| home.settings(overrides).ok());
    let (address, hosts) = match settings {
        Some(settings) => (settings.ops_listen, settings.ops_hosts),
        None => (overrides.ops_listen.and_then(|OpsListen(address)| address), None),
    };

    let reason = match stop {
        Stop::Drained => "the cosigner was drained",
        Stop::Invalid(_) if home.is_some_and(|home| !home.cosigner_toml().exists()) => {
            "the last start found no home directory. If it is still missing, load it or run \
             `cosigner restore`"
        }
        // The message may quote a secret from cosigner.toml, and this port has no authentication.
        Stop::Invalid(_) => "the last start found an invalid configuration. See the log",
        Stop::Refused(message) => message,
    };
    let text = format!("{STOPPED_PREFIX}{reason}. To start the cosigner, run `cosigner start`\n");

    if let Some(address) = address {
        match TcpListener::bind(address).await {
            Ok(listener) => serve_stopped(listener, hosts, text).await,
            Err(error) => note(format_args!("warning: cannot serve /livez on {address}: {error}")),
        }
    }
    pending().await
}
