//! The inputs and effects of an engine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::hindrance::Hindrance;
use crate::backend::{Approved, KeyFault, Signatures};
use crate::frost::HedgeSecret;
use crate::privval::{Extension, Fields, RawAllowed, RawMessage};
use crate::protocol::{LinkId, Message, Misbehaviour, SignedIncarnation, Verdict};
use crate::raft::Settled;
use crate::signing::coordinator::raw_session::RawReply;
use crate::signing::request_trace::RequestTrace;
use crate::signing::task::{Computed, Task};
use crate::types::{
    ChainId, Height, Hrs, Incarnation, KeyId, MemberId, SetupHash, Signature, Threshold,
};
use crate::watermark::{Mark, Record, Told, Transition, Watermarked};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::KeyCommand;
use cosigner_core::participant::Starting;
use cosigner_core::provenance::ForeignVote;
use cosigner_core::recovery::{UnconfiguredChain, UnservedKey};
use cosigner_core::state_current::Start;

pub struct EngineOptions {
    pub me: MemberId,
    /// Its incarnation, signed (I8).
    pub signed_incarnation: SignedIncarnation,
    /// Whether its disk is proven to be current, or how it is to be proven (I8).
    pub start: Start,
    /// Whether to announce this incarnation to each member that connects. A member that did not
    /// take part in the state recovery may not know it.
    pub tells_all: bool,
    /// How long a request that fails is tried again before its validator is told.
    pub keep_open: Duration,
    pub raft_generation: u64,
    /// Watermark files of chains that are not among `chains`.
    pub unconfigured_chains: Vec<UnconfiguredChain>,
    /// The keys of the member list whose chains are not among `chains`.
    pub unserved_keys: Vec<UnservedKey>,
    pub members: BTreeSet<MemberId>,
    /// Incarnations of others that state recoveries have recorded (I8).
    pub incarnations: BTreeMap<MemberId, SignedIncarnation>,
    /// Mixed into nonce generation.
    pub hedge: HedgeSecret,
    /// The chains, each with its record and its `give_up_after`.
    pub chains: Vec<(Starting, Option<Duration>)>,
    /// Random number that makes session ids unique.
    pub session_base: u64,
    /// What Raft has replicated for a chain and key.
    pub replica: Replica,
}

/// Reads what Raft has replicated for a chain and key. It is a hint and is verified before use. A signature below the given H/R/S
/// is not needed, and may be left out.
pub type Replica = Box<dyn Fn(&ChainId, &KeyId, Option<Hrs>) -> Option<Settled> + Send>;

pub enum Input {
    /// A validator of this node requests a signature. `ticket` identifies the request in the reply.
    Ask {
        /// Name of the request.
        ticket: u64,
        chain: ChainId,
        fields: Fields,
        extension: Option<Extension>,
    },
    /// A validator of this node requests a signature over raw bytes.
    AskRaw {
        /// Number of the request, from the same sequence as in [`Self::Ask`].
        ticket: u64,
        chain: ChainId,
        message: RawMessage,
    },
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
    /// [`Effect::StoreIncarnation`] has failed. The member gets no answer, and may ask again.
    IncarnationNotStored(MemberId),
    /// [`Effect::BeginIncarnation`] is done: the new incarnation is durable.
    IncarnationBegun(SignedIncarnation),
    /// [`Effect::Adopt`] is done: everything is durable.
    Adopted,
    /// [`Effect::Adopt`], [`Effect::BeginIncarnation`] or [`Effect::Prove`] has failed.
    AdoptionFailed,
    /// [`Effect::Prove`] is done: this member may give shares and approvals.
    Proven,
    /// The validator of this request does not wait any more.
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
    /// This member has other generations of shares of a split key than before.
    Generations {
        /// The key in the generation to coordinate with.
        key: Arc<ChainKey>,
        /// The other generations of which it gives shares.
        others: Vec<Arc<ChainKey>>,
        /// Who had shares before a change of which this member does not know yet all that was signed.
        unsettled: Option<BTreeSet<MemberId>>,
    },
    /// Others have signed this, with shares of an earlier generation too: those are given no more.
    TakeOver {
        chain: ChainId,
        /// The records of the others.
        records: Vec<Record>,
        /// The first generation of which this member still gives shares.
        lowest: u32,
    },
    /// The old signer of a chain has stopped for good after this, as the operator of this member says. Others have begun, with these records.
    Begin(ChainId, Mark, Vec<Told>),
    /// The old signer has signed this, says the operator of this member after the chain has begun here.
    Raise(ChainId, Mark),
    /// Others sign for a chain that this member has left out, and have these records.
    Follow(ChainId, Vec<Told>),
    /// The chain has a vote that a threshold of cosigners deny.
    Suspend(ChainId, Box<ForeignVote>),
    /// An operator says that the other signer has stopped, and has signed nothing above this height.
    Resume(ChainId, Height),
    /// A threshold of operators have approved this.
    Command(ChainId, KeyCommand),
    /// This member holds this of a chain that the process does not serve, and its file has this record.
    Unserved(UnservedKey, Option<Record>),
    /// A validator of this node requests something that the settings rule out, or has stopped doing
    /// so.
    Misfit {
        chain: ChainId,
        /// What it requests, as text for the operator.
        why: Option<String>,
    },
    /// The member list has these members now, this one included. Those that have left have no share of any key.
    Members(BTreeSet<MemberId>),
    Leader(Option<MemberId>),
    /// A member misbehaves at the level of its link.
    Fault {
        member: MemberId,
        kind: Misbehaviour,
    },
    /// The time that [`super::Engine::next_timer`] named has come.
    Timer,
}

/// An effect that the composition root must carry out.
pub enum Effect {
    /// Write a record durably into the watermark file of a chain. The write is never cancelled.
    Write {
        chain: ChainId,
        transition: Transition,
    },
    /// Store that a member has begun an incarnation: on disk, then in the boot record. Answered by
    /// [`Input::IncarnationStored`] or [`Input::IncarnationNotStored`].
    StoreIncarnation(SignedIncarnation),
    /// Store a new incarnation of this member, with this number and a random id, signed. Answered by
    /// [`Input::IncarnationBegun`].
    BeginIncarnation {
        number: u64,
    },
    /// Store what state recovery found. Answered by [`Input::Adopted`].
    Adopt {
        /// The highest incarnation of each other member.
        incarnations: Vec<SignedIncarnation>,
        /// Watermarks of chains that are not in the settings.
        unconfigured_chains: Vec<(ChainId, KeyId, Transition)>,
    },
    /// Forget all that is stored of these numbers: their members have left, or are new.
    ForgetMembers(BTreeSet<MemberId>),
    /// Start a new boot record: everything that state recovery found is on disk. Answered by
    /// [`Input::Proven`].
    Prove,
    RaftGeneration {
        member: MemberId,
        raft_generation: u64,
    },
    /// Stop this process: another process of this member has begun a later incarnation (I8).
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
    /// Give up leadership: another member has a faster disk, or can use a whole key that this one
    /// cannot.
    StepDown,
    Send {
        link: LinkId,
        message: Message,
    },
    Reply(Conclusion),
    /// Count a request that this member has coordinated, for its own validators or for another
    /// member.
    Count(Box<RequestTrace>),
    /// Answer a request for a signature over raw bytes.
    RawReply(RawReply),
    /// Propose a new signature to Raft, after the replies have left.
    Replicate(Settled),
    /// Close once the validator connections that are past their handshake, and redial.
    LetValidatorsGo,
    /// The same for one chain, which others can sign.
    LetValidatorsOfGo(ChainId),
}

pub struct Conclusion {
    /// Name of the request.
    pub ticket: u64,
    pub verdict: Verdict,
    /// For the log line.
    pub trace: RequestTrace,
    pub coordinator: MemberId,
    /// Whether the coordinator answered without leading. False for failed requests.
    pub deputy: bool,
    /// Why it has failed. Means nothing for any other verdict.
    pub cause: Cause,
}

/// Why a request was not signed, by the part of the system that an operator would look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// Too few members can be reached or may sign.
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

    /// The word used in metrics and in the history.
    pub const fn word(self) -> &'static str {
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
    /// Members with a live link.
    pub reachable: BTreeMap<MemberId, PeerSnapshot>,
    pub incarnation: Incarnation,
    /// The latest known incarnation of each other member.
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// The state recovery while the disk of this member is not proven to be current.
    pub recovery: Option<RecoverySnapshot>,
    /// Why too few members can sign, if so.
    pub hindrance: Option<Hindrance>,
    /// The misbehaviour of other members since the start, with counts.
    pub faults: BTreeMap<(MemberId, Misbehaviour), u64>,
    pub chains: BTreeMap<ChainId, ChainSnapshot>,
    /// Chains that this process does not serve, though this member has a share of their keys.
    pub unserved: Vec<ChainId>,
}

#[derive(Clone, Debug, Default)]
pub struct PeerSnapshot {
    pub incarnation: Option<Incarnation>,
    /// Whether its disk is proven to be current, as it reports.
    pub state_current: bool,
    pub rtt: Option<Duration>,
    /// How far its clock is ahead of this node's, in milliseconds, but for the time that its last report took.
    pub clock_ahead_ms: Option<i64>,
    pub watermarks: BTreeMap<ChainId, Hrs>,
    /// The chains for which it could coordinate requests, as it last reported: it serves them and
    /// can use the key if that is whole.
    pub key_ready: BTreeMap<ChainId, bool>,
    /// The chains for which it gives no shares or approvals, with the reason and what to do.
    pub unable: BTreeMap<ChainId, String>,
    /// Those of them that it does not serve.
    pub unserved: BTreeSet<ChainId>,
    /// The chains that it neither has handed over nor waits for.
    pub begun: BTreeSet<ChainId>,
    /// What its validators request that its settings rule out, as it last reported.
    pub misfits: BTreeMap<ChainId, String>,
}

#[derive(Clone, Debug, Default)]
pub struct ChainSnapshot {
    /// How many shares or approvals a signature needs, with the present shares.
    pub threshold: Option<Threshold>,
    /// The members that give them.
    pub holders: BTreeSet<MemberId>,
    /// The highest H/R/S agreed to.
    pub watermark: Option<Hrs>,
    /// Nothing above this height is signed.
    pub ceiling: Option<Height>,
    /// The whole record, also if its write is in flight.
    pub record: Option<Record>,
    /// The hash of its shares, unless their holders are changing.
    pub settled_setup: Option<SetupHash>,
    /// The number of nonce commitments held of the member with the fewest.
    pub nonces_ready: usize,
    /// What a validator requests that the settings of a member rule out.
    pub misfit: Option<String>,
    /// Why this member takes part in no signature of the chain, and what to do.
    pub unable: Option<String>,
    /// A watermark write has failed, so the chain signs nothing more.
    pub stopped: bool,
    /// Why this node cannot use the chain's whole key now.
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
    pub needed: usize,
    pub counted: BTreeSet<MemberId>,
    /// Members whose answer is missing or does not count, with the reason.
    pub missing: BTreeMap<MemberId, Option<String>>,
    /// A write has failed, so this process can never prove its disk.
    pub failed: bool,
}
