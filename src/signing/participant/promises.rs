//! The member's side of a state recovery (I8): which watermarks and incarnations it reports to
//! others, and how it adopts theirs.

use super::Participant;
use crate::protocol::{KnownWatermark, SignedIncarnation};
use crate::types::{ChainId, Hrs, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{Elsewhere, JumpLimit, Record, Told, has_unconfirmed_limit, merge_records};

impl Participant {
    /// The recorded incarnations that supersede the named ones.
    pub(in crate::signing) fn superseded(
        &self,
        named: impl Iterator<Item = (MemberId, Incarnation)>,
    ) -> Vec<SignedIncarnation> {
        let over = named.filter_map(|(member, incarnation)| {
            self.incarnations.get(&member).filter(|signed| signed.incarnation() > incarnation)
        });
        over.cloned().collect()
    }

    /// Every watermark of this member, including records whose write is in flight, and the H/R/S
    /// that each file must reach before the watermarks may be reported.
    pub(in crate::signing) fn promised(&self) -> (Vec<KnownWatermark>, Vec<(ChainId, Hrs)>) {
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
    pub(in crate::signing) fn is_durable(&self, chain: &ChainId, hrs: Hrs) -> bool {
        let Some(state) = self.chains.get(chain) else { return true };
        state.stopped || state.covers(hrs)
    }

    /// Chains whose files cannot be read, with their keys.
    pub(in crate::signing) fn unread_chains(&self) -> Vec<(ChainId, KeyId)> {
        let unread = self.chains.iter().filter(|(_, state)| state.unread);
        unread.map(|(chain, state)| (chain.clone(), state.key.id)).collect()
    }

    /// How many members have to tell what stops this one; more where members may lie.
    pub(in crate::signing) fn limit_tellers(&self) -> usize {
        let all = self.chains.values().map(|state| state.weakest_threshold().limit_tellers());
        all.max().unwrap_or(1)
    }

    /// Whether a chain comes back that was not served here for a while.
    pub(in crate::signing) fn has_left_out(&self) -> bool {
        let is_left_out = |record: &Record| record.elsewhere() == Some(Elsewhere::LeftOut);
        self.chains.values().any(|state| is_left_out(&state.record))
    }

    pub(in crate::signing) fn chain_ids(&self) -> Vec<ChainId> {
        self.chains.keys().cloned().collect()
    }

    pub(in crate::signing) fn key_id(&self, chain: &ChainId) -> Option<KeyId> {
        Some(self.chains.get(chain)?.key.id)
    }

    /// The record of a chain and key, if its file can be read, and how far above it a height may
    /// be.
    pub(in crate::signing) fn readable(
        &self,
        chain: &ChainId,
        key: &KeyId,
    ) -> Option<(&Record, JumpLimit)> {
        let state = self.chains.get(chain).filter(|state| state.key.id == *key && !state.unread)?;
        Some((&state.record, state.height_jump))
    }

    /// Whether too few of these answers tell a limit that this member would take.
    pub(in crate::signing) fn has_unconfirmed_limit(
        &self,
        told: impl Fn(&ChainId, &KeyId) -> Vec<Told>,
        now: UnixMillis,
    ) -> bool {
        self.chains.iter().any(|(chain, state)| {
            let own = (!state.unread).then_some(&state.record);
            has_unconfirmed_limit(own, &told(chain, &state.key.id), state.weakest_threshold(), now)
        })
    }

    /// I8: merges the record with those of other members (`watermark::merge_records`), and gives no shares of generations before
    /// `lowest` any more. Returns the record to write, unless the file already holds it.
    pub(in crate::signing) fn merge(
        &mut self,
        chain: &ChainId,
        told: &[Told],
        lowest: u32,
        now: UnixMillis,
    ) -> Option<Record> {
        let state = self.chains.get_mut(chain)?;
        let own = (!state.unread).then_some(&state.record);
        let merged = merge_records(own, told, state.weakest_threshold(), now);
        let record = merged.unwrap_or_else(|| state.record.clone()).with_lowest(lowest);
        // Rewrite a damaged file even if the record does not change.
        if state.receipt.is_some() && record == state.record {
            return None;
        }
        state.record = record.clone();
        Some(record)
    }
}
