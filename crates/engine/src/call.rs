//! Typed calls, between cosigners and from commands to the running cosigner. This module does no
//! I/O.
//!
//! Each call is a type that names its reply, so neither end handles a reply that cannot occur. On
//! the wire, both are JSON inside their tags, as serde writes the variants of nested enums: the tag
//! `chain.report` gives `{"chain":{"report":BODY}}`. Messages are parsed in place, because they can
//! contain secrets that must not be copied.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::time::Duration;

use cosigner_core::types::ClusterError;
use cosigner_core::watermark::FileError;
use serde::de::DeserializeOwned;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::wire_text::{self, Refusal};

pub trait Call: Serialize + DeserializeOwned + Send + Sync {
    /// The tags around the call, separated by dots.
    const TAG: &'static str;
    /// The tags around the reply. Empty if there are none.
    const REPLY_TAG: &'static str;
    type Reply: Serialize + DeserializeOwned + Send;
}

/// Pairs a call with its reply: `call!(Type: "tag" => Reply: "reply tag")`.
#[macro_export]
macro_rules! call {
    ($call:ty: $tag:literal => $reply:ty $(: $reply_tag:literal)?) => {
        impl $crate::call::Call for $call {
            const TAG: &'static str = $tag;
            const REPLY_TAG: &'static str = concat!($($reply_tag)?);
            type Reply = $reply;
        }
    };
}

/// A call that one cosigner makes to another.
pub trait PeerCall: Call {
    const TIMEOUT: Duration;
}

/// Declares a [`PeerCall`]: the arguments of `call!`, then the timeout.
#[macro_export]
macro_rules! peer_call {
    ($call:ty: $tag:literal => $reply:ty $(: $reply_tag:literal)?, $timeout:expr) => {
        $crate::call!($call: $tag => $reply $(: $reply_tag)?);
        impl $crate::call::PeerCall for $call {
            const TIMEOUT: std::time::Duration = $timeout;
        }
    };
}

/// Why a call has no reply. For a peer, the text completes a sentence that starts with its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call is invalid, or does not apply in the current state.
    #[error("{0}")]
    Rejected(String),
    /// The call was valid but failed. A later one may succeed.
    #[error("{0}")]
    Failed(String),
    /// The peer is running, but cannot answer for this chain now.
    #[error("is not ready to answer")]
    NotReady,
    #[error("is running an older release that does not support this request")]
    Unsupported,
    /// The call or its reply was lost. The call may still have taken effect.
    #[error("{1}")]
    NoAnswer(io::ErrorKind, String),
}

impl CallError {
    pub fn rejected(reason: impl Display) -> Self {
        Self::Rejected(reason.to_string())
    }

    pub fn failed(reason: impl Display) -> Self {
        Self::Failed(reason.to_string())
    }

    pub fn no_answer(reason: impl Display) -> Self {
        Self::NoAnswer(io::ErrorKind::Other, reason.to_string())
    }
}

/// Local faults, which fail the call that met them.
#[macro_export]
macro_rules! fail_calls_with {
    ($($error:ty),*) => {$(
        impl From<$error> for $crate::call::CallError {
            fn from(error: $error) -> Self {
                Self::failed(error)
            }
        }
    )*};
}
fail_calls_with!(io::Error, FileError, ClusterError, cosigner_core::watermark::Refusal);

/// Who makes a call. This decides how an error is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    Peer,
    ControlSocket,
}

/// An error as it is sent. Peers use `Refused`, and the control socket uses the other two. A peer
/// that is not ready sends `null` instead.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WireError {
    Refused(String),
    #[serde(rename = "unfit")]
    Rejected {
        why: String,
    },
    Failed {
        why: String,
    },
}

impl Channel {
    /// The wire form of a reply or an error.
    pub fn encode<C: Call>(self, reply: &Result<C::Reply, CallError>) -> impl Serialize {
        match reply {
            Ok(body) => WireReply::Given(Tagged { tag: C::REPLY_TAG, body }),
            Err(error) => WireReply::Error(self.wire_error(error.clone())),
        }
    }

    /// The wire form of an error, for a call that could not be parsed.
    pub fn encode_error(self, error: CallError) -> impl Serialize {
        self.wire_error(error)
    }

    fn wire_error(self, error: CallError) -> Option<WireError> {
        Some(match (self, error) {
            (Self::Peer, CallError::NotReady) => return None,
            (Self::Peer, CallError::Unsupported) => WireError::Refused(wire_text::unknown_call()),
            (Self::Peer, error) => WireError::Refused(error.to_string()),
            (Self::ControlSocket, CallError::Unsupported) => {
                WireError::Rejected { why: wire_text::unknown_control_request() }
            }
            (Self::ControlSocket, CallError::Rejected(why)) => WireError::Rejected { why },
            (Self::ControlSocket, error) => WireError::Failed { why: error.to_string() },
        })
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum WireReply<'r, R> {
    Given(Tagged<'r, R>),
    Error(Option<WireError>),
}

/// The wire form of a call.
pub fn encode<C: Call>(call: &C) -> impl Serialize + Sync {
    Tagged { tag: C::TAG, body: call }
}

/// Reads the reply to a call, or the error that was sent instead.
pub fn decode_reply<C: Call>(json: &[u8]) -> Result<C::Reply, CallError> {
    let is_unknown = |refusal| refusal == Refusal::UnknownRequest;
    Err(match serde_json::from_slice(json) {
        Ok(None) => CallError::NotReady,
        Ok(Some(WireError::Refused(why))) if is_unknown(Refusal::from_peer(&why)) => {
            CallError::Unsupported
        }
        Ok(Some(WireError::Rejected { why })) if is_unknown(Refusal::from_control_socket(&why)) => {
            CallError::Unsupported
        }
        Ok(Some(WireError::Refused(why) | WireError::Rejected { why })) => CallError::Rejected(why),
        Ok(Some(WireError::Failed { why })) => CallError::Failed(why),
        Err(_) => {
            let reply =
                serde_json::from_slice(json).ok().and_then(|json| parse(json, C::REPLY_TAG));
            return reply.ok_or_else(|| CallError::no_answer("sent a malformed answer"));
        }
    })
}

/// A call that has arrived, but has not been parsed yet.
#[derive(Clone, Copy)]
pub struct Incoming<'j>(pub &'j RawValue);

impl Incoming<'_> {
    /// The [`Call::TAG`] of this call. `groups` are the tags that enclose another one.
    pub fn tag(self, groups: &[&str]) -> String {
        let Some((outer, body)) = split_tag(self.0) else { return String::new() };
        match groups.contains(&outer).then(|| split_tag(body)).flatten() {
            Some((inner, _)) => format!("{outer}.{inner}"),
            None => outer.to_owned(),
        }
    }

    /// Fails if this is another call, or a form of it that a later release has added.
    pub fn parse<C: Call>(self) -> Result<C, CallError> {
        parse(self.0, C::TAG).ok_or(CallError::Unsupported)
    }
}

fn parse<T: DeserializeOwned>(mut json: &RawValue, tag: &str) -> Option<T> {
    for expected in tag.split_terminator('.') {
        json = split_tag(json).filter(|(found, _)| *found == expected)?.1;
    }
    serde_json::from_str(json.get()).ok()
}

/// Splits `{"tag":BODY}`. A bare `"tag"` has the body `null`.
fn split_tag(json: &RawValue) -> Option<(&str, &RawValue)> {
    if let Ok(tag) = serde_json::from_str(json.get()) {
        return Some((tag, RawValue::NULL));
    }
    let mut entries: BTreeMap<&str, &RawValue> = serde_json::from_str(json.get()).ok()?;
    entries.pop_first().filter(|_| entries.is_empty())
}

/// A body inside its tags. A unit type has no body, and leaves only its tag.
struct Tagged<'b, T> {
    tag: &'static str,
    body: &'b T,
}

impl<T: Serialize> Serialize for Tagged<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { tag, body } = *self;
        let (outer, inner) = match tag.split_once('.') {
            Some(tags) => tags,
            None if tag.is_empty() => return body.serialize(serializer),
            None if size_of::<T>() == 0 => return serializer.serialize_str(tag),
            None => (tag, ""),
        };

        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry(outer, &Tagged { tag: inner, body })?;
        map.end()
    }
}
