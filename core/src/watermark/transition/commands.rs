//! Events that come from this cosigner's own operator.
//!
//! They set the ceiling, raise or reset the watermark, and change the [state of the key]. Each
//! function takes the current record (`own`) and returns the next one.
//!
//! [state of the key]: crate::watermark::KeyState

use super::{FileCondition, Refusal};
use crate::types::{Height, UnixMillis};
use crate::watermark::key_state::KeyState;
use crate::watermark::merge::highest;
use crate::watermark::peer_report::PeerReport;
use crate::watermark::rule::{InactiveReason, Mark, Record};

pub(super) fn set_ceiling(own: &Record, ceiling: Option<Height>) -> Result<Record, Refusal> {
    // An inactive key passes its ceiling on to its peers, so that ceiling must be removable. Any
    // other change is refused, because the operator would expect it to activate the key.
    let removes_ceiling = ceiling.is_none() && own.configured_ceiling().is_some();
    if !own.state().is_active() && !removes_ceiling {
        return Err(Refusal::Inactive);
    }
    Ok(own.clone().with_ceiling(ceiling))
}

pub(super) fn hand_over(own: &Record) -> Result<Record, Refusal> {
    // The next signer would start below the signatures of the previous one.
    if own.state() == KeyState::Staged {
        return Err(Refusal::Staged);
    }
    Ok(own.clone().with_inactive_reason(Some(InactiveReason::HandedOver)))
}

pub(super) fn leave_out(own: &Record) -> Record {
    if own.state().is_active() {
        own.clone().with_inactive_reason(Some(InactiveReason::LeftOut))
    } else {
        own.clone()
    }
}

/// Moves the watermark to the end of `height`. This also activates an inactive key, unless the
/// operator may only be repairing the file.
pub(super) fn raise(
    own: Option<&Record>,
    height: Height,
    file: FileCondition,
    now: UnixMillis,
) -> Result<Record, Refusal> {
    let floor = Record::floor(height, now);
    let Some(own) = own else { return Ok(floor) };

    // A repair or an activation may repeat the current height.
    let may_repeat = file == FileCondition::Damaged || !own.state().is_active();
    if let Some(recorded) = own.hrs()
        && (floor.hrs() < Some(recorded) || (floor.hrs() == Some(recorded) && !may_repeat))
    {
        return Err(Refusal::NotHigher(recorded));
    }

    // A cosigner that refuses to start on a bad file asks the operator to raise it. Such a repair
    // does not mean that the other signer has stopped, so it must not activate the key.
    let stays_inactive = match file {
        FileCondition::Current => false,
        FileCondition::Unverified => own.inactive_reason() == Some(InactiveReason::HandedOver),
        FileCondition::RolledBack | FileCondition::Damaged => true,
    };
    Ok(floor.with_inactive_reason(own.inactive_reason().filter(|_| stays_inactive)))
}

/// Importing the last signature of the other signer activates the key.
pub(super) fn import(
    own: &Record,
    last: Option<&Mark>,
    now: UnixMillis,
) -> Result<Record, Refusal> {
    let imported = last.map(Mark::hrs);
    if let Some(recorded) = own.hrs().filter(|recorded| imported < Some(*recorded)) {
        return Err(Refusal::NotHigher(recorded));
    }

    // One step has only one content (I1), so if the two watermarks disagree at the same step,
    // `highest` marks the content as unknown, and nothing more is signed there.
    match highest([own.mark().cloned(), last.cloned()]) {
        Some(mark) if own.mark() != Some(&mark) => Ok(Record::imported(mark, now)),
        // A node that uses a remote signer also has a state file without a signature.
        None if !own.state().is_active() => Err(Refusal::NeverSigned),
        _ => Ok(own.clone().with_inactive_reason(None)),
    }
}

/// Forgets all signatures, for a test network that restarts.
pub(super) fn reset(own: Option<&Record>, now: UnixMillis) -> Result<Record, Refusal> {
    // The previous signer keeps signing in the restarted network.
    if own.map(Record::state) == Some(KeyState::Staged) {
        return Err(Refusal::Staged);
    }
    Ok(Record::never_signed(now).with_reset_at(Some(now)))
}

/// Activates the key at the highest of three watermarks: its own, the previous signer's (`last`),
/// and those of the `active` peers. One record does both, so no crash can separate the raise from
/// the activation (I2).
pub(super) fn activate(
    own: &Record,
    last: &Mark,
    active: &[PeerReport],
    now: UnixMillis,
) -> Result<Record, Refusal> {
    if own.state().is_active() {
        return Err(Refusal::AlreadyActive);
    }

    // An active peer may have been activated from a later state than `last`. Adopt its watermark
    // too, because that peer's disk can be lost.
    let peer_marks = active.iter().map(|peer| peer.record.mark());
    let marks = peer_marks.chain([own.mark(), Some(last)]);
    let mark = highest(marks.map(Option::<&Mark>::cloned)).ok_or(Refusal::NeverSigned)?;
    Ok(Record::imported(mark, now))
}
