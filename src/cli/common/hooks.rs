//! Connects the operations of `cosigner-home` to the terminal and to Raft.

use cosigner_daemon::commands::CommandHost;
use cosigner_daemon::raft::{FIRST_GENERATION, create_state};
use cosigner_home::commands::hooks::Hooks;
use cosigner_home::keystore::KDF_MEMORY_KIB;

use crate::cli::common::shared_key::KeyUses;
use crate::cli::common::{files, network};
use crate::cli::keys::origin::note_recovery_stop;
use crate::cli::state::TAKEN_BACK_WARNING;
use crate::cli::{Failure, note};

pub(in crate::cli) const HOOKS: &Hooks = &Hooks {
    note,
    warn_of_limits: network::warn_of_limits,
    warn_of_additions: |list, added| {
        KeyUses::from_list(list).warn_of_additions(added.iter().copied())
    },
    warn_of_activation: |home| {
        note(format_args!("{}: {TAKEN_BACK_WARNING}", home.root().display()))
    },
    note_recovery_stop,
    warn_of_export: |home, chain, key| KeyUses::from_home(home).warn_of_export(chain, key),
    open_input: files::open,
    host: &CommandHost,
    create_raft_state: |store, generation| create_state(store, generation).map_err(Failure::failed),
    first_raft_generation: FIRST_GENERATION,
    kdf_memory_kib: KDF_MEMORY_KIB,
};
