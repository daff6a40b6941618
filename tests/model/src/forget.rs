//! State space reduction: makes states equal if they differ only in ways that no longer matter.
//!
//! Members that are subject to the same faults are interchangeable, so they are sorted. Sequence
//! numbers are only compared, so they are counted from the lowest. Messages that no process will
//! read and sessions that can never complete are dropped. A search with a missing condition skips
//! most of this pruning, because the pruning could rely on that condition.
//!
//! A *slot* indexes a disk and its process, a *content* is the block voted for, and an
//! *incarnation* is the ID that a cosigner raises for each state recovery. A disk's *tag* ties it
//! to its machine's boot record, which lets a restart skip state recovery.

use std::collections::BTreeSet;

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{
    Disk, Incarnation, Incarnations, MAX_MEMBERS, Member, Names, RecoveryPhase, Session, Slot,
    State,
};

impl Protocol {
    pub fn forget(&self, state: &mut State) {
        if !self.has_mutation(Mutation::SameIncarnation) {
            self.forget_answers(state);
        }
        if self.mutation.is_none() {
            self.forget_questions(state);
            self.forget_sessions(state);
        }
        self.forget_boot_records(state);
        self.count_from_lowest(state);
        self.sort_interchangeable(state);
    }

    /// Drops answers that no process is waiting for. Each start asks again, as a new incarnation.
    fn forget_answers(&self, state: &mut State) {
        let asks = |slot: &Slot| {
            state.process(*slot).is_some_and(|process| process.phase == RecoveryPhase::Asking)
        };
        let listening = (0..=self.members)
            .filter(asks)
            .map(|slot| (self.member(slot), self.own_incarnation(state, slot)));
        let listening: BTreeSet<_> = listening.collect();
        state.answers.retain(|answer| listening.contains(&(answer.to, answer.asked)));
    }

    /// Drops requests that no process is waiting on, once every peer has recorded that incarnation
    /// or a higher one.
    fn forget_questions(&self, state: &mut State) {
        let State { recovery_requests, places, snapshots, .. } = state;
        recovery_requests.retain(|(member, asked)| {
            let disks = places
                .iter()
                .enumerate()
                .filter_map(|(slot, place)| Some((self.member(slot), place.disk.as_ref()?)));
            let copies = self.faults.iter().zip(snapshots.iter());
            let copies = copies.filter_map(|(fault, disk)| Some((fault.member(), disk.as_ref()?)));
            let knows = |(owner, disk): (Member, &Disk)| {
                owner == *member || disk.incarnations[*member] >= *asked
            };
            let waits = self.slots_of(*member).any(|slot| {
                let place = &places[slot];
                let asks = place
                    .process
                    .as_ref()
                    .is_some_and(|process| process.phase == RecoveryPhase::Asking);
                asks && place.disk.as_ref().map(|disk| disk.own) == Some(*asked)
            });
            waits
                || !disks.chain(copies).filter(|(owner, _)| Some(*owner) != self.offline).all(knows)
        });
    }

    /// Drops sessions in which too few cosigners have released a share or can still do so. A
    /// cosigner cannot if none of its disks has the named incarnation and a watermark that permits
    /// the content. This relies on watermarks never going down.
    fn forget_sessions(&self, state: &mut State) {
        let held: Vec<Vec<Disk>> = (0..self.members)
            .map(|member| {
                let disks = self.slots_of(member).filter_map(|slot| state.disk(slot).cloned());
                let copies = self
                    .faults
                    .iter()
                    .zip(&state.snapshots)
                    .filter(|(fault, _)| fault.member() == member);
                disks.chain(copies.filter_map(|(_, snapshot)| snapshot.clone())).collect()
            })
            .collect();

        let allows = |disk: &Disk, session: &Session| match disk.mark {
            None => true,
            Some(mark) if mark.height != session.height => mark.height < session.height,
            Some(mark) => mark.content == Some(session.content),
        };
        let can_release = |session: &Session, member: Member| {
            session.signers[member].is_some_and(|named| {
                held[member].iter().any(|disk| disk.own == named && allows(disk, session))
            })
        };

        let threshold = self.threshold;
        state.shares.retain(|session, contributors| {
            let possible = (0..MAX_MEMBERS).filter(|member| {
                *contributors & (1 << member) != 0
                    || (*member < held.len() && can_release(session, *member))
            });
            possible.count() >= threshold
        });
    }

    /// Drops boot records that no start will read: the process cannot die again, or dies only in a
    /// reboot.
    fn forget_boot_records(&self, state: &mut State) {
        if self.same_machine {
            return;
        }
        for slot in 0..=self.members {
            let lasts = state.process(slot).is_some() && !self.may_die(state, slot);
            if !self.kills || lasts {
                state.boot_records[slot] = None;
                if let Some(disk) = &mut state.places[slot].disk {
                    disk.tag = None;
                }
            }
        }

        if !self.kills {
            state.snapshots.iter_mut().flatten().for_each(|disk| disk.tag = None);
        }
    }

    /// Counts sequence numbers from the lowest. They are only ever compared, for one member and
    /// file.
    fn count_from_lowest(&self, state: &mut State) {
        for member in 0..self.members {
            let machines: BTreeSet<usize> =
                self.slots_of(member).map(|slot| self.machine(slot)).collect();
            let slots: Vec<Slot> = self.slots_of(member).collect();
            let State { places, snapshots, boot_records, .. } = state;
            let disks = places.iter_mut().enumerate().filter(|(slot, _)| slots.contains(slot));
            let disks = disks.filter_map(|(_, place)| place.disk.as_mut());
            let copies = self
                .faults
                .iter()
                .zip(snapshots.iter_mut())
                .filter(|(fault, _)| fault.member() == member);
            let disks = disks.chain(copies.filter_map(|(_, snapshot)| snapshot.as_mut()));

            let mut counted: Vec<(&mut u8, &mut u8)> = Vec::new();
            for disk in disks {
                counted.push((&mut disk.mark_seq, &mut disk.incarnations_seq));
            }
            let on_machines = boot_records
                .iter_mut()
                .enumerate()
                .filter(|(machine, _)| machines.contains(machine));
            for record in on_machines.filter_map(|(_, record)| record.as_mut()) {
                counted.push((&mut record.mark_seq, &mut record.incarnations_seq));
            }

            let min_mark_seq = counted.iter().map(|(seq, _)| **seq).min().unwrap_or(0);
            let min_incarnations_seq = counted.iter().map(|(_, seq)| **seq).min().unwrap_or(0);
            for (mark_seq, incarnations_seq) in counted {
                *mark_seq -= min_mark_seq;
                *incarnations_seq -= min_incarnations_seq;
            }
        }
    }

    /// Whether two members are subject to the same faults.
    fn are_interchangeable(&self, one: Member, other: Member) -> bool {
        let special = |member: Member| {
            self.offline == Some(member) || self.faults.iter().any(|fault| fault.member() == member)
        };
        !special(one) && !special(other) && self.deaths[one] == self.deaths[other]
    }

    fn sort_interchangeable(&self, state: &mut State) {
        let mut order: Vec<Member> = (0..self.members).collect();
        let key = |member: Member| {
            let gives = state
                .shares
                .values()
                .filter(|contributors| **contributors & (1 << member) != 0)
                .count();
            let answers = state.answers.iter().filter(|answer| answer.from == member).count();
            (&state.places[member], state.boot_records[member], gives, answers)
        };

        for last in 1..order.len() {
            let mut at = last;
            // Members that are not interchangeable keep their positions.
            while at > 0
                && self.are_interchangeable(order[at - 1], order[at])
                && key(order[at - 1]) > key(order[at])
            {
                order.swap(at - 1, at);
                at -= 1;
            }
        }

        if order.iter().enumerate().any(|(place, member)| place != *member) {
            *state = self.rename(state, &order);
        }
    }

    /// Renumbers the members, so that member `order[i]` becomes member `i`.
    fn rename(&self, state: &State, order: &[Member]) -> State {
        let mut to = [0; MAX_MEMBERS];
        order.iter().enumerate().for_each(|(place, member)| to[*member] = place);

        let permute = |incarnations: &Incarnations| {
            let mut renamed: Incarnations = *incarnations;
            order
                .iter()
                .enumerate()
                .for_each(|(place, member)| renamed[place] = incarnations[*member]);
            renamed
        };
        let session = |session: &Session| {
            let mut signers: [Option<Incarnation>; MAX_MEMBERS] = [None; MAX_MEMBERS];
            order
                .iter()
                .enumerate()
                .for_each(|(place, member)| signers[place] = session.signers[*member]);
            Session { signers, ..*session }
        };
        let mask = |mask: u8| {
            order
                .iter()
                .enumerate()
                .fold(0, |all, (place, member)| all | ((mask >> member) & 1) << place)
        };

        let mut renamed = state.clone();
        for (place, member) in order.iter().enumerate() {
            renamed.places[place] = state.places[*member].clone();
            renamed.boot_records[place] = state.boot_records[*member];
        }

        let places = renamed.places.iter_mut();
        for place in places {
            if let Some(disk) = &mut place.disk {
                disk.incarnations = permute(&disk.incarnations);
            }
            if let Some(process) = &mut place.process {
                process.incarnations = permute(&process.incarnations);
                process.withheld = process.withheld.iter().map(session).collect();
                process.pending_answers = process
                    .pending_answers
                    .iter()
                    .map(|(caller, asked, mark)| (to[*caller], *asked, *mark))
                    .collect();
            }
        }
        renamed
            .snapshots
            .iter_mut()
            .flatten()
            .for_each(|disk| disk.incarnations = permute(&disk.incarnations));

        renamed.recovery_requests =
            state.recovery_requests.iter().map(|(caller, asked)| (to[*caller], *asked)).collect();
        let answers = state.answers.iter().map(|answer| {
            let mut answer = *answer;
            (answer.to, answer.from) = (to[answer.to], to[answer.from]);
            if let Ok(report) = &mut answer.body {
                report.incarnations = permute(&report.incarnations);
            }
            answer
        });
        renamed.answers = answers.collect();

        renamed.shares = state
            .shares
            .iter()
            .map(|(original, contributors)| (session(original), mask(*contributors)))
            .collect();
        renamed.released = state
            .released
            .iter()
            .map(|(member, height, content)| (to[*member], *height, *content))
            .collect();

        let Names(names) = state.names;
        order
            .iter()
            .enumerate()
            .for_each(|(place, member)| renamed.names.0[place] = names[*member]);
        renamed
    }
}
