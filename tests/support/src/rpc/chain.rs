//! A scripted chain, and its answers to RPC requests. The daemon's unit tests include it too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_core::privval::{Fields, Vote, VoteKind};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{CHAIN, Slashing};

/// The state of a mock node: its chain, its faults and the commits that were requested.
#[derive(Default)]
pub struct Chain {
    /// The validator's vote at each height from 1: `c` for commit, `n` for nil, `a` for absent, `g`
    /// for part of an aggregated commit, and `-` if it is not in the validator set.
    pub letters: String,
    pub is_catching_up: bool,
    /// Accepts connections, but never answers.
    pub hangs: bool,
    /// The heights whose final commit was requested, in order.
    pub commits_asked: Vec<usize>,
    /// The validator's precommits by height. A block with `c` and no entry here lists the validator
    /// without a signature.
    pub votes: BTreeMap<usize, SignedVote>,
    /// The height and the round of the validator's prevote in `/consensus_state`.
    pub open_prevote: Option<(usize, u8)>,
    /// The pairs of votes that blocks carry as evidence, by height.
    pub evidence: BTreeMap<usize, [SignedVote; 2]>,
    /// Answers every request with this HTTP status, as a proxy does.
    pub fails_with: Option<u16>,
    /// Answers requests whose path has this prefix with HTTP 502.
    pub fails_at: Option<&'static str>,
    /// Does not answer `/consensus_state`, like a node that is waiting for its signer.
    pub is_busy: bool,
    /// The chain ID to report instead of [`CHAIN`].
    pub id: Option<&'static str>,
    /// The time of the newest block, if the node shows one.
    pub block_time: Option<SystemTime>,
    /// How long each answer takes.
    pub latency: Duration,
    /// Simulates an HTTP proxy. It gets the path with its query, and returns a status and a body to
    /// answer in place of the node, or `None` to pass the request on.
    pub proxy: Option<Proxy>,
    /// Uses Sei's forms of votes and evidence, without a JSON-RPC envelope.
    pub is_sei: bool,
    /// The size of the transactions in each block with evidence, after base64.
    pub transaction_bytes: usize,
    /// The state of the slashing and staking modules. If `None`, every ABCI query gets an empty
    /// value, as from CometBFT's kvstore.
    pub slashing: Option<Slashing>,
}

pub type Proxy = Box<dyn FnMut(&str) -> Option<(u16, Arc<str>)> + Send>;

/// A cached commit that was not final yet, and so lacks the validator's vote.
pub fn unfinished_commit() -> (u16, Arc<str>) {
    let commit = json!({ "canonical": false, "signed_header": { "commit": { "signatures": [] } } });
    (200, json!({ "result": commit }).to_string().into())
}

#[derive(Clone, Debug)]
pub struct SignedVote {
    pub fields: Fields,
    pub signature: Vec<u8>,
}

impl Chain {
    /// Commits a vote at its height, filling any gap with blocks that lack the validator's vote.
    /// Appends one more block, which makes the commit canonical.
    pub fn commit(&mut self, vote: SignedVote) {
        let height = usize::try_from(vote.fields.hrs().height.get()).unwrap();
        // Pad with `a`, or truncate, to `height - 1` letters, and then append `ca`.
        self.letters = format!("{:a<length$.length$}ca", self.letters, length = height - 1);
        self.votes.insert(height, vote);
    }

    /// The HTTP status and the body for a path with its query, or `None` if the node hangs.
    /// `address` is the validator's address in hex.
    pub fn respond(&mut self, path: &str, address: &str) -> Option<(u16, Arc<str>)> {
        if self.hangs || (self.is_busy && is_consensus_state(path)) {
            return None;
        }
        if let Some(response) = self.proxy.as_mut().and_then(|proxy| proxy(path)) {
            return Some(response);
        }

        let result = answer(self, path, address);
        let body = if self.is_sei { result } else { json!({ "result": result }) };
        let path_failure = self.fails_at.filter(|prefix| path.starts_with(prefix)).map(|_| 502);
        Some((self.fails_with.or(path_failure).unwrap_or(200), body.to_string().into()))
    }
}

impl SignedVote {
    /// The vote in the format of evidence. A commit has the same fields, split over two objects.
    fn to_json(&self, address: &str) -> Value {
        let Fields::Vote(Vote { kind, height, round, block_id, timestamp }) = &self.fields else {
            panic!("a commit cannot contain a proposal");
        };
        let block = block_id.as_ref().unwrap();
        let hash = |hash: Option<[u8; 32]>| hex::encode_upper(hash.unwrap());
        let time = OffsetDateTime::from_unix_timestamp(timestamp.seconds()).unwrap()
            + Duration::from_nanos(timestamp.nanos().cast_unsigned().into());
        json!({
            "type": if *kind == VoteKind::Prevote { 1 } else { 2 },
            "height": height.to_string(),
            "round": round.get(),
            "block_id": { "hash": hash(block.hash), "parts": { "total": block.parts_total, "hash": hash(block.parts_hash) } },
            "block_id_flag": 2,
            "validator_address": address,
            "timestamp": time.format(&Rfc3339).unwrap(),
            "signature": STANDARD.encode(&self.signature),
        })
    }
}

fn is_consensus_state(path: &str) -> bool {
    path.starts_with("/consensus_state")
}

fn answer(chain: &mut Chain, path: &str, address: &str) -> Value {
    let latest = chain.letters.len();
    if path.starts_with("/abci_query") {
        let empty = json!({ "response": { "code": 0, "value": null } });
        return chain.slashing.map_or(empty, |slashing| slashing.answer(path, address, latest));
    }

    if is_consensus_state(path) {
        let voter = match chain.is_sei {
            true => format!("index=0:{address}"),
            false => format!("0:{}", address.get(..12).unwrap()),
        };
        let summary = |(height, round)| {
            format!(
                "Vote{{{voter} {height}/{round:02}/SIGNED_MSG_TYPE_PREVOTE(Prevote) 00 00 @ 0}}"
            )
        };
        let prevote = chain.open_prevote.map_or("nil-Vote".to_owned(), summary);
        let open = chain.open_prevote.map_or(latest + 1, |(height, _)| height);
        let votes = [json!({ "prevotes": [prevote] })];
        return json!({ "round_state": { "height/round/step": format!("{open}/0/4"), "height_vote_set": votes } });
    }

    let Some(height) =
        path.split(['?', '&']).find_map(|parameter| parameter.strip_prefix("height="))
    else {
        let time =
            chain.block_time.map(|time| OffsetDateTime::from(time).format(&Rfc3339).unwrap());
        let sync = json!({
            "latest_block_height": latest.to_string(),
            "latest_block_time": time,
            "catching_up": chain.is_catching_up,
        });
        return json!({ "node_info": { "network": chain.id.unwrap_or(CHAIN) }, "sync_info": sync });
    };

    let height: usize = height.parse().unwrap();
    // A test may have shortened the chain since the cosigner read its height.
    let Some(letter) = chain.letters.as_bytes().get(height - 1).copied() else {
        return Value::Null;
    };

    if path.starts_with("/block") {
        let [first, second] = chain.evidence[&height].each_ref().map(|vote| vote.to_json(address));
        let evidence = [json!({ "value": { "vote_a": first, "vote_b": second } })];
        let evidence = if chain.is_sei { json!(evidence) } else { json!({ "evidence": evidence }) };
        let transactions = vec!["A".repeat(100_000); chain.transaction_bytes / 100_000];
        return json!({ "block": { "data": { "txs": transactions }, "evidence": evidence } });
    }

    if path.starts_with("/validators") {
        let address = if letter == b'-' { "00" } else { address };
        return json!({ "validators": [{ "address": address }], "total": "1" });
    }

    if height < latest {
        chain.commits_asked.push(height);
    }
    let own = match letter {
        b'c' => json!({ "block_id_flag": 2, "validator_address": address }),
        b'g' => json!({ "block_id_flag": 5, "validator_address": address }),
        b'n' => json!({ "block_id_flag": 3, "validator_address": address }),
        _ => json!({ "block_id_flag": 1, "validator_address": "" }),
    };
    let mut commit =
        chain.votes.get(&height).map_or(json!({ "round": 0 }), |vote| vote.to_json(address));
    commit["signatures"] =
        json!([if chain.votes.contains_key(&height) { commit.clone() } else { own }]);

    let header =
        json!({ "evidence_hash": if chain.evidence.contains_key(&height) { "AB" } else { "" } });
    json!({ "canonical": height < latest, "signed_header": { "header": header, "commit": commit } })
}
