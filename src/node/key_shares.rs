//! The shares of a home whose node runs: `keys/` has all generations, and `cluster.toml` says which of them is in
//! force. So one file decides, and it is always written last.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::config::{
    NewChain, Overrides, Settings, render_cluster, shared_settings, with_shared_settings,
    with_tables,
};
use crate::custody::Generation;
use crate::fs::{read_text, replace, sync};
use crate::home::{
    Home, KnownShares, MemberChange, generation_of, known_shares, lowest_of_first_share,
};
use crate::key_share::KeyShare;
use crate::keystore::{HeldGeneration, HeldShare, KeysCipher, Keystore, StoredKeys};
use crate::rollback::Watermarks;
use crate::types::{
    ChainId, Cluster, ClusterKey, KeyId, MemberId, Threshold, UnixMillis, always_meet,
};
use crate::watermark::{Event, Fault, Record, Stored, file_name, peek, transition};

/// The shares of a chain's key: that in force, its place in the member list, and all generations where there are several.
pub(super) struct PresentShares {
    /// What all members know of the key.
    pub(super) listed: ClusterKey,
    pub(super) held: HeldShare,
    /// All generations that are held, if the key is being renewed.
    pub(super) generations: Vec<HeldGeneration>,
    /// Who had shares before a change of which this member does not know yet all that was signed.
    pub(super) unsettled: Option<BTreeSet<MemberId>>,
}

const LATER: &str = "newer shares are already active";

/// A home whose node runs, and what opens its `keys/` again.
#[derive(Clone, Debug)]
pub(super) struct RunningHome {
    pub(super) home: Home,
    pub(super) cipher: KeysCipher,
    pub(super) watermarks: Watermarks,
}

/// The open shares of a home. Only one can be open at a time, and its functions block. An error is a sentence that says
/// what is wrong.
pub(super) struct KeyShares<'h> {
    home: &'h Home,
    watermarks: &'h Watermarks,
    keystore: Keystore,
}

impl RunningHome {
    /// Opens its shares.
    /// Fails if another process or thread has them open, or they cannot be read.
    pub(super) fn open(&self) -> Result<KeyShares<'_>, String> {
        let stored = StoredKeys::open(&self.home.keys()).map_err(text)?;
        let keystore = stored.read_again(&self.cipher).map_err(text)?;
        Ok(KeyShares { home: &self.home, watermarks: &self.watermarks, keystore })
    }

    /// What was signed with a chain's key, as its file has it; `None` without one.
    pub(super) fn watermark(&self, chain: &ChainId) -> Result<Option<Stored>, String> {
        let cluster = self.home.cluster().map_err(text)?;
        cluster.keys().get(chain).map_or(Ok(None), |key| self.watermark_of(key))
    }

    /// The same of a key that need not be in the member list.
    pub(super) fn watermark_of(&self, key: &ClusterKey) -> Result<Option<Stored>, String> {
        recorded(&self.home, &key.chain, &key.public_key.id())
    }

    /// What others that are new to a chain may take over from this member's settings of it.
    pub(super) fn settings_of(&self, chain: &ChainId) -> Result<String, String> {
        let path = self.home.cosigner_toml();
        shared_settings(&read_text(&path).map_err(text)?, &path, chain).map_err(text)
    }

    /// Takes that over for a chain that was added to `cosigner.toml` with its first share.
    pub(super) fn take_settings_of(&self, chain: &ChainId, lines: &str) -> Result<(), String> {
        let path = self.home.cosigner_toml();
        let present = read_text(&path).map_err(text)?;
        match with_shared_settings(&present, &path, chain, lines).map_err(text)? {
            Some(all) => replace(&path, all.as_bytes()).map_err(text),
            None => Ok(()),
        }
    }

    /// Makes a watermark durable: what has been read may not be on the disk yet.
    pub(super) fn sync_watermark(&self, chain: &ChainId, key: &KeyId) -> Result<(), String> {
        sync(&self.home.watermarks().join(file_name(chain, key))).map_err(text)
    }
}

impl KeyShares<'_> {
    /// Overwrites what was removed, which could still be read from the disk.
    /// Fails if the disk refuses. The shares are whole then.
    pub(super) fn purge(self) -> Result<(), String> {
        self.keystore.purge().map_err(text)
    }

    pub(super) fn known(&self, cluster: &Cluster, chain: &ChainId) -> Result<KnownShares, String> {
        known_shares(&self.keystore, cluster, chain).map_err(text)
    }

    /// The shares of a chain's key; `None` if other members have it.
    pub(super) fn present(&self, chain: &ChainId) -> Result<Option<PresentShares>, String> {
        let cluster = self.home.cluster().map_err(text)?;
        let listed = cluster.keys().get(chain);
        if listed.is_some_and(|key| !self.is_holder(key)) {
            return Ok(None);
        }
        let held = self.keystore.keys(&cluster, [chain]).map_err(text)?.remove(chain);
        let (listed, held) =
            cluster.keys().get(chain).cloned().zip(held).ok_or_else(|| none(chain))?;
        let generations = self.keystore.generations(&cluster, chain).map_err(text)?;
        let unsettled = self.keystore.unsettled(chain).map_err(text)?;
        Ok(Some(PresentShares { listed, held, generations, unsettled }))
    }

    /// The share with this public half, in force or not.
    pub(super) fn share(&self, chain: &ChainId, public: &[u8]) -> Result<Option<KeyShare>, String> {
        let Some(PresentShares { held, generations, .. }) = self.present(chain)? else {
            return Ok(None);
        };
        let all = generations.into_iter().map(|held| held.share);
        let is_it = |share: &KeyShare| share.public() == public;
        Ok(std::iter::once(held.share).chain(all).find(is_it))
    }

    /// Stores a share of one more generation beside the others. Of a key that is new here, the watermark comes first, and is
    /// at least `first`.
    pub(super) fn hold(
        &self,
        key: ClusterKey,
        share: &KeyShare,
        first: &Record,
        now: UnixMillis,
    ) -> Result<Generation, String> {
        let (cluster, chain) = (self.home.cluster().map_err(text)?, key.chain.clone());
        if !cluster.keys().contains_key(&chain) {
            self.begin_key(&cluster, &key, first, now)?;
        }
        // I1: of all generations of which this member gives shares, two signing sets must have a member in common.
        let known = self.known(&cluster, &chain)?.held.into_values();
        let known =
            known.chain(cluster.keys().get(&chain).filter(|key| self.is_holder(key)).cloned());
        let holders = |key: &ClusterKey| {
            Some((key.verifying_shares.keys().copied().collect::<BTreeSet<_>>(), key.threshold?))
        };
        let (next, others) = (holders(&key), known.filter_map(|key| holders(&key)));
        let meets = |other: &(BTreeSet<MemberId>, Threshold)| {
            next.as_ref().is_some_and(|next| always_meet((&next.0, next.1), (&other.0, other.1)))
        };
        if !others.collect::<Vec<_>>().iter().all(meets) {
            let why = "it still has shares from an unfinished change, which could sign alongside the new \
                 ones. First run `cosigner reshare` without flags, or with --remove if a cosigner \
                 that was to get a share is gone";
            return Err(why.to_owned());
        }
        let next = cluster.with_key(key).map_err(text)?;
        self.keystore.hold(&cluster, &next, &chain, share).map_err(text)?;
        generation_of(&next, &chain).ok_or_else(|| none(&chain))
    }

    /// Puts a whole key into the member list, after its watermark, and then its `tables` into `cosigner.toml`. Returns why these could not
    /// be written.
    pub(super) fn list_whole(
        &self,
        key: ClusterKey,
        first: &Record,
        tables: Option<&str>,
        now: UnixMillis,
    ) -> Result<Option<String>, String> {
        let (cluster, chain) = (self.home.cluster().map_err(text)?, key.chain.clone());
        match cluster.keys().get(&chain) {
            Some(listed) if *listed == key => {}
            Some(_) => return Err(format!("it already has a different key for chain {chain}")),
            None => {
                self.check_whole(&cluster, &key)?;
                self.begin_key(&cluster, &key, first, now)?;
                let list = render_cluster(&cluster.with_key(key).map_err(text)?);
                replace(&self.home.cluster_toml(), list.as_bytes()).map_err(text)?;
            }
        }
        let tables = tables.ok_or_else(|| "the location of the key was not given".to_owned());
        Ok(tables.and_then(|tables| self.serve_from_next_start(&chain, Some(tables))).err())
    }

    /// I6: a split key does not become a whole one with fewer approvals. I7: all members approve its use.
    fn check_whole(&self, cluster: &Cluster, key: &ClusterKey) -> Result<(), String> {
        if self.keystore.knows(&key.chain, &key.public_key).map_err(text)? {
            return Err(format!(
                "this key of chain {} has been split in this cluster. To use it as a whole key, \
                 create a new cluster",
                key.chain
            ));
        }
        if !cluster.signers().iter().eq(cluster.members().keys()) {
            return Err(
                "a cosigner in the member list has no share of the other keys. Finish that \
                 membership change first"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// I1: a key that has left the list comes back only for the same members, and never with an earlier generation. Backups of its
    /// shares from before would not count as former ones, and could sign beside the new ones.
    fn check_return(&self, cluster: &Cluster, key: &ClusterKey) -> Result<(), String> {
        let last = self.keystore.last_in_force(&key.chain, &key.public_key).map_err(text)?;
        // Of a key that was whole there is no share, only its watermark. If that still waits, `begin` would lift it for older lists, too.
        let stored = recorded(self.home, &key.chain, &key.public_key.id())?;
        let is_out = |Stored { record, .. }| !record.state().is_active();
        let has_left = last.is_some() || (key.threshold.is_none() && stored.is_some_and(is_out));
        if !has_left || (cluster.name().is_none() && last <= Some(key.generation)) {
            return Ok(());
        }
        Err(format!(
            "this key of chain {} was dropped from the member list. It cannot be added again after \
             a membership change or a reshare, so create a new cluster for it. If the other \
             cosigners still have the key, copy their cluster.toml to the cosigner that dropped it",
            key.chain
        ))
    }

    /// Puts a generation in force, with this edition of the member list. A chain that is new here gets its place at the end
    /// of `cosigner.toml`, if this member has a share. Returns why that could not be written.
    /// Fails if nothing has changed.
    pub(super) fn put_in_force(
        &self,
        key: ClusterKey,
        generation: Generation,
        serial: u64,
        tables: Option<&str>,
    ) -> Result<Option<String>, String> {
        let (cluster, chain) = (self.home.cluster().map_err(text)?, &key.chain.clone());
        if generation_of(&cluster, chain) > Some(generation) {
            return Err(LATER.to_owned());
        }
        let holders = |key: &ClusterKey| key.verifying_shares.keys().copied().collect();
        let present: Option<BTreeSet<MemberId>> = cluster.keys().get(chain).map(holders);
        let former = present.filter(|present| *present != holders(&key));
        let key_id = key.public_key.id();
        let next = cluster.with_key(key).map_err(text)?;
        if generation_of(&next, chain) != Some(generation) {
            return Err(none(chain));
        }
        let has_share = next.keys().get(chain).is_some_and(|key| self.is_holder(key));
        if has_share {
            self.keystore.keys(&next, [chain]).map_err(text)?;
        }
        if let Some(former) = former.filter(|_| has_share) {
            self.keystore.set_unsettled(chain, Some(&former)).map_err(text)?;
        }
        let is_new = !cluster.keys().contains_key(chain);
        let list = render_cluster(&next.as_edition(serial));
        replace(&self.home.cluster_toml(), list.as_bytes()).map_err(text)?;
        // Also after a crash in between. A member that is new to the chain has stored no share of it for good.
        let is_new = is_new || !self.keystore.has_share(chain).map_err(text)?;
        if !is_new || !has_share {
            return Ok(None);
        }
        // Those who held the key have taken its chain out: another signer may have it.
        let is_out = |Stored { record, .. }| !record.state().is_active() && !record.awaits_begin();
        if cluster.keys().contains_key(chain)
            && recorded(self.home, chain, &key_id)?.is_some_and(is_out)
        {
            return Ok(None);
        }
        Ok(self.serve_from_next_start(chain, tables).err())
    }

    /// Wipes the shares of all generations before the one in force, which must be this one.
    /// Fails if another one is in force by now, or the disk refuses.
    pub(super) fn forget_former(
        &self,
        chain: &ChainId,
        generation: Generation,
    ) -> Result<(), String> {
        let cluster = self.home.cluster().map_err(text)?;
        if generation_of(&cluster, chain) != Some(generation) {
            return Err(LATER.to_owned());
        }
        if cluster.keys().get(chain).is_some_and(|key| !self.is_holder(key)) {
            return self.keystore.forget_all(chain).map_err(text);
        }
        self.keystore.forget_earlier(&cluster, chain).map_err(text)
    }

    /// Members join or leave: writes the next edition of the list, and seals the shares to it. Returns the list with the
    /// addresses that this member uses.
    pub(super) fn change_members(&self, change: &MemberChange) -> Result<Cluster, String> {
        change.write(self.home, &self.keystore)
    }

    fn is_holder(&self, key: &ClusterKey) -> bool {
        key.verifying_shares.contains_key(&self.keystore.me())
    }

    /// Takes over the records of others of a key whose chain no process serves.
    pub(super) fn take_over(
        &self,
        chain: &ChainId,
        records: &[Record],
        lowest: u32,
        now: UnixMillis,
    ) -> Result<(), String> {
        let cluster = self.home.cluster().map_err(text)?;
        let listed = cluster.keys().get(chain).ok_or_else(|| none(chain))?;
        let threshold = listed.threshold.ok_or_else(|| none(chain))?;
        let key = listed.public_key.id();
        let own = recorded(self.home, chain, &key)?.map(|stored| stored.record);
        let has_share = self.keystore.has_share(chain).map_err(text)?;
        let event = Event::JoinHolders { records, threshold, lowest, has_share };
        let next = transition(own.as_ref(), event, now).map_err(text)?;
        match own {
            Some(_) => self.watermarks.commit(chain, &key, &next).map_err(text),
            None => self.watermarks.create(chain, &key, next.record()).map_err(text),
        }
    }

    /// This member knows all that was signed with shares that other members had.
    pub(super) fn settle(&self, chain: &ChainId) -> Result<(), String> {
        self.keystore.set_unsettled(chain, None).map_err(text)
    }

    /// Makes the watermark of a key that is not in the list. One that is there is only raised (I2).
    fn begin_key(
        &self,
        cluster: &Cluster,
        listed: &ClusterKey,
        first: &Record,
        now: UnixMillis,
    ) -> Result<(), String> {
        self.check_return(cluster, listed)?;
        let (chain, key) = (&listed.chain, listed.public_key.id());
        let Some(Stored { record: own, .. }) = recorded(self.home, chain, &key)? else {
            return self.watermarks.create(chain, &key, first).map_err(text);
        };
        let event = Event::AddKey {
            first,
            is_first_generation: listed.generation == 1,
            lowest: lowest_of_first_share(cluster, listed),
        };
        let next = transition(Some(&own), event, now).map_err(text)?;
        if *next.record() == own {
            Ok(())
        } else {
            self.watermarks.commit(chain, &key, &next).map_err(text)
        }
    }

    fn serve_from_next_start(&self, chain: &ChainId, tables: Option<&str>) -> Result<(), String> {
        let settings = self.home.settings(&Overrides::default()).map_err(text)?;
        if settings.chains.iter().any(|known| known.id == *chain) {
            return Ok(());
        }
        let chain = NewChain::split(chain);
        let path = self.home.cosigner_toml();
        let all = with_tables(&read_text(&path).map_err(text)?, tables.unwrap_or(&chain.render()));
        Settings::parse(&all, &path, self.home.root()).map_err(text)?;
        replace(&path, all.as_bytes()).map_err(text)
    }
}

fn recorded(home: &Home, chain: &ChainId, key: &KeyId) -> Result<Option<Stored>, String> {
    match peek(&home.watermarks(), chain, key) {
        Ok(stored) => Ok(Some(stored)),
        Err(why) if matches!(why.fault, Fault::Missing) => Ok(None),
        Err(why) => Err(why.to_string()),
    }
}

fn none(chain: &ChainId) -> String {
    format!("there is no key share for chain {chain}")
}

fn text(why: impl Display) -> String {
    why.to_string()
}
