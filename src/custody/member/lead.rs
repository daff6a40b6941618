//! The member on which the command runs leads all members through a run.

use std::collections::{BTreeMap, BTreeSet};

use getrandom::SysRng;
use rand_core::TryRng as _;

use super::{Local, MOST_BEHIND, Member, Peers, RUN_BYTES, Vault, answers_of_all, unexpected};
use crate::custody::holders::{Holders, Wish};
use crate::custody::{
    Bytes, Call, CallReply, CustodyError, Generation, Holding, Proposal, SplitKey,
};
use crate::frost::dkg::DkgError;
use crate::types::{
    Algorithm, ChainId, ClusterKey, MemberId, SetupHash, Threshold, members_and_verb,
};

/// Takes a sentence for the operator after each step.
pub(super) type Say<'s> = &'s (dyn Fn(String) + Send + Sync);

/// What an operator reads first.
pub(super) const FINISHING: &str = "resuming an interrupted run";

/// This member, and what all of them hold.
pub(super) struct Members {
    pub(super) local: Local,
    pub(super) holdings: BTreeMap<MemberId, Holding>,
}

impl<P: Peers, V: Vault> Member<P, V> {
    /// All members make a new key together, which no machine ever holds. A run that was begun before and
    /// not finished is finished.
    /// The error names the members that are missing or refuse.
    pub async fn new_key(
        &self,
        chain: &ChainId,
        (threshold, algorithm): (u16, Algorithm),
        say: Say<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let all = self.look_at_all(chain, &BTreeSet::new()).await?;
        // What nobody uses yet may have been begun with another threshold: it is left alone, and wiped in the end.
        let is_used = all.holdings.values().any(|holding| holding.in_force.is_some());
        let begun = all.latest().filter(|_| is_used);
        if is_used && begun.is_none_or(|begun| all.is_finished(begun)) {
            return Err(CustodyError::HasKey(chain.clone()));
        }
        let generation = match begun {
            Some(begun) => {
                say(FINISHING.to_owned());
                begun
            }
            None => {
                let holders = Holders::new(all.local.cluster.signers(), threshold)?;
                let is_bls = algorithm == Algorithm::Bls12381;
                self.carry_out(Proposal { is_bls, ..self.proposal(chain, &holders, &all)? }, say)
                    .await?
            }
        };
        self.complete(chain, generation, &BTreeSet::new(), say).await
    }

    /// All members of the list get new shares of a key, which signs meanwhile; the former ones are wiped. So does a member
    /// that has lost its share, has a former one, or never had one. A run that was begun before and not finished is
    /// finished first, and its shares are renewed, too: they may be old.
    ///
    /// Each member agrees to another threshold, or to members without a share, only after this was called on it with the same
    /// wish.
    /// The error names the members that are missing or refuse.
    pub async fn renew(
        &self,
        chain: &ChainId,
        wish: &Wish,
        say: Say<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let wish = &self.agree(chain, wish).await?;
        if wish.without.contains(&self.me) {
            return Err(CustodyError::Leaves);
        }
        let (mut is_renewed, mut finished, mut is_repaired) = (false, None, false);
        loop {
            let all = self.look_at_all(chain, &wish.without).await?;
            let no_key = || CustodyError::NoSplitKey(chain.clone());
            let in_force = all.holdings.values().filter_map(|holding| holding.in_force);
            let newest = in_force.max().ok_or_else(no_key)?;
            let latest = all.latest().filter(|latest| *latest >= newest);
            if let Some(latest) = latest.filter(|latest| !all.is_finished(*latest)) {
                if finished.replace(latest) == Some(latest) {
                    return Err(CustodyError::Unfinished);
                }
                say(FINISHING.to_owned());
                self.complete(chain, latest, &wish.without, say).await?;
                continue;
            }
            // Holders change one by one.
            let listed = all.local.cluster.keys().get(chain).ok_or_else(no_key)?;
            let present = Holders::of(listed).ok_or_else(no_key)?;
            let wanted = present.wanted(&all.local.cluster, wish)?;
            if is_renewed && present == wanted {
                return Ok(listed.clone());
            }
            let leaving = present.members.difference(&wanted.members);
            let away = leaving.filter(|it| !all.holdings.contains_key(it)).copied().collect();
            if !present.has_way(&wanted, &away) {
                return Err(CustodyError::NoWay);
            }
            // A member whose share is lost or a former one gets a new one first, before others join or leave.
            let next = match all.is_held(listed, newest) {
                true => present.next(&wanted, &away).ok_or(CustodyError::NoWay)?,
                false if is_repaired => return Err(CustodyError::Unfinished),
                false => {
                    is_repaired = true;
                    present.clone()
                }
            };
            if !next.members.contains(&self.me) {
                return Err(CustodyError::Leaves);
            }
            if next != present {
                all.check_serving(&present, &next)?;
            }
            let dealers = dealers(listed, newest, &next, &all)?;
            let proposal = self.proposal(chain, &next, &all)?;
            let proposal = Proposal { dealers: Some(dealers), ..proposal };
            let generation = self.carry_out(proposal, say).await?;
            self.complete(chain, generation, &wish.without, say).await?;
            is_renewed = true;
        }
    }

    /// The next generation, for these holders; as it is, of a new key.
    pub(super) fn proposal(
        &self,
        chain: &ChainId,
        next: &Holders,
        all: &Members,
    ) -> Result<Proposal, CustodyError> {
        let list = all.check_same_list(chain)?;
        let held = all.holdings.values().flat_map(|it| &it.held).map(|held| held.number);
        let numbers = held.chain(all.holdings.values().map(|it| it.lowest));
        let generation = numbers.max().unwrap_or(0).saturating_add(1);
        let mut run = vec![0; RUN_BYTES];
        SysRng.try_fill_bytes(&mut run).map_err(|why| DkgError::Randomness(why.to_string()))?;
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

    /// Has those that get shares do what is proposed, until each has stored its own.
    pub(super) async fn carry_out(
        &self,
        proposal: Proposal,
        say: Say<'_>,
    ) -> Result<Generation, CustodyError> {
        let run = proposal.run.clone();
        let holders: Vec<MemberId> = Holders::proposed(&proposal)?.members.into_iter().collect();
        // Everybody deals, and gets the dealings of all.
        let (mut dealings, mut dealers) = (BTreeMap::new(), Vec::new());
        for (member, reply) in self.ask_all(&holders, Call::Deal(proposal)).await? {
            if let CallReply::Dealt(Some(dealing)) = reply {
                dealings.insert(member, dealing);
                dealers.push(member);
            }
        }
        say(format!("{} contributed to the new shares", members_and_verb(&dealers, "has", "have")));
        let agree = Call::Agree { run: run.clone(), dealings };
        let agreed = self.ask_all(&holders, agree).await?;
        all_alike(agreed.into_values())?;
        // Each fetches its parts from the dealers, checks them and stores its share.
        let stored = self.ask_all(&holders, Call::Store { run }).await?;
        match all_alike(stored.into_values())? {
            CallReply::Stored(generation) => {
                let have = members_and_verb(&holders, "has", "have");
                say(format!("{have} verified and stored the new shares"));
                Ok(generation)
            }
            _ => Err(CustodyError::DifferentDealings),
        }
    }

    /// Puts a generation that all its holders hold in force everywhere, and lets the earlier ones be wiped. `away` may be
    /// missing.
    pub(super) async fn complete(
        &self,
        chain: &ChainId,
        generation: Generation,
        away: &BTreeSet<MemberId>,
        say: Say<'_>,
    ) -> Result<ClusterKey, CustodyError> {
        let Members { local, holdings } = self.look_at_all(chain, away).await?;
        let key = local.held.get(&generation).ok_or(CustodyError::Leaves)?.clone();
        let editions = holdings.values().map(|holding| holding.serial);
        let serial = editions.max().unwrap_or(0).saturating_add(1);
        let name = chain.clone();
        let call = Call::Use { chain: name.clone(), generation, serial, key: SplitKey::of(&key) };
        say_what_is_left(self.ask_all(holdings.keys(), call).await?, say);
        say("the new shares are active".to_owned());
        let call = Call::Forget { chain: name.clone(), generation };
        say_what_is_left(self.ask_all(holdings.keys(), call).await?, say);
        self.pass_settings_on(&key, &holdings, say).await;
        // Where others hold shares than before, all of them have to know what was signed with those that are gone.
        if !self.look(chain).await?.is_settled || holdings.values().any(|it| !it.is_settled) {
            let holders = key.verifying_shares.keys().filter(|it| holdings.contains_key(it));
            let holders: Vec<MemberId> = holders.copied().collect();
            self.ask_all(&holders, Call::Settle { chain: name, generation }).await?;
        }
        Ok(key)
    }

    /// Whoever is new to a chain serves it as one of the others does: this member, if it is not new itself.
    async fn pass_settings_on(
        &self,
        key: &ClusterKey,
        holdings: &BTreeMap<MemberId, Holding>,
        say: Say<'_>,
    ) {
        let all = holdings.iter().filter(|(member, _)| key.verifying_shares.contains_key(member));
        let (serving, new): (Vec<_>, Vec<_>) = all.partition(|(_, it)| it.serves);
        let source =
            serving.iter().map(|(member, _)| **member).min_by_key(|member| *member != self.me);
        let Some(source) = source.filter(|_| !new.is_empty()) else { return };
        let chain = key.chain.clone();
        let told = self.ask(source, Call::TellSettings { chain: chain.clone() }).await;
        let Ok(CallReply::Settings(lines)) = told else { return };
        let new: Vec<MemberId> = new.into_iter().map(|(member, _)| *member).collect();
        self.offer_settings(&chain, &new, &lines, say).await;
    }

    /// Sends lines of `cosigner.toml` to members, which take them if the chain is new to them.
    pub async fn offer_settings<'m>(
        &self,
        chain: &ChainId,
        members: impl IntoIterator<Item = &'m MemberId>,
        lines: &str,
        say: Say<'_>,
    ) {
        if lines.is_empty() {
            return;
        }
        for &member in members {
            let call = Call::Settings { chain: chain.clone(), lines: lines.to_owned() };
            if let Ok(CallReply::Refused(why)) | Err(why) = self.ask(member, call).await {
                say(format!(
                    "cosigner {member} is using the default settings for the chain: {why}"
                ));
            }
        }
    }

    async fn ask(&self, member: MemberId, call: Call) -> Result<CallReply, String> {
        if member == self.me {
            Ok(self.answer(member, call).await)
        } else {
            self.peers.call(member, &call).await
        }
    }

    /// What every member of the list holds; those that are `away` may say nothing.
    pub(super) async fn look_at_all(
        &self,
        chain: &ChainId,
        away: &BTreeSet<MemberId>,
    ) -> Result<Members, CustodyError> {
        let local = self.look(chain).await?;
        let call = Call::Look { chain: chain.clone() };
        let members = local.cluster.members().keys().copied();
        let (mut holdings, mut missing) = (BTreeMap::new(), Vec::new());
        for (member, reply) in self.ask_others(members, &call).await {
            match reply {
                Ok(CallReply::Holds(holding)) => drop(holdings.insert(member, holding)),
                _ if away.contains(&member) => {}
                Ok(reply) => missing.push((member, unexpected(reply))),
                Err(why) => missing.push((member, why)),
            }
        }
        if !missing.is_empty() {
            return Err(CustodyError::Members(missing));
        }
        // One lie must not make all numbers that are left too small.
        let number = |it: &Holding| it.held.last().map_or(0, |held| held.number).max(it.lowest);
        let own = self.holding(chain).await?;
        let is_far = |it: &Holding| {
            number(it) > number(&own).saturating_add(MOST_BEHIND)
                || it.serial > own.serial.saturating_add(MOST_BEHIND.into())
        };
        if let Some((&member, _)) = holdings.iter().find(|(_, holding)| is_far(holding)) {
            let why = CustodyError::Implausible.to_string();
            return Err(CustodyError::Members(vec![(member, why)]));
        }
        holdings.insert(self.me, own);
        Ok(Members { local, holdings })
    }

    /// Asks all members at the same time, this one included.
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

pub(super) fn say_what_is_left(replies: BTreeMap<MemberId, CallReply>, say: Say<'_>) {
    for (member, reply) in replies {
        if let CallReply::DoneBut(what) = reply {
            say(format!("cosigner {member}: {what}"));
        }
    }
}

impl Members {
    /// But for this chain's key, all must have the same list. Returns its hash.
    pub(super) fn check_same_list(&self, chain: &ChainId) -> Result<SetupHash, CustodyError> {
        let list = self.local.cluster.hash_beside(chain);
        let others = self.holdings.iter().filter(|(_, holding)| holding.list != list);
        let others: Vec<MemberId> = others.map(|(&member, _)| member).collect();
        if others.is_empty() { Ok(list) } else { Err(CustodyError::DifferentLists(others)) }
    }

    /// The latest generation of this member that all its holders hold.
    pub(super) fn latest(&self) -> Option<Generation> {
        let is_held = |(generation, key): &(&Generation, &ClusterKey)| {
            // One that is away has stored its share if anybody uses these.
            let is_used = self.holdings.values().any(|it| it.in_force == Some(**generation));
            let holds =
                |it| self.holdings.get(it).map_or(is_used, |it| it.held.contains(generation));
            key.verifying_shares.keys().all(holds)
        };
        self.local.held.iter().rfind(is_held).map(|(generation, _)| *generation)
    }

    /// Where enough present holders sign for the chain, enough of the next ones must: those that have joined do so after a
    /// restart.
    fn check_serving(&self, present: &Holders, next: &Holders) -> Result<(), CustodyError> {
        let serves = |it: &&MemberId| self.holdings.get(it).is_some_and(|it| it.serves);
        let can_sign =
            |it: &Holders| it.members.iter().filter(serves).count() >= it.threshold.t().into();
        if can_sign(present) && !can_sign(next) {
            let idle = next.members.iter().filter(|it| !serves(it));
            return Err(CustodyError::Idle(idle.copied().collect()));
        }
        Ok(())
    }

    /// Whether all holders that have said what they hold have this generation of the listed key.
    fn is_held(&self, listed: &ClusterKey, generation: Generation) -> bool {
        let mut holders = listed.verifying_shares.keys().filter_map(|it| self.holdings.get(it));
        holders.all(|it| it.held.contains(&generation))
    }

    /// Whether a generation is in force everywhere, in one edition of the list, and nothing of an earlier one is left.
    pub(super) fn is_finished(&self, latest: Generation) -> bool {
        let editions: BTreeSet<u64> =
            self.holdings.values().map(|holding| holding.serial).collect();
        let key = self.local.held.get(&latest);
        let is_holder =
            |it: &MemberId| key.is_some_and(|key| key.verifying_shares.contains_key(it));
        let has_only = |(member, it): (&MemberId, &Holding)| {
            let first = it.held.first();
            let is_right = if is_holder(member) { first == Some(&latest) } else { first.is_none() };
            it.in_force == Some(latest) && is_right && it.is_settled
        };
        editions.len() == 1 && self.holdings.iter().all(has_only)
    }
}

/// As many members as sign, of those that have a present share and keep one.
fn dealers(
    listed: &ClusterKey,
    present: Generation,
    next: &Holders,
    all: &Members,
) -> Result<BTreeMap<MemberId, Bytes>, CustodyError> {
    let holders = all.holdings.iter().filter(|(_, it)| it.held.contains(&present));
    let holders = holders.map(|(&member, _)| member).filter(|it| next.members.contains(it));
    let holders: Vec<MemberId> = holders.collect();
    if all.local.in_force != Some(present) {
        return Err(CustodyError::Outdated(holders));
    }
    if all.holdings.values().any(|it| present.number < it.lowest) {
        return Err(CustodyError::Over(present.number));
    }
    let needed = listed.threshold.map_or(0, Threshold::t);
    if holders.len() < usize::from(needed) {
        return Err(CustodyError::TooFew { needed, holders });
    }
    let share =
        |member: &MemberId| Some((*member, Bytes(listed.verifying_shares.get(member)?.clone())));
    Ok(holders.iter().filter_map(share).take(needed.into()).collect())
}

/// All members must have come to the same.
fn all_alike(replies: impl Iterator<Item = CallReply>) -> Result<CallReply, CustodyError> {
    let mut replies = replies;
    let first = replies.next().ok_or(CustodyError::DifferentDealings)?;
    if replies.all(|reply| reply == first) {
        Ok(first)
    } else {
        Err(CustodyError::DifferentDealings)
    }
}
