//! The key of a chain that has ended does not block membership changes, and is not reactivated by
//! members that join.
//!
//! A chain that is removed from the settings is marked as handed over. Its key stays in the member
//! list (`cluster.toml`) until it is dropped.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::frost::deal::deal;
use cosigner::types::{ChainId, Threshold};
use cosigner_home::keystore::Keystore;
use getrandom::SysRng;
use support::cli::{run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, command, edit};
use support::holders::{admit, all_reshare, join, leave, reshare};
use support::mock_node::MockNode;
use support::states::horcrux_shard;
use support::votes::signs;
use support::wait::{self, TIMEOUT};
use support::{key, secret};

const ENDED: &str = "ended-1";

/// Starts a 2-of-3 cluster whose second chain was added with the command `add`, and then removed
/// from the settings.
fn cluster_with_ended_chain(add: &[&str]) -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&mock_node.address()));
    mock_node.verify_with(cluster.public_key());

    key::write_throwaway(&cluster.directory().join("ended.json"));
    let add_output = add_chain(&cluster, &cluster.ids(), add);
    assert!(add_output.status.success(), "{}", String::from_utf8_lossy(&add_output.stderr));

    for id in cluster.ids() {
        edit(&cluster, id, |text| {
            let mut all: toml::Table = text.parse().unwrap();
            all["chain"]
                .as_array_mut()
                .unwrap()
                .retain(|chain| chain["id"].as_str() != Some(ENDED));
            all.to_string()
        });
    }

    cluster.start_all();
    cluster.wait_all_ready();
    (cluster, mock_node)
}

fn add_chain(cluster: &Cluster, ids: &[usize], add: &[&str]) -> std::process::Output {
    let mut add_command = command();
    add_command.args(add).arg(cluster.directory().join("ended.json"));
    add_command.args(["--chain-id", ENDED, "--state-height", "9", "--join"]);
    add_command.args(ids.iter().map(|id| cluster.home(*id))).output().unwrap()
}

/// Asserts that the ended chain cannot be added to cosigners 1, 2 and 4 again.
fn assert_cannot_be_added_again(cluster: &mut Cluster, add: &[&str]) {
    let ids = [1, 2, 4];
    ids.iter().for_each(|id| cluster.terminate(*id));
    let output = String::from_utf8(add_chain(cluster, &ids, add).stderr).unwrap();
    assert!(output.contains("cannot be added again"), "{output}");
}

const ADD_WHOLE_KEY: [&str; 4] = ["init", "--backend", "file", "--path"];
const ADD_SPLIT_KEY: [&str; 4] = ["split-key", "--threshold", "2", "--key-file"];

fn reboot(cluster: &mut Cluster, id: usize) {
    cluster.terminate(id);
    cluster.reboot(id);
    cluster.start(id);
    cluster.wait_ready(id);
}

/// A command that could be meant for the removed chain requires `--chain-id`.
#[test]
fn commands_that_could_target_a_removed_chain_require_a_chain_id() {
    let (mut cluster, mut mock_node) = cluster_with_ended_chain(&ADD_SPLIT_KEY);
    signs(&mut mock_node, 5);
    cluster.terminate(1);

    let state = |args: &[&str]| run(cluster.home(1), &[&["state"], args].concat(), "");
    let assert_needs_chain_id = |args: &[&str]| {
        let (code, output) = state(args);
        assert!(
            code == 2 && output.contains("several chains found, so pass --chain-id"),
            "{output}"
        );
    };

    // The ended chain is at height 9.
    let export = ["export", "--disk-is-never-restored"];
    assert_needs_chain_id(&export);
    assert_eq!(state(&["raise", "--height", "20"]).0, 0);
    assert_eq!(state(&export).0, 0);

    // The configured chain is now handed over too.
    let file = cluster.directory().join("state.json");
    fs::write(&file, r#"{"height":"30","round":0,"step":3}"#).unwrap();
    assert_needs_chain_id(&["import", "--from", "cometbft", file.to_str().unwrap()]);
    assert_needs_chain_id(&["raise", "--height", "30"]);
    assert_eq!(state(&["raise", "--height", "30", "--chain-id", CHAIN]).0, 0);
}

/// The whole key of an ended chain is dropped from the member list when the members change, and
/// cannot be added again.
#[test]
fn membership_change_drops_the_whole_key_of_a_removed_chain() {
    let (mut cluster, mut mock_node) = cluster_with_ended_chain(&ADD_WHOLE_KEY);
    join(&mut cluster, &mock_node.address());
    leave(&mut cluster, &[3]);
    assert!(!fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap().contains(ENDED));

    // Cosigner 2 was not restarted, but must not name the removed member as a signer.
    reboot(&mut cluster, 1);
    signs(&mut mock_node, 1);
    assert_cannot_be_added_again(&mut cluster, &ADD_WHOLE_KEY);

    // The key also stays out once its watermark no longer records the chain's removal.
    for id in [1, 2, 4] {
        run(cluster.home(id), &["state", "raise", "--chain-id", ENDED, "--height", "9"], "");
    }
    assert!(!run_ok(cluster.home(1), &["state", "show"], "").contains("another signer"));
    let output = String::from_utf8(add_chain(&cluster, &[1, 2, 4], &ADD_WHOLE_KEY).stderr).unwrap();
    assert!(output.contains("cannot be added again"), "{output}");
}

#[test]
fn split_key_with_too_few_shares_is_skipped_and_can_be_dropped() {
    let (mut cluster, mut mock_node) = cluster_with_ended_chain(&ADD_SPLIT_KEY);
    for id in [2, 3] {
        cluster.terminate(id);
        let keys = Keystore::open(&cluster.home(id).join("keys")).unwrap();
        keys.forget_all(&ChainId::new(ENDED).unwrap()).unwrap();
        drop(keys);
        cluster.start(id);
        cluster.wait_ready(id);
    }

    let output = run_ok(cluster.home(1), &["reshare"], "");
    assert!(output.contains(&format!("`cosigner member drop-key {ENDED}`")), "{output}");
    assert!(join(&mut cluster, &mock_node.address()).1.contains("3-of-4"));

    for id in cluster.ids() {
        cluster.terminate(id);
        run_ok(cluster.home(id), &["member", "drop-key", ENDED], ENDED);
        cluster.start(id);
        cluster.wait_ready(id);
    }

    leave(&mut cluster, &[3]);
    reboot(&mut cluster, 1);
    signs(&mut mock_node, 1);
    assert_cannot_be_added_again(&mut cluster, &ADD_SPLIT_KEY);
}

/// A reshared key cannot be dropped and added again, which would restart its share generations.
#[test]
fn reshared_key_cannot_be_dropped_and_added_again() {
    let (mut cluster, _mock_node) = cluster_with_ended_chain(&ADD_SPLIT_KEY);
    reshare(&cluster, 1, &["--chain-id", ENDED]).unwrap();

    for id in cluster.ids() {
        cluster.terminate(id);
        run_ok(cluster.home(id), &["member", "drop-key", ENDED], ENDED);
    }
    let output = String::from_utf8(add_chain(&cluster, &[1, 2, 3], &ADD_SPLIT_KEY).stderr).unwrap();
    assert!(output.contains("(share generation 2). The key cannot be added again"), "{output}");

    // Nor can it return as Horcrux shards, which cosigners import while they are running.
    let file: serde_json::Value =
        serde_json::from_slice(&fs::read(cluster.directory().join("ended.json")).unwrap()).unwrap();
    let secret = BASE64.decode(file["priv_key"]["value"].as_str().unwrap()).unwrap();
    let dealt =
        deal(secret.first_chunk().unwrap(), Threshold::new(2, 3).unwrap(), &mut SysRng).unwrap();

    cluster.start_all();
    cluster.wait_all_ready();
    let import = |id: usize| {
        let shard = cluster.directory().join(format!("{id}_shard.json"));
        secret::write(&shard, horcrux_shard(&dealt, id));
        let mut import = command();
        import.args([
            "share",
            "import",
            "--from",
            "horcrux",
            "--chain-id",
            ENDED,
            "--threshold",
            "2",
            "--state-height",
            "20",
        ]);

        String::from_utf8(
            import.arg(shard).arg("--home").arg(cluster.home(id)).output().unwrap().stderr,
        )
        .unwrap()
    };

    let [.., output] = [1, 2, 3].map(import);
    assert!(output.contains("cannot be added again"), "{output}");
}

/// A chain that all cosigners have removed stays handed over on a machine that gets its first
/// share.
#[test]
fn removed_chain_stays_handed_over_on_a_cosigner_given_its_first_share() {
    let (mut cluster, _mock_node) = cluster_with_ended_chain(&ADD_SPLIT_KEY);
    let is_handed_over = |cluster: &Cluster, id| {
        let shown = run_ok(cluster.home(id), &["state", "show"], "");
        let mut sections = shown.split("chain ").filter(|section| section.starts_with(ENDED));
        let settings = fs::read_to_string(cluster.home(id).join("cosigner.toml")).unwrap();
        sections.next().unwrap().contains("handed over") && !settings.contains(ENDED)
    };

    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    assert!(is_handed_over(&cluster, new));

    // Cosigner 3 loses its shares, like a replaced machine, and gets new ones.
    cluster.terminate(3);
    let keys = Keystore::open(&cluster.home(3).join("keys")).unwrap();
    keys.forget_all(&ChainId::new(ENDED).unwrap()).unwrap();
    drop(keys);
    cluster.start(3);

    let try_reshare = || reshare(&cluster, 1, &["--chain-id", ENDED]);
    wait::until(TIMEOUT, || format!("{:?}", try_reshare()), || try_reshare().is_ok());
    assert!(is_handed_over(&cluster, 3));
}

/// `state raise` reports that it has reactivated a chain that was removed from the settings.
#[test]
fn state_raise_reports_reactivating_a_removed_chain() {
    let (mut cluster, _mock_node) = cluster_with_ended_chain(&ADD_SPLIT_KEY);
    cluster.terminate(1);
    let raise = ["state", "raise", "--chain-id", ENDED, "--height", "20"];
    let output = run_ok(cluster.home(1), &raise, "");
    assert!(output.contains("handed over, staged or suspended, and is now active"), "{output}");
}
