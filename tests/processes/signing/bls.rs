//! The life cycle of a split BLS12-381 key, with real processes.

use std::fs;

use cosigner::privval::VoteEncoding;
use cosigner::privval::proto::{SignBytesRequest, message::Sum};
use cosigner::types::{Algorithm, ChainId, Signature, Verifier};
use cosigner_home::config::parse_cluster;
use serde_json::Value;
use support::cli::run_ok;
use support::cluster::{CHAIN, ClusterSpec};
use support::holders::{join, leave, reload, reshare};
use support::mock_node::MockNode;
use support::votes::{signs, started, while_voting};
use support::{key, wait};

const BERACHAIN: &str = "testnet-beacon-80069";

fn json(path: &std::path::Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// A BLS key keeps signing through a reshare and membership changes, and its shares then combine
/// into the original key file.
#[test]
fn bls_key_survives_split_reshare_membership_changes_and_combine() {
    let (mut cluster, mut mock_node) =
        started(ClusterSpec::new(2, 3).algorithm(Algorithm::Bls12381));
    let key = cluster.public_key();
    let validator = mock_node.address();
    assert!(run_ok(cluster.home(2), &["address"], "").contains(&key.base64()));

    let next = while_voting(&mut mock_node, || {
        assert!(reshare(&cluster, 2, &[]).unwrap().contains("generation 2"));
        join(&mut cluster, &validator);
        leave(&mut cluster, &[1]);
    });
    cluster.kill(2);
    signs(&mut mock_node, next);

    let whole = cluster.directory().join("whole.json");
    let keys = [3, 4].map(|id| {
        cluster.terminate(id);
        cluster.home(id).join("keys").display().to_string()
    });
    run_ok(
        cluster.home(3),
        &[
            "share",
            "combine",
            "--chain-id",
            CHAIN,
            "--out",
            whole.to_str().unwrap(),
            &keys[0],
            &keys[1],
        ],
        CHAIN,
    );
    assert_eq!(json(&whole), json(&cluster.directory().join("priv_validator_key.json")));
}

/// A running cluster with an Ed25519 key creates a BLS key by DKG, and signs votes and raw bytes
/// with it.
#[test]
fn ed25519_cluster_creates_a_berachain_bls_key_by_dkg() {
    let (cluster, mut first) = started(ClusterSpec::new(2, 3));
    let mut mock_node = MockNode::listen_for(BERACHAIN);
    mock_node.use_vote_encoding(VoteEncoding::NoTimestamp);

    while_voting(&mut first, || {
        let keygen =
            ["keygen", "--chain-id", BERACHAIN, "--threshold", "2", "--algorithm", "bls12_381"];
        let output = run_ok(cluster.home(1), &keygen, "");
        let path = cluster.home(2).join("cluster.toml");
        let list = parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap();
        let key = &list.keys()[&ChainId::new(BERACHAIN).unwrap()].public_key;
        assert!(
            key.algorithm() == Algorithm::Bls12381 && output.contains(&key.base64()),
            "{output}"
        );
        assert!(output.contains("needs a key file on the node"), "{output}");

        let has_chain = |id: &usize| {
            cluster.get(*id, "/status").is_some_and(|response| response.body.contains(BERACHAIN))
        };
        wait::until(
            std::time::Duration::from_secs(60),
            || cluster.log(3),
            || cluster.ids().iter().all(has_chain),
        );

        let settings = cluster.home(3).join("cosigner.toml");
        let table = format!(
            "\n[[validator]]\nchain_id = \"{BERACHAIN}\"\naddress = \"{}\"\n",
            mock_node.address()
        );
        fs::write(&settings, fs::read_to_string(&settings).unwrap() + &table).unwrap();
        reload(&cluster, 3);
        mock_node.verify_with(key.clone());
        signs(&mut mock_node, 7);

        let request = SignBytesRequest { value: vec![9; 32], ..SignBytesRequest::default() };
        let Sum::SignBytesResponse(response) = mock_node.exchange(&Sum::SignBytesRequest(request))
        else {
            panic!()
        };
        let signature = Signature::new(Algorithm::Bls12381, response.signature);
        assert!(Verifier::new(key).unwrap().accepts(&[9; 32], &signature), "{:?}", response.error);
    });
}

/// Running cosigners import the shares of a Berachain key, and the import enables raw bytes for
/// that chain.
#[test]
fn importing_berachain_shares_into_a_running_cluster_enables_raw_bytes() {
    let (cluster, _first) = started(ClusterSpec::new(2, 3));
    let path = |name: &str| cluster.directory().join(name).display().to_string();
    let mut mock_node = MockNode::listen_for(BERACHAIN);
    mock_node.use_vote_encoding(VoteEncoding::NoTimestamp);
    mock_node.verify_with(key::write_throwaway_of(Algorithm::Bls12381, path("bera.json").as_ref()));

    support::secret::write(cluster.directory().join("passphrase"), "eight or more letters");
    let list = cluster.home(1).join("cluster.toml");
    let passphrase = ["--passphrase-file", &path("passphrase")];
    let split = [
        "split-key",
        "--chain-id",
        BERACHAIN,
        "--threshold",
        "2",
        "--key-file",
        &path("bera.json"),
        "--state-height",
        "5",
    ];
    let more = [
        "--members",
        list.to_str().unwrap(),
        "--out",
        &path("bera"),
        "--validator",
        &mock_node.address(),
    ];
    run_ok(cluster.home(1), &[&split[..], &more, &passphrase].concat(), "");

    for id in cluster.ids() {
        let file = path(&format!("bera/cosigner-{id}.share"));
        run_ok(cluster.home(id), &[&["share", "import", &file][..], &passphrase].concat(), "");
    }

    signs(&mut mock_node, 6);
    let settings = fs::read_to_string(cluster.home(2).join("cosigner.toml")).unwrap();
    assert!(settings.contains("\nraw_bytes = \"sign_bytes\""), "{settings}");
}
