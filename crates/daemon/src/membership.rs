//! Changes to the member list and to the certificates while the cosigner is running.

pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod join;
pub(crate) mod members;
