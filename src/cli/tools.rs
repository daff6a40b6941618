//! Commands that need no home directory.

pub(super) mod completions;
pub(super) mod conformance;
pub(super) mod localnet;
pub(super) mod man;
