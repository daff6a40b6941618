//! The clocks of a node. The engine reads none itself.

use std::time::{Instant, SystemTime};

use crate::history::Now;
use crate::types::UnixMillis;

/// The wall clock, for the height-jump rule and for what is shown.
pub(super) fn wall() -> UnixMillis {
    SystemTime::now().into()
}

pub(super) fn now() -> Now {
    Now { instant: Instant::now(), wall: wall() }
}
