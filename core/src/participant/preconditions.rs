//! Checks that apply to every request for a share or an approval: key, setup, signing sets and
//! incarnations.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ChainState, Participant};
use crate::key::ChainKey;
use crate::protocol::{Failure, SigningSet};
use crate::state_current::StateCurrent;
use crate::types::{Incarnation, KeyId, MemberId, SetupHash};

/// Most signing sets in one request.
const MOST_SETS: usize = 16;

/// This member, and what it knows of the incarnations of others.
pub(super) struct LocalMember<'a> {
    me: MemberId,
    incarnation: Incarnation,
    incarnations: &'a BTreeMap<MemberId, Incarnation>,
    state_current: Option<StateCurrent>,
}

impl<'a> LocalMember<'a> {
    pub(super) const fn of(own: &'a Participant) -> Self {
        let Participant { me, incarnation, state_current, ref incarnations, .. } = *own;
        Self { me, incarnation, incarnations, state_current }
    }
}

/// Checks that the request names this key and a setup of it, that the watermark can be written, and
/// that the disk of this member is proven to be current (I8). Returns the key in that setup.
pub(super) fn key<'s>(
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
    Ok((local.state_current.filter(|it| it.covers(key)).ok_or(Failure::Fenced)?, key))
}

/// As [`key`]. Also checks that the key is split.
pub(super) fn split_key<'s>(
    state: &'s ChainState,
    local: &LocalMember<'_>,
    named: KeyId,
    setup: SetupHash,
) -> Result<(StateCurrent, &'s Arc<ChainKey>), Failure> {
    let (state_current, key) = key(state, local, named, setup)?;
    if key.is_whole() { Err(Failure::Malformed) } else { Ok((state_current, key)) }
}

/// Checks that a named signer is a member, and that its incarnation is not superseded as far as
/// this member knows.
pub(super) fn check_signer(
    key: &ChainKey,
    local: &LocalMember<'_>,
    member: MemberId,
    incarnation: Incarnation,
) -> Result<(), Failure> {
    if !key.members.contains(&member) {
        return Err(Failure::Malformed);
    }
    // I8: the request must name the present incarnation of this member, and for every other member
    // none below the recorded one. The check runs in the same critical section as the rule and the
    // write.
    if member == local.me && incarnation != local.incarnation {
        return Err(Failure::OtherIncarnation);
    }
    if local.incarnations.get(&member).is_some_and(|least| incarnation < *least) {
        return Err(Failure::SupersededSigner);
    }
    Ok(())
}

/// Checks that each set has t members, this one included, each in its present incarnation.
pub(super) fn sets(
    key: &ChainKey,
    local: &LocalMember<'_>,
    sets: &[SigningSet],
) -> Result<(), Failure> {
    if !key.has_nonces() || sets.is_empty() || sets.len() > MOST_SETS {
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
