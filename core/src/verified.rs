//! Verified signatures. Only these are ever returned to a node (I5).
//!
//! A [`Verified`] can be created only by verifying a signature over sign bytes that this cosigner
//! has built itself. It does not cover vote extensions, for which the caller must use
//! [`extension_is_signed`].

use std::collections::BTreeMap;

use crate::frost::{FrostError, RawShare, SigningPackage};
use crate::key::ChainKey;
use crate::privval::{Extension, ExtensionSignature, Fields, FieldsDiff};
use crate::types::{Hrs, MemberId, Signature, Timestamp};

/// Fields and a signature that verified over their sign bytes under the validator's key.
///
/// It holds only what the signature covers: a timestamp that is not signed is not kept.
#[derive(Clone, Debug)]
pub struct Verified {
    fields: Fields,
    signature: Signature,
}

impl Verified {
    /// Verifies a signature from any source: an aggregate, a peer or the Raft state.
    pub fn check(key: &ChainKey, fields: &Fields, signature: &Signature) -> Option<Self> {
        let message = key.sign_bytes(fields);
        let accepted = key.verifier.accepts(&message, signature);
        accepted.then(|| Self::new(key, fields, signature.clone()))
    }

    /// Aggregates shares. `frost` verifies the result over the package's message, so that
    /// message must be the sign bytes of these fields.
    ///
    /// # Errors
    /// As for [`ChainKey::aggregate`], and if the package is for another message or key.
    pub fn aggregate(
        key: &ChainKey,
        fields: &Fields,
        package: &SigningPackage,
        shares: &BTreeMap<MemberId, RawShare>,
    ) -> Result<Self, FrostError> {
        if !package.is_for(&key.public_key, &key.sign_bytes(fields)) {
            return Err(FrostError::InvalidAggregate);
        }
        Ok(Self::new(key, fields, key.aggregate(package, shares)?))
    }

    fn new(key: &ChainKey, fields: &Fields, signature: Signature) -> Self {
        Self { fields: key.vote_encoding.signed_fields(fields), signature }
    }

    /// The fields that the signature covers.
    pub const fn fields(&self) -> &Fields {
        &self.fields
    }

    /// The signature and timestamp with which to answer a request for `asked`. `None` if
    /// anything but the timestamp differs from what was signed. The node receives the signed
    /// timestamp, so the answer is not a double sign.
    pub fn answer_for(&self, asked: &Fields) -> Option<(Signature, Timestamp)> {
        match self.fields.diff(asked) {
            FieldsDiff::Identical | FieldsDiff::TimestampOnly => {
                Some((self.signature.clone(), self.fields.timestamp()))
            }
            FieldsDiff::Different => None,
        }
    }

    /// The signature, for the Raft log and reports.
    pub const fn signature(&self) -> &Signature {
        &self.signature
    }
}

/// Whether the extension's replay-protected part and its unprotected (`non_rp`) part, if any, each
/// have a valid signature, and there is no other signature.
pub fn extension_is_signed(
    key: &ChainKey,
    hrs: Hrs,
    extension: Option<&Extension>,
    signature: Option<&ExtensionSignature>,
) -> bool {
    let (extension, signature) = match (extension, signature) {
        (Some(extension), Some(signature)) => (extension, signature),
        (None, None) => return true,
        (Some(_), None) | (None, Some(_)) => return false,
    };

    let non_rp_is_valid = match (extension.non_rp(), &signature.non_rp) {
        (Some(raw), Some(signature)) => key.verifier.accepts(raw, signature),
        (None, None) => true,
        (Some(_), None) | (None, Some(_)) => false,
    };

    let message = extension.sign_bytes(&key.chain, hrs);
    non_rp_is_valid && key.verifier.accepts(&message, &signature.replay_protected)
}

#[cfg(test)]
mod tests {
    use getrandom::SysRng;

    use super::*;
    use crate::frost::deal::deal;
    use crate::frost::{HedgeSecret, commit, sign};
    use crate::privval::{Vote, VoteKind};
    use crate::types::{ChainId, ClusterKey, Height, Round, SetupHash, Threshold};

    fn prevote(height: i64) -> Fields {
        let height = Height::new(height).unwrap();
        let round = Round::new(0).unwrap();
        Fields::Vote(Vote {
            kind: VoteKind::Prevote,
            height,
            round,
            block_id: None,
            timestamp: Timestamp::GO_ZERO,
        })
    }

    #[test]
    fn aggregate_verifies_only_for_the_fields_that_were_signed() {
        let threshold = Threshold::new(2, 2).unwrap();
        let mut dealt = deal(&[3; 32], threshold, &mut SysRng).unwrap();
        let public_shares = dealt
            .verifying_shares
            .iter()
            .map(|(member, share)| (*member, share.to_bytes().to_vec()));
        let cluster_key = ClusterKey {
            chain: ChainId::new("c").unwrap(),
            public_key: dealt.public_key.clone(),
            threshold: Some(threshold),
            generation: 1,
            verifying_shares: public_shares.collect(),
        };

        let hedge = HedgeSecret::random(&mut SysRng).unwrap();
        let mut nonces = BTreeMap::new();
        let mut commitments = BTreeMap::new();
        for member in dealt.shares.keys() {
            let (secret, public) = commit(&hedge, &mut SysRng).unwrap();
            nonces.insert(*member, secret);
            commitments.insert(*member, public);
        }

        let own = dealt.shares.remove(&MemberId::FIRST).unwrap();
        let key = ChainKey::new(MemberId::FIRST, &cluster_key, SetupHash([0; 32]), own).unwrap();
        let package = key.package(&commitments, &key.sign_bytes(&prevote(5))).unwrap();
        let share = |(member, nonces)| {
            let share =
                dealt.shares.get(&member).unwrap_or(key.split().unwrap().share.as_ref().unwrap());
            (member, sign(nonces, member, share, &package).unwrap())
        };
        let shares = nonces.into_iter().map(share).collect();

        assert!(Verified::aggregate(&key, &prevote(5), &package, &shares).is_ok());
        assert!(Verified::aggregate(&key, &prevote(6), &package, &shares).is_err());
    }
}
