//! The inputs and effects of an engine.
//!
//! The engine has no sockets, disks or clocks. The daemon owns them: it passes each
//! event to the engine as an [`Input`], and carries out each [`Effect`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::approvals::Approved;
use cosigner_core::frost::HedgeSecret;
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{CommandError, InitialChainState, KeyCommand};
use cosigner_core::privval::{Extension, Fields, RawAllowed, RawMessage};
use cosigner_core::provenance::Hold;
use cosigner_core::recovery::{IncarnationLog, IncarnationLogs, UnservedKey, UnservedWatermark};
use cosigner_core::state_current::Start;
use cosigner_core::types::{
    ChainId, Height, Hrs, Incarnation, KeyId, MemberId, SetupHash, Signature, Threshold,
};
use cosigner_core::watermark::{Record, Transition, Watermarked};

use super::quorum_shortfall::QuorumShortfall;
use crate::protocol::{
    LinkId, Message, Misbehaviour, SettledSignature, SignVerdict, SignedIncarnation,
};
use crate::signing::coordinator::raw_session::RawReply;
use crate::signing::placement::{Misplacement, NodeEvent, SlowRoute};
use crate::signing::request_trace::RequestTrace;
use crate::signing::task::{Computed, Task};
use crate::signing::{KeyFault, Signatures};

pub struct EngineOptions {
    pub me: MemberId,
    /// This cosigner's incarnation, signed (I8).
    pub signed_incarnation: SignedIncarnation,
    /// Whether its disk is proven to be current, or how it is to be proven (I8).
    pub start: Start,
    /// Whether to announce this incarnation to each peer that connects. A peer that missed the
    /// state recovery may not know it.
    pub announces_incarnation: bool,
    /// How long a failing request is retried before the node receives the failure.
    pub keep_open: Duration,
    pub raft_generation: u64,
    /// The ID of the latest cluster recovery that the disk shows.
    pub cluster_recovery: Option<u64>,
    /// Watermark files of chains that are not among `chains`.
    pub unconfigured_chains: Vec<UnservedWatermark>,
    /// The keys of the member list whose chains are not among `chains`.
    pub unserved_keys: Vec<UnservedKey>,
    pub members: BTreeSet<MemberId>,
    /// The peers' incarnations, as recorded during state recoveries (I8).
    pub incarnations: BTreeMap<MemberId, SignedIncarnation>,
    /// The incarnation that each of those has replaced, where that is known.
    pub predecessors: BTreeMap<MemberId, Incarnation>,
    pub logs: IncarnationLogs,
    /// A secret that is mixed into nonce generation, in addition to the random numbers.
    pub hedge: HedgeSecret,
    /// The chains, each with its record and its `give_up_after`.
    pub chains: Vec<(InitialChainState, Option<Duration>)>,
    /// Random number that makes session ids unique.
    pub session_base: u64,
    /// What Raft has replicated for a chain and key.
    pub replica: Replica,
}

/// Reads what Raft has replicated for a chain and key. The result is a hint, and is verified before
/// use. A signature below the given H/R/S is not needed, and may be omitted.
pub type Replica = Box<dyn Fn(&ChainId, &KeyId, Option<Hrs>) -> Option<SettledSignature> + Send>;

/// An event that the daemon passes to the engine.
pub enum Input {
    /// A local node requests a signature.
    Ask {
        /// Identifies the request in the reply.
        ticket: u64,
        chain: ChainId,
        fields: Fields,
        extension: Option<Extension>,
    },
    /// A local node requests a signature over raw bytes.
    AskRaw {
        /// Number of the request, from the same sequence as in [`Self::Ask`].
        ticket: u64,
        chain: ChainId,
        message: RawMessage,
    },
    /// A link to a peer has opened.
    Up {
        peer: MemberId,
        link: LinkId,
        incarnation: Incarnation,
    },
    Down {
        peer: MemberId,
        link: LinkId,
    },
    Message {
        peer: MemberId,
        link: LinkId,
        message: Message,
    },
    /// A peer was refused for its release. Such a release may continue an incarnation after a
    /// planned stop and sign with other peers, so that stop must not be confirmed (I8).
    UnsupportedRelease(MemberId),
    /// `Effect::Write` is done: the watermark is durable.
    Written {
        chain: ChainId,
        receipt: Watermarked,
    },
    /// A watermark write has failed; the chain stops.
    WriteFailed {
        chain: ChainId,
    },
    /// [`Effect::StoreIncarnation`] is done: the incarnation is durable, on disk and in the boot
    /// record.
    IncarnationStored {
        member: MemberId,
        incarnation: Incarnation,
    },
    /// [`Effect::StoreIncarnation`] has failed. The peer gets no answer, and may ask again.
    IncarnationNotStored(MemberId),
    /// [`Effect::BeginIncarnation`] is done: the new incarnation is durable.
    IncarnationBegun(SignedIncarnation),
    /// [`Effect::Adopt`] is done: everything is durable.
    Adopted,
    /// [`Effect::Adopt`], [`Effect::BeginIncarnation`] or [`Effect::Prove`] has failed.
    AdoptionFailed,
    /// [`Effect::Prove`] is done: this cosigner may release shares and approvals.
    Proven,
    /// The node has stopped waiting for the request with this ticket.
    Abandoned(u64),
    /// A whole key has signed or failed.
    KeyUsed {
        chain: ChainId,
        result: Result<Signatures, KeyFault>,
    },
    /// A whole key has signed raw bytes or failed.
    KeyUsedRaw {
        chain: ChainId,
        result: Result<Signature, KeyFault>,
    },
    Computed(Box<Computed>),
    /// The access to a whole key was checked.
    KeyHealth {
        chain: ChainId,
        health: Result<(), KeyFault>,
    },
    /// This cosigner's share generations for a split key have changed.
    Generations {
        /// The key in the generation to coordinate with.
        key: Arc<ChainKey>,
        /// The other generations that it still signs with.
        others: Vec<Arc<ChainKey>>,
        /// The previous share holders, as long as this cosigner does not know everything that was
        /// signed before the holders changed.
        unsettled: Option<BTreeSet<MemberId>>,
    },
    /// This cosigner is no longer a holder of the chain's key, and has deleted its shares.
    SharesDeleted(ChainId),
    /// The chain check, which searches the chain for votes of another signer, has changed its
    /// restrictions on what this key may sign.
    Hold(ChainId, Hold),
    /// Changes or reads the record of a key. Answered by [`Effect::CommandReply`].
    Command {
        ticket: u64,
        chain: ChainId,
        command: KeyCommand,
    },
    /// Updates the key and the watermark record that this cosigner holds for a chain it does not
    /// serve.
    Unserved(UnservedKey, Option<Record>),
    /// A local node requests something that the settings do not allow, or has stopped doing so.
    SettingsMismatch {
        chain: ChainId,
        /// What the node requests, as text for the operator. `None` if it has stopped.
        reason: Option<String>,
    },
    /// The current members, including this cosigner. Removed members hold no share of any key.
    Members(BTreeSet<MemberId>),
    Leader(Option<MemberId>),
    /// An operator has chosen this member as the leader.
    HoldLeader(MemberId),
    /// The connection to the node at `address` has changed.
    Node {
        chain: ChainId,
        address: String,
        event: NodeEvent,
    },
    /// A relay has stopped waiting for this cosigner.
    LateAtRelay(MemberId),
    /// A peer has violated the protocol at the link level.
    Fault {
        member: MemberId,
        kind: Misbehaviour,
    },
    /// The time that [`super::Engine::next_timer`] named has come.
    Timer,
}

/// An effect that the daemon must carry out.
pub enum Effect {
    /// Write a record durably into the watermark file of a chain. The write is never cancelled.
    Write {
        chain: ChainId,
        transition: Transition,
    },
    /// Store a peer's new incarnation: on disk, then in the boot record. Answered by
    /// [`Input::IncarnationStored`] or [`Input::IncarnationNotStored`].
    StoreIncarnation {
        signed: SignedIncarnation,
        /// The incarnation that it replaces, if that is known.
        predecessor: Option<Incarnation>,
        log: IncarnationLog,
    },
    /// Sign and store a new incarnation of this cosigner, with this number and a random ID.
    /// Answered by [`Input::IncarnationBegun`].
    BeginIncarnation {
        number: u64,
    },
    /// Store what state recovery found. Answered by [`Input::Adopted`].
    Adopt {
        /// The highest incarnation of each peer.
        incarnations: Vec<SignedIncarnation>,
        /// This cosigner's own is stored only by [`Effect::Prove`], after the watermarks.
        logs: IncarnationLogs,
        /// Watermarks of chains that are not in the settings.
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    /// Delete everything that is stored about these member IDs, whose members have left or are new.
    ForgetMembers(BTreeSet<MemberId>),
    /// Start a new boot record: everything that state recovery found is on disk. Answered by
    /// [`Input::Proven`].
    Prove,
    /// Note the generation of a peer's Raft state, as that peer has reported it.
    RaftGeneration {
        member: MemberId,
        raft_generation: u64,
    },
    /// Stop this process: another process with this member ID has started a later incarnation (I8).
    Superseded {
        own: Incarnation,
        begun: Incarnation,
    },
    /// Use the whole key of a chain. The call is never cancelled and is answered by
    /// [`Input::KeyUsed`]. At most one call for each chain runs at a time.
    UseKey {
        chain: ChainId,
        /// The receipt of a complete set of approvals, with the bytes (I7).
        approved: Approved,
    },
    /// Use the whole key of a chain for raw bytes, as [`Self::UseKey`]. Answered by
    /// [`Input::KeyUsedRaw`].
    SignRaw {
        chain: ChainId,
        /// The raw bytes, with the receipt that they cannot be a vote.
        allowed: RawAllowed,
    },
    /// Run a task, on another thread if there is one, and return its result through
    /// [`Input::Computed`].
    Compute(Box<Task>),
    /// Give up leadership: a peer can use a whole key that this cosigner cannot.
    StepDown,
    /// Transfer leadership to a peer with which votes are faster.
    TransferLeadership(MemberId),
    Send {
        link: LinkId,
        message: Message,
    },
    Reply(Conclusion),
    /// Answer a command with the record after it, which is on disk, or with its refusal.
    CommandReply {
        ticket: u64,
        result: CommandResult,
    },
    /// Count a request that this cosigner has coordinated, for a local node or for a peer.
    Count(Box<RequestTrace>),
    /// Answer a request for a signature over raw bytes.
    RawReply(RawReply),
    /// Propose a new signature to Raft, after the replies have left.
    Replicate(SettledSignature),
    /// Close the connection to a node and redial: at once if it is waiting in the backlog, and
    /// otherwise between two heights.
    Leave {
        chain: ChainId,
        address: String,
    },
}

pub type CommandResult = Result<Box<Record>, CommandError>;

/// The final answer to a node's request.
pub struct Conclusion {
    /// The ticket from [`Input::Ask`].
    pub ticket: u64,
    /// In a cluster, the node's connection is closed instead of passing on [`SignVerdict::NotNow`].
    pub verdict: SignVerdict,
    /// For the log line.
    pub trace: RequestTrace,
    pub coordinator: MemberId,
    /// Whether the coordinator was neither the leader nor assigned by it. `false` for failed requests.
    pub deputy: bool,
    /// Why the request failed. Meaningless if it was signed or denied.
    pub cause: Cause,
}

/// Why a request was not signed, by the part of the system that an operator should check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Too few cosigners are reachable and allowed to sign.
    NoQuorum,
    /// The watermark cannot be written, or not in time.
    Disk,
    /// The whole key cannot be used.
    Key,
    /// The settings or the key forbid this request.
    Settings,
    /// No answer came in time.
    Late,
}

impl Cause {
    /// All causes, for counters that begin at 0.
    pub const ALL: [Self; 5] = [Self::NoQuorum, Self::Disk, Self::Key, Self::Settings, Self::Late];

    /// The reason code in metrics and in the history.
    pub const fn code(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::Disk => "disk",
            Self::Key => "key",
            Self::Settings => "settings",
            Self::Late => "late",
        }
    }
}

/// What `/status` shows of the signing engine.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Peers with a live link.
    pub reachable: BTreeMap<MemberId, PeerSnapshot>,
    pub incarnation: Incarnation,
    /// The latest known incarnation of each peer.
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// The progress of state recovery, until this cosigner's disk is proven to be current.
    pub recovery: Option<RecoverySnapshot>,
    /// Why too few cosigners can sign. `None` if there is a quorum.
    pub quorum_shortfall: Option<QuorumShortfall>,
    /// How often each peer has misbehaved since this process started, by kind.
    pub faults: BTreeMap<(MemberId, Misbehaviour), u64>,
    pub chains: BTreeMap<ChainId, ChainSnapshot>,
    /// Chains that this cosigner holds a share for, but does not serve.
    pub unserved: Vec<ChainId>,
}

/// What this cosigner knows about a connected peer.
#[derive(Clone, Debug, Default)]
pub struct PeerSnapshot {
    pub incarnation: Option<Incarnation>,
    /// Whether its disk is proven to be current, as it reports.
    pub state_current: bool,
    pub rtt: Option<Duration>,
    /// How far the peer's clock is ahead of the local one, in milliseconds. This is not corrected
    /// for the transit time of its last report.
    pub clock_ahead_ms: Option<i64>,
    pub watermarks: BTreeMap<ChainId, Hrs>,
    /// The chains for which it could coordinate requests, as it last reported: it serves them and
    /// can use the key if that is whole.
    pub key_ready: BTreeMap<ChainId, bool>,
    /// The chains for which it releases no shares or approvals, each with the reason and the
    /// remedy.
    pub unable: BTreeMap<ChainId, String>,
    /// The chains that it does not serve, a subset of `unable`.
    pub unserved: BTreeSet<ChainId>,
    /// The chains whose key is active on the peer.
    pub active_chains: BTreeSet<ChainId>,
    /// What its nodes request that its settings do not allow, as it last reported.
    pub mismatches: BTreeMap<ChainId, String>,
}

#[derive(Clone, Debug, Default)]
pub struct ChainSnapshot {
    /// How many shares or approvals a signature needs in the current share generation.
    pub threshold: Option<Threshold>,
    /// The members that can provide those shares or approvals.
    pub holders: BTreeSet<MemberId>,
    /// The highest H/R/S agreed to.
    pub watermark: Option<Hrs>,
    /// Nothing above this height is signed.
    pub ceiling: Option<Height>,
    /// The full record, even if its write is still in flight.
    pub record: Option<Record>,
    /// The hash of the current share generation. `None` while the share holders are changing.
    pub settled_setup: Option<SetupHash>,
    /// The smallest number of nonce commitments that is held for any available cosigner.
    pub nonces_ready: usize,
    /// The leader, or the cosigner to which it has assigned the chain.
    pub coordinator: Option<MemberId>,
    /// The local nodes that another cosigner should serve, by address.
    pub misplacements: BTreeMap<String, Misplacement>,
    pub slow_route: Option<SlowRoute>,
    /// What a node requests that its cosigner's settings do not allow.
    pub mismatch: Option<String>,
    /// Why this cosigner cannot sign for the chain, and the remedy.
    pub unable: Option<String>,
    /// A watermark write has failed, so the chain signs nothing more.
    pub stopped: bool,
    /// Why this cosigner currently cannot use the chain's whole key.
    pub key_fault: Option<KeyFault>,
}

impl Input {
    /// The long extension in this input, if any. The engine needs its digest at once, so another
    /// thread should compute it beforehand.
    pub fn long_extension(&self) -> Option<&Extension> {
        let extension = match self {
            Self::Ask { extension, .. } => extension.as_ref(),
            Self::Message { message, .. } => message.extension(),
            _ => None,
        };
        extension.filter(|extension| extension.is_long())
    }
}

/// What `/status` and `/readyz` show of an unfinished state recovery.
#[derive(Clone, Debug, Default)]
pub struct RecoverySnapshot {
    /// The number of answers that are normally required.
    pub needed: usize,
    /// Peers whose answers count.
    pub counted: BTreeSet<MemberId>,
    /// Peers whose answer is missing or does not count, with the reason.
    pub missing: BTreeMap<MemberId, Option<String>>,
    /// A write has failed, so this process can never prove its disk.
    pub failed: bool,
    /// The state is lost or known to be stale.
    pub is_lost: bool,
}
