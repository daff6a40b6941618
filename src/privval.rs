//! CometBFT's remote signer protocol (privval). The messages and sign bytes come from
//! `cosigner-core`. This module adds the transports: framing, SecretConnection and Noise.

mod framing;
pub mod noise;
mod sealed;
pub mod secret_connection;

#[doc(inline)]
pub use cosigner_core::privval::*;
pub use framing::{FramingError, MAX_REQUEST_BYTES, MessageReader, write_message};
