//! The replies on the control socket. Their serde names are part of the protocol.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::custody::{AbortCheck, Action, Bytes, HolderReports, LastSigned};
use crate::types::{ChainId, MemberId};

/// The requested state is now in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Whether the request changed anything.
    pub changed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leadership {
    /// This member is now the Raft leader.
    Leads {
        member: u16,
        term: u64,
        /// It was the leader before the request, too.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        was_leader: bool,
    },
    NotLeader {
        me: u16,
        leader: Option<LeaderAddress>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderAddress {
    pub member: u16,
    pub address: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activation {
    #[serde(rename = "beginning")]
    InProgress(ActivationProgress),
    /// There is nothing to activate.
    #[serde(rename = "changed")]
    Unneeded(Changed),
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
    #[serde(rename = "has_begun")]
    pub is_threshold_signing: bool,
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
    pub withdrawn: Vec<Action>,
    /// The chains whose keys are inactive here, or for which the local operator had approved a
    /// state.
    pub concerned: BTreeSet<ChainId>,
    /// For each served chain, whether its old signer may resume.
    pub abort_checks: BTreeMap<ChainId, AbortCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainReports {
    pub holders: HolderReports,
    /// The sign bytes and signature that Raft replicated last. They are not verified.
    pub last_signed: Option<(Bytes, Bytes)>,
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

/// One of the replies to a request that creates shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShareProgress {
    Step {
        what: String,
    },
    /// The new shares of a key are active.
    Shares(CreatedShares),
    /// The last reply.
    Finished,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedShares {
    pub chain: String,
    /// The validator's public key, in base64.
    pub public_key: String,
    pub threshold: u16,
    pub members: u16,
    pub generation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReloadProgress {
    /// No restart is pending.
    #[serde(rename = "changed")]
    Applied(Changed),
    /// The process is going to restart. `what` has changed, or is being waited for.
    #[serde(rename = "step")]
    Pending { what: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainProgress {
    /// The cosigner is stopping. Another reply follows when it has finished.
    Draining {
        leader: Option<u16>,
        /// The number of node connections that will be closed.
        validators: usize,
    },
    /// The cosigner has finished its pending work, and its process is exiting.
    Drained,
}
