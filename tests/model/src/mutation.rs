//! The conditions that can be removed from the main model's protocol.
//!
//! I1 to I8 are the invariants in docs/internals/design.md; I8 is rollback protection.

/// One missing condition. Each variant describes the faulty behaviour that results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutation {
    /// I1: a cosigner releases a share for any request.
    NoDoubleSignRule,
    /// I2: a process starts without a watermark, instead of reading it from its disk.
    StartsWithoutWatermark,
    /// I3: shares are released before the watermark write has returned.
    ReleasesBeforeWrite,
    /// I6: a threshold with 2t = n is accepted.
    ThresholdIsHalf,
    /// I7: approvals of different sessions add up.
    CombinesApprovalSessions,
    /// I8: an unproven cosigner releases shares.
    SignsDuringRecovery,
    /// I8: a cosigner does not check which of its own incarnations a session names.
    IgnoresOwnIncarnation,
    /// I8: a cosigner does not check the incarnations of the other signers.
    IgnoresPeerIncarnations,
    /// I8: answering a state recovery and signing are not one critical section. The answer reports
    /// the watermark on disk, while a share for a higher one is waiting for its write.
    AnswerOmitsPendingWrite,
    /// I8: n − t answers are enough for a state recovery.
    RecoveryQuorumTooSmall,
    /// I8: a peer records the latest incarnation that asks, even if it is lower.
    AcceptsLowerIncarnation,
    /// I8: a state recovery reuses the previous incarnation.
    ReusesIncarnation,
    /// I8: a peer answers before the caller's incarnation is on its disk.
    AnswersBeforeIncarnationWrite,
    /// I8: a peer answers before its own watermark is on disk.
    AnswersBeforeWatermarkWrite,
    /// I8: an answer from a superseded process that is still running counts.
    CountsSupersededAnswer,
    /// I8: the first answer at the highest height wins.
    FirstAnswerWins,
    /// I8: the answers override the local watermark only if their height is above it.
    LocalWatermarkWinsTies,
    /// I8: a state recovery does not adopt the incarnations that peers have recorded.
    IncarnationsNotAdopted,
    /// I8: a cosigner is proven before the adopted state is on disk.
    RecoveryEndsBeforeWrite,
    /// I8: shares are released before the boot record counts the write.
    ReleasesBeforeBootRecordWrite,
    /// I8: an unproven start writes the boot record.
    BootRecordDuringRecovery,
    /// I8: an unproven start leaves the tag on the disk.
    TagNotCleared,
    /// I8: a start that the boot record has proven draws no new tag.
    TagNotRenewed,
    /// I8: the tag is not checked.
    TagNotChecked,
    /// I8: a second process on the same machine also uses the boot record.
    BootRecordNotLocked,
    /// I8: all files share one sequence number.
    SharedSequenceNumber,
    /// I8: the boot record proves the disk regardless of the sequence numbers.
    SequenceNotChecked,
    /// I8: a start that the boot record has proven begins a new incarnation.
    NewIncarnationWithoutRecovery,
    /// No condition is missing, but the faults exceed what the protocol tolerates: a second disk is
    /// rolled back before the first one's state recovery has finished.
    OverlappingRollbacks,
    /// Liveness: unproven cosigners do not answer.
    NoAnswerDuringRecovery,
    /// Liveness: all peers have to answer.
    RecoveryNeedsAllPeers,
    /// Liveness: the boot record proves a disk only if the sequence numbers match exactly.
    SequenceMustMatchExactly,
    /// Liveness: the boot record is written before the disk.
    BootRecordWrittenFirst,
}

impl Mutation {
    /// Whether the mutation concerns the timing of writes, so that a write cannot be modelled as
    /// one atomic step.
    pub const fn is_about_writes(self) -> bool {
        matches!(
            self,
            Self::ReleasesBeforeWrite
                | Self::AnswerOmitsPendingWrite
                | Self::AnswersBeforeIncarnationWrite
                | Self::AnswersBeforeWatermarkWrite
                | Self::RecoveryEndsBeforeWrite
                | Self::ReleasesBeforeBootRecordWrite
                | Self::BootRecordWrittenFirst
                | Self::SequenceMustMatchExactly
        )
    }
}
