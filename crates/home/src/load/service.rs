//! Opens the keys of the gRPC service, and checks that none of them is a consensus key.
//!
//! The keys are opened concurrently, and the start waits at most [`OPEN_TIMEOUT`] for them. A
//! fault in a service key's backend is not fatal, so it cannot stop the chains.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fs, io};

use cosigner_core::types::{ChainId, KeyId, PublicKey};
use cosigner_core::watermark::{self, Fault, FileError, Stored};
use cosigner_engine::signing::KeyFault;

use super::key_lock::{LockedKey, Sharing};
use super::{LoadError, LoadedChain, Membership};
use crate::backend::{Backends, ConsensusKeys, OpenError, ServiceKey, WholeKey};
use crate::config::{ConfigError, ServiceKeySettings, ServiceSettings};
use crate::directory::Home;
use crate::identities::ServiceIdentity;
use crate::load::{KeySetup, ServiceKeyInfo};

/// The total time allowed for opening all keys. A key that is not ready by then is opened later.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

pub struct LoadedService {
    pub listen: SocketAddr,
    /// The TLS identity, or `None` on loopback without TLS.
    pub identity: Option<ServiceIdentity>,
    pub keys: Vec<LoadedServiceKey>,
}

pub struct LoadedServiceKey {
    /// The key's ID, algorithm, backend and permitted callers.
    pub facts: ServiceKeyInfo,
    /// The key, if it could be reached, and how to try again.
    pub opened: KeySetup,
    pub fault: Option<KeyFault>,
}

/// Opens the configured service. The chains must be loaded first.
pub(super) fn open(
    home: &Home,
    settings: &ServiceSettings,
    chains: &BTreeMap<ChainId, LoadedChain>,
    membership: Option<&Membership>,
    backends: &mut Backends,
) -> Result<LoadedService, LoadError> {
    let own = chains.iter().map(|(chain, loaded)| (chain, &loaded.public_key));
    // Include every chain of the cluster, even if this cosigner is not configured for it.
    let listed = membership.iter().flat_map(|membership| membership.cluster.keys());
    let listed = listed.map(|(chain, key)| (chain, &key.public_key));
    let consensus = ConsensusKeys::new(own.chain(listed)).with_watermarks(watermarked_keys(home)?);
    let consensus = Arc::new(consensus);

    for key in &settings.keys {
        if let Some(pinned) = &key.public_key {
            check_not_consensus_key(home, &key.id, pinned, &consensus)?;
        }
        backends.register_module(&key.source);
    }

    let backends = &*backends;
    let mut keys = Vec::new();
    for (settings, result) in settings.keys.iter().zip(open_all(&settings.keys, backends)) {
        let id = settings.id.as_str();
        let (key, fault) = match result {
            Ok(key) => (Some(key), None),
            Err(OpenError::Fault { fault, .. }) => (None, Some(fault)),
            Err(source) => {
                return Err(LoadError::ServiceKey { id: id.to_owned(), source: Box::new(source) });
            }
        };
        if let Some(key) = &key {
            check_not_consensus_key(home, id, key.public_key(), &consensus)?;
        }

        let take = |key| LockedKey::take(&settings.source, Sharing::Members, key);
        let key = key.map(take).transpose()?;
        let opened = KeySetup {
            key,
            pinned: settings.public_key.clone(),
            open: key_opener(settings, backends),
            chains: Arc::clone(&consensus),
        };
        let facts = ServiceKeyInfo {
            id: id.to_owned(),
            algorithm: settings.source.algorithm(),
            backend: settings.source.name(),
            callers: settings.callers.clone(),
        };
        keys.push(LoadedServiceKey { facts, opened, fault });
    }

    let identity =
        settings.tls.as_ref().map(|tls| ServiceIdentity::read(&tls.certificate, &tls.key));
    Ok(LoadedService { listen: settings.listen, identity: identity.transpose()?, keys })
}

/// Refuses a standalone home without watermarks, unless it was set up by hand for the service
/// alone. Nothing else would show which keys a previous signer had.
pub(super) fn check_is_new(home: &Home, noise_identity: &Path) -> Result<(), LoadError> {
    let is_unused = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| matches!(entry.file_name().to_str(), Some("lock" | "lost+found")))
    };
    let is_state_empty = fs::read_dir(home.state()).is_ok_and(|mut entries| entries.all(is_unused));
    let is_absent =
        |path: &Path| path.symlink_metadata().is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
    if is_state_empty && is_absent(&home.identity_json()) && is_absent(noise_identity) {
        return Ok(());
    }

    Err(LoadError::Refused(format!(
        "{} is missing from a home directory that was used before, so [service] cannot recognise \
         its consensus keys. Give the service a new home directory with an empty state/, and never \
         a consensus key",
        home.watermarks().display()
    )))
}

/// Returns the key of every watermark in the home, including those of unconfigured chains.
fn watermarked_keys(home: &Home) -> Result<Vec<(KeyId, ChainId)>, LoadError> {
    let directory = home.watermarks();
    let refused = |error: FileError| {
        LoadError::Refused(format!(
            "cannot read a watermark: {error}. [service] needs every watermark in the home directory \
             to make sure that it never serves a consensus key. If the file was put there \
             manually, move it elsewhere; if it is damaged, add its chain back to cosigner.toml \
             and run `cosigner state raise`. To start without the service, remove [service]"
        ))
    };
    let failed = |source| {
        let fault = Fault::Io { action: "look for", source };
        refused(FileError { path: directory.clone(), fault })
    };

    // An inaccessible directory must not be treated as missing.
    if !directory.try_exists().map_err(failed)? {
        return Ok(Vec::new());
    }

    let files = watermark::list(&directory).map_err(refused)?;
    let key = |file: Result<Stored, FileError>| {
        let stored = file.map_err(refused)?;
        Ok((stored.key, stored.chain))
    };
    files.into_iter().map(key).collect()
}

/// Fails the start if `key` is a consensus key. A key whose public half is not known yet is checked
/// when it is opened.
fn check_not_consensus_key(
    home: &Home,
    id: &str,
    key: &PublicKey,
    consensus: &ConsensusKeys,
) -> Result<(), ConfigError> {
    let refused = |reason| {
        let problem = format_args!(
            "service key {id:?} {reason}. Such a key is never served over gRPC. Remove this \
             [[service.key]], or give it a different key"
        );
        ConfigError::in_file(&home.cosigner_toml(), problem)
    };
    ServiceKey::new(key.clone(), consensus).map(|_receipt| ()).map_err(refused)
}

type OpenResult = Result<Box<dyn WholeKey>, OpenError>;

/// Opens each key on its own thread. A thread that misses the timeout continues in the background.
fn open_all(keys: &[ServiceKeySettings], backends: &Backends) -> Vec<OpenResult> {
    let started = Instant::now();
    let (sender, opened) = mpsc::channel();

    for (index, key) in keys.iter().enumerate() {
        let mut open = key_opener(key, backends);
        let sender = sender.clone();
        let name = format!("open-{}", key.id).chars().take(15).collect();
        // If the thread cannot be spawned, its key is treated as not having answered.
        let _ = std::thread::Builder::new().name(name).spawn(move || {
            let found = open();
            // Drop this before sending the result. Otherwise the process could exit and unload a
            // token's module while this thread is still releasing it.
            drop(open);
            sender.send((index, found))
        });
    }
    drop(sender);

    let mut found: BTreeMap<usize, OpenResult> = BTreeMap::new();
    while found.len() < keys.len() {
        let remaining = OPEN_TIMEOUT.saturating_sub(started.elapsed());
        let Ok((index, key)) = opened.recv_timeout(remaining) else { break };
        found.insert(index, key);
    }

    let absent = |key: &ServiceKeySettings| {
        let fault = KeyFault::NoAnswer { waited: started.elapsed() };
        Err(OpenError::Fault { backend: key.source.name(), fault })
    };
    keys.iter()
        .enumerate()
        .map(|(index, key)| found.remove(&index).unwrap_or_else(|| absent(key)))
        .collect()
}

/// Returns a closure that tries to open the key each time it is called.
fn key_opener(settings: &ServiceKeySettings, backends: &Backends) -> crate::load::OpenKeyFn {
    let ServiceKeySettings { source, public_key, .. } = settings.clone();
    let mut backends = backends.clone();
    Box::new(move || {
        let key = backends.open(&source, public_key.as_ref())?;
        // Once the key is used, this stops standalone signers on this machine from using its file.
        Ok(LockedKey::take_lazily(&source, Sharing::Members, key))
    })
}
