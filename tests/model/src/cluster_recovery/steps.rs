//! The steps of the cluster recovery model: which are enabled in a state, and what each does.

use std::collections::BTreeSet;
use std::fmt;

use cosigner_core::added_key::{KeyOrigin, check_origin};
use cosigner_core::types::UnixMillis;
use cosigner_core::watermark::ledger::{Occasion, SurvivingState};
use cosigner_core::watermark::{FileCondition, KeyEvent, converge, execute, recover_key};
use stateright::{Model, Property};

use super::{ClusterRecovery, Condition};
use crate::key::{Height, Key, height, peer_reports_of, reports, subsets, threshold};

const NOW: UnixMillis = UnixMillis(0);

/// The height from which the key was first activated. Old playbooks still name it.
const FIRST_FLOOR: Height = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Machine {
    era: u8,
    /// `None` after a restore, and after a recovery that did not know the key.
    key: Option<Key>,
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
    has_double_signed: bool,
    has_forgotten: bool,
    losses: u8,
    recoveries: u8,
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
        self.members[member].machine.key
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

impl ClusterRecovery {
    fn all(&self) -> Vec<usize> {
        (0..self.members).collect()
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
            machine.key = Some(machine.key.filter(|key| key.watermark < at)?.after_vote(at)?);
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
        state.printed_id = self.recovery_id(state.recoveries);
        let next = recover_key(surviving, state.printed_id, 0, NOW);
        let key = Key::from_record(next.record());

        let is_paused = |key: &Key| key.record().configured_ceiling().is_some();
        state.has_forgotten |= keys
            .iter()
            .any(|old| old.watermark > key.watermark || (is_paused(old) && !is_paused(&key)));
        let key = Some(key).filter(|_| !self.backups_lack_key || !keys.is_empty());
        for member in completed {
            state.members[*member].machine = Machine { era: state.recoveries, key };
        }
    }

    fn recovery_id(&self, era: u8) -> u64 {
        10 * if self.enforces(Condition::FreshRecoveryId) { era.into() } else { 1 }
    }

    /// The cosigner knows its latest recovery from the records of other keys.
    fn import(&self, state: &mut State, member: usize, origin: Option<KeyOrigin>) -> Option<()> {
        let machine = &mut state.members[member].machine;
        (machine.era > 0 && machine.key.is_none()).then_some(())?;

        let is_waived = !self.enforces(Condition::ImportNamesRecovery);
        let stopped = check_origin(origin, Some(self.recovery_id(machine.era)), is_waived, NOW);
        let stopped = stopped.ok()?.filter(|_| self.enforces(Condition::LostKeyIsStopped));
        machine.key = Some(stopped.map_or(Key::above(FIRST_FLOOR), |it| Key::from_record(&it)));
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
        is_permitted.then_some(())?;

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
        let next = converge(&state.key(member)?.record(), reports, NOW)?;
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
        let machine = Machine { era: 0, key: Some(Key::above(FIRST_FLOOR)) };
        let members = vec![Member { machine, stray: None }; self.members];
        vec![State { members, open: FIRST_FLOOR + 1, ..State::default() }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.open < self.max_height).then_some(Step::ChainAdvances));
        steps.extend([Step::OtherSignerSigns, Step::OtherSignerStops]);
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
                    *machine = Machine { era: 0, key: None };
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
