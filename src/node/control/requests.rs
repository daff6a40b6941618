//! The requests and replies of the individual commands on the control socket. Their serde names are
//! part of the protocol.
//!
//! A key's *holders* are the cosigners that sign with it. In a migration, a *state* is the last
//! message that the validator's old signer signed. The key is activated above that state once a
//! threshold of operators have approved it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::custody::{AbortCheck, Bytes, ChainProposal, Change, HolderReports, LastSigned};
use crate::rpc::RpcUrls;
use crate::types::{ChainId, MemberId};

/// A request about activating an imported key (`cosigner begin`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum BeginRequest {
    /// Show the state that peers have approved for a key that is inactive here.
    Show,
    /// Like `Show`, but only for this chain.
    ShowChain(ChainId),
    /// Keep checking the approved state against this RPC until the key is activated. `None` ends
    /// the check.
    Watch(ChainId, Option<CutoverRpc>),
    /// Approve this state as the last one of the old signer, which has stopped permanently.
    Approve(ChainId, LastSigned),
    Withdraw,
}

/// The activation progress of a chain's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ActivationProgress {
    pub chain: ChainId,
    pub last: LastSigned,
    /// The cosigners that have approved this state, or are already signing.
    pub by: Vec<MemberId>,
    /// The threshold.
    pub needed: u16,
    /// Whether a threshold of peers are already signing.
    pub has_begun: bool,
    /// The holders that have not answered. They may know of a later state.
    #[serde(rename = "unheard")]
    pub unresponsive: Vec<MemberId>,
    /// The peers that activated the key below this state.
    pub below: Vec<MemberId>,
    /// Whether this cosigner also activated the key below this state, and has now raised its
    /// watermark.
    pub is_raised: bool,
}

impl ActivationProgress {
    /// Whether any cosigner activated the key below this state.
    pub const fn is_late(&self) -> bool {
        self.is_raised || !self.below.is_empty()
    }
}

/// The result of a withdrawal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Withdrawal {
    /// Whether an approval was withdrawn.
    pub changed: bool,
    /// The chains whose keys are inactive here, or for which the local operator had approved a
    /// state.
    pub concerned: BTreeSet<ChainId>,
    /// For each served chain, whether its old signer may resume.
    #[serde(rename = "ways_back")]
    pub abort_checks: BTreeMap<ChainId, AbortCheck>,
}

/// The RPC against which a command has checked a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CutoverRpc {
    pub urls: RpcUrls,
    /// Whether the operator named this RPC as a node that is still running. If so, it must answer.
    #[serde(rename = "is_named")]
    pub must_respond: bool,
    /// The blocks up to this height have no later vote.
    pub searched: i64,
}

/// A request about pausing, resuming, exporting or removing a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ChainRequest {
    Report(ChainId),
    /// List the proposals that are waiting for approvals on the peers.
    Proposals,
    Approve(ChainProposal),
    Withdraw,
    /// Remove the chain from the settings of each holder that permits it.
    Remove(ChainId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainReply {
    Reports {
        holders: HolderReports,
        /// The sign bytes and signature that Raft replicated last. They are not verified.
        last_signed: Option<(Bytes, Bytes)>,
    },
    Proposals(Vec<ChainProposal>),
    /// For each holder, the error that kept it from removing the chain, if any.
    Removed(Vec<(MemberId, Option<String>)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResumeRequest {
    pub chain: ChainId,
    /// The height above which to resume. `None` only reports the state of the key.
    pub above: Option<i64>,
}

/// The state of a chain's key on one cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    pub is_active: bool,
    pub suspended_at: Option<i64>,
    /// The height of its watermark.
    pub height: Option<i64>,
    /// The height of the highest vote that is not known to be the cosigners' own.
    #[serde(default)]
    pub seen_height: Option<i64>,
    /// The height of a double sign for which a block has evidence.
    #[serde(default)]
    pub double_sign_height: Option<i64>,
}

/// The state of a chain's key on all its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReports {
    pub threshold: u16,
    /// `None` for a holder that has not answered.
    pub holders: Vec<(MemberId, Option<KeyReport>)>,
}

/// A request about a membership or certificate change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ChangeRequest {
    /// Show the change that is waiting for approvals.
    Show,
    Approve(Change),
    Withdraw,
    /// Announce this cosigner's new address to its peers.
    Address(String),
}

/// The reason for a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reload {
    /// The operator has requested it.
    Asked,
    /// The operator has requested it, even if nothing can be signed during the restart.
    Forced,
    /// The cosigner may have received a share for a chain that it does not serve. If it has not,
    /// nothing happens.
    ForShares,
}
