//! One chain at the coordinator: its open and waiting requests, its highest signature, and the
//! watermarks that peers have reported.
//!
//! After each leadership change (a new [term]), new votes wait until enough peers have reported
//! their watermarks, so that the coordinator learns what its predecessor has signed. The
//! coordinator calls that *recovery*. It is unrelated to state recovery after a reboot (I8).
//!
//! [term]: super::Coordinator::term

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use cosigner_core::key::ChainKey;
use cosigner_core::privval::{Fields, FieldsDiff};
use cosigner_core::types::MemberId;
use cosigner_core::verified::Verified;

use super::signing_session::{SigningRequest, SigningSession};
use crate::protocol::{Report, SettledSignature};
use crate::signing::verified;

/// The maximum number of waiting requests per chain. The local nodes and each forwarding peer are
/// counted separately. Further requests are refused as busy.
pub(crate) const MAX_WAITING_REQUESTS: usize = 64;

pub(crate) struct ChainQueue {
    pub(crate) key: Arc<ChainKey>,
    /// The highest known signature. It was made here, forwarded, reported or replicated, and is
    /// always verified.
    pub(crate) settled: Option<Verified>,
    pub(crate) sessions: Vec<SigningSession>,
    /// Requests that are waiting for another session to end, or for the peers' watermark reports.
    pub(crate) waiting: Vec<SigningRequest>,
    pub(crate) recovery: WatermarkRecovery,
    /// Members that do not serve this chain or have another share generation, as reported on their
    /// current link. Signing sets leave them out.
    pub(crate) unable_to_serve: BTreeSet<MemberId>,
    /// The members of `unable_to_serve` whose share generation differs from this cosigner's.
    pub(crate) on_other_generation: BTreeSet<MemberId>,
    /// Since when each peer has been reporting only other share generations. That is normal for a
    /// moment during a reshare.
    pub(crate) other_generation_since: BTreeMap<MemberId, Instant>,
    /// The fields that each member last agreed to sign. They are hints: they supply bytes to sign
    /// and never cause a denial.
    hints: BTreeMap<MemberId, Fields>,
}

/// A member has reported a signature that does not verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongSignature;

/// The progress of collecting the peers' watermarks since the last leadership change.
pub(crate) struct WatermarkRecovery {
    /// The term that these reports belong to.
    pub(crate) term: Option<u64>,
    pub(crate) answered: BTreeSet<MemberId>,
}

pub(crate) enum NextStep {
    /// Answer the request with this signature.
    Repeat(SigningRequest, Verified),
    /// Sign only the extension, because the vote is already signed.
    Extend(SigningRequest, Verified),
    /// The request has joined an open session, or is waiting.
    Nothing,
    /// Sign the request if this cosigner's double-sign rule allows it.
    Sign(SigningRequest),
    /// Refuse the request, because too many are waiting.
    Busy(SigningRequest),
}

impl ChainQueue {
    pub(crate) const fn new(key: Arc<ChainKey>) -> Self {
        Self {
            key,
            settled: None,
            sessions: Vec::new(),
            waiting: Vec::new(),
            recovery: WatermarkRecovery { term: None, answered: BTreeSet::new() },
            unable_to_serve: BTreeSet::new(),
            on_other_generation: BTreeSet::new(),
            other_generation_since: BTreeMap::new(),
            hints: BTreeMap::new(),
        }
    }

    /// The highest signature, if it answers a request for these fields.
    pub(crate) fn repeat_of(&self, fields: &Fields) -> Option<&Verified> {
        let settled = self.settled.as_ref()?;
        let is_same =
            settled.fields().hrs() == fields.hrs() && settled.answer_for(fields).is_some();
        is_same.then_some(settled)
    }

    /// Decides what to do with a request: repeat a signature, join an open session, wait, or start
    /// a new session.
    pub(crate) fn next_step(&mut self, request: SigningRequest, term: u64) -> NextStep {
        if let Some(settled) = self.repeat_of(&request.fields).cloned() {
            return match request.extension {
                None => NextStep::Repeat(request, settled),
                Some(_) if self.join_extension(&request) => NextStep::Nothing,
                Some(_) => NextStep::Extend(request, settled),
            };
        }

        if !self.is_recovered(term) {
            return self.hold(request);
        }

        let hrs = request.fields.hrs();
        let same = self.sessions.iter_mut().find(|session| {
            session.fields.hrs() == hrs
                && session.fields.diff(&request.fields) != FieldsDiff::Different
        });
        match same {
            Some(session)
                if request.extension.is_none() || request.extension == session.extension =>
            {
                session.join(request);
                NextStep::Nothing
            }
            Some(_) => self.hold(request),
            None => NextStep::Sign(request),
        }
    }

    fn join_extension(&mut self, request: &SigningRequest) -> bool {
        let same = self.sessions.iter_mut().find(|session| {
            session.is_repeat
                && session.fields.hrs() == request.fields.hrs()
                && session.extension == request.extension
        });
        let Some(session) = same else { return false };
        session.join(request.clone());
        true
    }

    /// Queues a request. Each forwarding peer has its own limit, so that a flood from one peer does
    /// not displace other requests.
    fn hold(&mut self, request: SigningRequest) -> NextStep {
        let same_source = self.waiting.iter().filter(|waiting| waiting.from == request.from);
        if same_source.count() >= MAX_WAITING_REQUESTS {
            return NextStep::Busy(request);
        }
        self.waiting.push(request);
        NextStep::Nothing
    }

    /// Whether this cosigner's shares are stale: some peers have another generation, and too few
    /// have the local one. A peer must then coordinate.
    pub(crate) fn has_stale_shares(&self) -> bool {
        let matching = self.key.members.difference(&self.unable_to_serve).count();
        !self.on_other_generation.is_empty() && matching < usize::from(self.key.threshold.t())
    }

    /// Whether n − t + 1 cosigners, including the local one, have reported their watermarks. That
    /// many overlap with every group of t signers.
    pub(crate) fn is_recovered(&self, term: u64) -> bool {
        let needed = usize::from(self.key.threshold.intersecting());
        self.recovery.term == Some(term) && self.recovery.answered.len() >= needed
    }

    /// Starts the recovery that a change of leadership requires. `false` if it is under way or
    /// done.
    pub(crate) fn begin_recovery(&mut self, term: u64, me: MemberId) -> bool {
        if self.recovery.term == Some(term) {
            return false;
        }
        self.recovery = WatermarkRecovery { term: Some(term), answered: BTreeSet::from([me]) };
        self.hints.clear();
        true
    }

    /// Learns the signature in a watermark report, and during a recovery also keeps its fields as a
    /// hint. Returns the signature if it was not known yet.
    ///
    /// Fails if the signature is invalid. The report then only counts as an answer.
    pub(crate) fn report(
        &mut self,
        member: MemberId,
        report: Report,
        is_recovering: bool,
    ) -> Result<Option<SettledSignature>, WrongSignature> {
        if is_recovering {
            self.recovery.answered.insert(member);
        }

        let Some(fields) = report.fields else { return Ok(None) };
        let known = self.settled.as_ref().map(|settled| settled.fields().hrs());
        // Members report every second, so skip the verification of known signatures.
        let is_new = known < Some(fields.hrs());
        let mut new_signature = None;
        if is_new && let Some(signature) = report.signature {
            let verified = Verified::check(&self.key, &fields, &signature).ok_or(WrongSignature)?;
            new_signature = Some(verified::settled(&self.key, &verified));
            self.learn(verified);
        }

        if is_recovering {
            self.hints.insert(member, fields);
        }
        Ok(new_signature)
    }

    /// Keeps the highest signature. Of two at one H/R/S it keeps the first, so that repeats stay
    /// identical.
    pub(crate) fn learn(&mut self, verified: Verified) {
        let known = self.settled.as_ref().map(|settled| settled.fields().hrs());
        if known.is_none_or(|known| known < verified.fields().hrs()) {
            self.settled = Some(verified);
        }
    }

    /// The fields to sign for a request. If any cosigner has already agreed to the same vote with
    /// another timestamp, those fields are used, as in CometBFT's FilePV.
    pub(crate) fn fields_to_sign(
        &self,
        requested_fields: &Fields,
        recorded: Option<&Fields>,
    ) -> Fields {
        let mut agreed = recorded.into_iter().chain(self.hints.values());
        let same = agreed.find(|agreed| {
            let is_vote = matches!(requested_fields, Fields::Vote(_));
            agreed.hrs() == requested_fields.hrs()
                && is_vote
                && agreed.diff(requested_fields) == FieldsDiff::TimestampOnly
        });
        same.unwrap_or(requested_fields).clone()
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let requests =
            self.sessions.iter().flat_map(|session| &session.requests).chain(&self.waiting);
        let deadlines = requests.map(|request| request.deadline);
        let hedges = self.sessions.iter().filter_map(|session| session.hedge_at);
        deadlines.chain(hedges).min()
    }
}
