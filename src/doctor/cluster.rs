//! Checks the peers: directly if the local cosigner is stopped, and otherwise through its status.

use std::error::Error;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use axum::http::Request;
use axum::http::header::DATE;
use cosigner_engine::code::join;
use cosigner_engine::protocol::{Certificates, Identity};
use cosigner_monitor::{Code, MemberStatus, Status};
use cosigner_net::connect::connect_any;
use cosigner_net::peer::{client_config, other_certificate, root_cause};
use futures_util::future::join_all;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::{ServiceExt as _, service_fn};

use super::machine::{clock_differs, clock_offset};
use super::{Check, Finding};
use crate::types::{CertificatePin, Cluster, Member, MemberId};

/// Applies separately to the connection and to the response.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a peer could not be contacted.
#[derive(Debug)]
enum ProbeError {
    /// The machine is reachable, but it refused the TCP connection.
    NotListening,
    /// The connection failed or timed out.
    Network(String),
    /// The server presented an unexpected certificate, with this fingerprint.
    OtherCertificate(CertificatePin),
    /// The peer closed the connection after it saw the client certificate.
    Refused(String),
}

struct ProbeSuccess {
    /// The duration of the TCP and TLS handshakes.
    took: Duration,
    /// A lower bound on the peer's clock offset, as display text.
    offset: Option<String>,
}

/// Connects to each peer with this cosigner's identity, requests a path that does not exist, and
/// disconnects. This shows that both sides accept the other's certificate, and reveals the peer's
/// clock.
///
/// Call this only while the local cosigner is stopped. Its peers would mistake the probe for a
/// connection from the running process.
pub fn reach_members(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> Vec<Finding> {
    match probe_all(cluster, me, identity, certificates) {
        Ok(answers) => answers
            .into_iter()
            .flat_map(|(member, answer)| probe_findings(&member, answer))
            .collect(),
        Err(error) => {
            let text = format!("cannot contact the other cosigners: {error}");
            vec![Finding::problem(
                Check::Members,
                text,
                "fix this, then run `cosigner doctor` again",
            )]
        }
    }
}

/// Returns the peers that do not accept `identity` for `me` or do not respond, each with the
/// reason. The probe is the same as in [`reach_members`], but its certificate is not in use yet, so
/// it does not disturb a running cosigner.
pub fn refusing_members(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> io::Result<Vec<(MemberId, String)>> {
    let answers = probe_all(cluster, me, identity, certificates)?.into_iter();
    let refusing = answers.filter_map(|(member, answer)| {
        let reason = match answer.err()? {
            ProbeError::NotListening => "it is not listening".to_owned(),
            ProbeError::Network(error) => format!("it is unreachable: {error}"),
            ProbeError::OtherCertificate(found) => {
                format!("it presents the certificate {found}, which this cosigner does not accept")
            }
            ProbeError::Refused(_) => "it does not accept the certificate".to_owned(),
        };
        Some((member.id, reason))
    });
    Ok(refusing.collect())
}

/// Probes all peers concurrently. Returns each peer, with its current certificate, and the result.
fn probe_all(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> io::Result<Vec<(Member, Result<ProbeSuccess, ProbeError>)>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let peers = cluster.members().values().filter(|peer| peer.id != me).map(|peer| Member {
        certificate: certificates.current(peer.id).unwrap_or(peer.certificate),
        ..peer.clone()
    });
    let peers: Vec<Member> = peers.collect();

    let accepted = watch::Sender::new(certificates.clone());
    let probes = peers.iter().map(|member| probe(member, identity, accepted.subscribe()));
    let results = runtime.block_on(join_all(probes));
    Ok(peers.into_iter().zip(results).collect())
}

fn probe_findings(member: &Member, result: Result<ProbeSuccess, ProbeError>) -> Vec<Finding> {
    let Member { id, address, certificate } = member;
    let peer = format!("cosigner {id} at {address}");

    let finding = match result {
        Ok(ProbeSuccess { took, offset }) => {
            let ms = took.as_secs_f64() * 1000.0;
            let text = format!("{peer} has the expected certificate (connected in {ms:.1} ms)");
            let clock = offset.map(|offset| clock_differs(&format!("cosigner {id}"), &offset));
            return [Finding::ok(Check::Members, text)].into_iter().chain(clock).collect();
        }
        Err(ProbeError::NotListening) => Finding::warning(
            Check::Members,
            format!("{peer} is not listening, or a firewall is rejecting the connection"),
            format!("if cosigner {id} is running, open its port to this machine"),
        ),
        Err(ProbeError::Network(reason)) => Finding::problem(
            Check::Members,
            format!("{peer} is unreachable: {reason}"),
            "check the address, the machine and any firewalls in between. See docs/setup.md for \
             the ports",
        ),
        Err(ProbeError::OtherCertificate(found)) => Finding::problem(
            Check::Members,
            format!("{peer} presents the certificate {found}, but {certificate} was expected"),
            format!(
                "correct the address, or make sure that all cosigners have the cluster.toml from \
                 the same key split. If the certificate was rotated and cosigner {id} itself \
                 shows this fingerprint, run `cosigner certificate accept {id} {found}` here. See \
                 docs/operation.md#rotate-a-certificate"
            ),
        ),
        Err(ProbeError::Refused(reason)) => Finding::problem(
            Check::Members,
            format!("{peer} is rejecting this cosigner: {reason}"),
            format!(
                "compare cluster.toml here and on cosigner {id}. Both must come from the same \
                     key split"
            ),
        ),
    };
    vec![finding]
}

async fn probe(
    member: &Member,
    identity: &Identity,
    certificates: watch::Receiver<Certificates>,
) -> Result<ProbeSuccess, ProbeError> {
    let started = Instant::now();
    let network = |error: &dyn Error| ProbeError::Network(error.to_string());
    let timed_out =
        || ProbeError::Network(format!("no response within {} s", PEER_TIMEOUT.as_secs()));
    let tls = client_config(identity, member.id, certificates).map_err(|error| network(&error))?;

    let connected = timeout(PEER_TIMEOUT, async {
        let tcp =
            connect_any(&member.address, TcpStream::connect).await.map_err(|error| match error
                .kind()
            {
                io::ErrorKind::ConnectionRefused => ProbeError::NotListening,
                _ => network(&error),
            })?;
        // The server name is neither sent nor verified.
        let name = ServerName::try_from("cosigner").map_err(|error| network(&error))?;
        let connected = TlsConnector::from(tls).connect(name, tcp).await;
        connected.map_err(|error| match other_certificate(&error) {
            Some(found) => ProbeError::OtherCertificate(found),
            None => network(&error),
        })
    });
    let stream = connected.await.map_err(|_| timed_out())??;
    let took = started.elapsed();

    let requested_at = SystemTime::now();
    let response =
        timeout(PEER_TIMEOUT, request_peer_time(stream)).await.map_err(|_| timed_out())?;
    let peer_time = response.map_err(ProbeError::Refused)?;
    Ok(ProbeSuccess { took, offset: clock_offset(peer_time, requested_at, SystemTime::now()) })
}

/// Sends a request and returns the time in the `Date` header, which every response has.
async fn request_peer_time(stream: TlsStream<TcpStream>) -> Result<SystemTime, String> {
    let once = Mutex::new(Some(stream));
    let connector = service_fn(move |_| {
        let stream = once.lock().unwrap_or_else(PoisonError::into_inner).take();
        let stream = stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(stream.map(TokioIo::new))
    });
    let channel = Endpoint::from_static("http://cosigner").connect_with_connector(connector).await;

    let request = channel.map_err(|error| root_cause(&error))?.oneshot(Request::new(Body::empty()));
    let response = request.await.map_err(|error| root_cause(&error))?;
    let date = response.headers().get(DATE).and_then(|date| date.to_str().ok());
    let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
    date.ok_or_else(|| "its response has no valid Date header".to_owned())
}

/// Checks the status of the running cosigner and its connections. `version` is this binary's.
pub fn check_status(status: &Status, version: &str) -> Vec<Finding> {
    let mut findings = vec![if status.version == version {
        Finding::ok(
            Check::Version,
            format!(
                "the running cosigner and this binary are both version \
            {version}"
            ),
        )
    } else {
        Finding::warning(
            Check::Version,
            format!(
                "the running cosigner is version {}, but this binary is version {version}",
                status.version
            ),
            "restart the cosigners one at a time",
        )
    }];

    findings.extend(
        cosigner_monitor::group(&status.findings).into_iter().map(|group| diagnosed(group.cause)),
    );

    let text = format!("the running cosigner is not ready: {}", join(&status.not_ready, ", "));
    let remedy = "follow the other findings, or look up the code in docs/reference/codes.md";
    findings.push(if status.ready {
        Finding::ok(Check::Ready, "the running cosigner is ready")
    } else if status.not_ready.iter().all(is_normal_before_going_live) {
        Finding::warning(Check::Ready, text, remedy)
    } else {
        Finding::problem(Check::Ready, text, remedy)
    });

    let peers = || status.members.iter().filter(|member| member.id != status.node_id);
    let version_mismatches = peers().filter_map(|member| {
        let theirs = member.version.as_ref().filter(|theirs| **theirs != status.version)?;
        let text = format!(
            "cosigner {} is running version {theirs}, but this cosigner is running {}",
            member.id, status.version
        );
        let remedy = "upgrade the cosigners one at a time until all run the same version";
        Some(Finding::warning(Check::Version, text, remedy))
    });
    findings.extend(version_mismatches);

    let linked = peers().filter(|member| member.connected && member.refusal.is_none());
    findings.extend(linked.map(|MemberStatus { id, address, rtt_ms, .. }| {
        let rtt = rtt_ms.map_or_else(String::new, |rtt| format!(" (round trip {rtt:.1} ms)"));
        let text = format!("cosigner {id} at {address} is connected with the expected certificate");
        Finding::ok(Check::Members, text + &rtt)
    }));
    findings
}

/// Grades a finding of the running cosigner. The exit code of `doctor` says whether the cluster may
/// go live, which needs every cosigner but no node yet.
fn diagnosed(finding: cosigner_monitor::Finding) -> Finding {
    let cosigner_monitor::Finding { code, level, text, remedy, .. } = finding;
    let graded = if code.is_connection_issue() {
        Finding::problem(Check::Members, text, remedy)
    } else if level == cosigner_monitor::Level::Problem && !is_normal_before_going_live(&code) {
        Finding::problem(Check::Ready, text, remedy)
    } else {
        Finding::warning(Check::Ready, text, remedy)
    };
    Finding { code: Some(code), ..graded }
}

const fn is_normal_before_going_live(code: &Code) -> bool {
    matches!(
        code,
        Code::NoKey
            | Code::NoValidator
            | Code::ValidatorAway
            | Code::RelayAway
            | Code::RelayWithoutNode
            | Code::NotInSet
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::thread;

    use rustls::ServerConfig;
    use rustls::crypto::ring;
    use rustls::sign::SingleCertAndKey;
    use rustls::version::TLS13;
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::doctor::Level;

    /// A cluster of two, with the second member at `address`.
    fn cluster(identities: &[Identity; 2], address: &str) -> Cluster {
        let member = |number: usize, address: &str| Member {
            id: MemberId::new(number as u64).unwrap(),
            address: address.to_owned(),
            certificate: identities[number - 1].pin(),
        };
        Cluster::new(1, vec![member(1, "127.0.0.1:1"), member(2, address)], vec![]).unwrap()
    }

    /// Completes one TLS handshake with this certificate, then disconnects. Returns the address.
    fn accept_once(identity: &Identity) -> String {
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(&[&TLS13])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.certified_key())));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();

        thread::spawn(move || {
            Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let listener = TcpListener::from_std(listener).unwrap();
                let (stream, _) = listener.accept().await.unwrap();
                let _ = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
            });
        });
        address
    }

    #[test]
    fn doctor_reports_a_rejecting_unexpected_or_unreachable_peer() {
        let identities = [Identity::generate().unwrap(), Identity::generate().unwrap()];
        let [me, other] = &identities;
        let reach = |address: &str| {
            let cluster = cluster(&identities, address);
            let certificates = Certificates::from_cluster(&cluster);
            let mut findings = reach_members(&cluster, MemberId::FIRST, me, &certificates);
            assert_eq!(findings.len(), 1, "{findings:?}");
            findings.remove(0)
        };

        let refused = reach(&accept_once(other));
        assert_eq!(refused.level, Level::Problem);
        assert!(refused.text.contains("is rejecting this cosigner"), "{refused:?}");

        let stranger = Identity::generate().unwrap();
        let other = reach(&accept_once(&stranger));
        assert_eq!(other.level, Level::Problem);
        let shows = format!("presents the certificate {}", stranger.pin());
        assert!(other.text.contains(&shows), "{other:?}");

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || drop(listener.accept()));
        let silent = reach(&address);
        assert_eq!(silent.level, Level::Problem);
        assert!(silent.text.contains("is unreachable"), "{silent:?}");
    }

    #[test]
    fn doctor_reports_peer_clock_skew() {
        let identities = [Identity::generate().unwrap(), Identity::generate().unwrap()];
        let cluster = cluster(&identities, "127.0.0.1:2");
        let member = cluster.members().values().last().unwrap();
        let answer =
            |offset| probe_findings(member, Ok(ProbeSuccess { took: PEER_TIMEOUT, offset }));

        let findings = answer(Some("9 s ahead of".to_owned()));
        assert_eq!([findings[0].level, findings[1].level], [Level::Ok, Level::Warning]);
        assert!(
            findings[1].text.contains("the clock of cosigner 2 is at least 9 s ahead of the local"),
            "{findings:?}"
        );
        assert_eq!(answer(None).len(), 1);
    }

    fn status(version: &str, not_ready: &[&str], connected: bool) -> Status {
        let member = |id, connected| {
            json!({ "id": id, "address": "10.0.0.1:1", "connected": connected, "rtt_ms": 0.4,
                    "version": "1.0.0", "watermark_lag": 0 })
        };
        let away = json!({ "word": "member_away", "level": "warning", "text": "", "remedy": "" });
        let findings = Vec::from_iter((!connected).then_some(away));
        let status = json!({
            "version": version, "node_id": 1, "role": "leader", "leader_id": 1, "term": 1,
            "is_leader": true, "leader_addr": null, "ready": not_ready.is_empty(),
            "not_ready": not_ready, "members": [member(1, true), member(2, connected)],
            "findings": findings, "chains": [], "validators": [],
            "last_sign_state": null, "raft_applied": 1,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn doctor_checks_version_readiness_and_peers_of_a_running_cosigner() {
        let levels = |status: &Status| {
            let findings = check_status(status, "1.0.0");
            findings.iter().map(|finding| (finding.check, finding.level)).collect::<Vec<_>>()
        };
        let healthy =
            [(Check::Version, Level::Ok), (Check::Ready, Level::Ok), (Check::Members, Level::Ok)];
        assert_eq!(levels(&status("1.0.0", &[], true)), healthy);

        // The running cosigner's version differs from both this binary's and member 2's.
        let unhealthy = [
            (Check::Version, Level::Warning),
            (Check::Members, Level::Problem),
            (Check::Ready, Level::Problem),
            (Check::Version, Level::Warning),
        ];
        assert_eq!(levels(&status("0.9.0", &["no_quorum"], false)), unhealthy);
    }
}
