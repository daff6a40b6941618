//! Creates, stores and activates shares while the cosigner is running.

pub(crate) mod announcement;
pub(crate) mod host;
pub(crate) mod maker;
pub(crate) mod requests;
pub(crate) mod storage;
pub(crate) mod unserved_key;
