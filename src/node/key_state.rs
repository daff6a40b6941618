//! Changes that a threshold of operators approve: activating, pausing, exporting, renaming and
//! removing a chain.

pub(super) mod activation;
pub(super) mod chain_actions;
pub(super) mod cutover_watch;
