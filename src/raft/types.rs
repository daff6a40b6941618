//! openraft's type parameters, and the encoding of its stored records.

use openraft::{AnyError, EmptyNode, StorageError, StorageIOError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Settled, Signatures};
use crate::store::{Store, StoreError};

openraft::declare_raft_types!(
    /// A log of signatures. A snapshot has the newest one of each chain and key.
    pub(super) TypeConfig:
        D = Signatures,
        R = (),
        NodeId = u64,
        Node = EmptyNode,
        SnapshotData = Vec<Settled>,
);

pub(super) type LogId = openraft::LogId<u64>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type Entry = openraft::Entry<TypeConfig>;
pub(super) type Membership = openraft::StoredMembership<u64, EmptyNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<u64, EmptyNode>;
pub(super) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(super) type Fault = StorageError<u64>;

/// Namespace of single records: Raft generation, vote, purged and committed log ids, snapshot
/// metadata.
pub(super) const META: &str = "raft";
/// Namespace of the log. The keys are big-endian indices, the values entries.
pub(super) const LOG: &str = "raft/log";
pub(super) const SNAPSHOT: &str = "raft/snapshot";

/// Converts a failed read for openraft, which then stops at this member.
pub(super) fn read_error(error: &StoreError) -> Fault {
    StorageIOError::read(AnyError::new(error)).into()
}

/// Converts a failed write for openraft, which then stops at this member.
pub(super) fn write_error(error: &StoreError) -> Fault {
    StorageIOError::write(AnyError::new(error)).into()
}

pub(super) fn read_meta<T: DeserializeOwned>(
    store: &Store,
    key: &[u8],
) -> Result<Option<T>, Fault> {
    let bytes = store.get(META, key).map_err(|error| read_error(&error))?;
    bytes.map(|bytes| decode(&bytes)).transpose()
}

pub(super) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Fault> {
    serde_json::to_vec(value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    serde_json::from_slice(bytes)
        .map_err(|error| StorageIOError::read(AnyError::new(&error)).into())
}
