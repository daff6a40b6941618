//! Commands that activate, pause, resume, export and remove chains.

pub(super) mod begin;
pub(super) mod chain;
mod repeat;
pub(super) mod resume;
