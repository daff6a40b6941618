//! The threads that carry out the signing engine's effects, and the channels that lead to them and
//! to the other cosigners.

pub(super) mod command_channels;
pub(super) mod compute;
pub(super) mod deferred_work;
pub(super) mod engine_thread;
pub(super) mod event;
pub(super) mod history_saver;
pub(super) mod incarnation_keeper;
pub(super) mod key_commands;
pub(super) mod key_threads;
pub(super) mod peer_calls;
pub(super) mod raft_tasks;
pub(super) mod steps;
pub(super) mod tasks;
pub(super) mod turn;
pub(super) mod writers;
