//! The modules that speak protocols of others, beside the implementations of those others: FROST of the Zcash Foundation,
//! SecretConnection of cometbft-rs, noise and peer ids of libp2p.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

mod frost;
mod generated;
mod noise;
mod secret_connection;

use tokio::net::{TcpListener, TcpStream};

/// Both ends of a connection: the one that has dialled, and the one that has accepted.
async fn tcp() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (dialled, listener.accept().await.unwrap().0)
}
