//! Whole keys: the [`WholeKey`] trait and its backends.
//!
//! A [`WholeKey`] signs only with a [`Permit`], which wraps a receipt: a value that proves that the
//! required checks have passed.
//!
//! - A vote or proposal needs an [`Approved`]. That requires a complete set of approvals from one
//!   session (I7), including the receipt for this cosigner's own watermark write (I3). For a
//!   standalone signer, its own approval is the complete set.
//! - Raw bytes need a [`RawAllowed`](cosigner_core::privval::RawAllowed).
//! - The payload of a gRPC client needs a [`ServiceMessage`]. Only a [`ServiceKey`] can create one,
//!   and a `ServiceKey` exists only for a key that no chain uses.
//!
//! A permit restricts only this process. It cannot stop another program that has access to the key.
//!
//! The backends are:
//!
//! - `file`: a key file, loaded into memory.
//! - `pkcs11`: a token, accessed through its PKCS#11 module. Cargo feature `pkcs11`.
//! - `awskms`: AWS KMS. Cargo feature `awskms`.
//! - `vault`: Vault's Transit engine.

#[cfg(feature = "awskms")]
mod awskms;
mod blocking;
mod file;
mod open;
mod permit;
#[cfg(feature = "pkcs11")]
mod pkcs11;
mod secret_file;
mod service;
mod source;
mod vault;
#[cfg_attr(
    not(all(feature = "pkcs11", feature = "awskms")),
    allow(dead_code, reason = "partly for keys that are not in this process")
)]
mod verified;

#[cfg(test)]
mod tests_support;

use cosigner_core::types::PublicKey;

pub use cosigner_core::approvals::{ApprovalSet, ApprovalSubject, Approved};
pub use cosigner_engine::signing::{KeyFault, Signatures};
pub(crate) use file::ExpandedKey;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use file::fuzz_key_file;
pub use file::{FileKeyError, KeyFile};
pub use open::{Backends, OpenError};
pub use permit::Permit;
pub use secret_file::{SecretFileError, read as read_secret_file};
pub use service::{
    ConsensusKeys, DIGEST_BYTES, PayloadError, ServiceKey, ServiceKeyError, ServiceMessage, ToSign,
};
pub use source::{AwsKmsSource, FileSource, Pin, Pkcs11Source, Source, Token, VaultSource};
#[cfg(fuzzing)]
#[doc(hidden)]
pub use vault::fuzz_vault;

/// A whole private key in any backend. Calls block, so each key has its own thread.
pub trait WholeKey: Send {
    /// The public key and its algorithm. It is available even while the backend is unreachable.
    fn public_key(&self) -> &PublicKey;

    /// Signs every message of the permit, or none. The caller verifies the signatures (I5). After a
    /// [`KeyFault`], the next call tries to recover.
    fn sign(&mut self, permit: Permit<'_>) -> Result<Signatures, KeyFault>;

    /// Checks whether the key can sign now, and tries to recover from an earlier fault.
    fn health(&mut self) -> Result<(), KeyFault>;

    /// The maximum message length in bytes, or `None` if there is no known limit.
    fn message_limit(&self) -> Option<usize> {
        None
    }

    /// Returns a second handle to the key if signing a vote is faster than waking another thread.
    /// Votes then bypass the key's thread.
    fn inline_handle(&self) -> Option<Box<dyn WholeKey>> {
        None
    }
}
