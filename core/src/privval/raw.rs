//! Decides which raw bytes a consensus key may sign.
//!
//! *Raw bytes* are application data that a node wants signed with the consensus key. They have no
//! height, so the watermark does not cover them. If they could encode a vote, a raw signature could
//! be a double sign. They are therefore signed only with a [`RawAllowed`], which proves that they
//! are not a vote, a proposal or a vote extension (I3).
//!
//! Everything that consensus signs is a length-prefixed protobuf message, so input of that shape is
//! refused. Input of exactly 32 bytes gets a narrower check, so that hashes can be signed. The
//! check says nothing about what the bytes mean to the application.

use std::fmt;

use prost::Message as _;
use prost::bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::dialect::{Dialect, RawBytes};
use super::proto;
use super::wire::{delimited, put_bytes};
use crate::types::ChainId;

/// The prefix of all raw bytes that Celestia signs (celestia-core, `types/signable.go`).
const CELESTIA_PREFIX: &[u8] = b"COMET::RAW_BYTES::SIGN";

/// The length of a SHA-256 hash.
const HASH_BYTES: usize = 32;

/// Longest raw message, in bytes.
pub const MAX_RAW_BYTES: usize = 1024 * 1024;

/// A request to sign raw bytes, as a node sends it and cosigners exchange it.
///
/// `Debug` shows only the length, because the bytes belong to the application and are never logged.
#[derive(Clone, PartialEq, Eq)]
pub enum RawMessage {
    /// `SignBytesRequest` of v1 and v2. The bytes are signed unchanged.
    Plain(Vec<u8>),
    /// Celestia's `SignRawBytesRequest`. The chain ID is that of the connection.
    Celestia {
        /// The bytes that the application wants signed.
        raw_bytes: Vec<u8>,
        /// Identifies the purpose of the signature.
        unique_id: String,
    },
}

/// Proof that these bytes may be signed raw on their chain. Consensus never signs them on any
/// chain, so their signature cannot be used as a vote.
///
/// ```
/// # use cosigner_core::privval::{Dialect, RawAllowed, RawMessage};
/// # fn receipt(chain: &cosigner_core::types::ChainId, dialect: &Dialect, bytes: Vec<u8>) -> RawAllowed {
/// RawAllowed::new(chain, dialect, &RawMessage::Plain(bytes)).unwrap()
/// # }
/// ```
/// ```compile_fail
/// # use cosigner_core::privval::{Dialect, RawAllowed, RawMessage};
/// # fn receipt(chain: &cosigner_core::types::ChainId, dialect: &Dialect, bytes: Vec<u8>) -> RawAllowed {
/// RawAllowed(bytes)
/// # }
/// ```
#[derive(PartialEq, Eq)]
pub struct RawAllowed(Bytes);

/// Why raw bytes are not signed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RawRefused {
    /// The chain's settings do not allow this form of request.
    #[error(
        "raw bytes are not signed, because they could encode a conflicting vote (raw_bytes = \
         \"{configured}\" for this chain)"
    )]
    Off {
        /// The chain's `raw_bytes` setting.
        configured: RawBytes,
    },
    /// The bytes could be a vote, a proposal or an extension.
    #[error("these bytes decode as a {0}, so they are never signed as raw bytes")]
    Consensus(&'static str),
    /// Plain bytes start with Celestia's prefix, and so could pass for a Celestia message.
    #[error(
        "these bytes start with Celestia's SignRawBytes prefix, but were not sent in a \
         SignRawBytes request"
    )]
    CelestiaPrefix,
    /// Celestia requires both a unique ID and non-empty bytes.
    #[error("{0} cannot be empty")]
    Empty(&'static str),
    /// The bytes are longer than [`MAX_RAW_BYTES`].
    #[error("the request has {found} raw bytes, but the limit is {MAX_RAW_BYTES}")]
    TooLong {
        /// Length found, in bytes.
        found: usize,
    },
    /// The chain's settings do not allow v2's extensions without replay protection.
    #[error(
        "vote extensions without replay protection (CometBFT v2) are not signed for this chain. To \
         sign them, set privval_version = \"v2\" and non_rp_extensions = true"
    )]
    NonRpExtensions,
}

impl RawAllowed {
    /// Builds the bytes to sign, and accepts them if they cannot be mistaken for a consensus
    /// message.
    pub fn new(
        chain: &ChainId,
        dialect: &Dialect,
        message: &RawMessage,
    ) -> Result<Self, RawRefused> {
        match (message, dialect.raw_bytes) {
            (RawMessage::Plain(bytes), RawBytes::SignBytes) => {
                // If one key serves two chains, a plain request on one chain must not produce a
                // Celestia signature for the other.
                if bytes.starts_with(CELESTIA_PREFIX) {
                    return Err(RawRefused::CelestiaPrefix);
                }
                Self::checked(bytes.clone())
            }
            // Any content is allowed, because the prefix separates the signed bytes from all
            // consensus messages. celestia-core needs this: its compact blocks are length-prefixed
            // protobuf, like votes.
            (RawMessage::Celestia { raw_bytes, unique_id }, RawBytes::Celestia) => {
                // The checks and field names are those of celestia-core's
                // `RawBytesMessageSignBytes`.
                if unique_id.is_empty() {
                    return Err(RawRefused::Empty("uniqueID"));
                }
                if raw_bytes.is_empty() {
                    return Err(RawRefused::Empty("rawBytes"));
                }

                let mut request = Vec::with_capacity(raw_bytes.len().saturating_add(128));
                put_bytes(&mut request, 1, chain.as_str().as_bytes());
                put_bytes(&mut request, 2, raw_bytes);
                put_bytes(&mut request, 3, unique_id.as_bytes());
                Self::checked([CELESTIA_PREFIX, &delimited(&request)].concat())
            }
            (_, configured) => Err(RawRefused::Off { configured }),
        }
    }

    /// Checks a v2 extension without replay protection, whose bytes are signed unchanged.
    ///
    /// Empty extensions must be accepted, because v2 requires their signature too. That signature
    /// is useless elsewhere: every consensus message starts with its length, so none is empty.
    pub fn non_rp_extension(dialect: &Dialect, bytes: &Bytes) -> Result<Self, RawRefused> {
        if !dialect.non_rp_extensions {
            return Err(RawRefused::NonRpExtensions);
        }
        // As in `new`, these bytes must not pass for a Celestia message on another chain.
        if bytes.starts_with(CELESTIA_PREFIX) {
            return Err(RawRefused::CelestiaPrefix);
        }

        Self::checked(bytes.clone())
    }

    fn checked(bytes: impl Into<Bytes>) -> Result<Self, RawRefused> {
        let bytes = bytes.into();
        check(&bytes)?;
        Ok(Self(bytes))
    }

    /// The bytes to sign.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl RawMessage {
    /// The length of the application's bytes.
    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Whether there is nothing to be signed.
    pub fn is_empty(&self) -> bool {
        self.bytes().is_empty()
    }

    /// The SHA-256 hash of the application's bytes, which may be logged in their place.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(self.bytes()).into()
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Plain(bytes) => bytes,
            Self::Celestia { raw_bytes, .. } => raw_bytes,
        }
    }
}

impl fmt::Debug for RawMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let form = match self {
            Self::Plain(_) => "Plain",
            Self::Celestia { .. } => "Celestia",
        };
        write!(f, "{form}({} bytes)", self.len())
    }
}

impl fmt::Debug for RawAllowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RawAllowed({} bytes)", self.0.len())
    }
}

/// Refuses any bytes that a decoder could take for one of CometBFT's canonical messages, on any
/// chain and in any fork.
///
/// Every canonical message is protobuf with a length prefix. All bytes of that shape are refused,
/// whichever fields they contain, because some decoders skip unknown fields, and some also skip
/// known fields of the wrong wire type.
///
/// That rule would refuse one hash in 18,000, and Berachain requests signatures over two hashes for
/// each proposal. Input of a hash's length is therefore refused only if CometBFT could have written
/// it. This is safe because a verifier checks a signature only against sign bytes that it has
/// encoded itself.
fn check(bytes: &[u8]) -> Result<(), RawRefused> {
    if bytes.len() > MAX_RAW_BYTES {
        return Err(RawRefused::TooLong { found: bytes.len() });
    }

    let mut body = bytes;
    let delimited = varint(&mut body).is_some_and(|length| length == body.len() as u64);
    // Allow bytes without an exact length prefix, bytes that are not protobuf, and a hash that is
    // not exactly a canonical message.
    if !delimited || !is_message(body) || (bytes.len() == HASH_BYTES && !is_canonical(body)) {
        return Ok(());
    }

    Err(RawRefused::Consensus(if proto::CanonicalVote::decode(body).is_ok() {
        "canonical vote"
    } else if proto::CanonicalProposal::decode(body).is_ok() {
        "canonical proposal"
    } else if proto::CanonicalVoteExtension::decode(body).is_ok() {
        "canonical vote extension"
    } else {
        "length-delimited protobuf message (the format of a vote)"
    }))
}

/// Whether `body` is exactly the encoding of a vote, proposal or extension of some chain.
fn is_canonical(body: &[u8]) -> bool {
    fn round_trips<M: prost::Message + Default>(body: &[u8], chain: fn(&M) -> &[u8]) -> bool {
        M::decode(body)
            .is_ok_and(|message| !chain(&message).is_empty() && message.encode_to_vec() == body)
    }

    round_trips::<proto::CanonicalVote>(body, |vote| &vote.chain_id)
        || round_trips::<proto::CanonicalProposal>(body, |proposal| &proposal.chain_id)
        || round_trips::<proto::CanonicalVoteExtension>(body, |extension| &extension.chain_id)
}

/// Whether `body` can be split into protobuf fields. This is more lenient than any decoder: field
/// numbers may be 0 or too large, and groups may start and end anywhere.
fn is_message(mut body: &[u8]) -> bool {
    while !body.is_empty() {
        let Some(rest) = skip_field(body) else { return false };
        body = rest;
    }
    true
}

/// Skips one protobuf field and returns the remaining bytes, or `None` if the field is malformed.
fn skip_field(mut body: &[u8]) -> Option<&[u8]> {
    // The low three bits of a tag are the wire type: 0 varint, 1 fixed64, 2 length-delimited, 3 and
    // 4 the start and end of a group, 5 fixed32.
    let length = match varint(&mut body)? & 7 {
        0 => varint(&mut body).map(|_| 0)?,
        1 => 8,
        2 => varint(&mut body)?,
        3 | 4 => 0,
        5 => 4,
        _ => return None,
    };
    body.get(usize::try_from(length).ok()?..)
}

/// Reads a varint of at most ten bytes. Drops any bits beyond the 64th, as Go's generated decoders
/// do.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..70).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests;
