//! Pending responses, which must wait for a write, and ready responses, which may leave.

use std::sync::Arc;

use tracing::debug;

use crate::approvals::OwnApproval;
use crate::bls::SignatureShare;
use crate::frost::SigningPackage;
use crate::key::ChainKey;
use crate::privval::{Fields, sign_bytes};
use crate::protocol::{Answer, AnswerBody, Approval, Failure, LinkId, Part, SessionId, SetShare};
use crate::state_current::StateCurrent;
use crate::types::{Hrs, Timestamp};
use crate::watermark::{Denial, Watermarked};

/// Who asked this member for shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// The coordinator of this node.
    Own,
    /// The coordinator at the other end of this link.
    Link(LinkId),
}

/// Shares or an approval that must not leave before a write that covers their watermark has returned
/// (I3).
pub struct PendingResponse {
    /// I8: no response can be created without it.
    pub(super) _state_current: StateCurrent,
    /// Only a receipt for this one releases it.
    pub(super) key: Arc<ChainKey>,
    pub(super) caller: Caller,
    pub(super) session: SessionId,
    pub(super) fields: Fields,
    pub(super) payload: Payload,
}

/// The shares or the approval inside a pending response.
pub(super) enum Payload {
    /// Shares, each with the package from which it was computed.
    Shares(Vec<(SetShare, SigningPackage)>),
    BlsShares(Vec<SignatureShare>),
    /// An approval of a whole key's use.
    Approval(Approval),
}

/// Accompanies an answer to the coordinator of this node.
#[derive(Default)]
pub struct Evidence {
    /// The packages from which the shares were computed, for the aggregate of this node.
    pub(super) packages: Vec<(u32, SigningPackage)>,
    /// An approval, for the approval set of this node.
    approval: Option<OwnApproval>,
}

/// An answer that may leave, to another coordinator or to that of this node.
///
/// Only [`PendingResponse::release`] can put shares or an approval into it, and it requires the receipt
/// of a durable write. So I3 holds for what this node sends and for what it aggregates.
pub struct ReadyResponse {
    caller: Caller,
    answer: Answer,
    evidence: Evidence,
}

impl Evidence {
    /// Takes the package of a signing set out.
    pub fn take_package(&mut self, set: u32) -> Option<SigningPackage> {
        let index = self.packages.iter().position(|(it, _)| *it == set)?;
        Some(self.packages.swap_remove(index).1)
    }

    /// The receipt of an approval.
    pub fn into_approval(self) -> Option<OwnApproval> {
        self.approval
    }
}

impl PendingResponse {
    pub(super) fn hrs(&self) -> Hrs {
        self.fields.hrs()
    }

    /// I3: releases the answer only with a receipt for this chain and key at or above these fields.
    /// Returns itself if the receipt covers less.
    pub(super) fn release(self, receipt: &Watermarked) -> Result<ReadyResponse, Box<Self>> {
        let key = &self.key;
        if !receipt.covers(&key.chain, &key.id, self.hrs()) {
            return Err(Box::new(self));
        }
        self.log_shares(key);
        let sets = self.sets();
        let mut evidence = Evidence::default();
        let body = match self.payload {
            Payload::Approval(approval) => {
                let (session, needed) = (self.session, usize::from(key.threshold.t()));
                evidence.approval = Some(OwnApproval { session, approval, needed });
                AnswerBody::Approval(approval)
            }
            Payload::BlsShares(shares) => AnswerBody::BlsShares(shares),
            Payload::Shares(made) => {
                let shares;
                (shares, evidence.packages) =
                    made.into_iter().map(|(it, package)| (it, (it.set, package))).unzip();
                AnswerBody::Shares(shares)
            }
        };
        let answer = Answer { session: self.session, sets, body };
        Ok(ReadyResponse { caller: self.caller, answer, evidence })
    }

    /// Drops the shares or the approval and answers with a failure.
    pub(super) fn refuse(self, failure: Failure) -> ReadyResponse {
        let sets = self.sets();
        ReadyResponse::failure(self.caller, self.session, sets, failure)
    }

    fn sets(&self) -> Vec<u32> {
        match &self.payload {
            Payload::Approval(_) | Payload::BlsShares(_) => Vec::new(),
            Payload::Shares(made) => made.iter().map(|(share, _)| share.set).collect(),
        }
    }

    /// Logs one line for each share or approval before it leaves. Audits and the test oracle read
    /// these lines.
    fn log_shares(&self, key: &ChainKey) {
        if !tracing::enabled!(target: "cosigner::gave", tracing::Level::DEBUG) {
            return;
        }
        let content = content_digest(key, &self.fields);
        let note = |set: u32, what: &'static str| {
            debug!(
                target: "cosigner::gave",
                chain = %key.chain,
                hrs = %self.hrs(),
                kind = %self.fields.kind(),
                content,
                session = hex::encode(self.session.0),
                set,
                "{what}",
            );
        };
        match &self.payload {
            Payload::Approval(_) => note(0, "gave a grant"),
            Payload::BlsShares(_) => note(0, "gave a share"),
            Payload::Shares(made) => {
                let of_the_vote = made.iter().filter(|(share, _)| share.part == Part::Vote);
                of_the_vote.for_each(|(share, _)| note(share.set, "gave a share"));
            }
        }
    }
}

/// SHA-256 of the standard sign bytes with the timestamp taken out, in hex. It is equal for equal
/// content, whatever the vote encoding.
fn content_digest(key: &ChainKey, fields: &Fields) -> String {
    use sha2::{Digest as _, Sha256};
    let content = fields.with_timestamp(Timestamp::GO_ZERO);
    hex::encode(Sha256::digest(sign_bytes(&key.chain, &content)))
}

impl ReadyResponse {
    /// A denial by the rule. It contains no share, so it needs no receipt.
    pub(super) fn denial(
        caller: Caller,
        session: SessionId,
        sets: Vec<u32>,
        denial: Denial,
    ) -> Self {
        let answer = Answer { session, sets, body: AnswerBody::Denied(denial) };
        Self { caller, answer, evidence: Evidence::default() }
    }

    /// A failure. It contains no share, so it needs no receipt.
    pub(super) fn failure(
        caller: Caller,
        session: SessionId,
        sets: Vec<u32>,
        failure: Failure,
    ) -> Self {
        let answer = Answer { session, sets, body: AnswerBody::Failed(failure) };
        Self { caller, answer, evidence: Evidence::default() }
    }

    /// Who asked.
    pub const fn caller(&self) -> Caller {
        self.caller
    }

    /// The answer, and its evidence for the coordinator of this node.
    pub fn into_parts(self) -> (Answer, Evidence) {
        (self.answer, self.evidence)
    }
}
