//! Interprets the statuses of the cosigners.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_monitor::{ChainStatus, Code, KeyStateCode, Status, Stop};

use super::Result;
use crate::types::{Algorithm, ChainId, PublicKey};

/// What one cosigner says about the chain.
pub(super) struct Cosigner {
    pub(super) host: String,
    status: Status,
    chain: ChainStatus,
}

impl Cosigner {
    pub(super) fn parse(host: &str, json: &str, id: &ChainId) -> Result<Self> {
        let status: Status = serde_json::from_str(json)
            .map_err(|error| format!("{host}: its status is unreadable: {error}"))?;
        let chain = status.chain(id.as_str()).cloned();
        let chain = chain.ok_or_else(|| format!("{host}: chain {id} is unknown there"))?;
        Ok(Self { host: host.to_owned(), status, chain })
    }

    /// `begin` would lift any other stop too, which is not this command's decision.
    pub(super) fn check_staged_or_active(&self) -> Result<()> {
        let ChainStatus { id, ceiling, stopped, .. } = &self.chain;
        let is_usable = self.is_staged() || (self.is_active() && ceiling.is_none());
        if is_usable && matches!(stopped, None | Some(Stop::Staged)) {
            return Ok(());
        }
        Err(format!(
            "{}: chain {id} is paused, suspended or handed over. See `cosigner status` there",
            self.host
        ))
    }

    fn is_staged(&self) -> bool {
        self.chain.key_state == Some(KeyStateCode::Staged)
    }

    fn is_active(&self) -> bool {
        self.chain.key_state == Some(KeyStateCode::Active)
    }

    fn cluster_size(&self) -> usize {
        self.status.members.len().max(1)
    }

    /// The nodes and relays that the running process will dial.
    pub(super) fn dialled(&self) -> &[String] {
        self.chain.nodes.as_deref().unwrap_or_default()
    }

    fn key(&self) -> Option<PublicKey> {
        let bytes = STANDARD.decode(&self.chain.public_key).ok()?;
        let keys = Algorithm::ALL.map(|algorithm| PublicKey::new(algorithm, bytes.as_slice()));
        keys.into_iter().flatten().find(|key| address(key) == self.chain.address)
    }
}

/// The validator's address, as nodes and key files show it.
pub(super) fn address(key: &PublicKey) -> String {
    hex::encode_upper(key.address())
}

pub(super) struct Cluster(pub(super) Vec<Cosigner>);

impl Cluster {
    /// Returns the validator's key, if these are all cosigners of one cluster.
    pub(super) fn key(&self) -> Result<PublicKey> {
        let ids: BTreeSet<u16> = self.0.iter().map(|cosigner| cosigner.status.node_id).collect();
        let key = self.0.first().and_then(Cosigner::key).filter(|key| {
            let is_member = |cosigner: &Cosigner| {
                cosigner.cluster_size() == ids.len() && cosigner.key().as_ref() == Some(key)
            };
            ids.len() == self.0.len() && self.0.iter().all(is_member)
        });
        key.ok_or_else(|| "pass --cosigner once for every cosigner of one cluster".into())
    }

    pub(super) fn is_staged(&self) -> bool {
        self.0.iter().all(Cosigner::is_staged)
    }

    /// Whether enough cosigners have activated the key to sign with it.
    pub(super) fn is_active(&self) -> bool {
        let active = self.0.iter().filter(|cosigner| cosigner.is_active()).count();
        self.0.first().is_some_and(|first| active >= first.chain.threshold.into())
    }

    pub(super) fn check_ready(&self) -> Result<()> {
        let is_ready = |cosigner: &&Cosigner| {
            // Another chain's node may be offline.
            cosigner.status.not_ready.iter().all(|code| *code == Code::NoValidator)
                && cosigner.chain.able.len() == cosigner.cluster_size()
        };
        self.0.iter().find(|cosigner| !is_ready(cosigner)).map_or(
            Ok(()),
            |Cosigner { host, .. }| {
                Err(format!("the cosigners are not ready to sign. See `cosigner status` on {host}"))
            },
        )
    }
}
