//! The `rpc` setting: propagation, redaction, validation and TLS.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, command, edit};
use support::findings::{get, wait_finding};
use support::holders;
use support::rig::Rig;
use support::rpc::set_rpc;

/// Nothing listens on port 1.
const URL_WITH_SECRETS: &str = "http://user:s3cret@127.0.0.1:1/s3cret?key=s3cret";

fn has_rpc(cluster: &Cluster, id: usize) -> bool {
    let settings = fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
    settings.contains(&format!("rpc = \"{URL_WITH_SECRETS}\""))
}

#[test]
fn rpc_url_reaches_dkg_keys_and_new_cosigners_without_leaking_secrets() {
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();

    let keygen = ["keygen", "--chain-id", CHAIN, "--threshold", "2", "--rpc", URL_WITH_SECRETS];
    let mut outputs = vec![run_ok(cluster.home(2), &keygen, "")];
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    let (new, address) = holders::admit(&mut cluster);
    outputs.push(holders::all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]));
    assert!(cluster.ids().into_iter().all(|id| has_rpc(&cluster, id)));

    outputs.push(wait_finding(&cluster, 1, "rpc_silent"));
    assert!(outputs[2].contains("http://127.0.0.1:1/…"), "{}", outputs[2]);
    for id in cluster.ids() {
        outputs.extend([
            cluster.log(id),
            get(&cluster, id, "/status"),
            output_of(&cluster, id, &["config", "show"]),
        ]);
    }
    outputs.push(run(cluster.home(1), &["doctor"], "").1);
    assert!(outputs.iter().all(|text| !text.contains("s3cret")), "{outputs:#?}");
}

#[test]
fn new_cosigner_inherits_a_required_chain_check() {
    let rig = Rig::new(ClusterSpec::new(2, 3));
    let require = |text: String| text.replace("[[chain]]", "[[chain]]\nchain_check = \"required\"");
    rig.cluster.ids().into_iter().for_each(|id| edit(&rig.cluster, id, require));
    let mut rig = rig.started();
    rig.cluster.wait_peers_connected();
    let (new, _) = holders::join(&mut rig.cluster, &rig.mock_node.address());
    assert_eq!(rig.status(new)["settings"]["chain_check"], "\"required\"");
    rig.sign(4);
}

#[test]
fn split_key_writes_the_rpc_into_every_home() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key.json");
    let out = directory.path().join("out");
    support::key::write_throwaway(&key);

    let mut split = command();
    split.args(["split-key", "--chain-id", CHAIN, "--threshold", "2", "--never-signed"]);
    split.args([
        "--rpc",
        "https://a.example",
        "--rpc",
        "tcp://10.0.0.2:26657",
        "--skip-chain-check",
    ]);
    split.args((1..=3).map(|id| format!("--cosigner=10.0.0.{id}:2222")));
    assert!(
        split.arg("--key-file").arg(key).arg("--out").arg(&out).output().unwrap().status.success()
    );

    let output = run_ok(&out.join("cosigner-3"), &["config", "show"], "");
    assert!(output.contains(r#"["https://a.example", "http://10.0.0.2:26657"]"#), "{output}");
}

#[test]
fn doctor_recommends_an_rpc_and_required_chain_check_needs_one() {
    let rig = Rig::without_rpc(ClusterSpec::file(1));
    assert!(run(rig.cluster.home(1), &["doctor"], "").1.contains("has no `rpc`"));
    set_rpc(&rig.cluster, 1, &rig.url);
    assert!(!run(rig.cluster.home(1), &["doctor"], "").1.contains("has no `rpc`"));

    let rig = Rig::without_rpc(ClusterSpec::file(1).chain_setting("chain_check", "required"));
    let (code, text) = run(rig.cluster.home(1), &["config", "check"], "");
    assert!(code == 2 && text.contains("could never sign"), "{text}");
}

#[test]
fn https_rpc_requires_a_trusted_certificate() {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let tls = Arc::new(
        tls.with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key.into())
            .unwrap(),
    );

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    thread::spawn(move || {
        let body = format!(
            r#"{{"node_info":{{"network":"{CHAIN}"}},"sync_info":{{"latest_block_height":"77"}}}}"#
        );
        for stream in listener.incoming().flatten() {
            let mut stream =
                StreamOwned::new(ServerConnection::new(Arc::clone(&tls)).unwrap(), stream);
            if stream.read(&mut [0; 1024]).is_ok() {
                write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                    .unwrap();
            }
        }
    });

    let cluster = Cluster::new(ClusterSpec::file(1));
    let roots = cluster.directory().join("roots.pem");
    let doctor = |trusted: &[u8]| {
        use base64::Engine as _;
        let encoded = base64::engine::general_purpose::STANDARD.encode(trusted);
        fs::write(
            &roots,
            format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n"),
        )
        .unwrap();
        let mut doctor = command();
        doctor.args(["doctor", "--rpc", &url, "--home"]).arg(cluster.home(1));
        String::from_utf8(
            doctor.env("SSL_CERT_FILE", &roots).env_remove("SSL_CERT_DIR").output().unwrap().stdout,
        )
        .unwrap()
    };

    let text = doctor(certified.cert.der());
    assert!(text.contains("is at height 77"), "{text}");
    let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let text = doctor(other.cert.der());
    assert!(text.contains("is not from a trusted authority"), "{text}");
}
