//! Checks that apply to every request for a share or an approval, before the double-sign rule.
//!
//! The request must name this cosigner's key and [setup], and valid [signing sets] (I6). It must
//! not name a superseded [incarnation], because that process may be running on a stale disk (I8).
//!
//! [setup]: crate::types::SetupHash
//! [signing sets]: crate::protocol::SigningSet
//! [incarnation]: crate::types::Incarnation

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ChainState, Participant};
use crate::key::ChainKey;
use crate::privval::Fields;
use crate::protocol::{Failure, SigningSet};
use crate::state_current::StateCurrent;
use crate::types::{Incarnation, KeyId, MemberId, SetupHash};

/// The maximum number of signing sets in one request.
const MAX_SIGNING_SETS: usize = 16;

/// This cosigner's identity and disk state, and the incarnations that it has recorded of its peers.
pub(super) struct LocalMember<'a> {
    me: MemberId,
    incarnation: Incarnation,
    incarnations: &'a BTreeMap<MemberId, Incarnation>,
    state_current: Option<StateCurrent>,
}

impl<'a> LocalMember<'a> {
    pub(super) const fn new(participant: &'a Participant) -> Self {
        let Participant { me, incarnation, state_current, ref incarnations, .. } = *participant;
        Self { me, incarnation, incarnations, state_current }
    }
}

/// Checks that the request names this key and a usable setup of it, that no watermark write has
/// failed, and that this cosigner's disk is proven current (I8). Returns the key in that setup.
pub(super) fn check_key<'s>(
    state: &'s ChainState,
    local: &LocalMember<'_>,
    key: KeyId,
    setup: SetupHash,
) -> Result<(StateCurrent, &'s Arc<ChainKey>), Failure> {
    if state.stopped {
        return Err(Failure::State);
    }
    if key != state.key.id {
        return Err(Failure::UnknownKey);
    }

    let key = state.generation(setup).ok_or(Failure::OtherSetup)?;
    Ok((local.state_current.filter(|receipt| receipt.covers(key)).ok_or(Failure::Fenced)?, key))
}

/// Runs [`check_key`], and also checks that the key is split.
pub(super) fn check_split_key<'s>(
    state: &'s ChainState,
    local: &LocalMember<'_>,
    key_id: KeyId,
    setup: SetupHash,
) -> Result<(StateCurrent, &'s Arc<ChainKey>), Failure> {
    let (state_current, key) = check_key(state, local, key_id, setup)?;
    if key.is_whole() { Err(Failure::Malformed) } else { Ok((state_current, key)) }
}

/// Checks that the chain check is not withholding signatures.
pub(super) fn check_hold(state: &ChainState, fields: &Fields) -> Result<(), Failure> {
    match state.hold.withholds(&state.record, fields.hrs().height) {
        Some(_) => Err(Failure::Fenced),
        None => Ok(()),
    }
}

/// Checks that a named signer is a member, and that its incarnation is not superseded as far as
/// this cosigner knows.
pub(super) fn check_signer(
    key: &ChainKey,
    local: &LocalMember<'_>,
    member: MemberId,
    incarnation: Incarnation,
) -> Result<(), Failure> {
    if !key.members.contains(&member) {
        return Err(Failure::Malformed);
    }

    // I8: the request must name this cosigner's current incarnation, and no incarnation of a peer
    // below the recorded one. The check runs in the same critical section as the rule and the
    // write.
    if member == local.me && incarnation != local.incarnation {
        return Err(Failure::OtherIncarnation);
    }
    if local.incarnations.get(&member).is_some_and(|least| incarnation < *least) {
        return Err(Failure::SupersededSigner);
    }
    Ok(())
}

/// Checks that each set has t members including this cosigner, each in its current incarnation.
pub(super) fn check_sets(
    key: &ChainKey,
    local: &LocalMember<'_>,
    sets: &[SigningSet],
) -> Result<(), Failure> {
    if !key.has_nonces() || sets.is_empty() || sets.len() > MAX_SIGNING_SETS {
        return Err(Failure::Malformed);
    }

    for set in sets {
        if set.signers.len() != usize::from(key.threshold.t()) {
            return Err(Failure::Malformed);
        }
        for (&member, signer) in &set.signers {
            check_signer(key, local, member, signer.incarnation)?;
        }
        if !set.signers.contains_key(&local.me) {
            return Err(Failure::Malformed);
        }
    }
    Ok(())
}
