//! Counts the approvals to use a whole key, and creates the receipt for a complete set.
//!
//! With an approval, a cosigner states that its double-sign rule permits these bytes, and that its
//! watermark for them is on disk. A whole key is used only with ⌊n/2⌋+1 approvals from one
//! [session], including the coordinator's own (I7). Any two such sets have a cosigner in common,
//! and no cosigner approves two contents at one height, round and step (I1). So a whole key never
//! signs two conflicting messages.
//!
//! Approvals are not signed. The caller must attribute each one to the link that delivered it. They
//! cannot stop a malicious cosigner that has access to the key itself.
//!
//! [session]: crate::protocol::SessionId

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};

use crate::privval::{Dialect, Extension, Fields, RawAllowed, RawRefused, VoteEncoding};
use crate::protocol::{Approval, SessionId};
use crate::types::{ChainId, Incarnation, KeyId, MemberId};

/// Hashed before the content, so that the hash in an approval is never equal to a hash for another
/// purpose.
const DOMAIN: &[u8] = b"cosigner grant v2";

/// What the cosigners are asked to approve: the key, and what to sign with it.
#[derive(Clone, Debug)]
pub struct ApprovalSubject {
    /// The ID of the session. Each set of approvals has its own.
    pub session: SessionId,
    /// This cosigner, which collects the approvals.
    pub coordinator: MemberId,
    /// Each cosigner that was asked, with its incarnation.
    pub asked: BTreeMap<MemberId, Incarnation>,
    /// The chain.
    pub chain: ChainId,
    /// The privval dialect, which also determines the raw bytes that this cosigner may sign.
    pub dialect: Dialect,
    /// How this cosigner builds the sign bytes of a vote.
    pub vote_encoding: VoteEncoding,
    /// The key.
    pub key: KeyId,
    /// The vote or proposal to sign.
    pub fields: Fields,
    /// The vote extension of a precommit.
    pub extension: Option<Extension>,
    /// Whether to sign the vote itself, or only its extension.
    pub wants_vote: bool,
}

/// The receipt for this cosigner's own approval: its disk is current, its rule has agreed, and its
/// watermark is on disk (I3).
///
/// ```
/// # use cosigner_core::{approvals::OwnApproval, participant::Evidence};
/// fn receipt(evidence: Evidence) -> OwnApproval { evidence.into_approval().unwrap() }
/// ```
/// ```compile_fail
/// # use cosigner_core::{approvals::OwnApproval, participant::Evidence};
/// fn receipt(evidence: Evidence) -> OwnApproval { OwnApproval { needed: 1, ..evidence.into_approval().unwrap() } }
/// ```
#[derive(Debug)]
pub struct OwnApproval {
    pub(crate) session: SessionId,
    pub(crate) approval: Approval,
    /// How many cosigners must approve a use of the key: ⌊n/2⌋+1.
    pub(crate) needed: usize,
}

/// Counts the approvals of one session.
#[derive(Debug)]
pub struct ApprovalSet {
    subject: ApprovalSubject,
    /// The [`content_hash`] that every approval must carry.
    content: [u8; 32],
    /// The sign bytes of the vote or proposal.
    vote: Vec<u8>,
    /// The part of the extension without replay protection.
    non_rp: Option<RawAllowed>,
    approved: BTreeSet<MemberId>,
    /// The quorum size, which is known once this cosigner has approved.
    needed: Option<usize>,
}

/// The receipt that a quorum, including this cosigner, has approved exactly these bytes in one
/// session (I7). Only a complete [`ApprovalSet`] creates it, and using the key consumes it.
///
/// ```
/// # use cosigner_core::approvals::{ApprovalSet, Approved};
/// fn receipt(set: ApprovalSet) -> Approved { set.complete().unwrap() }
/// ```
/// ```compile_fail
/// # use cosigner_core::approvals::{ApprovalSet, Approved};
/// fn receipt(set: ApprovalSet) -> Approved { Approved { vote: None, extension: None, non_rp: None } }
/// ```
#[derive(Debug)]
pub struct Approved {
    vote: Option<Vec<u8>>,
    extension: Option<Vec<u8>>,
    non_rp: Option<RawAllowed>,
}

/// Why an approval does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApprovalFault {
    /// It belongs to another session. Approvals of different sessions are never added up.
    #[error("the approval belongs to another session")]
    OtherSession,
    /// It was given to another coordinator.
    #[error("the approval is for coordinator {found}, but this is cosigner {expected}")]
    OtherCoordinator {
        /// This cosigner.
        expected: MemberId,
        /// The coordinator in the approval.
        found: MemberId,
    },
    /// It is for other bytes.
    #[error("the approval is for different bytes")]
    OtherContent,
    /// It comes from a cosigner that was not asked.
    #[error("the approval is from cosigner {0}, which was not asked")]
    NotAsked(MemberId),
    /// It comes from another incarnation of the cosigner than the one that was asked.
    #[error("the approval is from incarnation {found}, but incarnation {expected} was asked")]
    OtherIncarnation {
        /// The incarnation that was asked.
        expected: Incarnation,
        /// The incarnation in the approval.
        found: Incarnation,
    },
    /// This cosigner's own approval lacks the receipt of a durable write that covers it (I3).
    #[error("this cosigner's watermark does not cover these bytes yet")]
    NotWatermarked,
}

/// Hashes everything that an approval permits: the key, the sign bytes of the vote, and the
/// extension.
///
/// The extension is included by its digest. Its sign bytes follow from that and from the chain,
/// height and round in the vote's sign bytes.
pub fn content_hash(key: &KeyId, vote: &[u8], extension: Option<&Extension>) -> [u8; 32] {
    let hash = Sha256::new()
        .chain_update(DOMAIN)
        .chain_update(key.as_bytes())
        .chain_update((vote.len() as u64).to_be_bytes())
        .chain_update(vote)
        .chain_update([u8::from(extension.is_some())]);
    match extension {
        Some(extension) => hash.chain_update(extension.digest()).finalize().into(),
        None => hash.finalize().into(),
    }
}

impl ApprovalSet {
    /// Creates a set without approvals, and builds the sign bytes from the fields.
    ///
    /// # Errors
    /// [`RawRefused`] if an extension without replay protection is forbidden, by this cosigner's
    /// settings or because of its bytes.
    pub fn new(subject: ApprovalSubject) -> Result<Self, RawRefused> {
        let ApprovalSubject { chain, key, fields, extension, dialect, .. } = &subject;
        let raw = extension.as_ref().and_then(Extension::non_rp);
        let non_rp = raw.map(|raw| RawAllowed::non_rp_extension(dialect, raw)).transpose()?;
        let vote = subject.vote_encoding.sign_bytes(chain, fields);
        let content = content_hash(key, &vote, extension.as_ref());
        Ok(Self { subject, content, vote, non_rp, approved: BTreeSet::new(), needed: None })
    }

    /// Adds a peer's approval. `member` is the peer at the other end of the link.
    ///
    /// # Errors
    /// [`ApprovalFault`] if the approval does not count.
    pub fn add(
        &mut self,
        member: MemberId,
        session: SessionId,
        approval: &Approval,
    ) -> Result<(), ApprovalFault> {
        let expected = self.subject.coordinator;
        // The coordinator's own approval counts only through `add_own`, which needs its receipt.
        if member == expected {
            return Err(ApprovalFault::NotWatermarked);
        }

        self.check(member, session, approval)?;
        self.approved.insert(member);
        Ok(())
    }

    /// Adds this cosigner's own approval.
    ///
    /// # Errors
    /// [`ApprovalFault`] if the approval does not count.
    pub fn add_own(&mut self, own: &OwnApproval) -> Result<(), ApprovalFault> {
        let me = self.subject.coordinator;
        self.check(me, own.session, &own.approval)?;
        self.approved.insert(me);
        self.needed = Some(own.needed);
        Ok(())
    }

    fn check(
        &self,
        member: MemberId,
        session: SessionId,
        approval: &Approval,
    ) -> Result<(), ApprovalFault> {
        let ApprovalSubject { coordinator, asked, .. } = &self.subject;
        if session != self.subject.session {
            return Err(ApprovalFault::OtherSession);
        }
        if approval.coordinator != *coordinator {
            let expected = *coordinator;
            let found = approval.coordinator;
            return Err(ApprovalFault::OtherCoordinator { expected, found });
        }
        if approval.content != self.content {
            return Err(ApprovalFault::OtherContent);
        }

        let expected = *asked.get(&member).ok_or(ApprovalFault::NotAsked(member))?;
        if approval.incarnation != expected {
            let found = approval.incarnation;
            return Err(ApprovalFault::OtherIncarnation { expected, found });
        }
        Ok(())
    }

    /// The session.
    pub const fn session(&self) -> SessionId {
        self.subject.session
    }

    /// The cosigner that collects the approvals.
    pub const fn coordinator(&self) -> MemberId {
        self.subject.coordinator
    }

    /// The cosigners that have approved.
    pub const fn approved(&self) -> &BTreeSet<MemberId> {
        &self.approved
    }

    /// Returns the receipt if ⌊n/2⌋+1 cosigners have approved, including the coordinator (I7).
    ///
    /// # Errors
    /// The unchanged set, while approvals are missing.
    pub fn complete(self) -> Result<Approved, Box<Self>> {
        let is_enough = |needed: usize| self.approved.len() >= needed;
        if !self.needed.is_some_and(is_enough) {
            return Err(Box::new(self));
        }

        let ApprovalSubject { chain, fields, extension, wants_vote, .. } = &self.subject;
        let vote = wants_vote.then_some(self.vote);
        let extension =
            extension.as_ref().map(|extension| extension.sign_bytes(chain, fields.hrs()));
        Ok(Approved { vote, extension, non_rp: self.non_rp })
    }
}

impl Approved {
    /// The sign bytes of the vote or proposal, if it is to be signed.
    pub fn vote(&self) -> Option<&[u8]> {
        self.vote.as_deref()
    }

    /// The extension's sign bytes, if there is one.
    pub fn extension(&self) -> Option<&[u8]> {
        self.extension.as_deref()
    }

    /// The extension's bytes without replay protection, if they are to be signed.
    pub fn non_rp(&self) -> Option<&[u8]> {
        self.non_rp.as_ref().map(RawAllowed::as_bytes)
    }

    /// The length of the longest message, in bytes.
    pub fn max_message_len(&self) -> usize {
        let all = self.vote().into_iter().chain(self.extension()).chain(self.non_rp());
        all.map(<[u8]>::len).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
