//! The JSON of `/status`. Operators and scripts rely on the names of its fields.

pub(super) mod finding;
pub(super) mod ready;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::inventory::Inventory;

/// What brings a key to a member that has none.
pub const GET_KEY: &str = "generate a new key with `cosigner keygen`, or split an existing \
                           validator key with `cosigner split-key --members cluster.toml` and run \
                           `cosigner share import` on each cosigner";

/// The complete answer of `/status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub version: String,
    /// This member.
    pub node_id: u16,
    /// `leader`, `follower`, `candidate` or `single`.
    pub role: String,
    pub leader_id: Option<u16>,
    pub term: u64,
    pub is_leader: bool,
    pub leader_addr: Option<String>,
    /// Whether `/readyz` answers 200.
    pub ready: bool,
    pub not_ready: Vec<String>,
    /// The state recovery that this node waits for; absent when its disk is known to be current
    /// (I8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<RecoveryStatus>,
    /// Why too few members can sign, and what to do; absent if enough can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cannot_sign: Option<String>,
    /// Everything that is wrong, here or at another member, the worst first.
    #[serde(default)]
    pub findings: Vec<Finding>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_failed: Option<String>,
    /// What `noise://` validators know this signer by; absent without such a validator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_id: Option<String>,
    /// What is left for this user on the disk of the home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_free_bytes: Option<u64>,
    /// What the change that is approved here waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeStatus>,
    /// Other actions that an operator has started on this cosigner, and that are not finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending: Vec<PendingAction>,
    /// The certificates and the keys in its home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inventory: Option<Inventory>,
    /// What has changed since the last `cosigner backup`; absent if nothing has, or there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_obsolete: Option<String>,
    /// The other cosigners have removed this one from the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// One row for each chain, the worst first. Earlier releases do not report it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overview: Vec<ChainRow>,
    /// How a member without a key gets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub get_key: Option<String>,
    /// The cosigners, this one included.
    pub members: Vec<MemberStatus>,
    /// Edition of the member list; absent for a node alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_edition: Option<u64>,
    pub chains: Vec<ChainStatus>,
    pub validators: Vec<ValidatorStatus>,
    /// The watermark of the first chain, under CometKMS's name.
    pub last_sign_state: Option<LastSignState>,
    /// Raft's last applied log index.
    pub raft_applied: Option<u64>,
    /// Whether this cosigner votes in leader elections. After it joins or rejoins, it signs before
    /// it votes. Absent without Raft.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_voter: Option<bool>,
    /// The gRPC service; absent if it is turned off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceStatus>,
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

/// One chain as the whole cluster knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainRow {
    pub chain_id: String,
    /// The level of its worst finding.
    pub level: Level,
    /// The words of its findings, the worst first.
    pub findings: Vec<String>,
    /// The state of its key on this cosigner, in words.
    pub state: String,
    /// The height of the highest watermark.
    pub height: Option<i64>,
    /// How many cosigners can sign now.
    pub able: usize,
    pub threshold: u16,
    /// Whether any cosigner is connected to a node of the chain.
    pub node_connected: bool,
    /// Of the last 100 heights, those whose outcome is known.
    pub votes: usize,
    pub missed_votes: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryStatus {
    /// How many answers of other members are needed.
    pub needed: usize,
    /// Members whose answers count.
    pub answered: Vec<u16>,
    pub missing: Vec<MissingStatus>,
    /// A write failed, so this process cannot finish its state recovery.
    pub failed: bool,
}

/// A member whose answer is still missing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MissingStatus {
    pub id: u16,
    /// Why its answer does not count; absent if it has not answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberStatus {
    pub id: u16,
    pub address: String,
    /// Whether a link to it is up; true for this node.
    pub connected: bool,
    /// Round trip of the last ping, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Whether it reports that its disk is current (I8); absent while no link to it is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proven: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
    /// The version of the program that it runs; absent while no link to it is up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Heights that its watermark is behind this node's; negative if ahead.
    pub watermark_lag: Option<i64>,
    /// How far its clock is ahead of this node's, in milliseconds; negative if behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// The chains for which it takes part in no signature though it is up, with the reason and what to do.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unable: BTreeMap<String, String>,
    /// Which of the two refuses the other, if it runs and cannot be called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<RefusalStatus>,
    /// What it has done in the last minutes that no honest member does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misbehaved: Option<String>,
}

/// Why a member that runs cannot be called.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RefusalStatus {
    /// `wrong_address` or `link_refused`.
    pub word: String,
    pub text: String,
    pub remedy: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RpcStatus {
    pub url: String,
    /// The member with the lowest turn asks. One that gets no answer goes to the end of the line.
    pub turn: u64,
    /// Why it did not tell, when this member asked last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent: Option<String>,
    /// How many blocks were still to be compared then.
    #[serde(default)]
    pub backlog: u64,
}

/// What the chain check of one cosigner has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChainCheckStatus {
    /// The look before the first signature has succeeded.
    pub is_checked: bool,
    /// Requests for votes wait for that look.
    pub is_waiting: bool,
    /// Why it has not succeeded.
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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainStatus {
    pub id: String,
    /// `threshold`, `file`, `pkcs11` or `awskms`.
    pub backend: String,
    /// The consensus public key, base64.
    pub public_key: String,
    /// The validator address, 40 hex digits.
    pub address: String,
    /// The same address in the chain's form: `cosmosvalcons1…`.
    pub valcons: String,
    /// Shares or approvals that a signature needs.
    pub threshold: u16,
    /// Members that give them.
    pub members: u16,
    /// Their numbers.
    #[serde(default)]
    pub holders: Vec<u16>,
    /// Those of them that can sign now, as far as is known here.
    #[serde(default)]
    pub able: Vec<u16>,
    /// A watermark could not be written.
    #[serde(default)]
    pub state_failed: bool,
    /// The settings that all members should have alike.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Absent without the setting `rpc`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpc: Option<RpcStatus>,
    /// The last height whose block a member has compared with what was signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compared_height: Option<i64>,
    #[serde(default)]
    pub chain_check: ChainCheckStatus,
    /// The height of the vote because of which the key is suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended_height: Option<i64>,
    pub watermark: Option<WatermarkStatus>,
    /// `staged`, `active`, `handed_over` or `suspended`. Earlier releases do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_state: Option<String>,
    /// Height above which nothing is signed; 1 if the key is not active.
    pub ceiling: Option<i64>,
    /// The last signature for a validator of this node.
    pub last_signed: Option<LastSigned>,
    /// The last request of a validator of this node that the rule denied.
    pub last_denied: Option<LastDenied>,
    /// The last request of a validator of this node that was not signed, or too late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failed: Option<LastFailed>,
    /// Why this member takes part in no signature of the chain, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unable: Option<String>,
    /// How a validator's request contradicts the settings, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misfit: Option<String>,
    /// Requests of this node's validators by outcome, since the start.
    pub counts: Counts,
    /// Requests for signatures over raw bytes, which are counted separately because they are no
    /// votes.
    #[serde(default)]
    pub raw: RawCounts,
    /// The last refusal of raw bytes; absent if raw bytes were signed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raw_refusal: Option<RawRefusal>,
    /// Available nonce commitments of the member with the fewest; absent for a whole key.
    pub nonces_ready: Option<usize>,
    /// Why this node cannot use the chain's whole key now, if so.
    pub key_fault: Option<KeyFaultStatus>,
}

/// The gRPC service. It does not affect whether the node is ready, which is only about validators.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceStatus {
    pub listen: String,
    pub tls: bool,
    pub keys: Vec<ServiceKeyStatus>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceKeyStatus {
    pub id: String,
    /// `file`, `pkcs11` or `awskms`.
    pub backend: String,
    /// `ed25519`, `secp256k1` or `secp256k1eth`.
    pub scheme: String,
    /// Its public key, base64; absent until its backend has been reached, and for a refused key.
    pub public_key: Option<String>,
    /// Permitted requests by outcome, since the start.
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
    /// One word: `unreachable`, `throttled`, `credentials`, `pin` …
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
    /// When, in seconds since the Unix epoch.
    pub at: u64,
}

/// The last denial for a validator of this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastDenied {
    /// One word: `height_jump`, `conflicting_data`, `height_regression` …
    pub reason: String,
    /// The explanation, with what to do if an action is needed.
    pub text: String,
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
    /// When, in seconds since the Unix epoch.
    pub at: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastFailed {
    /// The reason, with what to do if an action is needed.
    pub text: String,
    pub height: i64,
    pub round: i32,
    /// 1 propose, 2 prevote, 3 precommit.
    pub step: u8,
    /// When, in seconds since the Unix epoch.
    pub at: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Signed now.
    pub signed: u64,
    /// Signed before, and sent again.
    pub repeated: u64,
    /// Denied by the double-sign rule.
    pub denied: u64,
    /// Not signed because a leader, a quorum or time was missing.
    pub failed: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RawCounts {
    pub signed: u64,
    /// Turned off for this chain, or possibly a vote.
    pub refused: u64,
    /// Not signed because a quorum, a key or time was missing.
    pub failed: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RawRefusal {
    /// The value of `raw_bytes` that permits this kind of request.
    pub form: String,
    pub text: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ValidatorStatus {
    pub chain_id: String,
    pub address: String,
    /// Whether the handshake is complete.
    pub connected: bool,
    /// `dialling`, `waiting` (in the validator's backlog) or `connected`.
    pub state: String,
    /// Since when connected, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// How often it has accepted a connection since the start.
    pub connects: u64,
    /// How often such a connection was lost.
    pub losses: u64,
    /// Log lines about it that were suppressed because there were too many.
    pub lines_left_out: u64,
}

/// A watermark under CometKMS's name.
pub type LastSignState = WatermarkStatus;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Nothing is to be done.
    #[default]
    Well,
    /// Votes are signed, but somebody should look.
    Warning,
    /// Votes are not signed.
    Problem,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    pub word: String,
    pub level: Level,
    /// The chain that it concerns; absent if it concerns all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chain_id: Option<String>,
    /// The member that it concerns; absent if it concerns all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u16>,
    pub text: String,
    pub remedy: String,
    /// When this process first saw it, in seconds since the Unix epoch.
    pub since: u64,
    /// How many votes of its chain, or of all chains, are known to be missed since.
    pub missed_votes: u64,
}
