//! The protocol of the control socket, through which commands reach the running cosigner, and its
//! client. The server is in `server::control_socket`.

mod caller;
mod client;
mod protocol;
mod requests;
mod socket_path;

pub(super) use caller::Caller;
pub use client::{ControlCall, ask_cosigner};
pub use protocol::{CertificateChange, ControlReply, ControlRequest, CreatedShares, LeaderAddress};
pub(super) use protocol::{MAX_REQUEST_BYTES, REQUEST_TIMEOUT, to_line};
pub use requests::{
    ActivationProgress, BeginRequest, ChainReply, ChainRequest, ChangeRequest, CutoverRpc,
    KeyReport, KeyReports, Reload, ResumeRequest, Withdrawal,
};
pub(super) use socket_path::ShortSocketPath;
