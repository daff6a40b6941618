//! Raft ids. A member that lost its state must not return under an id that has already voted. An id
//! therefore consists of the member's number and the Raft generation of its state. Only in a cluster of two it may: the other one is in
//! every majority.

use super::RaftError;
use super::types::META;
use crate::store::{Batch, Store};
use crate::types::{MemberId, MemberIdError};

const GENERATION: &[u8] = b"birth";
const MEMBER_BITS: u32 = 8;
const MEMBER_MASK: u64 = (1 << MEMBER_BITS) - 1;

/// A member in one generation of its Raft state. Its number is generation × 256 + member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RaftId {
    member: MemberId,
    raft_generation: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftIdError {
    /// Generations begin at 1, and leave 8 bits for the member.
    #[error("Raft generation {0} is out of range (1 to 2^56 - 1)")]
    Generation(u64),
    /// The low 8 bits are no valid member id.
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

    /// The id with this number.
    /// Fails if there is no such member or generation.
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

    /// The generation of the member's Raft state, from 1.
    pub const fn raft_generation(self) -> u64 {
        self.raft_generation
    }
}

/// Prepares a new store for Raft. All members of a new cluster have generation 1. A member that
/// lost its state takes a generation that it never had, unless the cluster has two members.
/// Fails with [`RaftError::StateExists`] if the store was prepared before.
pub fn create_state(store: &Store, raft_generation: u64) -> Result<(), RaftError> {
    if raft_generation == 0 || raft_generation > u64::MAX >> MEMBER_BITS {
        return Err(RaftIdError::Generation(raft_generation).into());
    }
    if let Some(found) = raft_generation_of(store)? {
        return Err(RaftError::StateExists { raft_generation: found });
    }
    Ok(store.commit_blocking(Batch::new().put(META, GENERATION, &raft_generation.to_be_bytes()))?)
}

/// The Raft generation of a store; `None` if it was not prepared for Raft.
/// Fails with [`RaftError::NoState`] if it is damaged.
pub fn raft_generation_of(store: &Store) -> Result<Option<u64>, RaftError> {
    let Some(bytes) = store.get(META, GENERATION)? else { return Ok(None) };
    let bytes: [u8; 8] = bytes.try_into().map_err(|_| RaftError::NoState)?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goes_to_a_number_and_back() {
        let member = MemberId::new(15).unwrap();
        for raft_generation in [1, 2, u64::MAX >> 8] {
            let id = RaftId::new(member, raft_generation).unwrap();
            assert_eq!(RaftId::from_number(id.number()), Ok(id));
        }
        assert_eq!(RaftId::new(MemberId::new(3).unwrap(), 1).unwrap().number(), 0x103);
    }

    #[test]
    fn refuses_numbers_that_are_no_member_in_no_life() {
        let member = MemberId::new(1).unwrap();
        assert_eq!(RaftId::new(member, 0), Err(RaftIdError::Generation(0)));
        assert_eq!(RaftId::new(member, 1 << 56), Err(RaftIdError::Generation(1 << 56)));
        assert_eq!(RaftId::from_number(1), Err(RaftIdError::Generation(0)));
        assert!(matches!(RaftId::from_number(0x100), Err(RaftIdError::Member { .. })));
        assert!(matches!(RaftId::from_number(0x110), Err(RaftIdError::Member { .. })));
    }
}
