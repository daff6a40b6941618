//! Everything that the commands need from outside. `cosigner_daemon::key_state` and the simulation
//! implement it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::types::{
    ChainId, Height, Hrs, MemberId, PublicKey, SetupHash, Threshold, UnixMillis,
};
use cosigner_core::watermark::Record;
use cosigner_core::watermark::ledger::Binding;
use futures_util::future::BoxFuture;
use serde_json::Value;

use super::{Progress, Prompt};
use crate::call::CallError;
use crate::chain::{NodeStatus, RpcError, RpcUrls, Search};
use crate::custody::{Bytes, Form, Rename};
use crate::signing::{KeyCommand, Snapshot};

/// The running cosigner: its clock, its engine and its peers.
#[async_trait]
pub trait Host: ChainFacts + HomeFiles + Send + Sync {
    fn now(&self) -> Instant;
    fn wall(&self) -> UnixMillis;
    async fn sleep(&self, duration: Duration);

    async fn snapshot(&self) -> Result<Snapshot, CallError>;
    /// `None` in state recovery, or if the chain is not served.
    async fn proven_key(&self, chain: &ChainId) -> Option<ProvenKey>;
    /// Resolves when the state of a key has changed since the previous call resolved.
    async fn key_change(&self);
    /// Queues a command at once, ahead of any later query. The future is the record once it is on
    /// disk, or [`CallError::Rejected`] if the command does not apply.
    fn queue(
        &self,
        chain: &ChainId,
        command: KeyCommand,
    ) -> BoxFuture<'static, Result<Record, CallError>>;

    fn peers(&self) -> Vec<MemberId>;
    /// Sends an encoded call, and returns the encoded reply.
    async fn call(&self, to: MemberId, call: Value, limit: Duration) -> Result<Vec<u8>, CallError>;
}

/// The state of a key on a disk that is proven to be current.
pub struct ProvenKey {
    pub record: Record,
    pub is_signing: bool,
}

/// What is known about the validator's votes.
pub trait ChainFacts {
    fn evidence(&self, chain: &ChainId) -> VoteEvidence;
    /// The height of a vote after `last` in the blocks read so far. It may be the cosigners' own.
    fn vote_after(&self, chain: &ChainId, last: Hrs) -> Option<i64>;
    /// Stops reporting the foreign votes up to a height, above which the key was resumed.
    fn dismiss_foreign_votes(&self, chain: &ChainId, through: Height);
    /// The sign bytes and signature that Raft replicated last. They are not verified.
    fn last_signature(&self, chain: &ChainId) -> Option<(Bytes, Bytes)>;
    /// `retry_timeout` is how long each request may keep retrying after transient errors.
    fn rpc(
        &self,
        chain: &ChainId,
        urls: &RpcUrls,
        retry_timeout: Duration,
    ) -> Result<Box<dyn ChainRpc>, CallError>;
}

#[derive(Default)]
pub struct VoteEvidence {
    /// The highest verified vote that is not known to be the cosigners' own.
    pub highest: Option<Hrs>,
    pub double_sign_height: Option<Height>,
}

/// The nodes of one chain.
#[async_trait]
pub trait ChainRpc: Send + Sync {
    /// The status of the most current node.
    async fn status(&self) -> Result<NodeStatus, RpcError>;
    /// Searches the open height, and the blocks above `searched`.
    async fn vote_after(&self, last: Hrs, searched: i64) -> Result<Search, RpcError>;
    /// Waits until several new blocks in a row lack the validator's vote. Returns the latest
    /// height.
    async fn quiet_height(&self, note: &(dyn Fn(String) + Sync)) -> Result<i64, RpcError>;
}

/// The home directory, apart from the watermarks that the engine has open.
#[async_trait]
pub trait HomeFiles {
    /// Whether `cosigner.toml` has the chain, or cannot be read.
    async fn is_configured(&self, chain: &ChainId) -> bool;
    /// The new ID to which the nodes of a renamed chain pass when it is removed.
    async fn successor(&self, chain: &ChainId) -> Option<ChainId>;
    /// Removes a chain from `cosigner.toml`, and requests a reload.
    async fn remove_chain(&self, chain: &ChainId) -> Result<(), CallError>;
    /// The key of a chain that was handed over, and is no longer served.
    async fn exported_key(&self, chain: &ChainId) -> Option<ExportedKey>;

    /// Runs every check for a rename, and writes nothing.
    async fn plan_rename(&self, rename: &Rename, by: AddedBy) -> Result<RenamePlan, CallError>;
    /// Adds the new ID, unless it exists or would not get the shares `setup`. Returns whether it
    /// did.
    async fn add_renamed(
        &self,
        rename: &Rename,
        setup: [u8; 32],
        by: AddedBy,
    ) -> Result<bool, CallError>;
    /// Has every cosigner reload that has a new chain.
    async fn serve_new_chains(&self);
    fn is_reload_pending(&self) -> bool;
    fn is_restarting(&self) -> bool;

    /// The first uses in the files that version 0.3.0 left.
    async fn legacy_first_uses(
        &self,
        chain: &ChainId,
        own: Record,
    ) -> Result<Vec<(Form, Binding)>, CallError>;
}

pub struct ExportedKey {
    pub public_key: PublicKey,
    pub record: Record,
    pub seen: Option<Hrs>,
    pub settled_setup: Option<SetupHash>,
    pub holders: BTreeSet<MemberId>,
    pub threshold: Option<Threshold>,
}

pub struct RenamePlan {
    /// Whether `cosigner.toml` has the new ID.
    pub is_added: bool,
    pub threshold: Threshold,
    /// The hash of the holders and shares that the new ID has, or would get.
    pub setup: [u8; 32],
    /// How the latest cluster recovery applies to the new ID, or why that prevents the rename.
    pub origin: Result<Option<KeyOrigin>, String>,
}

/// The sender of a request. After a stall, a cosigner may find requests that the operator has
/// already abandoned or overridden.
pub trait Requester: Sync {
    /// Higher for later requests, which may be handled first.
    fn number(&self) -> u64;
    fn has_ended(&self) -> bool;
}

/// The command line of a running command.
#[async_trait]
pub trait Operator: Requester {
    /// If the message cannot be delivered, the command line counts as ended.
    fn report(&self, progress: Progress);
    /// `None` if the command line has ended.
    async fn ask(&self, prompt: Prompt) -> Option<bool>;
}
