//! The replies on the control socket. Their serde names are part of the protocol.

use cosigner_core::types::ChainId;
use cosigner_engine::call::{Call, CallError, Channel};
use cosigner_engine::custody::{Bytes, HolderReports, SecretJson};
use cosigner_engine::key_state::KeyKeeper;
use serde::{Deserialize, Serialize};

pub(crate) fn to_line<C: Call>(reply: C::Reply) -> SecretJson {
    SecretJson::encode(&Channel::ControlSocket.encode::<C>(&Ok(reply)), b"\n")
}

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
pub struct ChainReports {
    pub holders: HolderReports,
    /// The sign bytes and signature that Raft replicated last. They are not verified.
    pub last_signed: Option<(Bytes, Bytes)>,
}

impl ChainReports {
    pub(crate) async fn collect(keeper: &KeyKeeper, chain: ChainId) -> Result<Self, CallError> {
        Ok(Self {
            holders: keeper.survey(&chain).await?,
            last_signed: keeper.last_signature(&chain),
        })
    }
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
