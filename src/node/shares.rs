//! Creates, stores and activates shares while the cosigner is running.

pub(super) mod announcement;
pub(super) mod maker;
pub(super) mod requests;
pub(super) mod storage;
pub(super) mod unserved_key;
