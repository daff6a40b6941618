//! State space reduction: makes states equal if they differ only in ways that no longer matter.
//!
//! Members that are subject to the same faults are interchangeable, so they are sorted. Sequence
//! numbers are only compared, so they are counted from the lowest. Messages that no process will
//! read and sessions that can never complete are dropped. A search with a missing condition skips
//! most of this pruning, because the pruning could rely on that condition.

use std::collections::BTreeSet;

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{
    Disk, Incarnation, Incarnations, MAX_MEMBERS, Member, OriginalIds, RecoveryPhase, Session,
    Slot, State,
};

impl Protocol {
    pub fn reduce(&self, state: &mut State) {
        if !self.has_mutation(Mutation::ReusesIncarnation) {
            self.drop_unread_answers(state);
        }
        if self.mutation.is_none() {
            self.drop_obsolete_requests(state);
            self.drop_dead_sessions(state);
        }
        self.drop_unused_boot_records(state);
        self.count_from_lowest(state);
        self.sort_interchangeable(state);
    }

    /// Drops answers that no process is waiting for. Each start asks again, as a new incarnation.
    fn drop_unread_answers(&self, state: &mut State) {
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
    fn drop_obsolete_requests(&self, state: &mut State) {
        let State { recovery_requests, slot_states, snapshots, .. } = state;
        recovery_requests.retain(|(member, asked)| {
            let disks = slot_states.iter().enumerate().filter_map(|(slot, slot_state)| {
                Some((self.member(slot), slot_state.disk.as_ref()?))
            });
            let copies = self.faults.iter().zip(snapshots.iter());
            let copies = copies.filter_map(|(fault, disk)| Some((fault.member(), disk.as_ref()?)));
            let knows = |(owner, disk): (Member, &Disk)| {
                owner == *member || disk.incarnations[*member] >= *asked
            };
            let waits = self.slots_of(*member).any(|slot| {
                let slot_state = &slot_states[slot];
                let asks = slot_state
                    .process
                    .as_ref()
                    .is_some_and(|process| process.phase == RecoveryPhase::Asking);
                asks && slot_state.disk.as_ref().map(|disk| disk.own_incarnation) == Some(*asked)
            });
            waits
                || !disks.chain(copies).filter(|(owner, _)| Some(*owner) != self.offline).all(knows)
        });
    }

    /// Drops sessions in which too few cosigners have released a share or can still do so. A
    /// cosigner cannot if none of its disks has the named incarnation and a watermark that permits
    /// the content. This relies on watermarks never going down.
    fn drop_dead_sessions(&self, state: &mut State) {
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

        let allows = |disk: &Disk, session: &Session| match disk.watermark {
            None => true,
            Some(watermark) if watermark.height != session.height => {
                watermark.height < session.height
            }
            Some(watermark) => watermark.content == Some(session.content),
        };
        let can_release = |session: &Session, member: Member| {
            session.signers[member].is_some_and(|named| {
                held[member]
                    .iter()
                    .any(|disk| disk.own_incarnation == named && allows(disk, session))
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
    fn drop_unused_boot_records(&self, state: &mut State) {
        if self.same_machine {
            return;
        }
        for slot in 0..=self.members {
            let never_dies = state.process(slot).is_some() && !self.may_die(state, slot);
            if !self.kills || never_dies {
                state.boot_records[slot] = None;
                if let Some(disk) = &mut state.slot_states[slot].disk {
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
            let State { slot_states, snapshots, boot_records, .. } = state;
            let disks = slot_states.iter_mut().enumerate().filter(|(slot, _)| slots.contains(slot));
            let disks = disks.filter_map(|(_, slot_state)| slot_state.disk.as_mut());
            let copies = self
                .faults
                .iter()
                .zip(snapshots.iter_mut())
                .filter(|(fault, _)| fault.member() == member);
            let disks = disks.chain(copies.filter_map(|(_, snapshot)| snapshot.as_mut()));

            let mut counted: Vec<(&mut u8, &mut u8)> = Vec::new();
            for disk in disks {
                counted.push((&mut disk.watermark_seq, &mut disk.incarnations_seq));
            }
            let on_machines = boot_records
                .iter_mut()
                .enumerate()
                .filter(|(machine, _)| machines.contains(machine));
            for record in on_machines.filter_map(|(_, record)| record.as_mut()) {
                counted.push((&mut record.watermark_seq, &mut record.incarnations_seq));
            }

            let min_watermark_seq = counted.iter().map(|(seq, _)| **seq).min().unwrap_or(0);
            let min_incarnations_seq = counted.iter().map(|(_, seq)| **seq).min().unwrap_or(0);
            for (watermark_seq, incarnations_seq) in counted {
                *watermark_seq -= min_watermark_seq;
                *incarnations_seq -= min_incarnations_seq;
            }
        }
    }

    /// Whether two members are subject to the same faults.
    fn are_interchangeable(&self, one: Member, other: Member) -> bool {
        let has_own_faults = |member: Member| {
            self.offline == Some(member) || self.faults.iter().any(|fault| fault.member() == member)
        };
        !has_own_faults(one) && !has_own_faults(other) && self.deaths[one] == self.deaths[other]
    }

    fn sort_interchangeable(&self, state: &mut State) {
        let mut order: Vec<Member> = (0..self.members).collect();
        let key = |member: Member| {
            let released_shares = state
                .shares
                .values()
                .filter(|contributors| **contributors & (1 << member) != 0)
                .count();
            let answers = state.answers.iter().filter(|answer| answer.from == member).count();
            (&state.slot_states[member], state.boot_records[member], released_shares, answers)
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

        if order.iter().enumerate().any(|(position, member)| position != *member) {
            *state = self.renumber(state, &order);
        }
    }

    /// Renumbers the members, so that member `order[i]` becomes member `i`.
    fn renumber(&self, state: &State, order: &[Member]) -> State {
        let mut to = [0; MAX_MEMBERS];
        order.iter().enumerate().for_each(|(position, member)| to[*member] = position);

        let permute = |incarnations: &Incarnations| {
            let mut renumbered: Incarnations = *incarnations;
            order
                .iter()
                .enumerate()
                .for_each(|(position, member)| renumbered[position] = incarnations[*member]);
            renumbered
        };
        let session = |session: &Session| {
            let mut signers: [Option<Incarnation>; MAX_MEMBERS] = [None; MAX_MEMBERS];
            order
                .iter()
                .enumerate()
                .for_each(|(position, member)| signers[position] = session.signers[*member]);
            Session { signers, ..*session }
        };
        let mask = |mask: u8| {
            order
                .iter()
                .enumerate()
                .fold(0, |all, (position, member)| all | ((mask >> member) & 1) << position)
        };

        let mut renumbered = state.clone();
        for (position, member) in order.iter().enumerate() {
            renumbered.slot_states[position] = state.slot_states[*member].clone();
            renumbered.boot_records[position] = state.boot_records[*member];
        }

        let slot_states = renumbered.slot_states.iter_mut();
        for slot_state in slot_states {
            if let Some(disk) = &mut slot_state.disk {
                disk.incarnations = permute(&disk.incarnations);
            }
            if let Some(process) = &mut slot_state.process {
                process.incarnations = permute(&process.incarnations);
                process.withheld = process.withheld.iter().map(session).collect();
                process.pending_answers = process
                    .pending_answers
                    .iter()
                    .map(|(caller, asked, watermark)| (to[*caller], *asked, *watermark))
                    .collect();
            }
        }
        renumbered
            .snapshots
            .iter_mut()
            .flatten()
            .for_each(|disk| disk.incarnations = permute(&disk.incarnations));

        renumbered.recovery_requests =
            state.recovery_requests.iter().map(|(caller, asked)| (to[*caller], *asked)).collect();
        let answers = state.answers.iter().map(|answer| {
            let mut answer = *answer;
            (answer.to, answer.from) = (to[answer.to], to[answer.from]);
            if let Ok(report) = &mut answer.body {
                report.incarnations = permute(&report.incarnations);
            }
            answer
        });
        renumbered.answers = answers.collect();

        renumbered.shares = state
            .shares
            .iter()
            .map(|(original, contributors)| (session(original), mask(*contributors)))
            .collect();
        renumbered.released = state
            .released
            .iter()
            .map(|(member, height, content)| (to[*member], *height, *content))
            .collect();

        let OriginalIds(original_ids) = state.original_ids;
        order.iter().enumerate().for_each(|(position, member)| {
            renumbered.original_ids.0[position] = original_ids[*member]
        });
        renumbered
    }
}
