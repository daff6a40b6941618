//! The encoding of a key's ledger.

use cosigner_core::watermark::InactiveReason;
use cosigner_core::watermark::ledger::{
    Binding, Ledger, Occasion, PauseApproval, RecoveryStop, Stop, Stops, Unchecked,
};

use super::{WireError, pb};

const INVALID: WireError = WireError::Missing("valid ledger");

/// The levels of a handover.
const HANDED_OVER: i64 = 1;
const LEFT_OUT: i64 = 2;

pub(super) fn encode(ledger: &Ledger) -> pb::Ledger {
    let level = |reason| match reason {
        InactiveReason::HandedOver => HANDED_OVER,
        InactiveReason::LeftOut => LEFT_OUT,
    };
    let [begin_from_chain, resume, resume_no_other_signer] =
        ledger.first_uses.map(|binding| binding.map(encode_binding));

    pb::Ledger {
        pauses: Some(encode_stops(&ledger.pauses, |ceiling| ceiling)),
        pause_approval: ledger.pause_approval.map(encode_approval),
        handovers: Some(encode_stops(&ledger.handovers, level)),
        left_out: ledger.left_out,
        dropped: Some(ledger.is_dropped),
        begin_from_chain,
        resume,
        resume_no_other_signer,
        recovery_id: ledger.recovery.map(|stop| stop.id),
        was_stopped_before_recovery: ledger.recovery.is_some_and(|stop| stop.was_stopped),
        in_use_since_recovery: ledger.in_use_since,
        unchecked: ledger.unchecked.is_some(),
    }
}

pub(super) fn decode(ledger: pb::Ledger) -> Result<Ledger, WireError> {
    let reason = |level| match level {
        HANDED_OVER => Some(InactiveReason::HandedOver),
        LEFT_OUT => Some(InactiveReason::LeftOut),
        _ => None,
    };
    let first_uses = [ledger.begin_from_chain, ledger.resume, ledger.resume_no_other_signer];

    let dropped = ledger.dropped;
    let mut ledger = Ledger {
        pauses: decode_stops(ledger.pauses, Some).ok_or(INVALID)?,
        pause_approval: ledger.pause_approval.map(decode_approval),
        handovers: decode_stops(ledger.handovers, reason).ok_or(INVALID)?,
        left_out: ledger.left_out,
        is_dropped: false,
        first_uses: first_uses.map(|binding| binding.map(decode_binding)),
        recovery: ledger
            .recovery_id
            .map(|id| RecoveryStop { id, was_stopped: ledger.was_stopped_before_recovery }),
        in_use_since: ledger.in_use_since_recovery,
        // An operator's answer, and the reason why a record is unchecked, concern only its owner.
        new_since: None,
        unchecked: ledger.unchecked.then_some(Unchecked::Addition),
    };

    // Version 0.4.0 may have run without the chain at any time while its key was inactive.
    ledger.is_dropped = dropped.unwrap_or(!ledger.needs_no_approval());
    ledger.is_valid().then_some(ledger).ok_or(INVALID)
}

fn encode_stops<L: Copy>(stops: &Stops<L>, level: impl Fn(L) -> i64) -> pb::Stops {
    let stop = |stop: &Stop<L>| pb::HeldStop { number: stop.number, level: level(stop.level) };
    pb::Stops {
        held: stops.held.iter().map(stop).collect(),
        approved: stops.approved,
        contested: stops.contested,
        lifted: stops.lifted,
        provisional: stops.is_provisional,
        withdrawable: stops.is_withdrawable,
        legacy: stops.is_legacy,
        approved_date: stops.approved_date,
    }
}

fn decode_stops<L>(stops: Option<pb::Stops>, level: impl Fn(i64) -> Option<L>) -> Option<Stops<L>> {
    let stops = stops?;
    let stop = |stop: pb::HeldStop| Some(Stop { number: stop.number, level: level(stop.level)? });
    Some(Stops {
        held: stops.held.into_iter().map(stop).collect::<Option<_>>()?,
        approved: stops.approved,
        contested: stops.contested,
        lifted: stops.lifted,
        is_provisional: stops.provisional,
        is_withdrawable: stops.withdrawable,
        is_legacy: stops.legacy,
        approved_date: stops.approved_date,
    })
}

fn encode_approval(approval: PauseApproval) -> pb::PauseApproval {
    let (ceiling, by_operator, first, last, holders) = approval.into();
    pb::PauseApproval { ceiling, by_operator, first, last, required_holders: holders.into() }
}

fn decode_approval(approval: pb::PauseApproval) -> PauseApproval {
    let holders = u16::try_from(approval.required_holders).unwrap_or(u16::MAX);
    (approval.ceiling, approval.by_operator, approval.first, approval.last, holders).into()
}

const fn encode_binding(binding: Binding) -> pb::FirstUse {
    let Binding { occasion: Occasion { pause, handover, suspension }, at_unix_ms } = binding;
    pb::FirstUse { pause, handover, suspension, at_unix_ms }
}

const fn decode_binding(binding: pb::FirstUse) -> Binding {
    let pb::FirstUse { pause, handover, suspension, at_unix_ms } = binding;
    Binding { occasion: Occasion { pause, handover, suspension }, at_unix_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inactive_peer_of_the_previous_release_may_have_dropped_the_chain() {
        let inactive = Ledger { left_out: Some(1), ..Ledger::default() };
        let dropped = Ledger { is_dropped: true, ..inactive.clone() };

        for (sent, expected) in [(inactive, dropped), (Ledger::default(), Ledger::default())] {
            assert_eq!(decode(encode(&sent)).unwrap(), sent);
            assert_eq!(decode(encode(&expected)).unwrap(), expected);
            assert_eq!(decode(pb::Ledger { dropped: None, ..encode(&sent) }).unwrap(), expected);
        }
    }
}
