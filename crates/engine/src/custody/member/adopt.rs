//! Imports a key on running cosigners, from one shard per cosigner or as a whole key.
//!
//! A [shard](crate::custody::Shard) is kept only in memory, until a [run](crate::custody) reshares
//! all shards into the first generation of stored shares. The import also records
//! [what the key signed before](crate::custody::SigningHistory), unless the key is staged and gets
//! that state later.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, ClusterKey, MemberId, Threshold};

use super::lead::{ClusterView, ProgressFn, RESUMING_MESSAGE, report_follow_ups};
use super::{Member, Peers, ShareStore, describe_unexpected, lock};
use crate::custody::adopt::{check_shards, check_whole_key};
use crate::custody::holders::Holders;
use crate::custody::{
    Adoption, Call, CallReply, CustodyError, Generation, Proposal, PublicShard, Shard,
    SigningHistory,
};

/// The warning for a state that is imported after the shares were created.
const EARLIER_STATE_WARNING: &str = "the shares were already created by an earlier import, using the states given then. If the old \
     signer has signed since, stop all cosigners and run `cosigner state import` on each before \
     they sign";

impl<P: Peers, V: ShareStore> Member<P, V> {
    /// The chains for which this cosigner has a shard in memory.
    pub fn chains_with_shard(&self) -> Vec<ChainId> {
        lock(&self.shards).keys().cloned().collect()
    }

    /// Imports this cosigner's shard. If it is the last one, all cosigners get shares of the key,
    /// and the watermark starts above every signature that any of them knows of. An interrupted run
    /// is resumed.
    ///
    /// The error names the shards that do not match, or the cosigners that refuse.
    pub async fn adopt(
        &self,
        shard: Shard,
        progress: ProgressFn<'_>,
    ) -> Result<Adoption, CustodyError> {
        let (chain, kept, extras) = shard.open(self.me)?;
        let public_key = kept.public.public_key.clone();
        let is_whole = kept.share.is_none();
        let past = kept.public.past();
        let is_same_key = |key: &ClusterKey| {
            key.threshold.is_none() == is_whole
                && key.public_key.as_bytes() == public_key.0.as_slice()
        };

        let local = self.local_state(&chain).await?;
        let existing_key = local.cluster.keys().get(&chain);
        if existing_key.is_some_and(|key| !is_same_key(key)) {
            return Err(CustodyError::HasKey(chain));
        }

        if let Some(extras) = extras {
            self.share_store.keep(&chain, public_key.clone(), extras);
        }
        if existing_key.is_none() || is_whole {
            lock(&self.shards).insert(chain.clone(), kept);
        }
        if is_whole {
            return self.adopt_whole(&chain, progress).await;
        }

        let view_result = match self.cluster_view(&chain, &BTreeSet::new()).await {
            // These cosigners are reported below, together with those that have no shard.
            Err(CustodyError::Members(missing)) if existing_key.is_none() => Err(missing),
            view => Ok(view?),
        };
        // Some cosigner already has active shares, so this repeats an earlier import.
        if let Ok(view) = &view_result
            && view.holdings.values().any(|holding| holding.active.is_some())
        {
            let latest = view.latest().ok_or(CustodyError::ImportedWhileStopped)?;
            if !view.local.held.get(&latest).is_some_and(is_same_key) {
                return Err(CustodyError::HasKey(chain));
            }
            return self.finish_import(view, latest, past, progress).await.map(Adoption::Done);
        }

        let (shards, missing) = self.shards_of_all(&chain, &local.cluster.signers()).await?;
        if !missing.is_empty() {
            return Ok(Adoption::Waiting(missing));
        }

        let view: ClusterView = view_result.map_err(CustodyError::Members)?;
        // Every cosigner repeats this check.
        let members = view.local.cluster.signers();
        let (key, _) = check_shards(&chain, &members, &shards)?;
        let t = key.threshold.map_or(0, Threshold::t);
        let holders = Holders::new(members, t)?;
        progress(format!("the shards of all cosigners match, with a threshold of {t}"));

        let dealers = shards.iter().map(|(&member, shard)| (member, shard.verifying_share.clone()));
        let dealers = Some(dealers.take(t.into()).collect());
        let proposal = self.proposal(&chain, &holders, &view)?;
        let proposal = Proposal { dealers, shards: Some(shards), ..proposal };

        let generation = self.run_ceremony(proposal, progress).await?;
        Ok(Adoption::Done(self.complete(&chain, generation, &BTreeSet::new(), progress).await?))
    }

    /// Resumes an import whose shares an earlier run has activated on some or all cosigners. This
    /// path never raises a watermark that is in use.
    async fn finish_import(
        &self,
        view: &ClusterView,
        latest: Generation,
        past: Option<SigningHistory>,
        progress: ProgressFn<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let key = view.local.held.get(&latest).ok_or(CustodyError::LeaderHasNoShare)?;
        let chain = key.chain.clone();
        let is_covered = async |past: SigningHistory| {
            self.check_proven(&view.local)?;
            let own = self.share_store.record(key).await?;
            Ok::<_, CustodyError>(own.is_some_and(|own| SigningHistory::from_record(&own) >= past))
        };

        if view.is_finished(latest) {
            if past == Some(SigningHistory::Staged) && !is_covered(SigningHistory::Staged).await? {
                return Err(CustodyError::NotStaged(chain));
            }
            if matches!(past, None | Some(SigningHistory::UpTo(_))) {
                progress(EARLIER_STATE_WARNING.to_owned());
            }
            return Ok(key.clone());
        }

        // I2: once that run is finished, the key signs from the state that the run was given.
        if let Some(past) = past
            && !is_covered(past).await?
        {
            return Err(CustodyError::EarlierState(chain));
        }

        progress(EARLIER_STATE_WARNING.to_owned());
        progress(RESUMING_MESSAGE.to_owned());
        self.complete(&chain, latest, &BTreeSet::new(), progress).await
    }

    /// Asks all cosigners to add a whole key to their member lists, once every operator has
    /// imported it.
    async fn adopt_whole(
        &self,
        chain: &ChainId,
        progress: ProgressFn<'_>,
    ) -> Result<Adoption, CustodyError> {
        let members = self.local_state(chain).await?.cluster.members().keys().copied().collect();
        let (shards, missing) = self.shards_of_all(chain, &members).await?;
        if !missing.is_empty() {
            return Ok(Adoption::Waiting(missing));
        }

        let (key, _) = check_whole_key(chain, &shards)?;
        self.cluster_view(chain, &BTreeSet::new()).await?.check_same_list(chain)?;
        report_follow_ups(
            self.ask_all(&members, Call::ListWhole { chain: chain.clone() }).await?,
            progress,
        );
        Ok(Adoption::Done(key))
    }

    /// Adds a whole key to the member list, but only if the local operator and all other operators
    /// have imported that same key.
    pub(super) async fn list_whole(&self, chain: &ChainId) -> Result<Option<String>, CustodyError> {
        let members = self.local_state(chain).await?.cluster.members().keys().copied().collect();
        let (shards, missing) = self.shards_of_all(chain, &members).await?;
        if !missing.is_empty() {
            return Err(CustodyError::Members(missing));
        }

        let (key, past) = check_whole_key(chain, &shards)?;
        let follow_up = self.share_store.list_whole(key, past).await;
        follow_up.map_err(CustodyError::ShareStore)
    }

    /// The public shard data of these members, and the reason for each one that is missing.
    async fn shards_of_all(
        &self,
        chain: &ChainId,
        members: &BTreeSet<MemberId>,
    ) -> Result<(BTreeMap<MemberId, PublicShard>, Vec<(MemberId, String)>), CustodyError> {
        let call = Call::Shard { chain: chain.clone() };
        let mut replies = self.ask_others(members.iter().copied(), &call).await;
        replies.push((self.me, Ok(CallReply::Shard(self.public_shard(chain)))));

        let mut shards = BTreeMap::new();
        let mut missing = Vec::new();
        for (member, reply) in replies {
            match reply {
                Ok(CallReply::Shard(Some(shard))) => drop(shards.insert(member, shard)),
                Ok(CallReply::Shard(None)) => {
                    missing.push((member, "has not imported the key yet".to_owned()))
                }
                Ok(reply) => missing.push((member, describe_unexpected(reply))),
                Err(error) => missing.push((member, error.to_string())),
            }
        }

        Ok((shards, missing))
    }

    pub(super) fn public_shard(&self, chain: &ChainId) -> Option<PublicShard> {
        lock(&self.shards).get(chain).map(|kept| kept.public.clone())
    }

    /// This cosigner's shard, if the proposal describes it exactly as this cosigner does.
    pub(super) fn own_shard(
        &self,
        chain: &ChainId,
        proposed: &BTreeMap<MemberId, PublicShard>,
    ) -> Result<KeyShare, CustodyError> {
        let shards = lock(&self.shards);
        let kept = shards.get(chain);
        let kept = kept.filter(|kept| proposed.get(&self.me) == Some(&kept.public));
        let share = kept.and_then(|kept| kept.share.as_ref()).ok_or(CustodyError::ShardChanged)?;
        Ok(share.duplicate())
    }
}
