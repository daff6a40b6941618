//! The names in `/status` that programs and peers rely on. docs/reference/codes.md explains them.

use crate::code::code_enum;

code_enum! {
    /// What a finding is about, or why a cosigner is not ready. Findings of equal severity are
    /// listed in this order.
    pub enum Code {
        NotAlive,
        Removed,

        // Another signer may be using the key.
        DoubleSignEvidence,
        ForeignVote,
        KeySuspended,
        VoteUnexplained,
        HeightHeld,

        // Cosigners and their connections.
        HomeObsolete,
        EarlierList,
        WrongAddress,
        LinkRefused,
        MemberMisbehaves,
        MemberAway,
        MembersApart,
        ChangeWaits,
        StateFailed,
        StateFenced,
        KeyUnavailable,
        NoKey,
        FormerShare,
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

        VotesStopped,
        VotesMissed,

        // Maintenance.
        DiskSpace,
        ClockDiffers,
        SettingsDiffer,
        ActionPending,
        Placement,
        CeilingReached,
        KeyStaged,
        BackupObsolete,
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
