//! Slow computations that run off the signing thread: work on long extensions, and BLS operations.
//! Hashing a megabyte or computing a pairing takes milliseconds, and the votes of other chains must
//! not wait for it.
//!
//! The engine returns a [`Task`] as an effect. The engine's caller runs it and returns the
//! [`Computed`] result as an input. Only a task can create that result, so the caller cannot use it
//! to bypass two invariants:
//!
//! - A signature is released only after it has been verified over the request's sign bytes (I5).
//!   The task does that.
//! - A signature share for a vote is sent only after the watermark that covers the vote is on disk
//!   (I3). The task returns such shares in a [`PendingResponse`], which cannot be sent without the
//!   receipt of that write.
//!
//! [Raw bytes] are messages other than votes and proposals. They have no watermark, so their
//! signature shares can be sent at once.
//!
//! [Raw bytes]: cosigner_core::privval::RawAllowed

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cosigner_core::bls::{self, SignatureShare};
use cosigner_core::frost::{NonceCommitment, SigningPackage};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{
    Caller, PendingResponse, RawReadyResponse, RawWork, ReadyResponse, Work,
};
use cosigner_core::privval::{Extension, Fields};
use cosigner_core::types::{ChainId, MemberId, Signature};
use cosigner_core::verified::{Verified, extension_is_signed};

use crate::protocol::{Forwarded, Part, SessionId, Signed};
use crate::signing::verified::{Content, VerifiedSignatures, message_of};
use crate::signing::{KeyFault, Signatures};

/// A computation that the engine hands to another thread.
pub struct Task(Job);

/// The opaque result of a [`Task`].
pub struct Computed(TaskResult);

enum Job {
    /// Compute this cosigner's signature shares for a vote or proposal. `decoded` holds commitments
    /// that are already decoded.
    Shares { work: Box<Work>, me: MemberId, decoded: Vec<NonceCommitment> },
    /// Compute this cosigner's signature shares for raw bytes.
    RawShares { work: Box<RawWork>, me: MemberId },
    /// Compute FROST signing packages.
    Packages(PackageJob),
    /// Aggregate and verify the BLS signatures of a vote and its extensions.
    Aggregate(BlsAggregation, Content),
    /// Aggregate and verify the BLS signature of raw bytes.
    AggregateRaw(BlsAggregation, Vec<u8>),
    /// Verify a coordinator's answer to a request that this cosigner forwarded.
    Forwarded { check: SignatureCheck, peer: MemberId, forwarded: Forwarded },
    /// Verify the signatures that a whole key's backend has returned.
    VerifyWholeKey { key: Arc<ChainKey>, content: Content, signatures: Signatures },
}

/// The result of a [`Job`].
pub(crate) enum TaskResult {
    Shares {
        chain: ChainId,
        caller: Caller,
        result: Result<PendingResponse, Box<ReadyResponse>>,
    },
    RawShares(RawReadyResponse),
    Aggregated {
        chain: ChainId,
        result: AggregationResult<VerifiedSignatures>,
    },
    AggregatedRaw(AggregationResult<Signature>),
    Packages {
        chain: ChainId,
        session: SessionId,
        packages: Vec<(u32, SigningPackage)>,
    },
    /// `verified_vote` is `None` if any signature in the answer is invalid.
    Forwarded {
        peer: MemberId,
        forwarded: Forwarded,
        verified_vote: Option<Verified>,
    },
    WholeKeyVerified {
        chain: ChainId,
        result: Result<VerifiedSignatures, KeyFault>,
    },
}

/// The input for the FROST signing packages of signing sets that do not include the coordinator.
pub(crate) struct PackageJob {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) session: SessionId,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// For each FROST signature to be made: its ID, what it covers, and the signers' commitments.
    pub(crate) instances: Vec<(u32, Part, BTreeMap<MemberId, NonceCommitment>)>,
}

/// BLS signature shares by member, with one share for each message.
pub(crate) type SharesByMember = BTreeMap<MemberId, Vec<SignatureShare>>;

/// The BLS signature shares of t members, ready to be aggregated.
pub(crate) struct BlsAggregation {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) session: SessionId,
    pub(crate) shares: SharesByMember,
}

/// The result of a [`BlsAggregation`].
pub(crate) struct AggregationResult<T> {
    pub(crate) session: SessionId,
    pub(crate) signers: Vec<MemberId>,
    /// The verified result, or the members whose shares are invalid.
    pub(crate) outcome: Result<T, BTreeSet<MemberId>>,
}

/// A coordinator's answer to a forwarded request, with everything needed to verify it.
pub(crate) struct SignatureCheck {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    pub(crate) signed: Signed,
}

impl Task {
    pub(crate) fn shares(work: Work, me: MemberId, decoded: Vec<NonceCommitment>) -> Self {
        Self(Job::Shares { work: Box::new(work), me, decoded })
    }

    pub(crate) fn raw_shares(work: RawWork, me: MemberId) -> Self {
        Self(Job::RawShares { work: Box::new(work), me })
    }

    pub(crate) const fn aggregate(aggregation: BlsAggregation, content: Content) -> Self {
        Self(Job::Aggregate(aggregation, content))
    }

    pub(crate) const fn aggregate_raw(aggregation: BlsAggregation, bytes: Vec<u8>) -> Self {
        Self(Job::AggregateRaw(aggregation, bytes))
    }

    pub(crate) const fn packages(packages: PackageJob) -> Self {
        Self(Job::Packages(packages))
    }

    pub(crate) const fn forwarded(
        check: SignatureCheck,
        peer: MemberId,
        forwarded: Forwarded,
    ) -> Self {
        Self(Job::Forwarded { check, peer, forwarded })
    }

    pub(crate) const fn verify_whole_key(
        key: Arc<ChainKey>,
        content: Content,
        signatures: Signatures,
    ) -> Self {
        Self(Job::VerifyWholeKey { key, content, signatures })
    }

    /// Runs the computation. It takes milliseconds and needs no other state.
    pub fn run(self) -> Computed {
        Computed(match self.0 {
            Job::Shares { work, me, decoded } => {
                let chain = work.chain().clone();
                let caller = work.caller();
                let find =
                    |raw: &_| decoded.iter().find(|commitment| commitment.raw() == *raw).cloned();
                TaskResult::Shares { chain, caller, result: work.pending_response(me, find) }
            }
            Job::RawShares { work, me } => TaskResult::RawShares(work.compute(me)),
            Job::Packages(packages) => packages.compute(),
            Job::Aggregate(aggregation, content) => TaskResult::Aggregated {
                chain: aggregation.key.chain.clone(),
                result: aggregation.aggregate_vote(&content),
            },
            Job::AggregateRaw(sum, bytes) => {
                let signature = sum
                    .aggregate_part(0)
                    .filter(|signature| sum.key.verifier.accepts(&bytes, signature));
                TaskResult::AggregatedRaw(
                    sum.result_or_culprits(signature, || vec![Cow::Borrowed(&bytes)]),
                )
            }
            Job::Forwarded { check, peer, forwarded } => {
                TaskResult::Forwarded { peer, forwarded, verified_vote: check.verify() }
            }
            Job::VerifyWholeKey { key, content, signatures } => {
                let verified = VerifiedSignatures::check(&key, &content, signatures);
                TaskResult::WholeKeyVerified { chain: key.chain.clone(), result: verified }
            }
        })
    }
}

impl Computed {
    pub(crate) fn into_result(self) -> TaskResult {
        self.0
    }
}

impl PackageJob {
    /// Computes the packages, and skips any that fail. A signing set without its package never
    /// completes, so the coordinator opens another.
    fn compute(self) -> TaskResult {
        let Self { key, session, fields, extension, instances } = self;
        let package = |(id, part, commitments): (u32, Part, BTreeMap<_, _>)| {
            let message = message_of(part, &key, &fields, extension.as_ref())?;
            Some((id, key.package(&commitments, &message).ok()?))
        };
        let packages = instances.into_iter().filter_map(package).collect();
        TaskResult::Packages { chain: key.chain.clone(), session, packages }
    }
}

impl BlsAggregation {
    /// Aggregates the signature shares, and returns the signatures only if they verify (I5).
    /// Individual shares are verified only if a signature is invalid.
    fn aggregate_vote(&self, content: &Content) -> AggregationResult<VerifiedSignatures> {
        let vote = content.wants_vote.then(|| self.aggregate_part(0)).flatten();
        let signatures =
            Signatures { vote, extension: self.aggregate_part(1), non_rp: self.aggregate_part(2) };
        let message =
            |part| message_of(part, &self.key, &content.fields, content.extension.as_ref());
        let verified = VerifiedSignatures::check(&self.key, content, signatures).ok();
        self.result_or_culprits(verified, || Part::ALL.into_iter().filter_map(message).collect())
    }

    /// Aggregates one message's signature shares. `part` is the message's index in [`Part::ALL`].
    fn aggregate_part(&self, part: usize) -> Option<Signature> {
        let shares =
            self.shares.iter().filter_map(|(member, shares)| Some((*member, *shares.get(part)?)));
        bls::sum(&shares.collect())
    }

    /// Wraps `result`. If it is `None`, blames each member that did not send exactly one valid
    /// share for each message.
    fn result_or_culprits<'m, T>(
        &self,
        result: Option<T>,
        messages: impl FnOnce() -> Vec<Cow<'m, [u8]>>,
    ) -> AggregationResult<T> {
        let signers: Vec<MemberId> = self.shares.keys().copied().collect();

        let culprits = || {
            let messages = messages();
            let are_valid = |member: MemberId, shares: &[SignatureShare]| {
                let is_valid = |(message, share): (&Cow<'_, [u8]>, _)| {
                    self.key.accepts_share(member, message, share)
                };
                shares.len() == messages.len() && messages.iter().zip(shares).all(is_valid)
            };

            let wrong = self.shares.iter().filter(|(member, shares)| !are_valid(**member, shares));
            let culprits: BTreeSet<MemberId> = wrong.map(|(member, _)| *member).collect();

            // If every share is valid, the member list does not match its key. Blame all signers,
            // so that the same shares are not aggregated forever.
            if culprits.is_empty() { signers.iter().copied().collect() } else { culprits }
        };

        let outcome = result.ok_or_else(culprits);
        AggregationResult { session: self.session, signers, outcome }
    }
}

impl SignatureCheck {
    /// Returns the vote's signature only if it and the extension's signatures verify for this
    /// request. The coordinator is not trusted (I5).
    pub(crate) fn verify(&self) -> Option<Verified> {
        let Self { key, fields, extension, signed } = self;
        let fields = fields.with_timestamp(signed.timestamp);
        let verified = Verified::check(key, &fields, &signed.signature)?;

        // The reply carries this timestamp, and not every vote encoding signs it.
        if verified.fields().timestamp() != signed.timestamp {
            return None;
        }

        let signature = signed.extension_signature.as_ref();
        extension_is_signed(key, fields.hrs(), extension.as_ref(), signature).then_some(verified)
    }
}
