//! One signing session: one request, what is signed for it, and who cannot help.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::first_shares::FirstShares;
use super::open_sets::OpenSets;
use super::{Content, Origin};
use crate::backend::ApprovalSet;
use crate::frost::{RawShare, SigningPackage};
use crate::privval::{Extension, ExtensionSignature, Fields};
use crate::protocol::{Carried, Part, SessionId};
use crate::signing::request_trace::{RequestTrace, TracedAnswer};
use crate::signing::verified::{Made, message_of};
use crate::types::{MemberId, Signature};
use crate::watermark::Denial;
use cosigner_core::key::ChainKey;
use cosigner_core::verified::Verified;

/// Bytes of an extension for which the timeout grows by one millisecond: 160 Mbit/s.
const BYTES_PER_MS: usize = 20_000;

/// Most answers of a session that are recorded.
const MOST_TRACED: usize = 32;

/// How much longer an answer may take because of the extension that must travel first.
pub(crate) fn allowance(extension: Option<&Extension>) -> Duration {
    let bytes = extension.map_or(0, Extension::total_bytes);
    Duration::from_millis(u64::try_from(bytes / BYTES_PER_MS).unwrap_or(u64::MAX))
}

/// Whether the answer is a valid sample of the member's latency. A long extension would distort it.
pub(crate) fn measures_latency(carried: &Carried) -> bool {
    matches!(carried, Carried::Whole(extension) if !extension.is_long())
}

#[derive(Clone, Debug)]
pub(crate) struct SigningRequest {
    pub(crate) origin: Origin,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// The member that forwarded the request. It already has the bytes of the extension.
    pub(crate) from: Option<MemberId>,
    pub(crate) received: Instant,
    pub(crate) deadline: Instant,
}

/// A signing session for one request, or for several with the same content.
pub(crate) struct SigningSession {
    pub(crate) id: SessionId,
    pub(crate) key: Arc<ChainKey>,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// Members that have the bytes of the extension. Further requests name it by its digest.
    pub(crate) carried: BTreeSet<MemberId>,
    pub(crate) requests: Vec<SigningRequest>,
    pub(crate) sets: OpenSets,
    /// The approvals that are being collected, if the key is whole.
    pub(crate) approvals: Option<OpenApprovals>,
    /// The shares that are being collected, if it is a split BLS key.
    pub(crate) first_shares: Option<FirstShares>,
    pub(crate) vote: Option<Verified>,
    /// The vote was already signed. Only the extension is signed now.
    pub(crate) is_repeat: bool,
    pub(crate) extension_signature: Option<Signature>,
    pub(crate) non_rp_signature: Option<Signature>,
    pub(crate) refusals: BTreeMap<MemberId, Denial>,
    /// Members that failed without a denial by the rule.
    pub(crate) failed: BTreeSet<MemberId>,
    pub(crate) excluded: BTreeSet<MemberId>,
    /// Members that are busy, or failed and may recover. They are not asked while others can sign.
    pub(crate) put_off: BTreeSet<MemberId>,
    /// How often each member was busy, failed in a way that may pass, or lost its link.
    troubles: BTreeMap<MemberId, u32>,
    pub(crate) hedge_at: Option<Instant>,
    pub(crate) hedges: u32,
    pub(crate) trace: RequestTrace,
    answers: Vec<TracedAnswer>,
}

pub(crate) struct OpenApprovals {
    pub(crate) asked: BTreeSet<MemberId>,
    /// Members that will not approve in this session.
    pub(crate) refused: BTreeSet<MemberId>,
    /// `None` once the set was complete: the key is being used.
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
        let trace = RequestTrace::of(&key.chain, &fields, request.received);
        let carried = request.from.into_iter().collect();
        Self {
            id,
            key,
            fields,
            extension: request.extension.clone(),
            carried,
            requests: vec![request],
            sets: OpenSets::default(),
            approvals: None,
            first_shares: None,
            is_repeat: vote.is_some(),
            vote,
            extension_signature: None,
            non_rp_signature: None,
            refusals: BTreeMap::new(),
            failed: BTreeSet::new(),
            excluded: BTreeSet::new(),
            put_off: BTreeSet::new(),
            troubles: BTreeMap::new(),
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

    fn wants_non_rp(&self) -> bool {
        let has = self.extension.as_ref().is_some_and(|it| it.non_rp().is_some());
        has && self.non_rp_signature.is_none()
    }

    pub(crate) fn wants(&self, part: Part) -> bool {
        match part {
            Part::Vote => self.wants_vote(),
            Part::Extension => self.wants_extension(),
            Part::NonRp => self.wants_non_rp(),
        }
    }

    /// What a further signing set must sign.
    pub(crate) fn wanted(&self) -> Vec<Part> {
        Part::ALL.into_iter().filter(|part| self.wants(*part)).collect()
    }

    pub(crate) fn is_complete(&self) -> bool {
        Part::ALL.into_iter().all(|part| !self.wants(part))
    }

    /// Whether its extension is hashed beside the engine.
    pub(crate) fn is_long(&self) -> bool {
        self.extension.as_ref().is_some_and(Extension::is_long)
    }

    /// Whether another member has forwarded one of the requests.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.requests.iter().any(|request| request.from.is_some())
    }

    /// Adds a request with the same content.
    pub(crate) fn join(&mut self, request: SigningRequest) {
        self.carried.extend(request.from.filter(|_| request.extension.is_some()));
        self.requests.push(request);
    }

    /// The extension for a member: its bytes at first, then its digest.
    pub(crate) fn carry(&mut self, to: MemberId, me: MemberId) -> Option<Carried> {
        if !self.wants_extension() && !self.wants_non_rp() {
            return None;
        }
        let extension = self.extension.as_ref()?;
        if to != me && extension.is_worth_naming() && !self.carried.insert(to) {
            return Some(Carried::Named(extension.digest()));
        }
        Some(Carried::Whole(extension.clone()))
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
        self.first_shares.as_ref().map_or_else(|| self.sets.late(), FirstShares::late)
    }

    pub(crate) fn asked(&self, member: MemberId) -> bool {
        self.asked_at_once()
            .map_or_else(|| self.sets.asked(member), |asked| asked.contains(&member))
    }

    /// Those that were asked, if the key has no signing sets.
    fn asked_at_once(&self) -> Option<&BTreeSet<MemberId>> {
        let approvals = self.approvals.as_ref().map(|approvals| &approvals.asked);
        approvals.or(self.first_shares.as_ref().map(|open| &open.asked))
    }

    /// Members that were asked in live signing sets, or all at once.
    pub(crate) fn asked_members(&self) -> impl Iterator<Item = MemberId> {
        self.sets.asked_members().chain(self.asked_at_once().into_iter().flatten().copied())
    }

    /// Counts one more failure of a member, and returns how many there have been.
    pub(crate) fn trouble(&mut self, member: MemberId) -> u32 {
        let troubles = self.troubles.entry(member).or_default();
        *troubles = troubles.saturating_add(1);
        *troubles
    }

    /// A member that was asked with all others is gone. Its return may make the quorum, so it
    /// justifies a new session, but only once: a member that keeps reconnecting would end every
    /// session before the others have approved.
    pub(crate) fn ask_again_when_back(&mut self, member: MemberId) {
        if self.asked_at_once().is_some() && self.trouble(member) == 1 {
            let approvals = self.approvals.iter_mut().map(|approvals| &mut approvals.asked);
            for asked in approvals.chain(self.first_shares.iter_mut().map(|open| &mut open.asked)) {
                asked.remove(&member);
            }
        }
    }

    /// Takes the signatures that were made for it at once.
    pub(crate) fn take_signatures(&mut self, made: &Made) {
        let (vote, extension) = made.parts();
        if self.wants_vote() {
            self.vote = vote.cloned();
        }
        if let Some(extension) = extension {
            self.extension_signature = Some(extension.replay_protected.clone());
            self.non_rp_signature.clone_from(&extension.non_rp);
        }
    }

    /// Records what a member has answered, for whoever asks later why a vote was late.
    pub(crate) fn trace_answer(&mut self, member: MemberId, refused: &'static str, now: Instant) {
        if self.answers.len() < MOST_TRACED {
            self.answers.push(TracedAnswer { member, at: Some(now), refused });
        }
    }

    pub(crate) fn into_trace(mut self) -> RequestTrace {
        let silent = self.late();
        let silent = silent.iter().map(|&member| TracedAnswer { member, at: None, refused: "" });
        self.answers.extend(silent);
        RequestTrace { answers: self.answers, ..self.trace }
    }

    /// Other members that have refused or failed.
    pub(crate) fn refusers(&self, me: MemberId) -> Vec<MemberId> {
        let all: BTreeSet<MemberId> = self.refusals.keys().chain(&self.failed).copied().collect();
        all.into_iter().filter(|&member| member != me).collect()
    }

    pub(crate) fn has_live_set(&self) -> bool {
        let needed = usize::from(self.key.threshold.t());
        if let Some(approvals) = &self.approvals {
            return approvals.is_live(needed);
        }
        self.first_shares
            .as_ref()
            .map_or_else(|| self.sets.has_live(), |open| open.is_live(self.key.threshold.t()))
    }

    /// Whether the whole key is being used for this session, with exactly this content.
    pub(crate) fn waits_for(&self, content: &Content) -> bool {
        self.approvals.as_ref().is_some_and(|approvals| approvals.set.is_none())
            && self.fields == content.fields
            && self.wants_vote() == content.wants_vote
            && self.extension.as_ref().filter(|_| self.wants_extension())
                == content.extension.as_ref()
    }

    /// Takes one share. Returns the members whose shares are invalid.
    pub(crate) fn offer(
        &mut self,
        member: MemberId,
        round: u32,
        share: RawShare,
        package: Option<SigningPackage>,
    ) -> BTreeSet<MemberId> {
        self.sets.take_share(member, round, share, package);
        self.aggregate(round)
    }

    /// Takes a package that was computed beside the engine. Returns the members whose shares are
    /// invalid.
    pub(crate) fn prepared(&mut self, round: u32, package: SigningPackage) -> BTreeSet<MemberId> {
        self.sets.prepared(round, package);
        self.aggregate(round)
    }

    /// Aggregates a round that is complete and still wanted.
    fn aggregate(&mut self, id: u32) -> BTreeSet<MemberId> {
        let round = self.sets.round(id).filter(|round| self.wants(round.part));
        let Some(round) = round else { return BTreeSet::new() };
        let (part, signers) = (round.part, round.commitments.keys().copied().collect());
        let message = || message_of(part, &self.key, &self.fields, self.extension.as_ref());
        let (key, fields, sets) = (&self.key, &self.fields, &mut self.sets);
        let signature = |sets: &mut OpenSets| {
            sets.aggregate(id, key, message, |it, shares| key.aggregate(it, shares))
        };
        let added = match part {
            Part::Vote => sets
                .aggregate(id, key, message, |it, shares| {
                    Verified::aggregate(key, fields, it, shares)
                })
                .map(|vote| self.vote = vote),
            Part::Extension => signature(sets).map(|it| self.extension_signature = it),
            Part::NonRp => signature(sets).map(|it| self.non_rp_signature = it),
        };
        if !self.wants(part) {
            self.trace.signers = signers;
        }
        added.err().map(|error| error.culprits().clone()).unwrap_or_default()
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
