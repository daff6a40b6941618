//! The steps and properties of the model of planned stops.
//!
//! One cosigner stops with a stop record, and resumes once the confirmers that it names have
//! answered. The model follows a single height, round and step, which must never be signed twice.
//! `Peers` is a bit mask, and a peer `is_proven` if it has no state recovery pending.

use stateright::{Model, Property};

use super::{
    Condition, Disk, Disturbance, Machine, Peer, Peers, PlannedStop, Process, Recovery, State,
    Step, StopRecord, Watermark,
};

pub(super) const RESTART_WAITS_FOR_PEER: &str = "a restart waits for a peer";

pub(super) fn members(peers: Peers) -> impl Iterator<Item = usize> {
    (0..8).filter(move |peer| peers & 1 << peer != 0)
}

fn size(peers: Peers) -> usize {
    peers.count_ones() as usize
}

fn subsets(of: Peers, count: usize) -> impl Iterator<Item = Peers> {
    (0..=of).filter(move |set| set & !of == 0 && size(*set) == count)
}

impl Watermark {
    const fn merge(self, other: Self) -> Self {
        Self {
            has_signed: self.has_signed || other.has_signed,
            is_limited: self.is_limited || other.is_limited,
        }
    }
}

impl Peer {
    fn record(&mut self, incarnation: u8, model: &PlannedStop) {
        if incarnation > self.recorded {
            let knows = self.is_proven || !model.enforces(Condition::ConfirmerDiskIsCurrent);
            self.predecessor = if knows { self.recorded } else { 0 };
            self.recorded = incarnation;
        }
    }
}

impl State {
    /// Clears what can no longer matter, so that states that differ only in it are merged.
    fn normalize(&mut self, model: &PlannedStop) {
        self.image.take_if(|_| self.disk_faults == model.disk_faults);
        self.promised.take_if(|_| self.disk_faults > 0);
        if model.enforces(Condition::ProofEndsWithBootRecord) {
            let rebooted = self.machines.iter_mut().flatten().filter(|it| !it.has_boot_record);
            let disks = rebooted.map(|machine| &mut machine.disk).chain(&mut self.image);
            disks.filter_map(|disk| disk.stop.as_mut()).for_each(|stop| stop.is_unbroken = false);
        }

        // Bit masks of the incarnations that have or may get a stop record, and of those that wait.
        let (mut stopped, mut waiting) = (0_u8, 0_u8);
        for disk in self.machines().map(|(_, machine)| machine.disk).chain(self.image) {
            stopped |= 1 << disk.incarnation | disk.stop.map_or(0, |stop| 1 << stop.incarnation);
            waiting |= u8::from(disk.stop.is_some()) << disk.incarnation;
        }
        for (_, machine) in self.machines() {
            if let Process::Recovering(Recovery { stop: Some(stop), .. }) = machine.process {
                stopped |= 1 << stop.incarnation;
            }
        }
        for peer in &mut self.peers {
            if stopped & 1 << peer.predecessor == 0 || waiting & 1 << peer.recorded == 0 {
                peer.predecessor = 0;
            }
            if stopped & 1 << peer.seen_running == 0 {
                peer.seen_running = 0;
            }
        }
    }

    fn machines(&self) -> impl Iterator<Item = (usize, Machine)> + '_ {
        self.machines.iter().enumerate().filter_map(|(at, machine)| Some((at, (*machine)?)))
    }

    /// Ends the processes of these peers, which forget what they have seen.
    fn restart(&mut self, peers: Peers) {
        members(peers).for_each(|peer| self.peers[peer].seen_running = 0);
    }
}

impl PlannedStop {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    const fn all(&self) -> Peers {
        (1 << self.peers) - 1
    }

    /// Whether the case has this disturbance, and it concerns this peer, which is always peer 0.
    fn is_affected_peer(&self, peer: usize, disturbance: Disturbance) -> bool {
        peer == 0 && self.disturbance == Some(disturbance)
    }

    fn may_happen(&self, state: &State, disturbance: Disturbance) -> bool {
        self.disturbance == Some(disturbance) && !state.was_disturbed
    }

    /// The signing sets that would sign a new content at the modelled height, round and step. Each
    /// is a machine of the stopping cosigner, if one takes part, and a set of peers.
    fn willing_sets(&self, state: &State) -> Vec<(Option<usize>, Peers)> {
        let is_willing = |at: usize, peers: Peers, incarnation: u8| {
            let peer = state.peers[at];
            let is_free = peer.is_proven && peer.watermark == Watermark::default();
            self.is_affected_peer(at, Disturbance::Malicious)
                || (is_free && peer.peers == peers && peer.recorded <= incarnation)
        };

        let mut sets = Vec::new();
        for (at, Machine { disk, process, .. }) in state.machines() {
            if process == Process::Signing && disk.watermark == Watermark::default() {
                let agrees = |peer| is_willing(peer, disk.peers, disk.incarnation);
                let found = subsets(disk.peers, self.threshold - 1);
                sets.extend(
                    found.filter(|set| members(*set).all(agrees)).map(|set| (Some(at), set)),
                );
            }
        }
        for set in subsets(self.all(), self.threshold) {
            let peers = state.peers[set.trailing_zeros() as usize].peers;
            if members(set).all(|peer| is_willing(peer, peers, u8::MAX)) {
                sets.push((None, set));
            }
        }
        sets
    }

    fn confirmers_needed(&self, peers: Peers) -> usize {
        if self.enforces(Condition::HalfOfPeersConfirm) { size(peers).div_ceil(2) } else { 1 }
    }

    /// Whether the stop record lets this recovery finish: all its confirmers have confirmed it with
    /// a matching member list. After a reboot, a reported limit that the disk lacks prevents that.
    fn is_confirmed(&self, disk: Disk, recovery: Recovery) -> bool {
        let is_new_limit = recovery.reported.is_limited && !disk.watermark.is_limited;
        if is_new_limit
            && !recovery.has_boot_record
            && self.enforces(Condition::NoResumeWithNewLimit)
        {
            return false;
        }

        let confirmed = recovery.confirmed & recovery.agreed;
        recovery.stop.is_some_and(|stop| {
            if self.enforces(Condition::NamesConfirmers) {
                stop.confirmers & !confirmed == 0
            } else {
                size(confirmed) >= self.confirmers_needed(disk.peers)
            }
        })
    }

    /// The confirmers may be chosen some time before the stop, so their present state is ignored.
    fn stop_steps(&self, at: usize, disk: Disk, steps: &mut Vec<Step>) {
        // With an even number of members, any peers that can sign are also enough for a recovery.
        if size(disk.peers).is_multiple_of(2) {
            let sets = subsets(disk.peers, self.confirmers_needed(disk.peers));
            steps.extend(sets.map(|set| Step::Stop(at, set)));
        }
    }

    fn machine_steps(&self, state: &State, at: usize, machine: Machine, steps: &mut Vec<Step>) {
        let Machine { disk, process, .. } = machine;
        let unused = (disk.incarnation + 1..=self.incarnations)
            .filter(|number| state.incarnations & 1 << number == 0);

        match process {
            Process::Stopped => {
                steps.push(Step::Reboot(at));
                steps.extend(unused.clone().map(|number| Step::Start(at, number)));
                steps.push(Step::Start(at, disk.incarnation));
                if self.may_happen(state, Disturbance::TrustDisk) && state.disk_faults == 0 {
                    steps.extend(unused.map(|number| Step::TrustDisk(at, number)));
                }
            }
            Process::Recovering(recovery) => {
                steps.extend([Step::Crash(at), Step::Prove(at)]);
                let unanswered = members(disk.peers & !recovery.answered);
                steps.extend(unanswered.map(|peer| Step::Answer(at, peer)));
                if !self.enforces(Condition::NoStopRecordDuringRecovery) {
                    self.stop_steps(at, disk, steps);
                }
            }
            Process::Signing => {
                steps.push(Step::Crash(at));
                self.stop_steps(at, disk, steps);
                if self.may_happen(state, Disturbance::Removal) {
                    steps.extend(members(disk.peers).map(|peer| Step::Remove(at, peer)));
                }
            }
        }
    }

    fn disturbance_steps(&self, state: &State, steps: &mut Vec<Step>) {
        if self.may_happen(state, Disturbance::PeerRestart) {
            steps.extend((0..self.peers).map(Step::RestartPeer));
        }
        if self.may_happen(state, Disturbance::PeerRestore) && !state.is_faulty {
            steps.extend((0..self.peers).map(Step::RestorePeer));
        }
        for peer in (0..self.peers).filter(|peer| !state.peers[*peer].is_proven) {
            steps.extend(state.machines().map(|(at, _)| Step::RecoverPeer(at, peer)));
        }

        if self.may_happen(state, Disturbance::Limit) && !state.is_step_used && !state.is_faulty {
            // n − t + 1 cosigners block every signing set, and n is `peers + 1`.
            let enough = self.peers + 2 - self.threshold;
            steps.extend(subsets(self.all(), enough).map(|set| Step::Limit(None, set)));
            steps.extend(subsets(self.all(), enough - 1).map(|set| Step::Limit(Some(0), set)));
        }
    }

    /// Starts a process. The boot record lets it sign at once, unless the disk has a stop record.
    /// Otherwise it begins state recovery as incarnation `number`, or continues one that was
    /// waiting for its confirmers.
    fn start(&self, state: &mut State, machine: &mut Machine, number: u8) -> Option<()> {
        let Machine { disk, has_boot_record, .. } = *machine;
        let was_waiting = disk.stop.is_some_and(|stop| stop.incarnation != disk.incarnation);
        let has_ended = disk.stop.is_some() && self.enforces(Condition::StopEndsIncarnation);
        if has_boot_record && !has_ended && !was_waiting {
            machine.disk.stop = None;
            state.promised = None;
            machine.process = Process::Signing;
            return Some(());
        }

        let continues = was_waiting
            && (has_boot_record || !self.enforces(Condition::ContinuesOnlyWithBootRecord));
        if continues != (number == disk.incarnation) {
            return None;
        }

        let applies = |stop: &StopRecord| {
            stop.watermark == disk.watermark
                || has_boot_record
                || !self.enforces(Condition::WatermarksUnchanged)
        };
        let stop = disk.stop.filter(applies).map(|stop| {
            let is_unbroken = if has_boot_record {
                stop.is_unbroken || !self.enforces(Condition::WaitingProvesNoDisk)
            } else {
                stop.is_unbroken
                    && was_waiting
                    && !self.enforces(Condition::ProofEndsWithBootRecord)
            };
            StopRecord { is_unbroken, watermark: disk.watermark, ..stop }
        });
        let has_boot_record = stop.is_some_and(|stop| stop.is_unbroken);
        let kept = stop.filter(|_| self.enforces(Condition::KeepsRecordWhileWaiting));

        state.incarnations |= 1 << number;
        *machine = Machine {
            disk: Disk { incarnation: number, stop: kept, ..disk },
            has_boot_record: kept.is_some(),
            process: Process::Recovering(Recovery { stop, has_boot_record, ..Recovery::default() }),
            ..*machine
        };
        Some(())
    }

    fn answer(&self, state: &mut State, machine: &mut Machine, from: usize) -> Option<()> {
        let Process::Recovering(recovery) = &mut machine.process else { return None };
        let peer = &mut state.peers[from];
        if peer.recorded > machine.disk.incarnation {
            return None;
        }

        peer.record(machine.disk.incarnation, self);
        let confirms = recovery.stop.is_some_and(|stop| {
            let is_next = peer.predecessor == stop.incarnation;
            let was_running = peer.seen_running == stop.incarnation || recovery.has_boot_record;
            (is_next || !self.enforces(Condition::OnlyNextIncarnation))
                && (was_running || !self.enforces(Condition::ConfirmerRunningSinceStop))
        });
        let confirms = confirms || self.is_affected_peer(from, Disturbance::Malicious);

        recovery.answered |= 1 << from;
        recovery.agreed |= u8::from(peer.peers == machine.disk.peers) << from;
        recovery.confirmed |= u8::from(confirms) << from;
        recovery.has_two_faults |= machine.is_stale && !peer.is_proven;
        recovery.reported = recovery.reported.merge(peer.watermark);
        Some(())
    }

    /// Finishes a state recovery, with the normal number of answers or through the stop record.
    /// `None` if neither is possible yet.
    fn prove(&self, state: &mut State, machine: &mut Machine) -> Option<()> {
        let Process::Recovering(recovery) = machine.process else { return None };
        let disk = &mut machine.disk;
        let needed = (size(disk.peers) + 1).div_ceil(2);

        let is_enough = size(recovery.agreed) >= needed || recovery.answered == disk.peers;
        if is_enough && !recovery.has_two_faults {
            // A peer with another member list shows that the shares on this disk are retired.
            let is_limited = recovery.agreed != recovery.answered;
            disk.watermark = disk.watermark.merge(recovery.reported);
            disk.watermark.is_limited |= is_limited;
        } else if self.is_confirmed(*disk, recovery) {
            let adopts = self.enforces(Condition::AdoptsWatermarks);
            disk.watermark.has_signed |= recovery.reported.has_signed && adopts;
        } else {
            return None;
        }

        // No higher incarnation exists if this one is the highest bit that is set.
        let is_newest = state.incarnations >> disk.incarnation == 1;
        state.is_faulty &= !is_newest;
        state.machines.iter_mut().flatten().for_each(|other| other.is_stale |= is_newest);
        machine.is_stale &= !is_newest;
        machine.has_boot_record = true;
        machine.disk.stop = None;
        state.promised = None;
        machine.process = Process::Signing;
        Some(())
    }

    /// The restored peer `at` recovers from all other cosigners. It records the machine's
    /// incarnation only if the machine is signing. If the machine is itself recovering, it discards
    /// any answer that this peer gave earlier.
    fn recover_peer(&self, state: &mut State, machine: &mut Machine, at: usize) -> Option<()> {
        if let Process::Recovering(Recovery { answered, agreed, confirmed, .. }) =
            &mut machine.process
        {
            [answered, agreed, confirmed].into_iter().for_each(|peers| *peers &= !(1 << at));
        }

        let Machine { disk, process, .. } = *machine;
        let others: Vec<Peer> =
            members(self.all() & !(1 << at)).map(|at| state.peers[at]).collect();
        let recorded = state.peers.iter().map(|peer| peer.recorded).max()?;
        if process == Process::Stopped || machine.is_stale || recorded > disk.incarnation {
            return None;
        }

        let peer = &mut state.peers[at];
        peer.watermark =
            others.iter().fold(disk.watermark, |all, other| all.merge(other.watermark));
        peer.record(if process == Process::Signing { disk.incarnation } else { recorded }, self);
        peer.is_proven = true;
        Some(())
    }

    /// The remaining members must all take part, and learn what each of them has signed.
    fn remove(state: &mut State, machine: &mut Machine, removed: usize) -> Option<()> {
        let disk = &mut machine.disk;
        disk.peers &= !(1 << removed);
        for at in members(disk.peers) {
            (state.peers[at].recorded <= disk.incarnation).then_some(())?;
            disk.watermark = disk.watermark.merge(state.peers[at].watermark);
        }
        for at in members(disk.peers) {
            state.peers[at].peers = disk.peers;
            state.peers[at].watermark = disk.watermark;
        }
        Some(())
    }

    /// Applies a step that changes one machine.
    fn apply_to(&self, state: &mut State, machine: &mut Machine, step: Step) -> Option<()> {
        match step {
            Step::Sign(..) => {
                machine.disk.watermark.has_signed = true;
                state.machines.iter_mut().flatten().for_each(|other| other.is_stale = true);
            }
            Step::Limit(_, limited) => {
                machine.disk.watermark.is_limited = true;
                if machine.process != Process::Signing
                    && self.enforces(Condition::AllLimitedOrStopped)
                {
                    state.restart(self.all() & !limited);
                }
            }
            Step::Stop(_, confirmers) => {
                let Disk { incarnation, watermark, .. } = machine.disk;
                machine.disk.stop =
                    Some(StopRecord { incarnation, confirmers, watermark, is_unbroken: true });
                state.promised = Some(confirmers);
                machine.process = Process::Stopped;
                for peer in members(confirmers) {
                    let peer = &mut state.peers[peer];
                    if peer.is_proven && peer.recorded <= incarnation {
                        peer.record(incarnation, self);
                        peer.seen_running = incarnation;
                    }
                }
            }
            Step::Crash(_) => machine.process = Process::Stopped,
            Step::Reboot(_) => {
                machine.has_boot_record = false;
                // Once a confirmer has answered, this disk looks like an image of one that has signed.
                let has_answered = |stop: StopRecord| {
                    members(stop.confirmers).any(|at| state.peers[at].recorded > stop.incarnation)
                };
                state.promised.take_if(|_| machine.disk.stop.is_some_and(has_answered));
            }
            Step::Start(_, number) => self.start(state, machine, number)?,
            Step::TrustDisk(_, incarnation) => {
                state.incarnations |= 1 << incarnation;
                if self.enforces(Condition::PeersRestartAfterTrustDisk) {
                    state.restart(self.all());
                }
                let disk = Disk { incarnation, stop: None, ..machine.disk };
                *machine =
                    Machine { disk, has_boot_record: true, process: Process::Signing, ..*machine };
            }
            Step::Answer(_, peer) => self.answer(state, machine, peer)?,
            Step::Prove(_) => self.prove(state, machine)?,
            Step::Remove(_, peer) => Self::remove(state, machine, peer)?,
            Step::RecoverPeer(_, peer) => self.recover_peer(state, machine, peer)?,
            Step::Restore(_) | Step::RestoreWatermark(_) => {
                let image = state.image?;
                let watermark_only = Disk { watermark: image.watermark, ..machine.disk };
                machine.disk =
                    if matches!(step, Step::Restore(_)) { image } else { watermark_only };
                machine.has_boot_record = false;
                machine.is_stale = true;
                state.disk_faults += 1;
                state.is_faulty = true;
            }
            Step::TakeImage => state.image = Some(machine.disk),
            Step::RestartPeer(peer) => {
                state.restart(1 << peer);
                if !self.enforces(Condition::StoresPredecessor) {
                    state.peers[peer].predecessor = 0;
                }
            }
            Step::RestorePeer(peer) => state.peers[peer] = self.initial_peer(false),
        }
        Some(())
    }

    fn initial_peer(&self, is_proven: bool) -> Peer {
        let (watermark, peers) = (Watermark::default(), self.all());
        Peer {
            watermark,
            peers,
            recorded: 1,
            predecessor: 0,
            seen_running: is_proven.into(),
            is_proven,
        }
    }

    fn initial_machine(&self, process: Process) -> Machine {
        let watermark = Watermark::default();
        let disk = Disk { watermark, incarnation: 1, peers: self.all(), stop: None };
        Machine { disk, has_boot_record: process == Process::Signing, is_stale: false, process }
    }

    /// Whether a start that all its confirmers have answered can sign, if nothing else has failed.
    /// A restart of the process must also survive a restart of a confirmer.
    fn resumes(&self, state: &State) -> bool {
        let Some(Machine { disk, process: Process::Recovering(recovery), .. }) = state.machines[0]
        else {
            return true;
        };

        let is_restart =
            self.disturbance == Some(Disturbance::PeerRestart) && recovery.has_boot_record;
        let is_undisturbed = state.disk_faults == 0 && (!state.was_disturbed || is_restart);
        let is_answered = state.promised.is_some_and(|peers| peers & !recovery.answered == 0);
        !is_undisturbed || !is_answered || self.is_confirmed(disk, recovery)
    }
}

impl Model for PlannedStop {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            machines: [Some(self.initial_machine(Process::Signing)), None],
            image: None,
            peers: vec![self.initial_peer(true); self.peers],
            incarnations: 1 << 1,
            is_step_used: false,
            disk_faults: 0,
            is_faulty: false,
            was_disturbed: false,
            affected: (self.disturbance == Some(Disturbance::Malicious)).into(),
            promised: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.is_step_used {
            steps.extend(self.willing_sets(state).into_iter().map(|(at, set)| Step::Sign(at, set)));
        }
        for (at, machine) in state.machines() {
            self.machine_steps(state, at, machine, steps);
        }
        self.disturbance_steps(state, steps);

        // Only one cosigner at a time has a faulty disk.
        if state.disk_faults < self.disk_faults && state.peers.iter().all(|peer| peer.is_proven) {
            steps.push(Step::TakeImage);
            if state.machines[0].is_some_and(|machine| machine.process == Process::Stopped) {
                steps.extend([Step::Restore(0), Step::RestoreWatermark(0)]);
            }
            if self.copies && state.machines[1].is_none() {
                steps.push(Step::Restore(1));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        use Step::*;

        let mut state = before.clone();
        if let Sign(_, peers) | Limit(_, peers) = step {
            let is_limited = matches!(step, Limit(..));
            for peer in members(peers) {
                state.peers[peer].watermark = Watermark { has_signed: !is_limited, is_limited };
            }
            state.is_step_used = true;
        }
        if let RestorePeer(peer) = step {
            for machine in state.machines.iter_mut().flatten() {
                if let Process::Recovering(recovery) = &mut machine.process {
                    recovery.has_two_faults |=
                        machine.is_stale && recovery.answered & 1 << peer != 0;
                }
            }
        }
        state.was_disturbed |= matches!(
            step,
            Limit(..) | TrustDisk(..) | Remove(..) | RestartPeer(_) | RestorePeer(_)
        );

        let at = match step {
            Sign(None, _) | Limit(None, _) => return Some(state),
            TakeImage | RestartPeer(_) | RestorePeer(_) => 0,
            Sign(Some(at), _) | Limit(Some(at), _) | Stop(at, _) | Start(at, _) => at,
            TrustDisk(at, _) | Answer(at, _) | Remove(at, _) | RecoverPeer(at, _) => at,
            Crash(at) | Reboot(at) | Prove(at) | Restore(at) | RestoreWatermark(at) => at,
        };
        let mut machine =
            state.machines[at].unwrap_or_else(|| self.initial_machine(Process::Stopped));
        self.apply_to(&mut state, &mut machine, step)?;
        state.machines[at] = Some(machine);

        state.normalize(self);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Each name describes a violation, and its check returns true if there is none.
            Property::always("two signatures", |model: &Self, state: &State| {
                !state.is_step_used || model.willing_sets(state).is_empty()
            }),
            Property::always("a planned stop does not resume", Self::resumes),
            Property::always(RESTART_WAITS_FOR_PEER, |model: &Self, state: &State| {
                let waits = |machine: Machine| matches!(machine.process, Process::Recovering(recovery) if recovery.has_boot_record);
                !model.restarts_alone || !state.machines[0].is_some_and(waits)
            }),
        ]
    }
}
