//! Keeps the state of each key in step with the connected peers. `watermark::ledger` has the rules.

use super::{ChainState, Participant};
use crate::added_key::{latest_recovery, note_use};
use crate::key::ChainKey;
use crate::protocol::KnownWatermark;
use crate::types::{ChainId, UnixMillis};
use crate::watermark::{PeerReport, Reports, Transition, converge};

impl ChainState {
    /// The reports of connected holders. A later generation without one of them does not set the
    /// threshold yet, because a stop that only the leaving holder has could then spread.
    pub(super) fn reports<'r>(&self, peer_reports: &'r [PeerReport]) -> Reports<'r> {
        let drops_a_holder = |key: &ChainKey| {
            key.generation > self.key.generation && !key.members.is_superset(&self.key.members)
        };
        let threshold = self.weakest_threshold_among(|key| !drops_a_holder(key));
        Reports { peer_reports, threshold, min_generation: 0 }
    }

    /// Makes a transition the current record, before it is written.
    pub(super) fn adopt(&mut self, next: Transition) -> Transition {
        let before = std::mem::replace(&mut self.record, next.record().clone());

        // If the key is suspended, the peers may still need this cosigner's denial of the vote.
        let is_activated = !before.state().is_active() && self.record.state().is_active();
        let has_risen = before.mark() != self.record.mark();
        if (is_activated || has_risen) && self.record.suspended_at().is_none() {
            self.agreements.forget_through(self.record.hrs());
        }
        next
    }
}

impl Participant {
    /// Converts a peer's record of a served key. `None` if its watermark is implausibly high,
    /// because a malicious peer could otherwise stop the key permanently.
    pub fn check_report(&self, known: &KnownWatermark, now: UnixMillis) -> Option<PeerReport> {
        let (own, limit) = self.readable_record(&known.chain, &known.key)?;
        let report = known.to_report(now);
        let is_plausible =
            report.record.hrs().is_none_or(|hrs| own.allows_rise_to(hrs.height, now, limit));
        is_plausible.then_some(report)
    }

    /// Adopts what share holders with proven disks report. Returns the record to write.
    pub fn converge(
        &mut self,
        chain: &ChainId,
        peers: &[PeerReport],
        now: UnixMillis,
    ) -> Option<Transition> {
        // State recovery assumes that every watermark write during the recovery is its own.
        self.state_current.as_ref()?;
        let latest = latest_recovery(self.chains.values().map(|state| &state.record), 1);
        let state = self.chains.get_mut(chain).filter(|state| !state.stopped)?;

        let noted = note_use(&state.record, latest, state.reports(peers));
        let own = noted.as_ref().map_or(&state.record, Transition::record);
        let next = converge(own, state.reports(peers), now).or(noted)?;
        let next = state.adopt(next);
        Some(state.revise(next))
    }

    /// The record to send to the peers. `None` while a crash could take its key state back, because
    /// an approval that they have counted must not be forgotten.
    pub fn durable_key_state(&self, chain: &ChainId) -> Option<KnownWatermark> {
        let state = self.chains.get(chain).filter(|_| self.state_current.is_some())?;
        let known = || KnownWatermark::from_record(chain.clone(), state.key.id, &state.record, 0);
        (state.written_revision == state.revision).then(known)
    }
}
