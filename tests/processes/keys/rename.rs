//! `cosigner chain rename`: a key follows its chain to a new chain ID.
//!
//! The rename adds the key under the new ID as a staged key, with a watermark of its own. The
//! operator then removes the old ID, and activates the new one with `begin`. Height 0 declares that
//! the key has never signed under that ID.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use cosigner::types::{Algorithm, PublicKey};
use support::cli::run_ok;
use support::cluster::{CHAIN, Cluster, ClusterSpec, edit};
use support::disk::{copy, snapshot};
use support::findings::wait_finding;
use support::holders::{join, leave, reload, reshare};
use support::mock_node::{Kind, MockNode, NodeRequest};
use support::refusal::assert_refused;
use support::rpc::{Chain, serve};
use support::script::{
    assert_idempotent_on_all, at_once, changes_all, changes_none, script, script_typing,
    write_private,
};
use support::second_chain::{SECOND, add_chains};
use support::votes::{signs, started, while_voting};
use support::wait::{self, TIMEOUT};

const NEW: &str = "renamed-2";

pub(super) fn rename(from: &str, to: &str) -> String {
    format!("chain rename --chain-id {from} --to {to}")
}

fn remove(chain: &str) -> String {
    format!("chain remove --chain-id {chain}")
}

pub(super) fn begin(chain: &str, height: i64) -> String {
    format!("begin --chain-id {chain} --state-height {height}")
}

/// The state of a chain's key on a running cosigner, or `None` if it does not serve the chain.
fn key_state(cluster: &Cluster, id: usize, chain: &str) -> Option<String> {
    let status = cluster.try_status(id)?;
    let entry = status["chains"].as_array()?.iter().find(|entry| entry["id"] == chain)?;
    entry["key_state"].as_str().map(str::to_owned)
}

#[track_caller]
pub(super) fn wait_key_state(cluster: &Cluster, chain: &str, expected: Option<&str>) {
    for id in cluster.running() {
        let is_reached = || {
            cluster.try_status(id).is_some() && key_state(cluster, id, chain).as_deref() == expected
        };
        wait::until(TIMEOUT, || cluster.log(id), is_reached);
    }
}

/// Waits until a cosigner has finished state recovery, which `/status` reports as `fence`.
pub fn wait_proven(cluster: &Cluster, id: usize) {
    let is_recovered = || cluster.try_status(id).is_some_and(|status| status["fence"].is_null());
    wait::until(TIMEOUT, || cluster.log(id), is_recovered);
}

pub(super) fn remove_on_all(cluster: &Cluster, chain: &str) {
    changes_all(cluster, &remove(chain));
    wait_key_state(cluster, chain, None);
}

pub(super) fn conflicting(height: i64) -> NodeRequest {
    NodeRequest::new(Kind::Precommit, height, [2; 32])
}

pub(super) fn settings(home: &Path) -> String {
    fs::read_to_string(home.join("cosigner.toml")).unwrap()
}

/// The procedure of the manual, with every command on all cosigners at once.
fn follows_its_chain(cluster: &Cluster, mut node: MockNode, key: PublicKey, initial_height: i64) {
    while_voting(&mut node, || assert_idempotent_on_all(cluster, &rename(CHAIN, NEW)));
    wait_key_state(cluster, NEW, Some("staged"));
    remove_on_all(cluster, CHAIN);
    changes_all(cluster, &begin(NEW, 0));

    node.restart_as(NEW);
    // The backlog may still hold connections from before the cosigners restarted.
    assert_eq!(wait::some(TIMEOUT, || cluster.log(1), || node.ask_public_key(TIMEOUT)), key);
    signs(&mut node, initial_height);
    assert_refused(cluster, &mut node, &conflicting(initial_height));
    wait_key_state(cluster, NEW, Some("active"));
    changes_none(cluster, &rename(CHAIN, NEW));
}

#[test]
fn key_from_a_dkg_follows_its_chain_from_height_1() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::without_key(3));
    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.ids().into_iter().for_each(|id| wait_proven(&cluster, id));
    cluster.wait_peers_connected();
    run_ok(cluster.home(1), &["keygen", "--chain-id", CHAIN, "--threshold", "2"], "");
    cluster.add_validator(&node.address());
    changes_all(&cluster, "reload");
    let key = node.ask_public_key(TIMEOUT).unwrap();
    node.verify_with(key.clone());
    signs(&mut node, 1);

    follows_its_chain(&cluster, node, key, 1);
    assert!(run_ok(cluster.home(1), &["status"], "").contains("2-of-3"));
}

#[test]
fn bls_key_follows_its_chain_from_a_large_initial_height() {
    let (cluster, node) = started(ClusterSpec::new(2, 3).algorithm(Algorithm::Bls12381));
    follows_its_chain(&cluster, node, cluster.public_key(), 5_200_791);
}

#[test]
fn whole_key_of_a_cluster_follows_its_chain() {
    let (cluster, node) = started(ClusterSpec::file(3).algorithm(Algorithm::Secp256k1));
    follows_its_chain(&cluster, node, cluster.public_key(), 1);
}

#[test]
fn key_of_a_standalone_signer_follows_its_chain() {
    let (cluster, node) = started(ClusterSpec::file(1));
    follows_its_chain(&cluster, node, cluster.public_key(), 1);
}

#[test]
fn renamed_key_needs_approvals_and_signs_nothing_until_it_is_activated() {
    let (cluster, mut old) = started(ClusterSpec::new(2, 3).give_up_after("3s"));
    let proposed = script(cluster.home(1), &rename(CHAIN, NEW));
    assert!(proposed.is(0, "pending", Some(true)), "{proposed:?}");
    assert!(wait_finding(&cluster, 2, "action_pending").contains("`cosigner chain rename`"));
    assert!(cluster.ids().iter().all(|id| !settings(cluster.home(*id)).contains(NEW)));

    // A withdrawn approval does not count.
    run_ok(cluster.home(1), &["approve", "--withdraw"], "");
    assert!(script(cluster.home(2), &rename(CHAIN, NEW)).is(0, "pending", Some(true)));
    assert!(script(cluster.home(3), "approve --yes").message.contains("only with --chain-id"));
    let output = run_ok(cluster.home(3), &["approve"], "y");
    assert!(output.contains(&format!("begin --chain-id {NEW}")), "{output}");

    wait_key_state(&cluster, NEW, Some("staged"));
    assert!(settings(cluster.home(1)).matches("\ngive_up_after = \"3s\"").count() == 2);
    assert!(wait_finding(&cluster, 1, "key_staged").contains("--state-height 0"));
    signs(&mut old, 2);

    // With a node of its own, the new chain can start while the old one is still running.
    let mut new = MockNode::listen_for(NEW);
    new.verify_with(cluster.public_key());
    cluster.add_validator_for(NEW, &cluster.ids(), &new.address());
    changes_all(&cluster, "reload");
    changes_all(&cluster, &begin(NEW, 0));
    signs(&mut new, 1);
    signs(&mut old, 3);

    remove_on_all(&cluster, CHAIN);
    assert!(!settings(cluster.home(1)).contains(&format!("\naddress = \"{}", old.address())));
}

#[test]
fn renaming_back_keeps_each_ids_watermark() {
    for spec in [ClusterSpec::new(2, 3), ClusterSpec::file(1)] {
        let (cluster, mut node) = started(spec);
        signs(&mut node, 50);
        changes_all(&cluster, &rename(CHAIN, NEW));
        remove_on_all(&cluster, CHAIN);
        changes_all(&cluster, &begin(NEW, 0));
        node.restart_as(NEW);
        signs(&mut node, 1);

        changes_all(&cluster, &rename(NEW, CHAIN));
        wait_key_state(&cluster, CHAIN, Some("handed_over"));
        remove_on_all(&cluster, NEW);
        for height in [0, 49] {
            let refused = script(cluster.home(1), &begin(CHAIN, height));
            assert!(
                refused.code == 2 && refused.message.contains("later signature"),
                "{refused:?}"
            );
        }

        changes_all(&cluster, &begin(CHAIN, 50));
        node.restart_as(CHAIN);
        assert_refused(&cluster, &mut node, &conflicting(50));
        signs(&mut node, 51);
    }
}

#[test]
fn cosigner_that_was_offline_catches_up_by_itself() {
    let (mut cluster, mut node) = started(ClusterSpec::new(3, 5));
    cluster.terminate(5);
    for id in [1, 2] {
        assert!(script(cluster.home(id), &rename(CHAIN, NEW)).is(0, "pending", Some(true)));
    }
    let partial = script(cluster.home(3), &rename(CHAIN, NEW));
    assert!(partial.is(0, "done", Some(true)), "{partial:?}");
    assert!(partial.message.contains("cosigner 5 is offline"), "{partial:?}");
    changes_none(&cluster, &rename(CHAIN, NEW));
    wait_key_state(&cluster, NEW, Some("staged"));
    changes_all(&cluster, &begin(NEW, 0));
    for id in [1, 2] {
        assert!(script(cluster.home(id), &remove(CHAIN)).is(0, "pending", Some(true)));
    }
    let partial = script(cluster.home(3), &remove(CHAIN));
    assert!(partial.is(0, "done", Some(true)), "{partial:?}");
    assert!(partial.message.contains("cosigner 5 is offline"), "{partial:?}");
    wait_key_state(&cluster, CHAIN, None);
    changes_none(&cluster, &remove(CHAIN));

    cluster.start(5);
    wait_key_state(&cluster, NEW, Some("active"));
    wait_key_state(&cluster, CHAIN, None);
    assert!(settings(cluster.home(5)).contains(&format!("chain_id = \"{NEW}\"")));
    cluster.wait_all_ready();

    // Its share is now needed, and its member list allows a reshare.
    let output = run_ok(cluster.home(5), &["reshare", "--chain-id", NEW], "");
    assert!(output.contains("have the same key"), "{output}");
    [1, 2].into_iter().for_each(|id| cluster.terminate(id));
    node.restart_as(NEW);
    signs(&mut node, 1);
}

#[test]
fn rename_by_a_bare_threshold_succeeds_and_reloads_when_a_peer_returns() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    cluster.terminate(3);
    assert!(script(cluster.home(1), &rename(CHAIN, NEW)).is(0, "pending", Some(true)));
    let added = script(cluster.home(2), &rename(CHAIN, NEW));
    assert!(
        added.is(0, "done", Some(true)) && added.message.contains("reload --force"),
        "{added:?}"
    );
    changes_none(&cluster, &rename(CHAIN, NEW));
    signs(&mut node, 5);

    cluster.start(3);
    wait_key_state(&cluster, NEW, Some("staged"));
}

/// The new chain stands at height 1, as it does until enough validators have started.
#[test]
fn disk_from_before_the_rename_does_not_sign_the_first_height_again() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    let image = snapshot(&mut cluster, 2, "", "before-rename");
    changes_all(&cluster, &rename(CHAIN, NEW));
    remove_on_all(&cluster, CHAIN);
    cluster.terminate(3);
    changes_all(&cluster, &begin(NEW, 0));
    node.restart_as(NEW);
    signs(&mut node, 1);

    cluster.kill(2);
    copy(&image, cluster.home(2));
    cluster.reboot(2);
    cluster.start(2);
    cluster.wait_recovery_blocked_on(2, &[3]);
    let early = script(cluster.home(2), &rename(CHAIN, NEW));
    assert!(early.code == 1 && early.message.contains("state recovery"), "{early:?}");
    assert!(!settings(cluster.home(2)).contains(NEW));

    cluster.start(3);
    wait_key_state(&cluster, NEW, Some("active"));
    wait_key_state(&cluster, CHAIN, None);

    // Cosigners 2 and 3 would be enough, if they both took the key for unused.
    cluster.terminate(1);
    let replayed = script(cluster.home(2), &begin(NEW, 0));
    assert_ne!(replayed.changed, Some(true), "{replayed:?}");
    let status = cluster.status(2);
    let renamed = status["chains"].as_array().unwrap().iter().find(|chain| chain["id"] == NEW);
    assert_eq!(renamed.unwrap()["watermark"]["height"], 1);
}

/// A backup has no watermark for a removed chain ID, so the restored signer must not take that ID
/// for one that has never signed.
#[test]
fn restored_standalone_signer_cannot_return_to_an_old_id_from_height_0() {
    let (mut cluster, _node) = started(ClusterSpec::file(1));
    changes_all(&cluster, &rename(CHAIN, NEW));
    remove_on_all(&cluster, CHAIN);
    let passphrase = write_private(cluster.directory(), "passphrase", "a throwaway passphrase");
    let backup = format!("{}/backup --passphrase-file {passphrase}", cluster.directory().display());
    let report = script(cluster.home(1), &format!("backup --out {backup}"));
    assert_eq!(report.code, 0, "{report:?}");

    cluster.terminate(1);
    fs::remove_dir_all(cluster.home(1)).unwrap();
    cluster.reboot(1);
    let restore = format!("restore {backup} --state-height {NEW}=50");
    let report = script_typing(cluster.home(1), &restore, "restore");
    assert_eq!(report.code, 0, "{report:?}");
    cluster.start(1);
    wait_key_state(&cluster, NEW, Some("active"));

    changes_all(&cluster, &rename(NEW, CHAIN));
    let refused = script(cluster.home(1), &begin(CHAIN, 0));
    assert!(refused.code == 2 && refused.message.contains("for the first time"), "{refused:?}");
}

#[test]
fn stale_shares_are_not_copied() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let image = snapshot(&mut cluster, 3, "", "before-reshare");
    reshare(&cluster, 1, &[]).unwrap();
    cluster.kill(3);
    copy(&image, cluster.home(3));
    cluster.reboot(3);
    cluster.start(3);
    wait_finding(&cluster, 3, "former_share");

    for id in [3, 1] {
        let refused = script(cluster.home(id), &rename(CHAIN, NEW));
        assert!(refused.code == 1 && refused.message.contains("other shares"), "{refused:?}");
    }
    reshare(&cluster, 1, &[]).unwrap();
    changes_all(&cluster, &rename(CHAIN, NEW));
}

/// A crash before the last write leaves the key in the member list, but not in the settings.
#[test]
fn interrupted_rename_is_finished_by_repeating_it_after_a_membership_change() {
    let (mut cluster, node) = started(ClusterSpec::new(2, 3));
    join(&mut cluster, &node.address());
    leave(&mut cluster, &[1]);
    let before = settings(cluster.home(2));
    changes_all(&cluster, &rename(CHAIN, NEW));

    cluster.terminate(2);
    edit(&cluster, 2, |_| before);
    cluster.start(2);
    wait_proven(&cluster, 2);
    let repeated = script(cluster.home(3), &rename(CHAIN, NEW));
    assert!(repeated.is(0, "done", Some(true)), "{repeated:?}");
    wait_key_state(&cluster, NEW, Some("staged"));
}

#[test]
fn several_chains_are_renamed_while_the_others_sign() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    let names = ["a-1", "b-1", "c-1"];
    let _nodes = add_chains(&cluster, &names);
    cluster.start_all();
    signs(&mut node, 1);
    cluster.wait_all_ready();

    let [first, second, last] = names.map(|name| rename(name, &name.replace('1', "2")));
    while_voting(&mut node, || {
        // This approval must outlast the reloads of the other renames.
        assert!(script(cluster.home(1), &last).is(0, "pending", Some(true)));
        std::thread::scope(|scope| {
            scope.spawn(|| changes_all(&cluster, &first));
            changes_all(&cluster, &second);
        });
        let completed = script(cluster.home(2), &last);
        assert!(completed.is(0, "done", Some(true)), "{completed:?}");
    });
    let list = |id| fs::read_to_string(cluster.home(id).join("cluster.toml")).unwrap();
    assert!(list(1) == list(2) && list(1) == list(3));
}

#[test]
fn invalid_rename_is_refused_and_changes_nothing() {
    let mut node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&node.address()));
    node.verify_with(cluster.public_key());
    let _second = add_chains(&cluster, &[SECOND]);
    cluster.start_all();
    cluster.wait_all_ready();
    let files = |cluster: &Cluster| -> Vec<_> {
        let read = |id| fs::read(cluster.home(id).join("cluster.toml")).unwrap();
        cluster.ids().into_iter().map(read).collect()
    };
    let before = files(&cluster);

    let assert_refusal = |cluster: &Cluster, line: &str, code, expected: &str| {
        let report = script(cluster.home(1), line);
        assert!(report.code == code && report.message.contains(expected), "{line}: {report:?}");
    };
    assert_refusal(&cluster, &rename(CHAIN, CHAIN), 2, "must differ");
    assert_refusal(&cluster, &rename(CHAIN, SECOND), 2, "does not have the key");
    assert_refusal(&cluster, &rename("unknown-1", NEW), 2, "has no chain unknown-1");

    edit(&cluster, 3, |text| text.replace("level = \"", "level = \"warn,"));
    assert_refusal(&cluster, &rename(CHAIN, NEW), 1, "cosigner 3: cosigner.toml has changes");

    [2, 3].into_iter().for_each(|id| cluster.terminate(id));
    assert_refusal(&cluster, &rename(CHAIN, NEW), 1, "cosigner 2: is offline");
    assert!(files(&cluster) == before);
}

/// `--validator` requires exactly one chain, and a rename adds a second, so the next start would be
/// refused.
#[test]
fn rename_is_refused_while_a_flag_names_the_node() {
    let node = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let mut start = cluster.start_command(1, cluster.home(1));
    start.args(["--validator", &node.address()]);
    cluster.start_by(1, start);
    cluster.wait_ready(1);

    let report = script(cluster.home(1), &rename(CHAIN, NEW));
    assert!(report.code == 2 && report.message.contains("exactly one chain"), "{report:?}");
    assert!(!settings(cluster.home(1)).contains(NEW));
}

#[test]
fn height_0_is_refused_for_an_imported_key_and_after_a_vote_on_the_new_chain() {
    let mut imported = Cluster::new(ClusterSpec::file(1).state_later());
    imported.start(1);
    wait_key_state(&imported, CHAIN, Some("staged"));
    let report = script(imported.home(1), &begin(CHAIN, 0));
    assert!(report.code == 2 && report.message.contains("`cosigner chain rename`"), "{report:?}");

    let (cluster, _node) = started(ClusterSpec::file(1));
    changes_all(&cluster, &rename(CHAIN, NEW));
    let chain = Chain { id: Some(NEW), letters: "aaca".to_owned(), ..Chain::default() };
    let chain = Arc::new(Mutex::new(chain));
    let url = serve(&chain, hex::encode_upper(cluster.public_key().address()));
    let begin_with_rpc = || script(cluster.home(1), &format!("{} --rpc {url}", begin(NEW, 0)));

    let report = begin_with_rpc();
    assert!(report.code == 3 && report.message.contains("block 3 has a vote"), "{report:?}");
    // That signer may also have voted at height 5, which has no block yet.
    let report = script(cluster.home(1), &format!("{} --rpc {url}", begin(NEW, 4)));
    assert!(report.code == 3 && report.message.contains("has reached height"), "{report:?}");

    // The other validators may have started the chain without this one.
    chain.lock().unwrap().letters = "aaaa".to_owned();
    assert!(begin_with_rpc().is(0, "done", Some(true)));
}

#[test]
fn repeated_height_0_does_not_lift_a_removal_before_the_first_vote() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    changes_all(&cluster, &rename(CHAIN, NEW));
    changes_all(&cluster, &begin(NEW, 0));
    wait_key_state(&cluster, NEW, Some("active"));
    remove_on_all(&cluster, NEW);
    changes_all(&cluster, &rename(CHAIN, NEW));

    for repeated in at_once(&cluster, &begin(NEW, 0)) {
        assert!(repeated.code == 3 && repeated.message.contains("a repeat"), "{repeated:?}");
    }
    changes_all(&cluster, &begin(NEW, 1));
}

#[test]
fn old_id_that_an_operator_adds_again_is_not_removed_by_catching_up() {
    let (cluster, _node) = started(ClusterSpec::new(2, 3));
    changes_all(&cluster, &rename(CHAIN, NEW));
    let earlier = [1, 2, 3].map(|id| (id, settings(cluster.home(id))));
    remove_on_all(&cluster, CHAIN);

    for (id, text) in earlier {
        edit(&cluster, id, |_| text);
        reload(&cluster, id);
        if id == 1 {
            // The view that gives this finding also triggers the catch-up.
            wait_finding(&cluster, 1, "settings_differ");
        }
    }
    cluster.wait_peers_connected();
    changes_all(&cluster, &begin(CHAIN, 5));
    wait_key_state(&cluster, CHAIN, Some("active"));
}
