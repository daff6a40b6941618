//! The `rpc` setting: propagation, redaction, validation and TLS.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, command, edit};
use support::findings::{get, wait_finding};
use support::holders;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::rig::Rig;
use support::rpc::set_rpc;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

use crate::membership::changes::{
    CHANGE_TIMEOUT, JoinProcess, wait_change_complete, wait_nodes_added,
};

/// Nothing listens on port 1.
const URL_WITH_SECRETS: &str = "http://user:s3cret@127.0.0.1:1/s3cret?key=s3cret";

fn has_rpc(cluster: &Cluster, id: usize) -> bool {
    let settings = fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
    settings.contains(&format!("rpc = \"{URL_WITH_SECRETS}\""))
}

#[test]
fn rpc_credentials_stay_on_the_cosigners_that_were_given_them() {
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();

    let keygen = ["keygen", "--chain-id", CHAIN, "--threshold", "2", "--rpc", URL_WITH_SECRETS];
    let mut outputs = vec![run_ok(cluster.home(2), &keygen, "")];
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    let with_rpc = |cluster: &Cluster| {
        Vec::from_iter(cluster.ids().into_iter().filter(|id| has_rpc(cluster, *id)))
    };
    assert_eq!(with_rpc(&cluster), [2]);
    assert!(outputs[0].contains("cosigner 3: chain") && outputs[0].contains("was not copied"));

    // A playbook repeats the command on every cosigner.
    outputs.push(run_ok(cluster.home(3), &keygen, ""));
    assert!(cluster.status(3)["chains"][0]["rpc"].is_object(), "it has reloaded");
    cluster.wait_all_ready();
    cluster.wait_peers_connected();

    let (new, address) = holders::admit(&mut cluster);
    outputs.push(holders::all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]));
    assert_eq!(with_rpc(&cluster), [2, 3]);

    let failing = wait_finding(&cluster, 1, "rpc_silent");
    assert!(failing.contains("http://127.0.0.1:1/…"), "{failing}");
    let status = || output_of(&cluster, new, &["status"]);
    wait::until(TIMEOUT, status, || {
        status().contains("cosigner 4 is signing without having checked")
    });

    // An error about a peer's file does not quote its secrets either.
    let valid = fs::read_to_string(cluster.home(3).join("cosigner.toml")).unwrap();
    cluster.add_validator_at(&[3], URL_WITH_SECRETS);
    let other = ["keygen", "--chain-id", "other-1", "--threshold", "3", "--bech32-prefix", "osmo"];
    let (code, refusal) = run(cluster.home(1), &other, "");
    assert!(code == 1 && refusal.contains("node address"), "{refusal}");
    edit(&cluster, 3, |_| valid);

    outputs.extend([failing, refusal]);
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

/// A running cluster whose required RPC has a password.
fn with_private_rpc() -> Rig {
    let rig = Rig::without_rpc(ClusterSpec::new(2, 3));
    let private = rig.url.replace("//", "//user:s3cret@");
    let lines = format!("[[chain]]\nchain_check = \"required\"\nrpc = \"{private}\"");
    for id in rig.cluster.ids() {
        edit(&rig.cluster, id, |text| text.replace("[[chain]]", &lines));
    }
    let rig = rig.started();
    rig.cluster.wait_peers_connected();
    rig
}

fn wait_status(cluster: &Cluster, text: &str) {
    let status = || output_of(cluster, 1, &["status"]);
    wait::until(CHANGE_TIMEOUT, status, || status().contains(text));
}

fn wait_lacks_rpc(cluster: &Cluster, member: usize) {
    wait_status(
        cluster,
        &format!("cosigner {member} cannot sign, because its chain check is required"),
    );
}

fn set_own_rpc(cluster: &Cluster, id: usize, url: &str) {
    edit(cluster, id, |text| {
        assert!(!text.contains("s3cret"), "{text}");
        text.replace("http://set-your-own-rpc.invalid", url)
    });
    holders::reload(cluster, id);
}

#[test]
fn running_cosigner_is_not_replaced_while_another_one_lacks_its_rpc() {
    let mut rig = with_private_rpc();
    let cluster = &mut rig.cluster;
    let replace = |cluster: &Cluster, id: usize, home: &Path| {
        let new = JoinProcess::spawn(cluster, home);
        let request = format!("{id}={}", new.request);
        let propose = ["propose", "--replace", &request, "--number", &new.code];
        assert!(run_ok(cluster.home(1), &propose, "").contains("until its operator has set `rpc`"));
        run_ok(cluster.home(5 - id), &["approve"], &new.code);
        new
    };

    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3)).unwrap();
    replace(cluster, 3, cluster.home(3)).start(cluster, 3);
    wait_change_complete(cluster, &[1, 2, 3]);
    wait_nodes_added(cluster, 3);
    wait_lacks_rpc(cluster, 3);

    let home = cluster.directory().join("second");
    let _joining = replace(cluster, 2, &home);
    let count_waits =
        |cluster: &Cluster| cluster.log(3).matches("too few cosigners can sign for chain").count();
    wait::until(CHANGE_TIMEOUT, || cluster.log(3), || count_waits(cluster) > 0);
    signs(&mut rig.mock_node, 4);

    // It is not taken for lost while it is offline.
    cluster.kill(2);
    cluster.wait_offline(1, &[2]);
    cluster.kill(3);
    let before = count_waits(cluster);
    cluster.start(3);
    wait::until(CHANGE_TIMEOUT, || cluster.log(3), || count_waits(cluster) > before);
    cluster.start(2);
    signs(&mut rig.mock_node, 5);

    set_own_rpc(cluster, 3, &rig.url);
    wait::until(CHANGE_TIMEOUT, || cluster.log(1), || home.join("cosigner.toml").exists());
    signs(&mut rig.mock_node, 6);
}

#[test]
fn new_cosigner_signs_nothing_until_it_has_its_own_required_rpc() {
    let mut rig = with_private_rpc();
    let cluster = &mut rig.cluster;

    // A second new cosigner would need the first one's share, so the change waits for its `rpc`.
    let new = [cluster.add_machine(), cluster.add_machine()];
    let mut machines = new.map(|id| (JoinProcess::spawn(cluster, cluster.home(id)), id));
    machines.sort_by_key(|(joining, _)| joining.request.clone());
    let codes = machines.each_ref().map(|(joining, _)| joining.code.as_str()).join("\n");
    let [(four, first), (five, second)] = machines.each_ref().map(|(it, id)| (&it.request, *id));
    run_ok(cluster.home(1), &["propose", "--add", four, "--add", five], &codes);
    [2, 3].iter().for_each(|id| drop(run_ok(cluster.home(*id), &["approve"], &codes)));
    machines.into_iter().for_each(|(joining, id)| joining.start(cluster, id));

    wait_lacks_rpc(cluster, 4);
    wait_status(cluster, "needed for the next step");
    signs(&mut rig.mock_node, 4);

    set_own_rpc(cluster, first, &rig.url);
    wait_change_complete(cluster, &cluster.ids());
    wait_nodes_added(cluster, second);
    wait_lacks_rpc(cluster, 5);

    // It passes the node's requests on, even if no other cosigner has a connection.
    let mut own_node = MockNode::listen();
    own_node.verify_with(cluster.public_key());
    cluster.add_validator_at(&[second], &own_node.address());
    holders::reload(cluster, second);
    signs(&mut own_node, 5);

    cluster.kill(1);
    cluster.kill(2);
    let outcome =
        own_node.ask(&NodeRequest::new(Kind::Precommit, 6, [1; 32]), Duration::from_secs(3));
    assert!(!matches!(outcome, SignOutcome::Signed(_)), "{outcome:?}");

    set_own_rpc(cluster, second, &rig.url);
    signs(&mut own_node, 6);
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
