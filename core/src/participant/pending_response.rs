//! Holds shares and [approvals] back until their watermark is on disk (I3).
//!
//! They are created inside a [`PendingResponse`], which cannot be sent. Only the receipt of a write
//! that covers it turns it into a [`ReadyResponse`]. Denials and failures need no receipt.
//!
//! [approvals]: crate::protocol::Approval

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

/// The coordinator that asked this cosigner for shares or an approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Caller {
    /// The coordinator in this process.
    Own,
    /// The coordinator at the other end of this link.
    Link(LinkId),
}

/// Shares or an approval that must not leave until a write that covers them has completed (I3).
pub struct PendingResponse {
    /// The proof that the disk was not rolled back. No response can be created without it (I8).
    pub(super) _state_current: StateCurrent,
    /// Only a receipt for this key releases the response.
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
    /// An approval to use a whole key.
    Approval(Approval),
}

/// Data that accompanies an answer to the local coordinator.
#[derive(Default)]
pub struct Evidence {
    /// The packages from which the shares were computed, for the local aggregation.
    pub(super) packages: Vec<(u32, SigningPackage)>,
    /// The receipt of an approval, for the local approval set.
    approval: Option<OwnApproval>,
}

/// A response that may be sent to a coordinator, whether remote or local.
///
/// Only [`PendingResponse::release`] can put shares or an approval into it, and that requires the
/// receipt of a durable write. So I3 holds both for what this cosigner sends and for what it
/// aggregates.
pub struct ReadyResponse {
    caller: Caller,
    answer: Answer,
    evidence: Evidence,
}

impl Evidence {
    /// Removes and returns the package of a signing set.
    pub fn take_package(&mut self, set: u32) -> Option<SigningPackage> {
        let index = self.packages.iter().position(|(id, _)| *id == set)?;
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

    /// I3: releases the response only with a receipt for this chain and key, at or above these
    /// fields. Otherwise returns the response unchanged.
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
                let session = self.session;
                let needed = usize::from(key.threshold.t());
                evidence.approval = Some(OwnApproval { session, approval, needed });
                AnswerBody::Approval(approval)
            }
            Payload::BlsShares(shares) => AnswerBody::BlsShares(shares),
            Payload::Shares(computed) => {
                let shares;
                (shares, evidence.packages) = computed
                    .into_iter()
                    .map(|(share, package)| (share, (share.set, package)))
                    .unzip();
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
            Payload::Shares(computed) => computed.iter().map(|(share, _)| share.set).collect(),
        }
    }

    /// Logs one line for each share or approval before it leaves. Audits and the test oracle read
    /// these lines.
    fn log_shares(&self, key: &ChainKey) {
        if !tracing::enabled!(target: "cosigner::gave", tracing::Level::DEBUG) {
            return;
        }

        let content = content_digest(key, &self.fields);
        let log = |set: u32, what: &'static str| {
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
            Payload::Approval(_) => log(0, "gave a grant"),
            Payload::BlsShares(_) => log(0, "gave a share"),
            Payload::Shares(computed) => {
                let vote_shares = computed.iter().filter(|(share, _)| share.part == Part::Vote);
                vote_shares.for_each(|(share, _)| log(share.set, "gave a share"));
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

    /// The coordinator that sent the request.
    pub const fn caller(&self) -> Caller {
        self.caller
    }

    /// The answer, and its evidence for the local coordinator.
    pub fn into_parts(self) -> (Answer, Evidence) {
        (self.answer, self.evidence)
    }
}
