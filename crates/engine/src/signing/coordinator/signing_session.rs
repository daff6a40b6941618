//! One signing session: its requests, the signatures collected so far, and the cosigners that
//! cannot contribute.
//!
//! A session needs up to three signatures, one for each [`Part`]: the vote or proposal, the vote
//! extension, and CometBFT v2's [extension without replay protection].
//!
//! How the signatures are collected depends on the key:
//!
//! - A FROST key asks a [signing set] of t cosigners, and a further set if that one is late.
//! - A split BLS key asks all share holders at once for their signature shares.
//! - A whole key asks all cosigners at once for their approval, and then signs by itself.
//!
//! [extension without replay protection]: cosigner_core::privval::Extension::non_rp
//! [signing set]: super::open_sets::OpenSet

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::approvals::ApprovalSet;
use cosigner_core::frost::{RawShare, SigningPackage};
use cosigner_core::key::ChainKey;
use cosigner_core::privval::{Extension, ExtensionSignature, Fields};
use cosigner_core::types::{MemberId, Signature};
use cosigner_core::verified::Verified;
use cosigner_core::watermark::Denial;

use super::bls_collector::BlsCollector;
use super::open_sets::OpenSets;
use super::{Content, Origin};
use crate::protocol::{CarriedExtension, Part, SessionId};
use crate::signing::request_trace::{RequestTrace, TracedAnswer};
use crate::signing::verified::{VerifiedSignatures, message_of};

/// Bytes of an extension for which the timeout grows by one millisecond: 160 Mbit/s.
const BYTES_PER_MS: usize = 20_000;

/// The maximum number of answers that a session's trace records.
const MAX_TRACED_ANSWERS: usize = 32;

/// How much longer an answer may take because of the extension that must travel first.
pub(crate) fn transfer_allowance(extension: Option<&Extension>) -> Duration {
    let bytes = extension.map_or(0, Extension::total_bytes);
    Duration::from_millis(u64::try_from(bytes / BYTES_PER_MS).unwrap_or(u64::MAX))
}

/// Whether the answer to a request with this extension is a valid sample of the member's latency. A
/// long extension would distort it.
pub(crate) fn measures_latency(sent: &CarriedExtension) -> bool {
    matches!(sent, CarriedExtension::Whole(extension) if !extension.is_long())
}

#[derive(Clone, Debug)]
pub(crate) struct SigningRequest {
    pub(crate) origin: Origin,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// The peer that forwarded the request. It already has the bytes of the extension.
    pub(crate) from: Option<MemberId>,
    pub(crate) received: Instant,
    pub(crate) deadline: Instant,
}

/// A signing session, which collects the signatures for one request, or for several with the same
/// content. It is *settled* once it has all of them, and they are verified.
pub(crate) struct SigningSession {
    pub(crate) id: SessionId,
    pub(crate) key: Arc<ChainKey>,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// Peers that already have the bytes of the extension. Further requests to them may send only
    /// its digest.
    pub(crate) peers_with_extension: BTreeSet<MemberId>,
    pub(crate) requests: Vec<SigningRequest>,
    pub(crate) sets: OpenSets,
    /// The approvals that are being collected, if the key is whole.
    pub(crate) approvals: Option<OpenApprovals>,
    /// The signature shares that are being collected, if the key is a split BLS key.
    pub(crate) bls_shares: Option<BlsCollector>,
    pub(crate) vote: Option<Verified>,
    /// The vote was already signed. Only the extension is signed now.
    pub(crate) is_repeat: bool,
    pub(crate) extension_signature: Option<Signature>,
    /// The signature of the non-replay-protected extension.
    pub(crate) non_rp_signature: Option<Signature>,
    /// Members that refused because the request breaks their double-sign rule, for example because
    /// it conflicts with their watermark.
    pub(crate) refusals: BTreeMap<MemberId, Denial>,
    /// Members that could not sign for any other reason, such as an unknown nonce or a failed
    /// write.
    pub(crate) failed: BTreeSet<MemberId>,
    /// Members that this session does not ask again.
    pub(crate) excluded: BTreeSet<MemberId>,
    /// Members that are busy, or failed and may recover. They are not asked while others can sign.
    pub(crate) retry_later: BTreeSet<MemberId>,
    /// How often each member was busy, had a transient failure, or lost its link.
    failure_counts: BTreeMap<MemberId, u32>,
    /// When to *hedge* against late answers: to open a further signing set, or to replace the
    /// approval or BLS session.
    pub(crate) hedge_at: Option<Instant>,
    /// The exponent of the backoff for `hedge_at`.
    pub(crate) hedges: u32,
    pub(crate) trace: RequestTrace,
    answers: Vec<TracedAnswer>,
}

pub(crate) struct OpenApprovals {
    pub(crate) asked: BTreeSet<MemberId>,
    /// Members that will not approve in this session.
    pub(crate) refused: BTreeSet<MemberId>,
    /// `None` once the set is complete and the key is signing.
    pub(crate) set: Option<ApprovalSet>,
}

impl SigningSession {
    pub(crate) fn new(
        id: SessionId,
        key: Arc<ChainKey>,
        fields: Fields,
        vote: Option<Verified>,
        request: SigningRequest,
    ) -> Self {
        let trace = RequestTrace::new(&key.chain, &fields, request.received);
        let forwarder = request.from.into_iter().collect();
        Self {
            id,
            key,
            fields,
            extension: request.extension.clone(),
            peers_with_extension: forwarder,
            requests: vec![request],
            sets: OpenSets::default(),
            approvals: None,
            bls_shares: None,
            is_repeat: vote.is_some(),
            vote,
            extension_signature: None,
            non_rp_signature: None,
            refusals: BTreeMap::new(),
            failed: BTreeSet::new(),
            excluded: BTreeSet::new(),
            retry_later: BTreeSet::new(),
            failure_counts: BTreeMap::new(),
            hedge_at: None,
            hedges: 0,
            trace,
            answers: Vec::new(),
        }
    }

    pub(crate) const fn wants_vote(&self) -> bool {
        self.vote.is_none()
    }

    pub(crate) const fn wants_extension(&self) -> bool {
        self.extension.is_some() && self.extension_signature.is_none()
    }

    /// Whether there is a non-replay-protected extension that still needs its signature.
    fn wants_non_rp(&self) -> bool {
        let has_non_rp =
            self.extension.as_ref().is_some_and(|extension| extension.non_rp().is_some());
        has_non_rp && self.non_rp_signature.is_none()
    }

    pub(crate) fn wants(&self, part: Part) -> bool {
        match part {
            Part::Vote => self.wants_vote(),
            Part::Extension => self.wants_extension(),
            Part::NonRp => self.wants_non_rp(),
        }
    }

    /// What a further signing set must sign.
    pub(crate) fn wanted(&self) -> impl Iterator<Item = Part> {
        Part::ALL.into_iter().filter(|part| self.wants(*part))
    }

    pub(crate) fn is_complete(&self) -> bool {
        Part::ALL.into_iter().all(|part| !self.wants(part))
    }

    /// Whether the extension is long enough to be hashed off the signing thread.
    pub(crate) fn is_long(&self) -> bool {
        self.extension.as_ref().is_some_and(Extension::is_long)
    }

    /// Whether a peer has forwarded one of the requests.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.requests.iter().any(|request| request.from.is_some())
    }

    /// Adds a request with the same content.
    pub(crate) fn join(&mut self, request: SigningRequest) {
        if request.extension.is_some() {
            self.peers_with_extension.extend(request.from);
        }
        self.requests.push(request);
    }

    /// The extension to send to a member. A peer that already has the bytes may get only the
    /// digest. Returns `None` if no extension needs a signature.
    pub(crate) fn extension_to_send(
        &mut self,
        to: MemberId,
        me: MemberId,
    ) -> Option<CarriedExtension> {
        if !self.wants_extension() && !self.wants_non_rp() {
            return None;
        }
        let extension = self.extension.as_ref()?;
        if to != me && extension.should_send_digest() && !self.peers_with_extension.insert(to) {
            return Some(CarriedExtension::Named(extension.digest()));
        }
        Some(CarriedExtension::Whole(extension.clone()))
    }

    /// All signatures of the extension, or none if one is missing.
    pub(crate) fn extension_signature(&self) -> Option<ExtensionSignature> {
        let non_rp = self.non_rp_signature.clone();
        let replay_protected = self.extension_signature.clone()?;
        (!self.wants_non_rp()).then_some(ExtensionSignature { replay_protected, non_rp })
    }

    /// Members of live sets that have not answered.
    pub(crate) fn late(&self) -> BTreeSet<MemberId> {
        if let Some(approvals) = &self.approvals {
            return approvals.late();
        }
        self.bls_shares.as_ref().map_or_else(|| self.sets.late(), BlsCollector::late)
    }

    pub(crate) fn asked(&self, member: MemberId) -> bool {
        self.asked_without_sets()
            .map_or_else(|| self.sets.asked(member), |asked| asked.contains(&member))
    }

    /// The members that were asked, for keys that use no signing sets (whole and split BLS keys).
    fn asked_without_sets(&self) -> Option<&BTreeSet<MemberId>> {
        let approvals = self.approvals.as_ref().map(|approvals| &approvals.asked);
        approvals.or(self.bls_shares.as_ref().map(|collector| &collector.asked))
    }

    /// Members that were asked in live signing sets, or all at once.
    pub(crate) fn asked_members(&self) -> impl Iterator<Item = MemberId> {
        self.sets.asked_members().chain(self.asked_without_sets().into_iter().flatten().copied())
    }

    /// Counts one more failure of a member, and returns how many there have been.
    pub(crate) fn count_failure(&mut self, member: MemberId) -> u32 {
        let count = self.failure_counts.entry(member).or_default();
        *count = count.saturating_add(1);
        *count
    }

    /// Lets a disconnected member trigger a new approval or BLS session when it returns, because it
    /// may complete the quorum. This happens only once: a member that keeps reconnecting would
    /// otherwise end every session before the others have answered.
    pub(crate) fn ask_again_when_back(&mut self, member: MemberId) {
        if self.asked_without_sets().is_some() && self.count_failure(member) == 1 {
            let approvals = self.approvals.iter_mut().map(|approvals| &mut approvals.asked);
            for asked in
                approvals.chain(self.bls_shares.iter_mut().map(|collector| &mut collector.asked))
            {
                asked.remove(&member);
            }
        }
    }

    /// Stores signatures that arrive all at once, from a whole key or a BLS aggregation.
    pub(crate) fn store_signatures(&mut self, signatures: &VerifiedSignatures) {
        let (vote, extension) = signatures.parts();
        if self.wants_vote() {
            self.vote = vote.cloned();
        }
        if let Some(extension) = extension {
            self.extension_signature = Some(extension.replay_protected.clone());
            self.non_rp_signature.clone_from(&extension.non_rp);
        }
    }

    /// Records a member's answer, so that an operator can later find out why a vote was late.
    pub(crate) fn trace_answer(&mut self, member: MemberId, refused: &'static str, now: Instant) {
        if self.answers.len() < MAX_TRACED_ANSWERS {
            self.answers.push(TracedAnswer { member, at: Some(now), refused });
        }
    }

    pub(crate) fn into_trace(mut self) -> RequestTrace {
        let silent = self.late();
        let silent = silent.iter().map(|&member| TracedAnswer { member, at: None, refused: "" });
        self.answers.extend(silent);
        RequestTrace { answers: self.answers, ..self.trace }
    }

    /// Peers that have refused or failed.
    pub(crate) fn refusers(&self, me: MemberId) -> Vec<MemberId> {
        let all: BTreeSet<MemberId> = self.refusals.keys().chain(&self.failed).copied().collect();
        all.into_iter().filter(|&member| member != me).collect()
    }

    pub(crate) fn has_live_set(&self) -> bool {
        let needed = usize::from(self.key.threshold.t());
        if let Some(approvals) = &self.approvals {
            return approvals.is_live(needed);
        }
        self.bls_shares.as_ref().map_or_else(
            || self.sets.has_live(),
            |collector| collector.is_live(self.key.threshold.t()),
        )
    }

    /// Whether the whole key is being used for this session, with exactly this content.
    pub(crate) fn waits_for(&self, content: &Content) -> bool {
        self.approvals.as_ref().is_some_and(|approvals| approvals.set.is_none())
            && self.fields == content.fields
            && self.wants_vote() == content.wants_vote
            && self.extension.as_ref().filter(|_| self.wants_extension())
                == content.extension.as_ref()
    }

    /// Stores one signature share for a FROST instance, and aggregates the instance if it is
    /// complete. Returns the members whose signature shares are invalid.
    pub(crate) fn add_share(
        &mut self,
        member: MemberId,
        instance_id: u32,
        share: RawShare,
        package: Option<SigningPackage>,
    ) -> BTreeSet<MemberId> {
        self.sets.add_share(member, instance_id, share, package);
        self.aggregate(instance_id)
    }

    /// Stores a FROST signing package that was computed off the signing thread. Returns the members
    /// whose signature shares are invalid.
    pub(crate) fn set_package(
        &mut self,
        instance_id: u32,
        package: SigningPackage,
    ) -> BTreeSet<MemberId> {
        self.sets.set_package(instance_id, package);
        self.aggregate(instance_id)
    }

    /// Aggregates a FROST instance if it is complete and its part still needs a signature. Returns
    /// the members whose signature shares are invalid.
    fn aggregate(&mut self, id: u32) -> BTreeSet<MemberId> {
        let instance = self.sets.instance(id).filter(|instance| self.wants(instance.part));
        let Some(instance) = instance else { return BTreeSet::new() };
        let part = instance.part;
        let signers = instance.commitments.keys().copied().collect();

        let message = || message_of(part, &self.key, &self.fields, self.extension.as_ref());
        let key = &self.key;
        let fields = &self.fields;
        let sets = &mut self.sets;
        let signature = |sets: &mut OpenSets| {
            sets.aggregate(id, key, message, |package, shares| key.aggregate(package, shares))
        };

        let result = match part {
            Part::Vote => sets
                .aggregate(id, key, message, |package, shares| {
                    Verified::aggregate(key, fields, package, shares)
                })
                .map(|vote| self.vote = vote),
            Part::Extension => {
                signature(sets).map(|aggregate| self.extension_signature = aggregate)
            }
            Part::NonRp => signature(sets).map(|aggregate| self.non_rp_signature = aggregate),
        };

        if !self.wants(part) {
            self.trace.signers = signers;
        }
        result.err().map(|error| error.culprits().clone()).unwrap_or_default()
    }
}

impl OpenApprovals {
    fn late(&self) -> BTreeSet<MemberId> {
        let Some(set) = &self.set else { return BTreeSet::new() };
        let silent = self.asked.difference(&self.refused);
        silent.filter(|member| !set.approved().contains(member)).copied().collect()
    }

    /// Whether the session can still complete, or has completed.
    fn is_live(&self, needed: usize) -> bool {
        let willing = self.asked.difference(&self.refused).count();
        let Some(set) = &self.set else { return true };
        willing >= needed && !self.refused.contains(&set.coordinator())
    }
}
