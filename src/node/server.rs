//! Serves the nodes, the other cosigners and the operator's commands.

pub(super) mod control_socket;
pub(super) mod peer_dispatch;
pub(super) mod raft_transport;
#[cfg(test)]
mod released_calls;
pub(super) mod signing_thread;
