//! The leader's side of a [run](crate::custody). The leader is the cosigner on which the command
//! runs, not necessarily the Raft leader.
//!
//! The holders store a new generation of shares, activate it, and wipe the earlier ones. If the
//! holders have changed, they then settle: they merge their watermarks to cover what the retired
//! shares signed. A [`Holding`] is one cosigner's report of how far it has come.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::frost::dkg::DkgError;
use cosigner_core::types::{
    Algorithm, ChainId, ClusterKey, MemberId, SetupHash, Threshold, members_and_verb,
};
use cosigner_core::watermark::{Stored, holders_stopped_alone};
use getrandom::SysRng;
use rand_core::TryRng as _;

use super::{
    LocalKeyState, MAX_VERSION_LAG, Member, Peers, RUN_ID_BYTES, ShareStore, answers_of_all,
    describe_unexpected,
};
use crate::call::CallError;
use crate::custody::holders::{Holders, ReshareRequest};
use crate::custody::{
    Bytes, Call, CallReply, CustodyError, Generation, Holding, Proposal, SplitKey,
};

/// Receives a progress message for the operator after each step.
pub(super) type ProgressFn<'s> = &'s (dyn Fn(String) + Send + Sync);

pub(super) const RESUMING_MESSAGE: &str = "resuming an interrupted run";

/// The state of one chain's key on this cosigner, and on all cosigners that answered.
pub(super) struct ClusterView {
    pub(super) local: LocalKeyState,
    pub(super) holdings: BTreeMap<MemberId, Holding>,
}

impl<P: Peers, V: ShareStore> Member<P, V> {
    /// Creates a new key by DKG, so that no machine ever holds it. An interrupted run is resumed.
    ///
    /// The error names the cosigners that are missing or refuse.
    pub async fn new_key(
        &self,
        chain: &ChainId,
        (threshold, algorithm): (u16, Algorithm),
        progress: ProgressFn<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let all = self.cluster_view(chain, &BTreeSet::new()).await?;

        // A generation that no cosigner has activated may have a different threshold. It is
        // ignored, and wiped at the end.
        let is_activated = all.holdings.values().any(|holding| holding.active.is_some());
        let interrupted_generation = if is_activated { all.latest() } else { None };
        if is_activated
            && interrupted_generation
                .is_none_or(|interrupted_generation| all.is_finished(interrupted_generation))
        {
            return Err(CustodyError::HasKey(chain.clone()));
        }

        let generation = match interrupted_generation {
            Some(interrupted_generation) => {
                progress(RESUMING_MESSAGE.to_owned());
                interrupted_generation
            }
            None => {
                let holders = Holders::new(all.local.cluster.signers(), threshold)?;
                let is_bls = algorithm == Algorithm::Bls12381;
                self.run_ceremony(
                    Proposal { is_bls, ..self.proposal(chain, &holders, &all)? },
                    progress,
                )
                .await?
            }
        };

        self.complete(chain, generation, &BTreeSet::new(), progress).await
    }

    /// Gives all holders new shares of a key, which keeps signing, and wipes the previous shares. A
    /// member whose share is lost or stale, or that never had one, also gets a share. An
    /// interrupted run is finished first, and its shares are then reshared too, because they may be
    /// old.
    ///
    /// A cosigner accepts a different threshold or different holders only after this method was
    /// called on it with the same request.
    ///
    /// The error names the cosigners that are missing or refuse.
    pub async fn reshare(
        &self,
        chain: &ChainId,
        request: &ReshareRequest,
        progress: ProgressFn<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let request = &self.approve_reshare(chain, request).await?;
        if request.remove.contains(&self.me) {
            return Err(CustodyError::LeaderHasNoShare);
        }

        let mut is_reshared = false;
        let mut last_resumed = None;
        let mut has_tried_repair = false;
        loop {
            let all = self.cluster_view(chain, &request.remove).await?;
            let no_key = || CustodyError::NoSplitKey(chain.clone());
            let active = all.holdings.values().filter_map(|holding| holding.active);
            let newest = active.max().ok_or_else(no_key)?;

            // `newest` is active on some cosigner, while `latest` is stored by all its holders.
            let latest = all.latest().filter(|latest| *latest >= newest);
            if let Some(latest) = latest.filter(|latest| !all.is_finished(*latest)) {
                // Resume each generation only once, so that a stuck peer cannot cause an endless
                // loop.
                if last_resumed.replace(latest) == Some(latest) {
                    return Err(CustodyError::Unfinished);
                }
                progress(RESUMING_MESSAGE.to_owned());
                self.complete(chain, latest, &request.remove, progress).await?;
                continue;
            }

            // The holders change by one step in each iteration.
            let cluster_key = all.local.cluster.keys().get(chain).ok_or_else(no_key)?;
            let current = Holders::from_key(cluster_key).ok_or_else(no_key)?;
            let wanted = current.wanted(&all.local.cluster, request)?;
            if is_reshared && current == wanted {
                return Ok(cluster_key.clone());
            }

            let leaving = current.members.difference(&wanted.members);
            let offline =
                leaving.filter(|member| !all.holdings.contains_key(member)).copied().collect();
            if !current.can_reach(&wanted, &offline) {
                return Err(CustodyError::NoSafePath);
            }

            // Replace lost or stale shares first, before any cosigner joins or leaves.
            let next = if all.is_held(cluster_key, newest) {
                current.next(&wanted, &offline).ok_or(CustodyError::NoSafePath)?
            } else if has_tried_repair {
                return Err(CustodyError::Unfinished);
            } else {
                has_tried_repair = true;
                current.clone()
            };
            if !next.members.contains(&self.me) {
                return Err(CustodyError::LeaderHasNoShare);
            }
            if next != current {
                all.check_serving(&current, &next)?;
                self.check_stops(chain, &current, &next, &all).await?;
            }

            let dealers = choose_dealers(cluster_key, newest, &next, &all)?;
            let proposal = self.proposal(chain, &next, &all)?;
            let proposal = Proposal { dealers: Some(dealers), ..proposal };
            let generation = self.run_ceremony(proposal, progress).await?;
            self.complete(chain, generation, &request.remove, progress).await?;
            is_reshared = true;
        }
    }

    /// Checks that no holder has a stop that the others have not adopted, because it could stop the
    /// chain under the next threshold. The holders that leave in this step need not answer.
    async fn check_stops(
        &self,
        chain: &ChainId,
        current: &Holders,
        next: &Holders,
        all: &ClusterView,
    ) -> Result<(), CustodyError> {
        if current.threshold.required_limit_reports() == 1 {
            return Ok(());
        }

        let call = Call::Marks { chain: chain.clone() };
        let online = current.members.iter().filter(|member| all.holdings.contains_key(member));
        let mut replies = self.ask_others(online.copied(), &call).await;
        replies.push((self.me, Ok(self.answer(self.me, call).await)));
        replies.retain(|(member, reply)| {
            next.members.contains(member) || matches!(reply, Ok(CallReply::Marks(_)))
        });
        let records = answers_of_all(replies, |reply| match &reply {
            CallReply::Marks(None) => Ok(None),
            CallReply::Marks(Some(bytes)) => {
                Stored::from_peer_bytes(&bytes.0).map(Some).ok_or(reply)
            }
            _ => Err(reply),
        })?;

        let records = records.into_iter().filter_map(|(member, own)| Some((member, own?.record)));
        let stopped = holders_stopped_alone(&records.collect(), current.threshold);
        if stopped.is_empty() {
            return Ok(());
        }
        Err(CustodyError::StoppedAlone { chain: chain.clone(), members: Vec::from_iter(stopped) })
    }

    /// A proposal of the next generation for these holders. As returned, it proposes a new key. The
    /// caller sets `dealers` for a reshare, and also `shards` for an import.
    pub(super) fn proposal(
        &self,
        chain: &ChainId,
        next: &Holders,
        all: &ClusterView,
    ) -> Result<Proposal, CustodyError> {
        let list = all.check_same_list(chain)?;
        let held = all.holdings.values().flat_map(|holding| &holding.held).map(|held| held.number);
        let numbers = held.chain(all.holdings.values().map(|holding| holding.min_generation));
        let generation = numbers.max().unwrap_or(0).saturating_add(1);

        let mut run = vec![0; RUN_ID_BYTES];
        SysRng.try_fill_bytes(&mut run).map_err(|error| DkgError::Randomness(error.to_string()))?;
        Ok(Proposal {
            run: Bytes(run),
            chain: chain.clone(),
            shards: None,
            holders: next.members.clone(),
            threshold: next.threshold.t(),
            generation,
            list,
            dealers: None,
            is_bls: false,
        })
    }

    /// Leads the new holders through a proposal, until each has stored its share.
    pub(super) async fn run_ceremony(
        &self,
        proposal: Proposal,
        progress: ProgressFn<'_>,
    ) -> Result<Generation, CustodyError> {
        let run = proposal.run.clone();
        let holders: Vec<MemberId> =
            Holders::from_proposal(&proposal)?.members.into_iter().collect();

        // The dealers deal, and every holder receives all dealings.
        let mut dealings = BTreeMap::new();
        let mut dealers = Vec::new();
        for (member, reply) in self.ask_all(&holders, Call::Deal(proposal)).await? {
            if let CallReply::Dealt(Some(dealing)) = reply {
                dealings.insert(member, dealing);
                dealers.push(member);
            }
        }
        progress(format!(
            "{} contributed to the new shares",
            members_and_verb(&dealers, "has", "have")
        ));

        let agree = Call::Agree { run: run.clone(), dealings };
        let agreed = self.ask_all(&holders, agree).await?;
        unanimous_reply(agreed.into_values())?;

        // Each holder fetches its parts from the dealers, verifies them and stores its share.
        let stored = self.ask_all(&holders, Call::Store { run }).await?;
        match unanimous_reply(stored.into_values())? {
            CallReply::Stored(generation) => {
                let have = members_and_verb(&holders, "has", "have");
                progress(format!("{have} verified and stored the new shares"));
                Ok(generation)
            }
            _ => Err(CustodyError::DifferentDealings),
        }
    }

    /// Activates, on all cosigners, a generation that all its holders have stored, then wipes the
    /// earlier ones. The members in `offline` need not answer.
    pub(super) async fn complete(
        &self,
        chain: &ChainId,
        generation: Generation,
        offline: &BTreeSet<MemberId>,
        progress: ProgressFn<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let ClusterView { local, holdings } = self.cluster_view(chain, offline).await?;
        let key = local.held.get(&generation).ok_or(CustodyError::LeaderHasNoShare)?.clone();

        let serials = holdings.values().map(|holding| holding.serial);
        let serial = serials.max().unwrap_or(0).saturating_add(1);
        let call =
            Call::Use { chain: chain.clone(), generation, serial, key: SplitKey::from_key(&key) };
        report_follow_ups(self.ask_all(holdings.keys(), call).await?, progress);
        progress("the new shares are active".to_owned());

        let call = Call::Forget { chain: chain.clone(), generation };
        report_follow_ups(self.ask_all(holdings.keys(), call).await?, progress);

        self.copy_settings_to_new_holders(&key, &holdings, progress).await;

        // If the holders have changed, all of them must learn what was signed with the retired
        // shares.
        if !self.local_state(chain).await?.is_settled
            || holdings.values().any(|holding| !holding.is_settled)
        {
            let holders =
                key.verifying_shares.keys().filter(|member| holdings.contains_key(member));
            let holders: Vec<MemberId> = holders.copied().collect();
            self.ask_all(&holders, Call::Settle { chain: chain.clone(), generation }).await?;
        }
        Ok(key)
    }

    /// Copies the chain's settings to the holders that are new to it. The source is a holder that
    /// already serves the chain, preferably this cosigner.
    async fn copy_settings_to_new_holders(
        &self,
        key: &ClusterKey,
        holdings: &BTreeMap<MemberId, Holding>,
        progress: ProgressFn<'_>,
    ) {
        let all = holdings.iter().filter(|(member, _)| key.verifying_shares.contains_key(member));
        let (serving, new): (Vec<_>, Vec<_>) = all.partition(|(_, holding)| holding.serves);
        let source =
            serving.iter().map(|(member, _)| **member).min_by_key(|member| *member != self.me);
        let Some(source) = source else { return };
        if new.is_empty() {
            return;
        }

        let chain = key.chain.clone();
        let reply = self.ask(source, Call::TellSettings { chain: chain.clone() }).await;
        let Ok(CallReply::Settings(lines)) = reply else { return };
        let new: Vec<MemberId> = new.into_iter().map(|(member, _)| *member).collect();
        self.offer_settings(&chain, &new, &lines, progress).await;
    }

    /// Sends lines of `cosigner.toml` to cosigners, which apply them if the chain is new to them.
    pub async fn offer_settings<'m>(
        &self,
        chain: &ChainId,
        members: impl IntoIterator<Item = &'m MemberId>,
        lines: &str,
        progress: ProgressFn<'_>,
    ) {
        for &member in members {
            let call = Call::Settings { chain: chain.clone(), lines: lines.to_owned() };
            let reply = self.ask(member, call).await.map_err(|error| error.to_string());
            match reply {
                Ok(CallReply::Refused(reason)) | Err(reason) => progress(format!(
                    "cosigner {member} is using the default settings for the chain: {reason}"
                )),
                Ok(reply) => report_follow_ups([(member, reply)].into(), progress),
            }
        }
    }

    async fn ask(&self, member: MemberId, call: Call) -> Result<CallReply, CallError> {
        if member == self.me {
            Ok(self.answer(member, call).await)
        } else {
            self.peers.call(member, &call).await
        }
    }

    /// Asks every listed member what it holds. The members in `offline` need not answer.
    pub(super) async fn cluster_view(
        &self,
        chain: &ChainId,
        offline: &BTreeSet<MemberId>,
    ) -> Result<ClusterView, CustodyError> {
        let local = self.local_state(chain).await?;
        let call = Call::Look { chain: chain.clone() };
        let members = local.cluster.members().keys().copied();

        let mut holdings = BTreeMap::new();
        let mut missing = Vec::new();
        for (member, reply) in self.ask_others(members, &call).await {
            match reply {
                Ok(CallReply::Holds(holding)) => drop(holdings.insert(member, holding)),
                _ if offline.contains(&member) => {}
                Ok(reply) => missing.push((member, describe_unexpected(reply))),
                Err(error) => missing.push((member, error.to_string())),
            }
        }
        if !missing.is_empty() {
            return Err(CustodyError::Members(missing));
        }

        // One malicious report must not exhaust the remaining generation or version numbers.
        let number = |state: &Holding| {
            state.held.last().map_or(0, |held| held.number).max(state.min_generation)
        };
        let own = self.holding(chain).await?;
        let is_implausible = |state: &Holding| {
            number(state) > number(&own).saturating_add(MAX_VERSION_LAG)
                || state.serial > own.serial.saturating_add(MAX_VERSION_LAG.into())
        };
        if let Some((&member, _)) = holdings.iter().find(|(_, holding)| is_implausible(holding)) {
            let reason = CustodyError::Implausible.to_string();
            return Err(CustodyError::Members(vec![(member, reason)]));
        }

        holdings.insert(self.me, own);
        Ok(ClusterView { local, holdings })
    }

    /// Calls these members and the local cosigner concurrently. Any refusal is an error.
    pub(super) async fn ask_all<'m>(
        &self,
        members: impl IntoIterator<Item = &'m MemberId>,
        call: Call,
    ) -> Result<BTreeMap<MemberId, CallReply>, CustodyError> {
        let members = members.into_iter().copied();
        let (own, mut replies) = futures_util::future::join(
            self.answer(self.me, call.clone()),
            self.ask_others(members, &call),
        )
        .await;
        replies.push((self.me, Ok(own)));

        answers_of_all(replies, |reply| match reply {
            CallReply::Refused(_) => Err(reply),
            done => Ok(done),
        })
    }
}

pub(super) fn report_follow_ups(replies: BTreeMap<MemberId, CallReply>, progress: ProgressFn<'_>) {
    for (member, reply) in replies {
        if let CallReply::DoneBut(follow_up) = reply {
            progress(format!("cosigner {member}: {follow_up}"));
        }
    }
}

impl ClusterView {
    /// Checks that all cosigners have the same member list, apart from this chain's key. Returns
    /// its hash.
    pub(super) fn check_same_list(&self, chain: &ChainId) -> Result<SetupHash, CustodyError> {
        let list = self.local.cluster.hash_excluding(chain);
        let others = self.holdings.iter().filter(|(_, holding)| holding.list != list);
        let others: Vec<MemberId> = others.map(|(&member, _)| member).collect();
        if others.is_empty() { Ok(list) } else { Err(CustodyError::DifferentLists(others)) }
    }

    /// The latest local generation that all its holders hold.
    pub(super) fn latest(&self) -> Option<Generation> {
        let is_held = |(generation, key): &(&Generation, &ClusterKey)| {
            // An offline holder must have stored its share if any cosigner has activated the
            // generation.
            let is_activated =
                self.holdings.values().any(|holding| holding.active == Some(**generation));
            let holds = |holder| {
                self.holdings
                    .get(holder)
                    .map_or(is_activated, |holding| holding.held.contains(generation))
            };
            key.verifying_shares.keys().all(holds)
        };
        self.local.held.iter().rfind(is_held).map(|(generation, _)| *generation)
    }

    /// If enough current holders are signing for the chain, enough of the next holders must be too.
    /// A cosigner that has just joined signs only after a restart, and may need its own `rpc`.
    fn check_serving(&self, current: &Holders, next: &Holders) -> Result<(), CustodyError> {
        let serves =
            |holder: &&MemberId| self.holdings.get(holder).is_some_and(|holding| holding.serves);
        let can_sign = |holders: &Holders| {
            holders.members.iter().filter(serves).count() >= holders.threshold.t().into()
        };
        if can_sign(current) && !can_sign(next) {
            let idle = next.members.iter().filter(|member| !serves(member));
            return Err(CustodyError::NotServing(idle.copied().collect()));
        }
        Ok(())
    }

    /// Whether every holder of the listed key that answered has this generation.
    fn is_held(&self, cluster_key: &ClusterKey, generation: Generation) -> bool {
        let mut holders =
            cluster_key.verifying_shares.keys().filter_map(|holder| self.holdings.get(holder));
        holders.all(|holding| holding.held.contains(&generation))
    }

    /// Whether all cosigners have activated the generation in the same version of the member list,
    /// have wiped earlier generations, and are settled.
    pub(super) fn is_finished(&self, latest: Generation) -> bool {
        let serials: BTreeSet<u64> = self.holdings.values().map(|holding| holding.serial).collect();

        let key = self.local.held.get(&latest);
        let is_holder =
            |member: &MemberId| key.is_some_and(|key| key.verifying_shares.contains_key(member));
        let has_only = |(member, holding): (&MemberId, &Holding)| {
            let first = holding.held.first();
            let has_no_earlier =
                if is_holder(member) { first == Some(&latest) } else { first.is_none() };
            holding.active == Some(latest) && has_no_earlier && holding.is_settled
        };

        serials.len() == 1 && self.holdings.iter().all(has_only)
    }
}

/// Chooses a threshold of dealers among the cosigners that have a current share and remain holders.
/// Returns their verifying shares.
fn choose_dealers(
    cluster_key: &ClusterKey,
    current: Generation,
    next: &Holders,
    all: &ClusterView,
) -> Result<BTreeMap<MemberId, Bytes>, CustodyError> {
    let holders = all.holdings.iter().filter(|(_, holding)| holding.held.contains(&current));
    let holders = holders.map(|(&member, _)| member).filter(|id| next.members.contains(id));
    let holders: Vec<MemberId> = holders.collect();

    if all.local.active != Some(current) {
        return Err(CustodyError::Outdated(holders));
    }
    if all.holdings.values().any(|holding| current.number < holding.min_generation) {
        return Err(CustodyError::RetiredGeneration(current.number));
    }

    let needed = cluster_key.threshold.map_or(0, Threshold::t);
    if holders.len() < usize::from(needed) {
        return Err(CustodyError::TooFewHolders { needed, holders });
    }

    let share = |member: &MemberId| {
        Some((*member, Bytes(cluster_key.verifying_shares.get(member)?.clone())))
    };
    Ok(holders.iter().filter_map(share).take(needed.into()).collect())
}

/// Returns the reply that all cosigners gave, or fails if they differ.
fn unanimous_reply(
    mut replies: impl Iterator<Item = CallReply>,
) -> Result<CallReply, CustodyError> {
    let first = replies.next().ok_or(CustodyError::DifferentDealings)?;
    if replies.all(|reply| reply == first) {
        Ok(first)
    } else {
        Err(CustodyError::DifferentDealings)
    }
}
