//! The verdicts of `explain`. docs/reference/codes.md defines each.

use crate::code::code_enum;

code_enum! {
    /// What happened to the precommit at a height.
    pub enum VoteVerdict {
        // The cosigners signed it.
        Signed,
        Nil,
        Late,
        AskedLate,
        Behind,

        // They did not.
        NeverAsked,
        Denied,
        NoQuorum,
        Disk,
        Key,
        Busy,
        Settings,

        // Only the block shows these.
        Absent,
        NotInSet,
        OtherSigner,
        Unconfirmed,

        // Nothing is known.
        NotReached,
        Forgotten,
    }
}

impl VoteVerdict {
    /// Whether this blames the signer.
    pub const fn is_failure(&self) -> bool {
        matches!(
            self,
            Self::Late | Self::NoQuorum | Self::Disk | Self::Key | Self::Busy | Self::Settings
        )
    }
}
