//! Accident schedules for a 2-of-3 cluster. The cosigners are stopped between steps. At the end,
//! the state is exported for another signer.
//!
//! A schedule is a random sequence of runs, disk images, restores and reboots. It fails if a height
//! can be signed twice. The operator may vouch for a disk with `state trust-disk` instead of
//! waiting for state recovery.

use super::{Chain, Images, Outcome, TIMEOUT, export, reboot, run_state_command};
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::mock_node::MockNode;
use support::rng::Rng;
use support::wait;

const STEPS: u32 = 12;
const MEMBERS: [usize; 3] = [1, 2, 3];

struct ClusterScenario {
    cluster: Cluster,
    chain: Chain,
    /// The only cosigner whose disk is rolled back. The design tolerates one rollback at a time.
    victim: usize,
    images: Images,
    /// That cosigner's disk was restored, and it has not completed state recovery yet.
    is_restored: bool,
    votes: u32,
}

/// Runs one random schedule.
pub fn schedule(rng: &mut Rng) -> Outcome {
    let mut scenario = ClusterScenario::new(rng.pick(&MEMBERS));
    scenario.run(&MEMBERS)?;
    let victim = scenario.victim;
    scenario.images.take(&scenario.cluster, victim);

    for _ in 0..STEPS {
        let other = rng.pick(&scenario.others());
        match rng.below::<u8>(10) {
            0..=3 => scenario.run(&[victim, other])?,
            4 => scenario.run(&MEMBERS)?,
            5..=6 => {
                scenario.trust_disk();
                scenario.images.take(&scenario.cluster, victim);
            }
            _ => {
                scenario.images.restore(&scenario.cluster, victim, rng);
                scenario.is_restored = true;
                if rng.pick(&[true, false]) {
                    reboot(&scenario.cluster, victim);
                }
            }
        }
    }

    // `state export` tells the operator to collect the files of at least two cosigners.
    let from = [victim, rng.pick(&scenario.others())];
    if let [Some(one), Some(other)] = from.map(|id| export(&scenario.cluster, id, CHAIN)) {
        scenario.chain.check_export(one.max(other))?;
    }
    Ok(scenario.votes)
}

impl ClusterScenario {
    fn new(victim: usize) -> Self {
        let mut mock_node = MockNode::listen();
        let cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
        mock_node.verify_with(cluster.public_key());
        let chain = Chain::new(CHAIN, mock_node);
        let images = Images::default();
        Self { cluster, chain, victim, images, is_restored: false, votes: 0 }
    }

    fn others(&self) -> Vec<usize> {
        MEMBERS.into_iter().filter(|id| *id != self.victim).collect()
    }

    /// Reboots the machine and runs `state trust-disk`, but only if the disk really is current.
    fn trust_disk(&self) {
        if !self.is_restored {
            reboot(&self.cluster, self.victim);
            run_state_command(&self.cluster, self.victim, "trust\n", &["trust-disk"]);
        }
    }

    /// Starts the given cosigners and kills them again. If they can sign, requests a conflicting
    /// vote and a new vote in between.
    fn run(&mut self, ids: &[usize]) -> Result<(), String> {
        println!("  members {ids:?} run");
        let before = self.cluster.log(self.victim).len();
        ids.iter().for_each(|id| self.cluster.start(*id));

        let are_recovered =
            |cluster: &Cluster| ids.iter().all(|id| cluster.recovery_status(*id).is_none());
        // Two cosigners cannot complete state recovery, unless the disk is trusted.
        let can_sign = are_recovered(&self.cluster)
            || ids == MEMBERS
            || self.cluster.log(self.victim)[before..].contains("trusting this disk");
        if can_sign {
            wait::until(TIMEOUT, || self.cluster.log(self.victim), || are_recovered(&self.cluster));
            if ids == MEMBERS {
                self.is_restored = false;
            }
            self.chain.check_conflict_refused(&self.cluster)?;
            self.votes += self.chain.advance();
        }

        ids.iter().for_each(|id| self.cluster.kill(*id));
        Ok(())
    }
}
