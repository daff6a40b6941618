//! Changes the shares in the home directory of a running cosigner.
//!
//! `keys/` holds every [generation](cosigner_engine::custody::Generation) of shares, and
//! `cluster.toml` names the active one. A single file thus decides, and it is always written after
//! the watermark and the shares that it relies on.
//!
//! The checks here keep the signing sets of all held generations overlapping (I1): any threshold of
//! the holders of one generation must overlap any threshold of another. [`KeyAddition`] checks a
//! new key. Both use only this cosigner's disk. `custody` asks the peers, and decides when each
//! step may run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use cosigner_core::added_key::AddedBy;
use cosigner_core::fs::{read_text, replace};
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{
    ChainId, Cluster, ClusterKey, KeyId, MemberId, Threshold, UnixMillis, quorums_intersect,
};
use cosigner_core::watermark::{Fault, KeyEvent, Record, Stored, peek, transition};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::Generation;
use cosigner_home::Home;
use cosigner_home::addition::{
    Arrival, InitialWatermark, KeyAddition, WatermarkWrite, settings_with_chain,
};
use cosigner_home::commands::MemberChange;
use cosigner_home::config::{
    NewChain, Overrides, render_cluster, shared_settings, with_first_id, with_shared_settings,
};
use cosigner_home::keystore::{HeldGeneration, HeldShare, KeysCipher, Keystore, StoredKeys};
use cosigner_home::load::{KnownShares, generation_of, known_shares};
use cosigner_home::rollback::Watermarks;
use cosigner_home::settings::SettingsFile;

/// This cosigner's shares of one chain's key.
pub(crate) struct ChainShares {
    /// The key's entry in the member list.
    pub(crate) listed: ClusterKey,
    /// The active share.
    pub(crate) held: HeldShare,
    /// All held generations, if a reshare is in progress.
    pub(crate) generations: Vec<HeldGeneration>,
    /// The share holders before a membership change, until this cosigner knows everything that they
    /// have signed.
    pub(crate) unsettled: Option<BTreeSet<MemberId>>,
}

const NEWER_SHARES_ACTIVE: &str = "newer shares are already active";

/// The home directory of a running cosigner, with the cipher that reopens its `keys/`.
#[derive(Clone)]
pub struct RunningHome {
    pub home: Home,
    pub settings: SettingsFile,
    pub cipher: KeysCipher,
    pub watermarks: Watermarks,
    /// The inactive chains of which this process has received its first share.
    pub newly_held: Arc<Mutex<BTreeSet<ChainId>>>,
}

/// The open shares of a home directory. Only one instance can exist at a time, and its methods
/// block. Errors are messages for the operator.
pub struct KeyShares<'h> {
    home: &'h Home,
    settings: &'h SettingsFile,
    watermarks: &'h Watermarks,
    newly_held: &'h Mutex<BTreeSet<ChainId>>,
    keystore: Keystore,
}

impl RunningHome {
    /// Opens the shares. Fails if another process or thread has them open, or if they cannot be
    /// read.
    pub fn open(&self) -> Result<KeyShares<'_>, CallError> {
        let stored = StoredKeys::from_home(&self.home)?;
        let keystore = stored.read_again(&self.cipher)?;
        let Self { home, settings, watermarks, newly_held, .. } = self;
        Ok(KeyShares { home, settings, watermarks, newly_held, keystore })
    }

    /// Reads the watermark file of a chain's key. Returns `None` if the chain is not in the member
    /// list or has no file.
    pub fn watermark(&self, chain: &ChainId) -> Result<Option<Stored>, CallError> {
        let cluster = self.home.cluster()?;
        cluster.keys().get(chain).map_or(Ok(None), |key| self.watermark_of(key))
    }

    /// Reads the watermark file of a key that need not be in the member list.
    pub fn watermark_of(&self, key: &ClusterKey) -> Result<Option<Stored>, CallError> {
        read_watermark(&self.home, &key.chain, &key.public_key.id())
    }

    /// This cosigner's settings for a chain, as far as a peer that is new to the chain may copy
    /// them.
    pub fn settings_of(&self, chain: &ChainId) -> Result<String, CallError> {
        let path = self.home.cosigner_toml();
        shared_settings(&read_text(&path)?, &path, chain).map_err(CallError::failed)
    }

    pub fn needs_own_rpc(&self, chain: &ChainId) -> Result<bool, CallError> {
        let chains = self.home.settings(&Overrides::default())?.chains;
        Ok(chains.iter().any(|configured| configured.id == *chain && configured.needs_own_rpc))
    }

    /// Copies a peer's settings for a chain that was added to `cosigner.toml` with its first share.
    ///
    /// A suspended or recovered chain is added only now, because its record does not show whether
    /// peers serve it. A previous holder never adds it, because its operator has taken it out.
    pub fn adopt_settings_of(&self, chain: &ChainId, lines: &str) -> Result<(), CallError> {
        let is_interrupted = |Stored { record, .. }| {
            (record.suspended_at().is_some() || record.recovery_stop().is_some())
                && !record.is_removed()
        };
        let is_new = self.newly_held.lock().unwrap_or_else(PoisonError::into_inner).remove(chain);
        if is_new && self.watermark(chain)?.is_some_and(is_interrupted) {
            append_chain(&self.settings, chain, &NewChain::split(chain).render())?;
        }
        let adopt = |home: &Home, current: &str| {
            Ok(with_shared_settings(current, &home.cosigner_toml(), chain, lines)?)
        };
        self.settings.edit(adopt).map(drop)
    }
}

impl KeyShares<'_> {
    /// Overwrites deleted shares, which could otherwise still be read from the disk. On a disk
    /// error, the remaining shares stay intact.
    pub fn purge(self) -> Result<(), CallError> {
        self.keystore.purge().map_err(CallError::failed)
    }

    pub fn known(&self, cluster: &Cluster, chain: &ChainId) -> Result<KnownShares, CallError> {
        known_shares(&self.keystore, cluster, chain).map_err(CallError::failed)
    }

    pub fn has_share(&self, chain: &ChainId) -> Result<bool, CallError> {
        Ok(self.keystore.has_share(chain)?)
    }

    /// The shares of a chain's key. Returns `None` if only other cosigners hold shares of it.
    pub(crate) fn chain_shares(&self, chain: &ChainId) -> Result<Option<ChainShares>, CallError> {
        let cluster = self.home.cluster()?;
        let listed = cluster.keys().get(chain);
        if listed.is_some_and(|key| !self.is_holder(key)) {
            return Ok(None);
        }

        let held = self.keystore.keys(&cluster, [chain])?.remove(chain);
        let (listed, held) =
            cluster.keys().get(chain).cloned().zip(held).ok_or_else(|| no_share_error(chain))?;
        let generations = self.keystore.generations(&cluster, chain)?;
        let unsettled = self.keystore.unsettled(chain)?;

        Ok(Some(ChainShares { listed, held, generations, unsettled }))
    }

    /// Finds the share with this public part, in any generation.
    pub fn share(&self, chain: &ChainId, public: &[u8]) -> Result<Option<KeyShare>, CallError> {
        let Some(ChainShares { held, generations, .. }) = self.chain_shares(chain)? else {
            return Ok(None);
        };
        let all = generations.into_iter().map(|held| held.share);
        let is_match = |share: &KeyShare| share.public() == public;
        Ok(std::iter::once(held.share).chain(all).find(is_match))
    }

    /// Stores a share of an additional generation, without activating it. If the key is new to this
    /// cosigner, its watermark is written first, and is at least `first`.
    pub fn hold(
        &self,
        key: ClusterKey,
        share: &KeyShare,
        first: (Record, AddedBy),
        now: UnixMillis,
    ) -> Result<Generation, CallError> {
        let cluster = self.home.cluster()?;
        let chain = key.chain.clone();
        if !cluster.keys().contains_key(&chain) {
            self.init_watermark(&cluster, &key, first, None, now)?;
        }

        // I1: any two signing sets must have a member in common, across all generations that this
        // cosigner signs with.
        let known = self.known(&cluster, &chain)?.held.into_values();
        let known =
            known.chain(cluster.keys().get(&chain).filter(|key| self.is_holder(key)).cloned());
        let holders = |key: &ClusterKey| {
            Some((key.verifying_shares.keys().copied().collect::<BTreeSet<_>>(), key.threshold?))
        };
        let next = holders(&key);
        let others = known.filter_map(|key| holders(&key));
        let overlaps = |other: &(BTreeSet<MemberId>, Threshold)| {
            next.as_ref()
                .is_some_and(|next| quorums_intersect((&next.0, next.1), (&other.0, other.1)))
        };
        if !others.collect::<Vec<_>>().iter().all(overlaps) {
            let reason = "it still has shares from an unfinished change, which could sign alongside the new \
                 ones. First run `cosigner reshare` without flags, or with --remove if a cosigner \
                 that was to get a share is gone";
            return Err(CallError::failed(reason));
        }

        let next = cluster.with_key(key)?;
        self.keystore.hold(&cluster, &next, &chain, share)?;
        generation_of(&next, &chain).ok_or_else(|| no_share_error(&chain))
    }

    /// Adds a whole key: writes its watermark, then the member list, then its `tables` in
    /// `cosigner.toml`. Returns `Ok(Some(reason))` if only the tables could not be written.
    pub fn list_whole(
        &self,
        key: ClusterKey,
        first: (Record, AddedBy),
        tables: Option<&str>,
        now: UnixMillis,
    ) -> Result<Option<CallError>, CallError> {
        let cluster = self.home.cluster()?;
        let chain = key.chain.clone();

        match cluster.keys().get(&chain) {
            Some(listed) if *listed == key => {}
            Some(_) => {
                return Err(CallError::Failed(format!(
                    "it already has a different key for chain {chain}"
                )));
            }
            None => {
                Self::check_all_sign(&cluster)?;
                self.init_watermark(&cluster, &key, first, None, now)?;
                let list = render_cluster(&cluster.with_key(key)?);
                replace(&self.home.cluster_toml(), list.as_bytes())?;
            }
        }

        let tables =
            tables.ok_or_else(|| CallError::failed("the location of the key was not given"));
        Ok(tables.and_then(|tables| self.serve_from_next_start(&chain, Some(tables))).err())
    }

    /// Adds the key of chain `from` under another ID, as an inactive key. If the ID has had this
    /// key before, it keeps its watermark and its share.
    pub fn copy_key(
        &self,
        from: &ChainId,
        key: &ClusterKey,
        by: AddedBy,
        now: UnixMillis,
    ) -> Result<(), CallError> {
        let cluster = self.home.cluster()?;
        let next = cluster.with_key(key.clone())?;
        let to = &key.chain;
        let own = read_watermark(self.home, to, &key.public_key.id())?;
        let public_share = key.verifying_shares.get(&self.keystore.me());
        let source_share =
            |public: &Vec<u8>| self.share(from, public)?.ok_or_else(|| no_share_error(to));

        // A cluster recovery keeps a share that too few participants have. Delete it only if
        // there is a share to replace it.
        let is_recovered = own.as_ref().is_some_and(|own| own.record.recovery_stop().is_some());
        if is_recovered && !cluster.keys().contains_key(to) {
            public_share.map(source_share).transpose()?;
            self.keystore.forget_key(to, key.public_key.id())?;
        }

        self.init_watermark(&cluster, key, (Record::staged_at_genesis(now), by), Some(from), now)?;

        if let Some(public_share) = public_share
            && self.keystore.keys(&next, [to]).is_err()
        {
            self.keystore.hold(&cluster, &next, to, &source_share(public_share)?)?;
        }
        if !cluster.keys().contains_key(to) {
            replace(&self.home.cluster_toml(), render_cluster(&next).as_bytes())?;
        }
        if public_share.is_some() {
            self.keystore.forget_earlier(&next, to)?;
        }
        Ok(())
    }

    /// I7: every member takes part in approving a whole key's use.
    fn check_all_sign(cluster: &Cluster) -> Result<(), CallError> {
        if cluster.signers().iter().eq(cluster.members().keys()) {
            return Ok(());
        }
        Err(CallError::failed(
            "a cosigner in the member list has no share of the other keys. Finish that membership \
             change first",
        ))
    }

    /// Activates a generation by writing the member list with this `serial`. If the chain is new to
    /// this cosigner and it has a share, the chain is appended to `cosigner.toml`.
    ///
    /// Returns `Ok(Some(reason))` if only `cosigner.toml` could not be written. Fails without a
    /// change if this generation is outdated, or if this cosigner's share of it is missing.
    pub fn activate(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
        tables: Option<&str>,
    ) -> Result<Option<CallError>, CallError> {
        let cluster = self.home.cluster()?;
        let chain = &key.chain.clone();
        if generation_of(&cluster, chain) > Some(generation) {
            return Err(CallError::failed(NEWER_SHARES_ACTIVE));
        }

        let holders = |key: &ClusterKey| key.verifying_shares.keys().copied().collect();
        let current: Option<BTreeSet<MemberId>> = cluster.keys().get(chain).map(holders);
        let previous_holders = current.filter(|current| *current != holders(&key));
        let key_id = key.public_key.id();
        let next = cluster.with_key(key)?;
        if generation_of(&next, chain) != Some(generation) {
            return Err(no_share_error(chain));
        }

        let has_share = next.keys().get(chain).is_some_and(|key| self.is_holder(key));
        if has_share {
            self.keystore.keys(&next, [chain])?;
        }
        if has_share && let Some(previous_holders) = previous_holders {
            self.keystore.set_unsettled(chain, Some(&previous_holders))?;
        }

        let is_new = !cluster.keys().contains_key(chain);
        let list = render_cluster(&next.as_edition(serial));
        replace(&self.home.cluster_toml(), list.as_bytes())?;

        // A cosigner that is new to the chain has not stored a share of it permanently yet. This
        // also covers a retry after a crash that followed the write above.
        let is_new = is_new || !self.keystore.has_share(chain)?;
        if !is_new || !has_share {
            return Ok(None);
        }

        // Do not serve a chain that the previous holders have handed over or removed: another
        // signer may have its key.
        let is_inactive = |Stored { record, .. }| {
            record.is_removed() || !(record.state().is_active() || record.is_staged())
        };
        if cluster.keys().contains_key(chain)
            && read_watermark(self.home, chain, &key_id)?.is_some_and(is_inactive)
        {
            self.newly_held.lock().unwrap_or_else(PoisonError::into_inner).insert(chain.clone());
            return Ok(None);
        }

        Ok(self.serve_from_next_start(chain, tables).err())
    }

    /// Wipes the shares of all generations before `generation`, which must be the active one. Fails
    /// if another generation is active by now, or on a disk error.
    pub fn forget_previous(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<(), CallError> {
        let cluster = self.home.cluster()?;
        if generation_of(&cluster, chain) != Some(generation) {
            return Err(CallError::failed(NEWER_SHARES_ACTIVE));
        }

        if cluster.keys().get(chain).is_some_and(|key| !self.is_holder(key)) {
            return self.keystore.forget_all(chain).map_err(CallError::failed);
        }
        self.keystore.forget_earlier(&cluster, chain).map_err(CallError::failed)
    }

    /// Applies a membership change: writes the next member list, and seals the shares to it.
    /// Returns the list with the addresses that this cosigner uses.
    pub fn change_members(&self, change: &MemberChange) -> Result<Cluster, CallError> {
        change.write(self.home, &self.keystore).map_err(CallError::Failed)
    }

    fn is_holder(&self, key: &ClusterKey) -> bool {
        key.verifying_shares.contains_key(&self.keystore.me())
    }

    /// Merges the peers' watermark records into this cosigner's own, for a chain that it does not
    /// serve.
    pub fn merge_records(
        &self,
        chain: &ChainId,
        records: &[Record],
        min_generation: u32,
        now: UnixMillis,
    ) -> Result<(), CallError> {
        let cluster = self.home.cluster()?;
        let listed = cluster.keys().get(chain).ok_or_else(|| no_share_error(chain))?;
        let threshold = listed.threshold.ok_or_else(|| no_share_error(chain))?;
        let key = listed.public_key.id();

        let own = read_watermark(self.home, chain, &key)?.map(|stored| stored.record);
        let has_share = self.keystore.has_share(chain)?;
        let event = KeyEvent::JoinHolders { records, threshold, min_generation, has_share };
        let next = transition(own.as_ref(), event, now)?;

        if own.is_some() {
            return Ok(self.watermarks.commit(chain, &key, &next)?);
        }
        let admission = Arrival::running(chain, key, AddedBy::Peers).admit(self.home)?;
        Ok(self.watermarks.create(
            chain,
            &key,
            &admission.first_record(next.record().clone(), now),
        )?)
    }

    /// Records that this cosigner knows everything that the previous holders have signed.
    pub fn settle(&self, chain: &ChainId) -> Result<(), CallError> {
        self.keystore.set_unsettled(chain, None).map_err(CallError::failed)
    }

    /// Checks a key that is being added, and writes its watermark.
    fn init_watermark(
        &self,
        list: &Cluster,
        key: &ClusterKey,
        (first, by): (Record, AddedBy),
        renamed_from: Option<&ChainId>,
        now: UnixMillis,
    ) -> Result<(), CallError> {
        let Self { home, keystore, watermarks, .. } = self;
        let addition =
            KeyAddition { home, keystore, list, key, has_share: false, by, renamed_from };
        let (chain, id) = (&key.chain, &key.public_key.id());
        match addition.plan(InitialWatermark::Agreed(first), now)? {
            Some(WatermarkWrite::Create(record)) => Ok(watermarks.create(chain, id, &record)?),
            Some(WatermarkWrite::Change(next)) => Ok(watermarks.commit(chain, id, &next)?),
            None => Ok(()),
        }
    }

    /// Appends the chain to `cosigner.toml`, unless it is already there.
    fn serve_from_next_start(
        &self,
        chain: &ChainId,
        tables: Option<&str>,
    ) -> Result<(), CallError> {
        let list = self.home.cluster()?;
        let tables = match tables.zip(list.keys().get(chain)) {
            Some((imported, key)) => with_first_id(imported, chain, &key.public_key, &list)?,
            None => NewChain::split(chain).render(),
        };
        append_chain(self.settings, chain, &tables)
    }
}

fn append_chain(settings: &SettingsFile, chain: &ChainId, tables: &str) -> Result<(), CallError> {
    settings.edit(|home, text| Ok(settings_with_chain(home, text, chain, tables, None)?)).map(drop)
}

fn read_watermark(home: &Home, chain: &ChainId, key: &KeyId) -> Result<Option<Stored>, CallError> {
    match peek(&home.watermarks(), chain, key) {
        Ok(stored) => Ok(Some(stored)),
        Err(error) if matches!(error.fault, Fault::Missing) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn no_share_error(chain: &ChainId) -> CallError {
    CallError::Failed(format!("there is no key share for chain {chain}"))
}
