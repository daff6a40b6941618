//! `state recover-cluster` and `begin --recovery`, with real disks, certificates and Raft.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use support::cli::{output_of, run, run_ok};
use support::cluster::{CHAIN, Cluster, ClusterSpec, command};
use support::disk;
use support::findings::wait_finding;
use support::mock_node::MockNode;
use support::rig::Rig;
use support::script::{at_once, at_once_on, changes_all, changes_none, script, script_typing};
use support::second_chain::{SECOND, SecondChain, add_chains};
use support::staged::wait_recovered;
use support::votes::{signs, started};
use support::wait::{self, TIMEOUT};

use super::backups::{assert_refuses, backup, lose_machine, restore};
use crate::membership::changes::{JoinProcess, wait_change_complete, wait_nodes_added};

pub(super) const ALL: [usize; 3] = [1, 2, 3];

/// Runs the command on these cosigners at once. Returns each exit code with the output.
pub(super) fn try_recover(cluster: &Cluster, ids: &[usize], flags: &str) -> Vec<(i32, String)> {
    let start = |id: &usize| {
        let mut command = command();
        command.args(["state", "recover-cluster", "--home"]).arg(cluster.home(*id));
        command
            .args(flags.split_whitespace())
            .env("RUNTIME_DIRECTORY", cluster.boot_record_dir(*id));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A command that is refused early reads nothing.
        let _ = writeln!(child.stdin.take().unwrap(), "recover");
        child
    };
    let outputs =
        Vec::from_iter(ids.iter().map(start)).into_iter().map(|it| it.wait_with_output().unwrap());
    outputs
        .map(|it| {
            (it.status.code().unwrap(), String::from_utf8([it.stderr, it.stdout].concat()).unwrap())
        })
        .collect()
}

/// The ID that all commands have printed.
#[track_caller]
pub(super) fn recovery_id(results: &[(i32, String)]) -> u64 {
    let id_in = |text: &str| text.split_once("Recovery ID: ")?.1.lines().next()?.parse().ok();
    let id = id_in(&results[0].1);
    assert!(results.iter().all(|(code, text)| *code == 0 && id_in(text) == id), "{results:#?}");
    id.unwrap()
}

/// Recovers and starts these cosigners, and returns the recovery ID.
#[track_caller]
pub(super) fn recover(cluster: &mut Cluster, ids: &[usize], flags: &str) -> u64 {
    let id = recovery_id(&try_recover(cluster, ids, &format!("--wait 60 {flags}")));
    ids.iter().for_each(|id| cluster.start(*id));
    cluster.wait_leader();
    id
}

#[track_caller]
pub(super) fn assert_refused(results: &[(i32, String)], exit_code: i32, reason: &str) {
    let is_refused = |(code, text): &(i32, String)| *code == exit_code && text.contains(reason);
    assert!(results.iter().all(is_refused), "{results:#?}");
}

pub(super) fn begin(chain: &str, id: u64, height: i64) -> String {
    format!("begin --chain-id {chain} --recovery {id} --state-height {height} --skip-chain-check")
}

pub(super) fn back_up(cluster: &Cluster, ids: &[usize]) {
    ids.iter().for_each(|id| drop(backup(cluster, *id, &format!("{id}.backup"))));
}

pub(super) fn lose_and_restore(cluster: &mut Cluster, ids: &[usize]) {
    ids.iter().for_each(|id| lose_machine(cluster, *id));
    for id in ids {
        assert_eq!(restore(cluster, *id, &format!("{id}.backup"), &[]).0, 0);
    }
}

/// Proposes the replacement of a destroyed cosigner, and starts its new machine.
fn replace(cluster: &mut Cluster, id: usize) {
    let new = JoinProcess::spawn(cluster, cluster.home(id));
    let propose = ["propose", "--replace", &format!("{id}={}", new.request), "--number", &new.code];
    cluster.running().into_iter().for_each(|id| drop(run_ok(cluster.home(id), &propose, "")));
    new.start(cluster, id);
}

pub(super) fn stop_all(cluster: &mut Cluster) {
    cluster.running().into_iter().for_each(|id| cluster.kill(id));
}

#[test]
fn two_lost_states_name_the_way_out_and_only_its_begin_activates_the_key() {
    let mut rig = Rig::new(ClusterSpec::new(2, 3)).started();
    let cluster = &mut rig.cluster;
    back_up(cluster, &[1, 2]);
    lose_and_restore(cluster, &[1, 2]);
    [1, 2].into_iter().for_each(|id| cluster.start(id));
    for command in ["status", "doctor"] {
        let output =
            || output_of(cluster, 1, &[command]).split_whitespace().collect::<Vec<_>>().join(" ");
        let way_out =
            "waiting cannot help: stop all cosigners, and run `cosigner state recover-cluster`";
        wait::until(TIMEOUT, output, || output().contains(way_out));
    }

    stop_all(cluster);
    let id = recover(cluster, &ALL, "");
    assert!(wait_finding(cluster, 1, "key_recovered").contains(&format!("--recovery {id}")));
    assert!(output_of(cluster, 1, &["approve", "--withdraw"]).contains("DO NOT START"));
    let export = format!(
        "chain export --chain-id {CHAIN} --out {}/{{}}.json",
        cluster.directory().display()
    );
    for old in [
        "resume",
        "begin --from-chain",
        "begin --state-height 50",
        &begin(CHAIN, id - 1, 50),
        &export,
    ] {
        let reports = at_once(cluster, old);
        assert!(reports.iter().all(|report| report.code == 3), "{old}: {reports:#?}");
    }
    rig.refuses(3);

    // The chain passes this height while the command is watching it.
    let passed =
        rig.run_with_blocks(1, &["begin", "--recovery", &id.to_string(), "--state-height", "6"]);
    assert_refused(&[passed], 3, "the key may have signed up to height");

    let line = format!("begin --recovery {id} --from-chain");
    let homes = ALL.map(|id| (id, rig.cluster.home(id)));
    let reports = rig.while_chain_grows(|| at_once_on(homes, &format!("{line} --wait 60")));
    assert!(reports.iter().all(|report| report.code == 0), "{reports:#?}");
    changes_none(&rig.cluster, &line);
    rig.refuses(10);
    rig.sign(rig.watermark() + 1);

    changes_all(&rig.cluster, &export);
    assert_eq!(script(rig.cluster.home(1), &begin(CHAIN, id, 900)).code, 3);
}

#[test]
fn previous_machines_are_refused_and_the_same_backups_work_again() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    back_up(&cluster, &ALL);
    signs(&mut node, 10);
    cluster.kill(3);
    lose_and_restore(&mut cluster, &[1, 2]);
    let first = recover(&mut cluster, &[1, 2], "--destroyed 3");
    // The operators run the command one after the other, so their heights differ.
    assert_eq!(script(cluster.home(1), &begin(CHAIN, first, 20_999_990)).state, "pending");
    assert!(wait_finding(&cluster, 1, "action_pending").contains("the same command"));
    let (code, text) = run(cluster.home(2), &["approve"], "y\n");
    assert!(code == 3 && text.contains(&format!("--recovery {first}")), "{text}");
    assert!(!text.contains("has approved"), "{text}");
    let mistyped = format!("{} --wait 2", begin(CHAIN, first, 210_000_000));
    assert_eq!(script(cluster.home(2), &mistyped).state, "pending");
    run(cluster.home(2), &["approve", "--withdraw"], "");
    assert_eq!([1, 2].map(|id| disk::watermark(cluster.home(id)).0), [1, 1]);

    let last = script(cluster.home(2), &format!("{} --wait 60", begin(CHAIN, first, 21_000_000)));
    assert!(last.is(0, "done", Some(true)), "{last:?}");
    assert_eq!(disk::watermark(cluster.home(1)).0, 21_000_000);
    signs(&mut node, 21_000_001);

    cluster.start(3);
    assert!(wait_finding(&cluster, 1, "link_refused").contains("previous certificate"));
    assert!(wait_finding(&cluster, 3, "link_refused").contains("cluster recovery"));
    lose_and_restore(&mut cluster, &[2, 3]);
    cluster.start(2);
    assert!(wait_finding(&cluster, 2, "link_refused").contains("cluster recovery"));

    stop_all(&mut cluster);
    let second = recover(&mut cluster, &ALL, "");
    assert_eq!(script(cluster.home(2), &begin(CHAIN, first, 21_000_005)).code, 3);
    assert_eq!(script(cluster.home(2), &begin(CHAIN, second, 21_000_000)).code, 2);
    changes_all(&cluster, &begin(CHAIN, second, 21_000_005));
    cluster.kill(1);
    assert_refuses(&mut node, 21_000_005);
    signs(&mut node, 21_000_006);
}

#[test]
fn recovery_is_refused_beside_a_running_or_missing_peer_or_newer_shares() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    back_up(&cluster, &[1, 2]);
    run_ok(cluster.home(1), &["reshare"], "");
    lose_and_restore(&mut cluster, &[1, 2]);

    assert_refused(
        &try_recover(&cluster, &[1, 2], "--destroyed 3 --wait 60"),
        3,
        "cosigner 3 is running",
    );
    cluster.kill(3);
    let unconfirmed = run(cluster.home(1), &["state", "recover-cluster", "--wait", "0"], "no\n");
    assert_refused(&[unconfirmed], 3, "any threshold of them is still a second signer");
    assert_refused(&try_recover(&cluster, &[1], "--destroyed 4"), 2, "no other cosigner");
    assert_refused(&try_recover(&cluster, &[1], "--wait 0"), 1, "did not take part");
    let alone = script_typing(cluster.home(1), "state recover-cluster", "recover");
    assert!(alone.code == 1 && alone.message.contains("with --wait in a script"), "{alone:?}");
    assert_refused(
        &try_recover(&cluster, &[1], "--destroyed 2 --destroyed 3"),
        3,
        "fewer matching shares",
    );
    assert_refused(&try_recover(&cluster, &ALL, "--wait 60"), 3, "cosigner 3 holds newer shares");
    assert!(ALL.iter().all(|id| !cluster.home(*id).join("certificate.key").exists()));

    let id = recover(&mut cluster, &[1, 2], "--destroyed 3");
    let unchecked = script(cluster.home(1), &format!("begin --recovery {id} --state-height 20"));
    assert!(unchecked.code == 2 && unchecked.message.contains("--rpc"), "{unchecked:?}");
    changes_all(&cluster, &begin(CHAIN, id, 20));
    signs(&mut node, 21);
}

#[test]
fn replacement_that_the_backups_do_not_know_is_left_out_and_its_pause_is_kept() {
    let (mut cluster, mut node) = started(ClusterSpec::new(2, 3));
    back_up(&cluster, &[1, 2]);
    lose_machine(&mut cluster, 3);
    replace(&mut cluster, 3);
    wait_change_complete(&cluster, &ALL);
    wait_nodes_added(&cluster, 3);
    changes_all(&cluster, &format!("chain pause --chain-id {CHAIN} --at-height 30"));
    lose_and_restore(&mut cluster, &[1, 2]);

    cluster.kill(3);
    let certificate = fs::read(cluster.home(3).join("certificate.key")).unwrap();
    let usable = "generation 1: cosigners 1 and 2 (usable)";
    assert_refused(&try_recover(&cluster, &ALL, "--wait 60"), 3, usable);
    let results = try_recover(&cluster, &ALL, "--drop-unmatched-shares --wait 60");
    for step in ["cosigner 3 was left out", "keeps its ceiling of 30", "Then replace cosigner 3"] {
        assert_refused(&results, 0, step);
    }
    assert!(fs::read(cluster.home(3).join("certificate.key")).unwrap() == certificate);

    let id = recovery_id(&results);
    [1, 2].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_leader();
    begin_on(&cluster, [1, 2], CHAIN, id);
    signs(&mut node, 21);
    assert_refuses(&mut node, 31);
}

#[test]
fn each_chain_keeps_the_stops_of_a_surviving_disk() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let mut nodes = add_chains(&cluster, &["active-1", "paused-1", "exported-1"]);
    cluster.start_all();
    back_up(&cluster, &[1]);
    nodes.iter_mut().for_each(|node| signs(node, 5));
    changes_all(&cluster, "chain pause --chain-id paused-1 --at-height 30");
    changes_all(
        &cluster,
        &format!(
            "chain export --chain-id exported-1 --out {}/{{}}.json",
            cluster.directory().display()
        ),
    );

    lose_and_restore(&mut cluster, &[1]);
    stop_all(&mut cluster);
    let id = recover(&mut cluster, &[1, 2], "--destroyed 3");
    changes_all(&cluster, &begin("active-1", id, 20));
    changes_all(&cluster, &begin("paused-1", id, 20));
    assert_eq!(script(cluster.home(1), &begin("exported-1", id, 20)).code, 3);

    signs(&mut nodes[0], 31);
    signs(&mut nodes[1], 30);
    assert_refuses(&mut nodes[1], 31);
    assert_refuses(&mut nodes[2], 31);
    changes_all(&cluster, &begin("exported-1", id + 1, 40));
    signs(&mut nodes[2], 41);
}

#[test]
fn repeated_rename_passes_the_stop_to_the_new_chain_id() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    back_up(&cluster, &ALL);
    let rename = format!("chain rename --chain-id {CHAIN} --to next-2");
    let from_genesis = "begin --chain-id next-2 --state-height 0";
    changes_all(&cluster, &rename);
    changes_all(&cluster, from_genesis);

    lose_and_restore(&mut cluster, &ALL);
    let id = recover(&mut cluster, &ALL, "");
    changes_all(&cluster, &rename);
    let reports = at_once(&cluster, from_genesis);
    assert!(reports.iter().all(|report| report.code == 3), "{reports:#?}");
    changes_all(&cluster, &begin("next-2", id, 20));
}

/// The command that imports each cosigner's share of the second chain.
pub(super) fn import(second: &SecondChain, flags: &str) -> String {
    let (file, passphrase) = (second.path("second/cosigner-{}.share"), second.path("passphrase"));
    format!("share import {file} --passphrase-file {passphrase} {flags}")
}

#[test]
fn old_playbook_cannot_import_a_key_that_is_newer_than_the_backups() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    back_up(&cluster, &ALL);
    second.split(&cluster, &["--state-height", "5"]);

    // The key is new to the recovered cluster, so its state applies.
    stop_all(&mut cluster);
    let first = recover(&mut cluster, &ALL, "");
    let playbook = import(&second, &format!("--new-since-recovery {first}"));
    changes_all(&cluster, &playbook);
    signs(&mut second.mock_node, 6);

    lose_and_restore(&mut cluster, &ALL);
    let id = recover(&mut cluster, &ALL, "");
    let advice = format!("pass `--recovery {id}`");
    let reports = at_once(&cluster, &playbook);
    assert!(reports.iter().all(|it| it.code == 3 && it.message.contains(&advice)), "{reports:#?}");
    assert_refused(&[second.init_whole_key(&cluster, 1, "second.json", "5")], 3, &advice);

    // A cosigner that is restored later learns of the recovery from its peers.
    backup(&cluster, 3, "later.backup");
    lose_machine(&mut cluster, 3);
    assert_eq!(restore(&cluster, 3, "later.backup", &[]).0, 0);
    cluster.start(3);
    wait_recovered(&cluster, 3);
    wait_finding(&cluster, 3, "key_recovered");
    assert_refused(&[second.import(&cluster, 3)], 3, &advice);

    let lost = import(&second, &format!("--recovery {id}"));
    changes_all(&cluster, &lost);
    changes_none(&cluster, &playbook);
    second.refuses(6);
    changes_all(&cluster, &begin(SECOND, id, 20));
    changes_none(&cluster, &lost);
    signs(&mut second.mock_node, 21);
}

#[test]
fn stopped_cosigners_import_a_lost_key_only_with_the_recovery_stop() {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    let mut second = SecondChain::new(&cluster);
    second.split(&cluster, &["--state-height", "5"]);
    stop_all(&mut cluster);
    let id = recover(&mut cluster, &ALL, "");

    stop_all(&mut cluster);
    assert_refused(&[second.import(&cluster, 1)], 3, "recovered from backups");
    let misplaced = ["split-key", "--members", "cluster.toml", "--recovery", "1"];
    assert_refused(&[run(cluster.home(1), &misplaced, "")], 2, "cannot be used with");
    let homes = ALL.map(|id| (id, cluster.home(id)));
    let reports = at_once_on(homes, &import(&second, &format!("--recovery {id}")));
    assert!(reports.iter().all(|report| report.code == 0), "{reports:#?}");

    ALL.into_iter().for_each(|id| cluster.start(id));
    cluster.wait_leader();
    second.refuses(6);
    changes_all(&cluster, &begin(SECOND, id, 20));
    signs(&mut second.mock_node, 21);
}

/// A stopped cluster in which only cosigner 1 has chain `newer-1`. Cosigner 3 is lost, but its
/// backup has that chain. Also returns the nodes of `kept-1` and `newer-1`.
fn with_one_share_of_a_chain() -> (Cluster, Vec<MockNode>) {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let mut nodes = add_chains(&cluster, &["kept-1"]);
    back_up(&cluster, &[2]);
    nodes.extend(add_chains(&cluster, &["newer-1"]));
    back_up(&cluster, &[3]);
    cluster.start_all();
    lose_machine(&mut cluster, 3);
    lose_and_restore(&mut cluster, &[2]);
    stop_all(&mut cluster);
    (cluster, nodes)
}

#[test]
fn key_with_too_few_shares_is_dropped_on_request_and_blocks_no_replacement() {
    let (mut cluster, mut nodes) = with_one_share_of_a_chain();
    assert_refused(&try_recover(&cluster, &[1, 2], "--destroyed 3 --wait 60"), 3, "(newer-1)");
    let id = recover(&mut cluster, &[1, 2], "--destroyed 3 --drop-unmatched-shares");
    changes_all(&cluster, &begin("kept-1", id, 20));
    signs(&mut nodes[0], 21);

    replace(&mut cluster, 3);
    wait_change_complete(&cluster, &ALL);
    signs(&mut nodes[0], 22);
}

#[test]
fn dropped_key_returns_with_a_backup_that_is_found_later() {
    let (mut cluster, mut nodes) = with_one_share_of_a_chain();
    let path = cluster.home(1).join("cosigner.toml");
    let settings = fs::read(&path).unwrap();
    recover(&mut cluster, &[1, 2], "--destroyed 3 --drop-unmatched-shares");

    stop_all(&mut cluster);
    assert_eq!(restore(&cluster, 3, "3.backup", &[]).0, 0);
    let id = recover(&mut cluster, &ALL, "");
    cluster.kill(1);
    fs::write(path, settings).unwrap();
    cluster.start(1);
    wait_finding(&cluster, 1, "key_recovered");
    begin_on(&cluster, [1, 3], "newer-1", id + 1);
    signs(&mut nodes[1], 21);
}

/// Adds the chain `same-key-1` with shares of its own, and restores older backups of these cosigners.
fn with_backups_before_a_second_chain_of_the_key(restored: &[usize]) -> Cluster {
    let (mut cluster, _node) = started(ClusterSpec::new(2, 3));
    back_up(&cluster, restored);
    changes_all(&cluster, &format!("chain rename --chain-id {CHAIN} --to same-key-1"));
    run_ok(cluster.home(1), &["reshare", "--chain-id", "same-key-1"], "");
    lose_and_restore(&mut cluster, restored);
    stop_all(&mut cluster);
    cluster
}

#[test]
fn dropped_chain_keeps_its_share_although_another_chain_has_its_key() {
    let mut cluster = with_backups_before_a_second_chain_of_the_key(&[2]);
    recover(&mut cluster, &[1, 2], "--destroyed 3 --drop-unmatched-shares");

    stop_all(&mut cluster);
    recover(&mut cluster, &ALL, "");
    let list = fs::read_to_string(cluster.home(1).join("cluster.toml")).unwrap();
    assert!(list.contains("same-key-1"), "{list}");
}

#[test]
fn rename_replaces_the_share_of_a_dropped_chain() {
    let mut cluster = with_backups_before_a_second_chain_of_the_key(&[2, 3]);
    let id = recover(&mut cluster, &ALL, "--drop-unmatched-shares");
    changes_all(&cluster, &format!("chain rename --chain-id {CHAIN} --to same-key-1"));
    // The key was staged, so its stop has the next ID.
    changes_all(&cluster, &begin("same-key-1", id + 1, 20));
}

#[track_caller]
pub(super) fn begin_on<const N: usize>(
    cluster: &Cluster,
    holders: [usize; N],
    chain: &str,
    id: u64,
) {
    let homes = holders.map(|id| (id, cluster.home(id)));
    let reports = at_once_on(homes, &format!("{} --wait 60", begin(chain, id, 20)));
    assert!(reports.iter().all(|it| it.code == 0 && it.state == "done"), "{reports:#?}");
}

#[test]
fn one_reshare_restores_redundancy_after_backups_of_mixed_ages() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let mut nodes = add_chains(&cluster, &["older-1"]);
    back_up(&cluster, &[3]);
    nodes.extend(add_chains(&cluster, &["newer-1"]));
    back_up(&cluster, &[2]);
    cluster.start_all();
    run_ok(cluster.home(1), &["reshare", "--chain-id", "older-1"], "");
    lose_and_restore(&mut cluster, &[2, 3]);
    stop_all(&mut cluster);

    let id = recover(&mut cluster, &ALL, "--drop-unmatched-shares");
    begin_on(&cluster, [2, 3], "older-1", id);
    begin_on(&cluster, [1, 2], "newer-1", id);
    nodes.iter_mut().for_each(|node| signs(node, 21));

    // Cosigners 1 and 3 must both restart, and each is part of the only quorum of a chain.
    let output = run_ok(cluster.home(2), &["reshare"], "");
    for id in [1, 3] {
        assert!(output.contains(&format!("cosigner {id} has restarted")), "{output}");
    }
    cluster.kill(2);
    nodes.iter_mut().for_each(|node| signs(node, 22));
}

/// Recovers a 3-of-5 cluster without cosigner 5, and starts its replacement. Cosigner 1 leads that
/// change, but its backup predates `command`. Returns the recovery ID.
fn replace_with_outdated_leader(cluster: &mut Cluster, command: &str) -> u64 {
    back_up(cluster, &[1]);
    changes_all(cluster, command);
    lose_machine(cluster, 5);
    lose_and_restore(cluster, &[1]);
    stop_all(cluster);
    let id = recover(cluster, &[1, 2, 3, 4], "--destroyed 5");
    replace(cluster, 5);
    id
}

const KEYGEN: &str = "keygen --chain-id zeta-1 --threshold 3";

#[test]
fn leader_of_a_replacement_serves_the_chain_that_its_backup_lacked() {
    let (mut cluster, _node) = started(ClusterSpec::new(3, 5));
    replace_with_outdated_leader(&mut cluster, KEYGEN);
    wait_change_complete(&cluster, &[1, 2, 3, 4, 5]);

    let status = || output_of(&cluster, 1, &["status"]);
    wait::until(TIMEOUT, status, || status().contains("zeta-1  threshold, 3-of-5"));
}

#[test]
fn leader_with_stale_shares_waits_for_the_reshare_that_it_asks_for() {
    let (mut cluster, mut node) = started(ClusterSpec::new(3, 5));
    changes_all(&cluster, KEYGEN);
    let id = replace_with_outdated_leader(&mut cluster, "reshare --chain-id zeta-1");
    wait::until(TIMEOUT, || cluster.log(1), || cluster.log(1).contains("its own shares are stale"));

    // The leader has reshared the first chain once, and must leave it alone from then on.
    let output = run_ok(cluster.home(2), &["reshare"], "");
    assert!(output.contains("generation 3\nchain       zeta-1"), "{output}");
    wait_change_complete(&cluster, &[1, 2, 3, 4, 5]);
    wait_nodes_added(&cluster, 5);
    begin_on(&cluster, [1, 4, 5], CHAIN, id);
    signs(&mut node, 21);
}

#[test]
fn interrupted_recovery_of_a_whole_key_proves_nothing_and_can_be_repeated() {
    let (mut cluster, mut node) = started(ClusterSpec::file(3));
    signs(&mut node, 10);
    stop_all(&mut cluster);
    disk::damage(&disk::watermark_file(cluster.home(1)), &[100]);

    // The command cannot remove a directory with this name.
    let obstacle = cluster.home(2).join("next-certificate.key");
    fs::create_dir(&obstacle).unwrap();
    let results = try_recover(&cluster, &ALL, "--wait 60");
    assert_refused(&results[1..2], 1, "the recovery is incomplete");
    assert_eq!(run(cluster.home(2), &["state", "trust-disk"], "trust\n").0, 3);
    for line in ["state raise --height 20", "state export", "state reset"] {
        let result =
            run(cluster.home(1), &Vec::from_iter(line.split(' ').chain(["--chain-id", CHAIN])), "");
        assert_refused(&[result], 3, "a cluster recovery has stopped the key");
    }

    fs::remove_dir(obstacle).unwrap();
    let id = recover(&mut cluster, &ALL, "");
    changes_all(&cluster, &begin(CHAIN, id, 20));
    signs(&mut node, 21);
}
