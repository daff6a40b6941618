//! Process starts and state recovery (invariant I8): requests, answers and adopting the result.
//!
//! A process signs only once its disk is *proven* to be current. The machine's in-memory boot
//! record can prove that, if it has the disk's random *tag*. Otherwise the process takes a higher
//! *incarnation* (an ID that supersedes its earlier ones) and adopts its peers' watermarks. A
//! *slot* indexes a disk and its process. Each [`Mutation`] breaks one rule on purpose.

use std::collections::{BTreeMap, BTreeSet};

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{
    Answer, Incarnation, Mark, Member, Process, RecoveryPhase, RecoveryReport, Slot, State, Write,
};

impl Protocol {
    /// How many peers have to answer.
    fn required_answers(&self) -> usize {
        match self.mutation {
            Some(Mutation::OneAnswerFewer) => self.members - self.threshold,
            Some(Mutation::AllAnswers) => self.members - 1,
            _ => self.members - self.threshold + 1,
        }
    }

    /// The IDs that a new incarnation of a member may draw: one for each position in the order of
    /// the existing incarnations with the same number.
    pub fn ids(&self, state: &State, member: Member, number: u8) -> Vec<u8> {
        let asked = state
            .recovery_requests
            .iter()
            .filter(|(caller, _)| *caller == member)
            .map(|(_, asked)| *asked);
        let copies =
            self.faults.iter().zip(&state.snapshots).filter(|(fault, _)| fault.member() == member);
        let copies = copies.filter_map(|(_, snapshot)| snapshot.as_ref());
        let disks = state
            .places
            .iter()
            .enumerate()
            .filter_map(|(slot, place)| Some((slot, place.disk.as_ref()?)));
        let known = disks.map(|(slot, disk)| {
            if self.member(slot) == member { disk.own } else { disk.incarnations[member] }
        });
        let processes = state.places.iter().filter_map(|place| place.process.as_ref());
        let recorded = processes.map(|process| process.incarnations[member]);
        let all = asked.chain(copies.map(|disk| disk.own)).chain(known).chain(recorded);

        let mut used: Vec<u8> = all
            .filter(|incarnation| incarnation.number == number)
            .map(|incarnation| incarnation.id)
            .collect();
        used.sort_unstable();
        used.dedup();

        let lower = [0].into_iter().chain(used.iter().copied());
        let upper = used.iter().copied().chain([255]);
        lower.zip(upper).map(|(low, high)| low + (high - low).div_ceil(2)).collect()
    }

    pub fn start(&self, state: &mut State, slot: Slot, id: u8) {
        let proven = self.boot_record_proves(state, slot);
        let lock = !self.is_locked(state, slot);
        let place = &mut state.places[slot];
        let Some(disk) = &mut place.disk else { return };

        // A start rewrites the watermark that it has read.
        disk.mark_seq += 1;
        place.process = Some(Process {
            phase: RecoveryPhase::Asking,
            lock,
            mark: if self.has_mutation(Mutation::BeginsAtZero) { None } else { disk.mark },
            mark_write: Write::Done,
            incarnations: disk.incarnations,
            incarnations_write: Write::Done,
            withheld: BTreeSet::new(),
            pending_answers: BTreeSet::new(),
        });

        let number = disk.own.number;
        if proven {
            if self.has_mutation(Mutation::NewLifeIfProven) {
                disk.own = Incarnation { number: number + 1, id };
            }
            self.prove(state, slot);
        } else {
            self.begin_incarnation(state, slot, number, id);
        }
    }

    /// Begins a new incarnation, which is on disk before any peer is asked.
    pub fn begin_incarnation(&self, state: &mut State, slot: Slot, above: u8, id: u8) {
        let Some(disk) = &mut state.places[slot].disk else { return };
        if !self.has_mutation(Mutation::SameIncarnation) {
            disk.own = Incarnation { number: above + 1, id };
        }
        disk.incarnations_seq += 1;
        if !self.has_mutation(Mutation::TagStays) {
            disk.tag = None;
        }

        let own = disk.own;
        if self.has_mutation(Mutation::UnprovenWitness) {
            self.write_boot_record(state, slot, true);
        }
        state.recovery_requests.insert((self.member(slot), own));
    }

    pub fn prove(&self, state: &mut State, slot: Slot) {
        let Some(process) = &mut state.places[slot].process else { return };
        let renew =
            process.phase != RecoveryPhase::Asking || !self.has_mutation(Mutation::TagNotRenewed);
        process.phase = RecoveryPhase::Proven;
        self.write_boot_record(state, slot, renew);
    }

    /// The peer in `slot` handles a state recovery request from incarnation `asked` of `caller`.
    pub fn answer(&self, state: &mut State, slot: Slot, caller: Member, asked: Incarnation) {
        let from = self.member(slot);
        let at_once = self.writes_atomically(state, slot);
        let place = &mut state.places[slot];
        let (Some(process), Some(disk)) = (&mut place.process, &mut place.disk) else { return };
        if process.phase != RecoveryPhase::Proven && self.has_mutation(Mutation::UnprovenSilent) {
            return;
        }

        let own = disk.own;
        let known = process.incarnations[caller];
        let same = |answer: &Answer| {
            let body = answer.body.is_ok_and(|report| report.own == own);
            (answer.to, answer.asked, answer.from, body) == (caller, asked, from, true)
        };
        if self.answers_once && known == asked && state.answers.iter().any(same) {
            return;
        }

        if known > asked && !self.has_mutation(Mutation::LatestCounts) {
            state.answers.insert(Answer { to: caller, asked, from, body: Err(known) });
            return;
        }

        if known != asked {
            process.incarnations[caller] = asked;
            if at_once {
                disk.incarnations = process.incarnations;
                disk.incarnations_seq += 1;
            } else {
                process.incarnations_write = Write::Begun;
            }
        }

        let mark =
            if self.has_mutation(Mutation::AnswersFromDisk) { disk.mark } else { process.mark };
        process.pending_answers.insert((caller, asked, mark));
        if at_once {
            self.update_boot_record(state, slot);
        }
        self.send_answers(state, slot);
    }

    /// Sends the pending answers once all writes are on disk.
    pub fn send_answers(&self, state: &mut State, slot: Slot) {
        let own = self.own_incarnation(state, slot);
        let from = self.member(slot);
        let Some(process) = &mut state.places[slot].process else { return };
        let recorded = process.incarnations_write == Write::Done
            || self.has_mutation(Mutation::VolatileRecord);
        let is_mark_durable = process.mark_write == Write::Done
            || self.has_mutation(Mutation::AnswersBeforeWrites)
            || self.has_mutation(Mutation::AnswersFromDisk);

        if recorded && is_mark_durable {
            for (to, asked, mark) in std::mem::take(&mut process.pending_answers) {
                let report = RecoveryReport { own, mark, incarnations: process.incarnations };
                state.answers.insert(Answer { to, asked, from, body: Ok(report) });
            }
        }
    }

    /// The incarnation numbers above which a state recovery may have to restart.
    pub fn higher_incarnation_numbers(&self, state: &State, slot: Slot) -> BTreeSet<u8> {
        let own = self.own_incarnation(state, slot);
        let member = self.member(slot);
        let own_answers =
            state.answers.iter().filter(|answer| answer.to == member && answer.asked == own);
        let known = own_answers.map(|answer| match answer.body {
            Err(known) => known,
            Ok(report) => report.incarnations[member],
        });
        known.filter(|known| *known > own).map(|known| known.number).collect()
    }

    /// Every sufficient set of answers that may have arrived, with at most one answer from each
    /// peer.
    pub fn sufficient_answer_sets(&self, state: &State, slot: Slot) -> Vec<Vec<Answer>> {
        let own = self.own_incarnation(state, slot);
        let member = self.member(slot);
        let Some(process) = state.process(slot) else { return Vec::new() };

        let mut by_peer: BTreeMap<Member, Vec<Answer>> = BTreeMap::new();
        for answer in
            state.answers.iter().filter(|answer| answer.to == member && answer.asked == own)
        {
            if answer.body.is_ok_and(|report| report.incarnations[member] <= own) {
                by_peer.entry(answer.from).or_default().push(*answer);
            }
        }

        let mut all: Vec<Vec<Answer>> = vec![Vec::new()];
        for answers in by_peer.values() {
            let longer = all.iter().flat_map(|chosen| {
                answers.iter().map(|answer| chosen.iter().copied().chain([*answer]).collect())
            });
            let longer: Vec<Vec<Answer>> = longer.collect();
            all.extend(longer);
        }

        // Each answer raises the count by at most one, so the first sufficient set has exactly the
        // required count.
        all.retain(|chosen| self.counted(process, chosen).len() == self.required_answers());
        all
    }

    /// The reports that count. A report from a superseded incarnation does not.
    fn counted(&self, process: &Process, answers: &[Answer]) -> Vec<RecoveryReport> {
        let report_of = |answer: &Answer| answer.body.ok();
        let counts = |answer: &&Answer| {
            let incarnations =
                answers.iter().filter_map(report_of).map(|other| other.incarnations[answer.from]);
            let highest = incarnations.chain([process.incarnations[answer.from]]).max();
            self.has_mutation(Mutation::SupersededCounts)
                || highest <= report_of(answer).map(|report| report.own)
        };
        answers.iter().filter(counts).filter_map(report_of).collect()
    }

    /// Adopts the highest of the local and the counted watermarks, and the highest incarnation that
    /// any answer reports for each peer.
    pub fn adopt_answers(&self, state: &mut State, slot: Slot, answers: &[Answer]) {
        let at_once = self.writes_atomically(state, slot);
        let member = self.member(slot);
        let place = &mut state.places[slot];
        let (Some(process), Some(disk)) = (&mut place.process, &mut place.disk) else { return };

        let own = process.mark;
        let marks = self.counted(process, answers).into_iter().map(|report| report.mark);
        let mark = if self.has_mutation(Mutation::OwnDiskWins) {
            self.adopt(marks)
                .filter(|reported| Some(reported.height) > own.map(|own| own.height))
                .or(own)
        } else {
            self.adopt(marks.chain([own]))
        };

        let others = (0..self.members).filter(|other| *other != member);
        for other in others.filter(|_| !self.has_mutation(Mutation::LivesNotAdopted)) {
            let reported =
                answers.iter().filter_map(|answer| Some(answer.body.ok()?.incarnations[other]));
            process.incarnations[other] =
                reported.fold(process.incarnations[other], Incarnation::max);
        }

        process.mark = mark;
        process.phase = RecoveryPhase::Adopting;
        if at_once {
            disk.mark = process.mark;
            disk.incarnations = process.incarnations;
            disk.mark_seq += 1;
            disk.incarnations_seq += 1;
            return self.prove(state, slot);
        }

        if process.mark != disk.mark {
            process.mark_write = Write::Begun;
        }
        if process.incarnations != disk.incarnations {
            process.incarnations_write = Write::Begun;
        }
    }

    /// The highest watermark. Its content is unknown if the watermarks at that height disagree.
    fn adopt(&self, marks: impl Iterator<Item = Option<Mark>> + Clone) -> Option<Mark> {
        let highest = marks.clone().flatten().map(|mark| mark.height).max()?;
        let mut holding = marks.flatten().filter(|mark| mark.height == highest);
        let first = holding.next()?;
        let agree =
            holding.all(|mark| mark == first) || self.has_mutation(Mutation::FirstAnswerWins);
        Some(if agree { first } else { Mark { height: highest, content: None } })
    }

    pub fn may_prove(&self, process: &Process) -> bool {
        let written =
            process.mark_write == Write::Done && process.incarnations_write == Write::Done;
        process.phase == RecoveryPhase::Adopting
            && (written || self.has_mutation(Mutation::ProvenBeforeWrites))
    }
}
