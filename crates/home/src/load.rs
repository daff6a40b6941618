//! Loads everything that a cosigner needs from its home before it opens a socket.
//!
//! The checks run in this order: permissions, the lock, the text files, the keys against the member
//! list, and finally the state. Loading signs nothing and changes no state, because rollback
//! detection must see the files unchanged (I8).

mod error;
mod key_lock;
mod keys_secret;
mod service;
mod service_key;
mod stored_shares;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use cosigner_core::types::{
    CertificatePin, ChainId, Cluster, Member, MemberId, PublicKey, SetupHash, Threshold,
};
use cosigner_core::watermark::{Fault, Opened, ReadFile, Record, Repair, WatermarkFile};
use cosigner_engine::protocol::{Certificates, Identity};
use cosigner_engine::signing::KeyFault;
use cosigner_net::transport::noise;

use crate::backend::{Backends, OpenError, Source, WholeKey};
use crate::config::{
    ChainSettings, ConfigError, CosignerSettings, KeySource, Overrides, Settings,
    share_without_cluster,
};
use crate::directory::{Home, HomeLock};
use crate::identities::{noise_identity_for_start, read_certificate_key, read_certificates};
use crate::incarnation_store::{StoredIncarnations, check_owner, read_incarnations};
use crate::keystore::{HeldShare, Keystore};
use crate::store::Store;
pub use error::LoadError;
use key_lock::{KeyLocks, LockedKey, Sharing};
pub use keys_secret::{open_keys, read_keys_secret};
pub use service::{LoadedService, LoadedServiceKey};
pub use service_key::{KeySetup, OpenKeyFn, ServiceKeyInfo};
pub use stored_shares::{KnownShares, StoredShares, generation_of, known_shares};

/// A home whose contents have been opened and checked against each other.
pub struct Loaded {
    pub home: Home,
    pub settings: Settings,
    /// The cosigner's place in its cluster, or `None` for a standalone signer.
    pub membership: Option<Membership>,
    /// The configured chains, with their keys and watermarks.
    pub chains: BTreeMap<ChainId, LoadedChain>,
    /// The identity that is shown to nodes. It may be `None` only if no node uses `noise://`.
    pub noise_identity: Option<Arc<noise::Identity>>,
    /// The gRPC signer service, whose keys belong to no chain.
    pub service: Option<LoadedService>,
    /// Keeps other processes out. Declared last, so that it is dropped after everything that it
    /// protects.
    pub lock: HomeLock,
}

/// What a member of a cluster has besides its chains.
#[derive(Debug)]
pub struct Membership {
    /// The member list, with `node.addresses` from the settings applied.
    pub cluster: Cluster,
    pub me: MemberId,
    /// Signs this cosigner's incarnations. Its certificate is the one in the member list, unless
    /// this machine has replaced a lost one.
    pub identity: Identity,
    /// The identity that is shown to peers instead, if the certificate was rotated.
    pub rotated: Option<Identity>,
    /// The certificates that this cosigner accepts from its peers.
    pub certificates: Certificates,
    pub listen: SocketAddr,
    pub state: Store,
    /// The last recorded incarnations of this cosigner and its peers.
    pub incarnations: StoredIncarnations,
    /// The stored generations of shares, for resharing.
    pub shares: StoredShares,
}

impl Membership {
    /// This cosigner's fingerprint in the member list. It identifies the state and the boot record,
    /// even after the certificate is rotated.
    pub fn name(&self) -> CertificatePin {
        let listed = self.cluster.members().get(&self.me);
        listed.map_or_else(|| self.identity.pin(), |member| member.certificate)
    }
}

/// What a cosigner needs to sign for one chain.
pub struct LoadedChain {
    /// From `cosigner.toml`.
    pub settings: ChainSettings,
    pub public_key: PublicKey,
    pub key: LoadedKey,
    pub watermark: LoadedWatermark,
}

/// A chain's watermark as it was found.
pub enum LoadedWatermark {
    /// Intact, and not yet written by this process.
    Intact(ReadFile),
    /// Damaged, in a cluster. State recovery will restore what was lost (I8).
    Damaged {
        /// The highest record that can still be read.
        best: Option<Record>,
        /// Repairs the file.
        repair: Repair,
    },
    /// Missing, in a state that was recreated empty. State recovery will create it (I8).
    Absent,
}

/// A chain's private key, in the form in which this cosigner holds it.
pub enum LoadedKey {
    /// A share that was checked against the member list.
    Share(HeldShare),
    Whole {
        /// The key. Its calls block.
        key: Box<dyn WholeKey>,
        /// How many of the members must approve each use of the key (I7). It is 1-of-1 for a
        /// standalone signer.
        approvals: Threshold,
        /// Hash of the members and of this key, named in every share request.
        setup: SetupHash,
    },
}

impl LoadedKey {
    /// How many cosigners must take part in a signature.
    pub const fn threshold(&self) -> Threshold {
        match self {
            Self::Share(share) => share.threshold,
            Self::Whole { approvals, .. } => *approvals,
        }
    }
}

/// Opens a home as `start` does, without signing anything or opening a socket.
///
/// If the public key of a whole key is not known, its backend is asked for it. If it is known, a
/// missing token or key file is not an error here, and the key's own thread handles it. An error
/// names the file, the problem and the remedy.
pub fn load(home: &Home, overrides: &Overrides) -> Result<Loaded, LoadError> {
    load_with(home, home.settings(overrides)?)
}

/// Like [`load`], with settings that were already read.
pub fn load_with(home: &Home, mut settings: Settings) -> Result<Loaded, LoadError> {
    home.check_permissions(settings.node.is_some())?;
    let lock = home.lock()?;
    drop_chains_without_shares(home, &mut settings)?;

    let identity = &settings.noise_identity;
    let needed = settings.uses_noise();
    let noise_identity = noise_identity_for_start(identity, home.root(), needed)?.map(Arc::new);

    let mut backends = Backends::default();
    let (membership, mut shares) = match &settings.node {
        Some(node) => {
            load_membership(home, &settings, node).map(|(member, shares)| (Some(member), shares))?
        }
        None => (None, BTreeMap::new()),
    };

    let mut locks = KeyLocks::default();
    let mut chains = BTreeMap::new();
    for chain in &settings.chains {
        let share = shares.remove(&chain.id);
        let (public_key, key) = match (&membership, share) {
            (_, Some(share)) => (share.public_key.clone(), LoadedKey::Share(share)),
            (Some(membership), None) => whole_key_of_cluster(chain, membership, &mut backends)?,
            (None, None) => whole_key_standalone(chain, home, &mut backends, &mut locks)?,
        };
        let watermark = open_watermark(chain, &public_key, home, membership.as_ref())?;
        let settings = chain.clone();
        chains.insert(chain.id.clone(), LoadedChain { settings, public_key, key, watermark });
    }

    if settings.service.is_some() && membership.is_none() && !home.watermarks().exists() {
        service::check_is_new(home, &settings.noise_identity)?;
    }
    let service = match &settings.service {
        Some(service_settings) => Some(service::open(
            home,
            service_settings,
            &chains,
            membership.as_ref(),
            &mut backends,
        )?),
        None => None,
    };

    Ok(Loaded { home: home.clone(), settings, membership, chains, noise_identity, service, lock })
}

/// Removes from the settings the chains of which this cosigner no longer holds a share. A leaving
/// member loses its shares one key at a time, and its peers still need it for the remaining keys.
fn drop_chains_without_shares(home: &Home, settings: &mut Settings) -> Result<(), LoadError> {
    let Some(me) = settings.node.as_ref().map(|node| node.id) else { return Ok(()) };
    let list = member_list(home, settings)?;

    let is_share_gone = |chain: &ChainId| {
        let split = list.keys().get(chain).filter(|key| key.threshold.is_some());
        list.signers().contains(&me)
            && split.is_some_and(|key| !key.verifying_shares.contains_key(&me))
    };

    settings.chains.retain(|chain| !is_share_gone(&chain.id));
    settings.validators.retain(|validator| !is_share_gone(&validator.chain));
    Ok(())
}

/// Checks the parts of a home that operators edit: the settings, the member list and permissions.
/// Works while a cosigner is running. Returns the member list as a start would use it.
pub fn check_without_lock(home: &Home, settings: &Settings) -> Result<Option<Cluster>, LoadError> {
    home.check_permissions(settings.node.is_some())?;

    let mut list = None;
    if let Some(node) = &settings.node {
        let cluster = member_list(home, settings)?;
        load_certificates(home, &cluster, node.id)?;
        list = Some(apply_address_overrides(cluster, node, home)?);
    }

    let identity = &settings.noise_identity;
    let needed = settings.uses_noise();
    noise_identity_for_start(identity, home.root(), needed)?;
    Ok(list)
}

/// What a cosigner knows about the members, without opening its keys or its state.
pub struct KnownMembers {
    pub me: MemberId,
    /// The member list, with `node.addresses` from the settings applied.
    pub cluster: Cluster,
    /// The current certificates of all members, including this cosigner.
    pub certificates: Certificates,
}

/// Reads the members, or returns `None` for a standalone signer. Works while the cosigner is
/// running.
pub fn known_members(home: &Home) -> Result<Option<KnownMembers>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = &settings.node else { return Ok(None) };
    let cluster = member_list(home, &settings)?;
    let (_, certificates) = load_certificates(home, &cluster, node.id)?;
    Ok(Some(KnownMembers {
        me: node.id,
        cluster: apply_address_overrides(cluster, node, home)?,
        certificates,
    }))
}

/// The locked state of a stopped cosigner, on which the `state` commands work.
pub struct LockedState {
    /// From `cosigner.toml`.
    pub settings: Settings,
    /// The validator's public key of each chain of the home.
    pub keys: BTreeMap<ChainId, PublicKey>,
    /// The state database, or `None` for a standalone signer.
    pub state: Option<Store>,
    /// The incarnation records of a cluster member.
    pub incarnations: Option<StoredIncarnations>,
    /// A member's fingerprint in the member list, which identifies its boot record.
    pub name: Option<CertificatePin>,
    /// Keeps other processes out. Last, so that it is dropped last.
    pub lock: HomeLock,
}

/// Locks a home and checks, without opening the shares, that its state belongs to this cosigner.
pub fn lock_state(home: &Home) -> Result<LockedState, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    home.check_permissions(settings.node.is_some())?;
    let lock = home.lock()?;

    let (keys, opened, name) = match &settings.node {
        None => (standalone_keys(home, &settings)?, None, None),
        Some(node) => {
            let cluster = member_list(home, &settings)?;
            let (_, certificates) = load_certificates(home, &cluster, node.id)?;
            let member = cluster.members().get(&node.id);
            let state = member.map(|member| open_state(home, member, &certificates));
            (listed_keys(&cluster), state.transpose()?, member.map(|member| member.certificate))
        }
    };

    let (state, incarnations) = opened.unzip();
    Ok(LockedState { settings, keys, state, incarnations, name, lock })
}

/// Returns the member ID and fingerprint of a home according to its keys and member list, without
/// reading its state. Returns `None` for a standalone signer.
pub fn identity_of(home: &Home) -> Result<Option<(MemberId, CertificatePin)>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = &settings.node else { return Ok(None) };
    let cluster = member_list(home, &settings)?;
    let keystore = open_keys(home, node)?;
    load_certificates(home, &cluster, node.id)?;
    load_identity(&keystore, &home.keys(), node.id)?;
    Ok(cluster.members().get(&node.id).map(|member| (member.id, member.certificate)))
}

/// Returns the validator's public key for each chain, without locking the home. In a cluster the
/// keys come from `cluster.toml`. Otherwise each comes from `cosigner.toml` if it is pinned there,
/// or from the key's backend.
pub fn consensus_keys(home: &Home) -> Result<BTreeMap<ChainId, PublicKey>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    if settings.node.is_some() {
        return Ok(listed_keys(&home.cluster()?));
    }
    standalone_keys(home, &settings)
}

fn listed_keys(cluster: &Cluster) -> BTreeMap<ChainId, PublicKey> {
    let keys = cluster.keys().values();
    keys.map(|key| (key.chain.clone(), key.public_key.clone())).collect()
}

fn standalone_keys(
    home: &Home,
    settings: &Settings,
) -> Result<BTreeMap<ChainId, PublicKey>, LoadError> {
    let mut backends = Backends::default();
    let mut keys = BTreeMap::new();
    for chain in &settings.chains {
        let key = match (&chain.public_key, &chain.key) {
            (Some(pinned), _) => pinned.clone(),
            (None, KeySource::Whole(source)) => {
                open_key(&mut backends, &chain.id, source, None)?.public_key().clone()
            }
            (None, KeySource::Threshold) => {
                return Err(needs_cluster(home, &chain.id));
            }
        };
        keys.insert(chain.id.clone(), key);
    }
    Ok(keys)
}

/// Reads the member list, and checks it against the settings.
fn member_list(home: &Home, settings: &Settings) -> Result<Cluster, ConfigError> {
    let cluster = home.cluster()?;
    settings.check_against(&cluster, &home.cosigner_toml())?;
    Ok(cluster)
}

/// Opens this cosigner's identity, certificates and state, and its shares of the split keys.
fn load_membership(
    home: &Home,
    settings: &Settings,
    node: &CosignerSettings,
) -> Result<(Membership, BTreeMap<ChainId, HeldShare>), LoadError> {
    let cluster = member_list(home, settings)?;
    let me = node.id;

    let keystore = open_keys(home, node)?;
    let split = settings.chains.iter().filter(|chain| chain.key == KeySource::Threshold);
    let shares = keystore.keys(&cluster, split.map(|chain| &chain.id))?;

    let (cipher, is_purge_due) = (keystore.cipher(), keystore.is_purge_due()?);
    let mut stored = StoredShares { cipher, is_purge_due, ..StoredShares::default() };
    for chain in shares.keys() {
        stored.generations.insert(chain.clone(), keystore.generations(&cluster, chain)?);
        if let Some(previous_holders) = keystore.unsettled(chain)? {
            stored.unsettled.insert(chain.clone(), previous_holders);
        }
    }

    let is_served = |chain: &ChainId| settings.chains.iter().any(|served| served.id == *chain);
    for (chain, listed) in cluster.keys().iter().filter(|(chain, _)| !is_served(chain)) {
        let shares = match listed.threshold {
            Some(_) => known_shares(&keystore, &cluster, chain)?,
            None => KnownShares::default(),
        };
        stored.unserved.insert(chain.clone(), shares);
    }

    // I6: editing the member list must not turn a split key into a whole key that needs fewer
    // approvals.
    for chain in settings.chains.iter().filter(|chain| chain.key != KeySource::Threshold) {
        let listed = cluster.keys().get(&chain.id);
        if let Some(listed) = listed
            && keystore.has_ever_held(&chain.id, &listed.public_key)?
        {
            return Err(LoadError::IsSplit { path: home.keys(), chain: chain.id.clone() });
        }
    }

    let (rotated, mut certificates) = load_certificates(home, &cluster, me)?;
    let identity = load_identity(&keystore, &home.keys(), me)?;
    // A machine that has replaced a lost one has a certificate that is not in the member list.
    let shown = rotated.as_ref().unwrap_or(&identity).pin();
    certificates
        .set_own(me, shown, [identity.pin()])
        .map_err(|error| LoadError::Refused(format!("{}: {error}", home.keys().display())))?;

    let Some(listed) = cluster.members().get(&me) else {
        return Err(LoadError::Refused(format!("cluster.toml does not list cosigner {me}")));
    };
    let (state, incarnations) = open_state(home, listed, &certificates)?;

    let cluster = apply_address_overrides(cluster, node, home)?;
    let listen = node.listen;
    let membership = Membership {
        cluster,
        me,
        identity,
        rotated,
        certificates,
        listen,
        state,
        incarnations,
        shares: stored,
    };
    Ok((membership, shares))
}

/// Reads this cosigner's rotated identity, if any, and the current certificates of all members.
pub(crate) fn load_certificates(
    home: &Home,
    cluster: &Cluster,
    me: MemberId,
) -> Result<(Option<Identity>, Certificates), LoadError> {
    let path = home.certificate_key();
    let rotated =
        read_certificate_key(&path).map_err(|error| LoadError::Refused(error.to_string()))?;
    let mut certificates = read_certificates(home, cluster, me)?;
    if let Some(own) = rotated.as_ref().map(Identity::pin) {
        certificates.set_own(me, own, []).map_err(|error| {
            LoadError::Refused(format!(
                "{}: {error}. Restore this cosigner's own copy of the file",
                path.display()
            ))
        })?;
    }
    Ok((rotated, certificates))
}

fn whole_key_of_cluster(
    settings: &ChainSettings,
    membership: &Membership,
    backends: &mut Backends,
) -> Result<(PublicKey, LoadedKey), LoadError> {
    let id = &settings.id;
    let cluster = &membership.cluster;
    let unusable = || {
        LoadError::Refused(format!(
            "chain {id}: cluster.toml has no key that this cosigner can use"
        ))
    };
    let listed = cluster.keys().get(id).filter(|listed| listed.threshold.is_none());
    let (Some(listed), Some(setup), KeySource::Whole(source)) =
        (listed, cluster.key_hash(id), &settings.key)
    else {
        return Err(unusable());
    };

    // I6, I7: more than half of all members, counted in the authenticated member list.
    let members = u16::try_from(cluster.members().len()).unwrap_or(u16::MAX);
    let approvals = Threshold::majority(members).map_err(|_| unusable())?;

    let key = open_key(backends, id, source, Some(&listed.public_key))?;
    // Cosigners of a cluster may share a key file, because none of them signs without approvals.
    let key = LockedKey::take(source, Sharing::Members, key)?;
    Ok((listed.public_key.clone(), LoadedKey::Whole { key, approvals, setup }))
}

/// The error for a standalone signer that is configured with a share.
fn needs_cluster(home: &Home, chain: &ChainId) -> LoadError {
    ConfigError::in_file(&home.cosigner_toml(), share_without_cluster(chain)).into()
}

fn whole_key_standalone(
    settings: &ChainSettings,
    home: &Home,
    backends: &mut Backends,
    locks: &mut KeyLocks,
) -> Result<(PublicKey, LoadedKey), LoadError> {
    let KeySource::Whole(source) = &settings.key else {
        return Err(needs_cluster(home, &settings.id));
    };
    let key = open_key(backends, &settings.id, source, settings.public_key.as_ref())?;
    let public_key = key.public_key().clone();

    // A standalone signer sends no share requests, so this hash is never compared.
    let setup = SetupHash([0; 32]);
    let key = locks.take(source, Sharing::Nobody, key)?;
    Ok((public_key, LoadedKey::Whole { key, approvals: Threshold::STANDALONE, setup }))
}

fn open_key(
    backends: &mut Backends,
    chain: &ChainId,
    source: &Source,
    expected: Option<&PublicKey>,
) -> Result<Box<dyn WholeKey>, LoadError> {
    let refused = |source| LoadError::Key { chain: chain.clone(), source: Box::new(source) };
    let key = match expected {
        Some(expected) => backends.open_or_defer(source, expected),
        None => backends.open(source, None),
    };
    let key = key.map_err(refused)?;

    match expected {
        // Whatever the backend returns, never use a key other than the chain's.
        Some(expected) if key.public_key() != expected => {
            let expected = expected.clone();
            let found = key.public_key().clone();
            let fault = KeyFault::WrongKey { expected, found };
            Err(refused(OpenError::Fault { backend: source.name(), fault }))
        }
        _ => Ok(key),
    }
}

fn open_state(
    home: &Home,
    member: &Member,
    certificates: &Certificates,
) -> Result<(Store, StoredIncarnations), LoadError> {
    let path = home.state_db();
    let state = home
        .machine()
        .open_store(&path)
        .map_err(|source| LoadError::State { path: path.clone(), source })?;
    let incarnations = check_owner(&state, member.id, member.certificate)
        .and_then(|()| read_incarnations(&state, certificates))
        .map_err(|source| LoadError::Incarnation { path, source })?;
    Ok((state, incarnations))
}

fn load_identity(keystore: &Keystore, path: &Path, me: MemberId) -> Result<Identity, LoadError> {
    let path = path.display();
    if keystore.me() != me {
        return Err(LoadError::Refused(format!(
            "{path} belongs to cosigner {}, but this is cosigner {me}. Restore this cosigner's own \
             keys/",
            keystore.me()
        )));
    }
    Identity::from_bytes(&keystore.identity()?)
        .map_err(|error| LoadError::Refused(format!("{path}: {error}")))
}

/// Reads a chain's watermark. In a cluster a damaged file is accepted, because the peers can
/// restore what it has lost.
fn open_watermark(
    settings: &ChainSettings,
    public_key: &PublicKey,
    home: &Home,
    membership: Option<&Membership>,
) -> Result<LoadedWatermark, LoadError> {
    let chain = &settings.id;
    let key = public_key.id();
    let dir = home.watermarks();

    // I2: a missing or damaged watermark either fails the start here or waits for state recovery
    // (I8). It never silently starts from zero.
    let opened = match membership.map(|membership| membership.incarnations.lost) {
        None => WatermarkFile::read(&dir, chain, &key).map(LoadedWatermark::Intact),
        Some(lost) => match WatermarkFile::open_for_recovery(&dir, chain, &key) {
            Ok(Opened::Whole(file)) => Ok(LoadedWatermark::Intact(file)),
            Ok(Opened::Damaged { best, mend: repair }) => {
                Ok(LoadedWatermark::Damaged { best, repair })
            }
            Err(error) if lost && matches!(error.fault, Fault::Missing) => {
                Ok(LoadedWatermark::Absent)
            }
            Err(error) => Err(error),
        },
    };

    opened.map_err(|source| LoadError::Watermark {
        chain: chain.clone(),
        home: home.root().to_owned(),
        source: Box::new(source),
    })
}

/// Applies the address overrides from `cosigner.toml` to the member list. This changes no hash.
pub(crate) fn apply_address_overrides(
    cluster: Cluster,
    node: &CosignerSettings,
    home: &Home,
) -> Result<Cluster, ConfigError> {
    if node.addresses.is_empty() {
        return Ok(cluster);
    }
    let addresses = node.addresses.iter().map(|(member, address)| (*member, address.to_string()));
    cluster.moved(&addresses.collect()).map_err(|error| {
        ConfigError::in_file(&home.cosigner_toml(), format!("[node] addresses: {error}"))
    })
}
