//! Permits, which say what a whole key may sign.

use cosigner_core::privval::RawAllowed;
use cosigner_core::types::PublicKey;

use super::{Approved, KeyFault, ServiceMessage, ToSign};

/// Authorizes one use of a whole key. A caller cannot get a signature without a permit.
#[derive(Debug)]
pub enum Permit<'m> {
    /// A vote or proposal with its extension, approved by a quorum (I7).
    Approved(Approved),
    /// Raw bytes, which cannot be a vote.
    Raw(RawAllowed),
    /// The message of a gRPC client, for a key that no chain uses.
    Service(&'m ServiceMessage<'m>),
}

impl Permit<'_> {
    /// Returns the messages that `key` must sign, in the order of the fields of `Signatures`.
    /// Fails with [`KeyFault::WrongKey`] if a service message is for another key.
    pub fn messages(&self, key: &PublicKey) -> Result<[Option<ToSign<'_>>; 3], KeyFault> {
        let to_sign = |bytes| ToSign::new(key.algorithm(), bytes);
        Ok(match self {
            Self::Approved(approved) => [approved.vote(), approved.extension(), approved.non_rp()]
                .map(|bytes| bytes.map(to_sign)),
            Self::Raw(allowed) => [Some(to_sign(allowed.as_bytes())), None, None],
            Self::Service(message) => [Some(message.to_sign(key)?), None, None],
        })
    }
}
