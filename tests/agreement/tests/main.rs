//! Interoperability tests against other implementations: the Zcash Foundation's FROST, the
//! SecretConnection of cometbft-rs, and libp2p's Noise and peer IDs.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

mod frost;
mod generated;
mod noise;
mod secret_connection;

use tokio::net::{TcpListener, TcpStream};

/// Both ends of a TCP connection: the dialling end, then the accepting end.
async fn tcp() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (dialled, listener.accept().await.unwrap().0)
}
