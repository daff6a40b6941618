//! Parses the results of CometBFT's RPC calls. All functions are pure.

use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_core::privval::{BlockId, Fields, Hash, Vote, VoteKind};
use cosigner_core::types::{Height, Hrs, Round, Step, Timestamp, printable};
use cosigner_engine::chain::{NodeStatus, RpcError};
use cosigner_engine::history::InBlock;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The result of a call.
pub(super) struct Answer {
    pub(super) result: Value,
    /// The server's clock, from the HTTP `Date` header.
    pub(super) date: Option<SystemTime>,
}

/// The values of `block_id_flag` for a nil precommit. Berachain's aggregated commits use 6 and 7
/// for nil, and 4 and 5 for the block.
const NIL_FLAGS: [i64; 3] = [3, 6, 7];

/// The `evidence_hash` of a block without evidence: the SHA-256 hash of the empty string.
const NO_EVIDENCE: &str = "E3B0C44298FC1C149AFBF4C8996FB92427AE41E4649B934CA495991B7852B855";

/// `/consensus_state` shows this many hex digits of an address. Sei shows all of them.
const MIN_ADDRESS_DIGITS: usize = 12;

const MAX_CHAIN_ID_BYTES: usize = 200;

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
    /// The time of the block.
    pub time: Option<SystemTime>,
    /// `None` if the validator is absent, or not in the set.
    pub in_block: Option<InBlock>,
    /// Also `None` if the commit has no individual signature from this validator.
    pub vote: Option<UnverifiedVote>,
    pub(super) validators_hash: String,
    /// Whether the block of this height carries evidence against any validator.
    pub has_evidence: bool,
}

pub(super) fn status(Answer { result, date }: Answer) -> Result<NodeStatus, RpcError> {
    Ok(NodeStatus {
        latest: number(&result, "/sync_info/latest_block_height")?.max(0),
        chain: printable(text(&result, "/node_info/network"), MAX_CHAIN_ID_BYTES),
        earliest: number(&result, "/sync_info/earliest_block_height").unwrap_or(1),
        latest_time: time(&result, "/sync_info/latest_block_time"),
        is_catching_up: result.pointer("/sync_info/catching_up") == Some(&Value::Bool(true)),
        date,
    })
}

pub(super) fn validator_address(Answer { result, .. }: Answer) -> Result<Vec<u8>, RpcError> {
    const PATH: &str = "/validator_info/address";
    let address = hex::decode(text(&result, PATH)).ok().filter(|address| !address.is_empty());
    address.ok_or_else(|| missing_field_error(PATH))
}

/// Refuses a commit that names another chain or height. A cache that ignores the query would serve
/// one commit for all heights.
pub(super) fn check_requested(result: &Value, chain: &str, height: i64) -> Result<(), RpcError> {
    let named = text(result, "/signed_header/header/chain_id");
    if !named.is_empty() && named != chain {
        return Err(wrong_chain_error(&printable(named, MAX_CHAIN_ID_BYTES)));
    }

    match number(result, "/signed_header/commit/height") {
        Ok(other) if other != height => Err(RpcError::Invalid(format!(
            "the RPC returned the commit of block {other} instead of {height}"
        ))),
        _ => Ok(()),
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
    // Flag 1 means that the validator is absent. Any higher flag that is not nil is a precommit for
    // the block.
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
        time: time(result, "/signed_header/header/time"),
        in_block,
        vote: own.and_then(|own| vote(VoteKind::Precommit, commit, block, own)),
        validators_hash: text(result, "/signed_header/header/validators_hash").to_owned(),
        has_evidence: !evidence_hash.is_empty() && !evidence_hash.eq_ignore_ascii_case(NO_EVIDENCE),
    })
}

/// The pairs of conflicting votes of a validator in the result of `/block`, for a block whose header
/// announces evidence.
pub(super) fn duplicate_votes(
    result: &Value,
    address: &str,
) -> Result<Vec<[UnverifiedVote; 2]>, RpcError> {
    let read = |entry: &Value| {
        let kind = match number(entry, "/type").ok()? {
            1 => VoteKind::Prevote,
            2 => VoteKind::Precommit,
            _ => return None,
        };
        vote(kind, entry, entry.get("block_id"), entry)
    };

    let pair = |entry: &Value| {
        Some([read(entry.pointer("/value/vote_a")?)?, read(entry.pointer("/value/vote_b")?)?])
    };

    let entries = list(result, "/block/evidence/evidence").or(list(result, "/block/evidence"))?;
    let own = entries
        .iter()
        .filter(|entry| has_address(entry, "/value/vote_a/validator_address", address));
    let pairs = own.map(pair).collect::<Option<_>>().filter(|_| !entries.is_empty());
    pairs
        .ok_or_else(|| RpcError::Invalid("the block's evidence is missing or malformed".to_owned()))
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

    let mut highest = None;
    let mut has_unreadable = false;
    for (name, step) in [("/prevotes", Step::Prevote), ("/precommits", Step::Precommit)] {
        for vote in rounds.iter().flat_map(|round| list(round, name)).flatten() {
            match VoteSummary::parse(vote, address) {
                VoteSummary::Own(height, round) => {
                    highest = highest.max(Some(Hrs { height, round, step }));
                }
                VoteSummary::Unreadable => has_unreadable = true,
                VoteSummary::Other => {}
            }
        }
    }

    if highest.is_none() && has_unreadable {
        let reason = "the votes in /consensus_state have an unknown format";
        return Err(RpcError::Unsupported(reason.to_owned()));
    }
    Ok(highest)
}

/// A vote in `/consensus_state`, such as `Vote{3:0A1B2C3D4E5F 120/00/SIGNED_MSG_TYPE_PREVOTE…}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteSummary {
    Own(Height, Round),
    /// Another validator's vote, or none.
    Other,
    Unreadable,
}

impl VoteSummary {
    pub(super) fn parse(vote: &Value, address: &str) -> Self {
        let parse = |vote: &str| {
            let (digits, rest) = vote.strip_prefix("Vote{")?.split_once(':')?.1.split_once(' ')?;
            let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
            let prefix = address.get(..digits.len());
            let prefix = prefix.filter(|_| is_hex && digits.len() >= MIN_ADDRESS_DIGITS)?;

            let mut parts = rest.split('/');
            let height = Height::new(parts.next()?.parse().ok()?).ok()?;
            let round = Round::new(parts.next()?.parse().ok()?).ok()?;
            let is_own = prefix.eq_ignore_ascii_case(digits);
            Some(if is_own { Self::Own(height, round) } else { Self::Other })
        };

        if vote.is_null() || vote == "nil-Vote" {
            return Self::Other;
        }
        vote.as_str().and_then(parse).unwrap_or(Self::Unreadable)
    }
}

/// Assembles a vote. The height and round come from `position`, and the timestamp and signature
/// from `signed`, because a commit stores the first two only once for all signatures.
fn vote(
    kind: VoteKind,
    position: &Value,
    block: Option<&Value>,
    signed: &Value,
) -> Option<UnverifiedVote> {
    let time = OffsetDateTime::parse(text(signed, "/timestamp"), &Rfc3339).ok()?;
    let nanos = i32::try_from(time.nanosecond()).ok()?;
    let vote = Vote {
        kind,
        height: Height::new(number(position, "/height").ok()?).ok()?,
        round: round(position)?,
        block_id: block.and_then(block_id),
        timestamp: Timestamp::new(time.unix_timestamp(), nanos).ok()?,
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

fn time(value: &Value, path: &str) -> Option<SystemTime> {
    OffsetDateTime::parse(text(value, path), &Rfc3339).ok().map(SystemTime::from)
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
    RpcError::Invalid(format!("the response is not a valid CometBFT response ({path} is missing)"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const ADDRESS: &str = "0A1B2C3D4E5F60718293A4B5C6D7E8F901234567";

    #[test]
    fn aggregated_commits_distinguish_block_precommits_from_nil_votes() {
        let recorded = include_str!("../../../../tests/fixtures/vectors/berachain-rpc.json");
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

    #[test]
    fn open_vote_is_read_in_seis_form_and_an_unknown_form_is_not_taken_for_no_vote() {
        let read = |vote: String| {
            let state = json!({ "round_state": { "height_vote_set": [{ "prevotes": [vote] }] } });
            open_vote(&state, ADDRESS).map(|vote| vote.map(|vote| vote.to_string()))
        };
        let sei = |address: &str| format!("Vote{{index=3:{address} 120/00/PREVOTE 00 00 @ x}}");

        assert_eq!(read(sei(ADDRESS)), Ok(Some("120/0/2".to_owned())));
        assert_eq!(read(sei(&ADDRESS.replace("567", "000"))), Ok(None));
        for unknown in [sei("0A1B"), format!("{ADDRESS} voted")] {
            assert!(matches!(read(unknown), Err(RpcError::Unsupported(_))));
        }
    }

    #[test]
    fn announced_evidence_that_is_missing_or_malformed_is_an_error() {
        let read = |evidence: Value| {
            duplicate_votes(&json!({ "block": { "evidence": evidence } }), ADDRESS)
        };
        let malformed = json!({ "value": { "vote_a": { "validator_address": ADDRESS } } });

        assert_eq!(read(json!([null])), Ok(Vec::new()), "evidence against another validator");
        for evidence in [Value::Null, json!({ "evidence": [] }), json!([malformed])] {
            assert!(matches!(read(evidence), Err(RpcError::Invalid(_))));
        }
    }
}
