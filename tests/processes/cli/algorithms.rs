//! Keys of every algorithm on the command line: creating a home, checking the key against a
//! configured (pinned) public key, refusals, missing key files, and importing or exporting state.

use std::fs;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::privval::{BlockId, sign_bytes};
use cosigner::types::{Algorithm, ChainId, Signature, Verifier};
use serde_json::Value;
use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::node::content;
use support::refusal::assert_refused;
use support::{key, wait};

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

fn run(args: &[&str]) -> Output {
    command().args(args).output().unwrap()
}

#[track_caller]
fn run_successfully(args: &[&str]) -> String {
    let output = run(args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_exit(args: &[&str], code: i32, expected: &[&str]) {
    let output = run(args);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
    for word in expected {
        assert!(stderr.contains(word), "no {word:?} in {stderr}");
    }
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn init_creates_a_home_and_prints_the_key_for_every_algorithm() {
    for algorithm in Algorithm::ALL {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("key.json");
        let home = directory.path().join("home");
        let public_key = key::write_throwaway_of(algorithm, &file);
        let base64 = BASE64.encode(public_key.as_bytes());
        let address = hex::encode_upper(public_key.address());
        let with = |name: &'static str| {
            let init =
                ["init", "--chain-id", CHAIN, "--backend", "file", "--path", path_str(&file)];
            [&init[..], &["--never-signed", "--home", path_str(&home), "--algorithm", name]]
                .concat()
        };

        // With the wrong algorithm, the error names both algorithms, and no home is created.
        for other in Algorithm::ALL.into_iter().filter(|other| *other != algorithm) {
            let expected = [format!("holds a {algorithm} key"), format!("algorithm = \"{other}\"")];
            assert_exit(&with(other.name()), 2, &expected.each_ref().map(String::as_str));
            assert!(!home.exists());
        }
        assert_exit(&with("rsa"), 2, &["--algorithm", "secp256k1eth", "\"rsa\""]);

        let name = if algorithm == Algorithm::MlDsa65 { "mldsa65" } else { algorithm.name() };
        let pinned = [&with(name)[..], &["--public-key", &base64]].concat();
        let report = run_successfully(&pinned);
        assert!(report.contains(&base64) && report.contains(&address), "{report}");

        let home = path_str(&home);
        let check = run_successfully(&["config", "check", "--home", home, "--ops-listen", ""]);
        assert!(check.contains("whole key (file) is usable"), "{check}");
        let shown = run_successfully(&["address", "--home", home]);
        assert!(shown.contains(&base64) && shown.contains(&address), "{shown}");
        let shown = run_successfully(&["config", "show", "--home", home]);
        let expected = format!("algorithm = \"{algorithm}\"");
        assert_eq!(shown.contains(&expected), algorithm != Algorithm::Ed25519, "{shown}");
    }
}

/// An unsupported combination of algorithm and backend is refused with an alternative.
#[test]
fn unsupported_algorithm_and_backend_are_refused_with_an_alternative() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path().join("home");
    for (backend, more) in [
        (
            "pkcs11",
            ["--module", "/m.so", "--token-label", "t", "--key-label", "k", "--pin-env", "P"],
        ),
        (
            "awskms",
            ["--key-id", "k", "--region", "us-east-1", "--profile", "p", "--endpoint", "https://a"],
        ),
    ] {
        let init = ["init", "--chain-id", CHAIN, "--never-signed", "--home", path_str(&home)];
        let key = ["--backend", backend, "--algorithm", "ml_dsa_65"];
        let expected = [backend, "ml_dsa_65", "backend = \"file\""];
        assert_exit(&[&init[..], &key, &more].concat(), 2, &expected);
    }

    for algorithm in
        Algorithm::ALL.into_iter().filter(|candidate| candidate.public_share_bytes().is_none())
    {
        let file = directory.path().join(format!("{algorithm}.json"));
        key::write_throwaway_of(algorithm, &file);
        let split = ["split-key", "--key-file", path_str(&file), "--chain-id", CHAIN];
        let rest = ["--threshold", "2", "--never-signed", "--out", path_str(&home)];
        let cosigners = ["10.0.0.1:2222", "10.0.0.2:2222", "10.0.0.3:2222"];
        let cosigners: Vec<&str> =
            cosigners.into_iter().flat_map(|address| ["--cosigner", address]).collect();
        let command = format!("cosigner init --backend file --algorithm {algorithm}");
        let expected = [
            "only Ed25519 and BLS12-381 keys can be split",
            &command,
            "For a cluster, add --cosigner",
        ];
        assert_exit(&[&split[..], &rest, &cosigners].concat(), 2, &expected);
        assert!(!home.exists());
    }
}

/// Returns the `key_unavailable` line of cosigner 1's `/readyz`, if there is one.
fn key_unavailable_line(cluster: &Cluster) -> Option<String> {
    let answer = cluster.get(1, "/readyz").filter(|answer| answer.status == 503)?;
    answer.body.lines().find(|line| line.starts_with("key_unavailable ")).map(str::to_owned)
}

#[test]
fn missing_key_file_does_not_stop_other_chains_from_signing() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1).validator(1, mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    let hidden = cluster.directory().join("away.json");
    let configured = cluster.directory().join("second.json");
    let public_key = key::write_throwaway_of(Algorithm::Secp256k1Eth, &hidden);

    let config = cluster.home(1).join("cosigner.toml");
    let chain = |pinned: &str| {
        format!(
            "\n[[chain]]\nid = \"second-1\"\nkey = {{ backend = \"file\", path = \"{}\", algorithm = \"secp256k1eth\" }}\n{pinned}",
            path_str(&configured)
        )
    };
    let before = fs::read_to_string(&config).unwrap();
    let home = path_str(cluster.home(1)).to_owned();

    // Without `public_key`, the key is unknown, so the start is refused.
    fs::write(&config, before.clone() + &chain("")).unwrap();
    assert_exit(&["start", "--home", &home], 1, &["second.json", "not found"]);

    let pinned = format!("public_key = \"{}\"\n", BASE64.encode(public_key.as_bytes()));
    fs::write(&config, before + &chain(&pinned)).unwrap();
    run_successfully(&[
        "state",
        "init",
        "--home",
        &home,
        "--chain-id",
        "second-1",
        "--never-signed",
    ]);

    cluster.start(1);
    let line =
        wait::some(REPLY_TIMEOUT, || "key_unavailable".into(), || key_unavailable_line(&cluster));
    assert!(line.contains("second-1") && line.contains(" not_found: "), "{line}");
    let fault = |cluster: &Cluster, chain: &str| {
        let chains = cluster.status(1)["chains"].as_array().cloned().unwrap();
        chains.into_iter().find(|entry| entry["id"] == chain).unwrap()["key_fault"].clone()
    };
    assert_eq!(fault(&cluster, "second-1")["cause"], "not_found");
    assert!(fault(&cluster, CHAIN).is_null());

    for height in 1..4 {
        let ending =
            mock_node.ask(&NodeRequest::new(Kind::Prevote, height, [7; 32]), REPLY_TIMEOUT);
        assert!(matches!(ending, SignOutcome::Signed(_)), "{ending:?}");
    }

    fs::rename(&hidden, &configured).unwrap();
    wait::until(
        REPLY_TIMEOUT,
        || "the key to be found".into(),
        || key_unavailable_line(&cluster).is_none(),
    );
    assert!(fault(&cluster, "second-1").is_null());
    cluster.assert_running();
}

/// A standalone signer signs without a restart once its key file appears, and then locks the file
/// against another home.
#[test]
fn standalone_signer_loads_and_locks_a_late_key_file_without_a_restart() {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1).validator(1, mock_node.address()));
    mock_node.verify_with(cluster.public_key());
    let file = cluster.directory().join("priv_validator_key.json");
    let hidden = cluster.directory().join("away.json");

    // A second home with the same key, which is an operator's mistake.
    let twin = cluster.directory().join("twin");
    let init = ["init", "--chain-id", CHAIN, "--backend", "file", "--path", path_str(&file)];
    run_successfully(&[&init[..], &["--never-signed", "--home", path_str(&twin)]].concat());

    fs::rename(&file, &hidden).unwrap();
    cluster.start(1);
    wait::some(REPLY_TIMEOUT, || "key_unavailable".into(), || key_unavailable_line(&cluster));
    let ask = |height| NodeRequest::new(Kind::Prevote, height, [7; 32]);
    assert_refused(&cluster, &mut mock_node, &ask(1));

    fs::rename(&hidden, &file).unwrap();
    cluster.wait_ready(1);
    let ending = mock_node.ask(&ask(2), REPLY_TIMEOUT);
    assert!(matches!(ending, SignOutcome::Signed(_)), "{ending:?}");

    let check = ["config", "check", "--home", path_str(&twin), "--ops-listen", ""];
    assert_exit(&check, 3, &["another cosigner on this machine"]);
}

/// Signs a precommit, and imports it as another signer's state file: first with a corrupt
/// signature, which is refused, and then with the valid one.
fn assert_imports_state(algorithm: Algorithm) {
    let mut mock_node = MockNode::listen();
    let cluster =
        Cluster::new(ClusterSpec::file(1).algorithm(algorithm).validator(1, mock_node.address()));
    mock_node.verify_with(cluster.public_key());

    let first = {
        let mut cluster = cluster;
        cluster.start_all();
        let ask = NodeRequest {
            fields: content::vote(cosigner::privval::VoteKind::Precommit, 9, 0, block()),
            extension: None,
            non_rp: None,
        };
        let SignOutcome::Signed(signed) = mock_node.ask(&ask, REPLY_TIMEOUT) else { panic!() };
        cluster.terminate(1);
        (cluster, ask, signed)
    };
    let (mut cluster, ask, signed) = first;

    let bytes = sign_bytes(&ChainId::new(CHAIN).unwrap(), &ask.fields);
    let state = |signature: &[u8]| {
        let signature = BASE64.encode(signature);
        let bytes = hex::encode_upper(&bytes);
        format!(
            r#"{{"height": "9", "round": 0, "step": 3, "signature": "{signature}", "signbytes": "{bytes}"}}"#
        )
    };
    let home = path_str(cluster.home(1)).to_owned();
    let file = cluster.directory().join("state.json");
    let import = ["state", "import", "--home", &home, "--from", "cometbft", path_str(&file)];

    let mut wrong = signed.signature.clone();
    wrong[10] ^= 1;
    fs::write(&file, state(&wrong)).unwrap();
    assert_exit(&import, 3, &["signature", "9/0/3"]);
    fs::write(&file, state(&signed.signature)).unwrap();
    run_successfully(&import);

    cluster.start_all();
    let SignOutcome::Signed(again) = mock_node.ask(&ask, REPLY_TIMEOUT) else { panic!() };
    assert_eq!(again.signature, signed.signature, "a key file signs the same again");
}

fn block() -> Option<BlockId> {
    content::block(7)
}

#[test]
fn state_import_verifies_signatures_of_non_ed25519_algorithms() {
    for algorithm in &Algorithm::ALL[1..] {
        assert_imports_state(*algorithm);
    }
}

#[test]
fn cluster_exports_replicated_secp256k1eth_and_ml_dsa_signatures() {
    for algorithm in [Algorithm::Secp256k1Eth, Algorithm::MlDsa65] {
        let mut mock_node = MockNode::listen();
        let spec = ClusterSpec::file(3).algorithm(algorithm).validator(1, mock_node.address());
        let mut cluster = Cluster::new(spec);
        cluster.start_all();

        // A leader that stops right after its reply may not have replicated the signature.
        let leader = cluster.wait_leader();
        let other = if leader == 2 { 3 } else { 2 };
        mock_node.verify_with(cluster.public_key());

        // A leader appends an empty entry first. The next one is the signature, after the reply.
        let applied = |id: usize| cluster.status(id)["raft_applied"].as_u64();
        wait::until(
            REPLY_TIMEOUT,
            || "the leader's first entry".into(),
            || applied(leader) > Some(0),
        );
        let before = applied(leader);
        let ending = mock_node.ask(&NodeRequest::new(Kind::Precommit, 9, [7; 32]), REPLY_TIMEOUT);
        assert!(matches!(ending, SignOutcome::Signed(_)), "{ending:?}");
        wait::until(
            REPLY_TIMEOUT,
            || "the signature to be replicated".into(),
            || applied(other) > before,
        );

        cluster.terminate(other);
        let export =
            run_successfully(&["state", "export", "--home", path_str(cluster.home(other))]);
        let exported: Value = serde_json::from_str(&export).unwrap();
        let verifier = Verifier::new(&cluster.public_key()).unwrap();
        let signature = BASE64.decode(exported["signature"].as_str().unwrap()).unwrap();
        let bytes = hex::decode(exported["signbytes"].as_str().unwrap()).unwrap();
        assert!(verifier.accepts(&bytes, &Signature::new(algorithm, signature)), "{exported}");
    }
}
