//! Adding a key to running cosigners, while they sign every vote of their first chain.

use std::fs;
use std::path::Path;

use cosigner::types::{ChainId, Threshold};
use cosigner::watermark::peek;
use cosigner_home::config::{parse_cluster, render_cluster};
use support::cli::{run, run_ok};
use support::cluster::{Cluster, ClusterSpec};
use support::findings::wait_finding;
use support::holders::{leave, reload};
use support::mock_node::MockNode;
use support::script::assert_idempotent;
use support::second_chain::{SECOND, SecondChain};
use support::service::file_key;
use support::staged::{has_staged_key, wait_recovered};
use support::states::Precommit;
use support::votes::{signs, started, while_voting};
use support::wait::{self, TIMEOUT};
use support::{key, ports};

#[test]
fn split_key_is_added_to_a_running_cluster_by_share_import() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    fs::write(
        second.path("state.json"),
        Precommit::from_seed(second.seed, SECOND, 500, 1).cometbft(),
    )
    .unwrap();
    second.split(&cluster, &["--state-file", &second.path("state.json")]);

    while_voting(&mut mock_node, || {
        let output = second.import_all(&cluster);
        assert!(
            output.contains("cosigner 3 has not imported the key yet")
                && output.contains("2-of-3, generation 1"),
            "{output}"
        );
        second.refuses(500);
        signs(&mut second.mock_node, 501);
    });

    // No process has exited, and all have loaded the settings from the share files.
    cluster.assert_running();
    assert!(
        cluster.ids().into_iter().all(|id| cluster.status(id).to_string().contains("osmovalcons"))
    );
    assert_eq!(second.import(&cluster, 2).0, 0, "a repeated import must succeed");
    signs(&mut second.mock_node, 502);
}

#[test]
fn staged_key_does_not_affect_other_chains() {
    let (cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later"]);

    while_voting(&mut mock_node, || {
        assert!(second.import_all(&cluster).contains("`cosigner begin` activates it"));
        cluster.ids().into_iter().for_each(|id| wait_recovered(&cluster, id));
        assert!(cluster.ids().into_iter().all(|id| has_staged_key(cluster.home(id))));
        wait_finding(&cluster, 1, "key_staged");
        assert!(!cluster.status(1).to_string().contains("validator_away"));

        assert_eq!(
            run(cluster.home(3), &["begin", "--state-height", "800000"], "").0,
            2,
            "with two chains, `begin` must require --chain-id"
        );
        run_ok(cluster.home(3), &["begin", "--chain-id", SECOND, "--state-height", "800000"], "");
        run_ok(cluster.home(1), &["approve"], "y");
        second.refuses(800_000);
        signs(&mut second.mock_node, 800_001);
    });
}

/// Importing old share files does not bring back a chain that was removed.
#[test]
fn old_share_files_cannot_restore_a_removed_chain() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    let settings = |id| cluster.home(id).join("cosigner.toml");
    let before = [1, 2, 3].map(|id| fs::read(settings(id)).unwrap());
    second.split(&cluster, &["--state-height", "5"]);
    second.import_all(&cluster);
    signs(&mut second.mock_node, 6);

    for (id, before) in (1..).zip(before) {
        fs::write(settings(id), before).unwrap();
        reload(&cluster, id);
    }

    let (code, output) = second.import(&cluster, 1);
    assert!(code == 3 && output.contains("another signer may have used it"), "{output}");

    cluster.terminate(1);
    run_ok(cluster.home(1), &["member", "drop-key", SECOND], SECOND);
    cluster.start(1);
    cluster.wait_ready(1);
    let (code, output) = second.import(&cluster, 1);
    assert!(code == 3 && output.contains("Create the file again"), "{output}");

    // Without the watermarks, only the old shares show that the key has signed.
    let key = key::public_of(&second.directory.join("second.json")).id();
    let watermark = cosigner::watermark::file_name(&ChainId::new(SECOND).unwrap(), &key);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    for id in [2, 3] {
        assert_idempotent(cluster.home(id), &format!("member drop-key {SECOND}"), SECOND);
    }
    for id in cluster.ids() {
        fs::remove_file(cluster.home(id).join("state/watermarks").join(&watermark)).unwrap();
        cluster.reboot(id);
        cluster.start(id);
    }
    cluster.wait_all_ready();
    cluster.wait_peers_connected();
    let [.., (code, output)] = [1, 2, 3].map(|id| second.import(&cluster, id));
    assert!(code == 1 && output.contains("has lost its watermark"), "{output}");
}

/// If one cosigner has imported its share while stopped, the others must do the same.
#[test]
fn offline_share_import_must_be_repeated_offline_on_the_other_cosigners() {
    let (mut cluster, _mock_node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--never-signed"]);
    cluster.terminate(1);

    assert!(second.import(&cluster, 1).1.contains("stop each in turn and import its share"));
    cluster.start(1);
    cluster.wait_peers_connected();

    let (code, output) = second.import(&cluster, 2);
    assert!(code == 1 && output.contains("while stopped, do the same"), "{output}");
}

#[test]
fn whole_key_is_added_only_when_all_cosigners_have_the_same_key() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    key::write_throwaway(&second.directory.join("other.json"));

    while_voting(&mut mock_node, || {
        assert!(
            second
                .init_whole_key(&cluster, 1, "second.json", "70")
                .1
                .contains("Run the same command on the other cosigners")
        );
        second.init_whole_key(&cluster, 2, "second.json", "90");

        let (code, output) = second.init_whole_key(&cluster, 3, "other.json", "70");
        assert!(code == 1 && output.contains("belong to different keys"), "{output}");
        assert!(
            !fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap().contains(SECOND)
        );

        let (code, output) = second.init_whole_key(&cluster, 3, "second.json", "70");
        assert_eq!(code, 0, "{output}");
        second.refuses(90);
        signs(&mut second.mock_node, 91);
    });
    cluster.assert_running();
}

#[test]
fn share_import_refuses_a_key_that_the_grpc_service_offers() {
    let first = MockNode::listen();
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).shared_node(&first.address()));
    let second = SecondChain::new(&cluster);
    let key = file_key("oracle", &second.path("second.json"), "ed25519");
    let port = ports::free();
    let settings = cluster.home(3).join("cosigner.toml");
    let service = format!("\n[service]\nlisten = \"127.0.0.1:{port}\"\n{key}");
    fs::write(&settings, fs::read_to_string(&settings).unwrap() + &service).unwrap();

    cluster.ids().into_iter().for_each(|id| cluster.start(id));
    cluster.wait_peers_connected();
    second.split(&cluster, &["--never-signed"]);
    let (code, output) = second.import(&cluster, 3);
    assert!(code == 2 && output.contains("this key is service key \"oracle\""), "{output}");
}

/// `share import --state-height` cannot activate a staged key on a single cosigner.
#[test]
fn share_import_state_height_cannot_activate_a_staged_key() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-later"]);

    let file = second.path("second/cosigner-3.share");
    let passphrase = second.path("passphrase");
    let (code, output) = run(
        cluster.home(3),
        &["share", "import", &file, "--passphrase-file", &passphrase, "--state-height", "15"],
        "",
    );
    assert!(code == 2 && output.contains("leave out --state-height"), "{output}");
}

#[test]
fn cosigner_that_lost_one_of_two_shares_signs_with_the_other() {
    let (mut cluster, mut mock_node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    second.split(&cluster, &["--never-signed"]);
    second.import_all(&cluster);

    // Simulate a removal that has reshared only one of the two keys so far.
    cluster.terminate(3);
    let path = cluster.home(3).join("cluster.toml");
    let list = parse_cluster(&fs::read_to_string(&path).unwrap(), &path).unwrap();
    let mut key = list.keys()[&ChainId::new(SECOND).unwrap()].clone();
    key.verifying_shares.pop_last();
    (key.threshold, key.generation) = (Threshold::new(2, 2).ok(), 2);
    fs::write(&path, render_cluster(&list.with_key(key).unwrap())).unwrap();

    cluster.start(3);
    cluster.wait_ready(3);
    cluster.kill(1);
    signs(&mut mock_node, 2);
}

/// When a dropped whole key returns as a split key, the minimum generation rises, which retires the
/// whole key.
#[test]
fn dropped_whole_key_is_retired_when_it_returns_as_a_split_key() {
    [false, true].into_iter().for_each(assert_returns_as_split_key);
}

#[test]
fn whole_key_dropped_while_staged_stays_dropped() {
    with_dropped_whole_key(&["--state-later"]);
}

/// Adds a whole key with the flags in `state`, drops it, and removes a member. Asserts that the
/// smaller cluster refuses the key.
fn with_dropped_whole_key(state: &[&str]) -> (Cluster, MockNode, SecondChain) {
    let (mut cluster, mock_node) = started(ClusterSpec::new(2, 3));
    let second = SecondChain::new(&cluster);
    let settings = [1, 2, 3].map(|id| cluster.home(id).join("cosigner.toml"));
    let before = settings.each_ref().map(|file| fs::read(file).unwrap());
    (1..=3).for_each(|id| drop(second.init_whole_key_with(&cluster, id, "second.json", state)));

    for (id, (file, before)) in (1..).zip(settings.iter().zip(before)) {
        fs::write(file, before).unwrap();
        reload(&cluster, id);
        cluster.terminate(id);
        run_ok(cluster.home(id), &["member", "drop-key", SECOND], SECOND);
        cluster.start(id);
        wait::until(
            TIMEOUT,
            || cluster.log(id),
            || {
                cluster
                    .get(id, "/status")
                    .is_some_and(|response| !response.body.contains("state_fenced"))
            },
        );
    }

    cluster.wait_all_ready();
    leave(&mut cluster, &[3]);

    let state_flags: &[&str] =
        if state == ["--state-later"] { state } else { &["--state-height", "50"] };
    second.init_whole_key_with(&cluster, 1, "second.json", state_flags);
    let (code, output) = second.init_whole_key_with(&cluster, 2, "second.json", state_flags);
    assert!(code == 1 && output.contains("was dropped from the member list"), "{output}");
    (cluster, mock_node, second)
}

/// Imports shares of a dropped whole key into cosigners that are stopped or running, and asserts
/// that the minimum generation rises from 0 to 1.
fn assert_returns_as_split_key(is_stopped: bool) {
    let (mut cluster, _mock_node, second) = with_dropped_whole_key(&["--state-height", "5"]);
    second.split(&cluster, &["--state-height", "50"]);
    let chain = ChainId::new(SECOND).unwrap();
    let key = key::public_of(&second.directory.join("second.json")).id();
    let min_generation = |home: &Path| {
        peek(&home.join("state/watermarks"), &chain, &key).unwrap().record.min_generation()
    };
    assert_eq!(min_generation(cluster.home(1)), 0);

    for id in [1, 2] {
        if is_stopped {
            cluster.terminate(id);
        }
        let (code, output) = second.import(&cluster, id);
        // Until its own import, cosigner 2 remembers the whole key that it was given.
        assert!(
            code == 0 || (id == 1 && output.contains("Import the correct shard on that cosigner")),
            "{output}"
        );
    }
    assert_eq!([1, 2].map(|id| min_generation(cluster.home(id))), [1, 1]);
}
