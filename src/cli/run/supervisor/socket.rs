//! How a second `cosigner start` reaches the supervisor. The socket is in the runtime directory,
//! because there may be no home directory. Both ends are the same binary, so the messages are not a
//! released format.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::FindHome;
use crate::cli::Failure;
use crate::cli::common::script::POLL_INTERVAL;
use crate::fs::remove_if_exists;

const MAX_REQUEST_BYTES: u64 = 16 << 10;
/// How long one caller may delay the supervisor.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) home: PathBuf,
    /// Whether to start a stopped cosigner, instead of reporting why it stopped.
    pub(super) wants_start: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    /// This request has caused a start.
    Starting,
    Running,
    Stopped(Stop),
    OtherHome,
}

/// Why the cosigner is stopped: exit code 0, 2 or 3, with its error message.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Stop {
    Drained,
    Invalid(String),
    Refused(String),
}

/// The supervisor's private subdirectory of `$RUNTIME_DIRECTORY`.
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn create() -> Result<Self, Failure> {
        let variable = std::env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
        let runtime = std::env::split_paths(&variable).find(|path| path.is_absolute());
        let runtime = runtime.ok_or_else(|| {
            Failure::usage(
                "--supervise needs RUNTIME_DIRECTORY. Set it to a private directory in memory, \
                 such as /run/cosigner",
            )
        })?;

        let path = runtime.join("supervisor");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.map_err(Failure::could_not("create", &path))?;
        Ok(Self(path))
    }

    /// Takes the supervisor's lock. Returns `None` if another process holds it.
    pub(super) fn lock(&self) -> io::Result<Option<File>> {
        let file = File::create(self.0.join("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn failure_file(&self) -> PathBuf {
        self.0.join("failure")
    }

    fn socket(&self) -> PathBuf {
        self.0.join("socket")
    }

    /// Replaces the socket of an earlier supervisor. The caller must hold the lock.
    pub(super) fn listen(&self) -> io::Result<Listener> {
        remove_if_exists(&self.socket())?;
        UnixListener::bind(self.socket()).map(Listener)
    }

    pub(super) fn ask(&self, request: &Request) -> Result<Reply, Failure> {
        let exchange = || -> io::Result<Reply> {
            let mut stream = std::os::unix::net::UnixStream::connect(self.socket())?;
            stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
            stream.write_all(&serde_json::to_vec(request)?)?;
            stream.shutdown(Shutdown::Write)?;

            let mut reply = Vec::new();
            stream.read_to_end(&mut reply)?;
            Ok(serde_json::from_slice(&reply)?)
        };
        exchange().map_err(|error| {
            Failure::failed(format!("the supervisor did not answer: {error}. Check its log"))
        })
    }
}

pub(super) struct Listener(UnixListener);

impl Listener {
    /// Waits for a caller. Errors are retried, because they must not stop a signing cosigner.
    pub(super) async fn accept(&self) -> Caller {
        loop {
            match self.0.accept().await {
                Ok((stream, _)) => return Caller(stream),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

pub(super) struct Caller(UnixStream);

impl Caller {
    /// Answers one request. `decide` gets [`Request::wants_start`]. Returns the reply if it was sent.
    pub(super) async fn answer(
        mut self,
        find_home: FindHome<'_>,
        decide: impl FnOnce(bool) -> Reply,
    ) -> Option<Reply> {
        let exchange = async {
            let mut request = Vec::new();
            (&mut self.0).take(MAX_REQUEST_BYTES).read_to_end(&mut request).await.ok()?;
            let request: Request = serde_json::from_slice(&request).ok()?;

            let is_same_home = find_home().is_ok_and(|home| home.root() == request.home);
            let reply = if is_same_home { decide(request.wants_start) } else { Reply::OtherHome };
            self.0.write_all(&serde_json::to_vec(&reply).ok()?).await.ok()?;
            Some(reply)
        };
        timeout(REQUEST_TIMEOUT, exchange).await.ok()?
    }
}
