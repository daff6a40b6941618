//! Parses a node's messages into validated fields. No byte of a request is signed unvalidated.

use prost::Message as _;

use super::dialect::Dialect;
use super::extension::SignRequest;
use super::extension::{Extension, MAX_EXTENSION_BYTES};
use super::fields::{BlockId, Fields, Hash, Proposal, Vote, VoteKind};
use super::proto::{self, message::Sum};
use super::raw::{RawAllowed, RawMessage, RawRefused};
use super::reply::{Echo, Reply, ReplyKind};
use crate::types::{ChainId, ChainIdError, Height, HrsError, Round, Timestamp, TimestampError};

/// A request from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// The consensus public key. A node requests it at startup and once per height.
    PublicKey {
        /// The chain ID. It is well-formed, but may not be a configured chain.
        chain: String,
    },
    /// A signature over a vote or proposal.
    Sign {
        /// The chain ID. It is well-formed, but may not be a configured chain.
        chain: String,
        /// The vote or proposal to sign.
        request: SignRequest,
        /// Builds the reply.
        echo: Box<Echo>,
    },
    /// A keepalive, which a node sends after every 3.3 s of silence.
    Ping,
    /// A signature over raw bytes (`SignBytes` of v1 and v2, or Celestia's `SignRawBytes`). The
    /// bytes could encode a conflicting vote, so [`super::RawAllowed`] decides whether they may be
    /// signed.
    Raw {
        /// The chain ID, which only Celestia sends. It is well-formed, but may not be a configured
        /// chain.
        chain: Option<String>,
        /// The bytes to sign.
        message: RawMessage,
    },
    /// An unknown message. CometBFT's own signer answers it with [`Reply::Empty`].
    Unknown,
}

/// Why a message is not a request that can be served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The message does not decode. The sender is not a node, or the stream is out of sync, so the
    /// caller must close the connection.
    #[error("the message is not a valid CometBFT privval message: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The message decodes, but its content is invalid.
    #[error("{kind} request refused: {reason}")]
    Invalid {
        /// The kind of error reply to send.
        kind: ReplyKind,
        /// What is wrong.
        reason: InvalidRequest,
    },
}

/// What is wrong with a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// The chain ID is not one that CometBFT allows in a genesis file.
    #[error(transparent)]
    ChainId(#[from] ChainIdError),
    /// A vote request without a vote.
    #[error("the request contains no vote")]
    MissingVote,
    /// A proposal request without a proposal.
    #[error("the request contains no proposal")]
    MissingProposal,
    /// A vote request has a type other than prevote or precommit.
    #[error("vote type {0} is neither 1 (prevote) nor 2 (precommit)")]
    VoteType(i32),
    /// A proposal request has a type other than proposal.
    #[error("proposal type {0} is not 32")]
    ProposalType(i32),
    /// Height or round is negative.
    #[error(transparent)]
    Hrs(#[from] HrsError),
    /// The timestamp is outside the range that gogoproto accepts.
    #[error(transparent)]
    Timestamp(#[from] TimestampError),
    /// The proof-of-lock round is less than −1, which stands for none.
    #[error("proof-of-lock round {0} is less than -1")]
    PolRound(i32),
    /// A hash or address has the wrong length. CometBFT panics on such hashes.
    #[error("the {what} has {found} bytes, but must have 0 or {expected}")]
    Length {
        /// The name of the field.
        what: &'static str,
        /// Its length when present, in bytes.
        expected: usize,
        /// Length found, in bytes.
        found: usize,
    },
    /// A prevote or nil precommit has an extension. The text is from CometBFT's `privval/file.go`.
    #[error("unexpected vote extension - extensions are only allowed in non-nil precommits")]
    UnexpectedExtension,
    /// A protobuf `string` field is not valid UTF-8.
    #[error("{0} is not UTF-8")]
    NotText(&'static str),
    /// The chain does not allow extensions without replay protection. CometBFT v2 signs them
    /// unchanged, so they could encode a vote for this or another chain.
    #[error(
        "vote extensions without replay protection (CometBFT v2) are not signed. Use an \
         application that does not return them, or set privval_version = \"v2\" and \
         non_rp_extensions = true for this chain"
    )]
    NonRpExtension,
    /// The chain allows extensions without replay protection, but these bytes are refused.
    #[error("cannot sign a vote extension without replay protection: {0}")]
    RawRefused(#[from] RawRefused),
    /// The extension is longer than any that CometBFT gossips.
    #[error("the vote extension has {found} bytes, but the limit is {MAX_EXTENSION_BYTES}")]
    ExtensionTooLong {
        /// Its length in bytes.
        found: usize,
    },
}

impl RequestError {
    /// The error reply to send, or `None` if the caller must close the connection.
    pub fn reply(&self) -> Option<Reply> {
        match self {
            Self::Malformed(_) => None,
            Self::Invalid { kind, reason } => Some(Reply::error(*kind, reason)),
        }
    }
}

/// Parses one message body (without its length prefix) from any CometBFT release, for a chain that
/// signs no raw bytes.
///
/// # Errors
/// [`RequestError`]. [`RequestError::reply`] says how to answer it.
pub fn parse(body: &[u8]) -> Result<Request, RequestError> {
    parse_for(body, &Dialect::default())
}

/// Parses one message body (without its length prefix) in the given dialect.
///
/// # Errors
/// [`RequestError`]. [`RequestError::reply`] says how to answer it.
pub fn parse_for(body: &[u8], dialect: &Dialect) -> Result<Request, RequestError> {
    let (kind, result) = match proto::Message::decode(body)?.sum {
        Some(Sum::PubKeyRequest(request)) => (ReplyKind::PublicKey, public_key(request)),
        Some(Sum::SignVoteRequest(request)) => (ReplyKind::Vote, vote(request, dialect)),
        Some(Sum::SignProposalRequest(request)) => (ReplyKind::Proposal, proposal(request)),
        Some(Sum::PingRequest(_)) => return Ok(Request::Ping),
        Some(Sum::SignBytesRequest(request)) => (ReplyKind::Bytes, raw(request)),
        Some(
            Sum::PubKeyResponse(_)
            | Sum::SignedVoteResponse(_)
            | Sum::SignedProposalResponse(_)
            | Sum::PingResponse(_)
            | Sum::SignBytesResponse(_),
        )
        | None => return Ok(Request::Unknown),
    };

    result.map_err(|reason| RequestError::Invalid { kind, reason })
}

fn public_key(request: proto::PubKeyRequest) -> Result<Request, InvalidRequest> {
    Ok(Request::PublicKey { chain: chain(request.chain_id)? })
}

fn vote(request: proto::SignVoteRequest, dialect: &Dialect) -> Result<Request, InvalidRequest> {
    let chain = chain(request.chain_id)?;
    let vote = request.vote.ok_or(InvalidRequest::MissingVote)?;

    let kind = match vote.r#type {
        1 => VoteKind::Prevote,
        2 => VoteKind::Precommit,
        other => return Err(InvalidRequest::VoteType(other)),
    };
    let fields = Fields::Vote(Vote {
        kind,
        height: Height::new(vote.height)?,
        round: Round::new(vote.round)?,
        block_id: block_id(vote.block_id)?,
        timestamp: timestamp(vote.timestamp)?,
    });

    let address = optional("validator address", &vote.validator_address)?;
    let index = vote.validator_index;
    let skip = request.skip_extension_signing;
    let extension = extension(&fields, vote.extension, vote.non_rp_extension, skip, dialect)?;

    let request = SignRequest { fields, extension };
    let echo = Box::new(Echo::new(&request, address, index));
    Ok(Request::Sign { chain, request, echo })
}

/// Returns the extension to sign, if any.
///
/// If the chain signs extensions without replay protection, every extension gets that part, even if
/// it is empty. v2 halts if either signature is missing.
fn extension(
    fields: &Fields,
    bytes: Vec<u8>,
    non_rp: Vec<u8>,
    skip: bool,
    dialect: &Dialect,
) -> Result<Option<Extension>, InvalidRequest> {
    if !dialect.non_rp_extensions && !non_rp.is_empty() {
        return Err(InvalidRequest::NonRpExtension);
    }

    if !fields.may_carry_extension() {
        let empty = bytes.is_empty() && non_rp.is_empty();
        return if empty { Ok(None) } else { Err(InvalidRequest::UnexpectedExtension) };
    }

    let longest = bytes.len().max(non_rp.len());
    if longest > MAX_EXTENSION_BYTES {
        return Err(InvalidRequest::ExtensionTooLong { found: longest });
    }

    if skip {
        return Ok(None);
    }

    let extension = Extension::new(bytes);
    if !dialect.non_rp_extensions {
        return Ok(Some(extension));
    }

    let extension = extension.with_non_rp(non_rp);
    // Check early, so that the node gets a specific reason. Each cosigner checks again before it
    // signs.
    if let Some(non_rp) = extension.non_rp() {
        RawAllowed::non_rp_extension(dialect, non_rp)?;
    }
    Ok(Some(extension))
}

fn proposal(request: proto::SignProposalRequest) -> Result<Request, InvalidRequest> {
    let chain = chain(request.chain_id)?;
    let proposal = request.proposal.ok_or(InvalidRequest::MissingProposal)?;
    if proposal.r#type != 32 {
        return Err(InvalidRequest::ProposalType(proposal.r#type));
    }
    if proposal.pol_round < -1 {
        return Err(InvalidRequest::PolRound(proposal.pol_round));
    }

    let fields = Fields::Proposal(Proposal {
        height: Height::new(proposal.height)?,
        round: Round::new(proposal.round)?,
        pol_round: proposal.pol_round,
        block_id: block_id(proposal.block_id)?,
        timestamp: timestamp(proposal.timestamp)?,
    });

    let request = SignRequest { fields, extension: None };
    let echo = Box::new(Echo::new(&request, None, 0));
    Ok(Request::Sign { chain, request, echo })
}

/// Parses `SignBytesRequest` (v1) or `SignRawBytesRequest` (Celestia), which share a field number.
///
/// v1's message has only field 1, while Celestia always sends the bytes and the unique ID too.
/// [`RawAllowed`] checks later whether the chain allows that form.
fn raw(request: proto::SignBytesRequest) -> Result<Request, InvalidRequest> {
    let proto::SignBytesRequest { value, raw_bytes, unique_id } = request;
    if raw_bytes.is_empty() && unique_id.is_empty() {
        return Ok(Request::Raw { chain: None, message: RawMessage::Plain(value) });
    }

    let text = |what, bytes| String::from_utf8(bytes).map_err(|_| InvalidRequest::NotText(what));
    let chain = Some(chain(text("the chain ID", value)?)?);
    let unique_id = text("the unique ID", unique_id)?;
    Ok(Request::Raw { chain, message: RawMessage::Celestia { raw_bytes, unique_id } })
}

fn chain(id: String) -> Result<String, InvalidRequest> {
    Ok(ChainId::new(id)?.as_str().to_owned())
}

fn block_id(block_id: Option<proto::BlockId>) -> Result<Option<BlockId>, InvalidRequest> {
    let block_id = block_id.unwrap_or_default();
    let parts = block_id.part_set_header.unwrap_or_default();
    let hash: Option<Hash> = optional("block hash", &block_id.hash)?;
    let parts_hash: Option<Hash> = optional("part-set hash", &parts.hash)?;
    Ok(BlockId::new(hash, parts.total, parts_hash))
}

/// An absent timestamp means Go's zero time (year 1). An empty one means the Unix epoch.
fn timestamp(timestamp: Option<proto::Timestamp>) -> Result<Timestamp, InvalidRequest> {
    match timestamp {
        None => Ok(Timestamp::GO_ZERO),
        Some(time) => Ok(Timestamp::new(time.seconds, time.nanos)?),
    }
}

/// Parses a field that must be either empty or exactly `N` bytes long.
fn optional<const N: usize>(
    what: &'static str,
    bytes: &[u8],
) -> Result<Option<[u8; N]>, InvalidRequest> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let wrong_length = InvalidRequest::Length { what, expected: N, found: bytes.len() };
    bytes.try_into().map(Some).map_err(|_| wrong_length)
}

#[cfg(test)]
mod tests;
