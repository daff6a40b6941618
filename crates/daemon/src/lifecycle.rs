//! Draining, reloading, and reports to systemd.

pub(crate) mod drain;
mod paths;
pub(crate) mod reload;
pub(crate) mod systemd;
