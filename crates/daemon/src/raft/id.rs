//! Raft IDs, which combine a member ID with the generation of that member's Raft state.
//!
//! A member that lost its state must not return under an ID that has already voted, so it takes a
//! new generation. A cluster of two is the exception, because the other member is in every
//! majority.

use std::collections::BTreeSet;

use cosigner_core::types::{MemberId, MemberIdError};
use cosigner_home::store::{Batch, Store};

use super::types::META;
use super::{FIRST_GENERATION, RaftError};

pub(super) const GENERATION_KEY: &[u8] = b"birth";
const MEMBER_BITS: u32 = 8;
const MEMBER_MASK: u64 = (1 << MEMBER_BITS) - 1;

/// A member in one generation of its Raft state. The numeric form is generation × 256 + member ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId {
    member: MemberId,
    raft_generation: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftIdError {
    /// Generations start at 1 and must leave 8 bits for the member ID.
    #[error("Raft generation {0} is out of range (1 to 2^56 - 1)")]
    Generation(u64),
    /// The low 8 bits are not a valid member ID.
    #[error("Raft ID {id} does not contain a valid member ID: {source}")]
    Member { id: u64, source: MemberIdError },
}

impl RaftId {
    pub const fn new(member: MemberId, raft_generation: u64) -> Result<Self, RaftIdError> {
        if raft_generation == 0 || raft_generation > u64::MAX >> MEMBER_BITS {
            return Err(RaftIdError::Generation(raft_generation));
        }
        Ok(Self { member, raft_generation })
    }

    /// Parses the numeric form. Fails if the member ID or the generation is out of range.
    pub fn from_number(id: u64) -> Result<Self, RaftIdError> {
        let member =
            MemberId::new(id & MEMBER_MASK).map_err(|source| RaftIdError::Member { id, source })?;
        Self::new(member, id >> MEMBER_BITS)
    }

    pub const fn number(self) -> u64 {
        self.raft_generation << MEMBER_BITS | self.member.get() as u64
    }

    pub const fn member(self) -> MemberId {
        self.member
    }

    /// The generation of the member's Raft state, starting at 1.
    pub const fn raft_generation(self) -> u64 {
        self.raft_generation
    }
}

/// The voters of a new cluster.
pub(super) fn first_voters(members: &BTreeSet<MemberId>) -> Result<BTreeSet<u64>, RaftIdError> {
    members
        .iter()
        .map(|member| RaftId::new(*member, FIRST_GENERATION).map(RaftId::number))
        .collect()
}

/// Initializes a new store for Raft. All members of a new cluster have generation 1. A member that
/// lost its state takes a generation that it has never used, unless the cluster has two members.
///
/// # Errors
/// [`RaftError::StateExists`] if the store is already initialized.
pub fn create_state(store: &Store, raft_generation: u64) -> Result<(), RaftError> {
    if raft_generation == 0 || raft_generation > u64::MAX >> MEMBER_BITS {
        return Err(RaftIdError::Generation(raft_generation).into());
    }
    if let Some(found) = raft_generation_of(store)? {
        return Err(RaftError::StateExists { raft_generation: found });
    }

    Ok(store.commit_blocking(Batch::new().put(
        META,
        GENERATION_KEY,
        &raft_generation.to_be_bytes(),
    ))?)
}

/// Returns the Raft generation of a store, or `None` if the store is not initialized for Raft.
///
/// # Errors
/// [`RaftError::NoState`] if the stored generation is damaged.
pub fn raft_generation_of(store: &Store) -> Result<Option<u64>, RaftError> {
    let Some(bytes) = store.get(META, GENERATION_KEY)? else { return Ok(None) };
    let bytes: [u8; 8] = bytes.try_into().map_err(|_| RaftError::NoState)?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_id_round_trips_through_its_number() {
        let member = MemberId::new(15).unwrap();
        for raft_generation in [1, 2, u64::MAX >> 8] {
            let id = RaftId::new(member, raft_generation).unwrap();
            assert_eq!(RaftId::from_number(id.number()), Ok(id));
        }
        assert_eq!(RaftId::new(MemberId::new(3).unwrap(), 1).unwrap().number(), 0x103);
    }

    #[test]
    fn raft_id_refuses_an_invalid_member_or_generation() {
        let member = MemberId::new(1).unwrap();
        assert_eq!(RaftId::new(member, 0), Err(RaftIdError::Generation(0)));
        assert_eq!(RaftId::new(member, 1 << 56), Err(RaftIdError::Generation(1 << 56)));
        assert_eq!(RaftId::from_number(1), Err(RaftIdError::Generation(0)));
        assert!(matches!(RaftId::from_number(0x100), Err(RaftIdError::Member { .. })));
        assert!(matches!(RaftId::from_number(0x110), Err(RaftIdError::Member { .. })));
    }
}
