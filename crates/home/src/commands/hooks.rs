//! What an operation on a home directory needs from the command that runs it. This crate does not
//! know Raft, or how to show a message.

use std::fmt::Arguments;
use std::fs::File;
use std::io;
use std::path::Path;

use cosigner_core::types::{ChainId, Cluster, KeyId, PublicKey};
use zeroize::Zeroizing;

use crate::commands::state::Host;
use crate::directory::Home;
use crate::failure::Failure;
use crate::store::Store;

/// Shows a line to the operator. It must replace control characters, as a line may quote a peer.
pub type Note = fn(Arguments<'_>);

/// Reads a passphrase. An operation calls it only after the checks that need no passphrase.
pub type ReadPassphrase<'a> = &'a dyn Fn() -> Result<Zeroizing<String>, Failure>;

/// The command's callbacks. None of them is given a key or a share.
pub struct Hooks {
    pub note: Note,
    /// Warns of the limits of a chain's network.
    pub warn_of_limits: fn(&ChainId),
    /// Warns of new chains that reuse a key.
    pub warn_of_additions: fn(&Cluster, &[(&ChainId, &PublicKey)]),
    /// Warns that a key was activated that another signer may still be using.
    pub warn_of_activation: fn(&Home),
    /// Says how to activate an added key, if a cluster recovery has stopped it.
    pub note_recovery_stop: fn(&Home, &ChainId, &KeyId),
    /// Warns of other chains that use a key which is being handed over.
    pub warn_of_export: fn(&Home, &ChainId, KeyId),
    /// Opens a file that the operator has named, which only root may have been able to open.
    pub open_input: fn(&Path) -> io::Result<File>,
    pub host: &'static dyn Host,
    /// Writes an empty Raft state of the given generation.
    pub create_raft_state: fn(&Store, u64) -> Result<(), Failure>,
    /// The Raft generation of the members of a new cluster.
    pub first_raft_generation: u64,
    /// The memory cost of the passphrase of an imported share file.
    pub kdf_memory_kib: u32,
}
