//! Draining, reloading, and reports to systemd.

pub(super) mod drain;
pub(super) mod reload;
pub(super) mod systemd;
