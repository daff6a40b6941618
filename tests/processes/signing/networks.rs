//! Known networks: replays requests recorded from their forks of CometBFT, and checks how the
//! set-up commands treat them.
//!
//! Berachain signs votes without a timestamp (`vote_encoding`), and Celestia also asks for
//! signatures of arbitrary payloads (`raw_bytes`).

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::privval::proto::{self, message::Sum};
use cosigner::privval::{Fields, VoteEncoding};
use cosigner::types::{Algorithm, Signature, Timestamp, Verifier};
use prost::Message as _;
use serde_json::Value;
use support::ceremony::{Ceremony, and, cosigner, run, with};
use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec, edit};
use support::findings::wait_finding;
use support::holders::{admit, all_reshare, reload};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::secret;
use support::votes::signs;
use support::wait::{self, TIMEOUT};
use tempfile::TempDir;

const BERACHAIN: &str = "mainnet-beacon-80094";
const CELESTIA: &str = "celestia";

/// A file of `tests/fixtures/vectors`, with its throwaway key written to disk.
struct Recording {
    chain: &'static str,
    algorithm: Algorithm,
    data: Value,
    directory: TempDir,
}

impl Recording {
    fn berachain() -> Self {
        Self::new(
            BERACHAIN,
            Algorithm::Bls12381,
            include_str!("../../fixtures/vectors/berachain.json"),
        )
    }

    fn celestia() -> Self {
        Self::new(
            CELESTIA,
            Algorithm::Ed25519,
            include_str!("../../fixtures/vectors/celestia.json"),
        )
    }

    fn new(chain: &'static str, algorithm: Algorithm, json: &str) -> Self {
        let data: Value = serde_json::from_str(json).unwrap();
        let directory = tempfile::tempdir().unwrap();
        secret::write(directory.path().join("key.json"), data["priv_validator_key"].to_string());
        Self { chain, algorithm, data, directory }
    }

    /// Starts cosigners with the settings that set-up writes, and a node that all of them dial.
    fn start(&self, spec: ClusterSpec) -> (Cluster, MockNode) {
        let mut node = MockNode::listen_for(self.chain);
        let spec = spec
            .chain(self.chain)
            .algorithm(self.algorithm)
            .key_file(self.directory.path().join("key.json"))
            .shared_node(&node.address());
        let mut cluster = Cluster::new(spec);

        node.verify_with(cluster.public_key());
        if self.chain == BERACHAIN {
            node.use_vote_encoding(VoteEncoding::NoTimestamp);
        }
        cluster.start_all();
        (cluster, node)
    }

    /// The recorded requests for signatures, in signing order.
    fn exchanges(&self) -> impl Iterator<Item = &Value> {
        let all = self.data["exchanges"].as_array().unwrap();
        all.iter().filter(|exchange| exchange["name"] != "public key")
    }
}

fn hex_field(value: &Value, field: &str) -> Vec<u8> {
    hex::decode(value[field].as_str().unwrap()).unwrap()
}

fn message(exchange: &Value, field: &str) -> Sum {
    let bytes = hex_field(exchange, field);
    proto::Message::decode_length_delimited(bytes.as_slice()).unwrap().sum.unwrap()
}

/// Removes and returns the signatures of a reply: the message's, then the extension's.
fn take_signatures(reply: &mut Sum) -> (Vec<u8>, Vec<u8>) {
    use std::mem::take;
    match reply {
        Sum::SignedVoteResponse(response) => {
            let vote = response.vote.as_mut().unwrap();
            (take(&mut vote.signature), take(&mut vote.extension_signature))
        }
        Sum::SignedProposalResponse(response) => {
            (take(&mut response.proposal.as_mut().unwrap().signature), Vec::new())
        }
        Sum::SignBytesResponse(response) => (take(&mut response.signature), Vec::new()),
        other => panic!("not a signed reply: {other:?}"),
    }
}

fn replace_setting(cluster: &Cluster, id: usize, from: &str, to: &str) {
    edit(cluster, id, |text| {
        assert!(text.contains(from), "{text}");
        text.replace(from, to)
    });
}

#[test]
fn replies_with_deterministic_signatures_equal_the_recorded_ones() {
    let berachain = Recording::berachain();
    let celestia = Recording::celestia();
    for (recording, spec) in [
        (&berachain, ClusterSpec::new(2, 3)),
        (&berachain, ClusterSpec::file(3)),
        (&berachain, ClusterSpec::file(1)),
        (&celestia, ClusterSpec::file(3)),
        (&celestia, ClusterSpec::file(1)),
    ] {
        let (cluster, mut node) = recording.start(spec);
        for exchange in recording.exchanges() {
            // The second request is a repeat, as after a restart of the node.
            for _ in 0..2 {
                let reply = node.exchange(&message(exchange, "request"));
                assert_eq!(reply, message(exchange, "reply"), "{}", exchange["name"]);
            }
        }
        assert!(
            cluster.status(1)["chains"][0]["misfit"].is_null(),
            "no validator mismatch may be reported"
        );
    }
}

#[test]
fn frost_signatures_for_celestia_verify_over_the_recorded_sign_bytes() {
    let recording = Recording::celestia();
    let (cluster, mut node) = recording.start(ClusterSpec::new(2, 3));
    let verifier = Verifier::new(&cluster.public_key()).unwrap();
    let verifies = |bytes: &[u8], signature| {
        verifier.accepts(bytes, &Signature::new(Algorithm::Ed25519, signature))
    };

    for exchange in recording.exchanges() {
        let name = &exchange["name"];
        let mut reply = node.exchange(&message(exchange, "request"));
        let (signature, extension_signature) = take_signatures(&mut reply);
        assert!(verifies(&hex_field(exchange, "sign_bytes"), signature), "{name}");
        if exchange.get("extension_sign_bytes").is_some() {
            assert!(verifies(&hex_field(exchange, "extension_sign_bytes"), extension_signature));
        }

        let mut recorded = message(exchange, "reply");
        take_signatures(&mut recorded);
        assert_eq!(reply, recorded, "{name}");
    }
}

#[test]
fn berachain_state_files_are_imported_and_their_last_vote_is_repeated() {
    let recording = Recording::berachain();
    let path = recording.directory.path().join("state.json");
    for (name, state) in recording.data["priv_validator_state_after"].as_object().unwrap() {
        fs::write(&path, state.to_string()).unwrap();
        let spec = ClusterSpec::file(1).begin("--state-file", path.display());
        let (cluster, mut node) = recording.start(spec);
        let output = run_ok(cluster.home(1), &["state", "show", "--json"], "");
        assert!(output.contains(state["signbytes"].as_str().unwrap()), "{name}: {output}");

        let (_, fields) = VoteEncoding::parse_any(&hex_field(state, "signbytes")).unwrap();
        let is_vote = matches!(fields, Fields::Vote(_));
        let outcome = node.ask(&NodeRequest { fields, extension: None, non_rp: None }, TIMEOUT);
        let SignOutcome::Signed(signed) = outcome else { panic!("{name}: {outcome:?}") };
        assert_eq!(BASE64.encode(signed.signature), state["signature"], "{name}");
        if is_vote {
            assert_eq!(signed.timestamp.unwrap().seconds, Timestamp::GO_ZERO.seconds(), "{name}");
        }
    }
}

#[test]
fn a_berachain_export_has_the_sign_bytes_that_the_node_would_write() {
    let recording = Recording::berachain();
    let (mut cluster, mut node) = recording.start(ClusterSpec::new(2, 3));
    let exchange = recording.exchanges().find(|exchange| exchange["name"] == "precommit").unwrap();

    let leader = cluster.wait_leader();
    let applied = || cluster.status(leader)["raft_applied"].as_u64();
    let before = applied();
    node.exchange(&message(exchange, "request"));
    wait::until(TIMEOUT, || "the signature to be replicated".into(), || applied() > before);

    cluster.terminate(leader);
    let out = cluster.directory().join("exported.json");
    run_ok(cluster.home(leader), &["state", "export", "--out", out.to_str().unwrap()], "");
    let exported: Value = serde_json::from_slice(&fs::read(out).unwrap()).unwrap();
    assert_eq!(hex_field(&exported, "signbytes"), hex_field(exchange, "sign_bytes"));
    assert_eq!(exported["signature"], BASE64.encode(hex_field(exchange, "signature")));
}

#[test]
fn changing_the_vote_encoding_permits_no_second_block_and_a_wrong_one_is_reported() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let recording = Recording::berachain();
        let (mut cluster, mut node) = recording.start(spec);
        signs(&mut node, 5);

        for (height, from, to) in [(5, "no_timestamp", "standard"), (6, "standard", "no_timestamp")]
        {
            for id in cluster.ids() {
                replace_setting(&cluster, id, &format!("\"{from}\""), &format!("\"{to}\""));
                reload(&cluster, id);
            }
            let other_block =
                node.ask(&NodeRequest::new(Kind::Precommit, height, [2; 32]), TIMEOUT);
            let is_denied = matches!(&other_block, SignOutcome::Refused(text) if text.contains("conflicting data"));
            assert!(is_denied, "{other_block:?}");

            let next = node.ask(&NodeRequest::new(Kind::Precommit, height + 1, [1; 32]), TIMEOUT);
            if to == "standard" {
                assert!(matches!(next, SignOutcome::Invalid(_)), "{next:?}");
                let finding = wait_finding(&cluster, 1, "validator_mismatch");
                assert!(finding.contains("Set vote_encoding = \"no_timestamp\""), "{finding}");
            } else {
                assert!(matches!(next, SignOutcome::Signed(_)), "{next:?}");
                cluster.wait_all_ready();
            }
        }
    }
}

/// The chain ID is not a known one, so only the other cosigners can supply the setting.
#[test]
fn the_vote_encoding_survives_a_reshare_and_a_new_cosigner_inherits_it() {
    let mut node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3).chain_setting("vote_encoding", "no_timestamp");
    let mut cluster = Cluster::new(spec.shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    node.use_vote_encoding(VoteEncoding::NoTimestamp);
    cluster.start_all();
    signs(&mut node, 1);

    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    signs(&mut node, 2);
    let settings = || fs::read_to_string(cluster.home(new).join("cosigner.toml")).unwrap();
    wait::until(TIMEOUT, settings, || settings().contains("\nvote_encoding = \"no_timestamp\""));
}

#[test]
fn a_refused_compact_block_is_a_finding_until_the_setting_is_fixed() {
    let recording = Recording::celestia();
    let (cluster, mut node) = recording.start(ClusterSpec::file(1).raw_bytes(&[1], "off"));
    let block = recording.exchanges().find(|exchange| exchange["name"] == "compact block").unwrap();

    assert_ne!(node.exchange(&message(block, "request")), message(block, "reply"));
    signs(&mut node, 1);
    let finding = wait_finding(&cluster, 1, "raw_bytes_refused");
    assert!(finding.contains("set raw_bytes = \"celestia\""), "{finding}");

    replace_setting(&cluster, 1, "\"off\"", "\"celestia\"");
    reload(&cluster, 1);
    signs(&mut node, 2);
    assert_eq!(node.exchange(&message(block, "request")), message(block, "reply"));
    assert!(!cluster.status(1)["findings"].to_string().contains("raw_bytes_refused"));
}

#[test]
fn config_check_and_doctor_name_the_settings_that_a_home_lacks() {
    let ceremony = Ceremony::new();
    ceremony.split_with("--chain-id", BERACHAIN).assert_success();
    assert!(!ceremony.check(1).stderr.contains("vote_encoding"));

    ceremony.edit(1, "cosigner.toml", "\nvote_encoding", "\n# vote_encoding");
    let remedy = "set vote_encoding = \"no_timestamp\"";
    ceremony.check(1).assert_exit(0, &["warning: chain mainnet-beacon-80094", remedy]);
    let doctor = cosigner(&["doctor", "--home", ceremony.home(1).to_str().unwrap()]);
    assert!(doctor.stdout.contains(remedy), "{}", doctor.stdout);
}

#[test]
fn heimdall_and_greenfield_are_refused_before_anything_is_written() {
    for (chain, name) in [("heimdallv2-137", "Heimdall"), ("greenfield_1017-1", "Greenfield")] {
        let ceremony = Ceremony::new();
        let home = ceremony.path("home");
        let member_args = |args: &[&str]| {
            let args = args.iter().map(|&arg| arg.to_owned()).collect();
            and(args, &["--chain-id", chain, "--threshold", "2", "--home", &home])
        };
        for args in [
            with(ceremony.args(), "--chain-id", chain),
            with(ceremony.init_args(0), "--chain-id", chain),
            with(ceremony.init_args(3), "--chain-id", chain),
            member_args(&["keygen"]),
            member_args(&["share", "import", "--from", "horcrux", "shard.json", "--state-later"]),
        ] {
            run(&args).assert_exit(2, &[name, "not supported"]);
        }
        ceremony.assert_nothing_written();
    }
}

#[test]
fn the_limits_of_a_network_are_printed_at_set_up() {
    for (chain, limit) in [
        ("union-1", "BN254"),
        ("story-1", "fees"),
        ("bbn-1", "register before you migrate the key"),
        (BERACHAIN, "must stay on the node"),
    ] {
        Ceremony::new().split_with("--chain-id", chain).assert_exit(0, &[limit]);
    }

    // A real Union key file cannot be read, and the reason comes first.
    let ceremony = Ceremony::new();
    ceremony.write("key.json", "{}");
    ceremony.split_with("--chain-id", "union-1").assert_exit(2, &["BN254"]);
}

#[test]
fn set_up_does_not_advise_removing_a_key_file_that_the_node_needs() {
    let ceremony = Ceremony::new();
    for args in [ceremony.args(), ceremony.init_args(0)] {
        let report = run(&with(args, "--chain-id", "story-1")).assert_success();
        let report = report.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(report.contains("Leave the key file on the node"), "{report}");
        assert!(report.contains("storyvalcons1"), "{report}");
        assert!(report.contains("Also keep the copy on the node"), "{report}");
        assert!(!report.contains("move it out"), "{report}");
    }
}

#[test]
fn networks_page_lists_every_known_network() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/networks.md");
    let page = fs::read_to_string(page).unwrap();
    for network in cosigner_home::config::NETWORKS {
        let has_ids = |row: &&str| {
            let names = |id: &&str| row.contains(&format!("`{id}`"));
            row.starts_with('|') && network.chain_ids.iter().all(names)
        };
        let row = page.lines().find(has_ids).unwrap_or_else(|| panic!("no row for {network:?}"));
        let prefix = network.bech32_prefix.map_or("–".to_owned(), |prefix| format!("`{prefix}`"));
        assert!(row.contains(&format!("| {prefix} |")), "{row}");
        for required in network.required {
            assert!(row.contains(&required.setting.to_string()), "{row}");
        }
    }
}
