//! A member takes its shard of a key that another program has split.

use std::collections::{BTreeMap, BTreeSet};

use super::lead::{FINISHING, Members, Say};
use super::{Member, Peers, Vault, lock, unexpected};
use crate::custody::adopt::split_elsewhere;
use crate::custody::holders::Holders;
use crate::custody::{Adoption, Call, CallReply, CustodyError, Proposal, PublicShard, Shard};
use crate::frost::SigningShare;
use crate::types::{ChainId, ClusterKey, MemberId, Threshold};

/// The states of another program that come after the shares were made.
const EARLIER_STATE: &str = "an earlier run has made the shares, above the states that it was given. If the other program has signed \
     since, stop all cosigners and run `cosigner state import` on each before they sign";

impl<P: Peers, V: Vault> Member<P, V> {
    /// Takes this member's shard. If it is the last one, all members get shares of the key, and its watermark
    /// begins above what any of them knows to be signed. A run that was begun before and not finished is
    /// finished.
    /// The error says which shards do not fit, or which members refuse.
    pub async fn adopt(&self, shard: Shard, say: Say<'_>) -> Result<Adoption, CustodyError> {
        let (chain, kept) = shard.open(self.me)?;
        let public_key = kept.public.public_key.clone();
        let is_it = |key: &ClusterKey| {
            key.threshold.is_some() && key.public_key.as_bytes() == public_key.0.as_slice()
        };
        let local = self.look(&chain).await?;
        let listed = local.cluster.keys().get(&chain);
        if listed.is_some_and(|key| !is_it(key)) {
            return Err(CustodyError::HasKey(chain));
        }
        if listed.is_none() {
            let mut shards = lock(&self.shards);
            shards.insert(chain.clone(), kept);
        }

        let looked = match self.look_at_all(&chain, &BTreeSet::new()).await {
            // They are named below, with those that have no shard.
            Err(CustodyError::Members(missing)) if listed.is_none() => Err(missing),
            looked => Ok(looked?),
        };
        if let Ok(all) = &looked
            && all.holdings.values().any(|holding| holding.in_force.is_some())
        {
            // A watermark that is in use is not raised from here.
            say(EARLIER_STATE.to_owned());
            let latest = all.latest();
            let latest = latest.ok_or_else(|| CustodyError::NoSplitKey(chain.clone()))?;
            let key = match listed {
                Some(listed) if all.is_finished(latest) => listed.clone(),
                _ => {
                    say(FINISHING.to_owned());
                    self.complete(&chain, latest, &BTreeSet::new(), say).await?
                }
            };
            return if is_it(&key) {
                Ok(Adoption::Done(key))
            } else {
                Err(CustodyError::HasKey(chain))
            };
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
        say(format!("the shards of all members fit together, {t} of them sign"));
        let dealers = shards.iter().map(|(&member, shard)| (member, shard.verifying_share.clone()));
        let dealers = Some(dealers.take(t.into()).collect());
        let proposal = self.proposal(&chain, &holders, &all)?;
        let proposal = Proposal { dealers, shards: Some(shards), ..proposal };
        let generation = self.carry_out(proposal, say).await?;
        Ok(Adoption::Done(self.complete(&chain, generation, &BTreeSet::new(), say).await?))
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
                Ok(CallReply::Shard(None)) => missing.push((member, "has no shard yet".to_owned())),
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
    ) -> Result<SigningShare, CustodyError> {
        let shards = lock(&self.shards);
        let kept = shards.get(chain);
        let kept = kept.filter(|kept| proposed.get(&self.me) == Some(&kept.public));
        let share = kept.ok_or(CustodyError::OtherShard)?.share.to_bytes();
        Ok(SigningShare::from_bytes(&share)?)
    }
}
