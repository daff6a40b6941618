//! Collects the status and the vote history of this cosigner and its peers.

pub(crate) mod backups;
mod block_clock;
mod connections;
pub(crate) mod explainer;
mod missed_renames;
pub(crate) mod observer;
pub(crate) mod own_report;
pub(crate) mod peer_status;
pub(crate) mod responder;
pub(crate) mod source;
pub(crate) mod standings;
