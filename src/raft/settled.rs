//! The content of the Raft log: settled signatures, meaning signatures that were returned to a
//! node.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use crate::privval::{CanonicalError, VoteEncoding};
use crate::types::{Algorithm, ChainId, ChainIdError, Hrs, KeyId, PublicKeyError, Signature};

/// The maximum length of replicated sign bytes. Real votes and proposals have fewer than 256 bytes.
const MAX_SIGN_BYTES: usize = 1024;
const MAX_SIGNATURE_BYTES: usize = 4096;

/// A signature and its sign bytes. Peers treat it as a hint, and verify it before they use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Wire", try_from = "Wire")]
pub struct SettledSignature {
    pub chain: ChainId,
    pub key: KeyId,
    /// The signed bytes of the vote or proposal, in the chain's vote encoding.
    pub sign_bytes: Vec<u8>,
    pub signature: Signature,
}

/// Why an entry is not accepted in the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettledError {
    #[error("the sign bytes are too long to replicate ({bytes} bytes, limit {MAX_SIGN_BYTES})")]
    SignBytesTooLong { bytes: usize },
    #[error("the signature is too long to replicate ({bytes} bytes, limit {MAX_SIGNATURE_BYTES})")]
    SignatureTooLong { bytes: usize },
    #[error("the signatures in a Raft entry are too large to store ({bytes} bytes)")]
    EntryTooLong { bytes: usize },
    #[error("not the sign bytes of a vote or proposal: {0}")]
    SignBytes(#[from] CanonicalError),
    #[error("a Raft entry for chain {expected} contains sign bytes for chain {found}")]
    Chain { expected: ChainId, found: ChainId },
    #[error(transparent)]
    ChainId(#[from] ChainIdError),
    #[error(transparent)]
    Algorithm(#[from] PublicKeyError),
    #[error("the field {0} of an entry is not valid hexadecimal or base64")]
    Encoding(&'static str),
}

impl SettledSignature {
    /// Validates the entry as every cosigner does before applying it, and returns its height, round
    /// and step. Fails if the cosigners would ignore the entry.
    pub fn hrs(&self) -> Result<Hrs, SettledError> {
        self.check_lengths()?;
        let (chain, fields) = VoteEncoding::parse_any(&self.sign_bytes)?;
        if chain != self.chain {
            return Err(SettledError::Chain { expected: self.chain.clone(), found: chain });
        }
        Ok(fields.hrs())
    }

    /// Rejects an entry that is too long for a store record. Such an entry would stop Raft on every
    /// cosigner that stores it, so every entry is checked both when it is created and when it is
    /// read.
    fn check_lengths(&self) -> Result<(), SettledError> {
        let bytes = self.sign_bytes.len();
        if bytes > MAX_SIGN_BYTES {
            return Err(SettledError::SignBytesTooLong { bytes });
        }

        let bytes = self.signature.as_bytes().len();
        if bytes > MAX_SIGNATURE_BYTES {
            return Err(SettledError::SignatureTooLong { bytes });
        }
        Ok(())
    }
}

/// The JSON form of a settled signature, on the wire and on disk.
#[derive(Serialize, Deserialize)]
pub(super) struct Wire {
    chain: String,
    key: String,
    bytes: String,
    algorithm: String,
    signature: String,
}

impl From<SettledSignature> for Wire {
    fn from(settled: SettledSignature) -> Self {
        Self {
            chain: settled.chain.as_str().to_owned(),
            key: hex::encode(settled.key.as_bytes()),
            bytes: BASE64.encode(&settled.sign_bytes),
            algorithm: settled.signature.algorithm().name().to_owned(),
            signature: BASE64.encode(settled.signature.as_bytes()),
        }
    }
}

impl TryFrom<Wire> for SettledSignature {
    type Error = SettledError;

    fn try_from(wire: Wire) -> Result<Self, SettledError> {
        let mut key = [0; 32];
        hex::decode_to_slice(&wire.key, &mut key).map_err(|_| SettledError::Encoding("key"))?;
        let decode_base64 =
            |text: &str, field| BASE64.decode(text).map_err(|_| SettledError::Encoding(field));
        let algorithm = Algorithm::from_name(&wire.algorithm)?;

        let settled = Self {
            chain: ChainId::new(wire.chain)?,
            key: KeyId::from_bytes(key),
            sign_bytes: decode_base64(&wire.bytes, "bytes")?,
            signature: Signature::new(algorithm, decode_base64(&wire.signature, "signature")?),
        };

        settled.check_lengths()?;
        Ok(settled)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::settled;
    use super::*;

    #[test]
    fn settled_signature_round_trips_through_json() {
        let entry = settled("chain-1", 7, 1);
        let record = serde_json::to_vec(&entry).unwrap();
        assert!(record.len() < 600, "{} bytes", record.len());
        assert_eq!(serde_json::from_slice::<SettledSignature>(&record).unwrap(), entry);
    }

    #[test]
    fn largest_entry_fits_in_a_record_and_a_larger_one_is_refused() {
        let mut entry = settled(&"c".repeat(50), 7, 1);
        entry.sign_bytes = vec![0; MAX_SIGN_BYTES];
        entry.signature = Signature::new(Algorithm::Ed25519, vec![0; MAX_SIGNATURE_BYTES]);
        let record = serde_json::to_vec(&entry).unwrap();
        assert!(record.len() + 200 < crate::store::MAX_VALUE_BYTES);
        serde_json::from_slice::<SettledSignature>(&record).unwrap();

        entry.sign_bytes.push(0);
        let record = serde_json::to_vec(&entry).unwrap();
        assert!(serde_json::from_slice::<SettledSignature>(&record).is_err());
    }

    #[test]
    fn hrs_requires_valid_sign_bytes_for_the_same_chain() {
        let entry = settled("chain-1", 7, 1);
        assert_eq!(entry.hrs().unwrap().height.get(), 7);
        let foreign = SettledSignature { chain: ChainId::new("chain-2").unwrap(), ..entry.clone() };
        assert!(matches!(foreign.hrs(), Err(SettledError::Chain { .. })));
        let garbage = SettledSignature { sign_bytes: vec![1, 2, 3], ..entry };
        assert!(matches!(garbage.hrs(), Err(SettledError::SignBytes(_))));
    }
}
