//! `state raise`: raises a watermark to a height, or repairs a damaged one.
//!
//! The command does not query the chain. It checks the height only against what this disk records,
//! so the operator must choose one that the chain has not reached.
//!
//! A raise can also activate an inactive key, such as one that was handed over to another signer. A
//! watermark file has two slots, so a damaged file may still have a readable record.

use cosigner_home::{Home, LockedState, lock_state};

use super::history_check::{check_not_below_history, check_votes_seen};
use super::{
    OTHER_SIGNER_WARNING, SET_CEILING_NOTE, STATE_RECOVERY_NOTE, TAKEN_BACK_WARNING,
    check_unambiguous_chain, confirm, describe_hrs, now, open_disk, parse_height, select_key,
    watermark_failure,
};
use crate::cli::address::chain_id;
use crate::cli::common::script::is_interactive;
use crate::cli::{Failure, Outcome};
use crate::types::{ChainId, Height, KeyId};
use crate::watermark::{
    Fault, FileCondition, FileError, KeyEvent, Opened, Record, Refusal, Stored, WatermarkFile,
    list, peek, transition,
};

/// Raise the watermark to a height, or repair a damaged watermark
///
/// The cosigner signs nothing at or below H, and signs again as soon as the chain passes H. This
/// cannot be undone. The watermark only goes up, so H must be above it. A damaged watermark does
/// not show what was signed last, so repair it with a height that the chain has not reached.
///
/// Raise every cosigner of a cluster to the same height. A cosigner left at a lower height keeps
/// signing below H, and the others do not sign with it until the chain passes H.
///
/// WARNING: this command also takes back a chain that was handed over to another signer.
/// Permanently stop that signer first. The command asks for confirmation only on a terminal.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state raise --home /var/lib/cosigner --chain-id cosmoshub-4 --height 21000000

Stop the cosigner first. `cosigner state show` prints its watermark.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Sign nothing at or below this height, in any round
    #[arg(long, value_name = "H", value_parser = parse_height)]
    height: Height,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let (chain, key) = key_to_raise(home, &locked, args.chain_id.as_ref())?;
    let chain = &chain;
    let height = args.height;
    super::check_not_recovered(home, chain, &key)?;

    let before = read_previous(home, chain, &key, height)?;
    let disk = open_disk(home, &locked)?;
    let floor = Record::floor(height, now());
    if super::is_exactly_at(home, &disk, (chain, &key), &floor) {
        return super::unchanged_watermark(chain, &floor);
    }
    super::warn_of_confirmers(&locked);
    let file =
        if before.is_damaged { FileCondition::Damaged } else { disk.condition_of(chain, &key) };
    let next = match transition(before.record.as_ref(), KeyEvent::Raise(height, file), now()) {
        Err(Refusal::NotHigher(recorded)) => {
            return Err(Failure::refused(format!(
                "chain {chain}: {}. --height {height} would not raise the watermark, and a \
                 watermark is never lowered. Use a height that the chain has not reached",
                describe_hrs(Some(recorded))
            )));
        }
        next => next?,
    };

    let stays_inactive = !next.record().state().is_active();
    let was_inactive = before.record.is_some_and(|record| !record.state().is_active());
    let activates_key = was_inactive && !stays_inactive;
    check_unambiguous_chain(home, args.chain_id.as_ref(), chain, |_| activates_key)?;
    if matches!(file, FileCondition::Damaged | FileCondition::RolledBack) {
        check_not_below_history(home, &locked, (chain, &key), next.record().hrs())?;
    } else if activates_key {
        check_votes_seen(home, &locked, (chain, &key), next.record().hrs())?;
    }

    if activates_key && is_interactive() {
        let warning = "is not active here (handed over, staged or suspended), and this command \
             activates it.\n\
             If both signers run, the validator can DOUBLE SIGN";
        confirm(
            format_args!(
                "Chain {chain} {warning}.\n\
                 Is the other signer permanently stopped? Type the chain ID to confirm: "
            ),
            chain.as_str(),
        )?;
    }
    disk.raise(chain, &key, &next)?;

    let resume_note = format!("This cosigner signs again once the chain passes height {height}.");
    let outcome = match (stays_inactive, activates_key) {
        (true, _) => STILL_INACTIVE_NOTE.to_owned(),
        (_, true) => format!("{TAKEN_BACK_WARNING}\n{resume_note}"),
        _ if file != FileCondition::Current => {
            format!("{OTHER_SIGNER_WARNING}\n{resume_note}")
        }
        _ => resume_note,
    };

    // Only a standalone signer has no state database.
    let next_steps = match locked.state {
        None => format!("\n{SET_CEILING_NOTE}"),
        Some(_) if stays_inactive => {
            format!(" Do not change the other cosigners.\n{STATE_RECOVERY_NOTE}")
        }
        Some(_) => {
            format!(" Also raise the other cosigners to height {height}.\n{STATE_RECOVERY_NOTE}")
        }
    };
    Outcome::Changed.report(&format!(
        "chain {chain}: this cosigner will sign nothing at or below height {height}, in any round\n\
         before: {}\n\
         {outcome}{next_steps}",
        before.description
    ))
}

const STILL_INACTIVE_NOTE: &str = "The watermark was raised, but the key is still not active, because \
     another signer may have it. To activate it, stop that signer permanently. Then run this \
     command again with a height that the chain has not reached by then.";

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
