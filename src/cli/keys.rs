//! Commands that add, move, encrypt and back up keys.

pub(super) mod backup;
pub(super) mod encryption;
pub(super) mod keygen;
pub(super) mod live_import;
pub(super) mod origin;
pub(super) mod share;
