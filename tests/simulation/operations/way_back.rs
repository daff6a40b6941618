//! Ends the faults, and follows the manual until every chain that the cluster has signs again.

use cosigner::types::{ChainId, MemberId};
use cosigner::watermark::{KeyState, Record};
use cosigner_engine::key_state::{Command, SignedSince, StartingPoint};

use super::Operator;
use super::steps::Step;
use crate::chains::{BLOCK_INTERVAL, REPLAY_BLOCKS};
use crate::world::World;

/// A key can be recovered, handed over, suspended and paused at once, and each needs a command.
const MAX_REMEDIES: usize = 6;

/// The node asks a random cosigner, which may be one that cannot sign.
const BLOCKS_FOR_A_VOTE: u64 = REPLAY_BLOCKS + 8;

impl Operator {
    pub(super) async fn way_back(&mut self) {
        self.handle.with(World::end_operations).await;

        self.repair_members().await;
        let mut stopped = self.repair_chains().await;
        self.count("way back without a cluster recovery", stopped.is_empty()).await;
        if !stopped.is_empty() {
            let recover = |world: &mut World| {
                world.stop_all();
                world.recover_disks_or_backups()
            };
            let plan = self.handle.with(recover).await;
            self.activate_recovered(plan).await;
            stopped = self.repair_chains().await;
        }

        if !stopped.is_empty() {
            let property = format!("the manual's procedure leads back to signing: {stopped:?}");
            self.handle.with(|world| world.report_violation(property, None)).await;
        }
    }

    /// Finishes a membership change, and replaces the members that are lost or obsolete.
    async fn repair_members(&mut self) {
        self.finish_or_withdraw().await;
        self.wait_until(World::is_settled).await;
        if let Some(member) = self.handle.with(|world| world.obsolete_member()).await {
            self.lose_machine(member).await;
        }
        self.replace_lost_members().await;
        self.finish_or_withdraw().await;
    }

    /// Returns the chains that still do not sign.
    async fn repair_chains(&mut self) -> Vec<ChainId> {
        let mut stopped = Vec::new();
        for chain in self.chains.clone() {
            let id = chain.clone();
            if self.handle.with(move |world| world.has_threshold_of(&id)).await
                && !self.repair(&chain).await
            {
                stopped.push(chain);
            }
        }
        stopped
    }

    async fn repair(&mut self, chain: &ChainId) -> bool {
        let configure = Step::Configure { chain: chain.clone(), members: self.members().await };
        self.perform(&configure, false).await;

        for _ in 0..MAX_REMEDIES {
            self.wait_until(World::is_settled).await;

            let id = chain.clone();
            let mut remedies = self.handle.with(move |world| world.remedies(&id)).await;
            if remedies.is_empty() {
                if self.gets_vote(chain).await {
                    return true;
                }
                remedies.push(Step::Reshare(chain.clone()));
            }
            let remedy = self.rng.pick(&remedies);
            self.perform(&remedy, false).await;
        }
        self.gets_vote(chain).await
    }

    async fn gets_vote(&self, chain: &ChainId) -> bool {
        let id = chain.clone();
        let before = self.handle.with(move |world| world.chain_mut(&id).last_own_vote()).await;
        for _ in 0..BLOCKS_FOR_A_VOTE {
            self.handle.sleep(BLOCK_INTERVAL).await;
            let id = chain.clone();
            if self.handle.with(move |world| world.chain_mut(&id).last_own_vote() > before).await {
                return true;
            }
        }
        false
    }
}

impl World {
    fn end_operations(&mut self) {
        self.trace.log(self.now, 0, || "the faults are over".to_owned());
        self.faults_ended = true;
        self.calm_down();
        self.forget_deletions();
        self.chains.all.values_mut().for_each(|chain| chain.other_signer_above = None);

        let leader = self.random_member();
        self.elect(Some(leader));
    }

    /// A member whose disk knows other members or machines than the newest member list.
    fn obsolete_member(&self) -> Option<MemberId> {
        let list = self.newest_list();
        let is_obsolete = |member: &MemberId| {
            let Some(own) = self.process_of(*member) else { return true };
            let is_stuck = own.engine.snapshot().recovery.is_some() && self.is_faulty(*member);
            is_stuck || own.setup().cluster.borrow().members() != list.members()
        };
        self.members().into_iter().find(is_obsolete)
    }

    /// Whether a threshold of members have a key of the chain.
    fn has_threshold_of(&self, chain: &ChainId) -> bool {
        let keys = Vec::from_iter(self.member_homes().filter_map(|home| home.keys().remove(chain)));
        keys.iter().any(|(_, threshold)| keys.len() >= *threshold)
    }

    /// The commands that `cosigner status` suggests on the cosigners whose key is stopped.
    fn remedies(&self, chain: &ChainId) -> Vec<Step> {
        let begin = Command::Begin(StartingPoint::Chain);
        let remedy = |record: &Record| match (record.recovery_stop(), record.state()) {
            (Some(stop), _) => Some(Step::Command {
                chain: chain.clone(),
                command: begin.clone(),
                recovery: Some(stop.id),
                origin: None,
            }),
            (None, KeyState::Active) => None,
            (None, KeyState::ActiveUpTo(_) | KeyState::Suspended(_)) => {
                Some(Step::command(chain, Command::Resume(SignedSince::Unknown)))
            }
            (None, _) => Some(Step::command(chain, begin.clone())),
        };
        self.processes
            .values()
            .filter_map(|own| own.engine.proven_record(chain))
            .filter_map(remedy)
            .collect()
    }
}
