//! The node's side of one connection, with control over every byte.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::net::sockopt;

use super::secret::{Ephemeral, FRAME_BYTES, Keys, honest_identity};
use super::wire::delimited;

/// The timeout for each accept, read and write.
pub const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest message that CometBFT reads, in all versions up to v0.39, and in v1 and v2.
const MAX_REPLY_BYTES: usize = 10 * 1024;

/// A socket that a signer dials.
pub enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

/// An accepted socket, before any handshake.
pub enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A connection that is ready to carry privval messages.
pub struct NodeConnection {
    pub socket: Socket,
    /// The session keys. Only `tcp://` is encrypted.
    pub secret: Option<Keys>,
    received: Vec<u8>,
}

impl Listener {
    pub fn tcp() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // With a small buffer, the signer soon notices a node that does not read.
        sockopt::set_socket_recv_buffer_size(&listener, 8 * 1024).unwrap();
        listener.set_nonblocking(true).unwrap();
        Self::Tcp(listener)
    }

    pub fn unix(path: PathBuf) -> Self {
        let listener = UnixListener::bind(&path).unwrap();
        listener.set_nonblocking(true).unwrap();
        Self::Unix(listener, path)
    }

    pub fn address(&self) -> String {
        match self {
            Self::Tcp(listener) => format!("tcp://{}", listener.local_addr().unwrap()),
            Self::Unix(_, path) => format!("unix://{}", path.display()),
        }
    }

    fn try_accept(&self) -> io::Result<Socket> {
        Ok(match self {
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                Socket::Tcp(stream)
            }
            Self::Unix(listener, _) => Socket::Unix(listener.accept()?.0),
        })
    }

    /// Waits for the next signer. Returns its socket and the time waited.
    pub fn accept(&self) -> (Socket, Duration) {
        let started_at = Instant::now();
        loop {
            match self.try_accept() {
                Ok(socket) => {
                    socket.prepare().unwrap();
                    return (socket, started_at.elapsed());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => panic!("{error}"),
            }
            assert!(
                started_at.elapsed() < IO_TIMEOUT,
                "no signer has dialled within {IO_TIMEOUT:?}"
            );
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Socket {
    fn prepare(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => {
                stream.set_nonblocking(false)?;
                stream.set_read_timeout(Some(IO_TIMEOUT))?;
                stream.set_write_timeout(Some(IO_TIMEOUT))
            }
            Self::Unix(stream) => {
                stream.set_nonblocking(false)?;
                stream.set_read_timeout(Some(IO_TIMEOUT))?;
                stream.set_write_timeout(Some(IO_TIMEOUT))
            }
        }
    }

    /// Waits until the signer closes the socket, and returns the time waited.
    #[track_caller]
    pub fn wait_closed(&mut self) -> Duration {
        let started_at = Instant::now();
        let mut buffer = [0; 4096];
        loop {
            match self.read(&mut buffer) {
                Ok(0) => return started_at.elapsed(),
                Err(error) if is_timeout(&error) => panic!("still open after {IO_TIMEOUT:?}"),
                Err(_) => return started_at.elapsed(),
                Ok(_) => {}
            }
        }
    }

    /// Reads the signer's first handshake message, which holds its ephemeral key.
    pub fn read_hello(&mut self) -> io::Result<[u8; 35]> {
        let mut hello = [0; 35];
        self.read_exact(&mut hello)?;
        Ok(hello)
    }

    /// Exchanges ephemeral keys.
    pub fn exchange(&mut self) -> io::Result<Keys> {
        let ephemeral = Ephemeral::new([9; 32]);
        self.write_all(&ephemeral.hello())?;
        Ok(ephemeral.agree(&self.read_hello()?))
    }

    /// Performs a correct handshake, if the transport has one.
    pub fn into_connection(mut self) -> io::Result<NodeConnection> {
        if matches!(self, Self::Unix(_)) {
            return Ok(NodeConnection { socket: self, secret: None, received: Vec::new() });
        }

        let mut keys = self.exchange()?;
        let identity = keys.send.seal(&honest_identity(&keys.challenge));
        self.write_all(&identity)?;

        let mut connection =
            NodeConnection { socket: self, secret: Some(keys), received: Vec::new() };
        let theirs = connection.receive()?;
        assert_eq!(theirs[..4], [0x0a, 0x22, 0x0a, 0x20], "the signer's identity");
        Ok(connection)
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Unix(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.write(buffer),
            Self::Unix(stream) => stream.write(buffer),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NodeConnection {
    /// Sends bytes without a length prefix, in one write.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.secret {
            Some(keys) => {
                let sealed = keys.send.seal(bytes);
                self.socket.write_all(&sealed)
            }
            None => self.socket.write_all(bytes),
        }
    }

    /// Sends a message with its length prefix.
    pub fn send_message(&mut self, body: &[u8]) -> io::Result<()> {
        self.send(&delimited(body))
    }

    /// Reads the signer's next message, without its length prefix.
    pub fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(message) = self.take_message() {
                return Ok(message);
            }

            match &mut self.secret {
                Some(keys) => {
                    let mut frame = [0; FRAME_BYTES];
                    self.socket.read_exact(&mut frame)?;
                    self.received.extend(keys.receive.open(&frame).expect("a frame of the signer"));
                }
                None => {
                    let mut buffer = [0; 4096];
                    let count = self.socket.read(&mut buffer)?;
                    if count == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    self.received.extend_from_slice(&buffer[..count]);
                }
            }
        }
    }

    /// Removes the next message from the buffer, if it is complete.
    fn take_message(&mut self) -> Option<Vec<u8>> {
        let mut length = 0_usize;
        let mut at = 0;
        loop {
            let byte = *self.received.get(at)?;
            length |= usize::from(byte & 0x7f) << (7 * at);
            at += 1;
            if byte < 0x80 {
                break;
            }
        }

        assert!(length <= MAX_REPLY_BYTES, "CometBFT would lose step at a reply of {length} bytes");
        let message = self.received.get(at..at + length)?.to_vec();
        self.received.drain(..at + length);
        Some(message)
    }

    /// Sends a request and reads its reply.
    pub fn ask(&mut self, body: &[u8]) -> io::Result<Vec<u8>> {
        self.send_message(body)?;
        self.receive()
    }
}

pub fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}
