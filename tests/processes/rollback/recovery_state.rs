//! State recovery with real processes: state that is lost, damaged or raised, and a standalone
//! signer, which has no peers to ask.
//!
//! The tests cover invariant I8 in docs/internals/design.md.

use std::fs;
use std::process::Stdio;

use support::cluster::{CHAIN, Cluster, ClusterSpec, command, confirm_state_command};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::refusal::assert_refused;
use support::wait::TIMEOUT;
use support::{disk, double_sign_oracle, wait};

const BLOCK: [u8; 32] = [1; 32];
/// Byte offsets inside the two 4096-byte copies (slots) of a watermark file.
const IN_SLOT_0: usize = 100;
const IN_SLOT_1: usize = 4096 + IN_SLOT_0;

/// Starts a cluster in which only cosigner 1 has a node.
fn start_cluster(spec: ClusterSpec) -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let spec = spec.validator(1, mock_node.address()).log_level(double_sign_oracle::LOG_LEVEL);
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    (cluster, mock_node)
}

#[track_caller]
fn assert_signs(mock_node: &mut MockNode, heights: std::ops::RangeInclusive<i64>) {
    for height in heights {
        let outcome = mock_node.ask(&NodeRequest::new(Kind::Prevote, height, BLOCK), TIMEOUT);
        assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
    }
}

#[track_caller]
fn assert_refuses(cluster: &Cluster, mock_node: &mut MockNode, height: i64) {
    assert_refused(cluster, mock_node, &NodeRequest::new(Kind::Prevote, height, [2; 32]));
}

/// Runs a command that must be refused with exit code 3, and returns its stderr.
#[track_caller]
fn refused_command(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let mut command = command();
    command.args(args).arg("--home").arg(cluster.home(id)).stdin(Stdio::null());
    let output = command.output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(3), "{args:?}: {message}");
    message
}

/// Runs a `state` command that must succeed, and returns its stdout.
#[track_caller]
fn run_state_ok(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let output = command().arg("state").args(args).arg("--home").arg(cluster.home(id)).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until a cosigner has applied as much of the Raft log as every other cosigner.
fn wait_raft_caught_up(cluster: &Cluster, id: usize) {
    let has_caught_up = || {
        let applied = |id: usize| cluster.status(id)["raft_applied"].as_u64();
        let others = cluster.running().into_iter().map(applied).max().flatten();
        others.is_some() && applied(id) >= others
    };
    wait::until(TIMEOUT, || format!("cosigner {id} to catch up with Raft"), has_caught_up);
}

/// Starts cosigner 3 without its previous state, and checks that it recovers and works as a full
/// member.
fn check_full_recovery(mut cluster: Cluster, mut mock_node: MockNode) {
    cluster.start(3);
    cluster.wait_all_ready();
    assert!(cluster.log(3).contains("ready to sign"));
    assert_eq!(disk::watermark(cluster.home(3)).0, 5, "the watermark must match the peers'");
    cluster.wait_peers_connected();
    assert_signs(&mut mock_node, 6..=8);

    // Cosigner 3 catches up with the Raft log before it may vote. Until then, electing a leader
    // needs both peers.
    let is_voter = || cluster.status(3)["raft_voter"] == true;
    wait::until(TIMEOUT, || "member 3 to vote in elections".into(), is_voter);
    cluster.kill(2);
    cluster.wait_leader();
    assert_refuses(&cluster, &mut mock_node, 8);
    assert_signs(&mut mock_node, 9..=11);

    cluster.start(2);
    cluster.wait_all_ready();
    let leader = cluster.wait_leader();
    let other = if leader == 1 { 2 } else { leader };
    cluster.restart(other);
    cluster.wait_all_ready();
    cluster.wait_leader();
    assert_signs(&mut mock_node, 12..=14);
    wait_raft_caught_up(&cluster, 3);

    // Once its disk is proven, a restart needs no state recovery.
    cluster.restart(3);
    assert_eq!(cluster.recovery_status(3), None);
    cluster.wait_all_ready();

    let releases = double_sign_oracle::collect(&cluster.logs());
    double_sign_oracle::assert_one_content_per_member(&releases);
    double_sign_oracle::assert_one_complete_content(&releases, cluster.quorum());
}

fn check_rejoin(spec: ClusterSpec) {
    let (mut cluster, mut mock_node) = start_cluster(spec);
    assert_signs(&mut mock_node, 1..=5);
    let message = refused_command(&cluster, 3, &["state", "rejoin"]);
    assert!(message.contains("the state already exists"), "{message}");

    cluster.kill(3);
    cluster.reboot(3);
    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    let message = refused_command(&cluster, 3, &["start"]);
    assert!(message.contains("cosigner state rejoin"), "{message}");

    // Without the typed confirmation, the command changes nothing.
    let message = refused_command(&cluster, 3, &["state", "rejoin"]);
    assert!(message.contains("Nothing was changed"), "{message}");
    assert!(!cluster.home(3).join("state").exists());

    confirm_state_command(cluster.home(3), "rejoin", "rejoin");
    check_full_recovery(cluster, mock_node);
}

#[test]
fn cosigner_with_lost_state_rejoins_and_recovers_from_its_peers() {
    check_rejoin(ClusterSpec::new(2, 3));
}

/// With a whole key, too, a cosigner that has lost its state can rejoin.
#[test]
fn whole_key_cosigner_with_lost_state_rejoins() {
    check_rejoin(ClusterSpec::file(3));
}

#[test]
fn a_cluster_of_two_has_a_leader_again_after_each_has_rejoined() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 2));
    for (id, height) in [(2, 5), (1, 6), (2, 7)] {
        assert_signs(&mut mock_node, height..=height);
        cluster.kill(id);
        fs::remove_dir_all(cluster.home(id).join("state")).unwrap();
        confirm_state_command(cluster.home(id), "rejoin", "rejoin");
        cluster.start(id);
        cluster.wait_all_ready();
        wait_raft_caught_up(&cluster, id);
        assert_refuses(&cluster, &mut mock_node, height);
    }
}

/// If a cosigner is restored to before its rejoin, the leader logs that it must rejoin again.
#[test]
fn leader_logs_the_remedy_for_a_cosigner_restored_to_before_its_rejoin() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 1..=5);
    let before = disk::snapshot(&mut cluster, 3, "state", "before");
    let rejoin = |cluster: &mut Cluster| {
        cluster.kill(3);
        fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
        confirm_state_command(cluster.home(3), "rejoin", "rejoin");
    };

    rejoin(&mut cluster);
    cluster.start(3);
    cluster.wait_all_ready();
    wait::until(TIMEOUT, || cluster.log(3), || cluster.status(3)["raft_voter"] == true);

    cluster.kill(3);
    disk::restore_state(&cluster, 3, &before);
    cluster.start(3);
    let is_logged =
        || [1, 2].iter().any(|id| cluster.log(*id).contains("`cosigner state rejoin` on it again"));
    wait::until(TIMEOUT, || cluster.log(1), is_logged);

    rejoin(&mut cluster);
    check_full_recovery(cluster, mock_node);
}

#[test]
fn member_rejoins_from_a_new_machine_with_only_its_keys_and_settings() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 1..=5);
    cluster.kill(3);
    disk::replace_machine(&cluster, 3);

    let message = refused_command(&cluster, 3, &["start"]);
    assert!(message.contains("cosigner state rejoin"), "{message}");
    confirm_state_command(cluster.home(3), "rejoin", "rejoin");
    check_full_recovery(cluster, mock_node);
}

/// A rejoined cosigner waits for its offline peer, and all recover once that peer returns.
#[test]
fn rejoined_cosigner_waits_for_its_offline_peer_and_then_recovers() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 1..=5);

    for id in [2, 3] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    confirm_state_command(cluster.home(3), "rejoin", "rejoin");
    cluster.start(3);
    cluster.wait_recovery_blocked_on(3, &[2]);

    // Cosigner 2 is in state recovery too. It needs an answer from 3, which has no state yet.
    cluster.start(2);
    cluster.wait_ready(3);
    cluster.wait_all_ready();
    assert_eq!(disk::watermark(cluster.home(3)).0, 5);
    assert_signs(&mut mock_node, 6..=8);
}

/// `state trust-disk` is refused for a damaged watermark and for a newly created state.
#[test]
fn trust_disk_refuses_a_damaged_watermark_or_a_recreated_state() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 1..=5);

    cluster.kill(3);
    disk::damage(&disk::watermark_file(cluster.home(3)), &[IN_SLOT_0, IN_SLOT_1]);
    let message = refused_command(&cluster, 3, &["state", "trust-disk"]);
    assert!(message.contains("cannot be trusted"), "{message}");

    fs::remove_dir_all(cluster.home(3).join("state")).unwrap();
    confirm_state_command(cluster.home(3), "rejoin", "rejoin");
    let message = refused_command(&cluster, 3, &["state", "trust-disk"]);
    assert!(message.contains("there is nothing to trust"), "{message}");

    check_full_recovery(cluster, mock_node);
}

/// A standalone signer that has lost its state cannot rejoin, and needs `--state-height`.
#[test]
fn standalone_signer_cannot_rejoin() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    fs::remove_dir_all(cluster.home(1).join("state")).unwrap();
    let message = refused_command(&cluster, 1, &["state", "rejoin"]);
    assert!(
        message.contains("standalone signer") && message.contains("--state-height"),
        "{message}"
    );
    assert!(!cluster.home(1).join("state").exists());
    let message = refused_command(&cluster, 1, &["start"]);
    assert!(message.contains("--state-height"), "{message}");
}

/// State recovery repairs a watermark in which either slot, or both, are damaged.
#[test]
fn state_recovery_repairs_a_damaged_watermark() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));

    let mut height = 1;
    for offsets in [&[IN_SLOT_0][..], &[IN_SLOT_1], &[IN_SLOT_0, IN_SLOT_1]] {
        assert_signs(&mut mock_node, height..=height + 2);
        height += 3;
        cluster.kill(3);
        let file = disk::watermark_file(cluster.home(3));
        disk::damage(&file, offsets);
        cluster.start(3);
        cluster.wait_all_ready();
        assert_eq!(disk::watermark(cluster.home(3)).0, height - 1, "{offsets:?}");
    }
    assert!(cluster.log(3).contains("the watermark is damaged or missing"));

    cluster.wait_peers_connected();
    cluster.kill(2);
    cluster.wait_leader();
    assert_refuses(&cluster, &mut mock_node, height - 1);
    assert_signs(&mut mock_node, height..=height + 2);
}

/// The first start after `state raise`, `state ceiling` or `state import` runs state recovery.
#[test]
fn start_after_state_raise_ceiling_or_import_runs_state_recovery() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 1..=3);
    cluster.terminate(1);

    let file = cluster.directory().join("consensus.json");
    fs::write(&file, r#"{"height":"20","round":"0","step":1,"block_id":null}"#).unwrap();
    let file = file.display().to_string();
    let import = ["import", "--from", "tmkms", "--chain-id", CHAIN, &file];

    cluster.kill(3);
    let commands: [&[&str]; 3] =
        [&["raise", "--height", "10"], &["ceiling", "--height", "1000"], &import];
    for args in commands {
        run_state_ok(&cluster, 1, args);
        cluster.start(1);
        cluster.wait_recovery_blocked_on(1, &[3]);
        cluster.start(3);
        cluster.wait_all_ready();
        [1, 3].into_iter().for_each(|id| cluster.kill(id));

        // After state recovery, the disk stays proven for the rest of this boot.
        cluster.start(1);
        assert_eq!(cluster.recovery_status(1), None, "{args:?}");
        cluster.kill(1);
    }

    assert_eq!(disk::watermark(cluster.home(1)).0, 20);
}

/// A stopped standalone signer that has signed heights 1 to 5, and its watermark file as it was at
/// height 2.
fn stopped_standalone() -> (Cluster, MockNode, Vec<u8>) {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 1..=2);
    let file = disk::watermark_file(cluster.home(1));
    let old = fs::read(file).unwrap();
    assert_signs(&mut mock_node, 3..=5);
    cluster.terminate(1);
    (cluster, mock_node, old)
}

/// A standalone signer refuses a watermark that is behind its boot record, until it is raised.
#[test]
fn standalone_signer_refuses_a_watermark_behind_its_boot_record() {
    let (mut cluster, mut mock_node, old) = stopped_standalone();

    // With the current watermark, it starts.
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.terminate(1);

    fs::write(disk::watermark_file(cluster.home(1)), old).unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    let log = cluster.log(1);
    let (_, message) = log.rsplit_once("this disk has gone back in time").unwrap();
    assert!(message.contains("--height H"), "{message}");
    assert_eq!(disk::watermark(cluster.home(1)).0, 2, "a refused start must not change it");

    // A command is refused too, because its write would make the stale disk look newer.
    let args = ["state", "ceiling", "--height", "1000"];
    let mut ceiling = cluster.start_command(1, cluster.home(1));
    let runtime_dir = ceiling.get_envs().find(|(name, _)| *name == "XDG_RUNTIME_DIR").unwrap().1;
    let runtime_dir = runtime_dir.unwrap().to_owned();
    ceiling = command();
    let ceiling_run =
        ceiling.args(args).arg("--home").arg(cluster.home(1)).env("XDG_RUNTIME_DIR", runtime_dir);
    let ceiling_run = ceiling_run.output().unwrap();
    let ceiling_error = String::from_utf8(ceiling_run.stderr).unwrap();
    assert_eq!(ceiling_run.status.code(), Some(3), "{ceiling_error}");
    assert!(ceiling_error.contains("this disk has gone back in time"), "{ceiling_error}");

    // Follow the remedy in the error message.
    run_state_ok(&cluster, 1, &["raise", "--height", "7"]);
    cluster.start(1);
    cluster.wait_ready(1);
    assert_refuses(&cluster, &mut mock_node, 7);
    assert_signs(&mut mock_node, 8..=9);
}

/// After a reboot, a standalone signer trusts its disk, because nothing contradicts it. A single
/// machine cannot do better.
#[test]
fn standalone_signer_trusts_its_disk_after_a_reboot() {
    let (mut cluster, mut mock_node, _) = stopped_standalone();
    cluster.reboot(1);
    cluster.start(1);
    cluster.wait_ready(1);
    assert_refuses(&cluster, &mut mock_node, 5);
    assert_signs(&mut mock_node, 6..=7);
}

#[test]
fn standalone_signer_refuses_a_damaged_watermark() {
    let (mut cluster, _, _) = stopped_standalone();
    disk::damage(&disk::watermark_file(cluster.home(1)), &[IN_SLOT_0]);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    let log = cluster.log(1);
    assert!(log.contains("slot 0 is damaged") && log.contains("cosigner state raise"), "{log}");
}
