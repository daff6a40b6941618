//! Identifies the command at the other end of a control connection.

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::UnixStream;

use crate::key_state::Requester;

pub(in crate::node) struct Caller<'s> {
    /// The connection's sequence number, which is higher for later commands. Requests run
    /// concurrently, and may be handled in any order.
    pub(in crate::node) number: u64,
    pub(in crate::node) stream: &'s UnixStream,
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
