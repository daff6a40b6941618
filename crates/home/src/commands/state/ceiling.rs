//! `state ceiling`: sets or removes the ceiling (max height) of a stopped cosigner.

use cosigner_core::types::{ChainId, Height};
use cosigner_core::watermark::{KeyEvent, Record, Refusal, Stored, peek, transition};

use super::StoppedHome;
use super::disk::{warn_of_confirmers, watermark_failure};
use super::history_check::check_votes_seen;
use super::select::{check_unambiguous_chain, select_key};
use crate::failure::Failure;

/// How far below the watermark a new ceiling may be. A handover can overshoot its height by a few
/// blocks. A lower ceiling is a typing error, and would spread to the peers and stop them too.
const MAX_BLOCKS_BELOW_WATERMARK: i64 = 1000;

/// The result of [`set_ceiling`].
pub struct CeilingChange<'t> {
    pub chain: &'t ChainId,
    pub before: Record,
    pub is_raised_or_removed: bool,
}

/// Without a `height`, removes the ceiling.
pub fn set_ceiling<'t>(
    stopped: StoppedHome<'t>,
    named: Option<&ChainId>,
    height: Option<Height>,
) -> Result<CeilingChange<'t>, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = select_key(locked, named)?;
    let dir = home.watermarks();
    let file_error = |error| watermark_failure(home, chain, error);

    let record = peek(&dir, chain, &key.id()).map_err(file_error)?.record;
    let next = match transition(Some(&record), KeyEvent::SetCeiling(height), home.now()) {
        Err(Refusal::Inactive) => {
            return Err(Failure::refused(format!(
                "chain {chain}: the key is staged, suspended or handed over, and changing the \
                 ceiling does not activate it. Run `cosigner state show` to see how to activate \
                 the key. Nothing was changed"
            )));
        }
        next => next?,
    };

    let has_ceiling = |other: &Stored| other.record.configured_ceiling().is_some();
    check_unambiguous_chain(home, named, chain, has_ceiling)?;

    if let Some(height) = height {
        check_not_far_below(chain, &record, height)?;
    }

    // No ceiling (`None`) counts as higher than any ceiling.
    let is_raised_or_removed =
        record.configured_ceiling().is_some_and(|old| height.is_none_or(|new| new > old));
    if is_raised_or_removed {
        let ceiling = record
            .configured_ceiling()
            .and_then(|old_ceiling| Record::floor(old_ceiling, home.now()).hrs());
        check_votes_seen(stopped, (chain, &key.id()), record.hrs().max(ceiling))?;
    }

    stopped.open_disk()?.commit(chain, &key.id(), &next)?;
    if height.is_some() {
        warn_of_confirmers(stopped);
    }
    Ok(CeilingChange { chain, before: record, is_raised_or_removed })
}

fn check_not_far_below(chain: &ChainId, record: &Record, ceiling: Height) -> Result<(), Failure> {
    let Some(watermark) = record.hrs().map(|hrs| hrs.height) else { return Ok(()) };
    let is_far_below = watermark.get().saturating_sub(ceiling.get()) > MAX_BLOCKS_BELOW_WATERMARK;
    if is_far_below && record.configured_ceiling() != Some(ceiling) {
        return Err(Failure::refused(format!(
            "chain {chain}: the ceiling {ceiling} is more than {MAX_BLOCKS_BELOW_WATERMARK} below \
             the watermark at height {watermark}, so nothing was changed. Check the number for a \
             missing digit. To sign no further height, pass --height {watermark}"
        )));
    }
    Ok(())
}
