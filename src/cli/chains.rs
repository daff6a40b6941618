//! Commands that activate, pause, resume, export and remove chains.

pub(super) mod begin;
pub(super) mod chain;
pub(super) mod cutover;
pub(super) mod request;
pub(super) mod resume;
