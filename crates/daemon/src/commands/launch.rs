//! `start`: loads the home directory and runs the cosigner. Even a start that fails records a
//! rollback, and the removal of the last chain (I8).

use std::time::{Duration, Instant};

use cosigner_core::wipe::with_wiped_stack;
use cosigner_home::Home;
use cosigner_home::commands::check_volumes;
use cosigner_home::config::{ConfigError, Overrides, Settings};
use cosigner_home::directory::HomeError;
use cosigner_home::failure::Failure;
use cosigner_home::keystore::{KeystoreError, StoredKeys};
use cosigner_home::load::{LoadError, Loaded, load_with};
use cosigner_home::rollback::{leave_out_all, record_rollback};
use cosigner_home::store::remove_spare;

use crate::Origin;
use crate::start::run;

const HOME_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the cosigner until it stops. `set_up_process` is called before any key is loaded, and
/// `warn_of_leftovers` if deleted shares cannot be wiped from the disk.
pub fn launch(
    home: &Home,
    overrides: Overrides,
    lock_timeout: Duration,
    set_up_process: impl FnOnce(&Settings) -> Result<(), Failure>,
    warn_of_leftovers: impl FnOnce(&KeystoreError),
) -> Result<(), Failure> {
    // Checked first, because the volume may arrive just after the read has failed.
    let late_volume = check_volumes(home, None).err();
    let origin = Origin::read(home, overrides).map_err(|error| late_volume.unwrap_or(error.into()));

    // Record a rollback however this start fails. The operator might reboot to fix the failure,
    // which would erase the evidence.
    let mut origin = origin.inspect_err(|_| _ = record_rollback(home))?;
    start(home, &mut origin, lock_timeout, set_up_process, warn_of_leftovers).inspect_err(
        |failure| {
            record_rollback(home);
            origin.fall_back(&failure.message);
        },
    )
}

fn start(
    home: &Home,
    origin: &mut Origin,
    lock_timeout: Duration,
    set_up_process: impl FnOnce(&Settings) -> Result<(), Failure>,
    warn_of_leftovers: impl FnOnce(&KeystoreError),
) -> Result<(), Failure> {
    let settings = origin.settings().or_else(|error| fail_on_settings_error(home, error))?;
    set_up_process(&settings)?;
    check_volumes(home, Some(&settings))?;

    let loaded = with_wiped_stack(|| load_when_free(home, &settings, lock_timeout))?;
    // This is safe only after loading, which shows that keys/ is intact and locks the home
    // directory.
    if let Err(error) = with_wiped_stack(|| wipe_leftovers(&loaded)) {
        warn_of_leftovers(&error);
    }
    Ok(run(loaded, origin)?)
}

/// Wipes the shares that an interrupted reshare or command has left on the disk.
fn wipe_leftovers(loaded: &Loaded) -> Result<(), KeystoreError> {
    let keys = loaded.home.keys();
    match loaded.membership.as_ref().filter(|member| member.shares.is_purge_due) {
        Some(member) => StoredKeys::open(&keys)?.read_again(&member.shares.cipher)?.purge(),
        None => Ok(remove_spare(&keys)?),
    }
}

/// Loads the home directory, and retries briefly while it is locked. `doctor` and `config check`
/// hold the lock for a moment, and a start that failed because of them would not be retried.
fn load_when_free(
    home: &Home,
    settings: &Settings,
    timeout: Duration,
) -> Result<Loaded, LoadError> {
    let started_at = Instant::now();
    loop {
        match load_with(home, settings.clone()) {
            Err(LoadError::Home(HomeError::InUse { .. })) if started_at.elapsed() < timeout => {
                std::thread::sleep(HOME_LOCK_POLL_INTERVAL);
            }
            loaded => return loaded,
        }
    }
}

/// Converts a settings error into a failure. If a standalone signer's last chain was removed, this
/// first marks its keys as left out, because the operator may give them to another signer.
fn fail_on_settings_error(home: &Home, error: ConfigError) -> Result<Settings, Failure> {
    if matches!(error, ConfigError::NoChain { .. }) && home.state().exists() && leave_out_all(home)?
    {
        return Err(Failure::usage(format!(
            "{error}. The chains that this signer served are now marked as handed over to another \
             signer. If you add one back, record what was signed in the meantime with `cosigner \
             state import`, or raise the watermark to a height that the chain has not reached"
        )));
    }
    Err(error.into())
}
