//! Whole keys: one trait with three implementations.
//!
//! A [`WholeKey`] signs only with a [`Permit`], which is made of a receipt. For votes and proposals
//! that is a [`Approved`], which needs a complete set of approvals from one session (I7), with the
//! receipt of the own watermark among them (I3). For a node alone its own approval is the complete set.
//! Raw bytes need a [`RawAllowed`](crate::privval::RawAllowed). Bytes of gRPC clients need a
//! [`ServiceMessage`], which exists only for keys that no chain uses.
//!
//! - [`service`](ServiceKey): the receipt that no chain uses a key.
//! - `file`: a key file in memory.
//! - `pkcs11`: a token behind its PKCS#11 module. Cargo feature `pkcs11`.
//! - `awskms`: AWS KMS. Cargo feature `awskms`.

#[cfg(feature = "awskms")]
mod awskms;
mod fault;
mod file;
mod open;
mod permit;
#[cfg(feature = "pkcs11")]
mod pkcs11;
mod secret_file;
mod service;
mod source;
#[cfg_attr(
    not(all(feature = "pkcs11", feature = "awskms")),
    allow(dead_code, reason = "partly for keys that are not in this process")
)]
mod verified;

#[cfg(test)]
mod tests_support;

use crate::types::PublicKey;

pub use cosigner_core::approvals::{ApprovalSet, Approved, Approving};
pub use fault::KeyFault;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use file::fuzz_key_file;
pub use file::{ExpandedKey, FileKeyError, KeyFile};
pub use open::{Backends, OpenError};
pub use permit::{Permit, Signatures};
pub use secret_file::{SecretFileError, read as read_secret_file};
pub use service::{
    ConsensusKeys, DIGEST_BYTES, NotADigest, NotForService, ServiceKey, ServiceMessage, ToSign,
};
pub use source::{AwsKmsSource, FileSource, Pin, Pkcs11Source, Source, Token};

/// A whole private key, wherever it is stored. Calls block, so each key has a thread of its own.
pub trait WholeKey: Send {
    /// Its public key with the algorithm. This is known before the private key can be reached.
    fn public_key(&self) -> &PublicKey;

    /// Signs every message of the permit, or nothing. The caller verifies the signatures (I5).
    /// Fails with [`KeyFault`]; the next call tries to recover.
    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault>;

    /// Checks whether the key can sign now. Tries to recover if it could not before.
    fn health(&mut self) -> Result<(), KeyFault>;

    /// The longest message that it signs, in bytes; `None` if there is no limit.
    fn message_limit(&self) -> Option<usize> {
        None
    }

    /// Returns another handle to the key, if it signs a vote faster than another thread wakes up.
    /// Votes are then signed without its thread.
    fn at_once(&self) -> Option<Box<dyn WholeKey>> {
        None
    }
}
