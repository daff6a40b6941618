//! Models how state recovery treats a limit on signing (a handover or a ceiling) on which the
//! cosigners disagree. Operators set the limit, and lift it again on some of the cosigners.
//! Meanwhile machines reboot, are restored, lose their state or are replaced.
//!
//! Two properties must hold. While another signer relies on the limit, no threshold of cosigners
//! would sign beyond it. And once a threshold has lifted the limit, reboots never bring it back.
//!
//! A limit's epoch is a version number, taken from the clock when the limit is set or lifted. State
//! recovery uses it to tell which command came last. Only the order of epochs matters, so each step
//! renumbers them. Watermarks are left to `another_signer`.

mod cases;
mod steps;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Handover,
    Ceiling,
}

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Limits have epochs.
    LimitsHaveEpochs,
    /// Only a later lifting supersedes a limit. Without this, any threshold without the limit does.
    OnlyLaterLiftSupersedes,
    /// A threshold must have lifted it. Without this, the highest epoch wins.
    LiftedByThreshold,
    /// Setting a limit again gives it a new epoch.
    RepeatRenewsEpoch,
    /// A limit without an epoch is never superseded.
    LimitWithoutEpochStays,
    /// A recovery waits for the peers that could show a limit to be superseded.
    WaitsIfLimitIsUnconfirmed,
    /// With wrong clocks, the other signer starts only when all cosigners have the limit.
    LimitSetOnAll,
}

#[derive(Clone, Copy, Debug)]
pub struct LimitEpochs {
    pub limit: Limit,
    pub threshold: usize,
    pub members: usize,
    /// How often the limit is set on one cosigner, or lifted on several.
    pub commands: u8,
    /// How many disks are restored, states lost, machines replaced or careless commands run, one at
    /// a time.
    pub faults: u8,
    /// Each command can read any time.
    pub has_wrong_clocks: bool,
    /// Member 0 switches between this release and the previous one, which has no epochs.
    pub has_mixed_releases: bool,
    /// Member 0 signs anything and reports anything.
    pub has_malicious: bool,
    pub without: Option<Condition>,
}

impl LimitEpochs {
    fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }
}
