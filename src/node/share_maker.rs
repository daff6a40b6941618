//! Makes shares with the other members (`custody`), and keeps them in this node's home.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::chains::KeyFacts;
use super::clock::wall;
use super::control_socket::line::{ControlReply, ControlRequest, MadeShares};
use super::event::{EngineStatus, Event};
use super::key_shares::{KeyShares, PresentShares, RunningHome};
use super::share_calls::{self, OtherMembers, STOPPING};
use super::unserved_key::unserved_key;
use crate::config::rpc_line;
use crate::custody::{
    Adoption, Brought, Bytes, CustodyError, Generation, Local, Member, Past, Vault, Wish,
};
use crate::home::{HeldGeneration, KnownShares, MemberChange, generation_of};
use crate::key_share::KeyShare;
use crate::protocol::KnownSigners;
use crate::signing::{ChainKey, ChainKeyError, Input, UnservedKey};
use crate::types::{Algorithm, ChainId, Cluster, ClusterKey, MemberId};
use crate::watermark::{JumpLimit, Record, Stored};

/// A renewal needs no operator's consent, unless a member knows other holders than the rest.
const FORMER_HOLDERS: &str = "If a cosigner's keys/ directory is from before a membership change, replace that cosigner \
     with `cosigner propose --replace`, using an empty home directory (see docs/membership.md)";

const LISTED_EARLIER: &str = "a previous run gave it an earlier state for this key, so the key is NOT staged and may sign \
     from that state. Finish the import with the earlier state. Then pass the later state to \
     `cosigner begin` on each cosigner before the validator's node starts";

/// How long the watermark may take to be written.
const WRITING: Duration = Duration::from_secs(5);

const NO_SHARE: &str = "it has no share of this key";

/// This node, as the others make shares with it.
pub(super) type ShareMaker = Member<OtherMembers, HomeVault>;

/// The shares in `keys/`, the member list that says which are in force, and the engine that gives them.
#[derive(Clone)]
pub(super) struct HomeVault {
    home: RunningHome,
    me: MemberId,
    /// The chains that this process serves.
    chains: BTreeMap<ChainId, KeyFacts>,
    events: UnboundedSender<Event>,
    /// Held while the home is used: one at a time.
    known: Arc<Mutex<Known>>,
    /// What the operator has brought with keys, by chain and public key.
    brought: Arc<Mutex<BTreeMap<ChainId, (Bytes, Brought)>>>,
}

/// Of which generations there are shares, as it was read last.
type Known = BTreeMap<ChainId, KnownShares>;

/// Leads all members through what an operator asks of the shares, and tells each step.
pub(super) async fn carry_out(
    request: ControlRequest,
    maker: &ShareMaker,
    replies: &UnboundedSender<ControlReply>,
) -> Result<(), String> {
    // The client may have left.
    let say = |what| drop(replies.send(ControlReply::Step { what }));
    let made = |key: &ClusterKey| {
        let (threshold, members) = key.threshold.map_or((1, 1), |it| (it.t(), it.n()));
        let (chain, public_key) = (key.chain.to_string(), key.public_key.base64());
        let made = MadeShares { chain, public_key, threshold, members, generation: key.generation };
        drop(replies.send(ControlReply::Shares(made)));
    };
    match request {
        ControlRequest::NewKey { chain, threshold, is_bls, rpc } => {
            let algorithm = if is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
            let key = maker.new_key(&chain, (threshold, algorithm), &say).await.map_err(text)?;
            if let Some(urls) = &rpc {
                maker
                    .offer_settings(&chain, key.verifying_shares.keys(), &rpc_line(urls), &say)
                    .await;
            }
            made(&key)
        }
        ControlRequest::AdoptShard(shard) => match maker.adopt(shard, &say).await.map_err(text)? {
            Adoption::Done(key) => made(&key),
            Adoption::Waits(missing) => {
                missing.iter().for_each(|(member, why)| say(format!("cosigner {member} {why}")))
            }
        },
        ControlRequest::RenewShares { chain, threshold, with, without } => {
            renew(maker, chain, &Wish { threshold, with, without }, &say, made).await?
        }
        _ => return Err("this request does not create shares".to_owned()),
    }
    Ok(())
}

/// Renews the shares of one chain, or of all that have a split key.
async fn renew(
    maker: &ShareMaker,
    chain: Option<ChainId>,
    wish: &Wish,
    say: &(impl Fn(String) + Send + Sync),
    made: impl Fn(&ClusterKey),
) -> Result<(), String> {
    let is_one = chain.is_some();
    if is_one && wish.changes_holders() {
        return Err("a membership change applies to all keys. Run the command without \
             --chain-id"
            .to_owned());
    }
    let chains = match chain {
        Some(chain) => vec![chain],
        None => maker.vault().split_chains().await?,
    };
    // Also for those that come after one that has to wait for other operators.
    for chain in &chains {
        maker.agree(chain, wish).await.map_err(text)?;
    }
    for chain in chains {
        match maker.renew(&chain, wish, say).await {
            Ok(key) => made(&key),
            // Such a key signs nothing any more, and must not hold up the others.
            Err(why @ CustodyError::TooFew { .. }) if !is_one && !maker.vault().serves(&chain) => {
                say(format!(
                    "skipped chain {chain}: {why}. If the chain has ended, run `cosigner member \
                     drop-key {chain}` on each cosigner"
                ))
            }
            Err(why) => {
                return match why.waits_for_others() {
                    Some(waits) if *wish != Wish::default() => {
                        say(waits);
                        Ok(())
                    }
                    Some(_) => Err(format!("chain {chain}: {why}. {FORMER_HOLDERS}")),
                    None => Err(format!("chain {chain}: {why}")),
                };
            }
        }
    }
    Ok(())
}

impl Vault for HomeVault {
    async fn look(&self, chain: &ChainId) -> Result<Local, String> {
        let (chain, is_proven) = (chain.clone(), self.status().await?.snapshot.recovery.is_none());
        let serves = self.serves(&chain);
        self.blocking(move |home, known| {
            let cluster = home.home.cluster().map_err(text)?;
            let in_force = generation_of(&cluster, &chain);
            let lowest = home.watermark(&chain)?.map_or(0, |stored| stored.record.lowest());
            let KnownShares { held, unsettled } = match known.get(&chain) {
                Some(known) => known.clone(),
                None => {
                    let read = home.open()?.known(&cluster, &chain)?;
                    // No member can fill this with chains that it invents.
                    if cluster.keys().contains_key(&chain) {
                        known.insert(chain, read.clone());
                    }
                    read
                }
            };
            let is_settled = unsettled.is_none();
            Ok(Local { cluster, in_force, held, is_settled, is_proven, lowest, serves })
        })
        .await
    }

    async fn share(&self, chain: &ChainId, public: Bytes) -> Result<KeyShare, String> {
        let chain = chain.clone();
        self.blocking(move |home, _| {
            home.open()?.share(&chain, &public.0)?.ok_or_else(|| NO_SHARE.to_owned())
        })
        .await
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        past: Past,
    ) -> Result<Generation, String> {
        let (chain, first) = (key.chain.clone(), self.first_record(&key, past));
        let hold = move |shares: &KeyShares<'_>| shares.hold(key, &share, &first, wall());
        self.change(&chain, hold).await
    }

    async fn put_in_force(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, String> {
        let (chain, tables) = (&key.chain.clone(), self.brought(&key).map(|it| it.tables));
        let put = move |shares: &KeyShares<'_>| {
            shares.put_in_force(key, generation, serial, tables.as_deref())
        };
        let left = self.change(chain, put).await?.map(|why| not_in_settings(chain, &why));
        info!(%chain, generation = generation.number, "the new shares are active");
        Ok(left)
    }

    async fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, String> {
        let changed = chain.clone();
        self.change(chain, move |shares| shares.forget_former(&changed, generation)).await?;
        let purged = self.blocking(|home, _| home.open()?.purge()).await;
        Ok(purged.err().map(|why| {
            warn!(%chain, why,
                "the previous share was deleted but may still be recoverable from this disk");
            format!(
                "the previous share was deleted but may still be recoverable from its disk: {why}"
            )
        }))
    }

    async fn marks(&self, chain: &ChainId) -> Result<Option<Bytes>, String> {
        // Also what is promised, and not yet written.
        let stored = if self.serves(chain) {
            Some(self.written(chain, 0).await?)
        } else {
            let chain = chain.clone();
            self.blocking(move |home, _| home.watermark(&chain)).await?
        };
        stored.map(|it| it.to_bytes().map(Bytes).map_err(text)).transpose()
    }

    async fn record(&self, key: &ClusterKey) -> Result<Option<Record>, String> {
        let key = key.clone();
        Ok(self.blocking(move |home, _| home.watermark_of(&key)).await?.map(|it| it.record))
    }

    async fn take_over(
        &self,
        chain: &ChainId,
        records: Vec<Bytes>,
        lowest: u32,
    ) -> Result<(), String> {
        let malformed = || "it received a malformed watermark".to_owned();
        let told = records.iter().map(|it| Stored::from_bytes(&it.0).ok_or_else(malformed));
        let told: Vec<Stored> = told.collect::<Result<_, _>>()?;
        let served = self.serves(chain);
        let (name, now) = (chain.clone(), wall());
        let own = self.blocking(move |home, _| home.watermark(&name)).await?;
        // One lie must not stop the key for good, so the second highest counts.
        let mut records: Vec<&Record> = told.iter().map(|it| &it.record).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.hrs()));
        let known = records.get(1).copied().or(own.as_ref().map(|own| &own.record));
        let is_far = |it: &Stored| {
            let hrs = it.record.hrs().zip(known);
            hrs.is_some_and(|(hrs, known)| {
                !known.allows_rise_to(hrs.height, now, JumpLimit::default())
            })
        };
        if told.iter().any(|it| it.chain != *chain || is_far(it)) {
            return Err(
                "it received a watermark that is too far above its own or belongs to another chain"
                    .to_owned(),
            );
        }
        let records: Vec<Record> = told.into_iter().map(|it| it.record).collect();
        let name = chain.clone();
        if !served {
            let write =
                move |shares: &KeyShares<'_>| shares.take_over(&name, &records, lowest, now);
            return self.change(chain, write).await;
        }
        self.tell_engine(Input::TakeOver { chain: name, records, lowest })?;
        // The engine writes it with its next record, as each vote.
        self.written(chain, lowest).await.map(drop)
    }

    fn keep(&self, chain: &ChainId, public_key: Bytes, brought: Brought) {
        self.brought
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(chain.clone(), (public_key, brought));
    }

    async fn list_whole(&self, key: ClusterKey, past: Past) -> Result<Option<String>, String> {
        let (chain, first) = (&key.chain.clone(), self.first_record(&key, past));
        // I2: a run that broke off may have listed it here, and a watermark that is in use is not raised from here.
        let name = chain.clone();
        let listed = self.blocking(move |home, _| home.watermark(&name)).await?;
        if listed.is_some_and(|it| !past.is_covered_by(&it.record)) {
            return Err(LISTED_EARLIER.to_owned());
        }
        if self.serves(chain) {
            return Ok(None);
        }
        let tables = self.brought(&key).map(|it| it.tables);
        let list =
            move |shares: &KeyShares<'_>| shares.list_whole(key, &first, tables.as_deref(), wall());
        let left = self.change(chain, list).await?.map(|why| not_in_settings(chain, &why));
        info!(%chain, "added the whole key to the member list");
        Ok(left)
    }

    async fn settings(&self, chain: &ChainId) -> Result<String, String> {
        let chain = chain.clone();
        self.blocking(move |home, _| home.settings_of(&chain)).await
    }

    async fn take_settings(&self, chain: &ChainId, lines: String) -> Result<(), String> {
        // A process that serves the chain has settings that its operator knows.
        if self.serves(chain) {
            return Ok(());
        }
        let chain = chain.clone();
        self.blocking(move |home, _| home.take_settings_of(&chain, &lines)).await
    }

    async fn settle(&self, chain: &ChainId) -> Result<(), String> {
        let settled = chain.clone();
        self.change(chain, move |shares| shares.settle(&settled)).await
    }
}

impl HomeVault {
    pub(super) fn new(
        home: RunningHome,
        me: MemberId,
        chains: BTreeMap<ChainId, KeyFacts>,
        events: UnboundedSender<Event>,
    ) -> Self {
        Self { home, me, chains, events, known: Arc::default(), brought: Arc::default() }
    }

    fn serves(&self, chain: &ChainId) -> bool {
        self.chains.contains_key(chain)
    }

    fn brought(&self, key: &ClusterKey) -> Option<Brought> {
        let all = self.brought.lock().unwrap_or_else(PoisonError::into_inner);
        let (public_key, brought) = all.get(&key.chain)?;
        (public_key.0 == key.public_key.as_bytes()).then(|| brought.clone())
    }

    fn first_record(&self, key: &ClusterKey, past: Past) -> Record {
        past.record(self.brought(key).and_then(|it| Some(it.last?.mark(&key.chain))), wall())
    }

    /// Members join or leave. Returns the list as this member uses it from now on.
    pub(super) async fn change_members(&self, change: MemberChange) -> Result<Cluster, String> {
        // What others answer to a state recovery may name former members.
        // A machine that has moved hears no answer before it has told its address.
        let is_move = matches!(change, MemberChange::Move(..));
        if !is_move && self.status().await?.snapshot.recovery.is_some() {
            return Err(
                "this cosigner is still in state recovery. Wait until `cosigner status` shows it \
                 as ready, or stop it and run the command again"
                    .to_owned(),
            );
        }
        self.count_change().await?;
        let next = self.blocking(move |home, known| {
            known.clear();
            Ok((home.home.cluster().map_err(text)?, home.open()?.change_members(&change)?))
        });
        let (before, next) = next.await?;
        // No state recovery waits any more for those who could sign with a key that has left the list.
        let dropped = before.keys().keys().filter(|chain| !next.keys().contains_key(chain));
        for key in dropped
            .filter_map(|chain| unserved_key(self.me, &before, chain, &KnownShares::default()))
        {
            self.tell_engine(Input::Unserved(
                UnservedKey { signers: KnownSigners::default(), ..key },
                None,
            ))?;
        }
        self.tell_engine(Input::Members(next.members().keys().copied().collect()))?;
        // The engine has taken it when it answers the next question.
        self.status().await?;
        Ok(next)
    }

    pub(super) async fn status(&self) -> Result<EngineStatus, String> {
        share_calls::status(&self.events).await
    }

    /// I8: a copy of this home from before the change has to ask the others.
    pub(super) async fn count_change(&self) -> Result<(), String> {
        let (counted, done) = oneshot::channel();
        let sent = self.events.send(Event::HomeChanges(counted)).is_ok();
        let why = "the cosigner could not record the change on its disk. Check its log";
        done.await.map_err(|_| if sent { why } else { STOPPING }.to_owned())
    }

    fn tell_engine(&self, input: Input) -> Result<(), String> {
        self.events.send(Event::Input(input)).map_err(|_| STOPPING.to_owned())
    }

    /// Waits until a chain's watermark file has all that the engine has agreed to, durably.
    async fn written(&self, chain: &ChainId, lowest: u32) -> Result<Stored, String> {
        let promised = self.status().await?.snapshot.chains.remove(chain);
        let (highest, ceiling) = promised.map_or((None, None), |it| (it.watermark, it.ceiling));
        let written = timeout(WRITING, async {
            loop {
                let name = chain.clone();
                let found = self.blocking(move |home, _| home.watermark(&name)).await?;
                let is_there = |it: &Stored| {
                    let is_reached = it.record.hrs() >= highest && it.record.lowest() >= lowest;
                    is_reached && it.record.ceiling() == ceiling
                };
                if let Some(found) = found.filter(is_there) {
                    let (chain, key) = (found.chain.clone(), found.key);
                    self.blocking(move |home, _| home.sync_watermark(&chain, &key)).await?;
                    return Ok(found);
                }
                sleep(Duration::from_millis(5)).await;
            }
        });
        written.await.map_err(|_| "it did not write its watermark in time".to_owned())?
    }

    async fn split_chains(&self) -> Result<Vec<ChainId>, String> {
        let chains = |home: &RunningHome, _: &mut Known| {
            let cluster = home.home.cluster().map_err(text)?;
            let split = cluster.keys().values().filter(|key| key.threshold.is_some());
            Ok::<Vec<ChainId>, String>(split.map(|key| key.chain.clone()).collect())
        };
        let chains = self.blocking(chains).await?;
        if chains.is_empty() { Err("this cluster has no split key".to_owned()) } else { Ok(chains) }
    }

    /// Changes the home, then tells the engine which shares to give.
    async fn change<T: Send + 'static>(
        &self,
        chain: &ChainId,
        change: impl FnOnce(&KeyShares<'_>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        self.count_change().await?;
        let (changed, me) = (chain.clone(), self.me);
        let served = self.chains.get(chain).cloned();
        let (done, input) = self
            .blocking(move |home, known| {
                known.remove(&changed);
                let open = home.open()?;
                let done = change(&open)?;
                let input = match served {
                    Some(facts) => given(&open, me, &facts, &changed).transpose()?,
                    // Others are told of it at once, though this process does not serve the chain.
                    None => unserved(home, &open, me, &changed)?,
                };
                Ok((done, input))
            })
            .await?;
        if let Some(input) = input {
            self.tell_engine(input)?;
            // The engine has taken it when it answers the next question.
            self.status().await?;
        }
        Ok(done)
    }

    /// Does something with the home, one thing at a time.
    async fn blocking<T: Send + 'static>(
        &self,
        action: impl FnOnce(&RunningHome, &mut Known) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let (home, known) = (self.home.clone(), Arc::clone(&self.known));
        let done = spawn_blocking(move || {
            action(&home, &mut known.lock().unwrap_or_else(PoisonError::into_inner))
        });
        done.await.map_err(text)?
    }
}

fn not_in_settings(chain: &ChainId, why: &str) -> String {
    warn!(%chain, why,
        "could not add the new chain to cosigner.toml. Add its [[chain]] table manually");
    format!(
        "could not add the chain to its cosigner.toml ({why}). Add the [[chain]] table manually"
    )
}

/// What the engine tells others of a chain that it does not serve.
fn unserved(
    home: &RunningHome,
    shares: &KeyShares<'_>,
    me: MemberId,
    chain: &ChainId,
) -> Result<Option<Input>, String> {
    let cluster = home.home.cluster().map_err(text)?;
    let Some(key) = unserved_key(me, &cluster, chain, &shares.known(&cluster, chain)?) else {
        return Ok(None);
    };
    let record = home.watermark(chain)?.map(|stored| stored.record);
    Ok(Some(Input::Unserved(key, record)))
}

/// What the engine has to know of a chain that it serves. `None` if this member has no share any more: until it stops, the
/// engine leaves the chain to the others, because its shares do not fit theirs.
fn given(
    shares: &KeyShares<'_>,
    me: MemberId,
    facts: &KeyFacts,
    chain: &ChainId,
) -> Option<Result<Input, String>> {
    let PresentShares { listed, held, generations, unsettled } = match shares.present(chain) {
        Ok(present) => present?,
        Err(why) => return Some(Err(why)),
    };
    let input = || {
        let key = ChainKey::new(me, &listed, held.key_hash, held.share)?;
        let key = key.with_dialect(facts.dialect).with_vote_encoding(facts.vote_encoding);
        let others = others_of(me, &key, generations)?;
        Ok::<Input, ChainKeyError>(Input::Generations { key: Arc::new(key), others, unsettled })
    };
    Some(input().map_err(text))
}

/// The other generations that were read with the one in force.
pub(super) fn others_of(
    me: MemberId,
    key: &ChainKey,
    generations: Vec<HeldGeneration>,
) -> Result<Vec<Arc<ChainKey>>, ChainKeyError> {
    let others = generations.into_iter().filter(|held| held.setup != key.setup);
    let chain_key = |held: HeldGeneration| {
        let other = ChainKey::new(me, &held.key, held.setup, held.share)?;
        Ok(Arc::new(other.with_dialect(key.dialect).with_vote_encoding(key.vote_encoding)))
    };
    others.map(chain_key).collect()
}

fn text(why: impl Display) -> String {
    why.to_string()
}
