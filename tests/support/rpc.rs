//! A mock of a CometBFT node's RPC.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};

use super::cluster::{CHAIN, Cluster, edit};

/// What a node's RPC knows, and was asked.
#[derive(Default)]
pub struct Chain {
    /// A letter for each height from 1: commit, nil, absent, not in the set (`-`).
    pub letters: String,
    pub is_catching_up: bool,
    /// Takes connections, and never answers.
    pub hangs: bool,
    pub commits_asked: Vec<usize>,
}

/// Serves a chain on loopback until the tests end. Returns its URL.
pub fn serve(chain: &Arc<Mutex<Chain>>, address: String) -> String {
    let (listener, chain) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::clone(chain));
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let mut unanswered: Vec<TcpStream> = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let mut chain = chain.lock().unwrap();
            match head.first().and_then(|line| line.split(' ').nth(1)).filter(|_| !chain.hangs) {
                Some(path) => {
                    let body = json!({ "result": answer(&mut chain, path, &address) });
                    // The cosigner may have been stopped.
                    let _ = write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}");
                }
                None => unanswered.push(stream),
            }
        }
    });
    url
}

/// Sets `rpc` in a cosigner's settings.
pub fn set_rpc(cluster: &Cluster, id: usize, url: &str) {
    edit(cluster, id, |text| text.replace("[[chain]]", &format!("[[chain]]\nrpc = \"{url}\"")));
}

fn answer(chain: &mut Chain, path: &str, address: &str) -> Value {
    let latest = chain.letters.len();
    let Some(height) = path.split(['?', '&']).find_map(|it| it.strip_prefix("height=")) else {
        let heights = json!({ "latest_block_height": latest.to_string(), "catching_up": chain.is_catching_up });
        return json!({ "node_info": { "network": CHAIN }, "sync_info": heights });
    };
    let height: usize = height.parse().unwrap();
    let letter = chain.letters.as_bytes()[height - 1];
    if path.starts_with("/validators") {
        let address = if letter == b'-' { "00" } else { address };
        return json!({ "validators": [{ "address": address }], "total": "1" });
    }
    chain.commits_asked.push(height);
    let own = match letter {
        b'c' => json!({ "block_id_flag": 2, "validator_address": address }),
        b'n' => json!({ "block_id_flag": 3, "validator_address": address }),
        _ => json!({ "block_id_flag": 1, "validator_address": "" }),
    };
    json!({ "canonical": height < latest, "signed_header": { "commit": { "round": 0, "signatures": [own] } } })
}
