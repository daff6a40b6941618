//! The JSON messages that cosigners exchange in a [run](crate::custody), which creates a new
//! [`Generation`] of shares.
//!
//! Each dealer publishes a dealing with its commitments, and gives each holder a secret part. A
//! holder's share is the sum of its parts.
//!
//! Invariant I8 is defined in `docs/internals/design.md`.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{ChainId, ClusterKey, MemberId, PublicKey, SetupHash, Threshold};
use serde::{Deserialize, Serialize};

use super::adopt::PublicShard;
use super::error::CustodyError;
use super::secret::{Bytes, Secret};

/// A request from one cosigner to a peer, or to itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Report the local state of this chain's key.
    Look { chain: ChainId },
    /// Report the shard of this chain's key that the local operator has imported.
    Shard { chain: ChainId },
    /// Add this chain's whole key to the member list, if all cosigners have imported it.
    ListWhole { chain: ChainId },
    /// Check the proposal, and deal if it names the receiver as a dealer.
    Deal(Proposal),
    /// Accept the dealings of all dealers, and return their hash.
    Agree {
        run: Bytes,
        /// By dealer.
        dealings: BTreeMap<MemberId, Bytes>,
    },
    /// Fetch the parts from the dealers, and store the resulting share.
    Store { run: Bytes },
    /// Return the caller's part of the receiver's dealing. The caller must have the same dealings.
    Part {
        run: Bytes,
        /// Hash of the dealings that the caller has.
        transcript: Bytes,
    },
    /// Activate this generation.
    Use {
        chain: ChainId,
        generation: Generation,
        /// The version of the member list that contains the generation.
        serial: u64,
        key: SplitKey,
    },
    /// Wipe the generations before this one.
    Forget { chain: ChainId, generation: Generation },
    /// Return the watermark record of this chain's key.
    Marks { chain: ChainId },
    /// Apply these lines of `cosigner.toml` if the chain is new to the receiver.
    Settings { chain: ChainId, lines: String },
    /// Return the chain's settings that peers may copy.
    TellSettings { chain: ChainId },
    /// Learn from the other holders what was signed with the retired shares.
    Settle { chain: ChainId, generation: Generation },
}

/// The public data of a generation of shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitKey {
    public_key: Bytes,
    threshold: u16,
    verifying_shares: BTreeMap<MemberId, Bytes>,
}

impl SplitKey {
    pub fn from_key(key: &ClusterKey) -> Self {
        let shares = key.verifying_shares.iter();
        Self {
            public_key: Bytes(key.public_key.as_bytes().to_vec()),
            threshold: key.threshold.map_or(0, Threshold::t),
            verifying_shares: shares.map(|(id, share)| (*id, Bytes(share.clone()))).collect(),
        }
    }

    /// Converts the key to its entry in the member list.
    pub fn into_cluster_key(
        self,
        chain: &ChainId,
        generation: u32,
    ) -> Result<ClusterKey, CustodyError> {
        let verifying_shares: BTreeMap<_, _> =
            self.verifying_shares.into_iter().map(|(member, share)| (member, share.0)).collect();
        let n = u16::try_from(verifying_shares.len()).unwrap_or(u16::MAX);

        Ok(ClusterKey {
            chain: chain.clone(),
            public_key: PublicKey::splittable(&self.public_key.0)
                .ok_or(CustodyError::DifferentDealings)?,
            threshold: Some(Threshold::new(self.threshold, n)?),
            generation,
            verifying_shares,
        })
    }
}

/// The leader's proposal for a new generation of shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    /// The random ID of the run.
    pub run: Bytes,
    pub chain: ChainId,
    /// The shards of all cosigners, in an import. `None` for a reshare or a new key.
    pub shards: Option<BTreeMap<MemberId, PublicShard>>,
    pub holders: BTreeSet<MemberId>,
    pub threshold: u16,
    pub generation: u32,
    /// The hash of the member list that all cosigners must have, excluding this chain's key.
    pub list: SetupHash,
    /// The cosigners that deal their shares of the existing key, with their verifying shares.
    /// `None` for a new key, to which all holders contribute.
    pub dealers: Option<BTreeMap<MemberId, Bytes>>,
    /// Whether a new key uses BLS12-381.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bls: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CallReply {
    Refused(String),
    /// Reply to [`Call::Look`].
    Holds(Holding),
    /// Reply to [`Call::Shard`]: the shard's public data, if there is a shard.
    Shard(Option<PublicShard>),
    /// Reply to [`Call::Deal`]: the sender's dealing, if it is a dealer.
    Dealt(Option<Bytes>),
    /// Reply to [`Call::Agree`]: the hash of all dealings.
    Agreed(Bytes),
    /// Reply to [`Call::Part`].
    Part(Secret),
    /// Reply to [`Call::Store`].
    Stored(Generation),
    /// Reply to [`Call::Marks`]: the watermark record, if there is one.
    Marks(Option<Bytes>),
    /// Reply to [`Call::TellSettings`]: lines of `cosigner.toml`.
    Settings(String),
    Done,
    /// The step succeeded, but the sender's operator still has to do what this message says.
    DoneBut(String),
}

/// The state of one chain's key on a cosigner, as reported to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holding {
    /// The version of its member list.
    pub serial: u64,
    /// The hash of its member list, excluding this chain's key.
    pub list: SetupHash,
    /// The active generation, with which it coordinates signing.
    #[serde(rename = "in_force")]
    pub active: Option<Generation>,
    pub held: BTreeSet<Generation>,
    /// Whether it knows everything that was signed with the previous holders' shares.
    pub is_settled: bool,
    /// Whether its disk is proven to be current (I8).
    pub is_proven: bool,
    /// It refuses to sign with generations before this number.
    #[serde(rename = "lowest")]
    pub min_generation: u32,
    /// Whether its process signs for the chain. After it gets its first share, that requires a
    /// restart.
    pub serves: bool,
}

/// A generation of a key's shares. Generations are ordered by number, and the hash breaks the tie
/// between two that were created concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "(u32, SetupHash)", from = "(u32, SetupHash)")]
pub struct Generation {
    /// Starts at 1.
    pub number: u32,
    /// The hash of the members and the key in this generation.
    pub setup: SetupHash,
}

impl From<Generation> for (u32, SetupHash) {
    fn from(Generation { number, setup }: Generation) -> Self {
        (number, setup)
    }
}

impl From<(u32, SetupHash)> for Generation {
    fn from((number, setup): (u32, SetupHash)) -> Self {
        Self { number, setup }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cosigners hash a proposal in this encoding, so it must be identical across releases.
    #[test]
    fn call_encoding_is_unchanged_since_0_2_0() {
        let hash = "ab".repeat(32);
        let shard =
            r#"{"public_key":"01","verifying_share":"02","threshold":2,"last_signed":[5,0,3]}"#;
        let deal = format!(
            r#"{{"deal":{{"run":"0f","chain":"c-1","shards":{{"1":{shard}}},"holders":[1,3],"threshold":2,"generation":4,"list":"{hash}","dealers":{{"3":"02"}}}}}}"#
        );
        let forget = format!(r#"{{"forget":{{"chain":"c-1","generation":[4,"{hash}"]}}}}"#);

        for text in [deal, forget] {
            let call: Call = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&call).unwrap(), text);
        }

        assert!(serde_json::from_str::<Call>(r#"{"look":{"chain":""}}"#).is_err());
    }
}
