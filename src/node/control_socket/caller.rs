//! The command at the other end of a connection. A node that was stalled finds requests that their operator has given up.

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::net::UnixStream;

pub(in crate::node) struct Caller<'s> {
    /// Higher for a command that has connected later. Requests are carried out side by side, in any order.
    pub(in crate::node) number: u64,
    pub(super) stream: &'s UnixStream,
}

impl Caller<'_> {
    /// Asks the kernel: the runtime may not have heard of it yet.
    pub(in crate::node) fn has_ended(&self) -> bool {
        let peeked = recv(self.stream, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        !matches!(peeked, Err(Errno::AGAIN) | Ok((1.., _)))
    }
}
