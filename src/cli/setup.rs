//! Commands that create home directories.

pub(super) mod init;
pub(super) mod split_key;
