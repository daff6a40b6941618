//! Commands that start, reload and stop the cosigner, move the leadership, or run a relay.

pub(super) mod drain;
pub(super) mod leader;
pub(super) mod relay;
pub(super) mod reload;
pub(super) mod start;
pub(super) mod supervisor;
