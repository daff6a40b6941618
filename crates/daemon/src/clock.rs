//! The cosigner's clocks. The engine reads no clock itself.

use std::time::{Instant, SystemTime};

use cosigner_core::types::UnixMillis;
use cosigner_engine::history::ClockReading;

/// The wall clock, for the height-jump rule and for display.
pub(crate) fn wall() -> UnixMillis {
    SystemTime::now().into()
}

pub(crate) fn now() -> ClockReading {
    ClockReading { instant: Instant::now(), wall: wall() }
}
