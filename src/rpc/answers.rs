//! Parses the results of CometBFT's RPC calls. All functions are pure.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chrono::DateTime;
use serde_json::Value;

use super::client::{Answer, RpcError};
use crate::history::InBlock;
use crate::privval::{BlockId, Fields, Hash, Vote, VoteKind};
use crate::types::{Height, Hrs, Round, Step, Timestamp, printable};

/// The values of `block_id_flag` for a nil precommit. Berachain's aggregated commits use 6 and 7
/// for nil, and 4 and 5 for the block.
const NIL_FLAGS: [i64; 3] = [3, 6, 7];

/// The `evidence_hash` of a block without evidence: the SHA-256 hash of the empty string.
const NO_EVIDENCE: &str = "E3B0C44298FC1C149AFBF4C8996FB92427AE41E4649B934CA495991B7852B855";

/// `/consensus_state` shows this many hex digits of an address.
const FINGERPRINT_DIGITS: usize = 12;

const MAX_CHAIN_ID_BYTES: usize = 200;

/// If a node's newest block is older than this, the node is stuck or its chain has halted.
const MAX_BLOCK_AGE: Duration = Duration::from_secs(120);

/// The result of `/status`.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub chain: String,
    /// The first and the last block that the node has.
    pub earliest: i64,
    pub latest: i64,
    pub latest_time: Option<SystemTime>,
    /// A node reports this only during its initial sync.
    pub is_catching_up: bool,
    /// The server's clock, from the HTTP `Date` header.
    pub date: Option<SystemTime>,
}

impl NodeStatus {
    /// The age of the newest block, if it is too old for a chain that is making blocks.
    pub fn stuck_for(&self, now: SystemTime) -> Option<Duration> {
        now.duration_since(self.latest_time?).ok().filter(|age| *age > MAX_BLOCK_AGE)
    }
}

/// A vote as a node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnverifiedVote {
    pub fields: Fields,
    pub signature: Vec<u8>,
}

/// What the result of `/commit` says about one validator.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Until the next block exists, a node returns the precommits that it has seen itself, which
    /// are not canonical.
    pub is_canonical: bool,
    pub round: Option<Round>,
    /// `None` if the validator is absent, or not in the set.
    pub in_block: Option<InBlock>,
    /// Also `None` if the commit has no individual signature from this validator.
    pub vote: Option<UnverifiedVote>,
    pub(super) validators_hash: String,
    /// Whether the block of this height carries evidence against any validator.
    pub has_evidence: bool,
}

pub(super) fn status(Answer { result, date }: Answer) -> Result<NodeStatus, RpcError> {
    let time = DateTime::parse_from_rfc3339(text(&result, "/sync_info/latest_block_time"));
    Ok(NodeStatus {
        latest: number(&result, "/sync_info/latest_block_height")?.max(0),
        chain: printable(text(&result, "/node_info/network"), MAX_CHAIN_ID_BYTES),
        earliest: number(&result, "/sync_info/earliest_block_height").unwrap_or(1),
        latest_time: time.ok().map(SystemTime::from),
        is_catching_up: result.pointer("/sync_info/catching_up") == Some(&Value::Bool(true)),
        date,
    })
}

/// Refuses a commit that names another chain.
pub(super) fn check_chain(result: &Value, chain: &str) -> Result<(), RpcError> {
    match text(result, "/signed_header/header/chain_id") {
        named if named.is_empty() || named == chain => Ok(()),
        other => Err(wrong_chain_error(&printable(other, MAX_CHAIN_ID_BYTES))),
    }
}

pub(super) fn wrong_chain_error(name: &str) -> RpcError {
    RpcError::Failed(format!("the node is on a different chain ({name})"))
}

pub(super) fn commit(result: &Value, address: &str) -> Result<Commit, RpcError> {
    // An absent precommit has no address.
    let signatures = list(result, "/signed_header/commit/signatures")?;
    let own =
        signatures.iter().find(|precommit| has_address(precommit, "/validator_address", address));
    let in_block = match own.map(|own| number(own, "/block_id_flag")).transpose()? {
        Some(flag) if NIL_FLAGS.contains(&flag) => Some(InBlock::Nil),
        Some(flag) if flag > 1 => Some(InBlock::Commit),
        _ => None,
    };

    let commit = result.pointer("/signed_header/commit").unwrap_or(&Value::Null);
    let block = if in_block == Some(InBlock::Commit) { commit.get("block_id") } else { None };
    let evidence_hash = text(result, "/signed_header/header/evidence_hash");

    Ok(Commit {
        is_canonical: result.get("canonical") == Some(&Value::Bool(true)),
        round: round(commit),
        in_block,
        vote: own.and_then(|own| vote(VoteKind::Precommit, commit, block, own)),
        validators_hash: text(result, "/signed_header/header/validators_hash").to_owned(),
        has_evidence: !evidence_hash.is_empty() && !evidence_hash.eq_ignore_ascii_case(NO_EVIDENCE),
    })
}

/// The pairs of conflicting votes of a validator in the result of `/block`.
pub(super) fn duplicate_votes(result: &Value, address: &str) -> Vec<[UnverifiedVote; 2]> {
    let read = |entry: &Value| {
        let kind = match number(entry, "/type").ok()? {
            1 => VoteKind::Prevote,
            2 => VoteKind::Precommit,
            _ => return None,
        };
        vote(kind, entry, entry.get("block_id"), entry)
    };

    let pair = |evidence: &Value| {
        let first = evidence.pointer("/value/vote_a")?;
        let second = evidence.pointer("/value/vote_b")?;
        has_address(first, "/validator_address", address).then_some([read(first)?, read(second)?])
    };

    list(result, "/block/evidence/evidence").into_iter().flatten().filter_map(pair).collect()
}

/// The open height, which is the one being decided, from the result of `/consensus_state`.
pub(super) fn open_height(result: &Value) -> Option<Height> {
    let position = result.get("round_state")?.get("height/round/step")?.as_str()?;
    Height::new(position.split('/').next()?.parse().ok()?).ok()
}

/// The highest vote of a validator in the result of `/consensus_state`.
pub(super) fn open_vote(result: &Value, address: &str) -> Result<Option<Hrs>, RpcError> {
    let rounds = list(result, "/round_state/height_vote_set");
    let rounds = rounds.map_err(|_| {
        RpcError::Unsupported("the RPC does not expose votes for the current height".to_owned())
    })?;

    let highest_in_step = |round: &Value, (name, step): (&str, Step)| {
        let votes = list(round, name).into_iter().flatten().filter_map(Value::as_str);
        votes.filter_map(|vote| parse_vote_summary(vote, address, step)).max()
    };
    let steps = [("/prevotes", Step::Prevote), ("/precommits", Step::Precommit)];
    Ok(rounds
        .iter()
        .flat_map(|round| steps.map(|step| highest_in_step(round, step)))
        .flatten()
        .max())
}

/// Parses `Vote{3:0A1B2C3D4E5F 120/00/SIGNED_MSG_TYPE_PREVOTE(Prevote) …}`, if it is this
/// validator's vote.
fn parse_vote_summary(vote: &str, address: &str, step: Step) -> Option<Hrs> {
    let (fingerprint, rest) = vote.strip_prefix("Vote{")?.split_once(':')?.1.split_once(' ')?;
    if !fingerprint.eq_ignore_ascii_case(address.get(..FINGERPRINT_DIGITS)?) {
        return None;
    }

    let mut parts = rest.split('/');
    let height = Height::new(parts.next()?.parse().ok()?).ok()?;
    Some(Hrs { height, round: Round::new(parts.next()?.parse().ok()?).ok()?, step })
}

/// Assembles a vote. The height and round come from `position`, and the timestamp and signature
/// from `signed`, because a commit stores the first two only once for all signatures.
fn vote(
    kind: VoteKind,
    position: &Value,
    block: Option<&Value>,
    signed: &Value,
) -> Option<UnverifiedVote> {
    let time = DateTime::parse_from_rfc3339(text(signed, "/timestamp")).ok()?;
    let nanos = i32::try_from(time.timestamp_subsec_nanos()).ok()?;
    let vote = Vote {
        kind,
        height: Height::new(number(position, "/height").ok()?).ok()?,
        round: round(position)?,
        block_id: block.and_then(block_id),
        timestamp: Timestamp::new(time.timestamp(), nanos).ok()?,
    };

    let signature =
        STANDARD.decode(text(signed, "/signature")).ok().filter(|bytes| !bytes.is_empty())?;
    Some(UnverifiedVote { fields: Fields::Vote(vote), signature })
}

fn block_id(block: &Value) -> Option<BlockId> {
    let hash = |path| Hash::try_from(hex::decode(text(block, path)).ok()?).ok();
    let total = u32::try_from(number(block, "/parts/total").ok()?).ok()?;
    BlockId::new(hash("/hash"), total, hash("/parts/hash"))
}

fn round(position: &Value) -> Option<Round> {
    Round::new(i32::try_from(number(position, "/round").ok()?).ok()?).ok()
}

pub(super) fn has_address(entry: &Value, field: &str, address: &str) -> bool {
    text(entry, field).eq_ignore_ascii_case(address)
}

fn text<'v>(value: &'v Value, path: &str) -> &'v str {
    value.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

/// Also accepts a string, because CometBFT encodes 64-bit numbers as strings.
pub(super) fn number(value: &Value, path: &str) -> Result<i64, RpcError> {
    let found = value
        .pointer(path)
        .and_then(|field| field.as_i64().or_else(|| field.as_str()?.parse().ok()));
    found.ok_or_else(|| missing_field_error(path))
}

pub(super) fn list<'v>(value: &'v Value, path: &str) -> Result<&'v Vec<Value>, RpcError> {
    value.pointer(path).and_then(Value::as_array).ok_or_else(|| missing_field_error(path))
}

fn missing_field_error(path: &str) -> RpcError {
    RpcError::Failed(format!("the response is not a valid CometBFT response ({path} is missing)"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ADDRESS: &str = "0A1B2C3D4E5F60718293A4B5C6D7E8F901234567";

    #[test]
    fn aggregated_commits_distinguish_block_precommits_from_nil_votes() {
        let recorded = include_str!("../../tests/fixtures/vectors/berachain-rpc.json");
        let recorded: Value = serde_json::from_str(recorded).unwrap();
        let mut flags = std::collections::BTreeSet::new();
        for block in recorded["heights"].as_array().unwrap() {
            let result = &block["commit"]["result"];
            let signatures = list(result, "/signed_header/commit/signatures").unwrap();
            let validators = list(&block["validators"], "/result/validators").unwrap();
            for (signature, validator) in signatures.iter().zip(validators) {
                let flag = number(signature, "/block_id_flag").unwrap();
                let expected = match flag {
                    4 | 5 => Some(InBlock::Commit),
                    6 | 7 => Some(InBlock::Nil),
                    _ => None,
                };
                let read = commit(result, text(validator, "/address")).unwrap();
                assert_eq!(read.in_block, expected, "flag {flag}");
                flags.insert(flag);
            }
        }
        assert_eq!(Vec::from_iter(flags), [1, 4, 5, 6, 7]);
    }

    #[test]
    fn the_highest_vote_of_the_validator_in_the_open_height_is_found() {
        let vote = |address: &str, round: u8| {
            format!(
                "Vote{{0:{address} 120/{round:02}/SIGNED_MSG_TYPE_PREVOTE(Prevote) 000000000000 AB @ x}}"
            )
        };
        let own = ADDRESS.get(..12).unwrap();
        let other = "FFFFFFFFFFFF";
        let state = json!({ "round_state": { "height_vote_set": [
            { "prevotes": [vote(own, 0)], "precommits": [vote(own, 0)] },
            { "prevotes": ["nil-Vote", vote(own, 1)], "precommits": [vote(other, 1)] },
            { "prevotes": [vote(other, 2)], "precommits": ["nil-Vote"] },
        ] } });

        assert_eq!(open_vote(&state, ADDRESS).unwrap().unwrap().to_string(), "120/1/2");
        assert_eq!(open_vote(&state, &"1".repeat(40)), Ok(None));
        assert!(matches!(open_vote(&json!({}), ADDRESS), Err(RpcError::Unsupported(_))));
    }
}
