//! The last signature of the signer that had a key before, as commands and members pass it on.

use serde::{Deserialize, Serialize};

use super::secret::Bytes;
use crate::privval::{parse_sign_bytes, sign_bytes};
use crate::types::{ChainId, Hrs};
use crate::watermark::Mark;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastSigned {
    pub hrs: Hrs,
    /// What was signed there, if that is known: only that may be signed again.
    sign_bytes: Option<Bytes>,
}

impl LastSigned {
    pub fn of(chain: &ChainId, mark: &Mark) -> Self {
        Self { hrs: mark.hrs(), sign_bytes: mark.fields().map(|it| Bytes(sign_bytes(chain, it))) }
    }

    /// Bytes that are not those of this chain, height, round and step count as unknown.
    pub fn mark(&self, chain: &ChainId) -> Mark {
        match self.sign_bytes.as_ref().map(|bytes| parse_sign_bytes(&bytes.0)) {
            Some(Ok((of, fields))) if of == *chain && fields.hrs() == self.hrs => {
                Mark::signed(fields)
            }
            _ => Mark::bytes_unknown(self.hrs),
        }
    }
}
