//! The checks that `config check` and `doctor` share. Each command only prints the results.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::{fmt, io};

use cosigner_daemon::DaemonError;
use cosigner_engine::signing::KeyFault;
use cosigner_home::config::{KeySource, Settings};
use cosigner_home::failure::{Exit, Failure};
use cosigner_home::{Loaded, LoadedKey, ServiceIdentity};

use crate::cli::common::values::now;
use crate::cli::run::supervisor;
use crate::types::ChainId;

pub(super) const REPLACE_CERTIFICATE: &str = "replace the tls_cert file and run `cosigner reload`";

/// What a key belongs to. Chain keys sort before service keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyOwner {
    Chain(ChainId),
    Service(String),
}

impl fmt::Display for KeyOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chain(chain) => write!(f, "chain {chain}"),
            Self::Service(id) => write!(f, "service key {id:?}"),
        }
    }
}

pub(super) struct UnusableKey {
    backend: &'static str,
    pub(super) fault: KeyFault,
}

impl UnusableKey {
    pub(super) fn failure(&self, owner: &KeyOwner) -> Failure {
        let Self { backend, fault } = self;
        let message =
            format!("{owner}: the key cannot be used: the key's backend {backend} {fault}");
        Failure::new(Exit::from_key_fault(fault), message)
    }
}

/// Every whole key, with its fault if it currently cannot sign.
pub(super) type KeyHealth = BTreeMap<KeyOwner, Option<UnusableKey>>;

pub(super) fn check_keys(loaded: &mut Loaded) -> KeyHealth {
    let mut health = BTreeMap::new();
    for (chain, opened) in &mut loaded.chains {
        if let LoadedKey::Whole { key, .. } = &mut opened.key
            && let KeySource::Whole(source) = &opened.settings.key
        {
            let fault =
                key.health().err().map(|fault| UnusableKey { backend: source.name(), fault });
            health.insert(KeyOwner::Chain(chain.clone()), fault);
        }
    }

    for key in loaded.service.iter_mut().flat_map(|service| &mut service.keys) {
        let fault = match (&mut key.opened.key, &key.fault) {
            (Some(opened), _) => opened.health().err(),
            (None, fault) => fault.clone(),
        };
        let fault = fault.map(|fault| UnusableKey { backend: key.facts.backend, fault });
        health.insert(KeyOwner::Service(key.facts.id.clone()), fault);
    }

    health
}

/// Whether the cosigner could listen on an address. Each text names the setting and the address.
pub(super) enum Port {
    Free(String),
    /// The cosigner waits until the address is assigned to this machine.
    Unassigned(String),
    Unusable(DaemonError),
}

pub(super) fn check_ports(loaded: &Loaded) -> Vec<Port> {
    let listeners = [
        loaded.settings.node.as_ref().map(|node| ("[node] listen", node.listen)),
        loaded.settings.ops_listen.map(|address| ("[ops] listen", address)),
        loaded.service.as_ref().map(|service| ("[service] listen", service.listen)),
    ];
    listeners.into_iter().flatten().map(check_port).collect()
}

fn check_port((setting, address): (&'static str, SocketAddr)) -> Port {
    match TcpListener::bind(address) {
        Ok(_closed_at_once) => Port::Free(format!("{setting} = \"{address}\" is free")),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Port::Unassigned(format!(
            "{setting} = \"{address}\": {} is not an address of this machine (yet)",
            address.ip()
        )),
        Err(_) if setting == "[ops] listen" && supervisor::is_listening_at(address) => {
            Port::Free(format!("{setting} = \"{address}\" is reserved for this cosigner"))
        }
        Err(source) => Port::Unusable(DaemonError::Listen { what: setting, address, source }),
    }
}

/// Returns a warning if the certificate of `[service]` has expired or will expire soon.
pub(super) fn service_expiry(settings: &Settings) -> Option<String> {
    let tls = settings.service.as_ref()?.tls.as_ref()?;
    ServiceIdentity::read(&tls.certificate, &tls.key).ok()?.expiry_warning(now())
}
