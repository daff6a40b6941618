//! Keeps a repeated `begin` or `resume` from lifting a later pause, suspension or handover, which
//! this module calls a *stop*. It does no I/O.
//!
//! A command that names a state or height raises the watermark to it, so a repeat is recognised by
//! not being above the watermark (`begin`, [`is_spent`]). A command that names neither, such as a
//! bare `resume` in a script, is identical each time it runs. It may therefore lift only the stop
//! for which it was first used, or the one that `--stopped-at` names.
//!
//! The [ledger](cosigner_core::watermark::ledger) holds the first uses, so all cosigners know them.

use std::collections::BTreeSet;
use std::fmt;

use cosigner_core::types::{Hrs, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{APPROVAL_TIMEOUT, HolderReport, HolderReports, HolderState};
pub use cosigner_core::watermark::ledger::Form;

/// Why a chain is not signing, with the height that identifies the occasion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    Paused(i64),
    Suspended(i64),
    HandedOver(i64),
}

/// When a form was first used for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstUse {
    pub form: Form,
    /// `None` if the key was staged or signing.
    pub stop: Option<Stop>,
    pub at_unix_ms: u64,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepeatError {
    #[error("too few cosigners have answered to show why the chain is not signing")]
    TooFewAnswers,
    #[error(
        "the cosigners have stopped for different reasons or at different heights. Name a height \
         that the chain has not reached"
    )]
    SeveralStops,
    #[error("the chain is {0}, not at the height of --stopped-at")]
    OtherStop(Stop),
    #[error(
        "the chain is {0}, and this command was already used on another occasion. If you mean this \
         one, add --stopped-at {height}",
        height = .0.height()
    )]
    Repeated(Stop),
}

impl Stop {
    const fn height(self) -> i64 {
        let (Self::Paused(height) | Self::Suspended(height) | Self::HandedOver(height)) = self;
        height
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self {
            Self::Paused(_) => "paused",
            Self::Suspended(_) => "suspended",
            Self::HandedOver(_) => "handed over",
        };
        write!(f, "{state} at height {}", self.height())
    }
}

fn height_of(report: &HolderReport) -> i64 {
    report.watermark.map_or(0, |hrs| hrs.height.get())
}

/// If some holder is handed over or left out, returns the height of that handover, and whether
/// another holder has been activated since. The height is the highest watermark of the holders that
/// have not been.
fn handover(holders: &HolderReports) -> Option<(i64, bool)> {
    let is_handed_over = |report: &&HolderReport| {
        matches!(report.state, HolderState::HandedOver | HolderState::LeftOut)
            && !report.is_activating
    };
    let handed_over = || holders.reports().filter(is_handed_over);
    handed_over().next()?;
    let is_taken_back = |report: &&HolderReport| {
        let is_later = handed_over().all(|other| report.handover().is_after(other.handover()));
        report.is_activating || (report.is_active() && is_later)
    };

    // A holder that missed an earlier activation still has the height of that occasion.
    let stopped = holders.reports().filter(|report| !is_taken_back(report));
    Some((stopped.map(height_of).max()?, holders.reports().any(|report| is_taken_back(&report))))
}

/// The stop that `form` would lift: a suspension if there is one, and otherwise the handover for
/// `begin` or the pause for `resume`. Fails if `begin` finds both a suspension and a handover, or
/// if `resume` finds different ceilings and no suspension.
fn stop_of(holders: &HolderReports, form: Form) -> Result<Option<Stop>, RepeatError> {
    let suspended = holders.reports().filter(|report| report.state == HolderState::Suspended);
    // Earlier releases report only the watermark, which a suspension raises to its height.
    let suspension = suspended.map(|report| report.suspended_at.unwrap_or(height_of(report))).max();
    let suspension = suspension.map(Stop::Suspended);

    let (other, is_ambiguous) = if form == Form::BeginFromChain {
        let handover = handover(holders).map(|(height, _)| Stop::HandedOver(height));
        (handover, handover.is_some() && suspension.is_some())
    } else {
        let paused = holders.reports().filter(|report| report.is_paused());
        let ceilings: BTreeSet<i64> = paused.filter_map(|report| report.ceiling).collect();
        (ceilings.last().copied().map(Stop::Paused), ceilings.len() > 1 && suspension.is_none())
    };
    if is_ambiguous { Err(RepeatError::SeveralStops) } else { Ok(suspension.or(other)) }
}

/// Checks that a command without a state is meant for the current stop. Returns what to record if
/// this is its first use.
pub fn check_repeat(
    holders: &HolderReports,
    form: Form,
    stopped_at: Option<i64>,
    now: UnixMillis,
) -> Result<FirstUse, RepeatError> {
    let stop = stop_of(holders, form)?;
    let this_use = FirstUse { form, stop, at_unix_ms: now.0 };
    let Some(stop) = stop else { return Ok(this_use) };
    if holders.reports().count() < usize::from(holders.threshold) {
        return Err(RepeatError::TooFewAnswers);
    }

    // The height of a handover falls when the holder of the highest watermark is activated.
    let is_partly_lifted = matches!(stop, Stop::HandedOver(_))
        && handover(holders).is_some_and(|(_, is_partly_lifted)| is_partly_lifted);
    let is_at = |height| stop.height() == height || (stop.height() < height && is_partly_lifted);
    if let Some(named) = stopped_at {
        return if is_at(named) { Ok(this_use) } else { Err(RepeatError::OtherStop(stop)) };
    }

    let is_same_occasion = |first: &FirstUse| match (first.stop, stop) {
        (Some(Stop::HandedOver(height)), Stop::HandedOver(_)) => is_at(height),
        // Existing scripts pause and resume several times in one run, so this form may lift any
        // stop within `APPROVAL_TIMEOUT` of its first use.
        _ if form == Form::ResumeNoOtherSigner
            && u128::from(now.0.abs_diff(first.at_unix_ms)) < APPROVAL_TIMEOUT.as_millis() =>
        {
            true
        }
        (first, _) => first == Some(stop),
    };
    let uses = holders.reports().flat_map(|report| &report.first_uses);
    if uses.filter(|first| first.form == form).all(is_same_occasion) {
        Ok(this_use)
    } else {
        Err(RepeatError::Repeated(stop))
    }
}

/// Whether a `resume --height` with this floor may have been applied before the current pause.
pub fn is_spent(floor: Option<Hrs>, holders: &HolderReports) -> bool {
    floor <= holders.highest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::custody::chain_action::tests::{report, two_of_three};

    const YESTERDAY: UnixMillis = UnixMillis(1);
    const TODAY: UnixMillis = UnixMillis(86_400_000);

    fn paused(ceiling: i64) -> Option<HolderReport> {
        Some(HolderReport { ceiling: Some(ceiling), ..report(HolderState::Active, ceiling) })
    }

    fn all_paused(ceiling: i64) -> HolderReports {
        two_of_three([ceiling; 3].map(paused))
    }

    #[test]
    fn command_without_a_state_lifts_only_the_stop_of_its_first_use() {
        for form in [Form::Resume, Form::ResumeNoOtherSigner] {
            let first = check_repeat(&all_paused(5), form, None, YESTERDAY).unwrap();
            // Only the last cosigner took part yesterday.
            let again = |ceiling, now| {
                let remembers =
                    paused(ceiling).map(|own| HolderReport { first_uses: vec![first], ..own });
                let holders = two_of_three([paused(ceiling), paused(ceiling), remembers]);
                check_repeat(&holders, form, None, now).map(drop)
            };

            assert_eq!(again(5, TODAY), Ok(()));
            assert_eq!(again(9, TODAY), Err(RepeatError::Repeated(Stop::Paused(9))));
            assert_eq!(again(9, YESTERDAY).is_ok(), form == Form::ResumeNoOtherSigner);
        }
    }

    #[test]
    fn named_stop_must_be_the_only_one_that_a_threshold_shows() {
        let check = |holders| check_repeat(&holders, Form::Resume, Some(5), TODAY).map(drop);

        assert_eq!(check(all_paused(5)), Ok(()));
        assert_eq!(check(all_paused(9)), Err(RepeatError::OtherStop(Stop::Paused(9))));
        assert_eq!(check(two_of_three([paused(5), None, None])), Err(RepeatError::TooFewAnswers));
        assert_eq!(check(two_of_three([5, 9, 9].map(paused))), Err(RepeatError::SeveralStops));
    }

    #[test]
    fn handover_is_at_the_highest_watermark_of_the_holders_that_it_stopped() {
        let with_epoch = |state, height, handover_epoch| {
            Some(HolderReport { handover_epoch, ..report(state, height) })
        };
        let check = |second| {
            let holders = two_of_three([with_epoch(HolderState::HandedOver, 5, 2), second, None]);
            check_repeat(&holders, Form::BeginFromChain, Some(5), TODAY).map(drop)
        };

        assert_eq!(check(with_epoch(HolderState::Active, 9, 3)), Ok(()));
        let later = Err(RepeatError::OtherStop(Stop::HandedOver(9)));
        assert_eq!(check(with_epoch(HolderState::Active, 9, 1)), later);
    }
}
