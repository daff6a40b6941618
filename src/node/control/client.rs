//! The commands' end of the control socket.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::protocol::{ControlReply, ControlRequest, to_line};
use super::socket_path::ShortSocketPath;
use crate::home::Home;

/// A reply may report on every chain, or on every cosigner.
const MAX_REPLY_BYTES: u64 = 1 << 20;

/// How long a command waits for the reply. It must exceed the cosigner's `REQUEST_TIMEOUT`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// A request to the cosigner that is running in a home directory, and its replies.
#[derive(Debug)]
pub struct ControlCall {
    replies: BufReader<UnixStream>,
}

impl ControlCall {
    pub fn send(home: &Home, request: &ControlRequest) -> io::Result<Self> {
        let mut stream = UnixStream::connect(ShortSocketPath::new(&home.control_socket())?.path())?;
        stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
        stream.write_all(to_line(request).as_ref())?;
        Ok(Self { replies: BufReader::new(stream) })
    }

    /// Waits for the next reply. Returns `None` if the cosigner has closed the connection. Fails if
    /// nothing arrives within `limit`, or if the line is not a valid reply.
    pub fn next(&mut self, limit: Duration) -> io::Result<Option<ControlReply>> {
        self.replies.get_ref().set_read_timeout(Some(limit))?;
        let mut line = String::new();
        self.replies.by_ref().take(MAX_REPLY_BYTES).read_line(&mut line)?;
        if line.is_empty() { Ok(None) } else { Ok(Some(serde_json::from_str(&line)?)) }
    }
}

/// Sends a request to the running cosigner, and returns its first reply.
pub fn ask_cosigner(home: &Home, request: &ControlRequest) -> io::Result<ControlReply> {
    let reply = ControlCall::send(home, request)?.next(REPLY_TIMEOUT)?;
    reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
