//! The general operator, who runs random commands at random times, while faults continue.
//!
//! The operator repeatedly picks an [`Intent`], and turns it into a *playbook*: a short list of
//! [`Step`]s with fixed arguments. Playbooks that have succeeded are kept, and may be run again at
//! any later time. `exclusions` lists all that the operator must not do, and `chains` judges the
//! votes. In the end, `way_back` follows the manual until every chain signs again.
//!
//! Each schedule enables only some intents, so that those interact often.

mod exclusions;
mod imports;
mod machines;
mod membership;
mod recovery;
mod steps;
mod tables;
mod way_back;

use std::fmt::Display;

use cosigner::types::{ChainId, Height, MemberId};
use cosigner_core::added_key::KeyOrigin;
use cosigner_engine::key_state::{Command, SignedSince, StartingPoint};

use self::membership::ApprovedChange;
use self::steps::Step;
use super::chains::BLOCK_INTERVAL;
use super::keys::chain;
use super::plan::{Micros, SECOND};
use super::random::Rng;
use super::state_commands::StateCommand;
use super::tasks::WorldHandle;
use super::world::World;

const INTENTS_PER_SCHEDULE: usize = 12;
const MAX_CHAINS: usize = 3;

/// Long enough to notice a dead link, restart and recover.
const SETTLE_TIMEOUT: Micros = 6 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Intent {
    Pause,
    Export,
    Remove,
    /// Deletes the chain's table on some or all cosigners.
    EditTables,
    /// The chain check finds another signer's vote.
    Suspend,
    Resume,
    /// Adds a removed chain to the settings again, and activates its key.
    Begin,
    /// Gives a chain a new ID, and sometimes keeps the old one as a second chain.
    Rename,
    Import,
    Reshare,
    /// Adds, replaces or removes a member, or continues such a change.
    ChangeMembers,
    /// Runs a `state` command on one stopped cosigner, or on each in turn.
    State,
    /// Loses one member's `state/`, and rejoins.
    Rejoin,
    /// Makes a backup and an image of every cosigner.
    BackUp,
    RestoreImage,
    RestoreBackup,
    /// Moves each cosigner to a new machine: restores a fresh backup, repeats most earlier
    /// commands that run on a stopped cosigner, and starts it.
    Move,
    /// Loses any number of machines, and recovers the cluster.
    Recover,
    Repeat,
}

impl Intent {
    const fn loses_data(self) -> bool {
        matches!(self, Self::Recover | Self::RestoreImage | Self::RestoreBackup | Self::Rejoin)
    }
}

/// The intents that every schedule has.
const REPETITIONS: [Intent; 2] = [Intent::Repeat, Intent::Move];

/// The intents from which a schedule chooses, besides those that [`run`] adds more often.
const INTENTS: [Intent; 17] = {
    use Intent::*;
    [
        Pause,
        Export,
        Remove,
        EditTables,
        Suspend,
        Resume,
        Begin,
        Begin,
        Rename,
        Import,
        Reshare,
        State,
        State,
        Rejoin,
        BackUp,
        RestoreImage,
        RestoreBackup,
    ]
};

type Playbook = Vec<Step>;

struct Operator {
    handle: WorldHandle,
    rng: Rng,
    chains: Vec<ChainId>,
    /// The operator tends to stay with one chain, so that the commands interact.
    current_chain: ChainId,
    /// The playbooks that have succeeded.
    history: Vec<Playbook>,
    /// The membership change that is waiting for another attempt.
    unfinished: Option<ApprovedChange>,
    /// The ID of the latest cluster recovery.
    recovery: Option<u64>,
}

pub async fn run(handle: WorldHandle) {
    let rng = handle
        .with(|world| {
            world.launch_chain(chain(), 4);
            world.rng.fork()
        })
        .await;
    let mut operator = Operator {
        handle,
        rng,
        chains: vec![chain().clone()],
        current_chain: chain().clone(),
        history: Vec::new(),
        unfinished: None,
        recovery: None,
    };

    let mut intents = REPETITIONS.to_vec();
    intents.extend(operator.rng.per_mille(650).then_some(Intent::Recover));
    intents.extend(operator.rng.per_mille(400).then_some(Intent::ChangeMembers));
    while intents.len() < 7 {
        intents.push(operator.rng.pick(&INTENTS));
    }

    operator.pursue(Intent::BackUp).await;
    // Most clusters have gained a chain since their first backup.
    if operator.rng.per_mille(850) {
        operator.wait_for_votes().await;
        let addition = operator.rng.pick(&[Intent::Import, Intent::Import, Intent::Rename]);
        operator.pursue(addition).await;
    }

    let mut intent = Intent::BackUp;
    for _ in 0..INTENTS_PER_SCHEDULE {
        operator.wait_for_votes().await;
        // After a loss of data, operators tend to run their earlier playbooks.
        let is_catching_up = intent.loses_data() && operator.rng.per_mille(500);
        intent = operator.rng.pick(if is_catching_up { &REPETITIONS } else { &intents });
        if operator.rng.per_mille(150) {
            operator.handle.with(World::begin_long_outage).await;
        }
        operator.pursue(intent).await;
    }

    operator.way_back().await;
    operator.handle.with(|world| world.done = true).await;
}

impl Operator {
    async fn pursue(&mut self, intent: Intent) {
        if self.rng.per_mille(300) {
            self.current_chain = self.rng.pick(&self.chains);
        }
        if intent.loses_data() || matches!(intent, Intent::Move | Intent::ChangeMembers) {
            self.handle.with(World::forget_deletions).await;
        }
        let chain = self.current_chain.clone();
        let id = chain.clone();
        let height = self.handle.with(move |world| world.chain_mut(&id).height).await;
        let command = |command| Step::command(&chain, command);

        let playbook = match intent {
            Intent::Pause => {
                vec![command(Command::Pause(self.rng.pick(&[None, Some(height + 4)])))]
            }
            Intent::Export => vec![command(Command::Export { shows_warnings: true })],
            Intent::Remove => vec![command(Command::Remove)],
            Intent::EditTables => self.edit_tables(chain).await,
            Intent::Suspend => vec![Step::ForeignVote(chain)],
            Intent::Resume => {
                self.stop_other_signer(&chain).await;
                let since = [SignedSince::UpTo(height + 1), SignedSince::Unknown];
                vec![command(Command::Resume(self.rng.pick(&since)))]
            }
            Intent::Begin => {
                self.stop_other_signer(&chain).await;
                let above = StartingPoint::Height { height: height + 1, may_be_far_ahead: false };
                let begin = command(Command::Begin(self.rng.pick(&[above, StartingPoint::Chain])));
                vec![Step::Configure { chain, members: self.members().await }, begin]
            }
            Intent::Rename => self.rename(chain).await,
            Intent::Import => self.import().await,
            Intent::Reshare => vec![Step::Reshare(chain)],
            Intent::State => self.state_commands(chain, height).await,
            Intent::ChangeMembers => return self.change_members().await,
            Intent::Rejoin => return self.rejoin().await,
            Intent::BackUp => return self.back_up_all().await,
            Intent::RestoreImage => return self.restore_image().await,
            Intent::RestoreBackup => return self.restore_backup().await,
            Intent::Move => return self.move_all().await,
            Intent::Recover => return self.lose_machines_and_recover().await,
            Intent::Repeat => return self.repeat().await,
        };
        self.run_playbook(playbook).await;
    }

    async fn rename(&mut self, from: ChainId) -> Playbook {
        let Some(to) = self.new_chain(0).await else { return Vec::new() };
        let genesis = StartingPoint::Height { height: 0, may_be_far_ahead: false };
        let rename = Step::Command {
            chain: from.clone(),
            command: Command::Rename(to.clone()),
            recovery: None,
            origin: self.recovery.map(KeyOrigin::NewSince),
        };

        let mut playbook = vec![rename, Step::command(&to, Command::Begin(genesis))];
        playbook.extend(self.rng.per_mille(300).then(|| Step::command(&from, Command::Remove)));
        playbook
    }

    async fn import(&mut self) -> Playbook {
        if self.handle.with(|world| world.initial_key.is_whole()).await {
            return Vec::new();
        }

        let Some(chain) = self.new_chain(20).await else { return Vec::new() };
        let origin = self.recovery.map(KeyOrigin::NewSince);
        let files = self.handle.with(move |world| world.write_share_files(&chain)).await;
        let is_running = self.rng.per_mille(300);
        files.into_iter().map(|file| Step::Import { file, origin, is_running }).collect()
    }

    async fn state_commands(&mut self, chain: ChainId, height: i64) -> Playbook {
        let [next, later] = [1, 2].map(|blocks| Height::new(height + blocks).unwrap());
        let command = self.rng.pick(&[
            StateCommand::Ceiling(None),
            StateCommand::Ceiling(Some(later)),
            StateCommand::Raise(next),
            StateCommand::Import(next),
            StateCommand::Init(next),
            StateCommand::Export,
            StateCommand::Reset,
        ]);

        let mut members = self.members().await;
        if self.rng.per_mille(600) || matches!(command, StateCommand::Init(_)) {
            members = vec![self.rng.pick(&members)];
        }
        if matches!(command, StateCommand::Init(_)) {
            let (member, chain) = (members[0], chain.clone());
            self.handle.with(move |world| world.lose_watermark(member, &chain)).await;
        }
        let step = |member| Step::State { chain: chain.clone(), member, command };
        members.into_iter().map(step).collect()
    }

    async fn new_chain(&mut self, height: i64) -> Option<ChainId> {
        if self.chains.len() == MAX_CHAINS {
            return None;
        }

        let chain = ChainId::new(format!("simulated-{}", self.chains.len() + 1)).unwrap();
        self.chains.push(chain.clone());
        let id = chain.clone();
        self.handle.with(move |world| world.launch_chain(&id, height)).await;
        Some(chain)
    }

    /// Runs a new playbook until a step fails, and keeps the steps that have succeeded.
    async fn run_playbook(&mut self, mut playbook: Playbook) {
        let mut succeeded = 0;
        for step in &playbook {
            if !self.perform(step, false).await {
                break;
            }
            succeeded += 1;
        }

        playbook.truncate(succeeded);
        if playbook.iter().any(Step::is_repeatable) {
            self.history.push(playbook);
        }
    }

    /// Runs an earlier playbook as a script that ignores errors.
    async fn repeat(&mut self) {
        if self.history.is_empty() {
            return;
        }

        let recovery = self.recovery.filter(|_| self.rng.per_mille(300));
        for step in self.rng.pick(&self.history) {
            self.perform(&recovery.into_iter().fold(step, Step::for_lost_key), true).await;
        }
    }

    async fn stop_other_signer(&self, chain: &ChainId) {
        let id = chain.clone();
        self.handle.with(move |world| world.chain_mut(&id).other_signer_above = None).await;
    }

    async fn wait_for_votes(&mut self) {
        self.handle.sleep(self.rng.between(0, 4 * BLOCK_INTERVAL)).await;
    }

    async fn members(&self) -> Vec<MemberId> {
        self.handle.with(|world| Vec::from_iter(world.members())).await
    }

    /// Gives up after a while, and leaves the judgement to the next step.
    async fn wait_until(&self, holds: impl Fn(&World) -> bool + Copy + Send + 'static) {
        self.handle.wait_until(SETTLE_TIMEOUT, holds).await;
    }

    /// Counts an action for the statistics.
    async fn count(&self, name: impl Into<String>, has_succeeded: bool) {
        let name = name.into();
        self.handle.with(move |world| world.count_action(name, has_succeeded)).await;
    }
}

impl World {
    /// Cuts one machine off for so long that it misses several procedures.
    fn begin_long_outage(&mut self) {
        let (member, duration) = (self.random_member(), self.rng.between(3, 12) * SECOND);
        self.cut_off(member, duration);
    }

    fn log_refusal<T>(&self, command: &str, result: Result<T, impl Display>) -> Option<T> {
        let log = |error| {
            let describe = || self.without_root(&format!("operator: `{command}` fails: {error}"));
            self.trace.log(self.now, 0, describe);
        };
        result.map_err(log).ok()
    }

    fn count_action(&mut self, name: String, has_succeeded: bool) {
        self.trace.log(self.now, 0, || format!("operator: {name}: {has_succeeded}"));
        let [tried, succeeded] = self.stats.actions.entry(name).or_default();
        *tried += 1;
        *succeeded += u64::from(has_succeeded);
    }
}
