//! The commands' end of the control socket.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::marker::PhantomData;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cosigner_engine::call;
use cosigner_engine::call::{Call, CallError};
use cosigner_engine::custody::SecretJson;
use cosigner_home::Home;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::runtime::Builder;

use super::socket_path::ShortSocketPath;

/// A reply may report on every chain, or on every cosigner.
const MAX_REPLY_BYTES: u64 = 1 << 20;

/// How long a command waits for the reply. It must exceed the cosigner's `REQUEST_TIMEOUT`.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// A request to the cosigner that is running in a home directory, and its replies.
#[derive(Debug)]
pub struct ControlCall<C> {
    replies: BufReader<UnixStream>,
    request: PhantomData<C>,
}

impl<C: Call> ControlCall<C> {
    pub fn send(home: &Home, request: &C) -> Result<Self, CallError> {
        let connect = || {
            let path = ShortSocketPath::new(&home.control_socket())?;
            let mut stream = UnixStream::connect(path.path())?;
            stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
            stream.write_all(SecretJson::encode(&call::encode(request), b"\n").as_ref())?;
            Ok(stream)
        };
        Ok(Self { replies: BufReader::new(connect().map_err(no_answer)?), request: PhantomData })
    }

    /// Answers a prompt, with one byte.
    pub fn answer(&mut self, is_yes: bool) -> Result<(), CallError> {
        self.replies.get_mut().write_all(&[is_yes.into()]).map_err(no_answer)
    }

    /// Waits at most `limit` for the next reply.
    pub fn next(&mut self, limit: Duration) -> Result<C::Reply, CallError> {
        self.replies.get_ref().set_read_timeout(Some(limit)).map_err(no_answer)?;
        let mut line = Vec::new();
        let mut reader = self.replies.by_ref().take(MAX_REPLY_BYTES);
        if reader.read_until(b'\n', &mut line).map_err(no_answer)? == 0 {
            return Err(no_answer(io::ErrorKind::UnexpectedEof.into()));
        }
        call::decode_reply::<C>(&line)
    }

    /// Waits at most `limit` for the cosigner's process to exit. Returns `false` if it is still
    /// running. Fails if the process is gone already, or cannot be watched from this PID namespace.
    pub fn wait_for_exit(self, limit: Duration) -> io::Result<bool> {
        let stream = self.replies.into_inner();
        stream.set_nonblocking(true)?;

        // Unlike rustix, tokio accepts the PID 0, which stands for a process in another namespace.
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let _context = runtime.enter();
        let pid = tokio::net::UnixStream::from_std(stream)?.peer_cred()?.pid();
        let pid = pid.and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;

        let process = pidfd_open(pid, PidfdFlags::empty())?;
        let limit = limit.try_into().ok();
        Ok(poll(&mut [PollFd::new(&process, PollFlags::IN)], limit.as_ref())? > 0)
    }
}

/// Sends a request to the running cosigner, and returns its first reply.
pub fn ask_cosigner<C: Call>(home: &Home, request: &C) -> Result<C::Reply, CallError> {
    ControlCall::send(home, request)?.next(REPLY_TIMEOUT)
}

fn no_answer(error: io::Error) -> CallError {
    CallError::NoAnswer(error.kind(), error.to_string())
}
