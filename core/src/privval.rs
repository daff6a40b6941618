//! CometBFT's privval protocol: parses a node's requests into validated fields, builds the
//! canonical sign bytes of those fields, and encodes the replies.

mod canonical;
mod dialect;
mod extension;
mod fields;
mod raw;
mod reply;
mod request;
mod vote_encoding;
mod wire;

#[doc(hidden)]
pub use canonical::is_vote_or_proposal;
pub use canonical::{
    CanonicalError, extension_sign_bytes, extension_sign_bytes_len, parse_sign_bytes, sign_bytes,
};
pub use dialect::{Dialect, RawBytes, UnknownValue, Version};
pub use extension::{Extension, ExtensionSignature, MAX_EXTENSION_BYTES, SignRequest};
pub use fields::{BlockId, Fields, FieldsDiff, Hash, Kind, Proposal, Vote, VoteKind};
pub use raw::{MAX_RAW_BYTES, RawAllowed, RawMessage, RawRefused};
pub use reply::{Echo, Reply, ReplyError, ReplyKind, SignedReply};
pub use request::{InvalidRequest, Request, RequestError, parse, parse_for};
pub use vote_encoding::VoteEncoding;
#[doc(hidden)]
pub use wire::delimited;

// The names that earlier releases used. See `deprecated.rs`.
#[doc(hidden)]
pub use fields::FieldsDiff as Likeness;

#[doc(hidden)]
#[deprecated(note = "renamed to `UnknownValue`")]
pub type UnknownWord = UnknownValue;

/// The messages of `proto/privval.proto`, decoded but not yet validated.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod proto {
    include!("../proto/privval.rs");
}

#[cfg(test)]
mod fixtures;
