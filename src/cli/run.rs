//! Commands that start, reload and stop the cosigner, or move the leadership.

pub(super) mod drain;
pub(super) mod leader;
pub(super) mod reload;
pub(super) mod start;
