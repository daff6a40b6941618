//! The commands of a playbook, and the effect that each must have if it reports success.

use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use cosigner::types::{ChainId, MemberId};
use cosigner::watermark::KeyState;
use cosigner_core::added_key::KeyOrigin;
use cosigner_engine::custody::ReshareRequest;
use cosigner_engine::key_state::{Command, Conclusion, Request};
use futures_util::future::{Either, join_all, select};
use tokio::sync::oneshot;

use super::Operator;
use super::imports::ShareFile;
use super::membership::Proposal;
use crate::command_line::{CommandLine, Outcome};
use crate::plan::{MS, Micros, SECOND};
use crate::playbook::{is_done, reported_limit, request};
use crate::state_commands::StateCommand;
use crate::tasks::WorldHandle;
use crate::world::{Process, World};

/// The value of `--wait`.
const WAIT: Duration = Duration::from_secs(3);
/// When the operator gives up on a command, for example because its cosigner is not running.
const TIMEOUT: Micros = 6 * SECOND;

#[derive(Clone, Debug)]
pub enum Step {
    /// Runs on all running cosigners at once.
    Command {
        chain: ChainId,
        command: Command,
        recovery: Option<u64>,
        origin: Option<KeyOrigin>,
    },
    /// Deletes the chain's table on these members, and restarts them.
    Delete {
        chain: ChainId,
        members: Vec<MemberId>,
    },
    /// Adds the table again.
    Configure {
        chain: ChainId,
        members: Vec<MemberId>,
    },
    /// `share import` on a stopped or a running cosigner.
    Import {
        file: ShareFile,
        origin: Option<KeyOrigin>,
        is_running: bool,
    },
    Reshare(ChainId),
    Propose(Proposal),
    State {
        chain: ChainId,
        member: MemberId,
        command: StateCommand,
    },
    ForeignVote(ChainId),
}

impl Step {
    pub fn command(chain: &ChainId, command: Command) -> Self {
        Self::Command { chain: chain.clone(), command, recovery: None, origin: None }
    }

    pub const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::ForeignVote(_))
    }

    /// The same command line does not need its cosigner to be running.
    pub fn on_stopped_cosigner(mut self) -> Self {
        if let Self::Import { is_running, .. } = &mut self {
            *is_running = false;
        }
        self
    }

    /// Passes `--recovery` to an import or a rename, as its refusal advises.
    pub fn for_lost_key(mut self, recovery: u64) -> Self {
        if let Self::Import { origin, .. }
        | Self::Command { command: Command::Rename(_), origin, .. } = &mut self
        {
            *origin = Some(KeyOrigin::LostIn(recovery));
        }
        self
    }

    /// The member that this step stops, if it runs on a stopped cosigner.
    pub const fn stopped_member(&self) -> Option<MemberId> {
        match self {
            Self::Import { file: ShareFile { member, .. }, is_running: false, .. }
            | Self::State { member, .. } => Some(*member),
            _ => None,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Command { recovery: Some(_), .. } => "begin --recovery",
            Self::Command { origin: Some(KeyOrigin::LostIn(_)), .. } => "chain rename --recovery",
            Self::Import { origin: Some(KeyOrigin::LostIn(_)), .. } => "share import --recovery",
            Self::Command { command: Command::Begin(_), .. } => "begin",
            Self::Command { command: Command::Pause(_), .. } => "chain pause",
            Self::Command { command: Command::Resume(_), .. } => "resume",
            Self::Command { command: Command::Export { .. }, .. } => "chain export",
            Self::Command { command: Command::Rename(_), .. } => "chain rename",
            Self::Command { .. } => "chain remove",
            Self::Delete { .. } => "delete a table",
            Self::Configure { .. } => "add a table again",
            Self::Import { is_running: true, .. } => "share import, running",
            Self::Import { .. } => "share import, stopped",
            Self::Reshare(_) => "reshare",
            Self::Propose(proposal) => proposal.name(),
            Self::State { command, .. } => command.name(),
            Self::ForeignVote(_) => "suspension",
        }
    }
}

impl Operator {
    /// Returns whether the step has reported success.
    pub(super) async fn perform(&mut self, step: &Step, is_repeated: bool) -> bool {
        let owned = step.clone();
        let is_allowed = self.handle.with(move |world| world.begin_step(&owned, is_repeated)).await;
        if !is_allowed {
            return false;
        }

        let has_succeeded = match step.clone() {
            Step::Command { chain, command, recovery, origin } => {
                let request = Request {
                    chain,
                    recovery_id: recovery,
                    origin,
                    wait: Some(WAIT),
                    ..request(&command, !is_repeated)
                };
                self.run_on_all(request).await
            }
            Step::Delete { chain, members } => self.delete_table(chain, members).await,
            Step::Reshare(chain) => self.reshare(chain).await,
            Step::Propose(proposal) => self.propose(proposal, is_repeated).await,
            Step::Import { file, origin, is_running: true } => {
                self.import_into_running(file, origin).await.is_some()
            }
            step => self.handle.with(move |world| world.perform_at_once(&step)).await,
        };

        let suffix = if is_repeated { ", repeated" } else { "" };
        self.count(format!("{}{suffix}", step.name()), has_succeeded).await;
        has_succeeded
    }

    async fn run_on_all(&mut self, request: Request) -> bool {
        let spread = self.rng.pick(&[MS, 50 * MS, 500 * MS]);
        let starts_other_signer = self.rng.per_mille(600);
        let chain = request.chain.clone();
        let was_suspended = self.handle.with(move |world| world.is_suspended(&chain)).await;

        let runs = self.members().await.into_iter().map(|member| {
            let (handle, request, delay) = (&self.handle, request.clone(), self.rng.below(spread));
            async move {
                handle.sleep(delay).await;
                let chain = request.chain.clone();
                let is_configured =
                    move |world: &mut World| world.home_of(member).is_configured(&chain);
                let was_configured = handle.with(is_configured).await;

                let run = CommandLine::default().run(handle.clone(), member, request.clone());
                let Some(outcome) = within(handle, TIMEOUT, run).await else { return false };

                let is_done = is_done(&outcome);
                let note = move |world: &mut World| {
                    if was_configured && matches!(outcome, Ok(Conclusion::Changed(_))) {
                        world.check_effect(member, &request, was_suspended);
                    }
                    // The command line does not ask for the removal of a chain that it lacks.
                    if was_configured || request.command != Command::Remove {
                        world.note_outcome(&request, &outcome, starts_other_signer);
                    }
                };
                handle.with(note).await;
                is_done
            }
        });

        join_all(runs).await.contains(&true)
    }

    async fn reshare(&mut self, chain: ChainId) -> bool {
        let members = self.members().await;
        let member = self.rng.pick(&members);
        let is_done = self.reshare_on(member, chain, ReshareRequest::default()).await.is_some();
        self.handle.with(World::reload_where_due).await;
        is_done
    }

    /// Approves the request on every running member, and lets `leader` carry it out.
    pub(super) async fn reshare_on(
        &self,
        leader: MemberId,
        chain: ChainId,
        request: ReshareRequest,
    ) -> Option<()> {
        for member in self.members().await.into_iter().filter(|_| request != Default::default()) {
            let (chain, request) = (chain.clone(), request.clone());
            let approve = self.run_in_process(member, |own| {
                let maker = own.share_maker();
                async move { maker.approve_reshare(&chain, &request).await }
            });
            approve.await;
        }

        let reshare = self.run_in_process(leader, |own| {
            let maker = own.share_maker();
            async move { maker.reshare(&chain, &request, &|_| {}).await }
        });
        let key = reshare.await?;

        let check = move |world: &mut World| {
            let has_share = |member: &MemberId| {
                let home = world.home_of(*member);
                home.has_key(&key.chain) && home.cluster().unwrap().keys()[&key.chain] == key
            };
            if !key.verifying_shares.keys().all(has_share) {
                world.report_violation("a reshare gives each holder the reported share", None);
            }
        };
        self.handle.with(check).await;
        Some(())
    }

    /// Runs a command in a member's process. Returns `None` if it fails, or if the process ends.
    pub(super) async fn run_in_process<T, E, F>(
        &self,
        member: MemberId,
        command: impl FnOnce(&Process) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        E: Display + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        self.handle.soon(move |world| {
            let Some(own) = world.process_of(member) else { return };
            let (pid, command) = (own.pid, command(own));
            world.spawn(pid, async move { drop(reply.send(command.await)) });
        });

        let result = within(&self.handle, TIMEOUT, result).await?.ok()?;
        self.handle.with(move |world| world.log_refusal(&format!("on {member}"), result)).await
    }
}

async fn within<T>(
    handle: &WorldHandle,
    limit: Micros,
    task: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(task), pin!(handle.sleep(limit))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

impl World {
    /// Returns `false` if the step is excluded. A new activation ends what earlier commands have
    /// promised, even if it fails, because it may still take effect.
    fn begin_step(&mut self, step: &Step, is_repeated: bool) -> bool {
        self.trace.log(self.now, 0, || format!("operator: {step:?}, repeated: {is_repeated}"));
        let has_no_machine = step.stopped_member().is_some_and(|id| !self.members().contains(&id));
        if has_no_machine || self.is_excluded(self.exclusion_of(step, is_repeated)) {
            return false;
        }

        match step {
            Step::Command { chain, command: Command::Resume(_), .. } if !is_repeated => {
                self.chain_mut(chain).paused_above = None;
            }
            Step::Command { chain, command: Command::Begin(_), .. } if !is_repeated => {
                self.chain_mut(chain).forget_handover();
            }
            Step::State { chain, command: StateCommand::Ceiling(_), .. } => {
                self.chain_mut(chain).paused_above = None;
            }
            Step::State {
                chain,
                command: StateCommand::Raise(_) | StateCommand::Import(_),
                ..
            } => {
                self.chain_mut(chain).forget_handover();
            }
            Step::State { chain, member, command: StateCommand::Reset } => {
                let chain = self.chain_mut(chain);
                chain.forget_handover();
                chain.reset_on = Some(*member);
                self.stop_for_state_loss(*member);
            }
            _ => {}
        }
        true
    }

    /// The lowest threshold of a chain's key on any member. They differ during a change.
    pub(super) fn threshold_of(&self, chain: &ChainId) -> Option<usize> {
        self.member_homes().filter_map(|home| Some(home.keys().get(chain)?.1)).min()
    }

    fn is_suspended(&self, chain: &ChainId) -> bool {
        let mut stored = self.member_homes().filter_map(|home| home.watermark_of(chain));
        stored.any(|stored| stored.record.suspended_at().is_some())
    }

    /// Checks a member whose command has reported a change. A stop must be on its disk. A lifting
    /// may still be on its way there, because the peers would repeat it after a crash.
    fn check_effect(&mut self, member: MemberId, request: &Request, was_suspended: bool) {
        let home = self.home_of(member);
        let record = match request.command {
            Command::Begin(_) | Command::Resume(_) => {
                let Some(own) = self.process_of(member) else { return };
                own.engine.proven_record(&request.chain).cloned()
            }
            _ => home.watermark_of(&request.chain).map(|stored| stored.record),
        };
        let has_effect = record.is_some_and(|record| match &request.command {
            // Restored and new members learn of a removal only if it is a stop on the disk.
            Command::Remove => record.is_removed(),
            Command::Rename(to) => home.is_configured(to) && home.watermark_of(to).is_some(),
            Command::Begin(_) => !matches!(record.state(), KeyState::Staged | KeyState::HandedOver),
            // `resume` lifts a suspension first, and warns that a pause remains.
            Command::Resume(_) if was_suspended => record.suspended_at().is_none(),
            Command::Resume(_) => {
                !matches!(record.state(), KeyState::ActiveUpTo(_) | KeyState::Suspended(_))
            }
            // A pause needs only a threshold. `chains` holds the cluster to the reported height.
            _ => {
                let stored = self.member_homes().filter_map(|it| it.watermark_of(&request.chain));
                let stopped = stored.filter(|stored| stored.record.state() != KeyState::Active);
                self.threshold_of(&request.chain).is_some_and(|needed| stopped.count() >= needed)
            }
        });
        if !has_effect {
            self.report_violation(format!("{:?} has its stated effect", request.command), None);
        }
    }

    /// Holds the cluster to a stop that a command has reported. Another signer may start at once.
    fn note_outcome(&mut self, request: &Request, outcome: &Outcome, starts_other_signer: bool) {
        let chain = self.chain_mut(&request.chain);
        let is_removed = request.command == Command::Remove
            && matches!(outcome, Ok(Conclusion::Changed(_) | Conclusion::PartlyRemoved(_)));
        let Some(limit) = reported_limit(outcome).or(is_removed.then_some(chain.height)) else {
            return;
        };

        match request.command {
            Command::Pause(_) => chain.paused_above = Some(limit),
            _ => chain.handed_over_above = Some(limit),
        }
        if starts_other_signer {
            chain.other_signer_above.get_or_insert(limit);
        }
    }

    /// Runs a step that waits for no peer.
    pub(super) fn perform_at_once(&mut self, step: &Step) -> bool {
        match step {
            Step::Import { file, origin, .. } => self.import_into_stopped(file, *origin),
            Step::State { chain, member, command } => {
                let has_succeeded = self.run_state_command(*member, chain, *command);
                if has_succeeded && command.may_approve() {
                    self.backups.push((*member, self.home_of(*member).copy()));
                }
                has_succeeded
            }
            Step::Configure { chain, members } => {
                self.add_table(chain, members);
                true
            }
            Step::ForeignVote(chain) => {
                self.show_foreign_vote(chain, self.chains.all[chain].height + 1)
            }
            Step::Command { .. } | Step::Delete { .. } | Step::Reshare(_) | Step::Propose(_) => {
                panic!("{step:?} waits")
            }
        }
    }
}
