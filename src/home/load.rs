//! Everything that a node needs from its home before it opens a socket.
//!
//! The order is that of what can go wrong: modes, lock, text, then keys against the member list,
//! then the state. Nothing has been signed then, and nothing in the home has changed: whether the disk is
//! current is judged by what stands there (I8).

mod error;
mod key_lock;
mod service;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use crate::backend::{Backends, KeyFault, OpenError, Source, WholeKey};
use crate::keystore::{HeldShare, Keystore};
use crate::privval::noise;
use crate::protocol::{Certificates, Identity};
use crate::store::Store;
use crate::types::{
    CertificatePin, ChainId, Cluster, Member, MemberId, PublicKey, SetupHash, Threshold,
};
use crate::watermark::{Fault, Opened, ReadFile, Record, Repair, WatermarkFile};

use super::stored_shares::known_shares;
use super::{
    Home, HomeLock, KnownShares, StoredIncarnations, StoredShares, check_owner, noise_identity,
    open_keys, read_certificate_key, read_certificates, read_incarnations,
};
use crate::config::{
    ChainSettings, ConfigError, KeySource, NodeSettings, Overrides, Settings, share_alone,
};
pub use error::LoadError;
use key_lock::{LockedKey, Sharing};
pub use service::{LoadedService, LoadedServiceKey};

/// A home, opened and checked as a whole.
pub struct Loaded {
    pub home: Home,
    pub settings: Settings,
    /// This node among others; `None` if it signs alone.
    pub membership: Option<Membership>,
    /// The chains of the settings with their keys and watermarks, each once.
    pub chains: BTreeMap<ChainId, LoadedChain>,
    /// Who we are for `noise://` validators; `None` if there is none of them.
    pub noise_identity: Option<Arc<noise::Identity>>,
    /// Signatures over gRPC with keys of no chain.
    pub service: Option<LoadedService>,
    /// Keeps other processes out. Last, so that it is dropped after everything that it protects.
    pub lock: HomeLock,
}

/// What a member of a cluster has besides its chains.
#[derive(Debug)]
pub struct Membership {
    /// The members; `node.addresses` of the settings already applied.
    pub cluster: Cluster,
    pub me: MemberId,
    /// Signs its incarnations. It has the certificate of the member list, unless this machine has taken the place of a
    /// lost one.
    pub identity: Identity,
    /// The certificate that it shows the others instead, if it was renewed.
    pub renewed: Option<Identity>,
    /// What it accepts as the others' certificates.
    pub certificates: Certificates,
    pub listen: SocketAddr,
    pub state: Store,
    /// The incarnations of this disk and of others', as they were recorded last.
    pub incarnations: StoredIncarnations,
    /// For renewing its shares.
    pub shares: StoredShares,
}

impl Membership {
    /// This node's certificate in the member list. It names its state and its boot record, whatever certificates it has
    /// had since.
    pub fn name(&self) -> CertificatePin {
        let listed = self.cluster.members().get(&self.me);
        listed.map_or_else(|| self.identity.pin(), |it| it.certificate)
    }
}

/// What a node needs to sign for one chain.
pub struct LoadedChain {
    /// From `cosigner.toml`.
    pub settings: ChainSettings,
    pub public_key: PublicKey,
    pub key: LoadedKey,
    pub watermark: LoadedWatermark,
}

/// A chain's watermark as it was found.
pub enum LoadedWatermark {
    /// Whole; nothing has been written there yet.
    Whole(ReadFile),
    /// Damaged, in a cluster: the others are asked for what it has lost (I8).
    Damaged {
        /// The highest that can still be read.
        best: Option<Record>,
        /// Makes it whole.
        repair: Repair,
    },
    /// Not there, in a state that was made anew from nothing: the others are asked for it (I8).
    Absent,
}

/// A chain's private key as this node has it.
pub enum LoadedKey {
    /// A share, compared with the member list.
    Share(HeldShare),
    Whole {
        /// The key. Its calls block.
        key: Box<dyn WholeKey>,
        /// How many approvals it takes to use it, of how many members (I7): 1 of 1 alone.
        approvals: Threshold,
        /// Hash of the members and of this key, named in every share request.
        setup: SetupHash,
    },
}

/// Opens a home as `start` does. Signs nothing and opens no socket. A whole key's backend is asked for
/// its public key where that is not known; where it is, a token or a file that is missing is left to the
/// key's own thread.
/// The error says what is wrong in which file, and what to do.
pub fn load(home: &Home, overrides: &Overrides) -> Result<Loaded, LoadError> {
    load_with(home, home.settings(overrides)?)
}

/// The same with settings that were read before.
pub fn load_with(home: &Home, mut settings: Settings) -> Result<Loaded, LoadError> {
    home.check_modes(settings.node.is_some())?;
    let lock = home.lock()?;
    without_shares_that_have_gone(home, &mut settings)?;
    let (identity, needed) = (&settings.noise_identity, settings.uses_noise());
    let noise_identity = noise_identity::for_start(identity, home.root(), needed)?.map(Arc::new);
    let mut backends = Backends::default();
    let (membership, mut shares) = match &settings.node {
        Some(node) => join(home, &settings, node).map(|(member, shares)| (Some(member), shares))?,
        None => {
            key_lock::one_chain_each(&settings.chains)?;
            (None, BTreeMap::new())
        }
    };
    let mut chains = BTreeMap::new();
    for chain in &settings.chains {
        let share = shares.remove(&chain.id);
        let (public_key, key) = match (&membership, share) {
            (_, Some(share)) => (share.public_key.clone(), LoadedKey::Share(share)),
            (Some(membership), None) => whole_key_of_cluster(chain, membership, &mut backends)?,
            (None, None) => whole_key_alone(chain, home, &mut backends)?,
        };
        let watermark = open_watermark(chain, &public_key, home, membership.as_ref())?;
        let settings = chain.clone();
        chains.insert(chain.id.clone(), LoadedChain { settings, public_key, key, watermark });
    }
    let service = match &settings.service {
        Some(it) => Some(service::open(home, it, &chains, membership.as_ref(), &mut backends)?),
        None => None,
    };
    Ok(Loaded { home: home.clone(), settings, membership, chains, noise_identity, service, lock })
}

/// A member that leaves loses its shares one key after the other. In between the others need it for the rest.
fn without_shares_that_have_gone(home: &Home, settings: &mut Settings) -> Result<(), LoadError> {
    let Some(me) = settings.node.as_ref().map(|node| node.id) else { return Ok(()) };
    let list = member_list(home, settings)?;
    let has_gone = |chain: &ChainId| {
        let split = list.keys().get(chain).filter(|key| key.threshold.is_some());
        list.signers().contains(&me)
            && split.is_some_and(|key| !key.verifying_shares.contains_key(&me))
    };
    settings.chains.retain(|chain| !has_gone(&chain.id));
    settings.validators.retain(|validator| !has_gone(&validator.chain));
    Ok(())
}

/// Checks what people write in a home that a node runs with: settings, member list, modes. Returns the list as a start would use it.
pub fn check_beside(home: &Home, settings: &Settings) -> Result<Option<Cluster>, LoadError> {
    home.check_modes(settings.node.is_some())?;
    let mut list = None;
    if let Some(node) = &settings.node {
        let cluster = member_list(home, settings)?;
        certificates(home, &cluster, node.id)?;
        list = Some(moved(cluster, node, home)?);
    }
    let (identity, needed) = (&settings.noise_identity, settings.uses_noise());
    noise_identity::for_start(identity, home.root(), needed)?;
    Ok(list)
}

/// What a member knows of all members, without its keys and its state.
pub struct KnownMembers {
    pub me: MemberId,
    /// The members; `node.addresses` of the settings already applied.
    pub cluster: Cluster,
    /// The certificates that they show now, and its own.
    pub certificates: Certificates,
}

/// What a member knows of the others; `None` for a node alone. Works while the node runs.
pub fn known_members(home: &Home) -> Result<Option<KnownMembers>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = &settings.node else { return Ok(None) };
    let cluster = member_list(home, &settings)?;
    let (_, certificates) = certificates(home, &cluster, node.id)?;
    Ok(Some(KnownMembers { me: node.id, cluster: moved(cluster, node, home)?, certificates }))
}

/// What `state` commands work on: a home that no process uses.
pub struct TakenState {
    /// What `cosigner.toml` says.
    pub settings: Settings,
    /// The validator's public key of each chain of the home.
    pub keys: BTreeMap<ChainId, PublicKey>,
    /// The database of Raft; `None` if this node signs alone.
    pub state: Option<Store>,
    /// What a member's state says of its incarnations.
    pub incarnations: Option<StoredIncarnations>,
    /// A member's certificate in the member list, which names its boot record.
    pub name: Option<CertificatePin>,
    /// Keeps other processes out. Last, so that it is dropped last.
    pub lock: HomeLock,
}

/// Takes a home's state for this process and checks, without opening the shares, that it is this
/// node's own.
pub fn take_state(home: &Home) -> Result<TakenState, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    home.check_modes(settings.node.is_some())?;
    let lock = home.lock()?;
    let (keys, opened, name) = match &settings.node {
        None => (lone_keys(home, &settings)?, None, None),
        Some(node) => {
            let cluster = member_list(home, &settings)?;
            let (_, certificates) = certificates(home, &cluster, node.id)?;
            let member = cluster.members().get(&node.id);
            let state = member.map(|member| open_state(home, member, &certificates));
            (listed_keys(&cluster), state.transpose()?, member.map(|member| member.certificate))
        }
    };
    let (state, incarnations) = opened.unzip();
    Ok(TakenState { settings, keys, state, incarnations, name, lock })
}

/// Who a home says that it is, by its keys and its member list, without its state; `None` for a node alone.
pub fn identity_of(home: &Home) -> Result<Option<(MemberId, CertificatePin)>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = &settings.node else { return Ok(None) };
    let cluster = member_list(home, &settings)?;
    let keystore = open_keys(home, node)?;
    certificates(home, &cluster, node.id)?;
    identity(&keystore, &home.keys(), node.id)?;
    Ok(cluster.members().get(&node.id).map(|member| (member.id, member.certificate)))
}

/// The validator's public key of each chain of a home, without its lock: from `cluster.toml`, else
/// where `cosigner.toml` pins it, else from the key's backend itself.
pub fn consensus_keys(home: &Home) -> Result<BTreeMap<ChainId, PublicKey>, LoadError> {
    let settings = home.settings(&Overrides::default())?;
    if settings.node.is_some() {
        return Ok(listed_keys(&home.cluster()?));
    }
    lone_keys(home, &settings)
}

fn listed_keys(cluster: &Cluster) -> BTreeMap<ChainId, PublicKey> {
    let keys = cluster.keys().values();
    keys.map(|key| (key.chain.clone(), key.public_key.clone())).collect()
}

fn lone_keys(home: &Home, settings: &Settings) -> Result<BTreeMap<ChainId, PublicKey>, LoadError> {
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

/// The member list, compared with the settings.
fn member_list(home: &Home, settings: &Settings) -> Result<Cluster, ConfigError> {
    let cluster = home.cluster()?;
    settings.check_against(&cluster, &home.cosigner_toml())?;
    Ok(cluster)
}

/// Opens what makes this node a member, and its shares of the chains that are split.
fn join(
    home: &Home,
    settings: &Settings,
    node: &NodeSettings,
) -> Result<(Membership, BTreeMap<ChainId, HeldShare>), LoadError> {
    let cluster = member_list(home, settings)?;
    let me = node.id;
    let keystore = open_keys(home, node)?;
    let split = settings.chains.iter().filter(|chain| chain.key == KeySource::Threshold);
    let shares = keystore.keys(&cluster, split.map(|chain| &chain.id))?;
    let mut stored = StoredShares { cipher: keystore.cipher(), ..StoredShares::default() };
    for chain in shares.keys() {
        stored.generations.insert(chain.clone(), keystore.generations(&cluster, chain)?);
        if let Some(former) = keystore.unsettled(chain)? {
            stored.unsettled.insert(chain.clone(), former);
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
    // I6: an edit of the member list does not turn a split key into a whole one with fewer approvals.
    for chain in settings.chains.iter().filter(|chain| chain.key != KeySource::Threshold) {
        let listed = cluster.keys().get(&chain.id);
        if let Some(listed) = listed
            && keystore.knows(&chain.id, &listed.public_key)?
        {
            return Err(LoadError::IsSplit { path: home.keys(), chain: chain.id.clone() });
        }
    }
    let (renewed, mut certificates) = certificates(home, &cluster, me)?;
    let identity = identity(&keystore, &home.keys(), me)?;
    // That of a machine that took the place of a lost one is in no list.
    let shown = renewed.as_ref().unwrap_or(&identity).pin();
    certificates
        .set_own(me, shown, [identity.pin()])
        .map_err(|why| LoadError::Refused(format!("{}: {why}", home.keys().display())))?;
    let Some(listed) = cluster.members().get(&me) else {
        return Err(LoadError::Refused(format!("cluster.toml does not list cosigner {me}")));
    };
    let (state, incarnations) = open_state(home, listed, &certificates)?;
    let (cluster, listen) = (moved(cluster, node, home)?, node.listen);
    let membership = Membership {
        cluster,
        me,
        identity,
        renewed,
        certificates,
        listen,
        state,
        incarnations,
        shares: stored,
    };
    Ok((membership, shares))
}

/// This member's certificate, if it was renewed, and those that all members show now.
pub(super) fn certificates(
    home: &Home,
    cluster: &Cluster,
    me: MemberId,
) -> Result<(Option<Identity>, Certificates), LoadError> {
    let path = home.certificate_key();
    let renewed = read_certificate_key(&path).map_err(|why| LoadError::Refused(why.to_string()))?;
    let mut certificates = read_certificates(home, cluster, me)?;
    if let Some(own) = renewed.as_ref().map(Identity::pin) {
        certificates.set_own(me, own, []).map_err(|why| {
            LoadError::Refused(format!(
                "{}: {why}. Restore this cosigner's own copy of the file",
                path.display()
            ))
        })?;
    }
    Ok((renewed, certificates))
}

fn whole_key_of_cluster(
    settings: &ChainSettings,
    membership: &Membership,
    backends: &mut Backends,
) -> Result<(PublicKey, LoadedKey), LoadError> {
    let (id, cluster) = (&settings.id, &membership.cluster);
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
    // I6, I7: more than half of all members, counted in the sealed list.
    let members = u16::try_from(cluster.members().len()).unwrap_or(u16::MAX);
    let approvals = Threshold::majority(members).map_err(|_| unusable())?;
    let key = open_key(backends, id, source, Some(&listed.public_key))?;
    // The members of a cluster may share a file; none of them signs without the others' approvals.
    let key = LockedKey::take(source, Sharing::Members, key)?;
    Ok((listed.public_key.clone(), LoadedKey::Whole { key, approvals, setup }))
}

/// The settings of a node alone have no such chain.
fn needs_cluster(home: &Home, chain: &ChainId) -> LoadError {
    ConfigError::in_file(&home.cosigner_toml(), share_alone(chain)).into()
}

fn whole_key_alone(
    settings: &ChainSettings,
    home: &Home,
    backends: &mut Backends,
) -> Result<(PublicKey, LoadedKey), LoadError> {
    let KeySource::Whole(source) = &settings.key else {
        return Err(needs_cluster(home, &settings.id));
    };
    let key = open_key(backends, &settings.id, source, settings.public_key.as_ref())?;
    let public_key = key.public_key().clone();
    // Nobody else is asked, so nobody compares it.
    let setup = SetupHash([0; 32]);
    let key = LockedKey::take(source, Sharing::Nobody, key)?;
    Ok((public_key, LoadedKey::Whole { key, approvals: Threshold::ALONE, setup }))
}

fn open_key(
    backends: &mut Backends,
    chain: &ChainId,
    source: &Source,
    expected: Option<&PublicKey>,
) -> Result<Box<dyn WholeKey>, LoadError> {
    let refused = |source| LoadError::Key { chain: chain.clone(), source: Box::new(source) };
    let key = match expected {
        Some(expected) => backends.open_known(source, expected),
        None => backends.open(source, None),
    };
    let key = key.map_err(refused)?;
    match expected {
        // Whatever the backend: another key than the chain's is never used.
        Some(expected) if key.public_key() != expected => {
            let (expected, found) = (expected.clone(), key.public_key().clone());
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
    let state =
        Store::open(&path).map_err(|source| LoadError::State { path: path.clone(), source })?;
    let incarnations = check_owner(&state, member.id, member.certificate)
        .and_then(|()| read_incarnations(&state, certificates))
        .map_err(|source| LoadError::Incarnation { path, source })?;
    Ok((state, incarnations))
}

fn identity(keystore: &Keystore, path: &Path, me: MemberId) -> Result<Identity, LoadError> {
    let path = path.display();
    if keystore.me() != me {
        return Err(LoadError::Refused(format!(
            "{path} belongs to cosigner {}, but this is cosigner {me}. Restore this cosigner's own \
             keys/",
            keystore.me()
        )));
    }
    Identity::from_bytes(&keystore.identity()?)
        .map_err(|why| LoadError::Refused(format!("{path}: {why}")))
}

/// Members of a cluster can ask the others for what a watermark has lost.
fn open_watermark(
    settings: &ChainSettings,
    public_key: &PublicKey,
    home: &Home,
    membership: Option<&Membership>,
) -> Result<LoadedWatermark, LoadError> {
    let (chain, key, dir) = (&settings.id, public_key.id(), home.watermarks());
    // I2: missing or damaged ends the start here, or waits for what peers say (I8); nothing ever begins at
    // zero by itself.
    let opened = match membership.map(|membership| membership.incarnations.lost) {
        None => WatermarkFile::read(&dir, chain, &key).map(LoadedWatermark::Whole),
        Some(lost) => match WatermarkFile::open_for_recovery(&dir, chain, &key) {
            Ok(Opened::Whole(file)) => Ok(LoadedWatermark::Whole(file)),
            Ok(Opened::Damaged { best, mend: repair }) => {
                Ok(LoadedWatermark::Damaged { best, repair })
            }
            Err(why) if lost && matches!(why.fault, Fault::Missing) => Ok(LoadedWatermark::Absent),
            Err(why) => Err(why),
        },
    };
    opened.map_err(|source| LoadError::Watermark {
        chain: chain.clone(),
        home: home.root().to_owned(),
        source: Box::new(source),
    })
}

/// The member list with the addresses that `cosigner.toml` has newer. No hash changes by it.
pub(super) fn moved(
    cluster: Cluster,
    node: &NodeSettings,
    home: &Home,
) -> Result<Cluster, ConfigError> {
    if node.addresses.is_empty() {
        return Ok(cluster);
    }
    let addresses = node.addresses.iter().map(|(member, address)| (*member, address.to_string()));
    cluster.moved(&addresses.collect()).map_err(|why| {
        ConfigError::in_file(&home.cosigner_toml(), format!("[node] addresses: {why}"))
    })
}
