//! One key for several chains, such as a provider and its consumers.

use super::rename::{
    begin, conflicting, remove_on_all, rename, settings, wait_key_state, wait_proven,
};
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::disk::{copy, snapshot};
use support::mock_node::MockNode;
use support::refusal::assert_refused;
use support::script::{
    Report, at_once, changes_all, changes_none, script, script_typing, write_private,
};
use support::votes::{signs, started, while_voting};

const CONSUMER: &str = "consumer-1";
/// A second consumer, whose node is not set up yet.
const PLANNED: &str = "planned-1";
const RENAMED: &str = "provider-2";

/// Splits the cluster's own key for both consumers. Returns the first one's node, and the import
/// command.
fn split_for_consumers(cluster: &Cluster) -> (MockNode, String) {
    let mut node = MockNode::listen_for(CONSUMER);
    node.verify_with(cluster.public_key());
    let table = |chain| {
        format!(
            "[[chain]]\nid = '{chain}'\nkey_file = 'priv_validator_key.json'\nnever_signed = true\n"
        )
    };
    let tables =
        format!("{}{}validators = ['{}']\n", table(PLANNED), table(CONSUMER), node.address());

    let keys = write_private(cluster.directory(), "keys.toml", &tables);
    let passphrase = write_private(cluster.directory(), "passphrase", "eight or more letters");
    let (home, out) = (cluster.home(1).display(), cluster.directory().display());
    let split = format!(
        "split-key --keys {keys} --threshold 2 --members {home}/cluster.toml --out {out}/consumers \
         --passphrase-file {passphrase}"
    );
    assert_warns(&script(cluster.home(1), &split), &format!("{CHAIN}, {PLANNED} and {CONSUMER}"));
    (
        node,
        format!("share import {out}/consumers/cosigner-{{}}.share --passphrase-file {passphrase}"),
    )
}

#[track_caller]
fn assert_warns(report: &Report, chains: &str) {
    let warning = format!("chains {chains} have the same key");
    assert!(report.code == 0 && report.stderr.contains(&warning), "{report:#?}");
}

#[test]
fn chains_with_one_key_have_their_own_watermarks_shares_and_nodes() {
    let (mut cluster, mut provider) = started(ClusterSpec::new(2, 3));
    let (mut consumer, import) = split_for_consumers(&cluster);
    while_voting(&mut provider, || changes_all(&cluster, &import));

    // The provider is further ahead, and a repeated import must not reset the consumer.
    signs(&mut provider, 5000);
    signs(&mut consumer, 7);
    changes_none(&cluster, &import);
    assert_refused(&cluster, &mut consumer, &conflicting(7));

    // The provider's node passes to its new ID, although an earlier chain with its key has no node.
    changes_all(&cluster, &rename(CHAIN, RENAMED));
    remove_on_all(&cluster, CHAIN);
    changes_all(&cluster, &begin(RENAMED, 0));
    provider.restart_as(RENAMED);
    signs(&mut provider, 1);

    let reshare = script(cluster.home(1), &format!("reshare --chain-id {CONSUMER}"));
    assert_warns(&reshare, &format!("{CHAIN}, {PLANNED}, {RENAMED} and {CONSUMER}"));
    let reshare = script(cluster.home(1), "reshare");
    assert!(reshare.code == 0 && !reshare.stderr.contains("same key"), "{reshare:#?}");

    for id in cluster.ids() {
        cluster.terminate(id);
        let dropped = script_typing(cluster.home(id), &format!("member drop-key {CHAIN}"), CHAIN);
        assert_warns(&dropped, &format!("{CONSUMER}, {PLANNED}, {RENAMED} and {CHAIN}"));
        cluster.start(id);
        wait_proven(&cluster, id);
        cluster.wait_peers_connected();
    }
    assert_warns(&script(cluster.home(1), "reshare"), &format!("{CHAIN} and {RENAMED}"));
    signs(&mut consumer, 8);

    let out = cluster.directory().display();
    let export = format!("chain export --chain-id {CONSUMER} --out {out}/state-{{}}.json");
    for exported in at_once(&cluster, &export) {
        assert_warns(&exported, &format!("{CHAIN}, {PLANNED}, {RENAMED} and {CONSUMER}"));
    }
    signs(&mut provider, 2);
}

/// A whole key has no shares that would tell an imported chain from a renamed one.
#[test]
fn restored_cosigner_catches_up_on_a_rename_but_not_on_an_import_of_the_same_key() {
    let (mut cluster, _provider) = started(ClusterSpec::file(3));
    let image = snapshot(&mut cluster, 3, "", "before-import");
    let key = cluster.directory().join("priv_validator_key.json");
    let homes = cluster.home(1).with_file_name("cosigner-{}");
    let join = format!(
        "init --join {} --chain-id {CONSUMER} --backend file --path {} --never-signed",
        homes.display(),
        key.display()
    );
    changes_all(&cluster, &join);
    changes_all(&cluster, &rename(CHAIN, RENAMED));

    cluster.kill(3);
    copy(&image, cluster.home(3));
    cluster.reboot(3);
    cluster.start(3);

    // Renames are followed in alphabetical order, so the consumer would have come first.
    wait_key_state(&cluster, RENAMED, Some("staged"));
    assert!(!settings(cluster.home(3)).contains(CONSUMER));
}
