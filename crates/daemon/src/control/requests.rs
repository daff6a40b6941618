//! The requests on the control socket, each paired with its reply. A request is one line of JSON.
//! Tags and serde names are part of the protocol.

use std::collections::BTreeSet;

use cosigner_core::types::{CertificatePin, ChainId, MemberId};
use cosigner_engine::call;
use cosigner_engine::chain::RpcUrls;
use cosigner_engine::custody::{Change, Goal, Pending, Shard};
use cosigner_engine::key_state::Withdrawal;
use cosigner_engine::protocol::Certificates;
use cosigner_home::commands::MemberChange;
use serde::{Deserialize, Serialize};

use super::replies::{
    ChainReports, Changed, DrainProgress, Leadership, ReloadProgress, ShareProgress,
};

/// The tags under which requests are nested in the JSON. The tag of such a request has two parts,
/// as in `change.approve`.
pub(crate) const TAG_GROUPS: [&str; 2] = ["chain", "change"];

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferLeadership {
    /// The new leader, or `None` for any peer.
    pub to: Option<u16>,
}
call!(TransferLeadership: "leader_transfer" => Leadership);

/// Transfer leadership, finish, and end the process. The connection stays open until then.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// Drain even if the peers cannot sign without this cosigner.
    pub force: bool,
}
call!(Drain: "drain" => DrainProgress);

/// Reload the home directory, for this reason.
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
call!(Reload: "reload" => ReloadProgress);

/// Report the outcome of the last reload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShowReload;
call!(ShowReload: "reloaded" => ReloadProgress);

#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeMembers(pub MemberChange);
call!(ChangeMembers: "members" => Changed: "changed");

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
call!(CertificateChange: "certificate" => Changed: "changed");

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

/// Announce this cosigner's new address to its peers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AnnounceAddress(pub String);
call!(AnnounceAddress: "change.address" => Changed: "changed");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListProposals;
call!(ListProposals: "proposals" => Vec<Pending>: "proposals");

/// Name the action that has just completed without this cosigner's approval, on this chain or on any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShowMissed(pub Option<ChainId>);
call!(ShowMissed: "missed" => Option<(ChainId, Goal)>: "missed");

/// Withdraw all approvals of this cosigner.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Withdraw;
call!(Withdraw: "withdraw" => Withdrawal: "withdrawn");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApproveChange(pub(crate) Change);
call!(ApproveChange: "change.approve" => Changed: "changed");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReportChain(pub ChainId);
call!(ReportChain: "chain.report" => ChainReports: "chain.reports");

/// Generate a key with all cosigners (DKG).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GenerateKey {
    pub chain: ChainId,
    pub threshold: u16,
    /// Whether the key is BLS12-381 rather than Ed25519.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bls: bool,
    /// The `rpc` setting of the new chain on all cosigners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpc: Option<RpcUrls>,
    /// Its `bech32_prefix` setting on all cosigners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bech32_prefix: Option<String>,
    /// The addresses of its nodes on all cosigners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub validators: Vec<String>,
}
call!(GenerateKey: "new_key" => ShareProgress);

/// Imports this cosigner's shard. If it is the last one, all cosigners get shares of the key.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImportShard(pub Shard);
call!(ImportShard: "adopt_shard" => ShareProgress);

/// Like [`ImportShard`], for several keys, after which the cosigners restart only once.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImportShards(pub Vec<Shard>);
call!(ImportShards: "adopt_shards" => ShareProgress);

/// Reshare keys with all cosigners.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reshare {
    /// The chain, or `None` for all chains that have a split key.
    pub chain: Option<ChainId>,
    /// The new threshold, or `None` to keep the current one.
    pub threshold: Option<u16>,
    /// The members to add as holders.
    #[serde(default)]
    pub with: BTreeSet<MemberId>,
    /// The members to remove as holders.
    #[serde(default)]
    pub without: BTreeSet<MemberId>,
}
call!(Reshare: "renew_shares" => ShareProgress);
