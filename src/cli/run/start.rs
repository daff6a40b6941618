//! `start`: sets up logging and process limits, loads the home directory, and runs the cosigner.

use std::path::PathBuf;
use std::time::Duration;

use cosigner_daemon::commands::launch;
use cosigner_daemon::{Origin, survive_hangup};
use cosigner_home::config::{LogFormat, LogLevel, Settings};
use cosigner_home::keystore::KeystoreError;
use cosigner_home::{Home, protect_memory};
use cosigner_monitor::{LogError, LogStyle, init_log};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use tracing::warn;

use super::supervisor::{self, FindHome};
use crate::cli::Failure;
use crate::cli::common::overrides::OverrideArgs;
use crate::cli::common::variables;

/// An open file limit that is enough for all chains, peers and other connections.
const MIN_OPEN_FILES: u64 = 512;

/// The open file limit is raised no further, because credential helpers that the cosigner starts
/// may iterate over every possible file descriptor.
const MAX_OPEN_FILES: u64 = 4096;

/// How long a start waits for another process to unlock the home directory.
const HOME_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The same wait under a supervisor. A pod that was deleted by force can hold the lock for its grace
/// period, and its successor would otherwise stay stopped.
const SUPERVISED_HOME_LOCK_TIMEOUT: Duration = Duration::from_secs(20);

/// Run the cosigner until SIGTERM or SIGINT
///
/// Checks the home directory, connects to the nodes and the other cosigners, and signs. On
/// shutdown, it first finishes the signatures in progress. SIGHUP has the same effect as `cosigner
/// reload`.
///
/// With --supervise, a container keeps running while its cosigner is stopped: after `cosigner
/// drain`, or an error with exit code 2 or 3. Run `restore` or `state` commands in the container,
/// and then this command again. It starts the cosigner with the original flags, and returns.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner start --home /var/lib/cosigner
  cosigner start --validator tcp://10.0.0.1:26659 --log-level debug

Flags override COSIGNER_… environment variables, which override cosigner.toml.")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    overrides: OverrideArgs,
    /// Keep running and answer /livez while the cosigner is stopped (for Kubernetes)
    #[arg(long, env = supervisor::VARIABLE)]
    supervise: bool,
    /// Also write the error message to this file, for the supervisor
    #[arg(long, value_name = "FILE", hide = true)]
    failure_file: Option<PathBuf>,
    /// Exit immediately when the parent process with this PID exits
    #[arg(long, value_name = "PID", hide = true)]
    ends_with_parent: Option<i32>,
    /// Only check that this key can be used, as a running cosigner does before a reload
    #[arg(long = "try-key", value_name = "NAME", hide = true)]
    try_keys: Vec<String>,
}

pub(in crate::cli) fn run(find_home: FindHome<'_>, args: &Args) -> Result<(), Failure> {
    survive_hangup();
    // Child processes inherit the flag or its variable.
    let is_child = args.ends_with_parent.is_some() || !args.try_keys.is_empty();
    if args.supervise && !is_child {
        return supervisor::run(find_home, &args.overrides.overrides());
    }

    let result = find_home().and_then(|home| run_cosigner(&home, args));
    if let (Err(failure), Some(file)) = (&result, &args.failure_file) {
        supervisor::report_failure(file, failure);
    }
    result
}

fn run_cosigner(home: &Home, args: &Args) -> Result<(), Failure> {
    if !args.try_keys.is_empty() {
        let settings = Origin::read(home, args.overrides.overrides())?.settings()?;
        return cosigner_daemon::try_keys(home, &settings, &args.try_keys).map_err(Failure::failed);
    }

    if let Some(parent) = args.ends_with_parent {
        // This fails only for an invalid signal.
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
        // The parent may have exited before the signal was set up.
        if getppid().map(Pid::as_raw_pid) != Some(parent) {
            return Ok(());
        }
    }

    let lock_timeout =
        if args.supervise { SUPERVISED_HOME_LOCK_TIMEOUT } else { HOME_LOCK_TIMEOUT };

    launch(home, args.overrides.overrides(), lock_timeout, set_up_process, warn_of_leftovers)
}

pub(super) fn start_log(level: &LogLevel, format: LogFormat) -> Result<(), Failure> {
    let style = match format {
        LogFormat::Text => LogStyle::Text,
        LogFormat::Json => LogStyle::Json,
    };
    init_log(level.as_str(), style).map_err(|error| match error {
        LogError::Level(_) => Failure::usage(error),
        LogError::System(_) => Failure::failed(error),
    })
}

fn set_up_process(settings: &Settings) -> Result<(), Failure> {
    let mut warnings = variables::unknown_variable_warnings(settings);
    warnings.extend(crate::cli::common::network::setting_warnings(&settings.chains));

    start_log(&settings.log.level, settings.log.format)?;
    for warning in warnings {
        warn!("{warning}");
    }

    if let Err(error) = protect_memory() {
        warn!(
            why = %error,
            "could not lock memory, so the share or key may be swapped to disk. Set \
             LimitMEMLOCK=infinity in the systemd unit (Docker: --ulimit memlock=-1; Kubernetes: \
             set the same limit for the host's container runtime)"
        );
    }
    if let Err(limit) = raise_open_file_limit() {
        warn!(
            most = limit,
            "the open file limit is too low. Set LimitNOFILE=1024 in the systemd unit (containers: \
             --ulimit nofile=1024)"
        );
    }

    Ok(())
}

fn warn_of_leftovers(error: &KeystoreError) {
    warn!(why = %error, "could not wipe deleted or copied shares, so they may be recoverable from this disk");
}

/// Raises the soft limit on open files, because each connection needs one. Fails with the limit if
/// it is still too low.
fn raise_open_file_limit() -> Result<(), u64> {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(u64::MAX).min(MAX_OPEN_FILES);
    if limit.current.is_some_and(|current| current < target) {
        // This cannot fail, because any process may raise its soft limit up to its hard limit.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(target), ..limit });
    }
    if target < MIN_OPEN_FILES { Err(target) } else { Ok(()) }
}
