//! One chain at the coordinator: its open and waiting requests, its highest signature, and the
//! watermarks that peers have reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::signing_session::{SigningRequest, SigningSession};
use crate::privval::{Fields, FieldsDiff};
use crate::protocol::Report;
use crate::raft::Settled;
use crate::signing::verified;
use crate::types::MemberId;
use cosigner_core::key::ChainKey;
use cosigner_core::verified::Verified;

/// Most requests of one chain that may wait at the coordinator, counted separately for its own
/// validators and for each member that forwards. Further ones are refused as busy.
pub(crate) const MOST_WAITING: usize = 64;

pub(crate) struct ChainQueue {
    pub(crate) key: Arc<ChainKey>,
    /// The highest known signature. It was made here, forwarded, reported or replicated, and is
    /// always verified.
    pub(crate) settled: Option<Verified>,
    pub(crate) sessions: Vec<SigningSession>,
    /// Requests that wait for another session to end or for the recovery.
    pub(crate) waiting: Vec<SigningRequest>,
    pub(crate) recovery: Recovery,
    /// Members that said on their present link that they do not serve this chain. Signing sets
    /// leave them out.
    pub(crate) absent: BTreeSet<MemberId>,
    /// Those of them that have other shares of the key than this member.
    pub(crate) have_other_shares: BTreeSet<MemberId>,
    /// Since when members have told that they give none of the shares of this one. A change takes them a moment.
    pub(crate) tell_other_shares: BTreeMap<MemberId, Instant>,
    /// The fields that each member last agreed to sign. They are hints: they supply bytes to sign
    /// and never cause a denial.
    hints: BTreeMap<MemberId, Fields>,
}

/// A member has reported a signature that does not verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongSignature;

/// Progress in asking the other members for their watermarks since the last change of leadership.
pub(crate) struct Recovery {
    /// The change of leadership that it belongs to.
    pub(crate) epoch: Option<u64>,
    pub(crate) answered: BTreeSet<MemberId>,
}

pub(crate) enum NextStep {
    /// Answer the request with this signature.
    Repeat(SigningRequest, Verified),
    /// Sign only the extension, because the vote is already signed.
    Extend(SigningRequest, Verified),
    /// Nothing: the request has joined an open session, or waits.
    Nothing,
    /// Sign the request if this member's own rule agrees.
    Sign(SigningRequest),
    /// Refuse the request, because too many wait.
    Busy(SigningRequest),
}

impl ChainQueue {
    pub(crate) const fn new(key: Arc<ChainKey>) -> Self {
        Self {
            key,
            settled: None,
            sessions: Vec::new(),
            waiting: Vec::new(),
            recovery: Recovery { epoch: None, answered: BTreeSet::new() },
            absent: BTreeSet::new(),
            have_other_shares: BTreeSet::new(),
            tell_other_shares: BTreeMap::new(),
            hints: BTreeMap::new(),
        }
    }

    /// The highest signature, if it answers a request for these fields.
    pub(crate) fn repeat_of(&self, fields: &Fields) -> Option<&Verified> {
        let settled = self.settled.as_ref()?;
        let is_same = settled.fields().hrs() == fields.hrs() && settled.answers(fields).is_some();
        is_same.then_some(settled)
    }

    /// Decides what to do with a request: repeat a signature, else join an open session, else begin
    /// a new one.
    pub(crate) fn sort(&mut self, request: SigningRequest, epoch: u64) -> NextStep {
        if let Some(settled) = self.repeat_of(&request.fields).cloned() {
            return match request.extension {
                None => NextStep::Repeat(request, settled),
                Some(_) if self.join_extension(&request) => NextStep::Nothing,
                Some(_) => NextStep::Extend(request, settled),
            };
        }
        if !self.is_recovered(epoch) {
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
        same.is_some_and(|session| {
            session.join(request.clone());
            true
        })
    }

    /// Each forwarding member has its own limit, so that one that floods does not displace the
    /// requests of others.
    fn hold(&mut self, request: SigningRequest) -> NextStep {
        let of_the_same = self.waiting.iter().filter(|waiting| waiting.from == request.from);
        if of_the_same.count() >= MOST_WAITING {
            return NextStep::Busy(request);
        }
        self.waiting.push(request);
        NextStep::Nothing
    }

    /// Whether this member's shares are former ones: too few others have them, and some have others. Another member
    /// must coordinate.
    pub(crate) fn has_former_shares(&self) -> bool {
        let alike = self.key.members.difference(&self.absent).count();
        !self.have_other_shares.is_empty() && alike < usize::from(self.key.threshold.t())
    }

    /// Whether n − t + 1 members, this one included, have reported their watermarks.
    pub(crate) fn is_recovered(&self, epoch: u64) -> bool {
        let needed = usize::from(self.key.threshold.intersecting());
        self.recovery.epoch == Some(epoch) && self.recovery.answered.len() >= needed
    }

    /// Starts the recovery that a change of leadership requires. `false` if it is under way or
    /// done.
    pub(crate) fn begin_recovery(&mut self, epoch: u64, me: MemberId) -> bool {
        if self.recovery.epoch == Some(epoch) {
            return false;
        }
        self.recovery = Recovery { epoch: Some(epoch), answered: BTreeSet::from([me]) };
        self.hints.clear();
        true
    }

    /// Takes a reported watermark: its signature, and during a recovery also its fields as a hint.
    /// Returns a signature that was not known yet.
    /// Fails if the signature does not verify. The report then only counts as an answer.
    pub(crate) fn report(
        &mut self,
        member: MemberId,
        report: Report,
        is_recovering: bool,
    ) -> Result<Option<Settled>, WrongSignature> {
        if is_recovering {
            self.recovery.answered.insert(member);
        }
        let Some(fields) = report.fields else { return Ok(None) };
        let known = self.settled.as_ref().map(|settled| settled.fields().hrs());
        // Members report every second, so skip the verification of known signatures.
        let signature = report.signature.filter(|_| known < Some(fields.hrs()));
        let mut learnt = None;
        if let Some(signature) = signature {
            let verified = Verified::check(&self.key, &fields, &signature).ok_or(WrongSignature)?;
            learnt = Some(verified::settled(&self.key, &verified));
            self.learn(verified);
        }
        if is_recovering {
            self.hints.insert(member, fields);
        }
        Ok(learnt)
    }

    /// Keeps the highest signature. Of two at one H/R/S it keeps the first, so that repeats stay
    /// identical.
    pub(crate) fn learn(&mut self, verified: Verified) {
        let known = self.settled.as_ref().map(|settled| settled.fields().hrs());
        if known.is_none_or(|known| known < verified.fields().hrs()) {
            self.settled = Some(verified);
        }
    }

    /// The fields to sign for a request. If this node or others have already agreed to the same
    /// vote with another timestamp, their fields are used, as in the FilePV of CometBFT.
    pub(crate) fn fields_to_sign(&self, asked: &Fields, recorded: Option<&Fields>) -> Fields {
        let mut begun = recorded.into_iter().chain(self.hints.values());
        let same = begun.find(|begun| {
            let is_vote = matches!(asked, Fields::Vote(_));
            begun.hrs() == asked.hrs() && is_vote && begun.diff(asked) == FieldsDiff::TimestampOnly
        });
        same.unwrap_or(asked).clone()
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let requests =
            self.sessions.iter().flat_map(|session| &session.requests).chain(&self.waiting);
        let deadlines = requests.map(|request| request.deadline);
        let hedges = self.sessions.iter().filter_map(|session| session.hedge_at);
        deadlines.chain(hedges).min()
    }
}
