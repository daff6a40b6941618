//! The steps of the cluster recovery model: which are enabled in a state, and what each does.

use std::collections::BTreeSet;
use std::fmt;

use cosigner_core::added_key::{
    AddedBy, KeyOrigin, KnownRecovery, NewKey, admit, confirm, lost_key, note_use,
};
use cosigner_core::types::UnixMillis;
use cosigner_core::watermark::ledger::{Ledger, Occasion, SurvivingState};
use cosigner_core::watermark::{
    FileCondition, KeyEvent, Transition, converge, execute, recover_key,
};
use stateright::{Model, Property};

use super::{ClusterRecovery, Condition};
use crate::key::{Height, Key, apply, height, peer_reports_of, reports, subsets, threshold};

const NOW: UnixMillis = UnixMillis(0);

/// The height from which the key was first activated. Old playbooks still name it.
const FIRST_FLOOR: Height = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Machine {
    era: u8,
    /// `None` after a restore, and after a recovery that did not know the key.
    key: Option<Key>,
    /// Set from a restore until the state recovery: whether its backup had the recovery's ID.
    restored: Option<bool>,
}

impl Machine {
    const fn new(era: u8, key: Option<Key>) -> Self {
        Self { era, key, restored: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Member {
    machine: Machine,
    /// A lost machine that is still running.
    stray: Option<Machine>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// Sorted, so that states which differ only in member IDs are one.
    members: Vec<Member>,
    /// The height that the chain is deciding.
    open: Height,
    signed: BTreeSet<Height>,
    /// The watermark of another signer, while it is running.
    other_signer: Option<Height>,
    /// The ID that the latest recovery has printed for all chains.
    printed_id: u64,
    /// A participant of that recovery knew of a handover, so the operators rely on it being kept.
    had_handover: bool,
    /// The ID and height of the last `begin`, which a playbook may repeat.
    playbook: Option<(u64, Height)>,
    /// The chain that shares the key has been activated since that recovery.
    is_other_chain_signing: bool,
    has_double_signed: bool,
    has_forgotten: bool,
    losses: u8,
    recoveries: u8,
    restores: u8,
    wrong_answers: u8,
    stops: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    ChainAdvances,
    /// These members sign a new content. Those in `strays` use their lost machine.
    Sign {
        signers: Vec<usize>,
        strays: Vec<usize>,
        at: Height,
    },
    Lose {
        lost: Vec<usize>,
        still_running: Vec<usize>,
    },
    Pause(usize),
    Export,
    OtherSignerSigns,
    OtherSignerStops,
    Recover {
        participants: Vec<usize>,
        completed: Vec<usize>,
    },
    Begin {
        member: usize,
        id: Option<u64>,
        above: Height,
    },
    /// Imports the key with its first state.
    Import(usize, Option<KeyOrigin>),
    /// Imports it, and declares that it is new since the latest recovery.
    ImportAsNew(usize),
    /// Copies the key from the chain that shares it.
    Rename(usize, AddedBy),
    OtherChainSigns,
    Restore {
        member: usize,
        has_recovery_id: bool,
    },
    RecoverState(usize),
    Raise(usize),
    Converge(usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl State {
    fn key(&self, member: usize) -> Option<Key> {
        let machine = self.members[member].machine;
        machine.key.filter(|_| machine.restored.is_none())
    }

    /// Whether all peers of a member can answer its state recovery.
    fn have_peers_state(&self, member: usize) -> bool {
        let era = self.members[member].machine.era;
        let mut peers = self.members.iter().enumerate().filter(|(peer, _)| *peer != member);
        era > 0 && peers.all(|(_, peer)| peer.machine.era == era && peer.machine.restored.is_none())
    }

    fn note_signature(&mut self, at: Height) {
        self.has_double_signed |= !self.signed.insert(at);
    }

    /// The keys of the peers that a member is connected to.
    fn peer_keys(&self, member: usize) -> Vec<Key> {
        let era = self.members[member].machine.era;
        let peers = (0..self.members.len())
            .filter(|peer| *peer != member && self.members[*peer].machine.era == era);
        peers.filter_map(|peer| self.key(peer)).collect()
    }
}

/// A key that is new to a running cosigner.
const fn new_key(by: AddedBy) -> NewKey<'static> {
    NewKey { by, own: None, renamed: None, is_listed: false, is_proven: true }
}

impl ClusterRecovery {
    fn all(&self) -> Vec<usize> {
        (0..self.members).collect()
    }

    fn wrong_answers(&self) -> u8 {
        self.wrong_answers + u8::from(!self.enforces(Condition::FewWrongAnswers))
    }

    fn are_previous_machines_gone(&self, state: &State) -> bool {
        let machines = state.members.iter().flat_map(|it| it.stray.into_iter().chain([it.machine]));
        let previous = machines.filter(|it| it.key.is_some() && it.era != state.recoveries);
        previous.count() < self.threshold || !self.enforces(Condition::PreviousMachinesAreGone)
    }

    fn commands(&self, state: &State, member: usize, steps: &mut Vec<Step>) {
        let Some(key) = state.key(member).filter(|key| !key.is_active()) else { return };
        let begin = |id, above| Step::Begin { member, id, above };
        steps.extend(state.playbook.map(|(id, above)| begin(Some(id), above)));

        steps.extend(key.record().is_staged().then_some(begin(None, FIRST_FLOOR)));

        let Some(stop) = key.record().recovery_stop() else { return };
        steps.extend([begin(None, FIRST_FLOOR), begin(None, state.open), Step::Raise(member)]);

        let is_current = state.members[member].machine.era == state.recoveries;
        if is_current && self.are_previous_machines_gone(state) {
            let above = state.open - u8::from(!self.enforces(Condition::UnreachedHeight));
            if state.other_signer.is_none() || !self.enforces(Condition::NoOtherSigner) {
                steps.push(begin(Some(stop.id), above));
            } else if state.had_handover {
                steps.push(begin(Some(state.printed_id), above));
            }
        }
    }

    fn sign(
        &self,
        state: &mut State,
        signers: &[usize],
        strays: &[usize],
        at: Height,
    ) -> Option<()> {
        let mut eras = BTreeSet::new();
        for signer in signers {
            let Member { machine, stray } = &mut state.members[*signer];
            let machine = if strays.contains(signer) { stray.as_mut()? } else { machine };
            let key = machine.key.filter(|key| key.watermark < at && machine.restored.is_none());
            machine.key = Some(key?.after_vote(at)?);
            eras.insert(machine.era);
        }
        state.note_signature(at);
        (eras.len() == 1 || !self.enforces(Condition::RefusesPreviousMachines)).then_some(())
    }

    fn export(&self, state: &mut State) -> Option<()> {
        let era = state.members[0].machine.era;
        let mut last = FIRST_FLOOR;
        for Member { machine, .. } in &mut state.members {
            let key = machine.key.filter(|_| machine.era == era)?;
            let unchecked = Some(key).filter(|_| !self.enforces(Condition::NoExportBeforeBegin));
            machine.key = Some(key.after(KeyEvent::HandOver).or(unchecked)?);
            last = last.max(key.watermark);
        }
        state.other_signer = Some(last);
        state.stops += 1;
        Some(())
    }

    fn recover(&self, state: &mut State, participants: &[usize], completed: &[usize]) {
        let keys: Vec<Key> = participants.iter().filter_map(|member| state.key(*member)).collect();
        let each = keys.iter().map(|key| SurvivingState::from_record(&key.record()));
        let mut surviving = each.fold(SurvivingState::default(), SurvivingState::merge);

        state.had_handover = surviving.is_stopped;
        surviving.is_stopped &= self.enforces(Condition::KeepsHandover);
        if !self.enforces(Condition::KeepsSurvivingState) {
            (surviving.watermark, surviving.ceiling) = (None, None);
        }

        state.recoveries += 1;
        state.is_other_chain_signing = false;
        state.printed_id = self.recovery_id(state.recoveries);
        let next = recover_key(surviving, state.printed_id, 0, NOW);
        let key = Key::from_record(next.record());

        let is_paused = |key: &Key| key.record().configured_ceiling().is_some();
        state.has_forgotten |= keys
            .iter()
            .any(|old| old.watermark > key.watermark || (is_paused(old) && !is_paused(&key)));
        let key = Some(key).filter(|_| !self.backups_lack_key || !keys.is_empty());
        for member in completed {
            state.members[*member].machine = Machine::new(state.recoveries, key);
        }
    }

    fn recovery_id(&self, era: u8) -> u64 {
        10 * if self.enforces(Condition::FreshRecoveryId) { era.into() } else { 1 }
    }

    /// The cosigner knows its latest recovery from the records of other chains, or from its backup.
    fn import(&self, state: &mut State, member: usize, origin: Option<KeyOrigin>) -> Option<()> {
        let machine = &mut state.members[member].machine;
        let recovery = match machine.restored {
            _ if !self.enforces(Condition::ImportNamesRecovery) => KnownRecovery::Never,
            Some(false) => KnownRecovery::NoRecords,
            Some(true) | None => KnownRecovery::Latest(self.recovery_id(machine.era)),
        };
        let key =
            NewKey { is_proven: machine.restored.is_none(), ..new_key(AddedBy::Operator(origin)) };
        self.add(machine, key, &recovery, Key::above(FIRST_FLOOR))
    }

    fn rename(&self, state: &mut State, member: usize, by: AddedBy) -> Option<()> {
        let is_following = by == AddedBy::Peers;
        (!is_following || state.peer_keys(member).len() >= self.threshold).then_some(())?;

        let is_signing = state.is_other_chain_signing;
        let machine =
            Some(&mut state.members[member].machine).filter(|it| it.restored.is_none())?;
        let id = self.recovery_id(machine.era);
        let other = if is_signing { Key::above(FIRST_FLOOR).record() } else { lost_key(id, NOW) };
        let recovery = if is_signing && !self.enforces(Condition::RenameNamesRecovery) {
            KnownRecovery::Never
        } else {
            KnownRecovery::Latest(id)
        };
        self.add(machine, NewKey { renamed: Some(&other), ..new_key(by) }, &recovery, Key::staged())
    }

    fn add(
        &self,
        machine: &mut Machine,
        key: NewKey<'_>,
        recovery: &KnownRecovery,
        wanted: Key,
    ) -> Option<()> {
        (machine.era > 0 && machine.key.is_none()).then_some(())?;
        let first = admit(key, recovery).ok()?.first_record(wanted.record(), NOW);
        let is_applied = self.enforces(Condition::LostKeyIsStopped);
        machine.key = Some(if is_applied { Key::from_record(first.record()) } else { wanted });
        Some(())
    }

    /// The peers report their latest recovery with the records of other chains.
    fn recover_state(&self, state: &mut State, member: usize) -> Option<()> {
        let peers = peer_reports_of(&state.peer_keys(member));
        let machine = &mut state.members[member].machine;
        machine.restored.take()?;
        // A key that peers have only wrongly declared new is not in this cosigner's backup.
        let is_declared = |ledger: Ledger| ledger.new_since.is_some() && ledger.recovery.is_none();
        if machine.key.is_none() && peers.iter().all(|peer| is_declared(peer.record.ledger())) {
            return Some(());
        }

        let is_checked = self.enforces(Condition::RestoredImportIsChecked);
        let latest = is_checked.then(|| self.recovery_id(machine.era));
        let reports = reports(&peers, threshold(self.threshold, self.members));
        let own = machine.key.map(Key::record);
        let is_judged = own.is_some() || self.enforces(Condition::MissingRecordKeepsStop);
        let confirmed = confirm(own.as_ref(), latest.filter(|_| is_judged), reports, NOW);
        let own = confirmed.as_ref().map(Key::from_record);
        machine.key = Some(apply(own.or(machine.key), KeyEvent::Recover(reports))?);
        Some(())
    }

    fn begin(
        &self,
        state: &mut State,
        member: usize,
        id: Option<u64>,
        above: Height,
    ) -> Option<()> {
        let record = state.key(member)?.record();
        let is_permitted = match id {
            Some(id) => {
                Occasion::from_recovery_id(&record, id)?.permits_begin(&record)
                    || !self.enforces(Condition::SpentIdLiftsNothing)
            }
            None => {
                Occasion::from_record(&record).permits_begin(&record)
                    || !self.enforces(Condition::BeginNamesRecovery)
            }
        };
        // Each of the t approvers of an ID has a record that has been through the recovery.
        let peers = state.peer_keys(member).into_iter();
        let approvers = peers.filter(|key| key.record().ledger().recovery.is_some()).count() + 1;
        (is_permitted && (id.is_none() || approvers >= self.threshold)).then_some(())?;

        state.playbook = id.map(|id| (id, above)).or(state.playbook);
        let floor = Key::above(above).record();
        self.execute(state, member, KeyEvent::Activate { last: floor.mark()?, active: &[] })
    }

    fn execute(&self, state: &mut State, member: usize, event: KeyEvent<'_>) -> Option<()> {
        let peers = peer_reports_of(&state.peer_keys(member));
        let reports = reports(&peers, threshold(self.threshold, self.members));
        let next = execute(&state.key(member)?.record(), event, reports, NOW).ok()?;
        state.members[member].machine.key = Some(Key::from_record(next.record()));
        Some(())
    }

    fn converge(&self, state: &mut State, member: usize) -> Option<()> {
        let peers = peer_reports_of(&state.peer_keys(member));
        let reports = reports(&peers, threshold(self.threshold, self.members));
        let (own, era) = (state.key(member)?.record(), state.members[member].machine.era);
        let noted = note_use(&own, (era > 0).then(|| self.recovery_id(era)), reports);
        let own = noted.as_ref().map_or(&own, Transition::record);
        let next = converge(own, reports, NOW).or(noted)?;
        state.members[member].machine.key = Some(Key::from_record(next.record()));
        Some(())
    }

    /// Follows the manual with a bare threshold, and signs the next height.
    fn way_back(&self, mut state: State) -> Option<()> {
        let participants = &self.all()[self.members - self.threshold..];
        let converge = |state: &mut State| {
            for member in participants {
                self.converge(state, *member);
            }
        };
        self.recover(&mut state, participants, participants);
        let lost = Some(KeyOrigin::LostIn(state.printed_id));
        for member in participants {
            self.import(&mut state, *member, lost);
        }

        let open = state.open;
        let record = state.key(participants[0])?.record();
        let id = record.recovery_stop()?.id;
        participants
            .iter()
            .try_for_each(|member| self.begin(&mut state, *member, Some(id), open))?;
        converge(&mut state);

        if record.configured_ceiling().is_some() {
            let resume = KeyEvent::SetCeiling(None);
            participants.iter().try_for_each(|member| self.execute(&mut state, *member, resume))?;
            converge(&mut state);
        }
        self.sign(&mut state, participants, &[], open + 1)
    }
}

impl Model for ClusterRecovery {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let machine = Machine::new(0, Some(Key::above(FIRST_FLOOR)));
        let members = vec![Member { machine, stray: None }; self.members];
        vec![State { members, open: FIRST_FLOOR + 1, ..State::default() }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.open < self.max_height).then_some(Step::ChainAdvances));
        steps.extend([Step::OtherSignerSigns, Step::OtherSignerStops]);
        steps.extend((self.shares_key && state.recoveries > 0).then_some(Step::OtherChainSigns));
        if state.stops < self.stops {
            steps.extend((0..self.members).map(Step::Pause).chain([Step::Export]));
        }
        for member in 0..self.members {
            steps.push(Step::Converge(member));
            self.commands(state, member, steps);

            // The key may have been new after a recovery that precedes the model's.
            let origins =
                [None, Some(KeyOrigin::NewSince(1)), Some(KeyOrigin::LostIn(state.printed_id))];
            steps.extend(origins.map(|origin| Step::Import(member, origin)));
            if state.wrong_answers < self.wrong_answers() {
                steps.push(Step::ImportAsNew(member));
            }
            if self.shares_key {
                let sources = origins.map(AddedBy::Operator).into_iter().chain([AddedBy::Peers]);
                steps.extend(sources.map(|by| Step::Rename(member, by)));
            }
            if state.have_peers_state(member) {
                let restore = |has_recovery_id| Step::Restore { member, has_recovery_id };
                let restores = [true, false].map(restore).into_iter();
                steps.extend(restores.filter(|_| state.restores < self.restores));
                steps.push(Step::RecoverState(member));
            }
        }

        for set in subsets(&self.all()).filter(|set| !set.is_empty()) {
            for part in subsets(&set) {
                if set.len() == self.threshold && part.len() <= self.stray_machines {
                    let sign = |at| Step::Sign { signers: set.clone(), strays: part.clone(), at };
                    steps.extend((FIRST_FLOOR + 1..=state.open).map(sign));
                }
                if state.losses < self.losses && part.len() <= self.stray_machines {
                    steps.push(Step::Lose { lost: set.clone(), still_running: part.clone() });
                }
                if state.recoveries < self.recoveries && set.len() >= self.threshold {
                    steps.push(Step::Recover { participants: set.clone(), completed: part });
                }
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::ChainAdvances => next.open += 1,
            Step::Sign { signers, strays, at } => self.sign(&mut next, &signers, &strays, at)?,
            Step::Lose { lost, still_running } => {
                next.losses += 1;
                for index in lost {
                    let Member { machine, stray } = &mut next.members[index];
                    *stray = Some(*machine).filter(|_| still_running.contains(&index));
                    *machine = Machine::new(0, None);
                }
            }
            Step::Pause(member) => {
                next.stops += 1;
                self.execute(&mut next, member, KeyEvent::SetCeiling(Some(height(state.open))))?;
            }
            Step::Export => self.export(&mut next)?,
            Step::OtherSignerSigns => {
                next.other_signer.replace(state.open).filter(|last| *last < state.open)?;
                next.note_signature(state.open);
            }
            Step::OtherSignerStops => next.other_signer.take().map(drop)?,
            Step::Recover { participants, completed } => {
                self.recover(&mut next, &participants, &completed)
            }
            Step::Begin { member, id, above } => self.begin(&mut next, member, id, above)?,
            Step::Import(member, origin) => self.import(&mut next, member, origin)?,
            Step::ImportAsNew(member) => {
                next.wrong_answers += 1;
                self.import(&mut next, member, Some(KeyOrigin::NewSince(state.printed_id)))?;
            }
            Step::Rename(member, by) => self.rename(&mut next, member, by)?,
            Step::OtherChainSigns => next.is_other_chain_signing = true,
            Step::Restore { member, has_recovery_id } => {
                next.restores += 1;
                let machine = &mut next.members[member].machine;
                (machine.key, machine.restored) = (None, Some(has_recovery_id));
            }
            Step::RecoverState(member) => self.recover_state(&mut next, member)?,
            Step::Raise(member) => {
                let key = state.key(member)?;
                let key = if self.enforces(Condition::StateCommandsKeepStop) {
                    key
                } else {
                    key.without_ledger()
                };
                let raise = KeyEvent::Raise(height(FIRST_FLOOR), FileCondition::Current);
                next.members[member].machine.key = Some(key.after(raise)?);
            }
            Step::Converge(member) => self.converge(&mut next, member)?,
        }
        next.members.sort_unstable();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a height is signed twice", |_, state: &State| {
                !state.has_double_signed
            }),
            Property::always("a surviving state is forgotten", |_, state: &State| {
                !state.has_forgotten
            }),
            Property::always("there is no way back", |model: &Self, state: &State| {
                model.way_back(state.clone()).is_some()
            }),
            Property::sometimes("a recovered cluster signs", |_, state: &State| {
                let mut recovered = state.members.iter().filter(|member| member.machine.era > 0);
                recovered.any(|member| member.machine.key.is_some_and(|key| key.has_content))
            }),
        ]
    }
}
