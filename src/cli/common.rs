//! What several commands share: prompts, flags, and clients of the running cosigner.

pub(super) mod approval;
pub(super) mod chain_id_check;
pub(super) mod chain_table;
pub(super) mod files;
pub(super) mod hooks;
pub(super) mod network;
pub(super) mod overrides;
pub(super) mod prompt;
pub(super) mod rpc;
pub(super) mod running;
pub(super) mod script;
pub(super) mod shared_key;
pub(super) mod values;
pub(super) mod variables;
