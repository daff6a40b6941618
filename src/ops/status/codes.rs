//! The names in `/status` that programs and peers rely on. docs/reference/codes.md explains them.

use crate::code::code_enum;

code_enum! {
    /// What a finding is about, or why a cosigner is not ready. Findings of equal severity are
    /// listed in this order, and a cause comes before everything that it can explain.
    pub enum Code {
        NotAlive,
        Removed,

        Tombstoned,

        // Another signer may be using the key.
        DoubleSignEvidence,
        ForeignVote,
        KeySuspended,
        VoteUnexplained,
        HeightHeld,

        // Cosigners and their connections.
        MemberAway,
        HomeObsolete,
        EarlierList,
        WrongAddress,
        LinkRefused,
        MemberMisbehaves,
        MembersApart,
        ChangeWaits,
        StateFailed,
        StateFenced,
        KeyUnavailable,
        NoKey,
        FormerShare,
        ShareMissing,
        MemberUnable,
        WatermarkAhead,
        BelowThreshold,
        RaftStopped,
        NoQuorum,
        NotReady,

        // Nodes and their requests.
        ValidatorMismatch,
        NotInSet,
        NoValidator,
        ValidatorAway,
        HeightJump,
        RawBytesRefused,
        IdentityDiffers,

        // The chain check.
        RpcSilent,
        RpcBehind,
        ChainUnchecked,
        ChainCheckBlind,
        VoteUnverified,
        VoteUnconfirmed,

        // Maintenance.
        JailNear,
        DiskSpace,
        ClockDiffers,
        SettingsDiffer,
        ActionPending,
        CeilingReached,
        KeyStaged,
        BackupObsolete,
        Placement,

        // Symptoms of almost anything above.
        VotesStopped,
        VotesMissed,
    }
}

impl Code {
    /// The codes that `/readyz` can report, in its order.
    pub const REASONS: [Self; 13] = [
        Self::NoQuorum,
        Self::BelowThreshold,
        Self::KeyUnavailable,
        Self::StateFailed,
        Self::StateFenced,
        Self::CeilingReached,
        Self::NoValidator,
        Self::ValidatorMismatch,
        Self::NoKey,
        Self::FormerShare,
        Self::KeySuspended,
        Self::ShareMissing,
        Self::WatermarkAhead,
    ];

    /// Whether this says that a peer is offline or cannot be connected to.
    pub const fn is_connection_issue(&self) -> bool {
        matches!(self, Self::MemberAway | Self::LinkRefused | Self::WrongAddress)
    }
}

code_enum! {
    /// Why the cluster deliberately does not sign for a chain. If the cosigners differ, the variant
    /// that is listed last applies.
    pub enum Stop {
        /// The chain has reached its ceiling.
        Paused,
        Staged,
        HandedOver,
        Suspended,
        /// Too few cosigners serve the chain, and the key is inactive on those that do.
        Removed,
    }
}

code_enum! {
    /// The state of a key on one cosigner.
    pub enum KeyStateCode {
        Staged,
        Active,
        HandedOver,
        Suspended,
    }
}

code_enum! {
    /// The state of the connection to a node.
    pub enum NodeState {
        Dialling,
        /// The connection is in the node's listen backlog.
        Waiting,
        Connected,
    }
}

code_enum! {
    /// The reasons for a denial that findings depend on.
    pub enum DenialCode {
        HeightJump,
        CeilingReached,
    }
}

code_enum! {
    /// The values of the setting `chain_check`.
    pub enum CheckMode {
        Off,
        Warn,
        On,
        Required,
    }
}
