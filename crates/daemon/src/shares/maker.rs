//! Connects `custody`, which creates shares together with the peers, to this cosigner's home
//! directory and signing engine.
//!
//! A change of shares is first counted in the [boot record](cosigner_core::watermark::BootRecord),
//! then written to disk, and then passed to the engine. `custody` decides when each step may run.
//!
//! A new [generation](cosigner_engine::custody::Generation) of shares is first stored, and later
//! activated. The engine knows only the chains that this process loaded at startup, so a key can be
//! in `cluster.toml` without being served.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::key_share::KeyShare;
use cosigner_core::privval::{Dialect, VoteEncoding};
use cosigner_core::types::{ChainId, Cluster, ClusterKey, KeyId, MemberId};
use cosigner_core::watermark::{JumpLimit, Record, Stored};
use cosigner_core::wipe::with_wiped_stack;
use cosigner_engine::call::CallError;
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::custody::{
    Bytes, Generation, ImportExtras, LocalKeyState, Member, ShareStore, SigningHistory,
};
use cosigner_engine::log::{info, warn};
use cosigner_engine::protocol::KnownSigners;
use cosigner_engine::signing::{ChainKey, ChainKeyError, Input, KeyCommand, UnservedKey};
use cosigner_home::Home;
use cosigner_home::commands::MemberChange;
use cosigner_home::config::{NewChain, with_own_rpc};
use cosigner_home::keystore::HeldGeneration;
use cosigner_home::load::{KnownShares, StoredShares, generation_of};
use tokio::sync::{oneshot, watch};

use crate::runtime::peer_calls::PeerCaller;
use crate::shares::host::ShareHost;
use crate::shares::storage::{ChainShares, KeyShares, RunningHome};
use crate::shares::unserved_key::unserved_key;

/// This error, like the others that start with "it", is shown after the name of the cosigner.
const LISTED_WITH_EARLIER_STATE: &str = "a previous run gave it an earlier state for this key, so the key is NOT staged and may sign \
     from that state. Finish the import with the earlier state. Then pass the later state to \
     `cosigner begin` on each cosigner before the validator's node starts";

/// How often an import checks for the end of the state recovery. All peers are online by then.
const MAX_RECOVERY_POLLS: u32 = 100;
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

const SET_OWN_RPC: &str = "`rpc` was not copied, because it may contain another operator's \
    credentials. Replace the placeholder in cosigner.toml with your own URL, and run `cosigner \
    reload`";

const NO_SHARE: &str = "it has no share of this key";

/// This cosigner's part in creating shares.
pub(crate) type ShareMaker<P = PeerCaller> = Member<P, HomeShareStore>;

/// What the store needs to know about a key that this process serves.
#[derive(Clone, Copy)]
pub struct ServedKey {
    pub id: KeyId,
    pub encodings: (Dialect, VoteEncoding),
    pub lacks_required_rpc: bool,
}

/// The shares in `keys/`, the member list that names the active ones, and the engine that signs
/// with them.
#[derive(Clone)]
pub struct HomeShareStore {
    home: RunningHome,
    me: MemberId,
    chains: BTreeMap<ChainId, ServedKey>,
    pub(crate) host: Arc<dyn ShareHost>,
    /// The lock on this cache also serialises all access to the home directory.
    known: Arc<Mutex<SharesCache>>,
    /// The settings and last signatures that the operator has supplied with imported keys, by
    /// chain. Each entry names its public key.
    imported: Arc<Mutex<BTreeMap<ChainId, (Bytes, ImportExtras)>>>,
    /// The settings of the chain whose key is being generated.
    announced: Arc<Mutex<Option<NewChain>>>,
    /// When a share was stored. A reload waits for a while, so that all holders can activate theirs.
    stored_at: watch::Sender<Option<Instant>>,
}

/// Caches which generations of shares are on disk, by chain.
type SharesCache = BTreeMap<ChainId, KnownShares>;

impl ShareStore for HomeShareStore {
    async fn local_state(&self, chain: &ChainId) -> Result<LocalKeyState, CallError> {
        let chain = chain.clone();
        let is_proven = self.is_proven().await?;
        let serves = self.serves(&chain);
        let lacks_required_rpc = self.chains.get(&chain).is_some_and(|key| key.lacks_required_rpc);

        self.blocking(move |home, known| {
            let cluster = home.home.cluster()?;
            let active = generation_of(&cluster, &chain);
            let min_generation =
                home.watermark(&chain)?.map_or(0, |stored| stored.record.min_generation());
            let KnownShares { held, unsettled } = match known.get(&chain) {
                Some(known) => known.clone(),
                None => {
                    let read = home.open()?.known(&cluster, &chain)?;
                    // Cache only listed chains, so that a peer cannot fill the cache with invented
                    // ones.
                    if cluster.keys().contains_key(&chain) {
                        known.insert(chain, read.clone());
                    }
                    read
                }
            };

            let is_settled = unsettled.is_none();
            Ok(LocalKeyState {
                cluster,
                active,
                held,
                is_settled,
                is_proven,
                min_generation,
                serves,
                lacks_required_rpc,
            })
        })
        .await
    }

    async fn share(&self, chain: &ChainId, public: Bytes) -> Result<KeyShare, CallError> {
        let chain = chain.clone();
        self.blocking(move |home, _| {
            home.open()?.share(&chain, &public.0)?.ok_or_else(|| CallError::failed(NO_SHARE))
        })
        .await
    }

    async fn hold(
        &self,
        key: ClusterKey,
        share: KeyShare,
        history: Option<SigningHistory>,
    ) -> Result<Generation, CallError> {
        let (chain, now) = (key.chain.clone(), self.home.home.now());
        let first = match history {
            Some(history) => self.imported_state(&key, history).await?,
            None => (Record::never_signed(now), AddedBy::Dkg),
        };
        self.stored_at.send_replace(Some(Instant::now()));
        let hold = move |shares: &KeyShares<'_>| shares.hold(key, &share, first, now);
        self.change(&chain, hold).await
    }

    async fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
    ) -> Result<Option<String>, CallError> {
        let chain = &key.chain.clone();
        let tables = match self.imported(&key) {
            Some(imported) => Some(imported.tables),
            None => self.announced_tables(&key).await?,
        };
        let activate = move |shares: &KeyShares<'_>| {
            shares.activate(key, generation, serial, tables.as_deref())
        };
        let warning =
            self.change(chain, activate).await?.map(|reason| not_in_settings(chain, &reason));

        info!(%chain, generation = generation.number, "the new shares are active");
        Ok(warning)
    }

    async fn forget(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<Option<String>, CallError> {
        let changed_chain = chain.clone();
        self.change(chain, move |shares| shares.forget_previous(&changed_chain, generation))
            .await?;

        let purged = self.blocking(|home, _| home.open()?.purge()).await;
        self.stored_at.send_replace(None);
        Ok(purged.err().map(|reason| {
            warn!(%chain, why = %reason,
                "the previous share was deleted but may still be recoverable from this disk");
            format!(
                "the previous share was deleted but may still be recoverable from its disk: {reason}"
            )
        }))
    }

    async fn marks(&self, chain: &ChainId) -> Result<Option<Bytes>, CallError> {
        // For a served chain, include what the engine has agreed to but not yet written.
        let stored = if let Some(served) = self.chains.get(chain) {
            let record = self.host.execute(chain, KeyCommand::Read).await?;
            Some(Stored { chain: chain.clone(), key: served.id, seq: 0, record })
        } else {
            let chain = chain.clone();
            self.blocking(move |home, _| home.watermark(&chain)).await?
        };

        stored.map(|own| own.to_full_bytes().map(Bytes).map_err(CallError::failed)).transpose()
    }

    async fn record(&self, key: &ClusterKey) -> Result<Option<Record>, CallError> {
        let key = key.clone();
        Ok(self.blocking(move |home, _| home.watermark_of(&key)).await?.map(|stored| stored.record))
    }

    async fn merge_watermarks(
        &self,
        chain: &ChainId,
        records: Vec<Bytes>,
        min_generation: u32,
    ) -> Result<(), CallError> {
        let malformed = || CallError::failed("it received a malformed watermark");
        let reported =
            records.iter().map(|bytes| Stored::from_peer_bytes(&bytes.0).ok_or_else(malformed));
        let reported: Vec<Stored> = reported.collect::<Result<_, _>>()?;

        let served = self.serves(chain);
        let name = chain.clone();
        let now = self.home.home.now();
        let own = self.blocking(move |home, _| home.watermark(&name)).await?;

        // Measure jumps from the second highest record, so that one malicious peer cannot stop the
        // key permanently. With fewer than two records, measure from this cosigner's own.
        let mut records: Vec<&Record> = reported.iter().map(|stored| &stored.record).collect();
        records.sort_by_key(|record| std::cmp::Reverse(record.hrs()));
        let baseline = records.get(1).copied().or(own.as_ref().map(|own| &own.record));
        let is_too_far = |stored: &Stored| {
            let hrs = stored.record.hrs().zip(baseline);
            hrs.is_some_and(|(hrs, baseline)| {
                !baseline.allows_rise_to(hrs.height, now, JumpLimit::default())
            })
        };
        if reported.iter().any(|stored| stored.chain != *chain || is_too_far(stored)) {
            return Err(CallError::failed(
                "it received a watermark that is too far above its own or belongs to another chain",
            ));
        }

        let records: Vec<Record> = reported.into_iter().map(|stored| stored.record).collect();
        let name = chain.clone();
        if !served {
            let write = move |shares: &KeyShares<'_>| {
                shares.merge_records(&name, &records, min_generation, now)
            };
            return self.change(chain, write).await;
        }

        self.host.execute(chain, KeyCommand::Adopt { records, min_generation }).await.map(drop)
    }

    fn keep(&self, chain: &ChainId, public_key: Bytes, extras: ImportExtras) {
        self.imported
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(chain.clone(), (public_key, extras));
    }

    async fn list_whole(
        &self,
        key: ClusterKey,
        history: SigningHistory,
    ) -> Result<Option<String>, CallError> {
        let chain = &key.chain.clone();

        // I2: an interrupted run may already have listed the key here. Its watermark may be in use,
        // so it is not raised from here.
        let name = chain.clone();
        let existing = self.blocking(move |home, _| home.watermark(&name)).await?;
        if existing.is_some_and(|stored| !history.is_covered_by(&stored.record)) {
            return Err(CallError::failed(LISTED_WITH_EARLIER_STATE));
        }
        if self.serves(chain) {
            return Ok(None);
        }

        let (first, now) = (self.imported_state(&key, history).await?, self.home.home.now());
        let tables = self.imported(&key).map(|imported| imported.tables);
        let list =
            move |shares: &KeyShares<'_>| shares.list_whole(key, first, tables.as_deref(), now);
        let warning = self.change(chain, list).await?.map(|reason| not_in_settings(chain, &reason));

        info!(%chain, "added the whole key to the member list");
        Ok(warning)
    }

    async fn settings(&self, chain: &ChainId) -> Result<String, CallError> {
        let chain = chain.clone();
        self.blocking(move |home, _| home.settings_of(&chain)).await
    }

    async fn take_settings(
        &self,
        chain: &ChainId,
        lines: String,
    ) -> Result<Option<String>, CallError> {
        // If this process serves the chain, the operator already knows its settings, so keep them.
        if self.serves(chain) {
            return Ok(None);
        }

        let name = chain.clone();
        let adopt = move |home: &RunningHome, _: &mut SharesCache| {
            home.adopt_settings_of(&name, &lines)?;
            home.needs_own_rpc(&name)
        };
        Ok(self.blocking(adopt).await?.then(|| {
            warn!(%chain, "{SET_OWN_RPC}");
            format!("chain {chain}: {SET_OWN_RPC}")
        }))
    }

    async fn settle(&self, chain: &ChainId) -> Result<(), CallError> {
        let settled_chain = chain.clone();
        self.change(chain, move |shares| shares.settle(&settled_chain)).await
    }
}

impl HomeShareStore {
    pub fn new(
        home: RunningHome,
        me: MemberId,
        chains: BTreeMap<ChainId, ServedKey>,
        host: Arc<dyn ShareHost>,
        stored_at: watch::Sender<Option<Instant>>,
    ) -> Self {
        let (known, imported, announced) = Default::default();
        Self { home, me, chains, host, known, imported, announced, stored_at }
    }

    pub(super) fn serves(&self, chain: &ChainId) -> bool {
        self.chains.contains_key(chain)
    }

    /// Completes a chain's `rpc`, if a peer has withheld some of these URLs.
    pub(super) async fn set_own_rpc(
        &self,
        chain: &ChainId,
        urls: RpcUrls,
    ) -> Result<(), CallError> {
        let chain = chain.clone();
        self.blocking(move |home, _| {
            let edit = |home: &Home, text: &str| {
                Ok(with_own_rpc(text, &home.cosigner_toml(), &chain, &urls)?)
            };
            home.settings.edit(edit).map(drop)
        })
        .await
    }

    /// What the operator has supplied with this key, if it is being imported.
    fn imported(&self, key: &ClusterKey) -> Option<ImportExtras> {
        let imports = self.imported.lock().unwrap_or_else(PoisonError::into_inner);
        let (public_key, extras) = imports.get(&key.chain)?;
        (public_key.0 == key.public_key.as_bytes()).then(|| extras.clone())
    }

    pub(super) fn expect_chain(&self, settings: NewChain) {
        *self.announced.lock().unwrap_or_else(PoisonError::into_inner) = Some(settings);
    }

    /// The announced tables of `cosigner.toml`, if they are for this key's chain. A peer chose them,
    /// so they never apply to a key that has signed or is staged.
    async fn announced_tables(&self, key: &ClusterKey) -> Result<Option<String>, CallError> {
        let announced = self.announced.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(settings) = announced.filter(|settings| settings.chain == key.chain) else {
            return Ok(None);
        };

        let is_unused = |record: Record| record.state().is_active() && record.mark().is_none();
        Ok(self.record(key).await?.is_some_and(is_unused).then(|| settings.render().to_string()))
    }

    /// The state that came with an imported key. Until its state recovery ends, a restored cosigner
    /// may not know of a cluster recovery.
    async fn imported_state(
        &self,
        key: &ClusterKey,
        history: SigningHistory,
    ) -> Result<(Record, AddedBy), CallError> {
        let mut polls = 0..MAX_RECOVERY_POLLS;
        while !self.is_proven().await? {
            polls.next().ok_or_else(|| CallError::failed("it is still in state recovery"))?;
            self.host.sleep(RECOVERY_POLL_INTERVAL).await;
        }

        let (last, origin) = self.imported(key).map_or((None, None), |own| (own.last, own.origin));
        let origin = match history {
            SigningHistory::Lost(id) => Some(KeyOrigin::LostIn(id)),
            _ => origin,
        };
        let record = history.record(last.map(|last| last.mark(&key.chain)), self.home.home.now());
        Ok((record, AddedBy::Operator(origin)))
    }

    /// Adds `key`, which is the key of chain `from` under an ID that this process does not serve.
    pub async fn copy_key(
        &self,
        from: &ChainId,
        key: ClusterKey,
        by: AddedBy,
    ) -> Result<(), CallError> {
        let (from, to, now) = (from.clone(), key.chain.clone(), self.home.home.now());
        self.change(&to, move |shares| shares.copy_key(&from, &key, by, now)).await
    }

    /// Applies a membership change. Returns the member list that this cosigner uses from now on.
    pub(crate) async fn change_members(&self, change: MemberChange) -> Result<Cluster, CallError> {
        // Refuse a change during state recovery, because the peers' answers may name previous
        // members. An address change is the exception: a cosigner that has moved gets no answers
        // until it has announced its new address.
        let is_move = matches!(change, MemberChange::Move(..));
        if !is_move && !self.is_proven().await? {
            return Err(CallError::failed(
                "this cosigner is still in state recovery. Wait until `cosigner status` shows it \
                 as ready, or stop it and run the command again",
            ));
        }

        self.host.count_change().await?;
        let next = self.blocking(move |home, known| {
            known.clear();
            Ok((home.home.cluster()?, home.open()?.change_members(&change)?))
        });
        let (before, next) = next.await?;

        // State recovery must no longer wait for the signers of a key that was dropped from the
        // list.
        let dropped = before.keys().keys().filter(|chain| !next.keys().contains_key(chain));
        for key in dropped
            .filter_map(|chain| unserved_key(self.me, &before, chain, &KnownShares::default()))
        {
            let key = UnservedKey { signers: KnownSigners::default(), ..key };
            self.host.apply(Input::Unserved(key, None)).await?;
        }

        self.host.apply(Input::Members(next.members().keys().copied().collect())).await?;
        Ok(next)
    }

    pub(crate) async fn is_proven(&self) -> Result<bool, CallError> {
        Ok(self.host.snapshot().await?.recovery.is_none())
    }

    pub(super) async fn split_chains(&self) -> Result<Vec<ChainId>, CallError> {
        let chains = |home: &RunningHome, _: &mut SharesCache| {
            let cluster = home.home.cluster()?;
            let split = cluster.keys().values().filter(|key| key.threshold.is_some());
            Ok::<Vec<ChainId>, CallError>(split.map(|key| key.chain.clone()).collect())
        };
        let chains = self.blocking(chains).await?;
        if chains.is_empty() {
            Err(CallError::failed("this cluster has no split key"))
        } else {
            Ok(chains)
        }
    }

    /// Changes the home directory, and then informs the engine which shares to sign with.
    async fn change<T: Send + 'static>(
        &self,
        chain: &ChainId,
        change: impl FnOnce(&KeyShares<'_>) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        self.host.count_change().await?;

        let changed_chain = chain.clone();
        let me = self.me;
        let served = self.chains.get(chain).map(|key| key.encodings);
        let (output, input) = self
            .blocking(move |home, known| {
                known.remove(&changed_chain);
                let shares = home.open()?;
                let output = change(&shares)?;
                let input = match served {
                    Some(encodings) => generations_input(&shares, me, encodings, &changed_chain)?,
                    // The peers learn of the key at once, although this process does not serve the
                    // chain.
                    None => unserved_input(home, &shares, me, &changed_chain)?,
                };
                Ok((output, input))
            })
            .await?;

        if let Some(input) = input {
            self.host.apply(input).await?;
        }
        Ok(output)
    }

    /// Runs a blocking action on the home directory, one action at a time.
    pub async fn blocking<T: Send + 'static>(
        &self,
        action: impl FnOnce(&RunningHome, &mut SharesCache) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let home = self.home.clone();
        let (known, (reply, result)) = (Arc::clone(&self.known), oneshot::channel());
        self.host.spawn_blocking(Box::new(move || {
            let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
            with_wiped_stack(|| drop(reply.send(action(&home, &mut known))));
        }));
        result.await.map_err(CallError::failed)?
    }
}

fn not_in_settings(chain: &ChainId, reason: &CallError) -> String {
    warn!(%chain, why = %reason,
        "could not add the new chain to cosigner.toml. Add its [[chain]] table manually");
    format!(
        "could not add the chain to its cosigner.toml ({reason}). Add the [[chain]] table manually"
    )
}

/// The engine input that describes a chain that this process does not serve. The engine reports it
/// to the peers.
fn unserved_input(
    home: &RunningHome,
    shares: &KeyShares<'_>,
    me: MemberId,
    chain: &ChainId,
) -> Result<Option<Input>, CallError> {
    let cluster = home.home.cluster()?;
    let Some(key) = unserved_key(me, &cluster, chain, &shares.known(&cluster, chain)?) else {
        return Ok(None);
    };
    let record = home.watermark(chain)?.map(|stored| stored.record);
    Ok(Some(Input::Unserved(key, record)))
}

/// The engine input with the current shares of a served chain.
///
/// Returns `None` while a cosigner that is no longer a holder still has its shares. The engine then
/// keeps them, because the peers may still need them.
fn generations_input(
    shares: &KeyShares<'_>,
    me: MemberId,
    (dialect, vote_encoding): (Dialect, VoteEncoding),
    chain: &ChainId,
) -> Result<Option<Input>, CallError> {
    let Some(ChainShares { listed, held, generations, unsettled }) = shares.chain_shares(chain)?
    else {
        return Ok((!shares.has_share(chain)?).then(|| Input::SharesDeleted(chain.clone())));
    };

    let input = || {
        let key = ChainKey::new(me, &listed, held.key_hash, held.share)?;
        let key = key.with_dialect(dialect).with_vote_encoding(vote_encoding);
        let others = other_generations(me, &key, generations)?;
        Ok::<Input, ChainKeyError>(Input::Generations { key: Arc::new(key), others, unsettled })
    };
    input().map(Some).map_err(CallError::failed)
}

/// The engine input with the other generations of a key that a process has loaded, if it has any.
pub fn first_generations_input(
    me: MemberId,
    key: &Arc<ChainKey>,
    shares: &mut StoredShares,
) -> Result<Option<Input>, ChainKeyError> {
    let held = shares.generations.remove(&key.chain).unwrap_or_default();
    let others = other_generations(me, key, held)?;
    let unsettled = shares.unsettled.remove(&key.chain);
    let is_needed = !others.is_empty() || unsettled.is_some();
    Ok(is_needed.then(|| Input::Generations { key: Arc::clone(key), others, unsettled }))
}

/// Builds the keys of all held generations except the active one, which is `key`.
fn other_generations(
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
