//! Measures the latency floor: the least time that any vote can take on this machine.
//!
//! The floor is one small round trip to another process, like the node's request, followed by one
//! round trip to each other signer. During the latter, every signer writes 4 KiB synchronously to
//! the file system of the cosigners' state. The floor is measured between the votes of a run.

use std::env;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use support::network::proxy::Proxy;

use crate::disk::Disk;

/// One sealed SecretConnection frame, which is the size of a request or reply on the wire.
const FRAME_BYTES: usize = 1044;

/// Fills a frame that is echoed immediately.
const RETURN: u8 = 7;

/// Fills a frame that is echoed after a synchronous write, as a signer would.
const WRITE_FIRST: u8 = 8;

/// The flag that runs this binary as the echo server. Its argument is the directory to write in.
const ECHO_FLAG: &str = "--echo";

/// A child process that echoes frames on any number of connections.
struct Echo {
    child: Child,
    port: u16,
}

/// Runs the echo server.
pub(crate) fn echo(directory: &Path) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    println!("{}", listener.local_addr().unwrap().port());
    for (number, stream) in listener.incoming().enumerate() {
        let stream = stream.unwrap();
        stream.set_nodelay(true).unwrap();
        let file = directory.join(format!("floor-{number}"));
        thread::spawn(move || answer(stream, &file));
    }
}

fn answer(mut stream: TcpStream, file: &Path) {
    let mut frame = [0; FRAME_BYTES];
    let mut disk = None;
    while stream.read_exact(&mut frame).is_ok() {
        if frame.starts_with(&[WRITE_FIRST]) {
            disk.get_or_insert_with(|| Disk::new(file)).write();
        }
        if stream.write_all(&frame).is_err() {
            return;
        }
    }
}

impl Echo {
    fn start(directory: &Path) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .arg(ECHO_FLAG)
            .arg(directory)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        Self { child, port: line.trim().parse().unwrap() }
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }
}

fn connect(to: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(to).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

impl Drop for Echo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Performs only the I/O that every vote needs.
pub(crate) struct Floor {
    validator: TcpStream,
    /// Connections to the other signers. Empty for a standalone signer.
    peers: Vec<TcpStream>,
    disk: Disk,
    /// The proxy that delays traffic to the other signers, if they are distant.
    _delay: Option<Proxy>,
    /// Dropped last, because its exit closes the connections.
    _echo: Echo,
}

/// One measurement of the floor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FloorSample {
    to_validator: Duration,
    /// The round trips to the other signers and the writes, both of which every vote needs.
    pub(crate) to_peers_and_disk: Duration,
}

impl FloorSample {
    pub(crate) fn total(self) -> Duration {
        self.to_validator + self.to_peers_and_disk
    }
}

impl Floor {
    /// `directory` must be on the same disk as the cosigners' state. `signers` take part in a vote,
    /// with `round_trip` between any two of them.
    pub(crate) fn new(directory: &Path, signers: usize, round_trip: Duration) -> Self {
        let echo = Echo::start(directory);
        let disk = Disk::new(&directory.join("floor"));
        let delay = (!round_trip.is_zero()).then(|| Proxy::towards(echo.address(), round_trip));
        let peer = |_| connect(delay.as_ref().map_or(echo.address(), Proxy::address));
        let peers = (1..signers).map(peer).collect();
        let validator = connect(echo.address());
        let mut floor = Self { validator, peers, disk, _delay: delay, _echo: echo };

        // The first measurement creates the other signers' files.
        floor.measure();
        floor
    }

    pub(crate) fn measure(&mut self) -> FloorSample {
        let started = Instant::now();
        send(&mut self.validator, RETURN);
        receive(&mut self.validator);
        let to_validator = started.elapsed();

        self.peers.iter_mut().for_each(|peer| send(peer, WRITE_FIRST));
        self.disk.write();
        self.peers.iter_mut().for_each(receive);
        FloorSample { to_validator, to_peers_and_disk: started.elapsed() - to_validator }
    }
}

fn send(stream: &mut TcpStream, byte: u8) {
    stream.write_all(&[byte; FRAME_BYTES]).unwrap();
}

fn receive(stream: &mut TcpStream) {
    stream.read_exact(&mut [0; FRAME_BYTES]).unwrap();
}
