//! Compares the typed ID of a new chain with the IDs that its RPCs, its relays and its shard name.
//!
//! Only a definite mismatch is refused, because a key may be staged before its chain starts.

use std::path::Path;
use std::time::Duration;

use cosigner_engine::chain::{RpcUrl, RpcUrls};
use cosigner_home::Home;
use cosigner_home::config::Overrides;
use cosigner_home::identities::read_noise_identity;
use cosigner_home::settings::AddedChain;
use cosigner_net::node::{Address, ProbeResult, probe};
use cosigner_net::rpc::{RpcClient, block_on};
use futures_util::future::{join, join_all};

use crate::cli::{Failure, warn};
use crate::privval::noise::Identity;
use crate::types::ChainId;

/// Short, because `split-key` may run on an offline machine.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// The chain that one source names, or why it names none.
struct Answer<'c> {
    typed: &'c ChainId,
    source: String,
    named: Result<String, String>,
}

/// Asks all RPCs and relays at once. A relay answers only the identity in `home`. Chains that
/// `home` already has are skipped, so that a command can be repeated.
pub(in crate::cli) fn check(home: Option<&Home>, chains: &[AddedChain]) -> Result<(), Failure> {
    let settings = home.map(|home| home.settings(&Overrides::default())).transpose()?;
    let identity = home.zip(settings.as_ref()).and_then(|(home, settings)| {
        read_noise_identity(&settings.noise_identity, home.root()).ok()
    });
    let known = || settings.iter().flat_map(|settings| &settings.chains);
    let new = || chains.iter().filter(|chain| known().all(|known| known.id != chain.id));

    let rpcs = new().flat_map(|chain| {
        chain.rpc.iter().flat_map(RpcUrls::iter).map(|url| ask_rpc(&chain.id, url))
    });
    let identity = identity.as_ref();
    let relays = new().filter(|_| home.is_some()).flat_map(|chain| {
        let possible = chain.nodes.iter().filter(|node| matches!(node, Address::Noise { .. }));
        possible.map(move |address| ask_relay(chain, address, identity))
    });

    let (rpcs, relays) = block_on(join(join_all(rpcs), join_all(relays)))
        .map_err(|error| Failure::failed(format!("cannot verify the chain ID: {error}")))?;
    judge(rpcs.into_iter().chain(relays))
}

/// Compares the chain ID with the name of a Horcrux shard, unless the file was given another name.
pub(in crate::cli) fn check_shard_name(typed: &ChainId, shard: &Path) -> Result<(), Failure> {
    // Exported shards are often numbered by their member IDs.
    let is_number = |name: &&str| {
        name.trim_start_matches("cosigner").trim_start_matches(['_', '-']).parse::<u8>().is_ok()
    };
    let named = shard_chain(shard).filter(|name| !is_number(name));
    let answer = named.map(|named| Answer {
        typed,
        source: format!("the shard {}", shard.display()),
        named: Ok(named.to_owned()),
    });
    judge(answer.into_iter())
}

/// The `CHAIN` of a file named `CHAIN_shard.json`.
pub(in crate::cli) fn shard_chain(file: &Path) -> Option<&str> {
    file.file_name()?.to_str()?.strip_suffix("_shard.json")
}

async fn ask_rpc<'c>(typed: &'c ChainId, url: &RpcUrl) -> Answer<'c> {
    let ask = async {
        let client = RpcClient::new(&url.clone().into(), Duration::ZERO)?;
        client.status().await.map(|status| status.chain).map_err(|error| error.to_string())
    };
    let named = tokio::time::timeout(RPC_TIMEOUT, ask).await;
    let named = named.unwrap_or_else(|_| Err("it did not answer in time".to_owned()));
    Answer { typed, source: format!("the RPC at {url}"), named }
}

async fn ask_relay<'c>(
    chain: &'c AddedChain,
    address: &Address,
    identity: Option<&Identity>,
) -> Answer<'c> {
    // The address may be that of a node. While a key is staged, the node has its old signer and
    // ignores a probe. Otherwise it may be waiting for a signer, and would accept the probe as one.
    let named = if chain.is_staged {
        match probe(address, identity).await {
            ProbeResult::Relay(Some(relay)) => Ok(relay.chain),
            ProbeResult::Relay(None) => Err("it is too old to name its chain".to_owned()),
            ProbeResult::Node | ProbeResult::Listening => Err("no relay answers".to_owned()),
            ProbeResult::Failed { reason, .. } => Err(reason),
        }
    } else {
        Err("only the relay of a staged key is asked".to_owned())
    };
    Answer { typed: &chain.id, source: format!("the relay at {address}"), named }
}

fn judge<'c>(answers: impl Iterator<Item = Answer<'c>>) -> Result<(), Failure> {
    let mut mismatches = Vec::new();
    for Answer { typed, source, named } in answers {
        match named {
            Ok(named) if named == typed.as_str() => {}
            Ok(named) => mismatches.push(format!("{source} is for chain {named:?}, not {typed}")),
            Err(reason) => {
                warn(&[format!("could not compare the chain ID {typed} with {source}: {reason}")]);
            }
        }
    }

    if mismatches.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{}. Nothing was changed. Correct the chain ID or the address, or pass --skip-chain-check \
         if the chain will start under this ID",
        mismatches.join("; ")
    )))
}
