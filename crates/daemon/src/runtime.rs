//! The threads that carry out the signing engine's effects, and the channels that lead to them and
//! to the other cosigners.

pub(crate) mod blocking;
pub(crate) mod command_channels;
pub(crate) mod compute;
pub(crate) mod deferred_work;
pub(crate) mod engine_thread;
pub(crate) mod event;
pub(crate) mod history_saver;
pub(crate) mod incarnation_keeper;
pub(crate) mod key_commands;
pub(crate) mod key_threads;
pub(crate) mod peer_calls;
pub(crate) mod raft_tasks;
pub(crate) mod steps;
pub(crate) mod tasks;
pub(crate) mod turn;
pub(crate) mod writers;
