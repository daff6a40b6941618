//! How a chain lays out the sign bytes of a vote.
//!
//! The encoding decides only which bytes a signature covers. The double-sign rule compares
//! [`Fields`], and the watermark file always stores them in the standard encoding. Changing the
//! encoding, or cosigners that disagree on it, can therefore produce a signature that the chain
//! rejects, but never one for a second block.

use std::fmt;
use std::str::FromStr;

use super::dialect::UnknownValue;
use super::fields::Fields;
use crate::types::Timestamp;

/// The layout of a vote's sign bytes. Proposals and vote extensions are the same in all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum VoteEncoding {
    /// CometBFT's `CanonicalVote`.
    #[default]
    Standard,
    /// `CanonicalVote` without its timestamp, so that the signatures of a commit can be aggregated.
    /// Berachain's fork of CometBFT uses it.
    NoTimestamp,
}

impl VoteEncoding {
    /// Every encoding.
    pub const ALL: &[Self] = &[Self::Standard, Self::NoTimestamp];

    /// The value in `cosigner.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::NoTimestamp => "no_timestamp",
        }
    }

    /// The fields as a signature covers them. A vote whose timestamp is not signed gets Go's zero
    /// time: that is what the node sends, and it halts if a reply carries any other time.
    #[must_use]
    pub fn signed_fields(self, fields: &Fields) -> Fields {
        match (self, fields) {
            (Self::NoTimestamp, Fields::Vote(_)) => fields.with_timestamp(Timestamp::GO_ZERO),
            (Self::NoTimestamp, Fields::Proposal(_)) | (Self::Standard, _) => fields.clone(),
        }
    }

    /// The encoding that the node that requested `fields` appears to use: only nodes that do not
    /// sign a vote's timestamp leave it unset. `None` for a proposal, which always has one.
    pub fn from_request(fields: &Fields) -> Option<Self> {
        match fields {
            Fields::Vote(vote) if vote.timestamp == Timestamp::GO_ZERO => Some(Self::NoTimestamp),
            Fields::Vote(_) => Some(Self::Standard),
            Fields::Proposal(_) => None,
        }
    }
}

impl FromStr for VoteEncoding {
    type Err = UnknownValue;

    fn from_str(text: &str) -> Result<Self, UnknownValue> {
        let found = Self::ALL.iter().copied().find(|encoding| encoding.name() == text);
        found.ok_or_else(|| UnknownValue {
            allowed: "\"standard\" or \"no_timestamp\"",
            found: text.to_owned(),
        })
    }
}

impl fmt::Display for VoteEncoding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::privval::fixtures::{any_fields, chain, precommit, proposal};
    use crate::privval::{
        CanonicalError, Dialect, RawAllowed, RawBytes, RawMessage, RawRefused, Vote, VoteKind,
        parse_sign_bytes, sign_bytes,
    };
    use crate::types::{ChainId, Height, Round};

    fn nil_prevote(height: i64) -> Fields {
        Fields::Vote(Vote {
            kind: VoteKind::Prevote,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::GO_ZERO,
        })
    }

    fn is_refused_as_raw_bytes(bytes: Vec<u8>) -> bool {
        let dialect = Dialect { raw_bytes: RawBytes::SignBytes, ..Dialect::default() };
        let verdict = RawAllowed::new(&chain(), &dialect, &RawMessage::Plain(bytes));
        matches!(verdict, Err(RawRefused::Consensus(_)))
    }

    #[test]
    fn a_vote_without_a_timestamp_matches_the_bytes_of_berachains_node() {
        let berachain = ChainId::new("mainnet-beacon-80094").unwrap();
        let bytes = VoteEncoding::NoTimestamp.sign_bytes(&berachain, &nil_prevote(8));
        assert_eq!(
            hex::encode(bytes),
            "21080111080000000000000032146d61696e6e65742d626561636f6e2d3830303934"
        );
    }

    #[test]
    fn a_proposal_keeps_its_timestamp() {
        let fields = proposal(0, -1);
        let encoding = VoteEncoding::NoTimestamp;
        assert_eq!(encoding.sign_bytes(&chain(), &fields), sign_bytes(&chain(), &fields));
        assert_eq!(encoding.signed_fields(&fields), fields);
    }

    #[test]
    fn the_standard_parser_rejects_a_vote_without_a_timestamp() {
        let bytes = VoteEncoding::NoTimestamp.sign_bytes(&chain(), &precommit());
        assert_eq!(parse_sign_bytes(&bytes), Err(CanonicalError::Malformed));
    }

    /// Raw bytes of exactly 32 bytes take a narrower check, so that hashes can be signed.
    #[test]
    fn a_vote_as_long_as_a_hash_is_refused_as_raw_bytes() {
        let chain = ChainId::new("c".repeat(18)).unwrap();
        let bytes = VoteEncoding::NoTimestamp.sign_bytes(&chain, &nil_prevote(8));
        assert_eq!(bytes.len(), 32);
        assert!(is_refused_as_raw_bytes(bytes));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn sign_bytes_parse_back_to_the_signed_fields(fields in any_fields()) {
            for encoding in VoteEncoding::ALL {
                let parsed = VoteEncoding::parse_any(&encoding.sign_bytes(&chain(), &fields));
                prop_assert_eq!(parsed, Ok((chain(), encoding.signed_fields(&fields))));
            }
        }

        #[test]
        fn sign_bytes_in_every_encoding_are_refused_as_raw_bytes(fields in any_fields()) {
            for encoding in VoteEncoding::ALL {
                prop_assert!(is_refused_as_raw_bytes(encoding.sign_bytes(&chain(), &fields)));
            }
        }
    }
}
