//! Draining, reloading, and reports to systemd.

pub(crate) mod drain;
pub(crate) mod reload;
pub(crate) mod systemd;
