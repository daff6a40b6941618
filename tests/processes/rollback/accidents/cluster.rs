//! A 2-of-3 whose members are stopped between the steps of a schedule. At its end the key goes to another signer.

use super::{Chain, Images, Outcome, TIMEOUT, export, reboot, state};
use crate::support::asker::Asker;
use crate::support::cluster::{CHAIN, Cluster, Shape};
use crate::support::rng::Rng;
use crate::support::wait;

const STEPS: u32 = 12;
const MEMBERS: [usize; 3] = [1, 2, 3];

struct Three {
    cluster: Cluster,
    chain: Chain,
    /// The member whose disk goes back in this schedule: the design bears one at a time.
    unlucky: usize,
    images: Images,
    /// Its disk was restored, and the others have not told it yet what was signed.
    is_restored: bool,
    votes: u32,
}

pub fn schedule(rng: &mut Rng) -> Outcome {
    let mut three = Three::new(rng.pick(&MEMBERS));
    three.run(&MEMBERS)?;
    let unlucky = three.unlucky;
    three.images.take(&three.cluster, unlucky);
    for _ in 0..STEPS {
        let other = rng.pick(&three.others());
        match rng.below::<u8>(10) {
            0..=3 => three.run(&[unlucky, other])?,
            4 => three.run(&MEMBERS)?,
            5..=6 => {
                three.trust_disk();
                three.images.take(&three.cluster, unlucky);
            }
            _ => {
                three.images.restore(&three.cluster, unlucky, rng);
                three.is_restored = true;
                if rng.pick(&[true, false]) {
                    reboot(&three.cluster, unlucky);
                }
            }
        }
    }
    // `state export` asks for the files of at least two members.
    let from = [unlucky, rng.pick(&three.others())];
    if let [Some(one), Some(other)] = from.map(|id| export(&three.cluster, id, CHAIN)) {
        three.chain.check_export(one.max(other))?;
    }
    Ok(three.votes)
}

impl Three {
    fn new(unlucky: usize) -> Self {
        let mut asker = Asker::listen();
        let cluster = Cluster::new(Shape::new(2, 3).validator_of_all(&asker.address()));
        asker.verify_with(cluster.public_key());
        let (chain, images) = (Chain::new(CHAIN, asker), Images::default());
        Self { cluster, chain, unlucky, images, is_restored: false, votes: 0 }
    }

    fn others(&self) -> Vec<usize> {
        MEMBERS.into_iter().filter(|id| *id != self.unlucky).collect()
    }

    /// After a reboot, and only for a disk that is current.
    fn trust_disk(&self) {
        if !self.is_restored {
            reboot(&self.cluster, self.unlucky);
            state(&self.cluster, self.unlucky, "trust\n", &["trust-disk"]);
        }
    }

    /// Starts these, asks for a conflicting vote and for a new one, and kills them.
    fn run(&mut self, ids: &[usize]) -> Result<(), String> {
        println!("  members {ids:?} run");
        let before = self.cluster.log(self.unlucky).len();
        ids.iter().for_each(|id| self.cluster.start(*id));
        let is_free = |cluster: &Cluster| ids.iter().all(|id| cluster.fenced(*id).is_none());
        // Two do not get enough answers, unless the operator's word counts.
        let can_sign = is_free(&self.cluster)
            || ids == MEMBERS
            || self.cluster.log(self.unlucky)[before..].contains("trusting this disk");
        if can_sign {
            wait::until(TIMEOUT, || self.cluster.log(self.unlucky), || is_free(&self.cluster));
            self.is_restored &= ids != MEMBERS;
            self.chain.ask_in_conflict(&self.cluster)?;
            self.votes += self.chain.advance();
        }
        ids.iter().for_each(|id| self.cluster.kill(*id));
        Ok(())
    }
}
