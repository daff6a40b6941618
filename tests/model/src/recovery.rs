//! Process starts and state recovery (invariant I8): requests, answers and adopting the result.
//!
//! A process signs only once its disk is proven to be current. The machine's boot record can prove
//! that. Otherwise the process takes a higher incarnation, and adopts its peers' watermarks.

use std::collections::{BTreeMap, BTreeSet};

use crate::mutation::Mutation;
use crate::protocol::Protocol;
use crate::state::{
    Answer, Incarnation, Member, Process, RecoveryPhase, RecoveryReport, Slot, State, Watermark,
    Write,
};

impl Protocol {
    /// How many peers have to answer.
    fn required_answers(&self) -> usize {
        match self.mutation {
            Some(Mutation::RecoveryQuorumTooSmall) => self.members - self.threshold,
            Some(Mutation::RecoveryNeedsAllPeers) => self.members - 1,
            _ => self.members - self.threshold + 1,
        }
    }

    /// The IDs that a new incarnation of a member may draw. Real IDs are random, and only their
    /// order among incarnations with the same number matters. This therefore returns one ID for
    /// each gap: below, between and above the existing ones.
    pub fn new_incarnation_ids(&self, state: &State, member: Member, number: u8) -> Vec<u8> {
        let asked = state
            .recovery_requests
            .iter()
            .filter(|(caller, _)| *caller == member)
            .map(|(_, asked)| *asked);
        let copies =
            self.faults.iter().zip(&state.snapshots).filter(|(fault, _)| fault.member() == member);
        let copies = copies.filter_map(|(_, snapshot)| snapshot.as_ref());
        let disks = state
            .slot_states
            .iter()
            .enumerate()
            .filter_map(|(slot, slot_state)| Some((slot, slot_state.disk.as_ref()?)));
        let known = disks.map(|(slot, disk)| {
            if self.member(slot) == member {
                disk.own_incarnation
            } else {
                disk.incarnations[member]
            }
        });
        let processes =
            state.slot_states.iter().filter_map(|slot_state| slot_state.process.as_ref());
        let recorded = processes.map(|process| process.incarnations[member]);
        let all = asked.chain(copies.map(|disk| disk.own_incarnation)).chain(known).chain(recorded);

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
        let has_lock = !self.is_locked(state, slot);
        let slot_state = &mut state.slot_states[slot];
        let Some(disk) = &mut slot_state.disk else { return };

        // A start rewrites the watermark that it has read.
        disk.watermark_seq += 1;
        slot_state.process = Some(Process {
            phase: RecoveryPhase::Asking,
            has_lock,
            watermark: if self.has_mutation(Mutation::StartsWithoutWatermark) {
                None
            } else {
                disk.watermark
            },
            watermark_write: Write::Done,
            incarnations: disk.incarnations,
            incarnations_write: Write::Done,
            withheld: BTreeSet::new(),
            pending_answers: BTreeSet::new(),
        });

        let number = disk.own_incarnation.number;
        if proven {
            if self.has_mutation(Mutation::NewIncarnationWithoutRecovery) {
                disk.own_incarnation = Incarnation { number: number + 1, id };
            }
            self.prove(state, slot);
        } else {
            self.begin_incarnation(state, slot, number, id);
        }
    }

    /// Begins a new incarnation, which is on disk before any peer is asked.
    pub fn begin_incarnation(&self, state: &mut State, slot: Slot, above: u8, id: u8) {
        let Some(disk) = &mut state.slot_states[slot].disk else { return };
        if !self.has_mutation(Mutation::ReusesIncarnation) {
            disk.own_incarnation = Incarnation { number: above + 1, id };
        }
        disk.incarnations_seq += 1;
        if !self.has_mutation(Mutation::TagNotCleared) {
            disk.tag = None;
        }

        let own = disk.own_incarnation;
        if self.has_mutation(Mutation::BootRecordDuringRecovery) {
            self.write_boot_record(state, slot, true);
        }
        state.recovery_requests.insert((self.member(slot), own));
    }

    pub fn prove(&self, state: &mut State, slot: Slot) {
        let Some(process) = &mut state.slot_states[slot].process else { return };
        let renew =
            process.phase != RecoveryPhase::Asking || !self.has_mutation(Mutation::TagNotRenewed);
        process.phase = RecoveryPhase::Proven;
        self.write_boot_record(state, slot, renew);
    }

    /// The peer in `slot` handles a state recovery request from incarnation `asked` of `caller`.
    pub fn answer(&self, state: &mut State, slot: Slot, caller: Member, asked: Incarnation) {
        let from = self.member(slot);
        let is_atomic = self.writes_atomically(state, slot);
        let slot_state = &mut state.slot_states[slot];
        let (Some(process), Some(disk)) = (&mut slot_state.process, &mut slot_state.disk) else {
            return;
        };
        if process.phase != RecoveryPhase::Proven
            && self.has_mutation(Mutation::NoAnswerDuringRecovery)
        {
            return;
        }

        let own = disk.own_incarnation;
        let known = process.incarnations[caller];
        let same = |answer: &Answer| {
            let body = answer.body.is_ok_and(|report| report.own_incarnation == own);
            (answer.to, answer.asked, answer.from, body) == (caller, asked, from, true)
        };
        if self.answers_once && known == asked && state.answers.iter().any(same) {
            return;
        }

        if known > asked && !self.has_mutation(Mutation::AcceptsLowerIncarnation) {
            state.answers.insert(Answer { to: caller, asked, from, body: Err(known) });
            return;
        }

        if known != asked {
            process.incarnations[caller] = asked;
            if is_atomic {
                disk.incarnations = process.incarnations;
                disk.incarnations_seq += 1;
            } else {
                process.incarnations_write = Write::Started;
            }
        }

        let watermark = if self.has_mutation(Mutation::AnswerOmitsPendingWrite) {
            disk.watermark
        } else {
            process.watermark
        };
        process.pending_answers.insert((caller, asked, watermark));
        if is_atomic {
            self.update_boot_record(state, slot);
        }
        self.send_answers(state, slot);
    }

    /// Sends the pending answers once all writes are on disk.
    pub fn send_answers(&self, state: &mut State, slot: Slot) {
        let own = self.own_incarnation(state, slot);
        let from = self.member(slot);
        let Some(process) = &mut state.slot_states[slot].process else { return };
        let recorded = process.incarnations_write == Write::Done
            || self.has_mutation(Mutation::AnswersBeforeIncarnationWrite);
        let is_watermark_durable = process.watermark_write == Write::Done
            || self.has_mutation(Mutation::AnswersBeforeWatermarkWrite)
            || self.has_mutation(Mutation::AnswerOmitsPendingWrite);

        if recorded && is_watermark_durable {
            for (to, asked, watermark) in std::mem::take(&mut process.pending_answers) {
                let report = RecoveryReport {
                    own_incarnation: own,
                    watermark,
                    incarnations: process.incarnations,
                };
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
            self.has_mutation(Mutation::CountsSupersededAnswer)
                || highest <= report_of(answer).map(|report| report.own_incarnation)
        };
        answers.iter().filter(counts).filter_map(report_of).collect()
    }

    /// Adopts the highest of the local and the counted watermarks, and the highest incarnation that
    /// any answer reports for each peer.
    pub fn adopt_answers(&self, state: &mut State, slot: Slot, answers: &[Answer]) {
        let is_atomic = self.writes_atomically(state, slot);
        let member = self.member(slot);
        let slot_state = &mut state.slot_states[slot];
        let (Some(process), Some(disk)) = (&mut slot_state.process, &mut slot_state.disk) else {
            return;
        };

        let own = process.watermark;
        let watermarks = self.counted(process, answers).into_iter().map(|report| report.watermark);
        let watermark = if self.has_mutation(Mutation::LocalWatermarkWinsTies) {
            self.adopt(watermarks)
                .filter(|reported| Some(reported.height) > own.map(|own| own.height))
                .or(own)
        } else {
            self.adopt(watermarks.chain([own]))
        };

        let others = (0..self.members).filter(|other| *other != member);
        for other in others.filter(|_| !self.has_mutation(Mutation::IncarnationsNotAdopted)) {
            let reported =
                answers.iter().filter_map(|answer| Some(answer.body.ok()?.incarnations[other]));
            process.incarnations[other] =
                reported.fold(process.incarnations[other], Incarnation::max);
        }

        process.watermark = watermark;
        process.phase = RecoveryPhase::Adopting;
        if is_atomic {
            disk.watermark = process.watermark;
            disk.incarnations = process.incarnations;
            disk.watermark_seq += 1;
            disk.incarnations_seq += 1;
            return self.prove(state, slot);
        }

        if process.watermark != disk.watermark {
            process.watermark_write = Write::Started;
        }
        if process.incarnations != disk.incarnations {
            process.incarnations_write = Write::Started;
        }
    }

    /// The highest watermark. Its content is unknown if the watermarks at that height disagree.
    fn adopt(
        &self,
        watermarks: impl Iterator<Item = Option<Watermark>> + Clone,
    ) -> Option<Watermark> {
        let highest = watermarks.clone().flatten().map(|watermark| watermark.height).max()?;
        let mut holding = watermarks.flatten().filter(|watermark| watermark.height == highest);
        let first = holding.next()?;
        let agree = holding.all(|watermark| watermark == first)
            || self.has_mutation(Mutation::FirstAnswerWins);
        Some(if agree { first } else { Watermark { height: highest, content: None } })
    }

    pub fn may_prove(&self, process: &Process) -> bool {
        let written =
            process.watermark_write == Write::Done && process.incarnations_write == Write::Done;
        process.phase == RecoveryPhase::Adopting
            && (written || self.has_mutation(Mutation::RecoveryEndsBeforeWrite))
    }
}
