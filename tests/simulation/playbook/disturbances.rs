//! What must not change the state of a key: restored disks, old commands and a malicious cosigner.

use std::collections::BTreeMap;

use cosigner::privval::{VoteEncoding, sign_bytes};
use cosigner::types::{ChainId, Height, MemberId};
use cosigner::watermark::{Record, ledger};
use cosigner_core::provenance::{ForeignVote, SignedVote};
use cosigner_engine::key_state::{Command, SignedSince, StartingPoint};
use cosigner_engine::protocol::{KnownWatermark, Message};
use cosigner_engine::signing::KeyCommand;
use tokio::sync::{oneshot, watch};

use super::{Playbook, Stop, request};
use crate::command_line::CommandLine;
use crate::keys::{chain, sign_whole};
use crate::plan::{KeySetup, MS};
use crate::validators::{Purpose, prevote};
use crate::world::{NO_PROCESS, World};

impl Playbook {
    pub(super) async fn disturb_stop(&mut self, stop: Stop) {
        self.disturb(Some(stop)).await;

        // The operators return to the prompts that they left open during the previous stop.
        self.absence = watch::Sender::default();
        for command in self.history.clone() {
            self.run_on(&self.members(), request(&command, false)).await;
        }
        self.handle.sleep(700 * MS).await;
        self.check(Some(stop)).await;

        if stop != Stop::Suspension && self.rng.per_mille(200) {
            self.handle.with(move |world| world.lift_on_one_disk(stop)).await;
            self.check(Some(stop)).await;
        }
        if stop != Stop::Suspension && self.rng.per_mille(300) {
            self.leave_prompts_open(stop).await;
        }
    }

    pub(super) async fn disturb(&mut self, stop: Option<Stop>) {
        let tolerates_malice =
            matches!(self.plan.key_setup, KeySetup::Shares(t, n) if 2 * t > n + 1);
        if tolerates_malice && self.rng.per_mille(500) {
            let member = self.rng.pick(&self.members());
            self.handle.with(move |world| world.forge_key_state(member, stop.is_none())).await;
            self.check(stop).await;
            // Its peers keep its last report until it reconnects.
            self.handle
                .with(move |world| {
                    world.kill(world.serving(world.own_seat(member)).unwrap(), false)
                })
                .await;
        } else if self.rng.per_mille(600) {
            self.handle.with(World::roll_back).await;
        }
        self.check(stop).await;
    }

    /// Checks the state, and asks for votes at the other signer's last height and at a new one.
    async fn check(&self, stop: Option<Stop>) {
        self.converge(stop).await;
        for is_new in [false, true] {
            self.handle
                .with(move |world| {
                    let foreign = world.oracle.foreign_heights.last().map(|range| *range.end());
                    let new =
                        world.highest_height().max(world.oracle.other_signer_above.unwrap_or(0))
                            + 1;
                    let height = Height::new(foreign.filter(|_| !is_new).unwrap_or(new)).unwrap();
                    let pid = world.random_process().unwrap();
                    world.ask(pid, prevote(height, 1, 0), None, Purpose::Noise);
                })
                .await;
            self.handle.sleep(150 * MS).await;
        }
        self.converge(stop).await;
    }

    async fn leave_prompts_open(&mut self, stop: Stop) {
        let command = match stop {
            Stop::Pause => {
                Command::Resume(self.rng.pick(&[SignedSince::Nothing, SignedSince::Unknown]))
            }
            _ => Command::Begin(self.rng.pick(&[
                StartingPoint::Chain,
                StartingPoint::Height { height: 5000, may_be_far_ahead: true },
            ])),
        };
        for member in self.members() {
            let line = CommandLine::unattended(self.absence.subscribe());
            let run = line.run(self.handle.clone(), member, request(&command, true));
            self.handle.with(|world| world.spawn(NO_PROCESS, async { drop(run.await) })).await;
        }
        self.handle.sleep(300 * MS).await;
    }
}

impl World {
    pub(super) fn suspend(&mut self) {
        self.validators.highest = self.highest_height() + 10;
        assert!(self.show_foreign_vote(chain(), self.validators.highest));
        self.start_other_signer(self.validators.highest - 1);
    }

    /// Gives one cosigner a ceiling far above the chain.
    pub(super) fn pause_one_cosigner(&mut self) {
        let ceiling = Height::new(self.highest_height() + 500).unwrap();
        let pids = self.pids();
        let pid = self.rng.pick(&pids);
        self.command(
            pid,
            chain().clone(),
            KeyCommand::Pause { ceiling, after: 0 },
            oneshot::channel().0,
        );
    }

    /// Shows a foreign vote to the running cosigners, as the chain check does. Returns whether
    /// their statements prove it.
    pub fn show_foreign_vote(&mut self, chain: &ChainId, height: i64) -> bool {
        let fields = prevote(Height::new(height).unwrap(), 2, 0);
        let signature = sign_whole(&sign_bytes(chain, &fields));
        let verifier = &self.initial_key.key.verifier;
        let vote = SignedVote::verify(chain, verifier, VoteEncoding::Standard, &fields, &signature)
            .unwrap();

        let statements = self
            .processes
            .values()
            .filter_map(|own| Some((own.member, own.engine.testify(chain, &vote.claim())?)));
        let mut others: BTreeMap<_, _> = statements.collect();
        let Some((_, own)) = others.pop_first() else { return false };
        let Some(foreign) = ForeignVote::prove(&vote, &own, &others) else { return false };
        for pid in self.pids() {
            self.command(
                pid,
                chain.clone(),
                KeyCommand::Suspend(foreign.clone().into()),
                oneshot::channel().0,
            );
        }
        true
    }

    /// Runs `state ceiling --clear` or `state raise` on one cosigner.
    fn lift_on_one_disk(&mut self, stop: Stop) {
        let member = self.random_member();
        self.trace.log(self.now, NO_PROCESS, || format!("the operator lifts the stop on {member}"));
        assert!(match stop {
            Stop::Pause => self.set_ceiling(member, None),
            _ => self.raise_to(member, self.highest_height() + 1),
        });
    }

    /// Has a member report a new pause, or that all stops are lifted.
    fn forge_key_state(&mut self, from: MemberId, reports_pause: bool) {
        let seat = self.own_seat(from);
        let own = &self.processes[&self.serving(seat).unwrap()];
        let mut forged = own.engine.proven_record(chain()).unwrap().ledger();
        let number = forged.pauses.contested.max(forged.handovers.contested) + 10;
        if reports_pause {
            forged.pauses.held = vec![ledger::Stop { number, level: 1 }];
        } else {
            (forged.pauses, forged.handovers, forged.left_out) =
                (all_lifted(number), all_lifted(number), None);
        }

        let record = Record::never_signed(self.wall(seat))
            .with_ceiling(Height::new(1).ok().filter(|_| reports_pause));
        let mut known =
            KnownWatermark::from_record(chain().clone(), self.initial_key.key.id, &record, 0);
        known.ledger = Some(forged.into());
        self.trace.log(self.now, own.pid, || format!("forges {known:?}"));
        for to in self.plan.members().into_iter().filter(|to| *to != from) {
            self.deliver_replay(from, to, Message::KeyStates(vec![known.clone()]));
        }
    }
}

fn all_lifted<L>(through: u64) -> ledger::Stops<L> {
    ledger::Stops { approved: through, contested: through, lifted: through, ..Default::default() }
}
