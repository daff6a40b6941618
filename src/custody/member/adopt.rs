//! A member takes its shard of a key that comes from outside.

use std::collections::{BTreeMap, BTreeSet};

use super::lead::{FINISHING, Members, Say, say_what_is_left};
use super::{Member, Peers, Vault, lock, unexpected};
use crate::custody::adopt::{split_elsewhere, whole_elsewhere};
use crate::custody::holders::Holders;
use crate::custody::{
    Adoption, Call, CallReply, CustodyError, Generation, Past, Proposal, PublicShard, Shard,
};
use crate::key_share::KeyShare;
use crate::types::{ChainId, ClusterKey, MemberId, Threshold};

/// The states of another program that come after the shares were made.
const EARLIER_STATE: &str = "the shares were already created by an earlier import, using the states given then. If the old \
     signer has signed since, stop all cosigners and run `cosigner state import` on each before \
     they sign";

impl<P: Peers, V: Vault> Member<P, V> {
    /// The chains for which this member has a shard in memory.
    pub fn chains_with_shard(&self) -> Vec<ChainId> {
        lock(&self.shards).keys().cloned().collect()
    }

    /// Takes this member's shard. If it is the last one, all members get shares of the key, and its watermark
    /// begins above what any of them knows to be signed. A run that was begun before and not finished is
    /// finished.
    /// The error says which shards do not fit, or which members refuse.
    pub async fn adopt(&self, shard: Shard, say: Say<'_>) -> Result<Adoption, CustodyError> {
        let (chain, kept, brought) = shard.open(self.me)?;
        let (public_key, is_whole) = (kept.public.public_key.clone(), kept.share.is_none());
        let past = kept.public.past();
        let is_it = |key: &ClusterKey| {
            key.threshold.is_none() == is_whole
                && key.public_key.as_bytes() == public_key.0.as_slice()
        };
        let local = self.look(&chain).await?;
        let listed = local.cluster.keys().get(&chain);
        if listed.is_some_and(|key| !is_it(key)) {
            return Err(CustodyError::HasKey(chain));
        }
        if let Some(brought) = brought {
            self.vault.keep(&chain, public_key.clone(), brought);
        }
        if listed.is_none() || is_whole {
            lock(&self.shards).insert(chain.clone(), kept);
        }
        if is_whole {
            return self.adopt_whole(&chain, say).await;
        }

        let looked = match self.look_at_all(&chain, &BTreeSet::new()).await {
            // They are named below, with those that have no shard.
            Err(CustodyError::Members(missing)) if listed.is_none() => Err(missing),
            looked => Ok(looked?),
        };
        if let Ok(all) = &looked
            && all.holdings.values().any(|holding| holding.in_force.is_some())
        {
            let latest = all.latest().ok_or(CustodyError::ImportedWhileStopped)?;
            if !all.local.held.get(&latest).is_some_and(is_it) {
                return Err(CustodyError::HasKey(chain));
            }
            return self.finish_import(all, latest, past, say).await.map(Adoption::Done);
        }

        let (shards, missing) = self.shards_of_all(&chain, &local.cluster.signers()).await?;
        if !missing.is_empty() {
            return Ok(Adoption::Waits(missing));
        }
        let all: Members = looked.map_err(CustodyError::Members)?;
        // Each member checks it again.
        let members = all.local.cluster.signers();
        let (key, _) = split_elsewhere(&chain, &members, &shards)?;
        let t = key.threshold.map_or(0, Threshold::t);
        let holders = Holders::new(members, t)?;
        say(format!("the shards of all cosigners match, with a threshold of {t}"));
        let dealers = shards.iter().map(|(&member, shard)| (member, shard.verifying_share.clone()));
        let dealers = Some(dealers.take(t.into()).collect());
        let proposal = self.proposal(&chain, &holders, &all)?;
        let proposal = Proposal { dealers, shards: Some(shards), ..proposal };
        let generation = self.carry_out(proposal, say).await?;
        Ok(Adoption::Done(self.complete(&chain, generation, &BTreeSet::new(), say).await?))
    }

    /// An earlier run has put these shares in force, on all members or some. A watermark that is in use is not raised from here.
    async fn finish_import(
        &self,
        all: &Members,
        latest: Generation,
        past: Option<Past>,
        say: Say<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let key = all.local.held.get(&latest).ok_or(CustodyError::Leaves)?;
        let chain = key.chain.clone();
        let is_covered = async |past: Past| {
            self.check_proven(&all.local)?;
            let own = self.vault.record(key).await.map_err(CustodyError::Vault)?;
            Ok::<_, CustodyError>(own.is_some_and(|own| Past::of(&own) >= past))
        };
        if all.is_finished(latest) {
            if past == Some(Past::ToldLater) && !is_covered(Past::ToldLater).await? {
                return Err(CustodyError::DoesNotWait(chain));
            }
            say(EARLIER_STATE.to_owned());
            return Ok(key.clone());
        }
        // I2: the key signs as soon as that run is finished, from the state that it was given.
        if let Some(past) = past
            && !is_covered(past).await?
        {
            return Err(CustodyError::EarlierState(chain));
        }
        say(EARLIER_STATE.to_owned());
        say(FINISHING.to_owned());
        self.complete(&chain, latest, &BTreeSet::new(), say).await
    }

    /// Has all members list a whole key, once each has it from its own operator.
    async fn adopt_whole(&self, chain: &ChainId, say: Say<'_>) -> Result<Adoption, CustodyError> {
        let members = self.look(chain).await?.cluster.members().keys().copied().collect();
        let (shards, missing) = self.shards_of_all(chain, &members).await?;
        if !missing.is_empty() {
            return Ok(Adoption::Waits(missing));
        }
        let (key, _) = whole_elsewhere(chain, &shards)?;
        self.look_at_all(chain, &BTreeSet::new()).await?.check_same_list(chain)?;
        say_what_is_left(
            self.ask_all(&members, Call::ListWhole { chain: chain.clone() }).await?,
            say,
        );
        Ok(Adoption::Done(key))
    }

    /// Only the key that this member's own operator has named, and all others, too.
    pub(super) async fn list_whole(&self, chain: &ChainId) -> Result<Option<String>, CustodyError> {
        let members = self.look(chain).await?.cluster.members().keys().copied().collect();
        let (shards, missing) = self.shards_of_all(chain, &members).await?;
        if !missing.is_empty() {
            return Err(CustodyError::Members(missing));
        }
        let (key, past) = whole_elsewhere(chain, &shards)?;
        let left = self.vault.list_whole(key, past).await;
        left.map_err(CustodyError::Vault)
    }

    /// What members say of their shards, and why others say nothing.
    async fn shards_of_all(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
    ) -> Result<(BTreeMap<MemberId, PublicShard>, Vec<(MemberId, String)>), CustodyError> {
        let call = Call::Shard { chain: chain.clone() };
        let mut replies = self.ask_others(members.iter().copied(), &call).await;
        replies.push((self.me, Ok(CallReply::Shard(self.public_shard(chain)))));
        let (mut shards, mut missing) = (BTreeMap::new(), Vec::new());
        for (member, reply) in replies {
            match reply {
                Ok(CallReply::Shard(Some(shard))) => drop(shards.insert(member, shard)),
                Ok(CallReply::Shard(None)) => {
                    missing.push((member, "has not imported the key yet".to_owned()))
                }
                Ok(reply) => missing.push((member, unexpected(reply))),
                Err(why) => missing.push((member, why)),
            }
        }
        Ok((shards, missing))
    }

    pub(super) fn public_shard(&self, chain: &ChainId) -> Option<PublicShard> {
        lock(&self.shards).get(chain).map(|kept| kept.public.clone())
    }

    /// This member's shard, if a proposal says of it what this member says.
    pub(super) fn own_shard(
        &self,
        chain: &ChainId,
        proposed: &BTreeMap<MemberId, PublicShard>,
    ) -> Result<KeyShare, CustodyError> {
        let shards = lock(&self.shards);
        let kept = shards.get(chain);
        let kept = kept.filter(|kept| proposed.get(&self.me) == Some(&kept.public));
        let share = kept.and_then(|kept| kept.share.as_ref()).ok_or(CustodyError::OtherShard)?;
        Ok(KeyShare::from_bytes(share.algorithm(), &share.to_bytes())?)
    }
}
