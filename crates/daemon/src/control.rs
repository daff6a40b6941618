//! The protocol of the control socket, through which commands reach the running cosigner, and its
//! client. The server is in `server::control_socket`.

mod caller;
mod client;
mod replies;
mod requests;
mod shares;
mod socket_path;

use std::time::Duration;

pub use caller::Caller;
pub use client::{ControlCall, REPLY_TIMEOUT, ask_cosigner};
pub use replies::*;
pub use requests::*;
pub use shares::{ImportRequest, request_shares};
pub(crate) use socket_path::ShortSocketPath;

/// The maximum request size, including the newline. It must fit the shards of one share file.
pub(crate) const MAX_REQUEST_BYTES: usize = 256 << 10;
/// How long the cosigner may take for a request. A change of leader takes a second or two.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
