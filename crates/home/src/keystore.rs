//! This cosigner's identity and key shares, stored in `keys/`.
//!
//! `cluster.toml` is an editable plaintext file, so t and n must not come from it alone (I6). The
//! keystore therefore *seals* the setup: it stores the hashes of the member list for which the
//! shares were dealt. `cluster.toml` is compared with the seal before anything is signed.
//!
//! Here a seal is only that binding by hashes, and involves no encryption. The exceptions are the
//! re-exported [`seal_share`], [`seal_backup`] and [`SealedBackup`], where "seal" means to encrypt
//! a file with a passphrase.
//!
//! Independently of the seal, the whole keystore can be encrypted with a secret that is kept on
//! another disk.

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

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{
    ChainId, Cluster, ClusterKey, MemberId, PublicKey, SetupHash, Threshold, name_members,
};
use zeroize::Zeroizing;

use crate::directory::Home;
use crate::store::{Batch, StoreError};
use record::SealedMembers;
use records::Records;

#[cfg(fuzzing)]
#[doc(hidden)]
pub use backup_file::fuzz_backup_entries;
pub(crate) use backup_file::seal_backup;
pub use backup_file::{BackupEntry, BackupFileError, EntryKind, MAX_BACKUP_BYTES, SealedBackup};
pub use cipher::SecretKind;
pub use generations::HeldGeneration;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use generations::fuzz_key_record;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use share_file::fuzz_share_content;
pub use share_file::{
    KDF_MEMORY_KIB, MAX_SHARE_FILE_BYTES, MAX_SHARES_PER_FILE, MIN_PASSPHRASE_CHARS, Passphrase,
    ShareContent, ShareFileError, ShareHead, check_passphrase, open_share, read_head, seal_share,
};
pub use stored_keys::{KeysCipher, StoredKeys};

/// The namespace of the identity and the sealed members.
const IDENTITY_NAMESPACE: &str = "node";
const IDENTITY: &[u8] = b"identity";
const MEMBERS: &[u8] = b"members";
/// The members of the next list, while `cluster.toml` is being replaced.
const NEXT_MEMBERS: &[u8] = b"next members";
const SHARES: &str = "share";
/// The namespace for shares of a chain's previous keys, by chain and public key.
const PREVIOUS_KEYS: &str = "former";

/// An open keystore. Its contents have not been compared with the member list yet: see
/// [`Keystore::keys`].
#[derive(Debug)]
pub struct Keystore {
    path: PathBuf,
    members: SealedMembers,
    next_members: Option<SealedMembers>,
    records: Records,
}

/// This cosigner's share of one chain's key, with its sealed setup. The share is wiped on drop.
pub struct HeldShare {
    /// The secret.
    pub share: KeyShare,
    /// t of n, as sealed.
    pub threshold: Threshold,
    pub generation: u32,
    pub public_key: PublicKey,
    /// The hash of the members and this key. Every message about the chain names it.
    pub key_hash: SetupHash,
}

impl Keystore {
    /// Creates `keys/` for a new home directory. The identity, the shares and the sealed member
    /// list are stored in one write.
    ///
    /// Fails if the shares do not belong to `me` in the list, or on a disk error.
    pub fn create(
        home: &Home,
        me: MemberId,
        identity: &[u8],
        cluster: &Cluster,
        shares: &[(&ChainId, &KeyShare)],
    ) -> Result<(), KeystoreError> {
        let mut sealed_shares = Vec::new();
        for (chain, share) in shares {
            sealed_shares.push((chain, seal_checked(me, cluster, chain, share)?));
        }

        let records = Records::new(home.machine().create_store(&home.keys())?, None);
        let members = SealedMembers::new(me, cluster).encode();
        let mut batch = records.put(Batch::new(), IDENTITY_NAMESPACE, IDENTITY, identity)?;
        batch = records.put(batch, IDENTITY_NAMESPACE, MEMBERS, &members)?;
        for (chain, sealed) in sealed_shares {
            batch = records.put(batch, SHARES, chain.as_str().as_bytes(), &sealed)?;
        }

        records.commit(batch)
    }

    /// Accepts both the current member list and a next one with different members. The shares do
    /// not change, so the next list must contain their holders.
    ///
    /// Call [`Self::seal_to`] once the next list is in place. The keystore then matches
    /// `cluster.toml` wherever the process crashes.
    ///
    /// Fails if `current` does not match the seal, or on a disk error.
    pub fn accept_next(&self, current: &Cluster, next: &Cluster) -> Result<(), KeystoreError> {
        self.compare_members(current)?;
        let sealed = |cluster| SealedMembers::new(self.me(), cluster).encode();
        let batch =
            self.records.put(Batch::new(), IDENTITY_NAMESPACE, MEMBERS, &sealed(current))?;
        let batch = self.records.put(batch, IDENTITY_NAMESPACE, NEXT_MEMBERS, &sealed(next))?;
        self.records.commit(batch)
    }

    /// Accepts only this list from now on.
    pub fn seal_to(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        let members = SealedMembers::new(self.me(), cluster).encode();
        let batch = Batch::new().delete(IDENTITY_NAMESPACE, NEXT_MEMBERS);
        self.records.commit(self.records.put(batch, IDENTITY_NAMESPACE, MEMBERS, &members)?)
    }

    /// Checks that the list has the sealed members, or the accepted next ones.
    fn compare_members(&self, cluster: &Cluster) -> Result<(), KeystoreError> {
        let is_next = |next: &SealedMembers| next.compare(cluster).is_ok();
        if self.next_members.as_ref().is_some_and(is_next) {
            return Ok(());
        }

        self.members.compare(cluster).map_err(|mismatch| {
            let listed = || cluster.members().keys();
            // The same hash with different IDs means the same cluster, in which members have joined
            // or left. That case gets its own advice below.
            if self.members.hash != cluster.members_hash() || listed().eq(self.members.pins.keys())
            {
                return self.mismatch_error(&mismatch);
            }

            KeystoreError::Invalid(format!(
                "{} is for {}, but cluster.toml lists {}. If cluster.toml is outdated, copy it \
                 from another cosigner. If keys/ was restored from a backup, restore cluster.toml \
                 from the same backup, then repeat the later membership changes here with \
                 `cosigner member` (add and remove)",
                self.path.display(),
                name_members(self.members.pins.keys()),
                name_members(listed()),
            ))
        })
    }

    /// Stores a chain's share, sealed to this list, and replaces any share of the same key.
    ///
    /// A share of a different key is kept, because it may be the last copy. It is used again with a
    /// list that names its key.
    ///
    /// Fails if the members do not match the seal, if the share does not belong to this cosigner in
    /// the list, or on a disk error.
    pub fn add(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<(), KeystoreError> {
        self.compare_members(cluster)?;
        self.records.commit(self.put_current(cluster, chain, share)?)
    }

    fn put_current(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
        share: &KeyShare,
    ) -> Result<Batch, KeystoreError> {
        let name = chain.as_str().as_bytes();
        let sealed = seal_checked(self.me(), cluster, chain, share)?;
        let mut batch = self.records.put(Batch::new(), SHARES, name, &sealed)?;

        if let Some(previous) = self.records.get(SHARES, name)? {
            let key = self.decode_share(&previous)?.public_key;
            if key != cluster_key(cluster, chain)?.public_key {
                batch = self.records.put(
                    batch,
                    PREVIOUS_KEYS,
                    &previous_key_name(chain, &key),
                    &previous,
                )?;
            }
        }
        Ok(batch)
    }

    /// Opens an unencrypted `keys/`.
    ///
    /// Fails if it is missing, damaged, encrypted, in use or readable by other users.
    pub fn open(path: &Path) -> Result<Self, KeystoreError> {
        StoredKeys::open(path)?.read(None)
    }

    fn read(path: &Path, records: Records) -> Result<Self, KeystoreError> {
        let what = "the sealed member list";
        let members = records
            .get(IDENTITY_NAMESPACE, MEMBERS)?
            .ok_or_else(|| corruption_error(path, what, "missing"))?;
        let decode = |bytes: &[u8]| {
            SealedMembers::decode(bytes).ok_or_else(|| corruption_error(path, what, "damaged"))
        };
        let next_members = records.get(IDENTITY_NAMESPACE, NEXT_MEMBERS)?;
        let next_members = next_members.map(|next| decode(&next)).transpose()?;
        let members = decode(&members)?;
        Ok(Self { path: path.to_owned(), members, next_members, records })
    }

    pub const fn me(&self) -> MemberId {
        self.members.me
    }

    /// This cosigner's identity: the TLS certificate and private key with which it authenticates to
    /// its peers. The `protocol` module encodes them, and the keystore treats them as opaque bytes.
    pub fn identity(&self) -> Result<Zeroizing<Vec<u8>>, KeystoreError> {
        let bytes = self.records.get(IDENTITY_NAMESPACE, IDENTITY)?;
        bytes.ok_or_else(|| corruption_error(&self.path, "this cosigner's identity", "missing"))
    }

    /// Returns the shares of these chains, after comparing the members and keys with the seal. The
    /// error names the difference.
    pub fn keys<'c>(
        &self,
        cluster: &Cluster,
        chains: impl IntoIterator<Item = &'c ChainId>,
    ) -> Result<BTreeMap<ChainId, HeldShare>, KeystoreError> {
        self.compare_members(cluster)?;
        let mut keys = BTreeMap::new();
        for chain in chains {
            keys.insert(chain.clone(), self.checked_share(cluster, chain)?);
        }
        Ok(keys)
    }

    pub fn has_share(&self, chain: &ChainId) -> Result<bool, KeystoreError> {
        Ok(self.records.get(SHARES, chain.as_str().as_bytes())?.is_some())
    }

    /// The share of this chain's current key, as sealed. It has not been compared with a member
    /// list, so it must not be used to sign.
    pub fn current_share(&self, chain: &ChainId) -> Result<Option<HeldShare>, KeystoreError> {
        self.share_at(SHARES, chain.as_str().as_bytes())
    }

    /// The latest generation of this key for which the chain has or had a share.
    pub fn latest_generation(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<u32>, KeystoreError> {
        let stored = self.all_generations(chain)?.into_iter().map(|held| held.key);
        let stored = stored.filter(|held| held.public_key == *key).map(|held| held.generation);
        Ok(stored.chain(self.last_active_generation(chain, key)?).max())
    }

    /// The generation of this key that was last active for the chain.
    pub fn last_active_generation(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<u32>, KeystoreError> {
        Ok(self
            .share_of(chain, key)?
            .filter(|held| held.public_key == *key)
            .map(|held| held.generation))
    }

    /// Whether the chain has or had a share of this key.
    pub fn has_ever_held(&self, chain: &ChainId, key: &PublicKey) -> Result<bool, KeystoreError> {
        Ok(self.latest_generation(chain, key)?.is_some())
    }

    /// The share of the key that `cluster` lists for the chain, checked against the seal.
    fn checked_share(
        &self,
        cluster: &Cluster,
        chain: &ChainId,
    ) -> Result<HeldShare, KeystoreError> {
        let key = cluster_key(cluster, chain)?;
        let held = match self.generation_share(cluster, chain)? {
            Some(held) => Some(held),
            None => self.share_of(chain, &key.public_key)?,
        };
        let held = held.ok_or_else(|| {
            KeystoreError::Invalid(format!(
                "{}: no share of the key of chain {chain}. If this cosigner has been removed from \
                 the cluster, never start it again, and destroy its home directory. Otherwise, \
                 remove that [[chain]] from cosigner.toml, or use the home directory that \
                 `cosigner split-key` created for it",
                self.path.display()
            ))
        })?;

        if held.public_key == key.public_key && held.generation < key.generation {
            return Err(KeystoreError::Invalid(format!(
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

        held.compare(cluster, key).map_err(|mismatch| self.mismatch_error(&mismatch))?;
        check_share(chain, self.me(), &held.share, key)?;
        Ok(held)
    }

    /// The chain's share of `key`, whether that is its current or a previous key. Falls back to the
    /// current share if there is none.
    fn share_of(
        &self,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<HeldShare>, KeystoreError> {
        let current = self.current_share(chain)?;
        if current.as_ref().is_some_and(|held| held.public_key == *key) {
            return Ok(current);
        }
        Ok(self.share_at(PREVIOUS_KEYS, &previous_key_name(chain, key))?.or(current))
    }

    fn share_at(&self, namespace: &str, name: &[u8]) -> Result<Option<HeldShare>, KeystoreError> {
        let sealed = self.records.get(namespace, name)?;
        sealed.map(|sealed| self.decode_share(&sealed)).transpose()
    }

    fn decode_share(&self, sealed: &[u8]) -> Result<HeldShare, KeystoreError> {
        HeldShare::decode(sealed).ok_or_else(|| corruption_error(&self.path, "a share", "damaged"))
    }

    fn mismatch_error(&self, mismatch: &str) -> KeystoreError {
        KeystoreError::Invalid(format!(
            "cluster.toml does not match the member list sealed in {}: {mismatch}. Compare it with \
             cluster.toml from another cosigner. Only addresses may be edited manually",
            self.path.display()
        ))
    }
}

/// The zero byte is an unambiguous separator, because no chain ID contains one.
fn previous_key_name(chain: &ChainId, key: &PublicKey) -> Vec<u8> {
    [chain.as_str().as_bytes(), &[0], key.id().as_bytes()].concat()
}

fn seal_checked(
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

/// Checks that the share times the base point is this cosigner's verifying share.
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
    let owner = other.map_or_else(
        || " or to any other cosigner in cluster.toml".to_owned(),
        |(member, _)| format!(" but to cosigner {member}"),
    );
    Err(KeystoreError::Invalid(format!(
        "the share of chain {chain} in keys/ does not belong to cosigner {me}{owner}. Restore this \
         cosigner's own keys/"
    )))
}

fn cluster_key<'c>(cluster: &'c Cluster, chain: &ChainId) -> Result<&'c ClusterKey, KeystoreError> {
    cluster.keys().get(chain).ok_or_else(|| not_in_cluster(chain))
}

fn not_in_cluster(chain: &ChainId) -> KeystoreError {
    KeystoreError::Invalid(format!(
        "cluster.toml has no [[key]] with a threshold for chain {chain}. Copy the file from \
         another cosigner"
    ))
}

/// The error for a missing or damaged record in `keys/`.
fn corruption_error(path: &Path, what: &str, how: &str) -> KeystoreError {
    let path = path.display();
    KeystoreError::Invalid(format!(
        "{path}: {what} is {how}. Restore keys/ (never state/) from a backup; see docs/recovery.md"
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

/// Why `keys/` was not created or must not be used. All variants except [`KeystoreError::Secret`]
/// concern safety, and lead to exit code 3.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{path}: {source}{}", restore_advice(source), path = path.display())]
    Open { path: PathBuf, source: StoreError },
    #[error(
        "{path} is encrypted with a different secret. Provide the correct secret; the shares \
         cannot be recovered without it. To change the secret, run `cosigner keys encrypt \
         --old-secret …`", path = .0.display()
    )]
    WrongSecret(PathBuf),
    /// The secret is unusable, for example because it is too short.
    #[error("{0}")]
    Secret(String),
    /// A record is missing or damaged, or does not belong to this cosigner or member list.
    #[error("{0}")]
    Invalid(String),
}

cosigner_engine::fail_calls_with!(KeystoreError);

const fn restore_advice(source: &StoreError) -> &'static str {
    match source {
        StoreError::InUse { .. }
        | StoreError::LooseMode { .. }
        | StoreError::Io { .. }
        | StoreError::Refused { .. }
        | StoreError::Full { .. } => "",
        _ => ". Restore keys/ (never state/) from a backup; see docs/recovery.md",
    }
}
