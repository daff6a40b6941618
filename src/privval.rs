//! CometBFT's remote signer protocol (privval): its messages, their sign bytes, and its transports.

#[doc(inline)]
pub use cosigner_core::privval::*;
#[doc(inline)]
pub use cosigner_net::transport::{
    FramingError, MAX_REQUEST_BYTES, MessageReader, noise, secret_connection, write_message,
};
