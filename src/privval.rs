//! The validator's protocol. Messages and sign bytes are those of `cosigner-core`; here are the transports that carry them:
//! framing, SecretConnection, noise.

mod framing;
pub mod noise;
mod sealed;
pub mod secret_connection;

#[doc(inline)]
pub use cosigner_core::privval::*;
pub use framing::{FramingError, MAX_REQUEST_BYTES, MessageReader, write_message};

/// Puts the length in front of a message.
#[cfg(test)]
fn delimited(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(body.len() as u64, &mut bytes);
    [&bytes, body].concat()
}
