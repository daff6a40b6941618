//! Asks a Cosmos SDK chain for a validator's [`Standing`], through `/abci_query`: whether it is
//! bonded, jailed or tombstoned, and how many blocks it has missed.
//!
//! The slashing module has queries for this. The staking module cannot be queried by consensus key,
//! except by listing every validator, so its index is read from its store.

mod messages;
#[cfg(test)]
mod tests;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bech32::{Bech32, Hrp};
use cosigner_core::types::{ChainId, PublicKey};
use cosigner_engine::chain::{NodeStatus, RpcError, RpcUrls};
use cosigner_engine::standing::{Allowance, SigningRecord, StakingRecord, Standing};
use prost::Message as _;
use serde_json::Value;
use tokio::time::Instant;

use super::answers::{self, Answer, number};
use super::client::RpcClient;
use super::route::{self, Call};
use messages::{PageRequest, SigningInfoRequest, SigningInfosRequest};

const PARAMS: &str = "/cosmos.slashing.v1beta1.Query/Params";
const SIGNING_INFO: &str = "/cosmos.slashing.v1beta1.Query/SigningInfo";
const SIGNING_INFOS: &str = "/cosmos.slashing.v1beta1.Query/SigningInfos";

/// The SDK names one of these in every error of a slashing query.
const SDK_CODESPACES: [&str; 3] = ["sdk", "slashing", "undefined"];

/// A module's store. Its keys consist of one byte for the kind of entry, and an address.
#[derive(Clone, Copy)]
struct Store {
    path: &'static str,
    /// Whether the address is preceded by its length.
    has_length: bool,
}

const SLASHING_STORE: Store = Store { path: "/store/slashing/key", has_length: true };
/// The SDK's staking module, and Initia's replacement for it.
const STAKING_STORES: [Store; 2] = [
    Store { path: "/store/staking/key", has_length: true },
    Store { path: "/store/mstaking/key", has_length: false },
];

// The kind of entry in the slashing store.
const SIGNING_INFO_BY_CONSENSUS_ADDRESS: u8 = 0x01;

// The kinds of entry in a staking store.
const VALIDATOR_BY_OPERATOR: u8 = 0x21;
const OPERATOR_BY_CONSENSUS_ADDRESS: u8 = 0x22;
/// SDK v0.55 keeps this entry for an old key while evidence against it could still arrive.
const ROTATION_BY_CONSENSUS_ADDRESS: u8 = 0x93;

// The SDK's error codes.
const UNKNOWN_REQUEST: i64 = 6;
const KEY_NOT_FOUND: i64 = 22;

/// How many signing records are read to learn the chain's bech32 prefix. One is not enough, because
/// old records may lack their address.
const SAMPLED_RECORDS: u64 = 20;

/// How long `ChainRules` are cached. Governance can change the number of blocks that a validator
/// may miss.
const MAX_RULES_AGE: Duration = Duration::from_secs(300);

/// How far an answer may be behind its node's newest block.
const MAX_LAG_BLOCKS: i64 = 10;

/// Why there is no standing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StandingError {
    /// A node of the chain responds, but its answers to the queries are missing or unusable.
    #[error(transparent)]
    Unreadable(#[from] RpcError),
    /// No node shows a recent block. The chain has halted, or the chain check reports the RPC.
    #[error(transparent)]
    NoNode(RpcError),
    #[error("the node shows no slashing module")]
    NoModule,
}

/// Reads the standing of one validator. It shares no connection, backoff or choice of URL with the
/// chain check, which can hold back a vote.
pub struct StandingReader {
    client: RpcClient,
    chain: ChainId,
    address: [u8; 20],
    rules: Option<ChainRules>,
}

/// What rarely changes, and is therefore cached.
#[derive(Clone, Copy)]
struct ChainRules {
    allowance: Allowance,
    /// The prefix of consensus addresses. The setting `bech32_prefix` may be unset or wrong, and
    /// some chains do not derive this prefix from that of their accounts.
    prefix: Option<Hrp>,
    read_at: Instant,
}

struct QueryResult {
    code: i64,
    is_sdk_error: bool,
    value: Vec<u8>,
    height: i64,
}

impl StandingReader {
    pub fn new(urls: &RpcUrls, chain: &ChainId, key: &PublicKey) -> Result<Self, String> {
        Ok(Self::with_client(RpcClient::new(urls, Duration::ZERO)?, chain, key))
    }

    pub fn with_client(client: RpcClient, chain: &ChainId, key: &PublicKey) -> Self {
        Self { client, chain: chain.clone(), address: key.address(), rules: None }
    }

    /// Tries the URLs in order, and takes all answers from one of them.
    pub async fn read(&mut self) -> Result<Standing, StandingError> {
        let mut errors = Vec::new();
        let cached = self.rules.take().filter(|rules| rules.read_at.elapsed() < MAX_RULES_AGE);
        for node in self.client.split() {
            match self.read_from(&node, cached).await {
                Ok((standing, rules)) => {
                    self.rules = Some(rules);
                    return Ok(standing);
                }
                Err(error) => errors.push(error),
            }
        }

        // A node that is offline may be the only one that offers the queries.
        let error = errors.into_iter().min_by_key(|error| match error {
            StandingError::Unreadable(_) => 0,
            StandingError::NoNode(_) => 1,
            StandingError::NoModule => 2,
        });
        Err(error.unwrap_or(StandingError::NoModule))
    }

    async fn read_from(
        &self,
        node: &RpcClient,
        cached: Option<ChainRules>,
    ) -> Result<(Standing, ChainRules), StandingError> {
        let status = self.status_of(node).await.map_err(StandingError::NoNode)?;
        let rules = match cached {
            Some(rules) => rules,
            None => read_rules(node).await?,
        };

        // A double sign jails and tombstones in one block. With the slashing module asked last, a
        // tombstoned validator cannot appear to be merely jailed.
        let mut queries = Queries { node, height: status.latest.saturating_sub(MAX_LAG_BLOCKS) };
        let staking = queries.staking_record(&self.address).await?;
        let signing = queries.signing_record(rules.prefix, &self.address).await?;

        let now = SystemTime::now();
        let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        let standing = Standing::new(queries.height, seconds, rules.allowance, signing, staking);

        // Only a tombstone stays true, however old the node's state is.
        let is_stale = status.is_catching_up || status.stuck_for(now).is_some();
        if is_stale && !standing.is_tombstoned() {
            let reason = format!("the node is behind, at height {}", status.latest);
            return Err(StandingError::NoNode(RpcError::Failed(reason)));
        }
        Ok((standing, rules))
    }

    async fn status_of(&self, node: &RpcClient) -> Result<NodeStatus, RpcError> {
        let status = node.status().await?;
        if status.chain != self.chain.as_str() {
            return Err(answers::wrong_chain_error(&status.chain));
        }
        if status.latest == 0 {
            return Err(RpcError::Failed("the node has no block yet".to_owned()));
        }
        Ok(status)
    }
}

async fn read_rules(node: &RpcClient) -> Result<ChainRules, StandingError> {
    // An application that is not built on the SDK answers with an empty value or its own error.
    let params = query(node, PARAMS, &[]).await?;
    if params.code == UNKNOWN_REQUEST || (params.value.is_empty() && !params.is_sdk_error) {
        return Err(StandingError::NoModule);
    }
    let allowance = params.read(messages::allowance)?;

    let request = SigningInfosRequest { pagination: Some(PageRequest { limit: SAMPLED_RECORDS }) };
    let records = query(node, SIGNING_INFOS, &request.encode_to_vec()).await?;
    Ok(ChainRules { allowance, prefix: messages::prefix(&records.value), read_at: Instant::now() })
}

/// A series of queries, none of which may be answered from an older state than the previous one. A
/// load balancer could otherwise mix the states of several nodes.
struct Queries<'n> {
    node: &'n RpcClient,
    height: i64,
}

impl Queries<'_> {
    async fn staking_record(&mut self, address: &[u8]) -> Result<StakingRecord, RpcError> {
        for store in STAKING_STORES {
            match self.staking_record_in(store, address).await {
                Err(RpcError::Unsupported(_)) => {}
                record => return record,
            }
        }
        Ok(StakingRecord::Unavailable)
    }

    async fn staking_record_in(
        &mut self,
        store: Store,
        address: &[u8],
    ) -> Result<StakingRecord, RpcError> {
        let operator = self.entry(store, OPERATOR_BY_CONSENSUS_ADDRESS, address).await?;
        if !operator.is_empty() {
            let validator = self.entry(store, VALIDATOR_BY_OPERATOR, &operator).await?;
            // A fork may store its validators in another form.
            return Ok(messages::staking_record(&validator).unwrap_or(StakingRecord::Unavailable));
        }

        let rotation = self.entry(store, ROTATION_BY_CONSENSUS_ADDRESS, address).await?;
        let is_rotated = messages::is_rotated_away(&rotation);
        Ok(if is_rotated { StakingRecord::RotatedAway } else { StakingRecord::Missing })
    }

    /// An entry that does not exist is empty.
    async fn entry(&mut self, store: Store, kind: u8, address: &[u8]) -> Result<Vec<u8>, RpcError> {
        let length = u8::try_from(address.len()).map_err(|_| malformed_error())?;
        let head: &[u8] = if store.has_length { &[kind, length] } else { &[kind] };

        let result = query(self.node, store.path, &[head, address].concat()).await?;
        if result.code != 0 {
            let reason = format!("the query {} failed with code {}", store.path, result.code);
            return Err(RpcError::Unsupported(reason));
        }
        self.advance(result.height)?;
        Ok(result.value)
    }

    async fn signing_record(
        &mut self,
        prefix: Option<Hrp>,
        address: &[u8],
    ) -> Result<Option<SigningRecord>, RpcError> {
        let Some(prefix) = prefix else { return self.stored_signing_record(address).await };
        let cons_address =
            bech32::encode::<Bech32>(prefix, address).map_err(|_| malformed_error())?;
        let request = SigningInfoRequest { cons_address };
        let result = query(self.node, SIGNING_INFO, &request.encode_to_vec()).await?;

        let record = match result.code {
            0 => Some(result.read(|value| messages::signing_record(value, address))?),
            KEY_NOT_FOUND => None,
            // A chain that has changed its prefix rejects the one in its older records.
            _ => return self.stored_signing_record(address).await,
        };
        self.advance(result.height)?;
        Ok(record)
    }

    /// Needs no prefix, but depends on the layout of the store, which a fork may have changed.
    async fn stored_signing_record(
        &mut self,
        address: &[u8],
    ) -> Result<Option<SigningRecord>, RpcError> {
        let value = self.entry(SLASHING_STORE, SIGNING_INFO_BY_CONSENSUS_ADDRESS, address).await?;
        if value.is_empty() {
            return Ok(None);
        }
        messages::stored_signing_record(&value, address).map(Some).ok_or_else(malformed_error)
    }

    fn advance(&mut self, height: i64) -> Result<(), RpcError> {
        if height < self.height {
            return Err(RpcError::Lagging);
        }
        self.height = height;
        Ok(())
    }
}

impl QueryResult {
    fn read<T>(&self, decode: impl FnOnce(&[u8]) -> Option<T>) -> Result<T, RpcError> {
        match self.code {
            0 => decode(&self.value).ok_or_else(malformed_error),
            code => Err(RpcError::Failed(format!("the query failed with code {code}"))),
        }
    }
}

async fn query(node: &RpcClient, path: &str, data: &[u8]) -> Result<QueryResult, RpcError> {
    // Sei rejects an empty hex string, but accepts an empty quoted one.
    let data =
        if data.is_empty() { "%22%22".to_owned() } else { format!("0x{}", hex::encode(data)) };
    let parameters = vec![format!("path=%22{path}%22"), format!("data={data}")];
    let call = Call { route: &route::ABCI_QUERY, parameters, address: "", is_cacheable: false };

    let read = |Answer { result, .. }| {
        let response = result.get("response").filter(|response| response.is_object());
        let response = response.ok_or_else(malformed_error)?;
        let text = |field: &str| response.get(field).and_then(Value::as_str).unwrap_or_default();
        // Some nodes omit the fields that are 0.
        Ok(QueryResult {
            code: number(response, "/code").unwrap_or(0),
            is_sdk_error: SDK_CODESPACES.contains(&text("codespace")),
            value: STANDARD.decode(text("value")).map_err(|_| malformed_error())?,
            height: number(response, "/height").unwrap_or(0),
        })
    };
    node.call_once(&call, &read).await
}

fn malformed_error() -> RpcError {
    RpcError::Invalid("the answer to a query is malformed".to_owned())
}
