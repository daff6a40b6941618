//! The participant's part in state recovery (I8): which watermarks, [limits] and [incarnations] it
//! reports to its peers, and how it adopts theirs.
//!
//! [limits]: crate::watermark::Record#limits
//! [incarnations]: crate::types::Incarnation

use std::collections::{BTreeMap, BTreeSet};

use super::{ChainState, Checkpoint, Participant};
use crate::protocol::KnownWatermark;
use crate::recovery::{Findings, Holders, IncarnationLogs};
use crate::state_current::StateCurrent;
use crate::types::{ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{
    JumpLimit, KeyEvent, Mark, PeerReport, Record, Reports, Transition, Watermarked,
    has_unconfirmed_limit, merge, transition,
};

impl Participant {
    /// This cosigner's own incarnation.
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Switches to a new incarnation, in which the disk is not proven yet.
    pub const fn begin_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.state_current = None;
    }

    /// Takes the proof that the disk is current. The cosigner then gives shares and approvals.
    pub const fn begin_signing(&mut self, state_current: StateCurrent) {
        self.state_current = Some(state_current);
    }

    /// Stops admitting requests, because another process with this member ID has started a later
    /// incarnation.
    pub const fn stop_signing(&mut self) {
        self.state_current = None;
    }

    /// Whether the disk is proven current, so that this cosigner gives shares and approvals.
    pub const fn is_state_current(&self) -> bool {
        self.state_current.is_some()
    }

    /// Records a peer's incarnation. This cosigner then refuses requests that name an earlier one.
    /// A recorded incarnation never decreases.
    pub fn record_incarnation(&mut self, member: MemberId, incarnation: Incarnation) {
        let recorded = self.incarnations.entry(member).or_insert(incarnation);
        if incarnation > *recorded {
            self.predecessors.replace(member, *recorded, self.state_current.is_some());
        }
        *recorded = incarnation.max(*recorded);
        self.merge_logs([(member, incarnation)]);
    }

    /// Takes the logs that are on disk, including this incarnation.
    pub fn recall_logs(&mut self, logs: IncarnationLogs) {
        self.logs = logs;
    }

    /// The logs of all members, including this cosigner.
    pub const fn logs(&self) -> &IncarnationLogs {
        &self.logs
    }

    pub(crate) fn merge_logs(
        &mut self,
        entries: impl IntoIterator<Item = (MemberId, Incarnation)>,
    ) {
        for (member, entry) in entries.into_iter().filter(|(member, _)| *member != self.me) {
            self.logs.entry(member).or_default().record(entry);
        }
    }

    pub(crate) fn restart_own_log(&mut self) {
        self.logs.insert(self.me, self.incarnation.into());
    }

    /// Forgets the incarnations of members that have left, or whose IDs were reassigned.
    pub fn forget_incarnations(&mut self, members: &BTreeSet<MemberId>) {
        self.incarnations.retain(|member, _| !members.contains(member));
        self.logs.retain(|member, _| !members.contains(member));
        members.iter().for_each(|member| self.predecessors.forget(*member));
    }

    pub(crate) const fn incarnations(&self) -> &BTreeMap<MemberId, Incarnation> {
        &self.incarnations
    }

    /// Returns every watermark of this cosigner, including records whose write is in flight. Also
    /// returns what must be on disk before they may be reported.
    pub fn watermarks_to_report(&self) -> (Vec<KnownWatermark>, Vec<(ChainId, Checkpoint)>) {
        let mut watermarks = Vec::with_capacity(self.chains.len());
        let mut must_be_durable = Vec::new();
        for (chain, state) in &self.chains {
            must_be_durable.push((chain.clone(), state.checkpoint()));

            // While the holders are changing, a rolled-back peer must retire the shares of earlier
            // generations. The other holders may be about to wipe theirs, or may have left with
            // them.
            let is_changing = state.unsettled_holders.is_some()
                || state.other_generations.iter().any(|other| other.members != state.key.members);
            // The active generation is therefore reported as the minimum. 0 retires nothing.
            let present = if is_changing { state.key.generation } else { 0 };
            watermarks.push(KnownWatermark::from_record(
                chain.clone(),
                state.key.id,
                &state.record,
                present,
            ));
        }

        (watermarks, must_be_durable)
    }

    /// Whether a checkpoint is on disk. Also true if the chain has stopped, because it then signs
    /// nothing more.
    pub fn is_durable(&self, chain: &ChainId, checkpoint: Checkpoint) -> bool {
        self.has_stopped(chain) || self.is_written(chain, checkpoint)
    }

    /// The sequence number of the last completed write, or 0 if the file is damaged.
    pub(crate) fn last_write(&self, chain: &ChainId) -> u64 {
        self.chains.get(chain).and_then(|state| state.receipt.as_ref()).map_or(0, Watermarked::seq)
    }

    /// Chains whose files cannot be read, with their keys.
    pub(crate) fn unreadable_chains(&self) -> Vec<(ChainId, KeyId)> {
        let unreadable = self.chains.iter().filter(|(_, state)| state.is_unreadable);
        unreadable.map(|(chain, state)| (chain.clone(), state.key.id)).collect()
    }

    /// How many peers must report a limit before it counts. The number is higher in a cluster that
    /// tolerates malicious cosigners.
    pub(crate) fn required_limit_reports(&self) -> usize {
        let all =
            self.chains.values().map(|state| state.weakest_threshold().required_limit_reports());
        all.max().unwrap_or(1)
    }

    /// The holders of the latest generation of each split key.
    pub(crate) fn latest_holders(&self) -> BTreeMap<(ChainId, KeyId), Holders> {
        let holders = |(chain, state): (&ChainId, &ChainState)| {
            Some(((chain.clone(), state.key.id), state.latest_holders()?))
        };
        self.chains.iter().filter_map(holders).collect()
    }

    pub(crate) fn keys(&self) -> Vec<(ChainId, KeyId)> {
        self.chains.iter().map(|(chain, state)| (chain.clone(), state.key.id)).collect()
    }

    pub(crate) fn key_id(&self, chain: &ChainId) -> Option<KeyId> {
        Some(self.chains.get(chain)?.key.id)
    }

    /// The record and the height jump limit of a chain and key, if its file can be read.
    pub(crate) fn readable_record(
        &self,
        chain: &ChainId,
        key: &KeyId,
    ) -> Option<(&Record, JumpLimit)> {
        let state =
            self.chains.get(chain).filter(|state| state.key.id == *key && !state.is_unreadable)?;
        Some((&state.record, state.height_jump))
    }

    /// Whether further answers could still confirm a reported limit, or show that it is superseded.
    pub(crate) fn has_unconfirmed_limit(
        &self,
        reports_for: impl Fn(&ChainId, &KeyId) -> Vec<PeerReport>,
        now: UnixMillis,
    ) -> bool {
        self.chains.iter().any(|(chain, state)| {
            let own = (!state.is_unreadable).then_some(&state.record);
            has_unconfirmed_limit(
                own,
                &reports_for(chain, &state.key.id),
                state.weakest_threshold(),
                now,
            )
        })
    }

    /// Whether adopting these reports would forbid more than the record does, or it is unreadable.
    pub(crate) fn would_restrict(
        &self,
        chain: &ChainId,
        peer_reports: &[PeerReport],
        now: UnixMillis,
    ) -> bool {
        let Some(state) = self.chains.get(chain).filter(|state| !state.is_unreadable) else {
            return true;
        };
        let threshold = state.weakest_threshold();
        let event = KeyEvent::Recover(Reports { peer_reports, threshold, min_generation: 0 });
        let ceiling = transition(Some(&state.record), event, now)
            .ok()
            .and_then(|next| next.record().ceiling());
        ceiling.is_some_and(|ceiling| state.record.ceiling().is_none_or(|own| ceiling < own))
    }

    /// Merges a watermark into a chain's record. Returns the record to write.
    pub fn raise(&mut self, chain: &ChainId, mark: &Mark, now: UnixMillis) -> Option<Transition> {
        let state = self.chains.get_mut(chain)?;
        let raised = merge(Some(&state.record), [Some(mark)], now);
        state.agreements.forget_through(raised.as_ref().unwrap_or(&state.record).hrs());

        state.record = raised?;
        Some(Transition::of_vote(state.record.clone()))
    }

    /// I8: merges the record with the peers' records (`watermark::merge_records`) and any further
    /// `marks`, and retires the generations of shares below `min_generation`. Returns the record to
    /// write, unless the file already holds it.
    pub(crate) fn merge(
        &mut self,
        chain: &ChainId,
        peer_reports: &[PeerReport],
        marks: &[Mark],
        min_generation: u32,
        findings: Findings,
        now: UnixMillis,
    ) -> Option<Transition> {
        let state = self.chains.get_mut(chain)?;
        let own = (!state.is_unreadable).then_some(&state.record);
        let reports =
            Reports { peer_reports, threshold: state.weakest_threshold(), min_generation };
        let own = findings.correct(own, reports, now);
        let next = transition(own.as_ref(), KeyEvent::Recover(reports), now).ok()?;
        let next = next.raised_to(marks, now);

        // Even if the record is unchanged, it now also stands for what the peers have signed.
        state.agreements.forget_through(next.record().hrs());

        // Rewrite a damaged file even if the record does not change.
        if state.receipt.is_some() && *next.record() == state.record {
            return None;
        }

        state.record = next.record().clone();
        Some(next)
    }
}
