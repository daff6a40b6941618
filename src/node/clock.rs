//! The cosigner's clocks. The engine reads no clock itself.

use std::time::{Instant, SystemTime};

use crate::history::ClockReading;
use crate::types::UnixMillis;

/// The wall clock, for the height-jump rule and for display.
pub(in crate::node) fn wall() -> UnixMillis {
    SystemTime::now().into()
}

pub(in crate::node) fn now() -> ClockReading {
    ClockReading { instant: Instant::now(), wall: wall() }
}
