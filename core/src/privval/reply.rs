//! Encodes replies to a node, byte for byte as gogoproto would.
//!
//! Nodes up to v0.39, and v1 and v2, reject replies longer than 10,240 bytes and then lose their
//! place in the stream. A reply therefore never includes the extension, and error descriptions are
//! truncated.

use std::fmt;

use super::dialect::Version;
use super::extension::{Extension, ExtensionSignature, SignRequest};
use super::fields::{Fields, VoteKind};
use super::wire::{
    block_id, delimited, put_bytes, put_int, put_message, put_varint, timestamp as timestamp_body,
};
use crate::types::{Algorithm, PublicKey, Signature, Timestamp};

/// Longest error description that is sent, in bytes.
const MAX_DESCRIPTION_BYTES: usize = 2048;

const PUB_KEY_RESPONSE: u64 = 2;
const SIGNED_VOTE_RESPONSE: u64 = 4;
const SIGNED_PROPOSAL_RESPONSE: u64 = 6;
const PING_RESPONSE: u64 = 8;
const SIGN_BYTES_RESPONSE: u64 = 10;

/// A reply to a node's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The consensus public key.
    PublicKey {
        /// The key.
        key: PublicKey,
        /// The node's release line, which determines how some key types are encoded.
        version: Version,
    },
    /// The vote or proposal, signed.
    Signed(Box<SignedReply>),
    /// A signature over raw bytes.
    SignedBytes(Signature),
    /// The response to a ping.
    Ping,
    /// The zero-length message. CometBFT retries the request after 100 ms.
    Empty,
    /// A permanent refusal (`RemoteSignerError`). CometBFT does not retry, so the vote is lost.
    Error {
        /// Kind of the request that this answers.
        kind: ReplyKind,
        /// The text for the node's log, truncated to 2 KiB.
        description: String,
    },
}

/// The kinds of request that can be answered with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// `PubKeyRequest`
    PublicKey,
    /// `SignVoteRequest`
    Vote,
    /// `SignProposalRequest`
    Proposal,
    /// `SignBytesRequest`, `SignRawBytesRequest`
    Bytes,
}

/// The parts of a request that its signed reply repeats. Only the parser ([`super::parse`]) creates
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Echo {
    fields: Fields,
    validator_address: Option<[u8; 20]>,
    validator_index: i32,
    extension_requested: bool,
    non_rp_requested: bool,
}

/// A signed vote or proposal. Only [`Echo::signed`] creates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedReply {
    echo: Echo,
    signature: Signature,
    extension_signature: Option<ExtensionSignature>,
}

/// Why a reply was not built: it would make the node panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// CometBFT halts if this signature is missing while extensions are enabled.
    #[error("the extension's signature is missing")]
    ExtensionSignatureMissing,
    /// CometBFT halts if a prevote or nil precommit has an extension signature.
    #[error("the reply has an extension signature that was not requested")]
    ExtensionSignatureUnasked,
    /// CometBFT v2 halts if either signature of an extension is missing.
    #[error("the signature of the extension without replay protection is missing")]
    NonRpSignatureMissing,
    /// The request had no extension without replay protection.
    #[error("the reply has an unrequested signature for an extension without replay protection")]
    NonRpSignatureUnasked,
}

impl Echo {
    pub(super) fn new(
        request: &SignRequest,
        validator_address: Option<[u8; 20]>,
        validator_index: i32,
    ) -> Self {
        Self {
            fields: request.fields.clone(),
            validator_address,
            validator_index,
            extension_requested: request.extension.is_some(),
            non_rp_requested: request.extension.as_ref().and_then(Extension::non_rp).is_some(),
        }
    }

    /// The validator that a vote names, if any. The signature does not cover this address.
    pub const fn validator_address(&self) -> Option<[u8; 20]> {
        self.validator_address
    }

    /// Kind of the request, for error replies.
    pub const fn kind(&self) -> ReplyKind {
        match self.fields {
            Fields::Vote(_) => ReplyKind::Vote,
            Fields::Proposal(_) => ReplyKind::Proposal,
        }
    }

    /// Builds the signed reply. `timestamp` is the one that the signature covers. For a repeated
    /// vote, that is the timestamp of the first request.
    ///
    /// # Errors
    /// [`ReplyError`] unless the extension signatures are exactly those that were requested.
    pub fn signed(
        mut self,
        signature: Signature,
        timestamp: Timestamp,
        extension_signature: Option<ExtensionSignature>,
    ) -> Result<Reply, ReplyError> {
        match (self.extension_requested, &extension_signature) {
            (true, None) => return Err(ReplyError::ExtensionSignatureMissing),
            (false, Some(_)) => return Err(ReplyError::ExtensionSignatureUnasked),
            (true, Some(_)) | (false, None) => {}
        }

        let non_rp = extension_signature.as_ref().is_some_and(|both| both.non_rp.is_some());
        match (self.non_rp_requested, non_rp) {
            (true, false) => return Err(ReplyError::NonRpSignatureMissing),
            (false, true) => return Err(ReplyError::NonRpSignatureUnasked),
            (true, true) | (false, false) => {}
        }

        self.fields = self.fields.with_timestamp(timestamp);
        Ok(Reply::Signed(Box::new(SignedReply { echo: self, signature, extension_signature })))
    }
}

impl ReplyKind {
    /// CometBFT's error text for a request for a chain that the signer does not serve.
    pub const fn wrong_chain(self) -> &'static str {
        match self {
            Self::PublicKey => "unable to provide pubkey",
            Self::Vote => "unable to sign vote",
            Self::Proposal => "unable to sign proposal",
            Self::Bytes => "unable to sign bytes",
        }
    }

    /// The text that CometBFT puts before the reason of an error.
    const fn error_prefix(self) -> &'static str {
        match self {
            Self::PublicKey => "unable to provide pubkey",
            Self::Vote => "error signing vote",
            Self::Proposal => "error signing proposal",
            Self::Bytes => "error signing bytes",
        }
    }
}

impl fmt::Display for ReplyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PublicKey => "public key",
            Self::Vote => "vote",
            Self::Proposal => "proposal",
            Self::Bytes => "raw bytes",
        })
    }
}

impl Reply {
    /// Builds a refusal in CometBFT's format, such as `error signing vote: conflicting data`.
    #[must_use]
    pub fn error(kind: ReplyKind, reason: impl fmt::Display) -> Self {
        Self::Error { kind, description: format!("{}: {reason}", kind.error_prefix()) }
    }

    /// Builds the refusal for a chain that this cosigner does not serve.
    #[must_use]
    pub fn wrong_chain(kind: ReplyKind) -> Self {
        Self::Error { kind, description: kind.wrong_chain().to_owned() }
    }

    /// Encodes the reply with its length prefix, ready to be sent.
    pub fn encode(&self) -> Vec<u8> {
        let mut message = Vec::with_capacity(512);
        match self {
            Self::PublicKey { key, version } => {
                put_message(&mut message, PUB_KEY_RESPONSE, &public_key(key, *version));
            }
            Self::Signed(signed) => {
                let mut response = Vec::with_capacity(384);
                put_message(&mut response, 1, &signed.body());
                put_message(&mut message, response_number(signed.echo.kind()), &response);
            }
            Self::SignedBytes(signature) => {
                let mut response = Vec::with_capacity(80);
                put_bytes(&mut response, 1, signature.as_bytes());
                put_message(&mut message, SIGN_BYTES_RESPONSE, &response);
            }
            Self::Ping => put_message(&mut message, PING_RESPONSE, &[]),
            Self::Empty => {}
            Self::Error { kind, description } => {
                put_message(&mut message, response_number(*kind), &error(*kind, description));
            }
        }

        delimited(&message)
    }
}

impl SignedReply {
    /// Encodes the `Vote` or `Proposal` with its signatures. The block ID and timestamp are always
    /// written. The extension is always omitted, because nodes take only the signatures and the
    /// timestamp from the reply.
    fn body(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(384);
        match &self.echo.fields {
            Fields::Vote(vote) => {
                let kind = match vote.kind {
                    VoteKind::Prevote => 1,
                    VoteKind::Precommit => 2,
                };
                put_varint(&mut body, 1, kind);
                put_int(&mut body, 2, vote.height.get());
                put_int(&mut body, 3, vote.round.get());
                put_message(&mut body, 4, &block_id(self.echo.fields.block_id()));
                put_message(&mut body, 5, &timestamp_body(vote.timestamp));
                let address = self.echo.validator_address.as_ref();
                put_bytes(&mut body, 6, address.map_or(&[], |address| address.as_slice()));
                put_int(&mut body, 7, self.echo.validator_index);
                put_bytes(&mut body, 8, self.signature.as_bytes());

                if let Some(extension) = &self.extension_signature {
                    put_bytes(&mut body, 10, extension.replay_protected.as_bytes());
                    let non_rp = extension.non_rp.as_ref();
                    put_bytes(&mut body, 12, non_rp.map_or(&[], Signature::as_bytes));
                }
            }
            Fields::Proposal(proposal) => {
                // 32 is `SIGNED_MSG_TYPE_PROPOSAL`.
                put_varint(&mut body, 1, 32);
                put_int(&mut body, 2, proposal.height.get());
                put_int(&mut body, 3, proposal.round.get());
                put_int(&mut body, 4, proposal.pol_round);
                put_message(&mut body, 5, &block_id(self.echo.fields.block_id()));
                put_message(&mut body, 6, &timestamp_body(proposal.timestamp));
                put_bytes(&mut body, 7, self.signature.as_bytes());
            }
        }

        body
    }
}

const fn response_number(kind: ReplyKind) -> u64 {
    match kind {
        ReplyKind::PublicKey => PUB_KEY_RESPONSE,
        ReplyKind::Vote => SIGNED_VOTE_RESPONSE,
        ReplyKind::Proposal => SIGNED_PROPOSAL_RESPONSE,
        ReplyKind::Bytes => SIGN_BYTES_RESPONSE,
    }
}

/// Encodes a `PubKeyResponse` that every release can read, for most key types. Releases up to v0.40
/// read field 1 and skip the rest, while v1 and v2 read fields 3 and 4.
///
/// The field numbers inside field 1 are those of v0.40. v2 uses different numbers, and a different
/// encoding of secp256k1eth keys.
fn public_key(key: &PublicKey, version: Version) -> Vec<u8> {
    let (number, bytes) = match (key.algorithm(), version) {
        (Algorithm::Ed25519, _) => (1, key.as_bytes().to_vec()),
        (Algorithm::Secp256k1, _) => (2, key.as_bytes().to_vec()),
        (Algorithm::Bls12381, _) => (3, key.as_bytes().to_vec()),
        (Algorithm::MlDsa65, _) => (4, key.as_bytes().to_vec()),
        (Algorithm::Secp256k1Eth, Version::V1) => (5, key.as_bytes().to_vec()),
        // v2 expects the uncompressed point. A key that is not a valid point has signed nothing,
        // and is sent as empty bytes.
        (Algorithm::Secp256k1Eth, Version::V2) => {
            (4, key.uncompressed().map_or_else(Vec::new, |point| point.to_vec()))
        }
    };

    let mut legacy_key = Vec::with_capacity(bytes.len().saturating_add(8));
    put_bytes(&mut legacy_key, number, &bytes);

    let mut response = Vec::with_capacity(bytes.len().saturating_mul(2).saturating_add(32));
    put_message(&mut response, 1, &legacy_key);
    put_bytes(&mut response, 3, &bytes);
    put_bytes(&mut response, 4, key.algorithm().name().as_bytes());
    response
}

/// Encodes a response that contains only an error, plus the fields that Go declares non-nullable.
fn error(kind: ReplyKind, description: &str) -> Vec<u8> {
    let mut error = Vec::with_capacity(description.len().saturating_add(8));
    put_bytes(&mut error, 2, truncate(description).as_bytes());

    let mut empty = Vec::with_capacity(32);
    let block_id_number = match kind {
        ReplyKind::Vote => Some(4),
        ReplyKind::Proposal => Some(5),
        ReplyKind::PublicKey | ReplyKind::Bytes => None,
    };
    if let Some(number) = block_id_number {
        put_message(&mut empty, number, &block_id(None));
        put_message(&mut empty, number + 1, &timestamp_body(Timestamp::GO_ZERO));
    }

    let mut response = Vec::with_capacity(error.len().saturating_add(40));
    if kind != ReplyKind::Bytes {
        put_message(&mut response, 1, &empty);
    }
    put_message(&mut response, 2, &error);
    response
}

/// Truncates a description to the length limit, at a character boundary.
fn truncate(description: &str) -> &str {
    let end = description.floor_char_boundary(MAX_DESCRIPTION_BYTES);
    description.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests;
