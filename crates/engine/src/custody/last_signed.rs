//! The old signer's last signature, in the form in which commands and cosigners exchange it.

use cosigner_core::privval::{parse_sign_bytes, sign_bytes};
use cosigner_core::types::{ChainId, Hrs};
use cosigner_core::watermark::Mark;
use serde::{Deserialize, Serialize};

use super::secret::Bytes;

/// The old signer's state: the last message that it signed, or a floor. A floor is a height that
/// the operator has given instead, up to which nothing may be signed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastSigned {
    pub hrs: Hrs,
    /// The signed content, if known. Only this content may be signed again at `hrs`.
    sign_bytes: Option<Bytes>,
}

impl LastSigned {
    pub fn from_mark(chain: &ChainId, mark: &Mark) -> Self {
        Self {
            hrs: mark.hrs(),
            sign_bytes: mark.fields().map(|fields| Bytes(sign_bytes(chain, fields))),
        }
    }

    /// Converts the state to a watermark entry. Sign bytes that do not match this chain, height,
    /// round and step count as unknown.
    pub fn mark(&self, chain: &ChainId) -> Mark {
        match self.sign_bytes.as_ref().map(|bytes| parse_sign_bytes(&bytes.0)) {
            Some(Ok((signed_chain, fields)))
                if signed_chain == *chain && fields.hrs() == self.hrs =>
            {
                Mark::signed(fields)
            }
            _ => Mark::bytes_unknown(self.hrs),
        }
    }
}
