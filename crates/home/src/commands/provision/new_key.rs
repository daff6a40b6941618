//! A key that is about to be written to home directories.

use std::collections::BTreeMap;

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, ClusterKey, MemberId, PublicKey, Threshold};
use cosigner_core::watermark::{Record, peek};
use cosigner_engine::custody::SigningHistory;
use cosigner_net::node::Address as ValidatorAddress;

use super::FirstWatermark;
use crate::config::{ChainSettings, NewChain, Overrides};
use crate::directory::Home;

/// A chain's public key with its initial settings and watermark.
#[derive(Clone)]
pub struct NewKey {
    settings: NewChain,
    public_key: PublicKey,
    record: Record,
}

/// A key's entry in the member list, and each member's share. A whole key has no shares.
pub struct DealtKey {
    pub(crate) listed: ClusterKey,
    pub(crate) shares: BTreeMap<MemberId, KeyShare>,
}

impl NewKey {
    pub fn new(settings: NewChain, public_key: PublicKey, first: FirstWatermark) -> Self {
        Self { settings, public_key, record: first.0 }
    }

    pub const fn chain(&self) -> &ChainId {
        &self.settings.chain
    }

    pub const fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// The initial watermark of every home directory.
    pub const fn record(&self) -> &Record {
        &self.record
    }

    pub fn validators(&self) -> &[ValidatorAddress] {
        &self.settings.validators
    }

    /// The chain's settings for the `cosigner.toml` of a cosigner in a cluster.
    pub fn settings(&self) -> NewChain {
        self.settings.clone()
    }

    pub fn as_whole(&self) -> DealtKey {
        DealtKey { listed: self.listed(), shares: BTreeMap::new() }
    }

    /// Whether an earlier run has already set this home directory up for the key, with a watermark
    /// that covers the state that this run was given.
    pub fn is_served_by(&self, home: &Home, threshold: Option<Threshold>) -> bool {
        let chain = self.chain();
        let Ok(settings) = home.settings(&Overrides::default()) else { return false };
        let has_node = |address: &ValidatorAddress| {
            settings.validators.iter().any(|node| node.chain == *chain && node.address == *address)
        };
        let is_listed =
            |key: &ClusterKey| key.public_key == self.public_key && key.threshold == threshold;
        let has_key = |served: &ChainSettings| match &served.public_key {
            Some(key) if settings.node.is_none() => *key == self.public_key,
            _ => home.cluster().is_ok_and(|list| list.keys().get(chain).is_some_and(is_listed)),
        };
        let is_same = |served: &ChainSettings| {
            served.id == *chain
                && has_key(served)
                && (self.settings.rpc.is_none() || served.rpc == self.settings.rpc)
        };

        let history = SigningHistory::from_record(&self.record);
        settings.chains.iter().any(is_same)
            && self.validators().iter().all(has_node)
            && peek(&home.watermarks(), chain, &self.public_key.id())
                .is_ok_and(|stored| history.is_repeated_by(&stored.record))
    }

    /// The key's entry in the member list, as a whole key.
    pub(crate) fn listed(&self) -> ClusterKey {
        ClusterKey {
            chain: self.chain().clone(),
            public_key: self.public_key.clone(),
            threshold: None,
            generation: 1,
            verifying_shares: BTreeMap::new(),
        }
    }
}
