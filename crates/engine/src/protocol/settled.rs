//! The content of the Raft log: settled signatures, meaning signatures that were returned to a
//! node.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::privval::{CanonicalError, VoteEncoding};
use cosigner_core::types::{
    Algorithm, ChainId, ChainIdError, Hrs, KeyId, PublicKeyError, Signature,
};
use serde::{Deserialize, Serialize};

/// The maximum length of replicated sign bytes. Real votes and proposals have fewer than 256 bytes.
pub const MAX_SIGN_BYTES: usize = 1024;
pub const MAX_SIGNATURE_BYTES: usize = 4096;

/// A signature and its sign bytes. Peers treat it as a hint, and verify it before they use it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "SettledWire", try_from = "SettledWire")]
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
pub struct SettledWire {
    chain: String,
    key: String,
    bytes: String,
    algorithm: String,
    signature: String,
}

impl From<SettledSignature> for SettledWire {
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

impl TryFrom<SettledWire> for SettledSignature {
    type Error = SettledError;

    fn try_from(wire: SettledWire) -> Result<Self, SettledError> {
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
