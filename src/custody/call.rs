//! What members ask each other while they make shares, as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::adopt::PublicShard;
use super::error::CustodyError;
use super::secret::{Bytes, Secret};
use crate::types::{ChainId, ClusterKey, MemberId, PublicKey, SetupHash, Threshold};

/// A question of one member to another, or to itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// What do you hold of this chain's key?
    Look {
        chain: ChainId,
    },
    /// Which shard of this chain's key have you, from your operator?
    Shard {
        chain: ChainId,
    },
    /// Put the whole key of this chain into your list, if all members name it. Members of 0.2.0 and before do not know this.
    ListWhole {
        chain: ChainId,
    },
    /// Check this, and deal if you are a dealer.
    Deal(Proposal),
    /// These are the dealings of all dealers.
    Agree {
        run: Bytes,
        /// By dealer.
        dealings: BTreeMap<MemberId, Bytes>,
    },
    /// Fetch your parts from the dealers, and store your share.
    Store {
        run: Bytes,
    },
    /// Give me my part of what you have dealt. Only for who has the same dealings.
    Part {
        run: Bytes,
        /// Hash of the dealings that the caller has.
        transcript: Bytes,
    },
    /// Put this generation in force.
    Use {
        chain: ChainId,
        generation: Generation,
        /// The edition of the member list that has it.
        serial: u64,
        key: SplitKey,
    },
    Forget {
        chain: ChainId,
        generation: Generation,
    },
    /// What have you signed with this chain's key?
    Marks {
        chain: ChainId,
    },
    /// These are settings of this chain, as lines of `cosigner.toml`: take them if it is new to you. Members of 0.2.0 and before
    /// do not know this.
    Settings {
        chain: ChainId,
        lines: String,
    },
    /// Which settings of this chain may others take over? Members of 0.2.0 and before do not know this.
    TellSettings {
        chain: ChainId,
    },
    /// Take over what the others have signed with shares that are gone.
    Settle {
        chain: ChainId,
        generation: Generation,
    },
}

/// What all members know of a generation of shares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SplitKey {
    public_key: Bytes,
    threshold: u16,
    verifying_shares: BTreeMap<MemberId, Bytes>,
}

impl SplitKey {
    /// The public part of a key in the member list.
    pub fn of(key: &ClusterKey) -> Self {
        let shares = key.verifying_shares.iter();
        Self {
            public_key: Bytes(key.public_key.as_bytes().to_vec()),
            threshold: key.threshold.map_or(0, Threshold::t),
            verifying_shares: shares.map(|(id, share)| (*id, Bytes(share.clone()))).collect(),
        }
    }

    /// As the member list has it.
    pub fn listed(self, chain: &ChainId, generation: u32) -> Result<ClusterKey, CustodyError> {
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    /// Names the run: random.
    pub run: Bytes,
    pub chain: ChainId,
    /// The shards of all members, if these are what the dealers deal. `None` for shares in force, and a new key.
    pub shards: Option<BTreeMap<MemberId, PublicShard>>,
    pub holders: BTreeSet<MemberId>,
    pub threshold: u16,
    pub generation: u32,
    /// Hash of the member list that all must have, without this chain's key.
    pub list: SetupHash,
    /// The members that deal their shares of the present key, and the public half of each share. `None` for
    /// a new key, of which all deal a part.
    pub dealers: Option<BTreeMap<MemberId, Bytes>>,
    /// A new key is one of BLS12-381. Members of 0.2.0 and before refuse that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_bls: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CallReply {
    Refused(String),
    /// To [`Call::Look`].
    Holds(Holding),
    /// To [`Call::Shard`]: what everybody may know of it, if there is one.
    Shard(Option<PublicShard>),
    /// To [`Call::Deal`]: this member's dealing, if it is a dealer.
    Dealt(Option<Bytes>),
    /// To [`Call::Agree`]: the hash of all dealings.
    Agreed(Bytes),
    /// To [`Call::Part`].
    Part(Secret),
    /// To [`Call::Store`].
    Stored(Generation),
    /// To [`Call::Marks`]: its record, if there is one.
    Marks(Option<Bytes>),
    /// To [`Call::TellSettings`]: lines of `cosigner.toml`.
    Settings(String),
    Done,
    /// It is so now, and something is left to do for the operator of this member.
    DoneBut(String),
}

/// What a member holds of one chain's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holding {
    /// The edition of its member list.
    pub serial: u64,
    /// Hash of its member list, without this chain's key.
    pub list: SetupHash,
    /// With which shares it coordinates.
    pub in_force: Option<Generation>,
    pub held: BTreeSet<Generation>,
    /// Whether it knows all that was signed with shares that other members had.
    pub is_settled: bool,
    /// Whether its disk is proven to be current (I8).
    pub is_proven: bool,
    /// It gives no shares of generations before this one.
    pub lowest: u32,
    /// Whether its process signs for the chain: not before the start after it got its first share.
    pub serves: bool,
}

/// A generation of a key's shares. Ordered by number; of two that were made at once, the hash decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "(u32, SetupHash)", from = "(u32, SetupHash)")]
pub struct Generation {
    /// Counts up, from 1.
    pub number: u32,
    /// Hash of members and key in this generation.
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

    /// Members of two releases hash a proposal as this text, and must come to the same.
    #[test]
    fn a_call_is_the_text_that_it_was_in_0_2_0() {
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
