//! The transports between a node and its signer: framing, SecretConnection and Noise.

mod framing;
pub mod noise;
mod sealed;
pub mod secret_connection;

pub use framing::{FramingError, MAX_REQUEST_BYTES, MessageReader, write_message};
