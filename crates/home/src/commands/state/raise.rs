//! `state raise`: raises a watermark to a height, or repairs a damaged one.
//!
//! The command does not query the chain. It checks the height only against what this disk records,
//! so the operator must choose one that the chain has not reached.
//!
//! A raise can also activate an inactive key, such as one that was handed over to another signer. A
//! watermark file has two slots, so a damaged file may still have a readable record.

use cosigner_core::types::{ChainId, Height, KeyId};
use cosigner_core::watermark::{
    Fault, FileCondition, FileError, KeyEvent, Opened, Record, Refusal, Stored, WatermarkFile,
    list, peek, transition,
};

use super::StoppedHome;
use super::describe::describe_hrs;
use super::disk::{
    admit_repair, check_not_recovered, is_exactly_at, warn_of_confirmers, watermark_failure,
};
use super::history_check::{check_not_below_history, check_votes_seen};
use super::select::{check_unambiguous_chain, select_key};
use crate::directory::Home;
use crate::failure::Failure;
use crate::load::LockedState;

/// What [`raise`] has changed.
pub struct Raise {
    /// Describes the previous watermark.
    pub before: String,
    /// The condition of the previous file.
    pub file: FileCondition,
    pub stays_inactive: bool,
    pub activates_key: bool,
}

/// Returns the selected chain, with `None` if its watermark was already exactly at `height`.
pub fn raise(
    stopped: StoppedHome<'_>,
    named: Option<&ChainId>,
    height: Height,
    confirm_activation: impl FnOnce(&ChainId) -> Result<(), Failure>,
) -> Result<(ChainId, Option<Raise>), Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = key_to_raise(home, locked, named)?;
    let chain = &chain;
    check_not_recovered(stopped, chain, &key)?;

    let before = read_previous(home, chain, &key, height)?;
    let disk = stopped.open_disk()?;
    let floor = Record::floor(height, home.now());
    if is_exactly_at(home, &disk, (chain, &key), &floor) {
        return Ok((chain.clone(), None));
    }
    warn_of_confirmers(stopped);
    let file =
        if before.is_damaged { FileCondition::Damaged } else { disk.condition_of(chain, &key) };
    let next = match transition(before.record.as_ref(), KeyEvent::Raise(height, file), home.now()) {
        Err(Refusal::NotHigher(recorded)) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {}. --height {height} would not raise the watermark, and a \
                 watermark is never lowered. Use a height that the chain has not reached",
                describe_hrs(Some(recorded))
            )));
        }
        next if before.record.is_none() => admit_repair(home, chain, key)?.replacement(next?),
        next => next?,
    };

    let stays_inactive = !next.record().state().is_active();
    let was_inactive = before.record.is_some_and(|record| !record.state().is_active());
    let activates_key = was_inactive && !stays_inactive;
    check_unambiguous_chain(home, named, chain, |_| activates_key)?;
    if matches!(file, FileCondition::Damaged | FileCondition::RolledBack) {
        check_not_below_history(stopped, (chain, &key), next.record().hrs())?;
    } else if activates_key {
        check_votes_seen(stopped, (chain, &key), next.record().hrs())?;
    }

    if activates_key {
        confirm_activation(chain)?;
    }
    disk.raise(chain, &key, &next)?;

    let raised = Raise { before: before.description, file, stays_inactive, activates_key };
    Ok((chain.clone(), Some(raised)))
}

/// Selects the chain and key. This also accepts a chain that was removed from the settings but
/// still has a watermark, because state recovery may be waiting for that watermark.
fn key_to_raise(
    home: &Home,
    locked: &LockedState,
    named: Option<&ChainId>,
) -> Result<(ChainId, KeyId), Failure> {
    let selection_error = match select_key(locked, named) {
        Ok((chain, key)) => return Ok((chain.clone(), key.id())),
        Err(selection_error) => selection_error,
    };

    let readable = list(&home.watermarks())?.into_iter().filter_map(Result::ok);
    let mut matching = readable.filter(|file| Some(&file.chain) == named);
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok((only.chain, only.key)),
        _ => Err(selection_error),
    }
}

/// The state of a watermark file before it is raised or repaired.
struct PreviousWatermark {
    description: String,
    is_damaged: bool,
    /// The highest record that can be read.
    record: Option<Record>,
}

/// Reads the watermark file, and refuses a height that would not repair it.
///
/// The home directory's lock keeps other processes from writing between this read and the write.
/// Reading changes nothing, so a refusal leaves the disk untouched.
fn read_previous(
    home: &Home,
    chain: &ChainId,
    key: &KeyId,
    height: Height,
) -> Result<PreviousWatermark, Failure> {
    let dir = home.watermarks();
    let refused = |source: FileError| watermark_failure(home, chain, source);
    let fault = match peek(&dir, chain, key) {
        Ok(Stored { record, .. }) => {
            let description = describe_hrs(record.hrs());
            return Ok(PreviousWatermark { description, is_damaged: false, record: Some(record) });
        }
        Err(error) if is_repairable(&error.fault) => error.fault,
        Err(error) => return Err(refused(error)),
    };

    let description = match fault {
        Fault::OneSlotDamaged { hrs: Some(readable), .. } if height <= readable.height => {
            return Err(Failure::refused(format!(
                "chain {chain}: the watermark is damaged. Its readable part, {readable}, is older \
                 than the lost part, and --height {height} is not above it. Use a height that the \
                 chain has not reached"
            )));
        }
        Fault::OneSlotDamaged { hrs, .. } => {
            format!("damaged (readable part: {})", describe_hrs(hrs))
        }
        _ => "damaged".to_owned(),
    };

    let opened = WatermarkFile::open_for_recovery(&dir, chain, key).map_err(refused)?;
    let record = match opened {
        Opened::Damaged { best, .. } => best,
        Opened::Whole(_) => None,
    };
    Ok(PreviousWatermark { description, is_damaged: true, record })
}

/// Whether [`WatermarkFile::repair`] can repair this fault.
const fn is_repairable(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Length { .. }
            | Fault::BothSlotsDamaged
            | Fault::OneSlotDamaged { .. }
            | Fault::SequenceGap { .. }
    )
}
