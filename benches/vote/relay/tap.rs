//! A proxy between a node and its relay that times the node's requests, so that no figure relies on
//! the relay's own metrics.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use cosigner::privval::proto::{Message, message::Sum};
use prost::Message as _;

/// A request other than a ping.
pub(super) struct Exchange {
    pub(super) took: Duration,
    pub(super) is_success: bool,
}

/// Listens at `socket`, and connects each relay that dials it to the node at `node`.
pub(super) fn start(socket: &Path, node: &Path) -> Receiver<Exchange> {
    let listener = UnixListener::bind(socket).unwrap();
    let node = node.to_owned();
    let (exchanges, receiver) = mpsc::channel();

    thread::spawn(move || {
        for relay in listener.incoming() {
            // The relay dials again if the node is not running yet.
            let _ = UnixStream::connect(&node).and_then(|node| copy(node, relay?, &exchanges));
        }
    });
    receiver
}

fn copy(
    mut node: UnixStream,
    mut relay: UnixStream,
    exchanges: &Sender<Exchange>,
) -> io::Result<()> {
    loop {
        let request = read_frame(&mut node)?;
        let asked = Instant::now();
        let reply = relay.write_all(&request).and_then(|()| read_frame(&mut relay));
        let took = asked.elapsed();
        let passed_on = reply.and_then(|reply| node.write_all(&reply).map(|()| reply));

        if !matches!(decode(&request), Some(Sum::PingRequest(_))) {
            let is_success = match passed_on.as_deref().ok().and_then(decode) {
                Some(Sum::PubKeyResponse(response)) => response.error.is_none(),
                Some(Sum::SignedVoteResponse(response)) => response.error.is_none(),
                Some(Sum::SignedProposalResponse(response)) => response.error.is_none(),
                _ => false,
            };
            exchanges.send(Exchange { took, is_success }).map_err(io::Error::other)?;
        }
        passed_on?;
    }
}

fn decode(frame: &[u8]) -> Option<Sum> {
    Message::decode_length_delimited(frame).unwrap().sum
}

/// Reads a message together with its length prefix.
fn read_frame(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    while frame.last().is_none_or(|byte| byte & 0x80 != 0) {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        frame.extend(byte);
    }

    let prefix = frame.len();
    frame.resize(prefix + prost::decode_length_delimiter(frame.as_slice()).unwrap(), 0);
    stream.read_exact(&mut frame[prefix..])?;
    Ok(frame)
}
