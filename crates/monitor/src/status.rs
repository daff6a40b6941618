//! The JSON types of `/status`. Operators and scripts rely on the field names.

mod codes;
mod connection;
mod derived;
pub(crate) mod finding;

use std::collections::BTreeMap;

use cosigner_core::watermark::ledger::RecoveryStop;
use cosigner_engine::standing::Standing;
use serde::{Deserialize, Serialize};

use super::inventory::Inventory;
pub use codes::{
    BlockVote, CheckMode, Code, DenialCode, KeyStateCode, NodeState, Stop, VoteOutcome,
};
pub use connection::{ConnectionStatus, MisplacedStatus};

/// Instructions for a cosigner that has no key yet.
pub const NO_KEY_REMEDY: &str = "generate a new key with `cosigner keygen`, or split an existing \
    validator key and import its shares. See docs/members-first.md#2-generate-the-key";

/// The response body of `/status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub version: String,
    /// The member ID of this cosigner.
    pub node_id: u16,
    /// `leader`, `follower`, `candidate` or `single`.
    pub role: String,
    pub leader_id: Option<u16>,
    pub term: u64,
    pub is_leader: bool,
    pub leader_addr: Option<String>,
    /// Whether `/readyz` returns 200.
    pub ready: bool,
    /// The reason codes that `/readyz` reports.
    pub not_ready: Vec<Code>,
    /// The lines in which `/readyz` explains them. Older releases do not report them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_ready_lines: Vec<ReadinessLine>,
    /// The progress of state recovery. Absent once the disk is known to be current (I8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "fence")]
    pub recovery: Option<RecoveryStatus>,
    /// Why too few cosigners can sign, and the remedy. Absent if enough can sign.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_sign: Option<String>,
    /// The findings for the whole cluster: the causes, most severe first, and then their symptoms.
    #[serde(default)]
    pub findings: Vec<Finding>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_failed: Option<String>,
    /// The peer ID by which `noise://` nodes identify this cosigner. Absent without such a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_id: Option<String>,
    /// The space available to this user on the disk that holds the home directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free_bytes: Option<u64>,
    /// What a locally approved membership change is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeStatus>,
    /// Other unfinished actions that an operator has started on this cosigner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<PendingAction>,
    /// The certificates and keys in the home directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inventory: Option<Inventory>,
    /// What has changed since the last `cosigner backup`. Absent if nothing has changed, or if no
    /// backup was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_obsolete: Option<String>,
    /// Whether a backup of this home directory was ever made. Older releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_backup: Option<bool>,
    /// Whether the other cosigners have removed this cosigner from the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// One row for each chain, most severe first. Older releases do not report it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overview: Vec<ChainRow>,
    /// Instructions for getting a key, if this cosigner has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub get_key: Option<String>,
    /// All members, including this cosigner. Empty for a standalone signer.
    pub members: Vec<MemberStatus>,
    /// The edition of the member list. Absent for a standalone signer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "members_edition")]
    pub member_list_version: Option<u64>,
    pub chains: Vec<ChainStatus>,
    pub validators: Vec<ConnectionStatus>,
    /// The watermark of the first chain, under CometKMS's name.
    pub last_sign_state: Option<LastSignState>,
    /// Raft's last applied log index.
    pub raft_applied: Option<u64>,
    /// Whether this cosigner votes in leader elections. After it joins or rejoins, it signs before
    /// it votes. Absent without Raft.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_voter: Option<bool>,
    /// The gRPC service. Absent if it is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessLine {
    #[serde(rename = "word")]
    pub code: Code,
    /// The whole line, which starts with the code.
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeStatus {
    pub text: String,
    pub remedy: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingAction {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain_id: Option<String>,
    pub text: String,
    pub remedy: String,
}

/// A cluster-wide summary of one chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainRow {
    pub chain_id: String,
    /// The level of the chain's most severe finding.
    pub level: Level,
    /// The codes of the chain's findings, most severe first.
    pub findings: Vec<Code>,
    /// What causes those findings, as display text. Older releases do not report it.
    #[serde(default)]
    pub causes: Vec<String>,
    /// The state of the key on this cosigner, as display text.
    pub state: String,
    /// Whether the cluster deliberately does not sign for the chain.
    #[serde(default)]
    pub is_stopped: bool,
    /// Whether the validator is voting. Older releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<VoteOutcome>,
    /// The height of the highest watermark.
    pub height: Option<i64>,
    /// How many cosigners can sign now.
    pub able: usize,
    pub threshold: u16,
    /// Whether any cosigner is connected to a node of the chain.
    pub node_connected: bool,
    /// How many of the last 100 heights have a known outcome.
    pub votes: usize,
    pub missed_votes: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing: Option<Standing>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryStatus {
    /// How many peers must respond.
    pub needed: usize,
    /// The peers whose responses count.
    pub answered: Vec<u16>,
    pub missing: Vec<MissingStatus>,
    /// A write failed, so this process cannot finish its state recovery.
    pub failed: bool,
    /// The state is lost or rolled back, so this cosigner answers no peer.
    #[serde(default)]
    pub lost: bool,
}

/// A peer from which state recovery still needs a valid response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MissingStatus {
    pub id: u16,
    /// Why the peer's response does not count. Absent if the peer has not responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    pub id: u16,
    pub address: String,
    /// Whether the member is connected. Always true for this cosigner.
    pub connected: bool,
    /// The round-trip time of the last ping, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Whether the member reports that its disk is current (I8). Absent while it is disconnected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proven: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
    /// The version that the member is running. Absent while it is disconnected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// How many heights the member's watermark is behind the local one. Negative if it is ahead.
    pub watermark_lag: Option<i64>,
    /// How far the member's clock is ahead of the local clock. Negative if it is behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// The chains that the member cannot sign for although it is online, each with the reason and
    /// the remedy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unable: BTreeMap<String, String>,
    /// Which side is rejecting the connection, if the member is running but cannot be called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<RefusalStatus>,
    /// A protocol violation by the member within the last few minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misbehaved: Option<String>,
}

/// Why a running member cannot be called.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RefusalStatus {
    /// `wrong_address` or `link_refused`.
    pub word: Code,
    pub text: String,
    pub remedy: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RpcStatus {
    pub url: String,
    /// The cosigner with the lowest turn polls the RPC. If it gets no response, it moves to the
    /// back of the queue.
    pub turn: u64,
    /// Why this cosigner's last request to the RPC failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
    /// How many blocks were still to be compared after that request.
    #[serde(default)]
    pub backlog: u64,
}

/// What the latest compared blocks show of the validator's precommit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LatestBlocks {
    pub vote: BlockVote,
    /// The height of the last of them.
    pub height: i64,
    pub in_a_row: u64,
    /// How long this process has known the last of them.
    pub age_seconds: u64,
    /// Whether it was already known at startup, and so may be of any age.
    pub is_from_history: bool,
}

/// What the chain check of one cosigner has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainCheckStatus {
    /// Whether the check before the first signature has succeeded.
    pub is_checked: bool,
    /// Whether vote requests are waiting for that check.
    pub is_waiting: bool,
    /// Why that check has not succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
    /// The height at which nothing is signed, because the key had already voted there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_height: Option<i64>,
    /// The height of the last foreign vote, for ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_height: Option<i64>,
    /// The height of a double sign for which a block has evidence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evidence_height: Option<i64>,
    /// The highest verified vote that is not known to be the cosigners' own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen_height: Option<i64>,
    /// The highest vote that too few cosigners have answered for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unexplained_height: Option<i64>,
    /// Whether a connected threshold of cosigners have failed to answer for such a vote in time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_answer_overdue: bool,
    /// A vote that the cosigners cannot tell about, for ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unconfirmed_height: Option<i64>,
    /// A block that lists an unverifiable vote, which no cosigner signed. For ten minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified_height: Option<i64>,
    /// The last height that was checked, if the check is not keeping up. 0 if it has read no block.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_height: Option<i64>,
    /// The highest recent block whose commit could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unread_height: Option<i64>,
    /// The highest block whose evidence could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unread_evidence_height: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainStatus {
    pub id: String,
    /// `threshold`, `file`, `pkcs11`, `awskms` or `vault`.
    pub backend: String,
    /// The consensus public key, base64.
    pub public_key: String,
    /// The validator address, 40 hex digits.
    pub address: String,
    /// The same address in the chain's form: `cosmosvalcons1…`.
    pub valcons: String,
    /// How many shares or approvals a signature needs.
    pub threshold: u16,
    /// How many members provide shares or approvals.
    pub members: u16,
    /// The IDs of those members.
    #[serde(default)]
    pub holders: Vec<u16>,
    /// The holders that can sign now, as far as this cosigner knows.
    #[serde(default)]
    pub able: Vec<u16>,
    /// The node addresses that this process has loaded, also for a staged key, which dials none.
    /// Older releases do not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<String>>,
    /// The online cosigners whose path to a node of the chain is known to work.
    #[serde(default)]
    pub reaching_node: Vec<u16>,
    /// The cosigners that a node of the chain is using.
    #[serde(default)]
    pub serving: Vec<u16>,
    /// The online cosigners that can use the whole key. Absent for a split key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reaching_key: Option<Vec<u16>>,
    /// The cosigner that coordinates the chain's votes: the leader, or the one that it has assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<u16>,
    /// Set while the votes of this cosigner's nodes are much slower than the distances allow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slow_route: Option<SlowRouteStatus>,
    /// A watermark could not be written.
    #[serde(default)]
    pub state_failed: bool,
    /// The settings that should be identical on all cosigners.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Absent without the setting `rpc`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpc: Option<RpcStatus>,
    /// The last height whose block any cosigner has compared with the signed votes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compared_height: Option<i64>,
    /// Absent until a block has been compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_blocks: Option<LatestBlocks>,
    /// Whether the validator is voting. Absent in a report to a peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<VoteOutcome>,
    #[serde(default)]
    pub chain_check: ChainCheckStatus,
    /// Absent without a recent answer from the chain's slashing module. A report to a peer has only
    /// what this cosigner has read itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing: Option<Standing>,
    /// Why this cosigner's queries for the standing are failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing_error: Option<String>,
    /// The height of the foreign vote that caused the key to be suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended_height: Option<i64>,
    /// The cluster recovery that has stopped the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStop>,
    pub watermark: Option<WatermarkStatus>,
    /// Older releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_state: Option<KeyStateCode>,
    /// Whether the key counts as handed over without having been exported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_left_out: bool,
    /// The stop that keeps the cluster from signing for this chain. Absent if it should be signing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Stop>,
    /// The height above which nothing is signed. It is 1 if the key is not active.
    pub ceiling: Option<i64>,
    /// Whether this cosigner's ceiling counts as approved by a threshold of operators. Older
    /// releases do not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pause_approved: bool,
    /// The last signature for one of this cosigner's nodes.
    pub last_signed: Option<LastSigned>,
    /// The last request from this cosigner's nodes that the double-sign rule denied.
    pub last_denied: Option<LastDenied>,
    /// The last request from this cosigner's nodes that failed or could not be signed in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failed: Option<LastFailed>,
    /// Why this cosigner cannot sign for the chain, and the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<String>,
    /// How a node's request conflicts with the settings, and the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "misfit")]
    pub mismatch: Option<String>,
    /// Requests from this cosigner's nodes since startup, by outcome.
    pub counts: Counts,
    /// Requests to sign raw bytes. They are counted separately because they are not votes.
    #[serde(default)]
    pub raw: RawCounts,
    /// The last refusal to sign raw bytes. Absent if raw bytes have been signed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw_refusal: Option<RawRefusal>,
    /// The nonce commitments available from the member with the fewest. Absent for a whole key, and
    /// for a BLS key.
    pub nonces_ready: Option<usize>,
    /// Why this cosigner currently cannot use the chain's whole key.
    pub key_fault: Option<KeyFaultStatus>,
}

/// The gRPC service. It does not affect readiness, which only covers signing for nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceStatus {
    pub listen: String,
    pub tls: bool,
    pub keys: Vec<ServiceKeyStatus>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceKeyStatus {
    pub id: String,
    /// `file`, `pkcs11`, `awskms` or `vault`.
    pub backend: String,
    /// `ed25519`, `secp256k1` or `secp256k1eth`.
    pub scheme: String,
    /// The public key in base64. Absent until the backend has been reached, and for a refused key.
    pub public_key: Option<String>,
    /// Permitted requests since startup, by outcome.
    pub counts: ServiceCounts,
    pub key_fault: Option<KeyFaultStatus>,
}

/// Requests of a service key by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ServiceCounts {
    pub signed: u64,
    /// Permitted, but not signed.
    pub failed: u64,
}

/// Why a whole key cannot be used.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyFaultStatus {
    /// A reason code, such as `unreachable`, `throttled`, `credentials` or `pin`.
    pub cause: String,
    pub text: String,
}

/// Height, round and step of a watermark.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WatermarkStatus {
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastSigned {
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
    /// `proposal`, `prevote` or `precommit`.
    pub kind: String,
    /// The time in seconds since the Unix epoch.
    pub at: u64,
}

/// The last denied request from one of this cosigner's nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastDenied {
    /// A reason code, such as `height_jump`, `conflicting_data` or `height_regression`.
    pub reason: DenialCode,
    /// The explanation, including a remedy if one is needed.
    pub text: String,
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
    /// The time in seconds since the Unix epoch.
    pub at: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastFailed {
    /// The reason, including a remedy if one is needed.
    pub text: String,
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
    /// The time in seconds since the Unix epoch.
    pub at: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// New signatures.
    pub signed: u64,
    /// Earlier signatures that were sent again.
    pub repeated: u64,
    /// Denied by the double-sign rule.
    pub denied: u64,
    /// Not signed because there was no leader, no quorum or no time left.
    pub failed: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RawCounts {
    pub signed: u64,
    /// Refused because raw signing is disabled for the chain, or the bytes could be a vote.
    pub refused: u64,
    /// Not signed because there was no quorum, no usable key or no time left.
    pub failed: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RawRefusal {
    /// The value of `raw_bytes` that permits this kind of request.
    pub form: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SlowRouteStatus {
    /// The median vote, and the distance of the best route.
    pub vote_ms: u64,
    pub best_ms: u64,
    pub bottleneck: BottleneckStatus,
    /// What the bottleneck adds.
    pub delay_ms: u64,
}

/// The slow part of a route, with the IDs of its cosigners.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BottleneckStatus {
    Cpu(u16),
    Disk(u16),
    Link(u16, u16),
}

/// A watermark under CometKMS's name.
pub type LastSignState = WatermarkStatus;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// No action is needed.
    #[default]
    Well,
    /// An operator should take a look, but no vote is being lost by accident.
    Warning,
    /// Votes are not being signed, because of this finding.
    Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    #[serde(rename = "word")]
    pub code: Code,
    pub level: Level,
    /// The affected chain. Absent if all chains are affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chain_id: Option<String>,
    /// The affected member. Absent if all members are affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u16>,
    pub text: String,
    /// For a finding about a chain: the part of the text that equal findings on other chains share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    pub remedy: String,
    /// The position in the list of the finding that explains this one. Absent for a cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<usize>,
    /// When this process first saw the finding, in seconds since the Unix epoch.
    #[serde(default)]
    pub since: u64,
    /// How many votes are known to have been missed since then, on the affected chains.
    #[serde(default)]
    pub missed_votes: u64,
}
