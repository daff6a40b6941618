//! Changes to the member list and to the certificates while the cosigner is running.

pub(super) mod certificates;
pub(super) mod changes;
pub(super) mod members;
