//! `start`.

use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use tracing::warn;

use super::overrides::OverrideArgs;
use super::{Failure, variables};
use crate::config::{ConfigError, LogFormat, Settings};
use crate::home::{Home, HomeError, LoadError, Loaded, load_with};
use crate::keystore::remove_former;
use crate::node::{self, Origin, survive_hangup};
use crate::ops::{LogError, LogStyle, init_log};
use crate::rollback::{leave_out_all, record_rollback};

/// What is enough for all chains and cosigners, whoever else connects.
const FEWEST_FILES: u64 = 512;

/// Programs that a node starts for its credentials may look at each file that they could have.
const MOST_FILES: u64 = 4096;

/// How long a start waits for another process to let the home go.
const COMMAND_ENDS: Duration = Duration::from_secs(2);

/// Run the cosigner until SIGTERM or SIGINT
///
/// Checks the home directory, connects to the nodes and the other cosigners, and signs. On
/// shutdown, it first finishes the signatures in progress. SIGHUP has the same effect as `cosigner
/// reload`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner start --home /var/lib/cosigner
  cosigner start --validator tcp://10.0.0.1:26659 --log-level debug

Flags override COSIGNER_… environment variables, which override cosigner.toml.")]
pub(super) struct Args {
    #[command(flatten)]
    overrides: OverrideArgs,
    /// Exit immediately when the parent process with this PID exits
    #[arg(long, value_name = "PID", hide = true)]
    ends_with_parent: Option<i32>,
    /// Only check that this key can be used, as a running cosigner does before a reload
    #[arg(long = "try-key", value_name = "NAME", hide = true)]
    try_keys: Vec<String>,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    survive_hangup();
    if !args.try_keys.is_empty() {
        let settings = Origin::read(home, args.overrides.overrides())?.settings()?;
        return node::try_keys(home, &settings, &args.try_keys).map_err(Failure::failed);
    }
    if let Some(parent) = args.ends_with_parent {
        // Fails only for signals that there are not.
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
        // It may have ended before.
        if getppid().map(Pid::as_raw_pid) != Some(parent) {
            return Ok(());
        }
    }
    // Whatever ends this start, and mends that: an older disk is refused after a reboot, too.
    let origin = Origin::read(home, args.overrides.overrides());
    let mut origin = origin.inspect_err(|_| _ = record_rollback(home))?;
    start(home, &mut origin).inspect_err(|failure| {
        record_rollback(home);
        origin.go_back(&failure.message);
    })
}

fn start(home: &Home, origin: &mut Origin) -> Result<(), Failure> {
    let settings = origin.settings().or_else(|why| left_out(home, why))?;
    let mut warnings = variables::unread(&settings);
    warnings.extend(super::network::setting_warnings(&settings.chains));
    let log = &settings.log;
    let style = match log.format {
        LogFormat::Text => LogStyle::Text,
        LogFormat::Json => LogStyle::Json,
    };
    init_log(log.level.as_str(), style).map_err(|why| match why {
        LogError::Level(_) => Failure::usage(why),
        LogError::System(_) => Failure::failed(why),
    })?;
    for warning in warnings {
        warn!("{warning}");
    }
    if let Err(why) = lock_memory() {
        warn!(
            %why,
            "could not lock memory, so the share or key may be swapped to disk. Set \
             LimitMEMLOCK=infinity in the systemd unit (Docker: --ulimit memlock=-1; Kubernetes: \
             set the same limit for the host's container runtime)"
        );
    }
    if let Err(most) = allow_files() {
        warn!(
            most,
            "the open file limit is too low. Set LimitNOFILE=1024 in the systemd unit (containers: \
             --ulimit nofile=1024)"
        );
    }
    let loaded = load_when_free(home, &settings)?;
    // Only now: keys/ is whole, and nobody else uses this home.
    if let Err(why) = remove_former(&home.keys()) {
        warn!(%why, "could not remove the files left by an interrupted `cosigner keys` command");
    }
    Ok(node::run(loaded, origin)?)
}

/// `doctor` and `config check` have the home for a moment. A start that was refused for that would not be repeated.
fn load_when_free(home: &Home, settings: &Settings) -> Result<Loaded, LoadError> {
    let began = Instant::now();
    loop {
        match load_with(home, settings.clone()) {
            Err(LoadError::Home(HomeError::InUse { .. })) if began.elapsed() < COMMAND_ENDS => {
                std::thread::sleep(COMMAND_ENDS / 40);
            }
            loaded => return loaded,
        }
    }
}

/// Whoever takes the last chain out of a node alone may give its key to another signer.
fn left_out(home: &Home, why: ConfigError) -> Result<Settings, Failure> {
    if matches!(why, ConfigError::NoChain { .. }) && home.state().exists() && leave_out_all(home)? {
        return Err(Failure::usage(format!(
            "{why}. The chains that this signer served are now marked as handed over to another \
             signer. If you add one back, record what was signed in the meantime with `cosigner \
             state import` or `cosigner state raise`"
        )));
    }
    Err(why.into())
}

/// Raises the limit of open files, of which each connection is one, as far as that is allowed. Gives the limit if it is low.
fn allow_files() -> Result<(), u64> {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(u64::MAX).min(MOST_FILES);
    if limit.current.is_some_and(|current| current < most) {
        // Cannot fail: anybody may use all of his limit.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(most), ..limit });
    }
    if most < FEWEST_FILES { Err(most) } else { Ok(()) }
}

/// Keeps the memory of this process out of the swap. A page is locked when it is first used, so that the process needs
/// no more of them than before.
fn lock_memory() -> Result<(), Errno> {
    let lock = || mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    let limit = getrlimit(Resource::Memlock);
    let unlimited = Rlimit { current: None, maximum: None };
    if limit.current.is_none() || setrlimit(Resource::Memlock, unlimited).is_ok() {
        return lock();
    }
    // A process that has locked its memory gets no more of it above the limit, and would die there. With a limit of 0
    // the kernel lets only those lock anything for whom it has no limits: CAP_IPC_LOCK.
    setrlimit(Resource::Memlock, Rlimit { current: Some(0), maximum: limit.maximum })?;
    let locked = lock();
    setrlimit(Resource::Memlock, limit)?;
    locked
}
