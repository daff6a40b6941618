//! The protocol of the socket: a request and its replies, each one line of JSON.
//!
//! A key's *holders* are the cosigners that sign with it. A *staged* key is imported, but waits for
//! its old signer to stop. A *suspended* key has stopped because the chain showed a vote that the
//! cosigners did not sign.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::requests::{
    ActivationProgress, BeginRequest, ChainReply, ChainRequest, ChangeRequest, KeyReports, Reload,
    ResumeRequest, Withdrawal,
};
use crate::custody::{Change, SecretJson, Shard};
use crate::home::MemberChange;
use crate::protocol::Certificates;
use crate::rpc::RpcUrls;
use crate::types::{CertificatePin, ChainId, MemberId};

/// The maximum request size, including the newline.
pub(in crate::node) const MAX_REQUEST_BYTES: usize = 4096;
/// How long the cosigner may take for a request. A change of leader takes a second or two.
pub(in crate::node) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ControlRequest {
    LeaderTransfer {
        /// The new leader, or `None` for any peer.
        to: Option<u16>,
    },
    Certificate(CertificateChange),
    /// Add members to this cosigner's member list, or remove them.
    Members(MemberChange),
    /// Handle a change that is proposed once, and approved on each cosigner.
    Change(ChangeRequest),
    /// Activate a staged key, because its old signer has stopped.
    Begin(BeginRequest),
    /// Resume a suspended key on all its holders.
    Resume(ResumeRequest),
    /// Pause, resume, export or remove a chain on all its holders.
    Chain(ChainRequest),
    /// Generate a key with all cosigners (DKG). Progress replies follow until the key exists.
    NewKey {
        chain: ChainId,
        threshold: u16,
        /// Whether the key is BLS12-381 rather than Ed25519.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_bls: bool,
        /// The `rpc` setting of the new chain on all cosigners.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rpc: Option<RpcUrls>,
    },
    /// Import this cosigner's *shard*: its part of a key that another program has split, or a whole
    /// key. If it is the last shard, progress replies follow until all cosigners have shares of the
    /// key.
    AdoptShard(Shard),
    /// Reshare keys with all cosigners. Progress replies follow until the new shares are active.
    RenewShares {
        /// The chain, or `None` for all chains that have a split key.
        chain: Option<ChainId>,
        /// The new threshold, or `None` to keep the current one.
        threshold: Option<u16>,
        /// The members to add as holders.
        #[serde(default)]
        with: BTreeSet<MemberId>,
        /// The members to remove as holders.
        #[serde(default)]
        without: BTreeSet<MemberId>,
    },
    /// Reload the home directory. A [`ControlReply::Step`] means that the process will restart.
    Reload(Reload),
    /// Report the outcome of the last reload.
    Reloaded,
    /// Transfer leadership, finish, and end the process. The connection stays open until then.
    Drain {
        /// Drain even if the peers cannot sign without this cosigner.
        force: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ControlReply {
    /// This member is now the Raft leader.
    Leads {
        member: u16,
        term: u64,
    },
    /// The requested state is now in effect.
    #[serde(alias = "certificates")]
    Changed {
        /// Whether the request changed anything.
        changed: bool,
    },
    /// The change that these members have approved.
    Proposed {
        change: Change,
        by: Vec<MemberId>,
    },
    /// The progress of `cosigner begin`.
    Beginning(ActivationProgress),
    Withdrawn(Withdrawal),
    Keys(KeyReports),
    Chain(ChainReply),
    /// A step of the operation is complete. More replies may follow.
    Step {
        what: String,
    },
    /// The new shares of a key are active. More replies may follow.
    Shares(CreatedShares),
    /// The whole request is complete.
    Finished,
    /// The cosigner is stopping. Another reply follows when it has finished.
    Draining {
        leader: Option<u16>,
        /// The number of node connections that will be closed.
        validators: usize,
    },
    /// The cosigner has finished its pending work, and its process is exiting.
    Drained,
    NotLeader {
        me: u16,
        leader: Option<LeaderAddress>,
    },
    /// The request is invalid.
    #[serde(rename = "unfit")]
    Rejected {
        why: String,
    },
    /// The request failed; a later one may succeed.
    Failed {
        why: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreatedShares {
    pub chain: String,
    /// The validator's public key, in base64.
    pub public_key: String,
    pub threshold: u16,
    pub members: u16,
    pub generation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaderAddress {
    pub member: u16,
    pub address: String,
}

pub(in crate::node) fn to_line(message: &impl Serialize) -> SecretJson {
    SecretJson::encode(message, b"\n")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CertificateChange {
    Accept {
        member: MemberId,
        certificate: CertificatePin,
    },
    /// Stop accepting a member's next certificate, which it has not used yet.
    Cancel {
        member: MemberId,
    },
}

impl CertificateChange {
    /// Applies the change. Returns whether the certificates changed.
    pub fn apply(&self, certificates: &mut Certificates) -> Result<bool, String> {
        let changed = match *self {
            Self::Accept { member, certificate } => certificates.accept(member, certificate),
            Self::Cancel { member } => certificates.cancel(member),
        };
        changed.map_err(|error| error.to_string())
    }
}
