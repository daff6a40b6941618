//! Commands that add, move, encrypt and back up keys.

pub(super) mod add_chain;
pub(super) mod backup;
pub(super) mod bring_key;
pub(super) mod encryption;
pub(super) mod keygen;
pub(super) mod share;
