//! What can be taken out of the protocol.

/// One condition that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutation {
    /// I1: whatever is asked is given.
    NoRule,
    /// I2: a start begins at nothing.
    BeginsAtZero,
    /// I3: shares leave before the write has returned.
    NoWait,
    /// I6: t of n with 2t = n.
    HalfIsEnough,
    /// I7: approvals of different sessions add up.
    ApprovalsAddUp,
    /// I8: an unproven member gives.
    NoProof,
    /// I8: nobody looks at the own incarnation that a session names.
    NoOwnIncarnation,
    /// I8: nobody looks at the other signers' incarnations.
    NoOtherIncarnations,
    /// I8: what a fence is told and what is in flight are not one critical section: it is told what the disk
    /// says, while a share is withheld for more.
    AnswersFromDisk,
    /// I8: n − t answers.
    OneAnswerFewer,
    /// I8: a peer records whatever it is asked last.
    LatestCounts,
    /// I8: the old incarnation is used for a fence again.
    SameIncarnation,
    /// I8: a peer answers before its record is on disk.
    VolatileRecord,
    /// I8: a peer answers before its own promises are on disk.
    AnswersBeforeWrites,
    /// I8: a superseded process that still runs counts.
    SupersededCounts,
    /// I8: the first answer at the highest height wins.
    FirstAnswerWins,
    /// I8: the own disk is only compared with what is above it.
    OwnDiskWins,
    /// I8: records of the others' lives are not taken over.
    LivesNotAdopted,
    /// I8: proven before what was taken over is on disk.
    ProvenBeforeWrites,
    /// I8: shares leave before the witness knows.
    NoWitnessWait,
    /// I8: an unproven start writes the witness.
    UnprovenWitness,
    /// I8: an unproven start leaves the tag on the disk.
    TagStays,
    /// I8: a start that the witness has proven draws no new tag.
    TagNotRenewed,
    /// I8: the tag is not looked at.
    NoTag,
    /// I8: a second process of the machine uses the witness, too.
    NoLock,
    /// I8: one number for all files.
    OneSequence,
    /// I8: the witness is believed whatever the numbers are.
    NoSequence,
    /// I8: a start that the witness has proven begins a new incarnation.
    NewLifeIfProven,
    /// Nothing is missing, but more happens than can be saved: a second disk goes back before the first one's fence.
    TwoDisksBack,
    /// Liveness: unproven members do not answer.
    UnprovenSilent,
    /// Liveness: all peers have to answer.
    AllAnswers,
    /// Liveness: the witness proves only what is exactly as it says.
    WitnessExact,
    /// Liveness: the witness is written before the disk.
    WitnessFirst,
}

impl Mutation {
    /// Whether what is seen of a write no longer waits for it.
    pub const fn is_about_writes(self) -> bool {
        matches!(
            self,
            Self::NoWait
                | Self::AnswersFromDisk
                | Self::VolatileRecord
                | Self::AnswersBeforeWrites
                | Self::ProvenBeforeWrites
                | Self::NoWitnessWait
                | Self::WitnessFirst
                | Self::WitnessExact
        )
    }
}
