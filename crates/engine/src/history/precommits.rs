//! The precommits that a cosigner's watermark has recently held. Blocks contain precommits, so the
//! chain check recognises the cluster's own votes by them after a restart.
//!
//! The list may be incomplete, and may be newer or older than the watermark. It can therefore show
//! that a cosigner knew a vote, but never that it did not.

use std::collections::VecDeque;

use cosigner_core::privval::{Fields, parse_sign_bytes, sign_bytes};
use cosigner_core::provenance::Claim;
use cosigner_core::types::{ChainId, KeyId, Step};

/// Far more blocks than the chain check usually lags behind.
const MAX_PRECOMMITS: usize = 128;

/// Oldest first. Each names its key, because a chain's key can be replaced.
#[derive(Clone, Debug, Default)]
pub(super) struct Precommits(VecDeque<(KeyId, Fields)>);

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoredPrecommit {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    /// Always in the standard encoding, regardless of the chain's vote encoding.
    #[prost(bytes = "vec", tag = "2")]
    sign_bytes: Vec<u8>,
}

impl StoredPrecommit {
    fn parse(&self) -> Option<(KeyId, Fields)> {
        let key = KeyId::from_bytes(self.key.as_slice().try_into().ok()?);
        Some((key, parse_sign_bytes(&self.sign_bytes).ok()?.1))
    }
}

impl Precommits {
    pub(super) fn add(&mut self, key: KeyId, fields: &Fields) {
        let entry = (key, fields.clone());
        if fields.hrs().step != Step::Precommit || self.0.back() == Some(&entry) {
            return;
        }

        if self.0.len() >= MAX_PRECOMMITS {
            self.0.pop_front();
        }
        self.0.push_back(entry);
    }

    pub(super) fn contains(&self, key: KeyId, claim: &Claim) -> bool {
        self.0.iter().any(|(own_key, fields)| *own_key == key && claim.matches(fields))
    }

    /// Skips entries that are damaged.
    pub(super) fn restore(&mut self, stored: &[StoredPrecommit]) {
        for (key, fields) in stored.iter().filter_map(StoredPrecommit::parse) {
            self.add(key, &fields);
        }
    }

    pub(super) fn to_stored(&self, chain: &ChainId) -> Vec<StoredPrecommit> {
        let encode = |(key, fields): &(KeyId, Fields)| StoredPrecommit {
            key: key.as_bytes().to_vec(),
            sign_bytes: sign_bytes(chain, fields),
        };
        self.0.iter().map(encode).collect()
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{Vote, VoteEncoding, VoteKind};
    use cosigner_core::types::{Height, PublicKey, Round, Timestamp};

    use super::*;

    fn vote(kind: VoteKind, height: i64, nanos: i32) -> Fields {
        Fields::Vote(Vote {
            kind,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::new(1_800_000_000, nanos).unwrap(),
        })
    }

    #[test]
    fn only_the_exact_recent_precommits_of_the_same_key_are_restored() {
        let [key, other_key] = [1, 2].map(|byte| PublicKey::ed25519([byte; 32]).id());
        let mut before = Precommits::default();
        for height in 1..=129 {
            before.add(key, &vote(VoteKind::Prevote, height, 0));
            (0..2).for_each(|_| before.add(key, &vote(VoteKind::Precommit, height, 0)));
        }
        let mut stored = before.to_stored(&ChainId::new("c").unwrap());
        stored[1].sign_bytes.pop();

        let mut after = Precommits::default();
        after.restore(&stored);
        let knows = |key, height, nanos| {
            let fields = vote(VoteKind::Precommit, height, nanos);
            after.contains(key, &Claim::Vote(fields, VoteEncoding::Standard))
        };

        assert!(knows(key, 2, 0) && knows(key, 129, 0));
        assert!(!knows(key, 1, 0), "it is too old");
        assert!(!knows(key, 3, 0), "its entry is damaged");
        assert!(!knows(key, 2, 1) && !knows(other_key, 2, 0));
    }
}
