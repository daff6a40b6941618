//! The cluster of the main model, and how its cosigners sign. State recovery is in `recovery`, and
//! the boot record is in `boot_record`.
//!
//! Any cosigner may coordinate at any time, so every possible share request may arrive at any time
//! and any number of times. The model therefore has no coordinators and no request messages. It
//! also omits nonces, which permits more behaviour than the product does.
//!
//! A process releases shares only once it is `Proven`, which means that its disk is known to be
//! current. `has_mutation` is true for the one safety rule that a search has removed.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use crate::mutation::Mutation;
use crate::state::{
    Content, Height, Incarnation, MAX_MEMBERS, Member, Process, RecoveryPhase, Session, Slot,
    State, Violation, Watermark, Write,
};

/// A fault that affects a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// A cosigner's disk is rolled back to a snapshot while its process is dead.
    RollBack(Member),
    /// A snapshot of a cosigner's disk is started as a second process.
    Clone(Member),
}

impl Fault {
    pub const fn member(self) -> Member {
        match self {
            Self::RollBack(member) | Self::Clone(member) => member,
        }
    }
}

/// What must hold in every state from which only faults can happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// All running cosigners are proven, and have signed unless they were asked for different
    /// contents.
    Signs,
    /// Nothing is required, because two processes run as one member.
    NotRequired,
}

/// A cluster, with the faults that may happen to it and their bounds.
#[derive(Clone, Debug)]
pub struct Protocol {
    pub members: usize,
    pub threshold: usize,
    /// Models a whole key or a split BLS key: any t of the cosigners that a session names are
    /// enough.
    pub uses_approvals: bool,
    pub heights: Height,
    pub contents: Content,
    /// How often the process in each slot may die. The clone's slot is last.
    pub deaths: Vec<u8>,
    /// How often processes may die in total.
    pub max_total_deaths: u8,
    /// Processes may be killed while their machine keeps running.
    pub kills: bool,
    /// Machines may reboot.
    pub reboots: bool,
    /// The faults happen in this order. A fault of another member happens only after the state
    /// recovery from the previous fault has finished.
    pub faults: Vec<Fault>,
    /// Lets a fault of another member happen before that state recovery has finished.
    /// docs/limits.md states that the protocol does not tolerate this.
    pub faults_may_overlap: bool,
    /// The clone runs on the original's machine, and finds its boot record.
    pub same_machine: bool,
    /// How often a state recovery may restart above a higher incarnation.
    pub max_recovery_restarts: u8,
    /// Each process answers each request only once. A later answer would report at least as much.
    pub answers_once: bool,
    /// A member that never runs.
    pub offline: Option<Member>,
    pub liveness: Liveness,
    pub mutation: Option<Mutation>,
    /// The deadline of the search.
    pub deadline: Option<Instant>,
    /// Set when the search has ended, so that the deadline does not stop the replay of a trace.
    pub search_ended: Arc<AtomicBool>,
    /// The only property to check, or `None` for all.
    pub only_property: Option<&'static str>,
    /// Set at the first violation, which is the one with the shortest trace.
    pub violation_found: Arc<AtomicBool>,
}

impl Protocol {
    pub fn has_mutation(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// The slot of the clone.
    pub const fn clone_slot(&self) -> Slot {
        self.members
    }

    pub fn cloned(&self) -> Option<Member> {
        self.faults.iter().find_map(|fault| match fault {
            Fault::Clone(member) => Some(*member),
            Fault::RollBack(_) => None,
        })
    }

    pub fn member(&self, slot: Slot) -> Member {
        if slot == self.clone_slot() { self.cloned().unwrap_or(slot) } else { slot }
    }

    /// The machine of a slot, as an index into the boot records.
    pub fn machine(&self, slot: Slot) -> usize {
        if self.same_machine { self.member(slot) } else { slot }
    }

    /// All slots of one member.
    pub fn slots_of(&self, member: Member) -> impl Iterator<Item = Slot> + '_ {
        (0..=self.members).filter(move |slot| self.member(*slot) == member)
    }

    pub fn may_die(&self, state: &State, slot: Slot) -> bool {
        state.slot_states[slot].deaths < self.deaths[slot] && state.deaths < self.max_total_deaths
    }

    /// Whether a write can be one atomic step with the action that causes it.
    ///
    /// Every visible effect waits for the write. Dying before the write ends is therefore the same
    /// as never being asked, and a message that is sent at once may still arrive late. The only
    /// observable moment is between the write to the disk and the write to the boot record. It
    /// matters only if the process is killed then, and its disk is later rolled back.
    pub fn writes_atomically(&self, state: &State, slot: Slot) -> bool {
        let has_disk_fault = self.faults.iter().any(|fault| fault.member() == self.member(slot));
        let may_die_mid_write = self.kills && has_disk_fault && self.may_die(state, slot);
        let waits = !self.mutation.is_some_and(Mutation::is_about_writes);
        waits && !may_die_mid_write
    }

    pub fn own_incarnation(&self, state: &State, slot: Slot) -> Incarnation {
        state.disk(slot).map_or(Incarnation::FIRST, |disk| disk.own_incarnation)
    }

    /// The possible signer sets, as bit masks: exactly t cosigners for FROST, t or more with
    /// approvals.
    fn signer_sets(&self) -> impl Iterator<Item = u8> + '_ {
        (0..1_u8 << self.members).filter(|set| {
            let size = set.count_ones() as usize;
            size == self.threshold || (self.uses_approvals && size > self.threshold)
        })
    }

    /// The incarnations as which a member has released shares, or could still do so.
    fn possible_incarnations(&self, state: &State, member: Member) -> Vec<Incarnation> {
        let disks = self.slots_of(member).filter_map(|slot| state.disk(slot));
        let copies =
            self.faults.iter().zip(&state.snapshots).filter(|(fault, _)| fault.member() == member);
        let disks = disks.chain(copies.filter_map(|(_, snapshot)| snapshot.as_ref()));
        let has_released =
            state.shares.iter().filter(|(_, contributors)| **contributors & (1 << member) != 0);

        let mut all: Vec<Incarnation> = disks
            .map(|disk| disk.own_incarnation)
            .chain(has_released.filter_map(|(session, _)| session.signers[member]))
            .collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Every session for this height and content in which a member could be asked to sign.
    fn sessions(
        &self,
        state: &State,
        member: Member,
        height: Height,
        content: Content,
    ) -> Vec<Session> {
        let incarnations_by_member: Vec<Vec<Incarnation>> =
            (0..self.members).map(|member| self.possible_incarnations(state, member)).collect();

        let mut all = Vec::new();
        for set in self.signer_sets().filter(|set| set & (1 << member) != 0) {
            let mut partial = vec![Session { height, content, signers: [None; MAX_MEMBERS] }];
            for signer in (0..self.members).filter(|signer| set & (1 << signer) != 0) {
                let with = |session: &Session, incarnation: &Incarnation| {
                    let mut session = *session;
                    session.signers[signer] = Some(*incarnation);
                    session
                };
                partial = partial
                    .iter()
                    .flat_map(|session| {
                        incarnations_by_member[signer]
                            .iter()
                            .map(move |incarnation| with(session, incarnation))
                    })
                    .collect();
            }
            all.extend(partial);
        }

        all
    }

    /// The double-sign rule. Returns the new watermark, or `None` for a denial.
    pub fn rule(&self, watermark: Option<Watermark>, request: Watermark) -> Option<Watermark> {
        match watermark {
            _ if self.has_mutation(Mutation::NoDoubleSignRule) => Some(request),
            None => Some(request),
            Some(watermark) if request.height > watermark.height => Some(request),
            Some(watermark) if watermark == request => Some(request),
            Some(_) => None,
        }
    }

    /// Raises the watermark for a request that the rule permits.
    pub fn agree(&self, state: &mut State, slot: Slot, request: Watermark) {
        let is_atomic = self.writes_atomically(state, slot);
        let slot_state = &mut state.slot_states[slot];
        let (Some(process), Some(disk)) = (&mut slot_state.process, &mut slot_state.disk) else {
            return;
        };
        process.watermark = Some(request);

        if is_atomic {
            disk.watermark = process.watermark;
            disk.watermark_seq += 1;
            self.update_boot_record(state, slot);
        } else {
            process.watermark_write = Write::Started;
        }
    }

    /// Whether a process would release a share or approval in this session now.
    fn may_join(
        &self,
        process: &Process,
        member: Member,
        own: Incarnation,
        session: &Session,
    ) -> bool {
        if process.phase != RecoveryPhase::Proven
            && !self.has_mutation(Mutation::SignsDuringRecovery)
        {
            return false;
        }

        session.signers.iter().enumerate().all(|(signer, incarnation)| match incarnation {
            None => true,
            Some(named) if signer == member => {
                self.has_mutation(Mutation::IgnoresOwnIncarnation) || *named == own
            }
            Some(named) => {
                self.has_mutation(Mutation::IgnoresPeerIncarnations)
                    || *named >= process.incarnations[signer]
            }
        })
    }

    /// Releases every share and approval that each cosigner would release for its watermark.
    /// Releasing one changes nothing else, so releasing all at once loses no behaviour and merges
    /// many states.
    pub fn release_all(&self, state: &mut State) {
        for slot in 0..=self.members {
            let Some(process) = state.process(slot) else { continue };
            let Some(Watermark { height, content: Some(content) }) = process.watermark else {
                continue;
            };
            let member = self.member(slot);
            let own = self.own_incarnation(state, slot);

            let is_released = |session: &Session| {
                state.shares.get(session).is_some_and(|by| by & (1 << member) != 0)
            };
            let mut sessions = self.sessions(state, member, height, content);
            sessions.retain(|session| {
                !is_released(session) && self.may_join(process, member, own, session)
            });

            if let Some(process) = &mut state.slot_states[slot].process {
                process.withheld.extend(sessions);
            }
            self.release(state, slot);
        }
    }

    /// Releases the shares that were waiting for the watermark write, if it has finished.
    pub fn release(&self, state: &mut State, slot: Slot) {
        let member = self.member(slot);
        let Some(process) = &mut state.slot_states[slot].process else { return };
        let may_release = process.watermark_write == Write::Done
            || self.has_mutation(Mutation::ReleasesBeforeWrite)
            || (self.has_mutation(Mutation::ReleasesBeforeBootRecordWrite)
                && process.watermark_write == Write::Halfway);
        if !may_release {
            return;
        }

        for session in std::mem::take(&mut process.withheld) {
            let Session { height, content, .. } = session;
            let other = |(signer, other_height, other_content): &(Member, Height, Content)| {
                (*signer, *other_height) == (member, height) && *other_content != content
            };
            let has_disk_fault =
                self.faults.iter().take(state.faults).any(|fault| fault.member() == member);
            if !has_disk_fault && state.released.iter().any(other) {
                state.violation = Some(Violation::ConflictingShares);
            }

            state.released.insert((member, height, content));
            *state.shares.entry(session).or_default() |= 1 << member;
        }
    }

    /// Records the signatures of complete sessions, and drops the sessions that they make
    /// irrelevant.
    pub fn sign(&self, state: &mut State) {
        let enough = |contributors: u8| contributors.count_ones() as usize >= self.threshold;
        let mut complete: Vec<(Height, Content)> = Vec::new();
        for (session, contributors) in &state.shares {
            let subject = (session.height, session.content);
            let added = || {
                let alike = state
                    .shares
                    .iter()
                    .filter(|(other, _)| (other.height, other.content) == subject);
                alike.fold(0, |all, (_, contributors)| all | contributors)
            };
            if enough(*contributors)
                || (self.has_mutation(Mutation::CombinesApprovalSessions) && enough(added()))
            {
                complete.push(subject);
            }
        }

        state.signed.extend(complete);
        let State { shares, signed, slot_states, .. } = state;
        shares.retain(|session, _| !signed.contains(&(session.height, session.content)));
        for process in slot_states.iter_mut().filter_map(|slot_state| slot_state.process.as_mut()) {
            process.withheld.retain(|session| !signed.contains(&(session.height, session.content)));
        }
    }
}
