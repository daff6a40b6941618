//! The state of a key on one cosigner, and what each state permits.
//!
//! The watermark says what was signed. The key state says whether this cosigner may use the key at
//! all, or whether another signer may be using it. Both are in the same [`Record`], so one write
//! changes both. Only [`transition`](super::transition) changes the state.

use std::fmt;

use crate::types::Height;

/// Whether a cosigner may use a key now.
///
/// A key is *inactive* while another signer may be using it: when it is staged, left out, handed
/// over or suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The previous signer still has the key, and its last signature is not known yet.
    Staged,
    /// The key signs.
    Active,
    /// The key signs up to and including its ceiling. Another signer may sign above it.
    ActiveUpTo(Height),
    /// This cosigner was started without the chain, or has learnt that its peers were. The key
    /// becomes active again when enough other cosigners are active.
    LeftOut,
    /// The signing state was exported for another signer. Only this cosigner's operator can undo
    /// that.
    HandedOver,
    /// The chain has a foreign vote at this height: one that these cosigners did not sign. Only an
    /// operator can activate the key again.
    Suspended(Height),
}

/// Something that a cosigner does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// Connecting to the chain's nodes.
    Dial,
    /// Signing a vote, a proposal or a vote extension at this height.
    Vote(Height),
    /// Signing bytes that are neither a vote nor a proposal, and so have no height.
    RawBytes,
}

impl KeyState {
    /// Whether this state permits a use of the key. A vote must also pass
    /// [`decide`](super::decide).
    pub fn permits(self, key_use: KeyUse) -> bool {
        match (self, key_use) {
            (Self::Active, _) => true,
            (Self::ActiveUpTo(ceiling), KeyUse::Vote(height)) => height <= ceiling,
            (Self::ActiveUpTo(_), KeyUse::Dial | KeyUse::RawBytes) => true,
            // A node accepts one signer, so dialling could displace the previous one.
            (Self::Staged, _) => false,
            // If the chain is configured (again), dial so that its node gets a denial.
            (Self::LeftOut | Self::HandedOver | Self::Suspended(_), key_use) => {
                key_use == KeyUse::Dial
            }
        }
    }

    /// Whether the key signs, with or without a ceiling.
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Active | Self::ActiveUpTo(_))
    }

    /// The value of `key_state` in JSON output.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Staged => "staged",
            Self::Active | Self::ActiveUpTo(_) => "active",
            Self::LeftOut | Self::HandedOver => "handed_over",
            Self::Suspended(_) => "suspended",
        }
    }
}

/// The text that operators see. A key that was left out must be treated as handed over.
impl fmt::Display for KeyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Staged => f.write_str("staged"),
            Self::Active => f.write_str("active"),
            Self::ActiveUpTo(ceiling) => write!(f, "active up to height {ceiling}"),
            Self::LeftOut | Self::HandedOver => f.write_str("handed over"),
            Self::Suspended(height) => write!(f, "suspended at height {height}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_state_permits_only_its_own_uses() {
        let height = |height| Height::new(height).unwrap();
        let uses =
            [KeyUse::Dial, KeyUse::RawBytes, KeyUse::Vote(height(1)), KeyUse::Vote(height(2))];
        for (state, expected) in [
            (KeyState::Staged, [false, false, false, false]),
            (KeyState::Active, [true, true, true, true]),
            (KeyState::ActiveUpTo(height(1)), [true, true, true, false]),
            (KeyState::LeftOut, [true, false, false, false]),
            (KeyState::HandedOver, [true, false, false, false]),
            (KeyState::Suspended(height(2)), [true, false, false, false]),
        ] {
            assert_eq!(uses.map(|key_use| state.permits(key_use)), expected, "{state:?}");
        }
    }
}
