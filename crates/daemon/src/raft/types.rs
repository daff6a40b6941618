//! openraft's type parameters, and the encoding of its stored records.

use std::io;

use cosigner_engine::protocol::SettledSignature;
use cosigner_home::store::Store;
use openraft::EmptyNode;
use openraft::type_config::alias;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SignatureBatch;

openraft::declare_raft_types!(
    /// The log holds signatures.
    pub(super) TypeConfig:
        D = SignatureBatch,
        R = (),
        NodeId = u64,
        Node = EmptyNode,
);

pub(super) type LogId = alias::LogIdOf<TypeConfig>;
pub(super) type Vote = alias::VoteOf<TypeConfig>;
pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type Membership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// The newest signature of each chain and key.
pub(super) type SnapshotData = Vec<SettledSignature>;
pub(super) type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The namespace of single records: the Raft generation, the vote, the purged and committed log
/// IDs, and the snapshot metadata.
pub(super) const META: &str = "raft";
/// The namespace of the log, which maps big-endian indices to entries.
pub(super) const LOG: &str = "raft/log";
pub(super) const SNAPSHOT: &str = "raft/snapshot";

pub(super) fn read_meta<T: DeserializeOwned>(store: &Store, key: &[u8]) -> io::Result<Option<T>> {
    let bytes = store.get(META, key).map_err(io::Error::other)?;
    bytes.map(|bytes| decode(&bytes)).transpose()
}

pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(bytes)?)
}
