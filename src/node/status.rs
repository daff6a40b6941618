//! Collects the status and the vote history of this cosigner and its peers.

pub(super) mod backups;
pub(super) mod explainer;
mod missed_renames;
pub(super) mod observer;
pub(super) mod own_report;
pub(super) mod peer_status;
pub(super) mod responder;
pub(super) mod source;
pub(super) mod standings;
