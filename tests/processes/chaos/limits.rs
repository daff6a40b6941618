//! How long a run is: short by itself, as long as `scripts/chaos` says otherwise.

use std::env;
use std::time::Duration;

/// When a run ends.
pub struct Limits {
    seconds: Duration,
    kills: u64,
}

impl Limits {
    /// `COSIGNER_CHAOS_SECONDS` for each cluster, 6 if absent, and at least `COSIGNER_CHAOS_KILLS` kills.
    pub fn from_environment() -> Self {
        let seconds = Duration::from_secs(number("COSIGNER_CHAOS_SECONDS", 6));
        Self { seconds, kills: number("COSIGNER_CHAOS_KILLS", 0) }
    }

    /// Whether this is enough.
    pub fn reached(&self, elapsed: Duration, kills: u64) -> bool {
        elapsed >= self.seconds && kills >= self.kills
    }
}

/// A number of the environment.
pub fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}"))
    })
}
