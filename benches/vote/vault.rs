//! Compares a vote that Vault signs with a bare Transit request to the same server, and with a vote
//! from a key file. They alternate, so that they see the same load.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use support::cluster::ClusterSpec;
use support::vault::{KEY_NAME, MOUNT, Vault, install};

use crate::row::{Goal, percentile};
use crate::run::{Run, report_skipped};
use crate::site::{HEIGHT_INTERVAL, Site, Votes, WARM_UP_HEIGHTS};

/// The approximate length of a vote's sign bytes in base64.
const INPUT_CHARS: usize = 160;

pub(crate) fn measure(run: &mut Run) {
    if let Err(reason) = install() {
        return report_skipped("Vault", &reason);
    }
    let vault = Vault::start();
    let public_key = vault.import_key();

    for (members, name) in [(1, "standalone signer with Vault"), (3, "3 cosigners with Vault")] {
        let start = |spec| {
            let mut site = Site::start(spec);
            let leader = if members == 1 { 1 } else { site.leader() };
            site.votes(leader, WARM_UP_HEIGHTS);
            (site, leader)
        };
        let (mut site, leader) =
            start(ClusterSpec::with_backend(vault.backend(&public_key), members));
        let (mut file_site, file_leader) = start(ClusterSpec::file(members));
        let mut client = BareClient::connect(&vault);

        let mut votes = Votes::default();
        let mut file_votes = Votes::default();
        let mut bare = Vec::new();
        for _ in 0..run.heights {
            votes.extend(site.votes(leader, 1));
            file_votes.extend(file_site.votes(file_leader, 1));
            bare.extend([client.time_request(), client.time_request()]);
            thread::sleep(HEIGHT_INTERVAL / 2);
        }

        let bare = percentile(&bare, 50);
        run.add(
            votes
                .row(name)
                .figure("p50 with a key file", file_votes.percentile(50), "ms", Goal::Informational)
                .figure("p50 of a bare Transit request", bare, "ms", Goal::Informational)
                .figure("p50 above that", votes.percentile(50) - bare, "ms", Goal::AtMost(2.0)),
        );
    }
}

/// Repeats a prepared request on one TLS connection. An HTTP library would add its own latency.
struct BareClient {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    request: String,
}

impl BareClient {
    fn connect(vault: &Vault) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(vault.path("ca.pem")).unwrap()).unwrap();
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let mut tls = ClientConnection::new(Arc::new(config), vault.address.ip().into()).unwrap();
        let mut tcp = TcpStream::connect(vault.address).unwrap();
        tcp.set_nodelay(true).unwrap();
        tls.complete_io(&mut tcp).unwrap();

        let body = format!(r#"{{"input":"{}"}}"#, "A".repeat(INPUT_CHARS));
        let request = format!(
            "POST /v1/{MOUNT}/sign/{KEY_NAME} HTTP/1.1\r\nHost: {}\r\nX-Vault-Token: {}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            vault.address,
            vault.token(),
            body.len()
        );
        Self { stream: BufReader::new(StreamOwned::new(tls, tcp)), request }
    }

    fn time_request(&mut self) -> Duration {
        let started = Instant::now();
        self.stream.get_mut().write_all(self.request.as_bytes()).unwrap();

        let lines = self.stream.by_ref().lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "HTTP/1.1 200 OK");
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
        self.stream.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
        started.elapsed()
    }
}
