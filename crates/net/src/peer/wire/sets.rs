//! Converts signing sets, and the signature shares for them, to and from protobuf. A signing set
//! lists the cosigners that are to make one FROST signature, each with its nonce commitment. It
//! belongs to one `Part` of a request: the vote or one of its extensions.

use std::collections::BTreeSet;

use cosigner_core::frost::{RawCommitment, RawShare};
use cosigner_engine::protocol::{Part, SetShare, Signer, SigningSet};

use super::fields::{decode_incarnation, encode_incarnation, members};
use super::{MAX_SETS, MAX_SIGNERS, WireError, array, check_limit, pb};

pub(super) fn encode_shares(
    field: &'static str,
    part: Part,
    shares: &[SetShare],
) -> Result<Vec<pb::SetShare>, WireError> {
    let shares = shares.iter().filter(|share| share.part == part);
    check_set_ids(field, shares.clone().map(|share| share.set))?;
    let encoded = |share: &SetShare| pb::SetShare { set: share.set, share: share.share.0.to_vec() };
    Ok(shares.map(encoded).collect())
}

/// Encodes the sets of one part. Each part has its own list on the wire.
pub(super) fn encode_sets(
    field: &'static str,
    part: Part,
    sets: &[SigningSet],
) -> Result<Vec<pb::SigningSet>, WireError> {
    let sets = sets.iter().filter(|set| set.part == part);
    check_set_ids(field, sets.clone().map(|set| set.id))?;
    sets.map(encode_set).collect()
}

/// Refuses a list that has too many signing sets, or names one twice.
fn check_set_ids(
    field: &'static str,
    ids: impl Iterator<Item = u32> + Clone,
) -> Result<(), WireError> {
    check_limit(field, MAX_SETS, ids.clone().count())?;
    let mut seen = BTreeSet::new();
    for id in ids {
        if !seen.insert(id) {
            return Err(WireError::Duplicate { field, id });
        }
    }
    Ok(())
}

pub(super) fn decode_shares(
    field: &'static str,
    part: Part,
    shares: &[pb::SetShare],
) -> Result<Vec<SetShare>, WireError> {
    check_set_ids(field, shares.iter().map(|share| share.set))?;
    let checked = |share: &pb::SetShare| {
        Ok(SetShare { set: share.set, part, share: RawShare(array("share", &share.share)?) })
    };
    shares.iter().map(checked).collect()
}

pub(super) fn decode_sets(
    field: &'static str,
    part: Part,
    sets: Vec<pb::SigningSet>,
) -> Result<Vec<SigningSet>, WireError> {
    check_set_ids(field, sets.iter().map(|set| set.id))?;
    sets.into_iter().map(|set| signing_set(set, part)).collect()
}

fn signing_set(set: pb::SigningSet, part: Part) -> Result<SigningSet, WireError> {
    let signers = members("signers", set.signers, |signer| {
        let incarnation = decode_incarnation(signer.incarnation)?;
        let commitment = RawCommitment(array("commitment", &signer.commitment)?);
        Ok((signer.member, Signer { incarnation, commitment }))
    })?;
    Ok(SigningSet { id: set.id, part, signers })
}

fn encode_set(set: &SigningSet) -> Result<pb::SigningSet, WireError> {
    check_limit("signers", MAX_SIGNERS, set.signers.len())?;
    if set.signers.is_empty() {
        return Err(WireError::Empty("signers"));
    }

    let signers = set.signers.iter().map(|(member, signer)| pb::Signer {
        member: u32::from(member.get()),
        incarnation: Some(encode_incarnation(signer.incarnation)),
        commitment: signer.commitment.0.to_vec(),
    });
    Ok(pb::SigningSet { id: set.id, signers: signers.collect() })
}
