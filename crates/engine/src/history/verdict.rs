//! The verdicts of `explain`. Their doc comments become the rows of docs/reference/codes.md.

use crate::code_enum;

code_enum! {
    /// What happened to the precommit at a height.
    pub enum VoteVerdict {
        // The cosigners signed it.
        /// The vote was signed in time.
        Signed,
        /// The node voted nil.
        Nil,
        /// Signing took over a second, or timed out.
        Late,
        /// The node asked much later than usual.
        AskedLate,
        /// The node was catching up and asked after the block was committed.
        Behind,

        // They did not.
        /// No node requested the vote.
        NeverAsked,
        /// Double-sign protection refused the vote.
        Denied,
        /// Too few cosigners could sign.
        NoQuorum,
        /// A watermark was not written in time.
        Disk,
        /// The key could not be used.
        Key,
        /// The signer was overloaded.
        Busy,
        /// The settings forbid the request, or the vote names another validator.
        Settings,

        // Only the block shows these.
        /// The block lacks the vote (needs `rpc`).
        Absent,
        /// The validator was jailed or not bonded (needs `rpc`).
        NotInSet,
        /// The block has the validator's vote, but the cosigners did not sign it (needs `rpc`).
        OtherSigner,
        /// The block has the validator's vote, but no cosigner has a record of it (needs `rpc`).
        Unconfirmed,

        // Nothing is known.
        /// No cosigner has seen the height yet.
        NotReached,
        /// No reachable cosigner still has a record of the vote.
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
