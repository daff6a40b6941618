//! The validator's protocol: messages to checked fields, and the canonical sign bytes of those.

mod canonical;
mod dialect;
mod extension;
mod fields;
mod raw;
mod reply;
mod request;
mod vote_encoding;
mod wire;

pub use canonical::{
    CanonicalError, extension_sign_bytes, extension_sign_bytes_len, parse_sign_bytes, sign_bytes,
};
pub use dialect::{Dialect, RawBytes, UnknownWord, Version};
pub use extension::{Extension, ExtensionSignature, MAX_EXTENSION_BYTES, SignRequest};
/// [`FieldsDiff`] by its name in 0.1.0.
#[doc(hidden)]
pub use fields::FieldsDiff as Likeness;
pub use fields::{BlockId, Fields, FieldsDiff, Hash, Kind, Proposal, Vote, VoteKind};
pub use raw::{MAX_RAW_BYTES, RawAllowed, RawMessage, RawRefused};
pub use reply::{Echo, Reply, ReplyError, ReplyKind, SignedReply};
pub use request::{InvalidRequest, Request, RequestError, parse, parse_for};
pub use vote_encoding::VoteEncoding;

/// The messages of `proto/privval.proto`, as decoded and not yet checked.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod proto {
    include!("../proto/privval.rs");
}

#[cfg(test)]
mod fixtures;
