//! Keeps noisy measurements from moving leadership or a connection back and forth.

use std::time::Duration;

use crate::backoff::BackoffPolicy;

/// Spaces out repeated moves, in case the measurements contradict each other.
pub(super) const MOVE_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_secs(5),
    max_delay: Duration::from_secs(600),
    reset_after: Duration::from_secs(600),
};

/// Counts the consecutive plans that wanted a move.
#[derive(Default)]
pub(super) struct Streak(u8);

impl Streak {
    const NEEDED: u8 = 3;

    /// Returns whether the move has been wanted for long enough.
    pub(super) const fn update(&mut self, wants_move: bool) -> bool {
        self.0 = if wants_move { self.0.saturating_add(1) } else { 0 };
        self.0 >= Self::NEEDED
    }
}
