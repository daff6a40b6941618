//! Edits `cosigner.toml` by hand: deletes a chain's table on any cosigners, and adds it again.

use cosigner::types::{ChainId, MemberId};

use super::steps::Step;
use super::{Operator, Playbook};
use crate::home::Home;
use crate::world::World;

impl Operator {
    /// A deletion, which the operator sometimes regrets at once.
    pub(super) async fn edit_tables(&mut self, chain: ChainId) -> Playbook {
        let members = self.some_members().await;
        let mut playbook = vec![Step::Delete { chain: chain.clone(), members }];
        if self.rng.per_mille(500) {
            playbook.push(Step::Configure { chain, members: self.some_members().await });
        }
        playbook
    }

    async fn some_members(&mut self) -> Vec<MemberId> {
        let mut members = self.members().await;
        if self.rng.per_mille(600) {
            members.retain(|_| self.rng.per_mille(600));
        }
        members
    }

    /// Returns whether the remaining cosigners are too few to sign.
    pub(super) async fn delete_table(&mut self, chain: ChainId, members: Vec<MemberId>) -> bool {
        let id = chain.clone();
        self.handle.with(move |world| world.delete_table(&id, &members)).await;
        self.wait_until(|world| world.processes.len() == world.members().len()).await;

        let starts_other_signer = self.rng.per_mille(600);
        self.handle.with(move |world| world.note_deletion(&chain, starts_other_signer)).await
    }
}

impl World {
    fn delete_table(&mut self, chain: &ChainId, members: &[MemberId]) {
        for member in self.members().into_iter().filter(|member| members.contains(member)) {
            self.remove_chain(member, chain);
        }
    }

    /// Holds the cluster to what `state show` says on the cosigners that are running without the
    /// chain. Another signer may start only if that is all of them.
    fn note_deletion(&mut self, id: &ChainId, starts_other_signer: bool) -> bool {
        let has_dropped = |home: &Home| {
            let is_inactive =
                home.watermark_of(id).is_some_and(|stored| !stored.record.state().is_active());
            is_inactive && self.process_of(home.member).is_some_and(|own| !own.serves(id))
        };
        let remaining = self.member_homes().filter(|home| !has_dropped(home)).count();
        let is_stopped = self.threshold_of(id).is_some_and(|threshold| remaining < threshold);

        let chain = self.chain_mut(id);
        if is_stopped {
            chain.deleted_above.get_or_insert(chain.height);
        }
        if remaining == 0 {
            chain.handed_over_above.get_or_insert(chain.height);
            if starts_other_signer {
                chain.other_signer_above.get_or_insert(chain.height);
            }
        }
        is_stopped
    }

    /// Restores the table on those of `members` that have the chain's key, and restarts them.
    pub(super) fn add_table(&mut self, chain: &ChainId, members: &[MemberId]) {
        for member in self.members().into_iter().filter(|member| members.contains(member)) {
            let home = self.home_of(member);
            if home.has_key(chain) && !home.is_configured(chain) {
                self.stop(self.own_seat(member));
                self.home_of(member).add_chain(chain, &self.initial_key);
            }
        }
    }

    /// A deletion on only some cosigners may not outlast a stale disk or a change of members.
    pub(super) fn forget_deletions(&mut self) {
        self.chains.all.values_mut().for_each(|chain| chain.deleted_above = None);
    }
}
