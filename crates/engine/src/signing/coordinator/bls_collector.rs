//! Collects the shares of a BLS signature. All holders are asked at once, and the first t valid
//! shares are aggregated.

use std::collections::BTreeSet;

use cosigner_core::bls::SignatureShare;
use cosigner_core::types::MemberId;

use crate::signing::task::SharesByMember;

/// The answers of the cosigners that were asked in one session.
///
/// Signature shares from different sessions would form a valid signature, but are never mixed. Each
/// cosigner has checked only the incarnations that its own request named (I8).
pub(crate) struct BlsCollector {
    pub(crate) asked: BTreeSet<MemberId>,
    /// Cosigners that have refused, have disconnected, or have sent an invalid share.
    dropped_out: BTreeSet<MemberId>,
    received: SharesByMember,
    /// An aggregation is running off the signing thread.
    is_aggregating: bool,
}

impl BlsCollector {
    pub(crate) fn new(asked: BTreeSet<MemberId>) -> Self {
        Self {
            asked,
            dropped_out: BTreeSet::new(),
            received: SharesByMember::new(),
            is_aggregating: false,
        }
    }

    /// Cosigners that may still answer.
    pub(crate) fn late(&self) -> BTreeSet<MemberId> {
        let silent = self.asked.difference(&self.dropped_out);
        silent.filter(|member| !self.received.contains_key(member)).copied().collect()
    }

    /// Whether `needed` shares have arrived or can still arrive.
    pub(crate) fn is_live(&self, needed: u16) -> bool {
        self.received.len().saturating_add(self.late().len()) >= usize::from(needed)
    }

    pub(crate) const fn is_aggregating(&self) -> bool {
        self.is_aggregating
    }

    /// Stores a cosigner's shares. Only its first answer counts.
    pub(crate) fn add_shares(&mut self, member: MemberId, shares: Vec<SignatureShare>) {
        if self.late().contains(&member) {
            self.received.insert(member, shares);
        }
    }

    /// Stops waiting for a cosigner. Shares that it has already sent are kept.
    pub(crate) fn stop_waiting_for(&mut self, member: MemberId) {
        self.dropped_out.insert(member);
    }

    /// Returns the shares to aggregate, if there are enough and no aggregation is running.
    pub(crate) fn start_aggregation(&mut self, needed: u16) -> Option<SharesByMember> {
        let first: SharesByMember = self.received.clone().into_iter().take(needed.into()).collect();
        let is_due = !self.is_aggregating && first.len() == usize::from(needed);
        self.is_aggregating |= is_due;
        is_due.then_some(first)
    }

    /// Discards the shares of these cosigners, stops waiting for them, and allows a new
    /// aggregation.
    pub(crate) fn drop_shares(&mut self, culprits: &BTreeSet<MemberId>) {
        self.received.retain(|member, _| !culprits.contains(member));
        self.dropped_out.extend(culprits);
        self.is_aggregating = false;
    }
}
