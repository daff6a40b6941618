//! The events between the signing engine and the other threads of a node.

use std::collections::BTreeMap;

use cosigner_core::provenance::{Claim, Statement};
use tokio::sync::oneshot;

use crate::ops::RequestStats;
use crate::peer::Permit;
use crate::privval::{RawMessage, SignRequest};
use crate::raft::Settled;
use crate::signing::{Input, RawVerdict, Snapshot, Verdict};
use crate::types::{ChainId, Incarnation, MemberId};

/// An event for the engine. Messages of other members come by a channel of their own.
pub(super) enum Event {
    /// A request of a validator, and who waits for it.
    Sign(ChainId, SignRequest, oneshot::Sender<Verdict>),
    SignRaw(ChainId, RawMessage, oneshot::Sender<RawVerdict>),
    /// An input that the engine handles directly.
    Input(Input),
    /// An input that another thread has prepared, with the permit of its message.
    Prepared(Box<Input>, Option<Permit>),
    /// What this cosigner says about a vote that was seen on a chain.
    Testify(ChainId, Box<Claim>, oneshot::Sender<Option<Statement>>),
    /// Reply when the watermark writes of this chain that were begun have returned.
    Flush(ChainId, oneshot::Sender<()>),
    EngineStatus(oneshot::Sender<EngineStatus>),
    /// Shares or the member list change next: an older copy of this disk has to be known as one.
    HomeChanges(oneshot::Sender<()>),
    Stop(oneshot::Sender<()>),
}

/// What `/status` shows of the engine.
pub(super) struct EngineStatus {
    pub(super) snapshot: Snapshot,
    /// The version of the program that each member runs or last ran.
    pub(super) versions: BTreeMap<MemberId, String>,
    pub(super) request_stats: RequestStats,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    /// Another process of this member has begun a later incarnation, so this one must give no more
    /// shares (I8).
    Superseded { own: Incarnation, begun: Incarnation },
    /// The result of state recovery could not be written.
    NotStarted,
}

/// A command of the signing engine for Raft. None is urgent.
pub(super) enum RaftCommand {
    /// Replicate a signature.
    Settle(Settled),
    /// Give leadership up.
    StepDown,
}
