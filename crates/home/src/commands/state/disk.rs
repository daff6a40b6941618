//! Opens the disk for a command, with the checks and warnings that several commands share.

use cosigner_core::added_key::{AddedBy, Admission};
use cosigner_core::types::{ChainId, KeyId, name_members};
use cosigner_core::watermark::{FileCondition, FileError, Record, peek};

use super::{Note, StoppedHome};
use crate::addition::Arrival;
use crate::directory::Home;
use crate::failure::Failure;
use crate::load::{LoadError, LockedState};
use crate::rollback::{DiskVerdict, StoppedDisk};

const MISSING_BOOT_RECORD_WARNING: &str = "cosigner: cannot find the boot record of this \
     cosigner's last start. If the cosigner runs in a container with a mount for the boot record, \
     give this command the same mount and RUNTIME_DIRECTORY. Otherwise a disk image taken before \
     this command is accepted as current until the machine reboots.";

const ROLLED_BACK_WARNING: &str = "cosigner: this disk was rolled back. To activate a key or lift a \
     ceiling, let this cosigner finish its state recovery, which undoes both. Then repeat the command.";

/// Opens the disk for writing, and warns if the boot record of the last start cannot be found, or
/// if the next start will drop an approval.
pub(crate) fn open_disk<'t>(
    home: &'t Home,
    locked: &'t LockedState,
    note: Note,
) -> Result<StoppedDisk<'t>, Failure> {
    let disk = StoppedDisk::open(home, locked)?;
    if disk.misses_boot_record() {
        note(format_args!("{MISSING_BOOT_RECORD_WARNING}"));
    }
    if locked.incarnations.is_some() && matches!(disk.verdict(), DiskVerdict::RolledBack(_)) {
        note(format_args!("{ROLLED_BACK_WARNING}"));
    }
    Ok(disk)
}

/// If this cosigner has a stop record, tells the operator to run the command on its confirmers too.
/// Otherwise an earlier image of this disk could pass state recovery with their answers, and sign
/// without the limit that the command is setting.
pub(super) fn warn_of_confirmers(stopped: StoppedHome<'_>) {
    let StoppedHome { locked, note, .. } = stopped;
    let Some(stored) = &locked.incarnations else { return };
    let awaited = stored.waiting_record.map(|record| record.stop().confirmers());
    if let Some(confirmers) = stored.stop_record.map(|record| record.confirmers()).or(awaited) {
        note(format_args!(
            "cosigner: also stop {} and run this command there. This cosigner was stopped while \
             others were offline, so an earlier image of its disk could otherwise sign what this \
             command forbids.",
            name_members(&confirmers)
        ));
    }
}

/// Whether a command is being repeated: the file is current, and the key is active with exactly the
/// `wanted` watermark. A request for a lower watermark does not count, because it may be a mistake.
pub(super) fn is_exactly_at(
    home: &Home,
    disk: &StoppedDisk<'_>,
    (chain, key): (&ChainId, &KeyId),
    wanted: &Record,
) -> bool {
    let is_wanted = |own: Record| own.state().is_active() && own.mark() == wanted.mark();
    disk.condition_of(chain, key) == FileCondition::Current
        && peek(&home.watermarks(), chain, key).is_ok_and(|stored| is_wanted(stored.record))
}

/// The conditions under which the operator may replace a missing or unreadable watermark.
pub(super) fn admit_repair(home: &Home, chain: &ChainId, key: KeyId) -> Result<Admission, Failure> {
    Ok(Arrival { is_proven: false, ..Arrival::running(chain, key, AddedBy::Repair) }.admit(home)?)
}

/// Builds the error for an unusable watermark file, which names the command that repairs it.
pub(super) fn watermark_failure(home: &Home, chain: &ChainId, source: FileError) -> Failure {
    let chain = chain.clone();
    let home = home.root().to_owned();
    LoadError::Watermark { chain, home, source: Box::new(source) }.into()
}

/// Refuses to activate or export a key after a cluster recovery.
pub(super) fn check_not_recovered(
    stopped: StoppedHome<'_>,
    chain: &ChainId,
    key: &KeyId,
) -> Result<(), Failure> {
    let stored = peek(&stopped.home.watermarks(), chain, key).ok();
    let Some(stop) = stored.and_then(|stored| stored.record.recovery_stop()) else { return Ok(()) };
    let hint = stopped.host.recovery_hint(chain, stop);
    Err(Failure::refused(format!("chain {chain}: {hint}. Nothing was changed")))
}
