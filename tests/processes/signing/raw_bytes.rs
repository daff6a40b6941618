//! Signing raw bytes with real processes: in both request forms, with shares and with a whole key,
//! and concurrently with votes.
//!
//! A node may ask to have an arbitrary payload signed with the consensus key. CometBFT v1's form
//! (`sign_bytes`) is signed as it is, so anything that could be a vote must be refused. Celestia's
//! form gets a prefix first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use cosigner::privval::proto::{SignBytesRequest, SignBytesResponse, message::Sum};
use cosigner::privval::sign_bytes;
use cosigner::types::{ChainId, PublicKey};
use ed25519_dalek::{Signature, VerifyingKey};
use sha2::{Digest as _, Sha256};
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::double_sign_oracle::LOG_LEVEL;
use support::mock_node::{KINDS, Kind, MockNode, NodeRequest, SignOutcome};
use support::wait::{self, TIMEOUT};

/// A payload that must never appear in a log.
const SECRET: &[u8] = b"bytes of the application";

fn v1_request(bytes: &[u8]) -> SignBytesRequest {
    SignBytesRequest { value: bytes.to_vec(), ..SignBytesRequest::default() }
}

fn celestia_request(raw_bytes: &[u8], unique_id: &str) -> SignBytesRequest {
    SignBytesRequest {
        value: CHAIN.into(),
        raw_bytes: raw_bytes.to_vec(),
        unique_id: unique_id.into(),
    }
}

/// Builds Celestia's sign bytes: `"COMET::RAW_BYTES::SIGN"`, then the length-prefixed request.
fn celestia_bytes(raw_bytes: &[u8], unique_id: &str) -> Vec<u8> {
    let mut request = Vec::new();
    for (tag, field) in [(0x0a, CHAIN.as_bytes()), (0x12, raw_bytes), (0x1a, unique_id.as_bytes())]
    {
        request.extend([tag, u8::try_from(field.len()).unwrap()]);
        request.extend(field);
    }
    let length = [u8::try_from(request.len()).unwrap()];
    [b"COMET::RAW_BYTES::SIGN".as_slice(), &length, &request].concat()
}

fn ask(mock_node: &mut MockNode, request: SignBytesRequest) -> SignBytesResponse {
    match mock_node.exchange(&Sum::SignBytesRequest(request)) {
        Sum::SignBytesResponse(response) => response,
        other => panic!("{other:?}"),
    }
}

fn assert_signed(response: &SignBytesResponse, public_key: PublicKey, bytes: &[u8]) {
    assert!(response.error.is_none(), "{response:?}");
    let key = VerifyingKey::from_bytes(public_key.as_bytes().try_into().unwrap()).unwrap();
    let signature = Signature::from_slice(&response.signature).unwrap();
    key.verify_strict(bytes, &signature).unwrap();
}

fn refusal(response: &SignBytesResponse) -> &str {
    assert!(response.signature.is_empty(), "{response:?}");
    &response.error.as_ref().unwrap().description
}

fn assert_votes(mock_node: &mut MockNode, heights: std::ops::Range<i64>) {
    for height in heights {
        for kind in KINDS {
            let outcome = mock_node.ask(&NodeRequest::new(kind, height, [3; 32]), TIMEOUT);
            assert!(
                matches!(outcome, SignOutcome::Signed(_)),
                "height {height}, {kind:?}: {outcome:?}"
            );
        }
    }
}

/// Returns the sign bytes of a precommit for a different block than [`assert_votes`] signs.
fn conflicting_vote(height: i64) -> Vec<u8> {
    let fields = NodeRequest::new(Kind::Precommit, height, [4; 32]).fields;
    sign_bytes(&ChainId::new(CHAIN).unwrap(), &fields)
}

fn started(spec: ClusterSpec, mock_nodes: &mut [&mut MockNode]) -> Cluster {
    let mut cluster = Cluster::new(spec.give_up_after("never").log_level(LOG_LEVEL));
    mock_nodes.iter_mut().for_each(|mock_node| mock_node.verify_with(cluster.public_key()));
    cluster.start_all();
    cluster.wait_leader();
    cluster
}

/// One cosigner serves votes while another receives a continuous stream of raw bytes requests.
fn sign_concurrently_with_votes(spec: ClusterSpec) -> Cluster {
    let mut voter = MockNode::listen();
    let mut mock_node = MockNode::listen();
    let spec = spec.validator(1, voter.address()).validator(2, mock_node.address());
    let cluster = started(spec, &mut [&mut voter, &mut mock_node]);
    let public_key = cluster.public_key();
    assert_votes(&mut voter, 1..2);

    let done = Arc::new(AtomicBool::new(false));
    let request_thread = {
        let done = Arc::clone(&done);
        thread::spawn(move || {
            let mut signed = 0_u64;
            while signed < 20 || !done.load(Ordering::Relaxed) {
                let bytes = [SECRET, &signed.to_be_bytes()].concat();
                assert_signed(&ask(&mut mock_node, v1_request(&bytes)), public_key.clone(), &bytes);
                let vote = ask(&mut mock_node, v1_request(&conflicting_vote(1)));
                assert!(refusal(&vote).contains("canonical vote"), "{vote:?}");
                signed += 1;
            }
            assert_eq!(mock_node.accepted(), 1);
            signed
        })
    };

    assert_votes(&mut voter, 2..30);
    done.store(true, Ordering::Relaxed);
    let signed = request_thread.join().unwrap();

    let raw = &cluster.status(2)["chains"][0]["raw"];
    assert_eq!((raw["signed"].as_u64(), raw["refused"].as_u64()), (Some(signed), Some(signed)));
    assert_eq!(
        cluster.status(2)["chains"][0]["counts"]["signed"],
        0,
        "raw bytes must not count as votes"
    );
    cluster
}

fn assert_logged(cluster: &Cluster, member: usize, bytes: &[u8]) {
    let digest = hex::encode(Sha256::digest(bytes));
    let field = format!("\"sha256\":\"{}\"", digest.get(..8).unwrap());

    // A busy cosigner writes the line after its reply.
    wait::until(TIMEOUT, || cluster.log(member), || cluster.logs()[member - 1].contains(&field));
    let logs = cluster.logs();
    let line = logs[member - 1].lines().find(|line| line.contains(&field)).unwrap();
    for field in ["\"signed\"", "\"kind\":\"raw\"", &format!("\"length\":{}", bytes.len())] {
        assert!(line.contains(field), "no {field} in {line}");
    }

    let secret = std::str::from_utf8(SECRET).unwrap();
    for log in &logs {
        assert!(!log.contains(secret) && !log.contains(&hex::encode(SECRET)));
    }
}

fn stop(mut cluster: Cluster) {
    for id in cluster.running() {
        cluster.terminate(id);
    }
}

/// A 2-of-3 cluster signs CometBFT v1 raw bytes concurrently with votes, and each signer logs its
/// share.
#[test]
fn split_key_signs_v1_raw_bytes_concurrently_with_votes() {
    let cluster =
        sign_concurrently_with_votes(ClusterSpec::new(2, 3).raw_bytes(&[1, 2, 3], "sign_bytes"));
    let bytes = [SECRET, &0_u64.to_be_bytes()].concat();
    assert_logged(&cluster, 2, &bytes);
    let digest = hex::encode(Sha256::digest(&bytes));

    let logged_share = |log: &&String| {
        let mut lines = log.lines().filter(|line| line.contains("cosigner::gave"));
        lines.any(|line| line.contains("\"kind\":\"raw\"") && line.contains(&digest))
    };
    // The coordinator also asks the third cosigner if the first signing set is slow.
    let signers = cluster.logs().iter().filter(logged_share).count();
    assert!(signers >= 2, "each member that gave a share logs it, but only {signers} did");
    stop(cluster);
}

/// A cluster with a whole key signs CometBFT v1 raw bytes concurrently with votes.
#[test]
fn whole_key_cluster_signs_v1_raw_bytes_concurrently_with_votes() {
    let cluster =
        sign_concurrently_with_votes(ClusterSpec::file(3).raw_bytes(&[1, 2, 3], "sign_bytes"));
    assert_logged(&cluster, 2, &[SECRET, &0_u64.to_be_bytes()].concat());
    stop(cluster);
}

#[test]
fn celestia_raw_bytes_are_signed_although_one_cosigner_disables_them() {
    let mut mock_node = MockNode::listen();
    let spec =
        ClusterSpec::new(2, 3).raw_bytes(&[1, 2], "celestia").validator(1, mock_node.address());
    let cluster = started(spec, &mut [&mut mock_node]);

    for number in 0..6 {
        let id = format!("job {number}");
        let response = ask(&mut mock_node, celestia_request(SECRET, &id));
        assert_signed(&response, cluster.public_key(), &celestia_bytes(SECRET, &id));
    }
    assert_logged(&cluster, 1, &celestia_bytes(SECRET, "job 0"));

    let like_a_vote = b"\x04\x0a\x02ab";
    let response = ask(&mut mock_node, celestia_request(like_a_vote, "compactBlock"));
    let expected = celestia_bytes(like_a_vote, "compactBlock");
    assert_signed(&response, cluster.public_key(), &expected);

    assert_refuses_everything_else(&mut mock_node);
    assert_votes(&mut mock_node, 1..3);
    assert_eq!(mock_node.accepted(), 2, "only the refusal by `raw_bytes` may let go");
    stop(cluster);
}

fn assert_refuses_everything_else(mock_node: &mut MockNode) {
    let response = ask(mock_node, v1_request(SECRET));
    assert!(refusal(&response).contains("raw_bytes = \"celestia\""), "{response:?}");
    let response = ask(mock_node, celestia_request(SECRET, ""));
    assert_eq!(refusal(&response), "error signing bytes: uniqueID cannot be empty");
    let other =
        SignBytesRequest { value: b"another-chain".to_vec(), ..celestia_request(SECRET, "job") };
    assert!(refusal(&ask(mock_node, other)).contains("this signer is configured for chain"));
    let garbled = SignBytesRequest { unique_id: vec![0xff], ..celestia_request(SECRET, "job") };
    assert_eq!(
        refusal(&ask(mock_node, garbled)),
        "error signing bytes: the unique ID is not UTF-8"
    );
}

/// A standalone signer signs raw bytes in the configured form, for each of the two forms.
#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn standalone_signer_signs_both_forms_of_raw_bytes() {
    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::file(1).raw_bytes(&[1], "sign_bytes").validator(1, mock_node.address());
    let cluster = started(spec, &mut [&mut mock_node]);

    assert_signed(&ask(&mut mock_node, v1_request(SECRET)), cluster.public_key(), SECRET);
    assert_signed(&ask(&mut mock_node, v1_request(b"")), cluster.public_key(), b"");
    let long = vec![b'x'; 1024 * 1024];
    assert_signed(&ask(&mut mock_node, v1_request(&long)), cluster.public_key(), &long);
    assert!(
        refusal(&ask(&mut mock_node, v1_request(&conflicting_vote(9)))).contains("canonical vote")
    );
    assert!(
        refusal(&ask(&mut mock_node, celestia_request(SECRET, "job"))).contains("\"sign_bytes\"")
    );
    assert_votes(&mut mock_node, 1..3);
    assert_logged(&cluster, 1, SECRET);
    stop(cluster);

    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::file(1).raw_bytes(&[1], "celestia").validator(1, mock_node.address());
    let cluster = started(spec, &mut [&mut mock_node]);
    let response = ask(&mut mock_node, celestia_request(SECRET, "job"));
    assert_signed(&response, cluster.public_key(), &celestia_bytes(SECRET, "job"));
    stop(cluster);
}

#[test]
#[ignore = "needs a core to itself; step: heavy"]
fn cluster_signs_a_mebibyte_of_raw_bytes() {
    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3)
        .raw_bytes(&[1, 2, 3], "sign_bytes")
        .validator(3, mock_node.address());
    let cluster = started(spec, &mut [&mut mock_node]);
    let long = vec![b'x'; 1024 * 1024];
    assert_signed(&ask(&mut mock_node, v1_request(&long)), cluster.public_key(), &long);
    stop(cluster);
}

#[test]
fn raw_bytes_are_refused_by_default() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let mut mock_node = MockNode::listen();
        let cluster = started(spec.validator(1, mock_node.address()), &mut [&mut mock_node]);
        for request in [v1_request(SECRET), celestia_request(SECRET, "job")] {
            let response = ask(&mut mock_node, request);
            let expected = "error signing bytes: raw bytes are not signed, because they could encode a \
                            conflicting vote (raw_bytes = \"off\" for this chain)";
            assert_eq!(refusal(&response), expected);
        }

        assert_votes(&mut mock_node, 1..3);
        assert_eq!(mock_node.accepted() > 1, cluster.ids().len() > 1, "peers must get a turn");
        let refused = cluster.logs()[0].matches("request refused").count();
        assert_eq!(refused, 1, "the refusal must be logged only once");
        stop(cluster);
    }
}

#[test]
fn cosigner_that_disables_raw_bytes_leaves_the_node_to_its_peers() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).raw_bytes(&[2, 3], "sign_bytes").shared_node(&node.address());
    let mut cluster = Cluster::new(spec);
    cluster.start(1);
    wait::until(TIMEOUT, || cluster.log(1), || node.ask_public_key(TIMEOUT).is_some());
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_all_ready();

    assert_signed(&ask(&mut node, v1_request(SECRET)), cluster.public_key(), SECRET);
}
