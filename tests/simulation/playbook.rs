//! Random sequences of commands on running cosigners. Each round stops the key, tries to disturb
//! the stop while another signer has the key, and lifts it again. It checks these properties:
//!
//! 1. The cosigners converge by themselves, also after one was cut off or restored. The exception
//!    is a pause that a fault has left on too few of them to pass it on. A second `resume` lifts it.
//! 2. A stop that was reported as done holds, and a lifted one does not return.
//! 3. No repeated or delayed command lifts a later stop, and a lifting carries its floor.
//! 4. Simultaneous commands all succeed, and only an export needs more
//!    than a threshold of cosigners.
//! 5. A tolerated malicious cosigner can neither stop the key nor lift a stop.

mod disturbances;

use std::time::Duration;

use cosigner::types::{MemberId, Threshold};
use cosigner::watermark::KeyState;
use cosigner::watermark::ledger::Occasion;
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::key_state::{
    Command, Conclusion, Request, RpcChoice, SignedSince, StartingPoint,
};
use futures_util::future::join_all;
use tokio::sync::watch;

use super::command_line::{CommandLine, Outcome};
use super::key_host::new_id;
use super::keys::chain;
use super::plan::{MS, Micros, Plan, SECOND};
use super::random::Rng;
use super::tasks::WorldHandle;
use super::world::{NO_PROCESS, Process, World};

const ROUNDS: usize = 3;
const RACES: usize = 15;
/// The value of `--wait` for a command that may fail.
const WAIT: Duration = Duration::from_secs(4);
/// Long enough to notice a dead link, restart and recover.
const CONVERGENCE_TIMEOUT: Micros = 20 * SECOND;

#[derive(Default)]
pub struct PlaybookState {
    /// Suspends the random faults.
    pub is_calm: bool,
    /// Whether a call across a partition times out, instead of failing at once.
    pub drops_calls: bool,
    /// Members are offline for a command. The end of an earlier partition must not reconnect them.
    pub has_offline_members: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Pause,
    Export,
    Removal,
    Suspension,
}

struct Playbook {
    handle: WorldHandle,
    plan: Plan,
    rng: Rng,
    /// The commands that have lifted earlier stops.
    history: Vec<Command>,
    /// Dropping this lets the operators answer the prompts of the previous round.
    absence: watch::Sender<()>,
}

pub async fn run(handle: WorldHandle, plan: Plan) {
    let rng = handle.with(|world| world.rng.fork()).await;
    let mut playbook =
        Playbook { handle, plan, rng, history: Vec::new(), absence: watch::Sender::default() };

    playbook.converge(None).await;
    if playbook.plan.has_ceiling_on_one_cosigner() {
        playbook.pause_below_the_ceiling_of_one_cosigner().await;
    }
    if playbook.plan.is_race() {
        for _ in 0..RACES {
            playbook.race().await;
        }
    } else {
        for _ in 0..ROUNDS {
            playbook.round().await;
        }
    }
    playbook.handle.with(World::end_faults).await;
}

/// Only a command that reads its height from the chain gets an RPC.
pub fn request(command: &Command, is_interactive: bool) -> Request {
    let needs_rpc = matches!(
        command,
        Command::Begin(StartingPoint::Chain) | Command::Resume(SignedSince::Unknown)
    );
    let urls = RpcUrls::new(vec!["http://node.invalid".parse().unwrap()]).unwrap();
    let rpc = needs_rpc.then_some(RpcChoice { urls, is_from_flag: true });
    Request {
        rpc,
        wait: Some(WAIT),
        is_interactive,
        ..Request::new(chain().clone(), command.clone())
    }
}

/// The height above which a command has told its operator that another signer may start.
pub fn reported_limit(outcome: &Outcome) -> Option<i64> {
    match outcome.as_ref().ok()? {
        Conclusion::Exported { last, .. } => Some(last.map_or(0, |hrs| hrs.height.get())),
        Conclusion::Changed(text) | Conclusion::Unchanged(text) => {
            text.split_once("Nothing above height ")?.1.split(' ').next()?.parse().ok()
        }
        Conclusion::Pending(_) | Conclusion::PartlyRemoved(_) => None,
    }
}

impl Playbook {
    async fn round(&mut self) {
        let stop = match self.rng.pick(&[
            Stop::Pause,
            Stop::Pause,
            Stop::Export,
            Stop::Removal,
            Stop::Suspension,
        ]) {
            // A simulated process always loads a whole key, and only that key can make a foreign
            // vote.
            Stop::Removal if self.plan.key_setup.is_whole() => Stop::Export,
            Stop::Suspension if !self.plan.key_setup.is_whole() => Stop::Pause,
            stop => stop,
        };
        if self.rng.per_mille(100) {
            self.succeed(&Command::Rename(new_id()), &self.members()).await;
            self.converge(None).await;
        }

        self.impose(stop).await;
        self.converge(Some(stop)).await;
        self.disturb_stop(stop).await;

        self.lift(stop).await;
        self.converge(None).await;
        self.disturb(None).await;
        self.handle.with(|world| world.stats.lifted_stops += 1).await;
    }

    /// Every operator reads a height from the chain, so their commands must agree on one.
    async fn race(&mut self) {
        let pause = (Stop::Pause, Command::Pause(None), Command::Resume(SignedSince::Unknown));
        let export = (
            Stop::Export,
            Command::Export { shows_warnings: true },
            Command::Begin(StartingPoint::Chain),
        );
        let (stop, impose, lift) = if self.rng.per_mille(700) { pause } else { export };

        self.succeed(&impose, &self.members()).await;
        self.converge(Some(stop)).await;
        self.handle.with(|world| world.stop_other_signer(true)).await;
        self.succeed(&lift, &self.members()).await;
        self.converge(None).await;
    }

    async fn impose(&mut self, stop: Stop) {
        let command = match stop {
            Stop::Suspension => return self.handle.with(World::suspend).await,
            Stop::Removal => return self.remove_and_add_again().await,
            Stop::Export => Command::Export { shows_warnings: true },
            Stop::Pause => {
                let ceiling = self.handle.with(|world| world.highest_height() + 500).await;
                Command::Pause(self.rng.pick(&[None, Some(ceiling)]))
            }
        };

        let has_faults = self.rng.per_mille(300);
        if has_faults && self.try_under_faults(&command).await {
            return;
        }
        let members = if stop == Stop::Export { self.members() } else { self.quorum().await };
        self.succeed(&command, &members).await;

        if !has_faults {
            self.check_one_pause_number().await;
        }
    }

    /// One cosigner must lower its ceiling, as it does when simultaneous pauses reach it in another
    /// order than its peers.
    async fn pause_below_the_ceiling_of_one_cosigner(&mut self) {
        self.handle.with(World::pause_one_cosigner).await;
        let approvers: Vec<_> =
            self.members().into_iter().take(self.plan.key_setup.t().into()).collect();
        self.succeed(&Command::Pause(None), &approvers).await;
        self.check_one_pause_number().await;

        self.converge(Some(Stop::Pause)).await;
        self.lift(Stop::Pause).await;
        self.converge(None).await;
    }

    async fn check_one_pause_number(&self) {
        if !self.handle.with(|world| world.members_with_a_later_pause()).await.is_empty() {
            self.fail("a pause has one number on all cosigners".to_owned()).await;
        }
    }

    async fn remove_and_add_again(&mut self) {
        let members = self.quorum().await;
        self.succeed(&Command::Remove, &members).await;

        self.handle.with(World::calm_down).await;
        let is_removed = move |world: &World| {
            world.is_settled()
                && world.processes.values().filter(|own| own.has_chain_loaded).all(|own| {
                    !members.contains(&own.member)
                        && !own.engine.proven_record(chain()).unwrap().state().is_active()
                })
        };
        self.wait_until("every cosigner drops or stops a removed chain", is_removed).await;

        self.handle
            .with(|world| {
                world.oracle.other_signer_above = Some(world.highest_on_disk());
                world.homes.iter().for_each(|home| home.add_chain(chain(), &world.initial_key));
                world.pids().into_iter().for_each(|pid| world.kill(pid, false));
            })
            .await;
    }

    async fn lift(&mut self, stop: Stop) {
        let has_signed = stop != Stop::Pause || self.rng.per_mille(700);
        let prepare = move |world: &mut World| {
            world.stop_other_signer(has_signed);
            world.members_with_a_later_pause()
        };
        let ahead = self.handle.with(prepare).await;

        self.run_lifting(stop, has_signed).await;
        if !ahead.is_empty() {
            self.resume_again(ahead).await;
        }
    }

    async fn run_lifting(&mut self, stop: Stop, has_signed: bool) {
        if self.rng.per_mille(300) {
            let command = self.lifting(stop, has_signed).await;
            let is_done = self.try_under_faults(&command).await;
            if is_done || self.handle.with(|world| world.has_converged(None)).await {
                return;
            }
        }
        let (members, command) = (self.quorum().await, self.lifting(stop, has_signed).await);
        self.succeed(&command, &members).await;

        // `--no-other-signer` may be reused for ten minutes.
        self.history.extend(has_signed.then_some(command));
    }

    /// Follows the remedy for cosigners that stay paused, because they hold a later pause and have
    /// missed the `resume`. All others must be active without it.
    async fn resume_again(&mut self, ahead: Vec<MemberId>) {
        self.handle.with(World::calm_down).await;
        let are_others_active = move |world: &World| {
            let mut others = world.processes.values().filter(|own| !ahead.contains(&own.member));
            world.is_settled() && others.all(|own| has_stop(own, None))
        };
        self.wait_until("only a cosigner with a later pause stays paused", are_others_active).await;

        self.succeed(&Command::Resume(SignedSince::Unknown), &self.members()).await;
    }

    async fn lifting(&mut self, stop: Stop, has_other_signed: bool) -> Command {
        let height = self.handle.with(|world| world.highest_height() + 1).await;
        match stop {
            _ if !has_other_signed => Command::Resume(SignedSince::Nothing),
            Stop::Pause | Stop::Suspension => {
                Command::Resume(self.rng.pick(&[SignedSince::UpTo(height), SignedSince::Unknown]))
            }
            Stop::Export | Stop::Removal => Command::Begin(self.rng.pick(&[
                StartingPoint::Height { height, may_be_far_ahead: false },
                StartingPoint::Chain,
            ])),
        }
    }

    fn members(&self) -> Vec<MemberId> {
        self.plan.members().into_iter().collect()
    }

    /// All members, or only a threshold, with the others cut off.
    async fn quorum(&mut self) -> Vec<MemberId> {
        let mut members = self.members();
        let size = self.rng.pick(&[
            self.plan.key_setup.t(),
            self.plan.key_setup.n(),
            self.plan.key_setup.n(),
        ]);
        let drops_calls = size < self.plan.key_setup.n() && self.rng.per_mille(250);
        self.handle.with(move |world| world.playbook.drops_calls = drops_calls).await;
        while members.len() > size.into() {
            let offline = self.rng.pick(&members);
            members.retain(|member| *member != offline);
            let cut_off = move |world: &mut World| {
                world.playbook.has_offline_members = true;
                world.cut_off(offline, 3600 * SECOND);
            };
            self.handle.with(cut_off).await;
        }
        members
    }

    /// Runs a command on these members at about the same time. The other signer starts as soon as
    /// one of them allows it.
    async fn run_on(&mut self, members: &[MemberId], request: Request) -> Vec<Outcome> {
        let spread = self.rng.pick(&[MS, 20 * MS, 100 * MS, 500 * MS]);
        let runs = members.iter().map(|&member| {
            let (handle, request, delay) =
                (self.handle.clone(), request.clone(), self.rng.below(spread));
            async move {
                handle.sleep(delay).await;
                let outcome = CommandLine::default().run(handle.clone(), member, request).await;
                if let Some(limit) = reported_limit(&outcome) {
                    handle.with(move |world| world.start_other_signer(limit)).await;
                }
                outcome
            }
        });
        join_all(runs).await
    }

    async fn succeed(&mut self, command: &Command, members: &[MemberId]) {
        let request = Request { wait: Some(15 * WAIT), ..request(command, true) };
        for outcome in self.run_on(members, request).await {
            // The chain can pass a ceiling before all cosigners have it, as the manual says.
            let is_overrun = *command == Command::Pause(None)
                && format!("{outcome:?}").contains("is paused, but");
            if !is_done(&outcome) && !is_overrun {
                self.fail(format!("simultaneous commands succeed: {command:?} gives {outcome:?}"))
                    .await;
            }
        }
    }

    /// Returns whether any cosigner has reported the command as done. If none has, the operators
    /// withdraw their approvals.
    async fn try_under_faults(&mut self, command: &Command) -> bool {
        self.handle
            .with(|world| {
                world.playbook.is_calm = false;
                world.run_after(SECOND, |world| world.playbook.is_calm = true);
            })
            .await;
        let outcomes = self.run_on(&self.members(), request(command, true)).await;

        self.handle.with(World::calm_down).await;
        self.wait_until("the cosigners reconnect", World::is_settled).await;
        if outcomes.iter().any(is_done) {
            return true;
        }
        self.handle
            .with(|world| world.pids().into_iter().for_each(|pid| world.withdraw(pid, |_, _| ())))
            .await;
        self.handle.sleep(SECOND).await;
        false
    }

    /// Ends all faults, and waits until every cosigner has this stop. Then backs up the disks.
    async fn converge(&self, stop: Option<Stop>) {
        self.handle.with(World::calm_down).await;
        let property = format!("all cosigners converge on the stop {stop:?}");
        self.wait_until(&property, move |world| world.is_settled() && world.has_converged(stop))
            .await;

        self.handle
            .with(|world| {
                world.backups.extend(world.homes.iter().map(|home| (home.member, home.copy())))
            })
            .await;
    }

    async fn wait_until(
        &self,
        property: &str,
        holds: impl Fn(&World) -> bool + Clone + Send + 'static,
    ) {
        if !self.handle.wait_until(CONVERGENCE_TIMEOUT, holds).await {
            self.fail(property.to_owned()).await;
        }
    }

    async fn fail(&self, property: String) {
        self.handle
            .with(|world| {
                for (pid, own) in &world.processes {
                    world.trace.log(world.now, *pid, || {
                        format!("has {:?}", own.engine.proven_record(chain()))
                    });
                }
                world.report_violation(property, None);
            })
            .await;
    }
}

pub fn is_done(outcome: &Outcome) -> bool {
    !matches!(outcome, Err(_) | Ok(Conclusion::Pending(_)))
}

fn has_stop(own: &Process, stop: Option<Stop>) -> bool {
    matches!(
        (stop, own.engine.proven_record(chain()).map(|record| record.state())),
        (None, Some(KeyState::Active))
            | (Some(Stop::Pause), Some(KeyState::ActiveUpTo(_)))
            | (Some(Stop::Export), Some(KeyState::HandedOver))
            | (Some(Stop::Removal), Some(KeyState::LeftOut | KeyState::Staged))
            | (Some(Stop::Suspension), Some(KeyState::Suspended(_)))
    )
}

impl World {
    pub fn pids(&self) -> Vec<super::world::Pid> {
        self.processes.keys().copied().collect()
    }

    pub fn calm_down(&mut self) {
        self.playbook = PlaybookState { is_calm: true, ..PlaybookState::default() };
        self.heal(&Vec::from_iter(self.blocked.iter().copied()));
    }

    /// Whether all cosigners are running, recovered and connected.
    pub fn is_settled(&self) -> bool {
        let members = self.members();
        self.processes.len() == members.len()
            && self.processes.values().all(|own| {
                let reaches =
                    |peer: &MemberId| *peer == own.member || self.link_to(own.pid, *peer).is_some();
                members.iter().all(reaches)
                    && !own.keys.is_reload_pending()
                    && own.engine.snapshot().recovery.is_none()
            })
    }

    fn has_converged(&self, stop: Option<Stop>) -> bool {
        self.processes.values().all(|own| has_stop(own, stop))
    }

    /// The cosigners that hold the pause under a later number than the rest, if they are too few to
    /// pass it on. A fault can cut a cosigner off between lowering its ceiling and telling its peers.
    fn members_with_a_later_pause(&self) -> Vec<MemberId> {
        let number =
            |own: &Process| Some(Occasion::from_record(own.engine.proven_record(chain())?).pause);
        let latest = self.processes.values().filter_map(number).max();
        let ahead = self.processes.values().filter(|own| number(own) == latest);
        let ahead: Vec<MemberId> = ahead.map(|own| own.member).collect();

        let threshold = Threshold::new(self.plan.key_setup.t(), self.plan.key_setup.n()).unwrap();
        if ahead.len() < threshold.required_limit_reports() { ahead } else { Vec::new() }
    }

    fn highest_on_disk(&self) -> i64 {
        let marks = self.homes.iter().filter_map(|home| home.watermark()?.record.hrs());
        marks.max().map_or(0, |hrs| hrs.height.get())
    }

    fn start_other_signer(&mut self, above: i64) {
        self.trace.log(self.now, NO_PROCESS, || format!("another signer begins above {above}"));
        if self.own_votes.iter().any(|vote| vote.hrs().height.get() > above) {
            self.report_violation(format!("nothing was signed above the reported {above}"), None);
        }
        let limit = self.oracle.other_signer_above.get_or_insert(above);
        *limit = above.min(*limit);
    }

    /// The other signer's node is ahead of the cosigners' node, which has yet to ask for its
    /// heights.
    fn stop_other_signer(&mut self, has_signed: bool) {
        let Some(above) = self.oracle.other_signer_above.take().filter(|_| has_signed) else {
            return;
        };
        let last = self.highest_height().max(above) + 5;
        self.trace.log(self.now, NO_PROCESS, || format!("the other signer stops after {last}"));
        self.oracle.foreign_heights.push(above + 1..=last);
        self.validators.highest = last;
    }
}
