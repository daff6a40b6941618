//! What the cosigners report to each other about a key that is being activated, and what follows
//! from those reports.
//!
//! The rules distinguish a key that is active from a cosigner that is signing. A cosigner is
//! signing only if its key is active and nothing else prevents it from using the key.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{ChainId, Hrs, KeyId, MemberId};
use cosigner_core::watermark::ledger::HandoverPosition;
use cosigner_core::watermark::{KeyState, Mark, PeerReport, Record, Stored, is_floor};
use serde::{Deserialize, Serialize};

use super::late_state::{MAX_HEIGHT_GAP, covers};
use crate::custody::{Bytes, LastSigned};

/// A cosigner's report on a chain, for a peer whose key is inactive.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BeginReply {
    /// The state that its operator has approved.
    pub(super) approved: Option<LastSigned>,
    /// Its encoded watermark record. Present only while it is signing for the chain.
    #[serde(rename = "signs")]
    pub(super) signing_record: Option<Bytes>,
    /// Whether its key is active, even if it cannot sign at the moment.
    #[serde(rename = "has_begun")]
    pub(super) is_active: bool,
    /// The last signature that it knows of.
    #[serde(rename = "last_known")]
    pub(super) last_signature: Option<Hrs>,
    /// When it last handed the key over or activated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) handover_epoch: Option<u64>,
    /// See [`HandoverPosition::rank`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) handover_rank: Option<u64>,
}

impl BeginReply {
    pub(super) fn new(
        chain: &ChainId,
        key: KeyId,
        record: Record,
        approved: Option<LastSigned>,
        is_signing: bool,
    ) -> Self {
        let has_begun = has_stored_approval(&record);
        let HandoverPosition { rank, epoch } = HandoverPosition::from_record(&record);

        let stored = Stored { chain: chain.clone(), key, seq: 0, record };
        Self {
            approved,
            signing_record: stored.to_bytes().ok().filter(|_| is_signing).map(Bytes),
            is_active: has_begun || stored.record.state().is_active(),
            last_signature: last_signature(&stored.record),
            // The activation that it has approved will be later than every handover so far.
            handover_epoch: Some(if has_begun { u64::MAX } else { epoch }),
            handover_rank: rank,
        }
    }

    const fn is_signing(&self) -> bool {
        self.signing_record.is_some()
    }

    fn decode_signing_record(&self) -> Option<Stored> {
        Stored::from_bytes(&self.signing_record.as_ref()?.0)
    }

    /// Whether the peer is signing, and activated the key after the handover in `own`.
    fn is_signing_since_handover(&self, own: &Record) -> bool {
        let position =
            HandoverPosition { rank: self.handover_rank, epoch: self.handover_epoch.unwrap_or(0) };
        self.is_signing() && position.is_after(HandoverPosition::from_record(own))
    }

    fn supports(&self, last: &LastSigned) -> bool {
        self.is_signing() || self.approved.as_ref() == Some(last)
    }

    /// Whether the peer had already reached `last` before the handover in `own`. That shows that
    /// `last` is from an earlier activation. A peer that reports no epoch cannot show this.
    fn reached_before_handover(&self, last: &LastSigned, own: &Record) -> bool {
        own.state() == KeyState::HandedOver
            && self.last_signature >= Some(last.hrs)
            && self.handover_epoch.is_some()
            && !self.is_signing_since_handover(own)
    }

    /// Whether the peer's watermark permits something that conflicts with `last`.
    fn is_below(&self, last: &Mark) -> bool {
        match self.decode_signing_record() {
            Some(stored) => !covers(&stored.record, last),
            None => self.last_signature < Some(last.hrs()),
        }
    }
}

/// Whether the record holds an approval to activate the key. That cannot be withdrawn, so the
/// cosigner reports itself as signing.
pub(super) fn has_stored_approval(record: &Record) -> bool {
    let ledger = record.ledger();
    ledger.is_awaiting_activation() && ledger.handovers.is_undecided()
}

/// The last signature that a record shows. The watermark of a staged key is not a signature.
pub(super) fn last_signature(record: &Record) -> Option<Hrs> {
    if record.is_staged() { None } else { record.hrs() }
}

/// The replies of the cosigners that hold a key. Those that did not answer are absent.
///
/// In the methods, `last` is the old signer's state, and `own` is the local watermark record.
pub struct BeginReplies(pub BTreeMap<MemberId, BeginReply>);

impl BeginReplies {
    /// The cosigners that have approved this state or are already signing.
    pub fn supporters(&self, last: &LastSigned) -> Vec<MemberId> {
        self.members(|reply| reply.supports(last))
    }

    /// The cosigners that have approved a height near `last`, or are already signing. The limit
    /// keeps one operator's typing error from raising every watermark far ahead of the chain. An
    /// approval that the chain has passed is compared as if it named `chain_height`.
    pub fn approvers_near(&self, last: &LastSigned, chain_height: Option<i64>) -> Vec<MemberId> {
        let is_near = |other: &LastSigned| {
            let other = other.hrs.height.get().max(chain_height.unwrap_or(0));
            (other - last.hrs.height.get()).abs() <= MAX_HEIGHT_GAP
        };
        self.members(|reply| reply.is_signing() || reply.approved.as_ref().is_some_and(is_near))
    }

    /// Counts the [`Self::supporters`], except those that show `last` to be from an earlier
    /// activation.
    pub(super) fn count_current_supporters(
        &self,
        last: &LastSigned,
        own: Option<&Record>,
    ) -> usize {
        self.count(|reply| {
            let is_stale = own.is_some_and(|own| reply.reached_before_handover(last, own));
            reply.supports(last) && !is_stale
        })
    }

    pub(super) fn count_active(&self) -> usize {
        self.count(|reply| reply.is_active)
    }

    pub(super) fn count_signing_since_handover(&self, own: &Record) -> usize {
        self.count(|reply| reply.is_signing_since_handover(own))
    }

    pub(super) fn is_any_signing(&self) -> bool {
        self.0.values().any(BeginReply::is_signing)
    }

    /// Whether a threshold of cosigners are already signing. Later votes on the chain are then
    /// theirs, and a cosigner that activates the key now starts above their watermarks.
    pub fn is_threshold_signing(&self, threshold: u16) -> bool {
        self.count(BeginReply::is_signing) >= usize::from(threshold)
    }

    pub fn are_all_signing(&self) -> bool {
        self.0.values().all(BeginReply::is_signing)
    }

    /// The watermark records of the cosigners that are signing with this key.
    pub fn records(&self, chain: &ChainId, key: &KeyId) -> Vec<PeerReport> {
        self.0
            .values()
            .filter_map(BeginReply::decode_signing_record)
            .filter(|stored| stored.chain == *chain && stored.key == *key)
            .map(|stored| stored.record.into())
            .collect()
    }

    /// The last signature that any peer knows of, from before the key returned to the cluster.
    /// `None` if a peer is signing, because the signature may then be a new one.
    pub(super) fn last_signature_before_activation(&self) -> Option<Hrs> {
        if self.is_any_signing() { None } else { self.highest_signature() }
    }

    fn highest_signature(&self) -> Option<Hrs> {
        self.0.values().filter_map(|reply| reply.last_signature).max()
    }

    pub(super) fn approvals(&self) -> impl Iterator<Item = (MemberId, &LastSigned)> {
        self.0.iter().filter_map(|(member, reply)| Some((*member, reply.approved.as_ref()?)))
    }

    /// The highest approved state above `last`, and the cosigner that reported it.
    pub(super) fn approval_above(&self, last: &LastSigned) -> Option<(MemberId, Hrs)> {
        let all = self.approvals().map(|(member, state)| (member, state.hrs));
        all.filter(|(_, hrs)| *hrs > last.hrs).max_by_key(|(_, hrs)| *hrs)
    }

    /// The highest state that another operator has approved, unless this cosigner knows of a later
    /// signature.
    pub fn highest_approved(&self, own: Option<&Record>) -> Option<&LastSigned> {
        let highest = self.approvals().map(|(_, last)| last).max_by_key(|state| state.hrs);
        highest.filter(|last| Some(last.hrs) >= own.and_then(last_signature))
    }

    /// The cosigners whose key is active and could sign again what the old signer has signed
    /// according to `last`.
    pub fn active_below(&self, last: &Mark) -> Vec<MemberId> {
        // A floor is a height that an operator has set, so it says nothing about what was signed.
        // If a cosigner has signed past `last`, the chain has passed it too.
        if is_floor(last.hrs()) || self.has_any_signed_after(last.hrs()) {
            return Vec::new();
        }
        self.members(|reply| reply.is_active && reply.is_below(last))
    }

    /// Whether the watermark of an active key is a signature after `hrs`, and not just a floor.
    fn has_any_signed_after(&self, hrs: Hrs) -> bool {
        self.0
            .values()
            .filter(|reply| reply.is_active)
            .filter_map(|reply| reply.last_signature)
            .any(|signed| !is_floor(signed) && signed > hrs)
    }

    /// Checks whether the old signer may resume. `self` holds the replies of the `holders`,
    /// including the local cosigner.
    pub fn abort_check(&self, holders: &BTreeSet<MemberId>) -> AbortCheck {
        let unresponsive = holders.iter().copied().filter(|holder| !self.0.contains_key(holder));
        AbortCheck {
            active: self.members(|reply| reply.is_active),
            approving: self.members(|reply| !reply.is_active && reply.approved.is_some()),
            unresponsive: unresponsive.collect(),
            signed: self.highest_signature(),
        }
    }

    fn members(&self, matches: impl Fn(&BeginReply) -> bool) -> Vec<MemberId> {
        self.0.iter().filter(|(_, reply)| matches(reply)).map(|(member, _)| *member).collect()
    }

    fn count(&self, matches: impl Fn(&BeginReply) -> bool) -> usize {
        self.0.values().filter(|reply| matches(reply)).count()
    }
}

/// Whether a migration can be aborted. The old signer may resume only if all lists are empty and
/// the cosigners have signed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AbortCheck {
    /// Cosigners whose key is active.
    #[serde(rename = "begun")]
    pub active: Vec<MemberId>,
    /// Cosigners whose key is staged, but approved. They activate it automatically once they hear
    /// from enough peers.
    pub approving: Vec<MemberId>,
    /// Cosigners that did not answer.
    #[serde(rename = "unheard")]
    pub unresponsive: Vec<MemberId>,
    /// The cosigners may have signed up to this height, round and step.
    pub signed: Option<Hrs>,
}

impl AbortCheck {
    pub fn is_safe(&self) -> bool {
        [&self.active, &self.approving, &self.unresponsive].into_iter().all(Vec::is_empty)
            && self.signed.is_none()
    }
}
