//! Commands that only report.

pub(super) mod check;
pub(super) mod doctor;
pub(super) mod explain;
pub(super) mod peer_id;
mod preflight;
pub(super) mod show;
pub(super) mod status;
