//! An HTTP/1.1 server on loopback, whose responses the test chooses.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cosigner_core::types::{ChainId, PublicKey};
use cosigner_engine::chain::RpcUrls;
use serde_json::{Value, json};

use super::ChainReader;

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: String,
    pub(super) body: String,
}

impl Reply {
    pub(super) fn new(status: u16, body: impl ToString) -> Self {
        Self { status, headers: String::new(), body: body.to_string() }
    }

    pub(super) fn result(result: &Value) -> Self {
        Self::new(200, json!({ "result": result }))
    }

    pub(super) fn error(data: &str) -> Self {
        Self::new(500, json!({ "error": { "code": -32603, "data": data } }))
    }
}

#[derive(Default)]
struct RequestLog {
    connections: usize,
    /// The lines of each request.
    requests: Vec<Vec<String>>,
}

pub(super) struct Mock {
    pub(super) address: String,
    seen: Arc<Mutex<RequestLog>>,
}

fn key() -> PublicKey {
    PublicKey::ed25519([1; 32])
}

/// The address of the validator that [`reader`] follows.
pub(super) fn address() -> String {
    hex::encode_upper(key().address())
}

/// A reader of chain `c`.
pub(super) fn reader(urls: &[String]) -> ChainReader {
    let urls = RpcUrls::new(urls.iter().map(|url| url.parse().unwrap()).collect()).unwrap();
    ChainReader::new(&urls, Duration::from_secs(30), &ChainId::new("c").unwrap(), &key()).unwrap()
}

impl Mock {
    pub(super) fn serve(answer: impl Fn(&str) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock =
            Self { address: listener.local_addr().unwrap().to_string(), seen: Arc::default() };

        let seen = Arc::clone(&mock.seen);
        let answer = Arc::new(answer);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                seen.lock().unwrap().connections += 1;
                let seen = Arc::clone(&seen);
                let answer = Arc::clone(&answer);
                thread::spawn(move || serve_connection(&stream, &seen, &*answer));
            }
        });

        mock
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn reader(&self) -> ChainReader {
        reader(&[self.url()])
    }

    pub(super) fn connections(&self) -> usize {
        self.seen.lock().unwrap().connections
    }

    pub(super) fn requests(&self) -> Vec<Vec<String>> {
        self.seen.lock().unwrap().requests.clone()
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.requests().iter().map(|lines| path(lines).to_owned()).collect()
    }
}

fn path(request: &[String]) -> &str {
    request[0].split(' ').nth(1).unwrap()
}

fn serve_connection(
    mut stream: &TcpStream,
    seen: &Mutex<RequestLog>,
    answer: &impl Fn(&str) -> Reply,
) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    loop {
        let request: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
        if request.is_empty() {
            return;
        }

        seen.lock().unwrap().requests.push(request.clone());
        let Reply { status, headers, body } = answer(path(&request));

        let head =
            format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        // The client closes the connection if an answer is too large.
        let _ = stream.write_all((head + &body).as_bytes());
    }
}
