//! Serves the nodes, the other cosigners and the operator's commands.

pub(crate) mod control_socket;
pub(crate) mod peer_dispatch;
pub(crate) mod raft_transport;
#[cfg(test)]
mod released_calls;
pub(crate) mod signing_thread;
