//! This node's identity and its key shares, at rest in `keys/`, with the sealed setup.
//!
//! *Sealed*: the hashes of the member list that the shares were dealt with. `cluster.toml` lies open
//! and can be edited; before anything signs, it is compared with what was sealed (I6: t and n come
//! from here, not from an editable file alone).
//!
//! All of it can be encrypted, with a secret that is not on the same disk.

mod backup_file;
mod cipher;
mod generations;
mod record;
mod records;
mod rewrite;
mod share_file;
mod stored_keys;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::key_share::KeyShare;
use crate::store::{Batch, StoreError};
use crate::types::{
    ChainId, Cluster, ClusterKey, MemberId, PublicKey, SetupHash, Threshold, name_members,
};
use record::SealedMembers;
use records::Records;

pub use backup_file::{
    BackupEntry, BackupFileError, EntryKind, MAX_BACKUP_BYTES, SealedBackup, seal_backup,
};
pub use cipher::SecretKind;
pub use generations::HeldGeneration;
pub use rewrite::remove_former;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use share_file::fuzz_share_content;
pub use share_file::{
    LONGEST_SHARE_FILE, SHORTEST_PASSPHRASE, ShareContent, ShareFileError, ShareHead,
    check_passphrase, open_share, read_head, seal_share,
};
pub use stored_keys::{KeysCipher, StoredKeys};

const NODE: &str = "node";
const IDENTITY: &[u8] = b"identity";
const MEMBERS: &[u8] = b"members";
/// The members of the next list, while `cluster.toml` is being replaced.
const NEXT_MEMBERS: &[u8] = b"next members";
const SHARES: &str = "share";
/// Shares of keys that a chain has had before, by chain and public key.
const FORMER: &str = "former";

/// The open keystore. What it says is not yet compared with the member list: see [`Keystore::keys`].
#[derive(Debug)]
pub struct Keystore {
    path: PathBuf,
    members: SealedMembers,
    next_members: Option<SealedMembers>,
    records: Records,
}

/// What this node holds of one chain's key. The share is wiped when this is dropped.
pub struct HeldShare {
    /// The secret.
    pub share: KeyShare,
    /// t of n, as sealed.
    pub threshold: Threshold,
    pub generation: u32,
    pub public_key: PublicKey,
    /// Hash of members and this key, named in every message about the chain.
    pub key_hash: SetupHash,
}

impl Keystore {
    /// Makes `keys/` of a new home: identity, shares, and the seal of the list they belong to, in
    /// one write.
    /// Fails if the shares are not those of `me` in the list, or the disk refuses.
    pub fn create(
        path: &Path,
        me: MemberId,
        identity: &[u8],
        cluster: &Cluster,
        shares: &[(&ChainId, &KeyShare)],
    ) -> Result<(), KeystoreError> {
        let mut sealed_shares = Vec::new();
        for (chain, share) in shares {
            sealed_shares.push((chain, sealed(me, cluster, chain, share)?));
        }
        let records = Records::create(path, None)?;
        let members = SealedMembers::of(me, cluster).encode();
        let mut batch = records.put(Batch::new(), NODE, IDENTITY, identity)?;
        batch = records.put(batch, NODE, MEMBERS, &members)?;
        for (chain, sealed) in sealed_shares {
            batch = records.put(batch, SHARES, chain.as_str().as_bytes(), &sealed)?;
        }
        records.commit(batch)
    }

    /// Accepts the present list, and one with other members, too. Each share stays what it is: the next list must have its
    /// holders. When that is in its place, [`Self::seal_to`] follows: so the shares fit it whenever the process dies.
    /// Fails if the shares do not fit the present list, or the disk refuses.
    pub fn accept_next(&self, present: &Cluster, next: &Cluster) -> Result<(), KeystoreError> {
        self.compare_members(present)?;
        let sealed = |cluster| SealedMembers::of(self.me(), cluster).encode();
        let batch = self.records.put(Batch::new(), NODE, MEMBERS, &sealed(present))?;
        self.records.commit(self.records.put(batch, NODE, NEXT_MEMBERS, &sealed(next))?)
    }

    /// Accepts only this list from now on.
    pub fn seal_to(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        let members = SealedMembers::of(self.me(), cluster).encode();
        let batch = Batch::new().delete(NODE, NEXT_MEMBERS);
        self.records.commit(self.records.put(batch, NODE, MEMBERS, &members)?)
    }

    /// Compares a list with those that are accepted.
    fn compare_members(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        let is_next = |next: &SealedMembers| next.compare(cluster).is_ok();
        if self.next_members.as_ref().is_some_and(is_next) {
            return Ok(());
        }
        self.members.compare(cluster).map_err(|mismatch| {
            let listed = || cluster.members().keys();
            // The same cluster: members have joined or left between the two.
            if self.members.hash != cluster.members_hash() || listed().eq(self.members.pins.keys())
            {
                return self.differs(&mismatch);
            }
            KeystoreError::Unfit(format!(
                "{} is for {}, but cluster.toml lists {}. If cluster.toml is outdated, copy it \
                 from another cosigner. If keys/ was restored from a backup, restore cluster.toml \
                 from the same backup, then repeat the later membership changes here with \
                 `cosigner member add` and `cosigner member remove`",
                self.path.display(),
                name_members(self.members.pins.keys()),
                name_members(listed()),
            ))
        })
    }

    /// Puts one more chain's share beside the others, sealed to this list, in the place of another share of the same
    /// key. That of another key is kept: it may be all that is left of it, and serves again with a list that names it.
    /// Fails if the members are not the sealed ones, if the share is not this member's in the list, or if the disk refuses.
    pub fn add(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<(), KeystoreError> {
        self.compare_members(cluster)?;
        self.records.commit(self.put_present(cluster, chain, share)?)
    }

    fn put_present(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<Batch, KeystoreError> {
        let name = chain.as_str().as_bytes();
        let sealed = sealed(self.me(), cluster, chain, share)?;
        let mut batch = self.records.put(Batch::new(), SHARES, name, &sealed)?;
        if let Some(former) = self.records.get(SHARES, name)? {
            let key = self.decoded(&former)?.public_key;
            if key != cluster_key(cluster, chain)?.public_key {
                batch = self.records.put(batch, FORMER, &former_name(chain, &key), &former)?;
            }
        }
        Ok(batch)
    }

    /// Opens `keys/` that is not encrypted.
    /// Fails if it is missing, damaged, encrypted, in use or readable by others.
    pub fn open(path: &Path) -> Result<Self, KeystoreError> {
        StoredKeys::open(path)?.read(None)
    }

    fn read(path: &Path, records: Records) -> Result<Self, KeystoreError> {
        let what = "the sealed member list";
        let members = records.get(NODE, MEMBERS)?.ok_or_else(|| lost(path, what, "missing"))?;
        let decoded =
            |bytes: &[u8]| SealedMembers::decode(bytes).ok_or_else(|| lost(path, what, "damaged"));
        let next_members = records.get(NODE, NEXT_MEMBERS)?;
        let next_members = next_members.map(|next| decoded(&next)).transpose()?;
        let members = decoded(&members)?;
        Ok(Self { path: path.to_owned(), members, next_members, records })
    }

    pub const fn me(&self) -> MemberId {
        self.members.me
    }

    /// This node's identity: opaque secret bytes, which `protocol` made.
    pub fn identity(&self) -> Result<Zeroizing<Vec<u8>>, KeystoreError> {
        let bytes = self.records.get(NODE, IDENTITY)?;
        bytes.ok_or_else(|| lost(&self.path, "this cosigner's identity", "missing"))
    }

    /// The shares of these chains, after comparing members and keys with what was sealed.
    /// The error names what differs.
    pub fn keys<'c>(
        &self,
        cluster: &Cluster,
        chains: impl IntoIterator<Item = &'c ChainId>,
    ) -> Result<BTreeMap<ChainId, HeldShare>, KeystoreError> {
        self.compare_members(cluster)?;
        let mut keys = BTreeMap::new();
        for chain in chains {
            keys.insert(chain.clone(), self.held(cluster, chain)?);
        }
        Ok(keys)
    }

    pub fn has_share(&self, chain: &ChainId) -> Result<bool, KeystoreError> {
        Ok(self.records.get(SHARES, chain.as_str().as_bytes())?.is_some())
    }

    /// The share of this chain's present key, as it was sealed. Without a member list to compare it
    /// with, it must not sign.
    pub fn present_share(&self, chain: &ChainId) -> Result<Option<HeldShare>, KeystoreError> {
        self.share_at(SHARES, chain.as_str().as_bytes())
    }

    /// The latest generation of this very key of which there is, or was, a share for the chain.
    pub fn latest_generation(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<u32>, KeystoreError> {
        let beside = self.all_generations(chain)?.into_iter().map(|held| held.key);
        let beside = beside.filter(|held| held.public_key == *key).map(|held| held.generation);
        Ok(beside.chain(self.last_in_force(chain, key)?).max())
    }

    /// The generation of the share of this very key that was last in force for the chain.
    pub fn last_in_force(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<u32>, KeystoreError> {
        Ok(self
            .share_of(chain, key)?
            .filter(|held| held.public_key == *key)
            .map(|held| held.generation))
    }

    /// Whether there is, or was, a share of this very key for the chain.
    pub fn knows(&self, chain: &ChainId, key: &PublicKey) -> Result<bool, KeystoreError> {
        Ok(self.latest_generation(chain, key)?.is_some())
    }

    fn held(&self, cluster: &Cluster, chain: &ChainId) -> Result<HeldShare, KeystoreError> {
        let key = cluster_key(cluster, chain)?;
        let held = match self.of_generation(cluster, chain)? {
            Some(held) => Some(held),
            None => self.share_of(chain, &key.public_key)?,
        };
        let held = held.ok_or_else(|| {
            KeystoreError::Unfit(format!(
                "{}: no share of the key of chain {chain}. If this cosigner has been removed from \
                 the cluster, never start it again, and destroy its home directory. Otherwise, \
                 remove that [[chain]] from cosigner.toml, or use the home directory that \
                 `cosigner split-key` created for it",
                self.path.display()
            ))
        })?;
        if held.public_key == key.public_key && held.generation < key.generation {
            return Err(KeystoreError::Unfit(format!(
                "{}: the share of chain {chain} predates a reshare (share generation {}, but \
                 cluster.toml has {}), so it does not match the other cosigners' shares. Restore \
                 keys/ from a newer backup. If you have none, restore the cluster.toml that \
                 matches this keys/ directory, start this cosigner, and run `cosigner reshare` on \
                 another cosigner",
                self.path.display(),
                held.generation,
                key.generation
            )));
        }
        held.compare(cluster, key).map_err(|mismatch| self.differs(&mismatch))?;
        check_share(chain, self.me(), &held.share, key)?;
        Ok(held)
    }

    /// The chain's present share; in its place that of a former key, if the present one is of another.
    fn share_of(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<HeldShare>, KeystoreError> {
        let present = self.present_share(chain)?;
        if present.as_ref().is_some_and(|held| held.public_key == *key) {
            return Ok(present);
        }
        Ok(self.share_at(FORMER, &former_name(chain, key))?.or(present))
    }

    fn share_at(&self, namespace: &str, name: &[u8]) -> Result<Option<HeldShare>, KeystoreError> {
        let sealed = self.records.get(namespace, name)?;
        sealed.map(|sealed| self.decoded(&sealed)).transpose()
    }

    fn decoded(&self, sealed: &[u8]) -> Result<HeldShare, KeystoreError> {
        HeldShare::decode(sealed).ok_or_else(|| lost(&self.path, "a share", "damaged"))
    }

    fn differs(&self, mismatch: &str) -> KeystoreError {
        KeystoreError::Unfit(format!(
            "cluster.toml does not match the member list sealed in {}: {mismatch}. Compare it with \
             cluster.toml from another cosigner. Only addresses may be edited manually",
            self.path.display()
        ))
    }
}

/// No chain id has a zero byte.
fn former_name(chain: &ChainId, key: &PublicKey) -> Vec<u8> {
    [chain.as_str().as_bytes(), &[0], key.id().as_bytes()].concat()
}

fn sealed(
    me: MemberId,
    cluster: &Cluster,
    chain: &ChainId,
    share: &KeyShare,
) -> Result<Zeroizing<Vec<u8>>, KeystoreError> {
    let key = cluster_key(cluster, chain)?;
    let sealed = record::seal(cluster, key, share).ok_or_else(|| not_in_cluster(chain))?;
    check_share(chain, me, share, key)?;
    Ok(sealed)
}

/// The share times the base point is this member's public share, or it is another member's share.
fn check_share(
    chain: &ChainId,
    me: MemberId,
    share: &KeyShare,
    key: &ClusterKey,
) -> Result<(), KeystoreError> {
    let public = share.public();
    if key.verifying_shares.get(&me) == Some(public) {
        return Ok(());
    }
    let other = key.verifying_shares.iter().find(|(_, theirs)| *theirs == public);
    let whose = other.map_or_else(
        || " or to any other cosigner in cluster.toml".to_owned(),
        |(member, _)| format!(" but to cosigner {member}"),
    );
    Err(KeystoreError::Unfit(format!(
        "the share of chain {chain} in keys/ does not belong to cosigner {me}{whose}. Restore this \
         cosigner's own keys/"
    )))
}

fn cluster_key<'c>(cluster: &'c Cluster, chain: &ChainId) -> Result<&'c ClusterKey, KeystoreError> {
    cluster.keys().get(chain).ok_or_else(|| not_in_cluster(chain))
}

fn not_in_cluster(chain: &ChainId) -> KeystoreError {
    KeystoreError::Unfit(format!(
        "cluster.toml has no [[key]] with a threshold for chain {chain}. Copy the file from \
         another cosigner"
    ))
}

/// Something in `keys/` is missing or damaged.
fn lost(path: &Path, what: &str, how: &str) -> KeystoreError {
    let path = path.display();
    KeystoreError::Unfit(format!(
        "{path}: {what} is {how}. Restore keys/ (never state/) from a backup; see docs/backups.md"
    ))
}

impl std::fmt::Debug for HeldShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldShare")
            .field("threshold", &self.threshold)
            .field("generation", &self.generation)
            .field("public_key", &self.public_key)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

/// Why `keys/` was not made, or nothing in it may be used. All but [`KeystoreError::Secret`] are about safety: exit
/// code 3.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{path}: {source}{}", restore(source), path = path.display())]
    Open { path: PathBuf, source: StoreError },
    #[error(
        "{path} is encrypted with a different secret. Provide the correct secret; the shares \
         cannot be recovered without it. To change the secret, run `cosigner keys encrypt \
         --old-secret …`", path = .0.display()
    )]
    WrongSecret(PathBuf),
    /// A secret that cannot be used: it is too short, say.
    #[error("{0}")]
    Secret(String),
    /// Something in it is missing or damaged, or does not belong to this member or member list.
    #[error("{0}")]
    Unfit(String),
}

const fn restore(source: &StoreError) -> &'static str {
    match source {
        StoreError::InUse { .. }
        | StoreError::LooseMode { .. }
        | StoreError::Io { .. }
        | StoreError::Refused { .. }
        | StoreError::Full { .. } => "",
        _ => ". Restore keys/ (never state/) from a backup; see docs/backups.md",
    }
}
