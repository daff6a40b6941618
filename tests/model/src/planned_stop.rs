//! Models a cosigner that stops while peers are offline, and resumes with too few answers for a
//! normal state recovery. When it stops, it writes a stop record that names some peers as
//! confirmers. Their answers are enough for its next start. The record stays on the disk until that
//! recovery ends, so the waiting process may be restarted.
//!
//! That cosigner may crash, reboot, be restored wholly or in part, and run as a copy on a second
//! machine. Its peers may restart, be restored or removed, or be malicious.
//! Any subset of them answers.
//!
//! The model follows one height, round and step of one chain, called "the step". Once it is signed,
//! or a limit (a ceiling, handover or suspension) has left it to another signer, no signing set may
//! be willing to sign something else there.

mod cases;
mod steps;
mod symmetry;

use std::fmt;

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// After a stop record, the boot record alone no longer proves the disk.
    StopEndsIncarnation,
    /// Only a cosigner whose disk is proven writes a stop record.
    NoStopRecordDuringRecovery,
    /// The stop record names the peers that must confirm it.
    NamesConfirmers,
    /// It names half of the peers.
    HalfOfPeersConfirm,
    /// After a reboot, it applies only to the watermarks with which it was written.
    WatermarksUnchanged,
    /// A peer confirms it only for the first incarnation that follows it.
    OnlyNextIncarnation,
    /// After a reboot, a peer confirms it only if it has been running since before the stop.
    ConfirmerRunningSinceStop,
    /// A peer confirms it only if its own disk is current.
    ConfirmerDiskIsCurrent,
    /// The resuming cosigner adopts the watermarks of the confirmers.
    AdoptsWatermarks,
    /// After a reboot, it does not resume if they report a limit that its disk lacks.
    NoResumeWithNewLimit,
    /// If a `state` command sets a limit, each cosigner gets that limit or is stopped.
    AllLimitedOrStopped,
    /// After `state trust-disk`, the peers restart or reconnect before a disk is restored.
    PeersRestartAfterTrustDisk,
    /// A start continues the incarnation that was waiting only if the boot record matches its disk.
    ContinuesOnlyWithBootRecord,
    /// The boot record of a waiting process does not show that the disk was never restored.
    WaitingProvesNoDisk,
    /// What a boot record has shown to one waiting process does not outlast that boot record.
    ProofEndsWithBootRecord,
    /// Liveness: the stop record stays on the disk until the recovery ends.
    KeepsRecordWhileWaiting,
    /// Liveness: a peer stores which incarnation the recorded one has replaced.
    StoresPredecessor,
}

/// A cluster, and what may happen to it.
#[derive(Clone, Copy, Debug)]
pub struct PlannedStop {
    peers: usize,
    threshold: usize,
    /// The highest incarnation number. The first is 1.
    incarnations: u8,
    /// How often the stopping cosigner's disk may be restored or copied.
    disk_faults: u8,
    copies: bool,
    disturbance: Option<Disturbance>,
    /// Requires that a restart on the boot record needs no peer, as it does after a crash.
    restarts_alone: bool,
    without: Option<Condition>,
}

/// What else happens in a case, at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    PeerRestart,
    PeerRestore,
    /// A ceiling, handover or suspension reaches just enough cosigners to stop the cluster.
    Limit,
    TrustDisk,
    Removal,
    /// Peer 0 signs and confirms anything.
    Malicious,
}

/// A set of peers. Bit n stands for peer n.
type Peers = u8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Watermark {
    has_signed: bool,
    is_limited: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct StopRecord {
    incarnation: u8,
    confirmers: Peers,
    watermark: Watermark,
    /// Whether every start since the stop has found a matching boot record.
    is_unbroken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Disk {
    watermark: Watermark,
    incarnation: u8,
    peers: Peers,
    stop: Option<StopRecord>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Machine {
    disk: Disk,
    /// Whether the machine's boot record matches this disk.
    has_boot_record: bool,
    /// Whether the disk was restored, or a copy of it has taken over.
    is_stale: bool,
    process: Process,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Process {
    Stopped,
    Recovering(Recovery),
    Signing,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Recovery {
    stop: Option<StopRecord>,
    has_boot_record: bool,
    answered: Peers,
    /// The peers that have answered with the same member list as the one on the disk.
    agreed: Peers,
    confirmed: Peers,
    /// A stale disk has an answer from a peer that is, or has since been, restored. A normal state
    /// recovery does not tolerate that.
    has_two_faults: bool,
    reported: Watermark,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Peer {
    watermark: Watermark,
    peers: Peers,
    /// The highest incarnation that the peer has recorded.
    recorded: u8,
    /// The incarnation that `recorded` has replaced, or 0 if that is unknown.
    predecessor: u8,
    /// The incarnation that this process has seen signing, or 0.
    seen_running: u8,
    is_proven: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The cosigner's own machine, and the one that runs its copy.
    machines: [Option<Machine>; 2],
    image: Option<Disk>,
    peers: Vec<Peer>,
    /// Bit n is set if incarnation n exists.
    incarnations: u8,
    /// The step is signed, or belongs to another signer.
    is_step_used: bool,
    disk_faults: u8,
    /// A restored or copied disk has not finished its state recovery.
    is_faulty: bool,
    was_disturbed: bool,
    /// The peers that are malicious.
    affected: Peers,
    /// The confirmers whose answers must be enough, whatever the disk holds by now.
    promised: Option<Peers>,
}

/// An action of the model. Its first number is an index into `State::machines`, except in
/// `RestartPeer` and `RestorePeer`, where it is a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// These peers sign the step, together with the machine if there is one.
    Sign(Option<usize>, Peers),
    Limit(Option<usize>, Peers),
    Stop(usize, Peers),
    Crash(usize),
    Reboot(usize),
    /// A start, with the incarnation that it takes if it needs one.
    Start(usize, u8),
    TrustDisk(usize, u8),
    Answer(usize, usize),
    Prove(usize),
    Remove(usize, usize),
    TakeImage,
    Restore(usize),
    RestoreWatermark(usize),
    RestartPeer(usize),
    RestorePeer(usize),
    RecoverPeer(usize, usize),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |peers| steps::members(peers).collect::<Vec<_>>();
        match *self {
            Self::Sign(at, peers) => write!(f, "machine {at:?} and peers {:?} sign", list(peers)),
            Self::Limit(at, peers) => {
                write!(f, "machine {at:?} and peers {:?} get a limit", list(peers))
            }
            Self::Stop(at, peers) => write!(f, "machine {at} stops, and names {:?}", list(peers)),
            Self::Crash(at) => write!(f, "the process on machine {at} dies"),
            Self::Reboot(at) => write!(f, "machine {at} reboots"),
            Self::Start(at, number) => write!(f, "machine {at} starts, if needed as {number}"),
            Self::TrustDisk(at, number) => write!(f, "machine {at} is trusted, as {number}"),
            Self::Answer(at, peer) => write!(f, "peer {peer} answers machine {at}"),
            Self::Prove(at) => write!(f, "machine {at} finishes state recovery"),
            Self::Remove(at, peer) => write!(f, "machine {at} and the others remove peer {peer}"),
            Self::TakeImage => write!(f, "an image of the disk is taken"),
            Self::Restore(at) => write!(f, "machine {at} gets the image"),
            Self::RestoreWatermark(at) => write!(f, "machine {at} gets the image's watermark"),
            Self::RestartPeer(peer) => write!(f, "peer {peer} restarts"),
            Self::RestorePeer(peer) => write!(f, "peer {peer} is restored to its first disk"),
            Self::RecoverPeer(at, peer) => {
                write!(f, "peer {peer} recovers from machine {at} and the other peers")
            }
        }
    }
}
