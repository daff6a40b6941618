//! Permits, which say what a whole key may sign, and the resulting signatures.

use super::{Approved, KeyFault, ServiceMessage, ToSign};
use crate::privval::RawAllowed;
use crate::types::{PublicKey, Signature};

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

/// The signatures for a [`Permit`], one for each of its messages. The caller must verify them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signatures {
    /// Over the sign bytes of the vote or proposal, or over a single message.
    pub vote: Option<Signature>,
    /// Over the extension's sign bytes.
    pub extension: Option<Signature>,
    /// Over the extension's bytes without replay protection.
    pub non_rp: Option<Signature>,
}

impl Permit<'_> {
    /// Returns the messages that `key` must sign, in the order of the fields of [`Signatures`].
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

impl Signatures {
    /// Signs the messages in order, and stops at the first fault.
    pub(super) fn sign_each(
        [vote, extension, non_rp]: [Option<ToSign<'_>>; 3],
        mut sign: impl FnMut(ToSign<'_>) -> Result<Signature, KeyFault>,
    ) -> Result<Self, KeyFault> {
        let vote = vote.map(&mut sign).transpose()?;
        let extension = extension.map(&mut sign).transpose()?;
        let non_rp = non_rp.map(&mut sign).transpose()?;
        Ok(Self { vote, extension, non_rp })
    }

    /// Returns the signature for a permit with a single message. Fails with
    /// [`KeyFault::BadSignature`] if the signature is missing.
    pub fn single(self) -> Result<Signature, KeyFault> {
        self.vote.ok_or(KeyFault::BadSignature)
    }
}
