//! openraft's type parameters, and the encoding of its stored records.

use openraft::{AnyError, EmptyNode, StorageError, StorageIOError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{SettledSignature, SignatureBatch};
use crate::store::{Store, StoreError};

openraft::declare_raft_types!(
    /// The log holds signatures. A snapshot holds the newest signature of each chain and key.
    pub(super) TypeConfig:
        D = SignatureBatch,
        R = (),
        NodeId = u64,
        Node = EmptyNode,
        SnapshotData = Vec<SettledSignature>,
);

pub(super) type LogId = openraft::LogId<u64>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type Entry = openraft::Entry<TypeConfig>;
pub(super) type Membership = openraft::StoredMembership<u64, EmptyNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<u64, EmptyNode>;
pub(super) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(super) type RaftStorageError = StorageError<u64>;

/// The namespace of single records: the Raft generation, the vote, the purged and committed log
/// IDs, and the snapshot metadata.
pub(super) const META: &str = "raft";
/// The namespace of the log, which maps big-endian indices to entries.
pub(super) const LOG: &str = "raft/log";
pub(super) const SNAPSHOT: &str = "raft/snapshot";

/// Converts a failed read to an openraft error, which stops Raft on this cosigner.
pub(super) fn read_error(error: &StoreError) -> RaftStorageError {
    StorageIOError::read(AnyError::new(error)).into()
}

/// Converts a failed write to an openraft error, which stops Raft on this cosigner.
pub(super) fn write_error(error: &StoreError) -> RaftStorageError {
    StorageIOError::write(AnyError::new(error)).into()
}

pub(super) fn read_meta<T: DeserializeOwned>(
    store: &Store,
    key: &[u8],
) -> Result<Option<T>, RaftStorageError> {
    let bytes = store.get(META, key).map_err(|error| read_error(&error))?;
    bytes.map(|bytes| decode(&bytes)).transpose()
}

pub(super) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, RaftStorageError> {
    serde_json::to_vec(value).map_err(|error| StorageIOError::write(AnyError::new(&error)).into())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RaftStorageError> {
    serde_json::from_slice(bytes)
        .map_err(|error| StorageIOError::read(AnyError::new(&error)).into())
}
