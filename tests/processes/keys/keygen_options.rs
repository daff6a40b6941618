//! The chain options of `keygen` reach every cosigner, or the command fails.

use std::fs;

use cosigner::frost::deal::deal;
use cosigner::types::Threshold;
use cosigner_home::Home;
use getrandom::SysRng;
use support::cli::{run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::mock_node::MockNode;
use support::script::{script, write_private};
use support::states::horcrux_shard;
use support::votes::signs;

fn keyless_cluster() -> Cluster {
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    for id in cluster.ids() {
        edit(&cluster, id, |text| text.replace("validator = []\n", ""));
        cluster.start(id);
    }
    cluster.wait_peers_connected();
    cluster
}

fn keygen(cluster: &Cluster, chain: &str, options: &[&str]) -> (i32, String) {
    let args = [&["keygen", "--chain-id", chain, "--threshold", "2"], options].concat();
    run(cluster.home(2), &args, "")
}

fn all_settings(cluster: &Cluster) -> [String; 3] {
    [1, 2, 3].map(|id| fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap())
}

#[test]
fn generated_key_signs_for_the_given_node_without_an_edit() {
    let mut cluster = keyless_cluster();
    let mut node = MockNode::listen();
    let address = node.address();
    let options = ["--validator", &address, "--bech32-prefix", "did:com:"];

    let (code, output) = keygen(&cluster, CHAIN, &options);
    assert!(code == 0 && output.contains("did:com:valcons1"), "{output}");
    assert!(!output.contains("add a [[validator]]") && !output.contains("WARNING"), "{output}");
    for id in cluster.ids() {
        let shown = run_ok(cluster.home(id), &["config", "show"], "");
        assert!(shown.contains(&address) && shown.contains("did:com:"), "{shown}");
    }
    cluster.wait_all_ready();
    let list = Home::new(cluster.home(1)).cluster().unwrap();
    node.verify_with(list.keys().values().next().unwrap().public_key.clone());
    signs(&mut node, 1);

    // Other options are refused rather than ignored.
    let before = all_settings(&cluster);
    for other in [
        ["--validator", "unix://other.sock"],
        ["--bech32-prefix", "osmo"],
        ["--rpc", "http://127.0.0.1:1"],
    ] {
        let (code, output) = keygen(&cluster, CHAIN, &other);
        assert!(code != 0 && output.contains("already has the chain with another"), "{output}");
    }

    // A node serves only one chain.
    let (code, output) = keygen(&cluster, "second-1", &options);
    assert!(code != 0 && output.contains("duplicate [[validator]]"), "{output}");

    cluster.kill(3);
    let line = format!("keygen --chain-id {CHAIN} --threshold 2 {}", options.join(" "));
    let report = script(cluster.home(2), &line);
    assert!(report.is(0, "done", Some(false)), "{report:?}");
    assert_eq!(all_settings(&cluster), before);
}

#[test]
fn options_of_a_failed_keygen_do_not_apply_to_a_later_key() {
    let cluster = keyless_cluster();
    let peer = run_ok(cluster.home(1), &["peer-id"], "");
    let node = format!("noise://{}@127.0.0.1:1", peer.lines().next().unwrap());
    fs::remove_file(cluster.home(3).join("identity.json")).unwrap();
    let fail_keygen = |chain| {
        let (code, output) = keygen(&cluster, chain, &["--validator", &node]);
        assert!(code != 0 && output.contains("cosigner 3 cannot use"), "{output}");
        assert!(output.contains("identity.json"), "{output}");
    };

    fail_keygen(CHAIN);
    assert!(Home::new(cluster.home(2)).cluster().unwrap().keys().is_empty());
    let (code, output) = keygen(&cluster, CHAIN, &[]);
    assert!(code == 0 && output.contains("add a [[validator]] table"), "{output}");
    cluster.wait_peers_connected();

    fail_keygen("staged-1");
    let dealt = deal(&[7; 32], Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();
    for id in cluster.ids() {
        let shard = horcrux_shard(&dealt, id);
        let shard = write_private(cluster.directory(), &format!("{id}.json"), &shard);
        let import = ["share", "import", "--from", "horcrux", &shard, "--chain-id", "staged-1"];
        run_ok(
            cluster.home(id),
            &[&import[..], &["--threshold", "2", "--state-later"]].concat(),
            "",
        );
    }

    for text in all_settings(&cluster) {
        assert!(text.contains("staged-1") && !text.contains(&node), "{text}");
    }
}
