//! The rules for a key that is inactive on single cosigners: when it stays so, when it returns, and
//! when that becomes a handover for all.

use super::converge::is_signing;
use super::stops::{Stop, reached_by};
use super::{Ledger, Round, Source, legacy};
use crate::watermark::{InactiveReason, PeerReport, Record};

impl Round<'_> {
    /// Completes `ledger`, whose stops are already merged. `peers` has one ledger for each report.
    pub(super) fn merge_left_out(
        self,
        own: Option<&Record>,
        ledger: &mut Ledger,
        peers: &[Ledger],
    ) {
        let before = own.map(Record::ledger).unwrap_or_default();
        let is_only_suspended =
            self.suspension(own).0.is_some() && before.handovers.held.is_empty();
        let waiting = match own {
            // `resume` lifts the suspension, so a lost record must also regain its peers' drop.
            None if is_only_suspended && self.source == Source::Unserved => {
                self.reported_left_out(ledger, |_| true)
            }
            _ if is_only_suspended => None,
            Some(own) => self.waits_for_peers(own, ledger),
            None => self.assumed_after_loss(ledger, peers),
        };
        ledger.left_out = ledger.left_out.max(waiting);
        match self.source {
            Source::Unserved => ledger.is_dropped |= ledger.left_out.is_some(),
            Source::FirstShare => ledger.is_dropped = false,
            Source::Connection => ledger.is_dropped &= !self.is_before_lifting(ledger, peers),
            Source::Recovery => {}
        }

        if self.is_back_in(ledger, peers) {
            ledger.take_back();
        }
        if let Some(number) = self.removal(&before, ledger, peers) {
            ledger.handovers.insert(Stop { number, level: InactiveReason::LeftOut });
        }
    }

    /// The highest number under which a matching peer is left out.
    fn reported_left_out(self, merged: &Ledger, matches: impl Fn(&Record) -> bool) -> Option<u64> {
        let numbers =
            self.records().filter(|peer| matches(peer)).filter_map(|peer| peer.ledger().left_out);
        numbers.max().map(|number| number.min(merged.handovers.next_number()))
    }

    /// The number under which the key must stay left out until the peers are seen active, if any.
    /// They may have removed the chain since the lifting that this cosigner is adopting.
    fn waits_for_peers(self, own: &Record, merged: &Ledger) -> Option<u64> {
        let before = own.ledger();
        if self.source == Source::Unserved && !own.state().is_active() {
            return before.inactive_since().or(Some(merged.handovers.next_number()));
        }

        let was_only_suspended = own.suspended_at().is_some() && before.handovers.held.is_empty();
        let has_resumed = |peer: &Record| {
            peer.state().is_active() && peer.resumed_through() >= own.suspended_at()
        };
        if was_only_suspended && !self.records().any(has_resumed) {
            return self.reported_left_out(merged, |_| true);
        }

        let unapproved = before.handovers.latest().filter(|it| *it > before.handovers.approved);
        unapproved.filter(|_| merged.handovers.held.is_empty())
    }

    /// A lost record may have been staged or left out, like those of its peers. One peer's missing
    /// settings do not count while another is signing, unless that one has activated the key alone.
    fn assumed_after_loss(self, merged: &Ledger, peers: &[Ledger]) -> Option<u64> {
        if self.source != Source::Recovery {
            let reported = self.reported_left_out(merged, |_| true);
            return reported.max(Some(merged.handovers.lifted.max(1)));
        }

        let shows_use = |(report, peer): (&PeerReport, &Ledger)| {
            is_signing(report) && !peer.handovers.is_undecided() && !peer.handovers.is_legacy
        };
        let is_in_use = self.peers.iter().zip(peers).any(shows_use);
        let inherited = self.reported_left_out(merged, |peer| !is_in_use || peer.is_staged());
        inherited.filter(|number| *number > merged.handovers.lifted)
    }

    /// Whether all approvals for lifting the key's stop are still to come. Any cosigner could have
    /// given one before the chain was dropped, so all must answer.
    fn is_before_lifting(self, own: &Ledger, peers: &[Ledger]) -> bool {
        let knows_no_approval = |it: &Ledger| {
            !it.handovers.is_legacy && Some(it.handovers.contested) < own.inactive_since()
        };
        peers.len() >= self.quorums.peers && peers.iter().chain([own]).all(knows_no_approval)
    }

    /// Whether the peers show that the cluster still has a key that is left out here. Only proven
    /// disks can, because a stale one may date from before the chain was removed everywhere.
    fn is_back_in(self, own: &Ledger, peers: &[Ledger]) -> bool {
        if !matches!(self.source, Source::Connection | Source::FirstShare) {
            return false;
        }

        let serving = self.peers.iter().zip(peers).filter(|(report, _)| report.is_served);
        let present = serving.map(|(_, peer)| peer).filter(|peer| peer.inactive_since().is_none());
        let witnesses = present.clone().filter(|peer| Some(peer.handovers.lifted) >= own.left_out);
        (!own.is_dropped && witnesses.count() >= self.quorums.witnesses)
            || present.count() >= self.quorums.approvals.min(self.quorums.peers).max(2)
    }

    /// The number under which a cosigner is inactive, unless the lifting through `lifted` may
    /// bring it back.
    fn absent_since(self, ledger: &Ledger, lifted: u64) -> Option<u64> {
        let number = ledger.inactive_since()?;
        if number > lifted || ledger.handovers.is_legacy {
            return Some(number);
        }
        if ledger.is_dropped && ledger.handovers.lifted >= number {
            return Some(lifted.saturating_add(1));
        }

        // The cosigner has not heard of the lifting, or its approval is still on the way. A state
        // recovery cannot wait for its next report.
        (ledger.is_dropped && self.source == Source::Recovery).then_some(number)
    }

    /// The number of the handover that results if so many cosigners have left the chain out that
    /// the others cannot sign. A restored disk cannot tell that from a removal on all of them.
    fn removal(self, before: &Ledger, merged: &Ledger, peers: &[Ledger]) -> Option<u64> {
        // Such a cosigner is inactive anyway, and may only have heard of the chain.
        let own = match self.source {
            Source::Unserved | Source::FirstShare => return None,
            Source::Connection | Source::Recovery => before,
        };

        let next = merged.handovers.next_number();
        let inactive_since = |ledger: &Ledger| self.absent_since(ledger, merged.handovers.lifted);
        let number = |ledger: &Ledger| {
            inactive_since(ledger).and_then(|it| legacy::number(ledger, it, next, self))
        };
        let absent =
            peers.iter().filter_map(number).count() + usize::from(inactive_since(own).is_some());
        let blocking = (self.quorums.peers + 2 - self.quorums.approvals).max(2);

        // A peer without a share does not show that the chain is still served.
        let mut reports = self.peers.iter().zip(peers);
        let is_abandoned = peers.len() >= blocking.min(self.quorums.peers)
            && reports.all(|(report, peer)| !report.is_served || number(peer).is_some());
        if absent < blocking && !is_abandoned {
            return None;
        }

        let left_out = peers.iter().chain([own]).filter(|ledger| ledger.left_out.is_some());

        // A malicious peer must not turn a handover that is being lifted into a later one.
        let confirmed =
            reached_by(self.quorums.reports, peers.iter().filter_map(number)).max(number(own));
        left_out.filter_map(number).max().min(confirmed).map(|number| number.min(next))
    }
}
