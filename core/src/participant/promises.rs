//! The member's side of a state recovery (I8): which watermarks and incarnations it reports to
//! others, and how it adopts theirs.

use std::collections::{BTreeMap, BTreeSet};

use super::Participant;
use crate::protocol::KnownWatermark;
use crate::state_current::StateCurrent;
use crate::types::{ChainId, Hrs, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{
    Event, JumpLimit, Mark, Record, Reports, Told, Transition, Watermarked, has_unconfirmed_limit,
    transition,
};

impl Participant {
    /// This member's own incarnation.
    pub const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Takes another incarnation, in which the disk is not proven.
    pub const fn begin_incarnation(&mut self, incarnation: Incarnation) {
        (self.incarnation, self.state_current) = (incarnation, None);
    }

    /// The disk is proven: from now on this member gives shares and approvals.
    pub const fn begin_signing(&mut self, state_current: StateCurrent) {
        self.state_current = Some(state_current);
    }

    /// Another process of this member has begun a later incarnation: this one admits nothing any more.
    pub const fn stop_signing(&mut self) {
        self.state_current = None;
    }

    /// Whether it gives shares and approvals.
    pub const fn is_state_current(&self) -> bool {
        self.state_current.is_some()
    }

    /// From now on it gives nothing together with an earlier incarnation of that member. A recorded one never goes down.
    pub fn record_incarnation(&mut self, member: MemberId, incarnation: Incarnation) {
        let recorded = self.incarnations.entry(member).or_insert(incarnation);
        *recorded = incarnation.max(*recorded);
    }

    /// These members have left, or others have got their numbers.
    pub fn forget_incarnations(&mut self, members: &BTreeSet<MemberId>) {
        self.incarnations.retain(|member, _| !members.contains(member));
    }

    pub(crate) const fn incarnations(&self) -> &BTreeMap<MemberId, Incarnation> {
        &self.incarnations
    }

    /// Every watermark of this member, including records whose write is in flight, and the H/R/S
    /// that each file must reach before the watermarks may be reported.
    pub fn promised(&self) -> (Vec<KnownWatermark>, Vec<(ChainId, Hrs)>) {
        let mut all = Vec::with_capacity(self.chains.len());
        let mut until = Vec::new();
        for (chain, state) in &self.chains {
            until.extend(state.record.hrs().map(|hrs| (chain.clone(), hrs)));
            // A disk that went back has to give up shares from before the present ones, once their holders change: others
            // may wipe theirs next, or have left with them.
            let is_changing = state.unsettled.is_some()
                || state.others.iter().any(|it| it.members != state.key.members);
            let present = if is_changing { state.key.generation } else { 0 };
            all.push(KnownWatermark::of(chain.clone(), state.key.id, &state.record, present));
        }
        (all, until)
    }

    /// Whether a write at or above this H/R/S has returned. Also true if the chain has stopped,
    /// because it then gives nothing at this H/R/S.
    pub fn is_durable(&self, chain: &ChainId, hrs: Hrs) -> bool {
        let Some(state) = self.chains.get(chain) else { return true };
        state.stopped || state.covers(hrs)
    }

    /// The sequence number of the last write that has returned; 0 if the file is damaged.
    pub(crate) fn last_write(&self, chain: &ChainId) -> u64 {
        self.chains.get(chain).and_then(|state| state.receipt.as_ref()).map_or(0, Watermarked::seq)
    }

    /// Chains whose files cannot be read, with their keys.
    pub(crate) fn unread_chains(&self) -> Vec<(ChainId, KeyId)> {
        let unread = self.chains.iter().filter(|(_, state)| state.unread);
        unread.map(|(chain, state)| (chain.clone(), state.key.id)).collect()
    }

    /// How many members have to tell what stops this one; more where members may lie.
    pub(crate) fn limit_tellers(&self) -> usize {
        let all = self.chains.values().map(|state| state.weakest_threshold().limit_tellers());
        all.max().unwrap_or(1)
    }

    pub(crate) fn keys(&self) -> Vec<(ChainId, KeyId)> {
        self.chains.iter().map(|(chain, state)| (chain.clone(), state.key.id)).collect()
    }

    pub(crate) fn key_id(&self, chain: &ChainId) -> Option<KeyId> {
        Some(self.chains.get(chain)?.key.id)
    }

    /// The record of a chain and key, if its file can be read, and how far above it a height may
    /// be.
    pub(crate) fn readable(&self, chain: &ChainId, key: &KeyId) -> Option<(&Record, JumpLimit)> {
        let state = self.chains.get(chain).filter(|state| state.key.id == *key && !state.unread)?;
        Some((&state.record, state.height_jump))
    }

    /// Whether too few of these answers tell a limit that this member would take.
    pub(crate) fn has_unconfirmed_limit(
        &self,
        told: impl Fn(&ChainId, &KeyId) -> Vec<Told>,
        now: UnixMillis,
    ) -> bool {
        self.chains.iter().any(|(chain, state)| {
            let own = (!state.unread).then_some(&state.record);
            has_unconfirmed_limit(own, &told(chain, &state.key.id), state.weakest_threshold(), now)
        })
    }

    /// Takes over what the holders of former shares have signed, as `merge` does.
    pub fn take_over(
        &mut self,
        chain: &ChainId,
        records: Vec<Record>,
        lowest: u32,
        now: UnixMillis,
    ) -> Option<Transition> {
        let own = self.record(chain);
        let told: Vec<Told> =
            records.into_iter().map(|record| Told::by_holder(record, own)).collect();
        self.merge(chain, &told, lowest, now)
    }

    /// The signer that had the key has stopped for good after `last`, as this member's own operator says. One record raises the
    /// watermark and lifts what has stopped the chain, so that no crash comes in between (I2). Returns the record to write.
    ///
    /// `told` has the records of those that have begun: their operators may have had a later state, and their disks can be lost.
    pub fn begin(
        &mut self,
        chain: &ChainId,
        last: &Mark,
        told: &[Told],
        now: UnixMillis,
    ) -> Option<Transition> {
        self.activate(chain, Event::Begin { last, active: told }, now)
    }

    /// Others with proven disks sign for a chain now, and this member does not. Returns the record to write, if they are enough.
    pub fn follow(
        &mut self,
        chain: &ChainId,
        told: &[Told],
        now: UnixMillis,
    ) -> Option<Transition> {
        let threshold = self.chains.get(chain)?.weakest_threshold();
        self.activate(chain, Event::Follow(Reports { told, threshold, lowest: 0 }), now)
    }

    pub(super) fn activate(
        &mut self,
        chain: &ChainId,
        event: Event<'_>,
        now: UnixMillis,
    ) -> Option<Transition> {
        // A disk that may be old does not know what else limits the key.
        self.state_current.as_ref()?;
        let state = self.chains.get_mut(chain)?;
        let next = transition(Some(&state.record), event, now).ok()?;
        state.record = next.record().clone();
        state.agreements.forget_through(state.record.hrs());
        Some(next)
    }

    /// I8: merges the record with those of other members (`watermark::merge_records`), and gives no shares of generations before
    /// `lowest` any more. Returns the record to write, unless the file already holds it.
    pub(crate) fn merge(
        &mut self,
        chain: &ChainId,
        told: &[Told],
        lowest: u32,
        now: UnixMillis,
    ) -> Option<Transition> {
        let state = self.chains.get_mut(chain)?;
        let own = (!state.unread).then_some(&state.record);
        let reports = Reports { told, threshold: state.weakest_threshold(), lowest };
        let next = transition(own, Event::Learn(reports), now).ok()?;
        // Even if the record stays as it is, it now also stands for what the others have signed.
        state.agreements.forget_through(next.record().hrs());
        // Rewrite a damaged file even if the record does not change.
        if state.receipt.is_some() && *next.record() == state.record {
            return None;
        }
        state.record = next.record().clone();
        Some(next)
    }
}
