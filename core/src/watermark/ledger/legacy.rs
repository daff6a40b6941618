//! Translates the records that version 0.3.0 and earlier stored, which have [`Epochs`] instead of
//! a ledger. Only such records are ever ordered by a clock.
//!
//! - A ceiling or handover is a leftover if a threshold of cosigners have lifted it later.
//!   Otherwise it is a stop, and its date is its number. It stays unnumbered while missing answers
//!   could decide that.
//! - A record without it approves lifting the stops that are dated earlier. Later
//!   stops are numbered above that date.
//!
//! No peer runs those versions, but one whose disk was upgraded or restored reports such a record
//! until it has numbered it. Its stops are adopted only in a state recovery or a reshare. Otherwise
//! it counts as not having answered, because it announces the result itself.

mod epoch;
mod handover;
#[cfg(test)]
mod tests;

use super::stops::{Stop, Stops, is_laxer};
use super::{Ledger, Round, Source};
use crate::watermark::{InactiveReason, Record};
pub(in crate::watermark) use epoch::epochs_after;
pub use epoch::{Epoch, Epochs};
pub use handover::HandoverPosition;

/// The ledger of a record that stores none. A new key, which has no epochs, is not legacy.
pub(super) fn ledger_of(record: &Record) -> Ledger {
    let mut ledger = Ledger::default();
    ledger.follow(record);

    let Epochs { ceiling, handover } = record.epochs();
    ledger.pauses.is_legacy = ceiling != Epoch::NONE || !ledger.pauses.held.is_empty();
    ledger.handovers.is_legacy = handover != Epoch::NONE || !ledger.handovers.held.is_empty();
    ledger
}

/// The number under which a ledger is left out: its `stored` one, or the `next` one if it is
/// legacy.
pub(super) fn number(ledger: &Ledger, stored: u64, next: u64, round: Round<'_>) -> Option<u64> {
    if ledger.handovers.is_legacy {
        (round.source != Source::Connection).then_some(next)
    } else {
        Some(stored)
    }
}

/// Notes the dates of the stops in `before` whose lifting a local command has approved.
pub(in crate::watermark) fn date_approvals(ledger: &mut Ledger, before: &Record) {
    let (earlier, epochs) = (before.ledger(), before.epochs());
    if ledger.pauses.approved > earlier.pauses.approved {
        ledger.pauses.approved_date = epochs.ceiling.0;
    }
    if ledger.handovers.approved > earlier.handovers.approved {
        ledger.handovers.approved_date = epochs.handover.0;
    }
}

/// Whether missing answers could show that a stop is a leftover.
pub(super) fn is_undecided(own: &Record, round: Round<'_>) -> bool {
    PAUSES.is_undecided(own, round) || HANDOVERS.is_undecided(own, round)
}

/// Selects one kind of stop from a record.
pub(super) struct Kind<L>(fn(&Record) -> Dated<L>);

pub(super) const PAUSES: Kind<i64> = Kind(|record| Dated {
    stops: record.ledger().pauses,
    epoch: record.epochs().ceiling,
    may_have_lifted: true,
    is_served: true,
});
pub(super) const HANDOVERS: Kind<InactiveReason> = Kind(|record| Dated {
    stops: record.ledger().handovers,
    epoch: record.epochs().handover,
    may_have_lifted: record.state().is_active() || record.suspended_at().is_some(),
    is_served: true,
});

/// One cosigner's stops of one kind, with their date.
struct Dated<L> {
    stops: Stops<L>,
    epoch: Epoch,
    may_have_lifted: bool,
    is_served: bool,
}

#[derive(PartialEq, Eq)]
enum Verdict {
    InForce,
    Leftover,
    Undecided,
}

impl<L: Copy + Ord> Kind<L> {
    /// This cosigner's stops, followed by those of its peers.
    fn dated(&self, own: &Record, round: Round<'_>) -> Vec<Dated<L>> {
        let peers = round.peers.iter().map(|peer| (&peer.record, peer.is_served));
        let date = |(record, is_served): (&Record, bool)| {
            let dated = self.0(record);
            Dated { may_have_lifted: is_served && dated.may_have_lifted, is_served, ..dated }
        };
        std::iter::once((own, true)).chain(peers).map(date).collect()
    }

    fn is_undecided(&self, own: &Record, round: Round<'_>) -> bool {
        let all = self.dated(own, round);
        let is_new = |peer: &&Dated<L>| {
            all.first().is_some_and(|own| is_laxer(own.stops.strictest(), peer.stops.strictest()))
        };
        all.iter().filter(is_new).any(|peer| peer.verdict(&all, round) == Verdict::Undecided)
    }

    /// Runs [`Stops::merge`] on the translated records.
    pub(super) fn merge(&self, own: &Record, round: Round<'_>) -> Stops<L> {
        let all = self.dated(own, round);
        let Some((own, peers)) = all.split_first() else { return Stops::default() };
        // Only a legacy peer may show that a provisional stop is later than the last lifting.
        let takes_stops = round.source != Source::Connection || own.stops.is_provisional;
        let counts =
            |peer: &&Dated<L>| takes_stops || !peer.stops.is_legacy || peer.stops.held.is_empty();
        let peers: Vec<_> =
            peers.iter().filter(counts).map(|peer| peer.numbered(&all, round)).collect();

        let mut merged = own.numbered(&all, round);
        merged.merge(&peers, round.quorums);

        // Keep the date for as long as a missing peer may have to be compared with it.
        let needs_date = match own.verdict(&all, round) {
            Verdict::Undecided => is_laxer(merged.strictest(), own.stops.strictest()),
            Verdict::InForce => {
                merged.held.is_empty() && merged.approved == 0 && peers.len() < round.quorums.peers
            }
            Verdict::Leftover => false,
        };
        if own.stops.is_legacy && needs_date { own.stops.clone() } else { merged }
    }
}

impl<L: Copy + Ord> Dated<L> {
    fn has_lifted(&self, other: &Self) -> bool {
        self.may_have_lifted
            && self.epoch > other.epoch
            && is_laxer(self.stops.strictest(), other.stops.strictest())
    }

    /// Whether this cosigner has missed a lifting that `peer` has, and will adopt it.
    fn will_follow(&self, peer: &Self) -> bool {
        let is_confirmed = self.is_served && !self.stops.is_legacy && !self.stops.is_provisional;
        let lifted = peer.stops.lifted;
        is_confirmed && self.stops.lifted < lifted && self.stops.latest() <= Some(lifted)
    }

    /// The number and date of the latest stop of `other` whose lifting this legacy record approves.
    fn approval_for(&self, other: &Self) -> Option<(u64, u64)> {
        let Stops { approved, approved_date, is_legacy, .. } = other.stops;
        let held = if is_legacy { Some(other.epoch.0) } else { other.stops.latest() };
        let earlier = held.filter(|_| self.has_lifted(other)).map(|number| (number, other.epoch.0));

        let is_later = approved.max(approved_date) < self.epoch.0;
        let joins = self.may_have_lifted && self.stops.held.is_empty() && is_later;
        earlier.max(joins.then_some((approved, approved_date)))
    }

    fn verdict(&self, all: &[Self], round: Round<'_>) -> Verdict {
        // A stop without an epoch may be new.
        if !self.stops.is_legacy || self.stops.held.is_empty() || self.epoch == Epoch::NONE {
            return Verdict::InForce;
        }

        // A cosigner that was offline for the lifting counts as it will once it has caught up.
        let informed = || all.iter().filter(|other| other.has_lifted(self));
        let is_catching_up = |other: &Self| {
            informed().filter(|peer| other.will_follow(peer)).count() >= round.quorums.witnesses
        };
        let lifters = all.iter().filter(|it| it.has_lifted(self) || is_catching_up(it)).count();
        let unanswered = round.quorums.peers.saturating_sub(round.peers.len());
        if lifters >= round.quorums.approvals {
            Verdict::Leftover
        } else if lifters + unanswered >= round.quorums.approvals {
            Verdict::Undecided
        } else {
            Verdict::InForce
        }
    }

    fn numbered(&self, all: &[Self], round: Round<'_>) -> Stops<L> {
        if !self.stops.is_legacy {
            return self.stops.clone();
        }

        let (approved, approved_date) =
            all.iter().filter_map(|other| self.approval_for(other)).max().unwrap_or_default();
        let mut stops = Stops { approved_date, ..Stops::default() };
        stops.approve(stops.plausible(approved));

        // It may have helped to lift a numbered stop. Its date is above every such number.
        let date = stops.plausible(self.epoch.0);
        if self.stops.held.is_empty() {
            stops.contested = stops.contested.max(date);
        }

        // Whatever its date, a stop in force must be above every lifting.
        let above = |other: &Self| match self.epoch {
            Epoch::NONE => other.stops.next_number(),
            _ => other.stops.lifted.saturating_add(1),
        };
        let next = all.iter().map(|other| stops.plausible(above(other)));
        let number = next.fold(stops.next_number().max(date), u64::max);
        if let Some(level) = self.stops.strictest()
            && self.verdict(all, round) == Verdict::InForce
        {
            stops.insert(Stop { number, level });
            stops.is_provisional = true;
        }
        stops
    }
}
