//! A cluster, and how its members sign, without the fence, which is in `fence` and `witness`.
//!
//! Any member coordinates at any time: every order that somebody could send may arrive, at any time, as often as it
//! likes. So there are no coordinators here, and no messages of orders; nonces are left out, which allows more than
//! they do.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use crate::mutation::Mutation;
use crate::state::{
    Content, Height, Incarnation, MOST, Mark, Member, Process, Session, Slot, Standing, State,
    Write, Wrong,
};

/// What happens to disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// While its process is dead, a member's disk goes back to what it once was.
    RollBack(Member),
    /// What a member's disk once was starts elsewhere, too.
    Clone(Member),
}

impl Fault {
    pub const fn member(self) -> Member {
        match self {
            Self::RollBack(member) | Self::Clone(member) => member,
        }
    }
}

/// What has to hold wherever nothing but faults can still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Live {
    /// All members that run are proven, and have signed unless they were asked for different contents.
    Signs,
    /// Nothing: two processes of one member live.
    NotAsked,
}

/// A cluster, and what may happen to it how often.
#[derive(Clone, Debug)]
pub struct Protocol {
    pub members: usize,
    pub threshold: usize,
    /// One whole key, or a split BLS key: any t of those that a session names are enough.
    pub approvals: bool,
    pub heights: Height,
    pub contents: Content,
    /// How often the process in each slot may die, the copy's last.
    pub deaths: Vec<u8>,
    /// How often processes may die in all.
    pub deaths_in_all: u8,
    /// They die without their machine.
    pub kills: bool,
    /// They die with their machine.
    pub reboots: bool,
    /// In this order. One of another member comes only when the fence after the last one is finished.
    pub faults: Vec<Fault>,
    /// One of another member may come before the fence after the last one is finished: docs/restarts.md says that this is
    /// not saved.
    pub in_any_order: bool,
    /// The copy runs on the member's own machine, and finds its witness.
    pub same_machine: bool,
    /// How often somebody may begin again above a higher incarnation.
    pub again: u8,
    /// Each process answers each question once. Its later answers would say no less.
    pub answers_once: bool,
    /// Never runs.
    pub away: Option<Member>,
    pub live: Live,
    pub mutation: Option<Mutation>,
    /// When the search is given up.
    pub until: Option<Instant>,
    /// What was found is being told, and takes as long as it likes.
    pub searched: Arc<AtomicBool>,
    /// The one property that is looked at; `None`: all.
    pub sought: Option<&'static str>,
    /// Something that must not be was found: the first is the one by the fewest steps.
    pub found: Arc<AtomicBool>,
}

impl Protocol {
    pub fn is(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// The slot of the copy.
    pub const fn copy(&self) -> Slot {
        self.members
    }

    pub fn cloned(&self) -> Option<Member> {
        self.faults.iter().find_map(|fault| match fault {
            Fault::Clone(member) => Some(*member),
            Fault::RollBack(_) => None,
        })
    }

    pub fn member(&self, slot: Slot) -> Member {
        if slot == self.copy() { self.cloned().unwrap_or(slot) } else { slot }
    }

    /// On which machine a slot is, as an index of witnesses.
    pub fn machine(&self, slot: Slot) -> usize {
        if self.same_machine { self.member(slot) } else { slot }
    }

    /// All slots of one member.
    pub fn slots_of(&self, member: Member) -> impl Iterator<Item = Slot> + '_ {
        (0..=self.members).filter(move |slot| self.member(*slot) == member)
    }

    pub fn may_die(&self, state: &State, slot: Slot) -> bool {
        state.places[slot].deaths < self.deaths[slot] && state.deaths < self.deaths_in_all
    }

    /// Whether a write is one step with what it is for. All that is seen of it waits for it; so to die before it is
    /// done is never to have been asked, and what leaves at once may arrive as late as if it had not. Only the time
    /// between disk and witness is seen by who dies in it, if its disk goes back then.
    pub fn at_once(&self, state: &State, slot: Slot) -> bool {
        let touched = self.faults.iter().any(|fault| fault.member() == self.member(slot));
        let between = self.kills && touched && self.may_die(state, slot);
        let waits = !self.mutation.is_some_and(Mutation::is_about_writes);
        waits && !between
    }

    pub fn own(&self, state: &State, slot: Slot) -> Incarnation {
        state.disk(slot).map_or(Incarnation::FIRST, |disk| disk.own)
    }

    /// Who may be a session: t of split keys, t or more around a whole one.
    fn circles(&self) -> impl Iterator<Item = u8> + '_ {
        (0..1_u8 << self.members).filter(|circle| {
            let size = circle.count_ones() as usize;
            size == self.threshold || (self.approvals && size > self.threshold)
        })
    }

    /// The incarnations that a member could still sign as, or has.
    fn living(&self, state: &State, member: Member) -> Vec<Incarnation> {
        let disks = self.slots_of(member).filter_map(|slot| state.disk(slot));
        let copies =
            self.faults.iter().zip(&state.snapshots).filter(|(fault, _)| fault.member() == member);
        let disks = disks.chain(copies.filter_map(|(_, snapshot)| snapshot.as_ref()));
        let has_given = state.shares.iter().filter(|(_, givers)| **givers & (1 << member) != 0);
        let mut all: Vec<Incarnation> = disks
            .map(|disk| disk.own)
            .chain(has_given.filter_map(|(session, _)| session.signers[member]))
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Every session about one mark that a member could be asked for.
    fn sessions(
        &self,
        state: &State,
        member: Member,
        height: Height,
        content: Content,
    ) -> Vec<Session> {
        let living: Vec<Vec<Incarnation>> =
            (0..self.members).map(|member| self.living(state, member)).collect();
        let mut all = Vec::new();
        for circle in self.circles().filter(|circle| circle & (1 << member) != 0) {
            let mut some = vec![Session { height, content, signers: [None; MOST] }];
            for signer in (0..self.members).filter(|signer| circle & (1 << signer) != 0) {
                let with = |session: &Session, incarnation: &Incarnation| {
                    let mut session = *session;
                    session.signers[signer] = Some(*incarnation);
                    session
                };
                some = some
                    .iter()
                    .flat_map(|session| {
                        living[signer].iter().map(move |incarnation| with(session, incarnation))
                    })
                    .collect();
            }
            all.extend(some);
        }
        all
    }

    /// The rule: `None` for a denial.
    pub fn rule(&self, mark: Option<Mark>, asked: Mark) -> Option<Mark> {
        match mark {
            _ if self.is(Mutation::NoRule) => Some(asked),
            None => Some(asked),
            Some(mark) if asked.height > mark.height => Some(asked),
            Some(mark) if mark == asked => Some(asked),
            Some(_) => None,
        }
    }

    pub fn order(&self, state: &mut State, slot: Slot, asked: Mark) {
        let at_once = self.at_once(state, slot);
        let place = &mut state.places[slot];
        let (Some(process), Some(disk)) = (&mut place.process, &mut place.disk) else { return };
        process.mark = Some(asked);
        if at_once {
            disk.mark = process.mark;
            disk.mark_seq += 1;
            self.witness_all(state, slot);
        } else {
            process.mark_write = Write::Begun;
        }
    }

    /// Whether a process gives anything in a session now.
    fn may_join(
        &self,
        process: &Process,
        member: Member,
        own: Incarnation,
        session: &Session,
    ) -> bool {
        if process.standing != Standing::Proven && !self.is(Mutation::NoProof) {
            return false;
        }
        session.signers.iter().enumerate().all(|(signer, incarnation)| match incarnation {
            None => true,
            Some(named) if signer == member => self.is(Mutation::NoOwnIncarnation) || *named == own,
            Some(named) => {
                self.is(Mutation::NoOtherIncarnations) || *named >= process.lives[signer]
            }
        })
    }

    /// Every share and approval that a member would give for what it has promised. Giving one changes nothing else, so
    /// nothing is missed if all are given at once, and states that differ in it alone are one.
    pub fn give_all(&self, state: &mut State) {
        for slot in 0..=self.members {
            let Some(process) = state.process(slot) else { continue };
            let Some(Mark { height, content: Some(content) }) = process.mark else { continue };
            let member = self.member(slot);
            let own = self.own(state, slot);
            let given = |session: &Session| {
                state.shares.get(session).is_some_and(|by| by & (1 << member) != 0)
            };
            let mut sessions = self.sessions(state, member, height, content);
            sessions
                .retain(|session| !given(session) && self.may_join(process, member, own, session));
            if let Some(process) = &mut state.places[slot].process {
                process.withheld.extend(sessions);
            }
            self.release(state, slot);
        }
    }

    /// Everything that waited for the write of the mark leaves.
    pub fn release(&self, state: &mut State, slot: Slot) {
        let member = self.member(slot);
        let Some(process) = &mut state.places[slot].process else { return };
        let gives = process.mark_write == Write::Done
            || self.is(Mutation::NoWait)
            || (self.is(Mutation::NoWitnessWait) && process.mark_write == Write::Halfway);
        if !gives {
            return;
        }
        for session in std::mem::take(&mut process.withheld) {
            let Session { height, content, .. } = session;
            let other = |(who, at, what): &(Member, Height, Content)| {
                (*who, *at) == (member, height) && *what != content
            };
            let touched =
                self.faults.iter().take(state.faults).any(|fault| fault.member() == member);
            if !touched && state.gave.iter().any(other) {
                state.wrong = Some(Wrong::GaveTwice);
            }
            state.gave.insert((member, height, content));
            *state.shares.entry(session).or_default() |= 1 << member;
        }
    }

    /// Notes what is complete. Of that nothing more needs to be known.
    pub fn sign(&self, state: &mut State) {
        let enough = |givers: u8| givers.count_ones() as usize >= self.threshold;
        let mut complete: Vec<(Height, Content)> = Vec::new();
        for (session, givers) in &state.shares {
            let of = (session.height, session.content);
            let added = || {
                let alike =
                    state.shares.iter().filter(|(other, _)| (other.height, other.content) == of);
                alike.fold(0, |all, (_, givers)| all | givers)
            };
            if enough(*givers) || (self.is(Mutation::ApprovalsAddUp) && enough(added())) {
                complete.push(of);
            }
        }
        state.signed.extend(complete);
        let State { shares, signed, places, .. } = state;
        shares.retain(|session, _| !signed.contains(&(session.height, session.content)));
        for process in places.iter_mut().filter_map(|place| place.process.as_mut()) {
            process.withheld.retain(|session| !signed.contains(&(session.height, session.content)));
        }
    }
}
