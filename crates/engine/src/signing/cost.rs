//! The measure by which signing sets, placement and the relay compare routes.
//!
//! The *cost* of asking a cosigner is its *distance*, the round trip of the network, plus its
//! *delay*, which is the time that its disk, its CPU and lost packets add. A route costs the sum of
//! its hops.

use std::time::Duration;

/// A change of route must save this much, plus the new cost divided by `MIN_GAIN_DIVISOR`. Less
/// would be within the noise of the measurements.
const MIN_GAIN: Duration = Duration::from_millis(2);
const MIN_GAIN_DIVISOR: u32 = 20;

/// A healthy disk, CPU or link adds less than this.
pub(super) const MAX_NORMAL_DELAY: Duration = Duration::from_millis(50);

/// How often an unused cosigner is asked as a spare, while it could make votes faster.
pub const MEASURING_INTERVAL: Duration = Duration::from_secs(1);

/// The highest cost that is not worth a change to a route with the cost `best`.
pub(super) fn tolerated(best: Duration) -> Duration {
    best + MIN_GAIN + best / MIN_GAIN_DIVISOR
}

pub fn is_clear_gain(current: Duration, best: Duration) -> bool {
    current > tolerated(best)
}

/// Whether the difference indicates a fault, rather than noise or slower hardware.
pub(super) fn is_much_slower(current: Duration, best: Duration) -> bool {
    current > best * 2 + MAX_NORMAL_DELAY
}
