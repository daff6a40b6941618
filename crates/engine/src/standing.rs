//! A validator's standing with the staking and slashing modules of a Cosmos SDK chain: what it is,
//! how it follows from the chain's records, and what an operator should do about it.
//!
//! The records come from an RPC without a proof, so a standing is only advice. The modules that sign
//! cannot import this one (`tests/project/architecture.rs`), and readiness does not read it.

mod advice;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::code::in_words;

pub use advice::Advice;

/// The SDK's decimals are integers with this denominator.
const DECIMAL_ONE: u128 = 1_000_000_000_000_000_000;

/// The JSON is part of `/status`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    pub state: StandingState,
    /// The height at which the chain answered.
    pub height: i64,
    /// The chain's count of missed blocks in the window. Absent if the key was never bonded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed_blocks: Option<u64>,
    /// One more missed block than this jails the validator.
    pub allowed_missed_blocks: u64,
    /// How many of the latest blocks the chain counts.
    pub window: u64,
    /// The height at which the validator was last bonded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_height: Option<i64>,
    /// The end of the jail time, in seconds since the Unix epoch. Absent unless the validator is
    /// jailed and has ever had a jail time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jailed_until: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandingState {
    /// Bonded. Some chains admit only the largest bonded validators to consensus.
    Active,
    /// Registered and not jailed, but outside the active set.
    Inactive,
    Jailed,
    Tombstoned,
    /// No validator has this key. It may also be a previous key whose rotation the chain has
    /// forgotten.
    NotRegistered,
    /// The validator has replaced this key with another one.
    Rotated,
    /// The staking module gives no answer, or the blocks contradict it, as on a consumer chain. A
    /// state that only a newer release knows is also read as this one.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The slashing module's limit on missed blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    window: u64,
    allowed: u64,
}

/// The slashing module's record of a key. It exists once the key has been bonded.
#[derive(Clone, Copy, Debug, Default)]
pub struct SigningRecord {
    pub start_height: i64,
    pub missed_blocks: u64,
    /// In seconds since the Unix epoch. It is not cleared by an unjail, and 0 before the first jail.
    pub jailed_until: i64,
    pub is_tombstoned: bool,
}

/// The staking module's record of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StakingRecord {
    Validator {
        is_jailed: bool,
        is_bonded: bool,
    },
    RotatedAway,
    Missing,
    /// The chain has no staking module, or the RPC does not show its store.
    Unavailable,
}

impl Allowance {
    /// `min_signed` is the fraction of the window that must be signed, as an SDK decimal. Returns
    /// `None` for values that the SDK would reject.
    pub fn new(window: u64, min_signed: u64) -> Option<Self> {
        if window == 0 || u128::from(min_signed) > DECIMAL_ONE {
            return None;
        }

        // The SDK rounds a half to the even neighbour.
        let product = u128::from(window) * u128::from(min_signed);
        let (whole, fraction) = (product / DECIMAL_ONE, product % DECIMAL_ONE);
        let rounds_up = fraction * 2 + whole % 2 > DECIMAL_ONE;
        let required = u64::try_from(whole + u128::from(rounds_up)).ok()?;
        Some(Self { window, allowed: window.checked_sub(required)? })
    }
}

impl Standing {
    /// `now` is in seconds since the Unix epoch.
    pub fn new(
        height: i64,
        now: i64,
        allowance: Allowance,
        signing: Option<SigningRecord>,
        staking: StakingRecord,
    ) -> Self {
        let state = match (staking, signing) {
            (_, Some(record)) if record.is_tombstoned => StandingState::Tombstoned,
            (StakingRecord::Validator { is_jailed: true, .. }, _) => StandingState::Jailed,
            (StakingRecord::Validator { is_bonded: true, .. }, _) => StandingState::Active,
            (StakingRecord::Validator { .. }, _) => StandingState::Inactive,
            (StakingRecord::RotatedAway, _) => StandingState::Rotated,
            (StakingRecord::Missing, None) => StandingState::NotRegistered,
            (StakingRecord::Unavailable, Some(record)) if record.jailed_until > now => {
                StandingState::Jailed
            }
            // A signing record alone may belong to a validator that was removed, or to one whose
            // stake is on another chain.
            (StakingRecord::Missing | StakingRecord::Unavailable, _) => StandingState::Unknown,
        };

        let jailed_until = signing.map(|record| record.jailed_until);
        Self {
            state,
            height,
            missed_blocks: signing.map(|record| record.missed_blocks),
            allowed_missed_blocks: allowance.allowed,
            window: allowance.window,
            start_height: signing.map(|record| record.start_height),
            jailed_until: jailed_until.filter(|until| *until > 0 && state == StandingState::Jailed),
        }
    }

    /// The standing of a validator that the blocks show in the validator set. The blocks outrank
    /// the staking record, which a consumer chain may keep only for governance. A tombstone stays,
    /// because it comes from the slashing module and is permanent.
    pub fn in_validator_set(self) -> Self {
        if self.is_excluded() && !self.is_tombstoned() {
            Self { state: StandingState::Unknown, jailed_until: None, ..self }
        } else {
            self
        }
    }

    pub fn is_tombstoned(&self) -> bool {
        self.state == StandingState::Tombstoned
    }

    /// Whether the chain gives a reason why the validator may not vote.
    pub const fn is_excluded(&self) -> bool {
        !matches!(self.state, StandingState::Active | StandingState::Unknown)
    }

    /// The chain's count of missed blocks, if more of them could jail the validator.
    pub fn counted_misses(&self) -> Option<u64> {
        self.missed_blocks.filter(|_| !self.is_excluded())
    }

    /// As in "16 of 20 allowed".
    pub fn describe_misses(&self) -> Option<String> {
        Some(format!("{} of {} allowed", self.counted_misses()?, self.allowed_missed_blocks))
    }

    /// Whether a missed block at `height` counts towards jailing the validator. The chain forgets
    /// misses that have left the window, and all misses when it jails the validator. A height above
    /// `self.height` always counts, because it is newer than this standing.
    pub fn counts_height(&self, height: i64) -> bool {
        let is_in_window = height > self.height.saturating_sub_unsigned(self.window);
        let first = self.start_height.unwrap_or(0).min(self.height);
        height > self.height
            || (self.state != StandingState::Jailed && is_in_window && height >= first)
    }
}

impl StandingState {
    /// The name in JSON and in metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Inactive => "inactive",
            Self::Jailed => "jailed",
            Self::Tombstoned => "tombstoned",
            Self::NotRegistered => "not_registered",
            Self::Rotated => "rotated",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&in_words(&self.state.code()))?;
        if let Some(until) = self.jailed_until.and_then(format_time) {
            write!(f, " until {until}")?;
        }
        if let Some(misses) = self.describe_misses() {
            write!(f, ", missed {misses} in {} blocks", self.window)?;
        }
        Ok(())
    }
}

fn format_time(unix_seconds: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(unix_seconds).ok()?;
    let (hour, minute, second) = time.to_hms();
    Some(format!("{} {hour:02}:{minute:02}:{second:02} UTC", time.date()))
}
