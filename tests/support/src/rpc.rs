//! A mock of a CometBFT node's RPC.

mod chain;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use super::cluster::{CHAIN, Cluster, edit};
use super::slashing::Slashing;
pub use chain::{Chain, Proxy, SignedVote, unfinished_commit};

/// Serves a chain on loopback until the test process exits, and returns its URL. `address` is the
/// validator's address in hex.
pub fn serve(chain: &Arc<Mutex<Chain>>, address: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let chain = Arc::clone(chain);
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        // One thread per connection, because a client may connect long before it sends a request.
        for stream in listener.incoming().flatten() {
            let chain = Arc::clone(&chain);
            let address = address.clone();
            thread::spawn(move || serve_connection(stream, &chain, &address));
        }
    });
    url
}

fn serve_connection(mut stream: TcpStream, chain: &Mutex<Chain>, address: &str) {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split(' ').nth(1));

    let mut chain = chain.lock().unwrap();
    let Some((status, body)) = path.and_then(|path| chain.respond(path, address)) else {
        drop(chain);
        // Hold the connection open until the client gives up.
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
        return;
    };

    let latency = chain.latency;
    drop(chain);

    thread::sleep(latency);
    // The cosigner may have been stopped.
    let head = format!("HTTP/1.0 {status} X\r\n\r\n");
    let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes()));
}

/// Sets `rpc` in a cosigner's settings.
pub fn set_rpc(cluster: &Cluster, id: usize, url: &str) {
    edit(cluster, id, |text| text.replace("[[chain]]", &format!("[[chain]]\nrpc = \"{url}\"")));
}
