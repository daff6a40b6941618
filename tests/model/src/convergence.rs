//! Models how stops and their liftings spread. Every change of a record runs the product's
//! `transition`, `execute` or `converge`.
//!
//! Operators stop a key and lift the stop, on running or stopped cosigners. A command may reach
//! only some of its quorum, and a cosigner may hear from any of its peers at any time. Meanwhile
//! disks are restored or lost, and machines join or are replaced. Suspensions are left to
//! `suspension`.

mod cases;
mod merge;
mod state;
mod steps;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Pause,
    Handover,
}

/// What happens besides the commands on running cosigners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scenario {
    Plain,
    /// `state` commands run on single stopped cosigners.
    OfflineCommands,
    /// Machines join, or replace a lost one.
    Membership,
    /// Cosigners start without the chain, and get it back.
    MissingSettings,
    /// A playbook repeats a command that names no stop.
    Playbook,
    /// Cosigners run version 0.3.0 until they are upgraded, and clocks are right.
    MixedReleases,
    /// One more cosigner signs, approves and reports anything.
    Malicious,
}

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Condition {
    /// A cosigner adopts its peers' stops.
    StopsSpread,
    /// It adopts a lifting from peers that know of it. Without this, it counts only approvals.
    LiftingsSpread,
    /// A lifting needs a threshold of approvals.
    ThresholdApproves,
    /// More peers than may be malicious must report a lifting.
    WitnessesOutnumberMalicious,
    /// The same for a stop.
    ReportsOutnumberMalicious,
    /// Adopting a lifting raises the watermark.
    LiftingCarriesFloor,
    /// A repeated stop gets a new number if the cosigner has approved lifting the first.
    StopAboveOwnApproval,
    /// A stop is numbered above the peers' approvals, too.
    StopAbovePeerApprovals,
    /// No report lifts a stop whose number is unconfirmed, until all peers have answered.
    ProvisionalStopWaits,
    /// Missing settings spread only from so many cosigners that the others could not sign.
    MissingSettingsStayLocal,
    /// The first use of a command spreads.
    FirstUseSpreads,
    /// A stop of version 0.3.0 is dropped if a threshold has lifted it later.
    LegacyLeftoverIsDropped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Convergence {
    pub kind: Kind,
    pub scenario: Scenario,
    pub threshold: usize,
    /// The number of cosigners, including a malicious one.
    pub members: usize,
    pub commands: u8,
    /// How many disks are restored or lost, or machines added, one at a time.
    pub faults: u8,
    pub without: Option<Condition>,
}

impl Convergence {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    fn malicious(&self) -> usize {
        usize::from(self.scenario == Scenario::Malicious)
    }
}
