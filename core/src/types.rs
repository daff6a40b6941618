//! The basic types that all other modules use: chains, heights, steps, members, thresholds and
//! keys.
//!
//! Values are validated on construction and are immutable afterwards, so a module that receives one
//! does not need to validate it again. Nothing here does I/O.

pub(crate) mod bls;
mod chain;
mod check_number;
mod cluster;
mod edition;
mod host_port;
mod hrs;
mod json;
mod key;
mod line_limit;
mod member;
mod reader;
mod refusal;
mod text;
mod timestamp;
mod verify;

use std::collections::BTreeSet;

pub use bls::{BlsKey, BlsSecret};
pub use chain::{ChainId, ChainIdError, TypedChainIdError};
pub use check_number::VerificationCode;
pub use cluster::{CertificatePin, Cluster, ClusterError, ClusterKey, Member, SetupHash};
pub use edition::{Edition, Outdated};
pub use host_port::HostPort;
#[doc(hidden)]
pub use host_port::{bind_address, without_leading_zeros};
pub use hrs::{Height, Hrs, HrsError, Round, Step};
pub use key::{Algorithm, KeyId, PublicKey, PublicKeyError, Signature, UnknownAlgorithm};
pub use line_limit::{Line, LineLimit};
pub use member::{
    Incarnation, MemberId, MemberIdError, Threshold, ThresholdError, quorums_intersect,
};
#[doc(hidden)]
pub use member::{members_and_verb, name_members};
#[doc(hidden)]
pub use reader::Reader;
pub use refusal::Refusal;
#[doc(hidden)]
pub use text::{
    TextError, ValueError, base64_bytes, is_lookalike, plain_json, printable, shell_quote,
    strip_bom, text_of, without_space,
};
pub use timestamp::{Timestamp, TimestampError, UnixMillis};
pub use verify::{InvalidKey, Verifier};

// The names that earlier releases used. See `deprecated.rs`.
#[doc(hidden)]
pub use verify::InvalidKey as UnfitKey;

#[doc(hidden)]
#[deprecated(note = "renamed to `VerificationCode`")]
pub type CheckNumber = VerificationCode;

#[doc(hidden)]
#[deprecated(note = "renamed to `quorums_intersect`")]
pub fn always_meet(
    one: (&BTreeSet<MemberId>, Threshold),
    other: (&BTreeSet<MemberId>, Threshold),
) -> bool {
    quorums_intersect(one, other)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `strip_bom`")]
pub fn without_mark(content: &[u8]) -> &[u8] {
    strip_bom(content)
}
