//! Checks whether the whole keys of a stopped cosigner could sign.

use std::collections::BTreeMap;
use std::fmt;

use cosigner_core::types::ChainId;
use cosigner_engine::signing::KeyFault;

use crate::config::KeySource;
use crate::failure::{Exit, Failure};
use crate::load::{Loaded, LoadedKey};

/// What a key belongs to. Chain keys sort before service keys.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyOwner {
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

pub struct UnusableKey {
    backend: &'static str,
    pub fault: KeyFault,
}

impl UnusableKey {
    pub fn failure(&self, owner: &KeyOwner) -> Failure {
        let Self { backend, fault } = self;
        let message =
            format!("{owner}: the key cannot be used: the key's backend {backend} {fault}");
        Failure::new(Exit::from_key_fault(fault), message)
    }
}

/// Every whole key, with its fault if it currently cannot sign.
pub type KeyHealth = BTreeMap<KeyOwner, Option<UnusableKey>>;

pub fn check_keys(loaded: &mut Loaded) -> KeyHealth {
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
