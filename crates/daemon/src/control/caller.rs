//! Identifies the command at the other end of a control connection.

use cosigner_engine::key_state::Requester;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::UnixStream;

pub struct Caller<'s> {
    /// The connection's sequence number, which is higher for later commands. Requests run
    /// concurrently, and may be handled in any order.
    pub(crate) number: u64,
    pub(crate) stream: &'s UnixStream,
}

impl Requester for Caller<'_> {
    fn number(&self) -> u64 {
        self.number
    }

    /// Whether the command has closed its connection. Asks the kernel directly, because the runtime
    /// may not have noticed yet.
    fn has_ended(&self) -> bool {
        let peeked = recv(self.stream, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        // An open connection would block or has unread bytes. A closed one reads zero bytes.
        let is_open = matches!(peeked, Err(Errno::AGAIN) | Ok((1.., _)));
        !is_open
    }
}
