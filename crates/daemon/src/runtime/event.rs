//! The events between the signing engine and the cosigner's other threads.

use std::collections::BTreeMap;

use cosigner_core::privval::{RawMessage, SignRequest};
use cosigner_core::provenance::{Claim, Statement};
use cosigner_core::types::{ChainId, Incarnation, MemberId};
use cosigner_engine::key_state::ProvenKey;
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::signing::{
    CommandResult, Input, KeyCommand, RawVerdict, RouteReport, SignVerdict, Snapshot,
};
use cosigner_monitor::RequestStats;
use cosigner_net::node::Origin;
use cosigner_net::peer::Permit;
use tokio::sync::oneshot;

/// An event for the engine. Peer messages arrive on a separate channel.
pub(crate) enum EngineEvent {
    Sign(ChainId, SignRequest, Requester),
    SignRaw(ChainId, RawMessage, oneshot::Sender<RawVerdict>),
    RouteReport(ChainId, oneshot::Sender<Option<RouteReport>>),
    /// An input that the engine handles directly.
    Input(Input),
    /// An input that another thread has prepared by hashing its vote extension. The permit limits
    /// how many peer messages are waiting.
    Prepared(Box<Input>, Option<Permit>),
    /// Asks for this cosigner's statement about a vote that was seen on a chain.
    Testify(ChainId, Box<Claim>, oneshot::Sender<Option<Statement>>),
    Command(ChainId, KeyCommand, oneshot::Sender<CommandResult>),
    EngineStatus(oneshot::Sender<EngineStatus>),
    /// Asks for the incarnations that a call to or from this peer is checked against.
    Incarnations(MemberId, oneshot::Sender<KnownIncarnations>),
    /// Asks for one chain's key. The reply is `None` in state recovery, or if it is not served.
    ProvenKey(ChainId, oneshot::Sender<Option<ProvenKey>>),
    /// The shares or the member list are about to change. The change must be counted first, so that
    /// an earlier copy of this disk is detected as rolled back.
    CountHomeChange(oneshot::Sender<()>),
    /// The cosigner was asked to stop. The engine keeps signing until [`Self::Stop`].
    BeginShutdown,
    /// Stops the engine, and replies once its writes have finished.
    Stop {
        /// Whether the machine may reboot before the next start.
        may_reboot: bool,
        stopped: oneshot::Sender<()>,
    },
}

/// The connection that is waiting for the verdict on a signing request.
pub(crate) struct Requester {
    pub(crate) reply: oneshot::Sender<SignVerdict>,
    pub(crate) origin: Origin,
}

/// What `/status` shows of the engine.
pub(crate) struct EngineStatus {
    pub(crate) snapshot: Snapshot,
    /// The software version that each peer is running or last ran.
    pub(crate) versions: BTreeMap<MemberId, String>,
    pub(crate) request_stats: RequestStats,
}

/// The incarnations of both ends of a call, as far as this cosigner knows them.
#[derive(Clone, Copy)]
pub(crate) struct KnownIncarnations {
    pub(crate) own: Incarnation,
    pub peer: Option<Incarnation>,
}

/// Why the engine stopped on its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StopReason {
    /// Another process of this cosigner has announced a later incarnation (a numbered process
    /// identity) to the peers, so this process must release no more shares (I8).
    Superseded { own: Incarnation, begun: Incarnation },
    /// The result of state recovery could not be written.
    NotStarted,
}

/// A command from the signing engine to Raft. None is urgent.
pub(crate) enum RaftCommand {
    /// Replicate a signature.
    Replicate(SettledSignature),
    /// Give up leadership, to this member or to any.
    StepDown(Option<MemberId>),
}
