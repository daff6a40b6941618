//! The other members: reached from here before a start, or as the running node sees them.

use std::error::Error;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use axum::http::Request;
use axum::http::header::DATE;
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

use super::Finding;
use super::machine::{clock_differs, clock_offset};
use crate::ops::{self, MemberStatus, NotReady, Status};
use crate::peer::{client_config, other_certificate, root_cause};
use crate::protocol::{Certificates, Identity};
use crate::types::{CertificatePin, Cluster, Member, MemberId};

const MEMBERS: &str = "members";
const READY: &str = "ready";
const VERSION: &str = "version";

/// For the connection, and again for the answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Why a member could not be talked to.
#[derive(Debug)]
enum Unreached {
    /// The machine is there, the cosigner is not.
    NotListening,
    /// No connection.
    Network(String),
    /// Something else listens there.
    OtherCertificate(CertificatePin),
    /// It ended the connection once it had seen who called.
    Refused(String),
}

struct Reached {
    /// What TCP and TLS took.
    took: Duration,
    /// How far its clock is off at least.
    offset: Option<String>,
}

/// Connects to each other member as this one, asks for a page that no cosigner has, and leaves. That shows both
/// certificates to be pinned, and the time of the answer. Only for a home whose node does not run: its members would
/// take the call for the node's.
pub fn reach_members(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> Vec<Finding> {
    match ask_all(cluster, me, identity, certificates) {
        Ok(answers) => {
            answers.into_iter().flat_map(|(member, answer)| of_member(&member, answer)).collect()
        }
        Err(why) => {
            let text = format!("cannot contact the other cosigners: {why}");
            vec![Finding::problem(MEMBERS, text, "fix this, then run `cosigner doctor` again")]
        }
    }
}

/// The other members that do not accept this identity as that of `me`, or do not answer, each with the reason. Asks as
/// [`reach_members`] does, but with a certificate that is not in use yet: that disturbs no running node.
pub fn refusing_members(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> io::Result<Vec<(MemberId, String)>> {
    let answers = ask_all(cluster, me, identity, certificates)?.into_iter();
    let refusing = answers.filter_map(|(member, answer)| {
        let why = match answer.err()? {
            Unreached::NotListening => "it is not listening".to_owned(),
            Unreached::Network(why) => format!("it is unreachable: {why}"),
            Unreached::OtherCertificate(found) => {
                format!("it presents the certificate {found}, which this cosigner does not accept")
            }
            Unreached::Refused(_) => "it does not accept the certificate".to_owned(),
        };
        Some((member.id, why))
    });
    Ok(refusing.collect())
}

/// Each other member with its present certificate, and its answer.
fn ask_all(
    cluster: &Cluster,
    me: MemberId,
    identity: &Identity,
    certificates: &Certificates,
) -> io::Result<Vec<(Member, Result<Reached, Unreached>)>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let others = cluster.members().values().filter(|it| it.id != me).map(|it| Member {
        certificate: certificates.present(it.id).unwrap_or(it.certificate),
        ..it.clone()
    });
    let others: Vec<Member> = others.collect();
    let accepted = watch::Sender::new(certificates.clone());
    let asked = others.iter().map(|member| reach(member, identity, accepted.subscribe()));
    let answers = runtime.block_on(join_all(asked));
    Ok(others.into_iter().zip(answers).collect())
}

fn of_member(member: &Member, answer: Result<Reached, Unreached>) -> Vec<Finding> {
    let Member { id, address, certificate } = member;
    let who = format!("cosigner {id} at {address}");
    let finding = match answer {
        Ok(Reached { took, offset }) => {
            let ms = took.as_secs_f64() * 1000.0;
            let text = format!("{who} has the expected certificate (connected in {ms:.1} ms)");
            let clock = offset.map(|offset| clock_differs(&format!("cosigner {id}"), &offset));
            return [Finding::ok(MEMBERS, text)].into_iter().chain(clock).collect();
        }
        Err(Unreached::NotListening) => Finding::warning(
            MEMBERS,
            format!("{who} is not listening, or a firewall is rejecting the connection"),
            format!("start cosigner {id}. If it is already running, open its port to this machine"),
        ),
        Err(Unreached::Network(why)) => Finding::problem(
            MEMBERS,
            format!("{who} is unreachable: {why}"),
            "check the address, the machine and any firewalls in between. See docs/setup.md for \
             the ports",
        ),
        Err(Unreached::OtherCertificate(found)) => Finding::problem(
            MEMBERS,
            format!("{who} presents the certificate {found}, but {certificate} was expected"),
            format!(
                "correct the address, or make sure that all cosigners have the cluster.toml from \
                 the same key split. If the certificate was rotated, run `cosigner certificate \
                 show` on cosigner {id}. If the fingerprint matches, run `cosigner certificate \
                 accept {id} {found}` here"
            ),
        ),
        Err(Unreached::Refused(why)) => Finding::problem(
            MEMBERS,
            format!("{who} is rejecting this cosigner: {why}"),
            format!(
                "compare cluster.toml here and on cosigner {id}. Both must come from the same \
                     key split"
            ),
        ),
    };
    vec![finding]
}

async fn reach(
    member: &Member,
    identity: &Identity,
    certificates: watch::Receiver<Certificates>,
) -> Result<Reached, Unreached> {
    let began = Instant::now();
    let network = |why: &dyn Error| Unreached::Network(why.to_string());
    let late = || Unreached::Network(format!("no response within {} s", TIMEOUT.as_secs()));
    let tls = client_config(identity, member.id, certificates).map_err(|why| network(&why))?;
    let connected = timeout(TIMEOUT, async {
        let tcp = TcpStream::connect(&member.address).await.map_err(|why| match why.kind() {
            io::ErrorKind::ConnectionRefused => Unreached::NotListening,
            _ => network(&why),
        })?;
        // Neither sent nor checked.
        let name = ServerName::try_from("cosigner").map_err(|why| network(&why))?;
        let connected = TlsConnector::from(tls).connect(name, tcp).await;
        connected.map_err(|why| match other_certificate(&why) {
            Some(found) => Unreached::OtherCertificate(found),
            None => network(&why),
        })
    });
    let stream = connected.await.map_err(|_| late())??;
    let took = began.elapsed();
    let asked = SystemTime::now();
    let answered = timeout(TIMEOUT, time_of_answer(stream)).await.map_err(|_| late())?;
    let theirs = answered.map_err(Unreached::Refused)?;
    Ok(Reached { took, offset: clock_offset(theirs, asked, SystemTime::now()) })
}

/// Asks for a page. Whatever the answer is, HTTP puts the time into it.
async fn time_of_answer(stream: TlsStream<TcpStream>) -> Result<SystemTime, String> {
    let once = Mutex::new(Some(stream));
    let connector = service_fn(move |_| {
        let stream = once.lock().unwrap_or_else(PoisonError::into_inner).take();
        let stream = stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(stream.map(TokioIo::new))
    });
    let channel = Endpoint::from_static("http://cosigner").connect_with_connector(connector).await;
    let asked = channel.map_err(|why| root_cause(&why))?.oneshot(Request::new(Body::empty()));
    let answer = asked.await.map_err(|why| root_cause(&why))?;
    let date = answer.headers().get(DATE).and_then(|date| date.to_str().ok());
    let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
    date.ok_or_else(|| "its response has no valid Date header".to_owned())
}

/// Checks what the running node says of itself and of its links. `version` is that of this program.
pub fn look_at_status(status: &Status, version: &str) -> Vec<Finding> {
    let mut findings = vec![if status.version == version {
        Finding::ok(
            VERSION,
            format!(
                "the running cosigner and this binary are both version \
            {version}"
            ),
        )
    } else {
        Finding::warning(
            VERSION,
            format!(
                "the running cosigner is version {}, but this binary is version {version}",
                status.version
            ),
            "restart the cosigners one at a time",
        )
    }];
    findings.extend(status.not_ready_lines().iter().map(|line| {
        let text = format!("the running cosigner is not ready: {line}");
        let mut limited = status.chains.iter().filter(|chain| chain.ceiling.is_some());
        match (line.reason(), &line.explanation) {
            // Before go-live the validator still has its old signer, and a new cluster no key.
            (Some(NotReady::NoValidator), _) => Finding::warning(READY, text, "start the node"),
            (Some(NotReady::CeilingReached), None) if limited.all(|chain| chain.awaits_begin()) => {
                Finding::warning(
                    READY,
                    text,
                    "no action is needed yet. The key is staged until \
                    `cosigner begin` activates it",
                )
            }
            (Some(NotReady::NoKey), Some(remedy)) => {
                Finding::warning(READY, "the running cosigner has no key yet", remedy)
            }
            _ => {
                Finding::problem(READY, text, "look up the reason code in docs/reference/codes.md")
            }
        }
    }));
    if status.ready {
        findings.push(Finding::ok(READY, "the running cosigner is ready"));
    }
    // Its own reasons stand above, and links below.
    let besides =
        status.findings.iter().filter(|it| !it.is_reason_of(status.node_id) && !it.is_of_a_link());
    findings.extend(besides.map(|it| {
        // Before go-live the validator still has its old signer.
        let is_expected = matches!(it.word.as_str(), "validator_away" | "not_in_set");
        match it.level == ops::Level::Problem && !is_expected {
            true => Finding::problem(READY, &it.text, &it.remedy),
            false => Finding::warning(READY, &it.text, &it.remedy),
        }
    }));
    let others = || status.members.iter().filter(|member| member.id != status.node_id);
    let apart = others().filter_map(|member| {
        let theirs = member.version.as_ref().filter(|theirs| **theirs != status.version)?;
        let text = format!(
            "cosigner {} is running version {theirs}, but this cosigner is running {}",
            member.id, status.version
        );
        let remedy = "upgrade the cosigners one at a time until all run the same version";
        Some(Finding::warning(VERSION, text, remedy))
    });
    findings.extend(apart);
    findings.extend(others().map(|member| {
        let MemberStatus { id, address, connected, rtt_ms, .. } = member;
        let who = format!("cosigner {id} at {address}");
        if let Some(refusal) = &member.refusal {
            return Finding::problem(MEMBERS, &refusal.text, &refusal.remedy);
        }
        if !connected {
            let remedy = format!(
                "start cosigner {id}. If it is already running, check the logs of \
                both cosigners"
            );
            return Finding::problem(MEMBERS, format!("{who} is not connected"), remedy);
        }
        let rtt = rtt_ms.map_or_else(String::new, |rtt| format!(" (round trip {rtt:.1} ms)"));
        Finding::ok(MEMBERS, format!("{who} is connected with the expected certificate{rtt}"))
    }));
    findings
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

    /// A cluster of two, in which the second is at this address.
    fn cluster(identities: &[Identity; 2], address: &str) -> Cluster {
        let member = |number: usize, address: &str| Member {
            id: MemberId::new(number as u64).unwrap(),
            address: address.to_owned(),
            certificate: identities[number - 1].pin(),
        };
        Cluster::new(1, vec![member(1, "127.0.0.1:1"), member(2, address)], vec![]).unwrap()
    }

    /// Accepts one caller with this certificate, and leaves.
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
    fn a_member_that_is_another_or_refuses_is_told() {
        let identities = [Identity::generate().unwrap(), Identity::generate().unwrap()];
        let [me, other] = &identities;
        let reach = |address: &str| {
            let cluster = cluster(&identities, address);
            let certificates = Certificates::first(&cluster);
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
    fn the_clock_of_a_member_is_told_when_it_is_off() {
        let identities = [Identity::generate().unwrap(), Identity::generate().unwrap()];
        let cluster = cluster(&identities, "127.0.0.1:2");
        let member = cluster.members().values().last().unwrap();
        let answer = |offset| of_member(member, Ok(Reached { took: TIMEOUT, offset }));
        let told = answer(Some("9 s ahead of".to_owned()));
        assert_eq!([told[0].level, told[1].level], [Level::Ok, Level::Warning]);
        assert!(
            told[1].text.contains("the clock of cosigner 2 is at least 9 s ahead of the local"),
            "{told:?}"
        );
        assert_eq!(answer(None).len(), 1);
    }

    fn status(version: &str, not_ready: &[&str], connected: bool) -> Status {
        let member = |id, connected| {
            json!({ "id": id, "address": "10.0.0.1:1", "connected": connected, "rtt_ms": 0.4,
                    "version": "1.0.0", "watermark_lag": 0 })
        };
        let status = json!({
            "version": version, "node_id": 1, "role": "leader", "leader_id": 1, "term": 1,
            "is_leader": true, "leader_addr": null, "ready": not_ready.is_empty(),
            "not_ready": not_ready, "members": [member(1, true), member(2, connected)],
            "chains": [], "validators": [], "last_sign_state": null, "raft_applied": 1,
        });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn a_running_node_tells_of_itself_and_of_its_links() {
        let levels = |status: &Status| {
            let findings = look_at_status(status, "1.0.0");
            findings.iter().map(|it| (it.check, it.level)).collect::<Vec<_>>()
        };
        let well = [(VERSION, Level::Ok), (READY, Level::Ok), (MEMBERS, Level::Ok)];
        assert_eq!(levels(&status("1.0.0", &[], true)), well);
        // This program is another one than the running node, and member 2 than both.
        let ill = [
            (VERSION, Level::Warning),
            (READY, Level::Problem),
            (VERSION, Level::Warning),
            (MEMBERS, Level::Problem),
        ];
        assert_eq!(levels(&status("0.9.0", &["no_quorum"], false)), ill);
    }
}
