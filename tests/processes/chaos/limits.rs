//! The length of a chaos run. It is short by default, and `scripts/chaos` extends it through
//! environment variables.

use std::env;
use std::time::Duration;

/// A run ends when it has reached both minimums.
pub struct RunLimits {
    min_duration: Duration,
    min_kills: u64,
}

impl RunLimits {
    /// Reads `COSIGNER_CHAOS_SECONDS` (default 6) and `COSIGNER_CHAOS_KILLS` (default 0). Both
    /// apply to each cluster.
    pub fn from_environment() -> Self {
        let seconds = Duration::from_secs(env_number("COSIGNER_CHAOS_SECONDS", 6));
        Self { min_duration: seconds, min_kills: env_number("COSIGNER_CHAOS_KILLS", 0) }
    }

    pub fn are_reached(&self, elapsed: Duration, kills: u64) -> bool {
        elapsed >= self.min_duration && kills >= self.min_kills
    }
}

/// Reads a number from an environment variable.
pub fn env_number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}"))
    })
}
