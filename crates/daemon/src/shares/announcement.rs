//! Gives all cosigners the settings of a chain whose key is about to be generated.
//!
//! The leader announces the settings before the DKG, so that a cosigner that cannot apply them stops
//! the command before a key exists. Each cosigner keeps them in memory, and writes them when it adds
//! the chain to its `cosigner.toml`. An announcement never changes a chain that the file already has.

use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::call::CallError;
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::peer_call;
use cosigner_home::Home;
use cosigner_home::addition::settings_with_chain;
use cosigner_home::config::{ChainSettings, NewChain, Overrides, Settings};
use cosigner_home::identities::read_noise_identity;
use cosigner_net::node::Address;
use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};

use super::maker::HomeShareStore;
use crate::control::GenerateKey;
use crate::runtime::peer_calls::PeerCaller;

/// Announces the settings in an operator's request. The reply is `false` if the receiver already
/// has the chain with other settings.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AnnounceKey(pub(super) GenerateKey);
peer_call!(AnnounceKey: "announce_key" => bool, Duration::from_secs(5));

const DIFFERENT_SETTINGS: &str = "already has the chain with another prefix, node or RPC. To change \
    them, edit its cosigner.toml and run `cosigner reload`";

impl AnnounceKey {
    fn settings(&self) -> Result<NewChain, CallError> {
        let GenerateKey { chain, rpc, bech32_prefix, validators, .. } = &self.0;
        let prefix = bech32_prefix.as_deref().map(str::parse).transpose();
        let validators: Result<Vec<Address>, _> =
            validators.iter().map(|text| text.parse()).collect();

        Ok(NewChain {
            prefix: prefix.map_err(CallError::rejected)?,
            validators: validators.map_err(CallError::rejected)?,
            rpc: rpc.clone(),
            ..NewChain::split(chain)
        })
    }

    pub(crate) async fn answer(self, share_store: &HomeShareStore) -> Result<bool, CallError> {
        let wanted = self.settings()?;
        let checked = wanted.clone();
        let is_accepted = share_store.blocking(move |home, _| check(&home.home, &checked)).await?;
        share_store.expect_chain(wanted);
        Ok(is_accepted)
    }

    /// Announces the settings to all cosigners. Returns those that may lack them, with the reason.
    pub(super) async fn send(
        &self,
        share_store: &HomeShareStore,
        peers: &PeerCaller,
    ) -> Vec<(MemberId, String)> {
        let rpc = self.0.rpc.as_ref().map(RpcUrls::for_peers);
        let public = Self(GenerateKey { rpc, ..self.0.clone() });
        let mut replies: Vec<_> = peers.ask_each(peers.others(), &public).collect().await;
        replies.push((peers.me, self.clone().answer(share_store).await));
        replies.sort_by_key(|(member, _)| *member);

        // A request without options is announced only to replace an earlier announcement.
        let GenerateKey { chain, rpc, bech32_prefix, validators, .. } = &self.0;
        if rpc.is_none() && bech32_prefix.is_none() && validators.is_empty() {
            return Vec::new();
        }

        let is_repeated = share_store.serves(chain);
        let problem = |(member, reply): (MemberId, Result<bool, CallError>)| match reply {
            Ok(true) => None,
            Ok(false) => Some((member, DIFFERENT_SETTINGS.to_owned())),
            // The key already exists, so the command succeeds even if a peer does not answer.
            Err(_) if is_repeated && member != peers.me => None,
            Err(CallError::Failed(reason) | CallError::Rejected(reason)) => {
                Some((member, format!("cannot use the chain's options: {reason}")))
            }
            Err(error) => Some((member, error.to_string())),
        };
        replies.into_iter().filter_map(problem).collect()
    }
}

/// Whether `cosigner.toml` has the wanted settings, or does not have the chain yet. Fails if the
/// cosigner could not start with them.
fn check(home: &Home, wanted: &NewChain) -> Result<bool, CallError> {
    let current = home.settings_text()?;
    let settings = home.settings_in(&current, &Overrides::default())?;
    if settings_with_chain(home, &current, &wanted.chain, &wanted.render(), None)?.is_none() {
        return Ok(has_settings(home, &settings, wanted));
    }

    if wanted.validators.iter().any(|address| matches!(address, Address::Noise { .. })) {
        read_noise_identity(&settings.noise_identity, home.root()).map_err(CallError::failed)?;
    }
    Ok(true)
}

/// Whether a chain has these URLs, as far as they are shared. Each operator sets the others.
fn has_rpc(chain: &ChainSettings, wanted: &RpcUrls) -> bool {
    let shared = wanted.for_peers();
    let has_own_instead = chain.rpc.is_some() && shared == RpcUrls::placeholder();
    has_own_instead || chain.rpc_for_peers() == Some(shared)
}

fn has_settings(home: &Home, settings: &Settings, wanted: &NewChain) -> bool {
    let has_node = |address: &Address| {
        let address = address.clone().within(home.root());
        settings.validators.iter().any(|node| node.chain == wanted.chain && node.address == address)
    };

    settings.chains.iter().any(|chain| {
        chain.id == wanted.chain
            && wanted.prefix.as_ref().is_none_or(|prefix| *prefix == chain.bech32_prefix)
            && wanted.rpc.as_ref().is_none_or(|urls| has_rpc(chain, urls))
    }) && wanted.validators.iter().all(has_node)
}
