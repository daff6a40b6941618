//! The steps of the chain check model: which are enabled in a state, and what each does.
//!
//! Each cosigner remembers the votes that it agreed to sign ([`Agreements`]). When it is asked
//! about a vote on the chain, it denies the vote only if it is sure that it took no part. A
//! threshold of denials makes the vote foreign. The cluster must never judge its own vote foreign,
//! and must notice a vote above all its watermarks.
//!
//! `enforces` is false for the one safety rule that a search has removed to show that it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use cosigner_core::privval::{Fields, Vote, VoteEncoding, VoteKind};
use cosigner_core::provenance::{Agreements, Claim, Provenance, Statement, Testimony, judge};
use cosigner_core::types::{Hrs, MemberId, Round, Timestamp, UnixMillis};
use cosigner_core::watermark::{KeyEvent, Record, transition};
use stateright::{Model, Property};

use super::{ChainCheck, Condition};
use crate::key::{Height, height, subsets};

const HEIGHTS: Height = 2;
const MAX_MEMBERS: usize = 5;

/// The time of `state reset`, which restarts a test network: second 1000. Votes before the reset
/// have the timestamps 0 and 1 s, and votes after it have 2000 and 2001 s.
const RESET_AT: UnixMillis = UnixMillis(1_000_000);
const TIME_AFTER_RESET: u16 = 2000;

/// A height and a timestamp in seconds. Each height has one content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SignedVote(Height, u16);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    /// The height of the watermark, whether signed or learnt from peers; 0 if there is none.
    watermark: Height,
    /// The votes that the running process remembers agreeing to. A restart clears them.
    agreements: Agreements,
    /// No state recovery is pending.
    is_state_current: bool,
    /// It holds a key share.
    is_holder: bool,
    /// Its disk records a reset. Restoring the disk erases that.
    is_reset: bool,
}

/// The vote that is being examined, and its denials so far. They map a cosigner's index to the
/// `(share generation, threshold, number of holders)` at the time of its denial. Other answers are
/// not kept, because they never make a vote foreign.
type Inquiry = (SignedVote, BTreeMap<usize, (u8, usize, usize)>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The state of each cosigner.
    members: Vec<Member>,
    /// The number of cosigners needed to sign.
    threshold: usize,
    /// The current share generation, which also counts the holder and threshold changes so far.
    generation: u8,
    /// The holders have not yet learnt what was signed before the last change.
    is_unsettled: bool,
    /// The votes that the cluster has signed.
    signed: BTreeSet<SignedVote>,
    /// The pending check of whether a vote is the cluster's own.
    inquiry: Option<Inquiry>,
    /// The number of signing steps so far, including repeats of a vote.
    votes: u8,
    /// The number of restarts and disk restores so far.
    faults: u8,
    /// The number of resets so far.
    resets: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The cosigners with these indexes sign the vote.
    Sign(SignedVote, Vec<usize>),
    Restart(usize),
    /// The cosigner's disk is rolled back to its initial state.
    Restore(usize),
    /// The cosigner finishes state recovery with the answers of these peers.
    Recover(usize, Vec<usize>),
    /// A new holder joins. The threshold rises by one, so that it stays a majority.
    Join,
    Leave(usize),
    ChangeThreshold(usize),
    /// After a change of holders, each holder adopts the highest watermark among them.
    Settle,
    /// `state reset` runs on all cosigners.
    Reset,
    /// The chain check starts an inquiry about this vote.
    Examine(SignedVote),
    /// The cosigner is asked about the examined vote. The step happens only if it denies the vote.
    Ask(usize),
}

impl SignedVote {
    fn fields(self) -> Fields {
        Fields::Vote(Vote {
            kind: VoteKind::Precommit,
            height: height(self.0),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::new(self.1.into(), 0).unwrap(),
        })
    }
}

fn hrs(watermark: Height) -> Option<Hrs> {
    (watermark > 0).then(|| SignedVote(watermark, 0).fields().hrs())
}

impl Member {
    const NEW: Self = Self {
        watermark: 0,
        agreements: Agreements::above(None),
        is_state_current: true,
        is_holder: true,
        is_reset: false,
    };
}

impl State {
    fn holders(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.members[*at].is_holder).collect()
    }

    fn highest(&self, members: impl IntoIterator<Item = usize>) -> Height {
        members.into_iter().map(|at| self.members[at].watermark).max().unwrap_or(0)
    }
}

impl ChainCheck {
    fn testimony(&self, state: &State, at: usize, vote: SignedVote) -> Testimony {
        let member = &state.members[at];
        if self.has_malicious && at == 0 {
            return Testimony::Denied;
        }
        if !member.is_state_current && self.enforces(Condition::NoDenialDuringRecovery) {
            return Testimony::Unknown;
        }

        // A testimony about a vote reads only the state of the key and the time of its reset.
        let mut record = Record::never_signed(UnixMillis(0));
        if member.is_reset && self.enforces(Condition::NoDenialOfVotesBeforeReset) {
            record = transition(Some(&record), KeyEvent::Reset, RESET_AT).unwrap().record().clone();
        }
        member.agreements.testify(&record, &Claim::Vote(vote.fields(), VoteEncoding::Standard))
    }

    /// Whether any of the cosigners that have denied a vote would judge it foreign.
    fn is_foreign(&self, denials: &BTreeMap<usize, (u8, usize, usize)>) -> bool {
        let statement = |(at, &(generation, t, n)): (&usize, &(u8, usize, usize))| {
            let needed = if self.enforces(Condition::ThresholdDenies) { t } else { n - t + 1 };
            Statement {
                member: MemberId::new(*at as u64 + 1).unwrap(),
                incarnations: BTreeMap::new(),
                testimony: Testimony::Denied,
                setup: [generation; 32],
                threshold: needed.try_into().unwrap(),
            }
        };

        denials.iter().any(|own| {
            let others = denials.iter().filter(|other| *other != own).map(statement);
            judge(&statement(own), &others.map(|peer| (peer.member, peer)).collect())
                == Provenance::Foreign
        })
    }

    fn denial(
        &self,
        state: &State,
        at: usize,
        vote: SignedVote,
    ) -> Option<(usize, (u8, usize, usize))> {
        let shares = (state.generation, state.threshold, state.holders().len());
        (self.testimony(state, at, vote) == Testimony::Denied).then_some((at, shares))
    }

    fn adopt_watermark(&self, member: &mut Member, watermark: Height) {
        member.watermark = member.watermark.max(watermark);
        if self.enforces(Condition::NoDenialBelowAdoptedWatermark) {
            member.agreements.forget_through(hrs(member.watermark));
        }
    }

    fn restart(&self, member: &mut Member) {
        let known =
            hrs(member.watermark).filter(|_| self.enforces(Condition::NoDenialBelowStartWatermark));
        member.agreements = Agreements::above(known);
    }

    fn change_steps(&self, state: &State, holders: &[usize], steps: &mut Vec<Step>) {
        let t = state.threshold;
        let n = holders.len();
        if state.members.len() < MAX_MEMBERS {
            steps.push(Step::Join);
        }
        if t < n && n > 2 {
            steps.extend(holders.iter().map(|at| Step::Leave(*at)));
        }
        steps.extend((n / 2 + 1..=n).filter(|other| *other != t).map(Step::ChangeThreshold));
    }
}

impl Model for ChainCheck {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            members: vec![Member::NEW; self.members],
            threshold: self.threshold,
            generation: 0,
            is_unsettled: false,
            signed: BTreeSet::new(),
            inquiry: None,
            votes: 0,
            faults: 0,
            resets: 0,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let holders = state.holders();
        let proven: Vec<usize> =
            holders.iter().copied().filter(|at| state.members[*at].is_state_current).collect();
        let are_all_proven = proven.len() == holders.len();

        let start = if state.resets > 0 { TIME_AFTER_RESET } else { 0 };
        let votes = (1..=HEIGHTS).flat_map(|at| [SignedVote(at, start), SignedVote(at, start + 1)]);
        for vote in votes.clone().filter(|_| state.votes < self.votes) {
            let willing =
                proven.iter().copied().filter(|at| state.members[*at].watermark <= vote.0);
            let willing: Vec<usize> = willing.collect();
            let sets = subsets(&willing).filter(|set| set.len() == state.threshold);
            steps.extend(sets.map(|set| Step::Sign(vote, set)));
        }

        for &at in &holders {
            if state.faults < self.faults {
                steps.push(Step::Restart(at));
                // A standalone signer that is restored is stale, and has to be suspended.
                steps.extend((are_all_proven && holders.len() > 1).then_some(Step::Restore(at)));
            }
            if !state.members[at].is_state_current {
                // Until a change is settled, all members are asked, including those that have left.
                let responders: Vec<Vec<usize>> = if state.is_unsettled {
                    vec![(0..state.members.len()).filter(|other| *other != at).collect()]
                } else {
                    subsets(&proven)
                        .filter(|peers| peers.len() == holders.len().div_ceil(2))
                        .collect()
                };
                steps
                    .extend(responders.into_iter().map(|responders| Step::Recover(at, responders)));
            }
        }

        match (are_all_proven, state.is_unsettled) {
            (true, true) => steps.push(Step::Settle),
            (true, false) if state.generation < self.changes => {
                self.change_steps(state, &holders, steps)
            }
            _ => {}
        }
        steps.extend((are_all_proven && state.resets < self.resets).then_some(Step::Reset));

        match &state.inquiry {
            Some((_, denials)) => {
                steps.extend(
                    holders.iter().filter(|at| !denials.contains_key(at)).map(|at| Step::Ask(*at)),
                );
            }
            None if self.enforces(Condition::AsksAfterVoteIsSeen) => {
                steps.extend(state.signed.iter().copied().map(Step::Examine));
            }
            None => steps.extend(votes.map(Step::Examine)),
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        let is_change = matches!(step, Step::Join | Step::Leave(_) | Step::ChangeThreshold(_));
        state.generation += u8::from(is_change);
        state.is_unsettled |= matches!(step, Step::Join | Step::Leave(_));
        state.faults += u8::from(matches!(step, Step::Restart(_) | Step::Restore(_)));

        match step {
            Step::Sign(vote, set) => {
                for at in set {
                    let member = &mut state.members[at];
                    if member.watermark < vote.0
                        || self.enforces(Condition::RemembersEveryTimestamp)
                    {
                        member.agreements.add(&vote.fields());
                    }
                    member.watermark = vote.0;
                }
                state.signed.insert(vote);
                state.votes += 1;
            }
            Step::Restart(at) => self.restart(&mut state.members[at]),
            // The image is from before the first vote, and before any reset.
            Step::Restore(at) => {
                state.members[at] = Member { is_state_current: false, ..Member::NEW }
            }
            Step::Recover(at, responders) => {
                self.adopt_watermark(&mut state.members[at], before.highest(responders));
                state.members[at].is_state_current = true;
            }
            Step::Join => {
                let mut new = Member::NEW;
                self.adopt_watermark(&mut new, before.highest(before.holders()));
                state.members.push(new);
                state.threshold += 1;
            }
            Step::Leave(at) => state.members[at].is_holder = false,
            Step::ChangeThreshold(threshold) => state.threshold = threshold,
            Step::Settle => {
                let highest = before.highest(before.holders());
                before
                    .holders()
                    .into_iter()
                    .for_each(|at| self.adopt_watermark(&mut state.members[at], highest));
                state.is_unsettled = false;
            }
            // All cosigners are stopped for a reset.
            Step::Reset => {
                state.members.fill(Member { is_reset: true, ..Member::NEW });
                (state.inquiry, state.resets) = (None, state.resets + 1);
            }
            Step::Examine(vote) => state.inquiry = Some((vote, BTreeMap::new())),
            Step::Ask(at) => {
                let (vote, denials) = state.inquiry.as_mut()?;
                denials.extend([self.denial(before, at, *vote)?]);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("an own vote is judged foreign", |model: &Self, state: &State| {
                let own = state.inquiry.as_ref().filter(|(vote, _)| state.signed.contains(vote));
                own.is_none_or(|(_, denials)| !model.is_foreign(denials))
            }),
            Property::always("a foreign vote is not noticed", |model: &Self, state: &State| {
                let vote = SignedVote(HEIGHTS + 1, TIME_AFTER_RESET);
                let holders = state.holders();
                let proven =
                    holders.iter().filter(|at| state.members[**at].is_state_current).count();
                let denials = holders.iter().filter_map(|at| model.denial(state, *at, vote));
                proven < state.threshold || model.is_foreign(&denials.collect())
            }),
        ]
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sign(SignedVote(at, time), set) => {
                write!(f, "{set:?} sign height {at} at time {time}")
            }
            Self::Restart(at) => write!(f, "{at} restarts"),
            Self::Restore(at) => write!(f, "the disk of {at} is restored"),
            Self::Recover(at, responders) => {
                write!(f, "{at} recovers its state from {responders:?}")
            }
            Self::Join => f.write_str("a member joins"),
            Self::Leave(at) => write!(f, "{at} leaves"),
            Self::ChangeThreshold(threshold) => write!(f, "the threshold becomes {threshold}"),
            Self::Settle => f.write_str("the holders learn what was signed before the change"),
            Self::Reset => f.write_str("all cosigners are reset"),
            Self::Examine(SignedVote(at, time)) => {
                write!(f, "the vote of height {at} and time {time} is examined")
            }
            Self::Ask(at) => write!(f, "{at} denies it"),
        }
    }
}
