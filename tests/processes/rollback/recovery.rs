//! State recovery with real processes: restarts, reboots, power cuts, rolled-back disks, and
//! running copies of a home directory.
//!
//! The tests cover invariant I8 in docs/internals/design.md: a disk that its boot record does not
//! prove to be current needs state recovery before it signs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cosigner::watermark::BootId;
use cosigner_home::incarnation_store::{put_proven_in, put_trusted};
use cosigner_home::store::{Batch, Store};
use support::ceremony::{cosigner, cosigner_with_stdin};
use support::cluster::{Cluster, ClusterSpec, trust_disk};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::process::Process;
use support::refusal::assert_refused;
use support::wait::{self, TIMEOUT};
use support::{disk, double_sign_oracle, ports};

/// Recovery costs one round trip to each peer. The rest allows for startup on a busy machine.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(10);

const BLOCK: [u8; 32] = [1; 32];
const OTHER_BLOCK: [u8; 32] = [2; 32];
/// A simulated reboot cannot change the kernel's boot ID, so tests write this one to the disk.
const PREVIOUS_BOOT: BootId = BootId([7; 16]);

/// A cluster with one mock node for each cosigner.
struct Scenario {
    cluster: Cluster,
    mock_nodes: Vec<MockNode>,
}

impl Scenario {
    fn new(spec: ClusterSpec) -> Self {
        let mut mock_nodes: Vec<MockNode> = (0..spec.members).map(|_| MockNode::listen()).collect();
        let spec = mock_nodes
            .iter()
            .enumerate()
            .fold(spec.log_level(double_sign_oracle::LOG_LEVEL), |spec, (index, mock_node)| {
                spec.validator(index + 1, mock_node.address())
            });

        // These tests provoke refusals, which must not affect later votes.
        let cluster = Cluster::new(spec.give_up_after("never"));
        for mock_node in &mut mock_nodes {
            mock_node.verify_with(cluster.public_key());
        }
        Self { cluster, mock_nodes }
    }

    fn started(spec: ClusterSpec) -> Self {
        let mut scenario = Self::new(spec);
        scenario.cluster.start_all();
        scenario.cluster.wait_leader();
        scenario.cluster.wait_peers_connected();
        scenario
    }

    fn ask(&mut self, id: usize, height: i64, block: [u8; 32], limit: Duration) -> SignOutcome {
        self.mock_nodes[id - 1].ask(&NodeRequest::new(Kind::Prevote, height, block), limit)
    }

    /// Asserts that the node of cosigner `id` gets a prevote signed at each of `heights`.
    #[track_caller]
    fn assert_signs(&mut self, id: usize, heights: std::ops::RangeInclusive<i64>) {
        for height in heights {
            let outcome = self.ask(id, height, BLOCK, TIMEOUT);
            assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
        }
    }

    /// Asserts that the node of cosigner `id` gets no signature for another block.
    #[track_caller]
    fn assert_refuses(&mut self, id: usize, height: i64) {
        let ask = NodeRequest::new(Kind::Prevote, height, OTHER_BLOCK);
        assert_refused(&self.cluster, &mut self.mock_nodes[id - 1], &ask);
    }

    /// Checks the shares and approvals that the processes have logged for conflicts.
    fn assert_no_double_sign(&self, logs: &[String]) {
        let releases = double_sign_oracle::collect(logs);
        assert!(!releases.is_empty());
        double_sign_oracle::assert_one_content_per_member(&releases);
        double_sign_oracle::assert_one_complete_content(&releases, self.cluster.quorum());
    }
}

/// A process restart without a reboot needs no state recovery.
#[test]
fn restart_without_a_reboot_needs_no_state_recovery() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);

    for id in [2, 3] {
        scenario.cluster.pause(id);
    }
    scenario.cluster.restart(1);
    assert_eq!(scenario.cluster.recovery_status(1), None);
    let status = scenario.cluster.status(1);
    assert!(status.get("fence").is_none(), "{status}");

    scenario.cluster.resume(2);
    scenario.assert_signs(1, 4..=5);
    let log = scenario.cluster.log(1);
    assert!(!log.contains("to answer before signing"), "a restart must not need state recovery");
}

fn check_recovery_after_reboot(spec: ClusterSpec) {
    let mut scenario = Scenario::started(spec);
    scenario.assert_signs(1, 1..=3);

    scenario.cluster.kill(1);
    let before = disk::watermark(scenario.cluster.home(1));
    scenario.cluster.reboot(1);

    let start = Instant::now();
    scenario.cluster.start(1);
    scenario.cluster.status(1);
    let is_recovered = || scenario.cluster.recovery_status(1).is_none();
    wait::until(TIMEOUT, || "state recovery to finish".into(), is_recovered);
    let recovery_time = start.elapsed();
    println!("from start to proven after a reboot: {recovery_time:?}");
    assert!(recovery_time < MAX_RECOVERY_TIME, "{recovery_time:?}");

    assert!(
        scenario.cluster.log(1).contains("waiting for cosigners 2 and 3 to answer before signing")
    );
    assert!(disk::watermark(scenario.cluster.home(1)) >= before, "a watermark went down");
    scenario.cluster.wait_peers_connected();
    scenario.assert_signs(1, 4..=5);
}

#[test]
fn rebooted_cosigner_recovers_immediately_with_both_peers_online() {
    check_recovery_after_reboot(ClusterSpec::new(2, 3));
}

#[test]
fn rebooted_whole_key_cosigner_recovers_immediately() {
    check_recovery_after_reboot(ClusterSpec::file(3));
}

/// A cluster in which cosigner 1 has rebooted and is waiting for the offline cosigner 3.
fn blocked_in_recovery() -> Scenario {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    for id in [3, 1] {
        scenario.cluster.kill(id);
    }
    scenario.cluster.reboot(1);
    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
    scenario
}

#[test]
fn rebooted_cosigner_waits_for_its_offline_peer_and_names_it() {
    let mut scenario = blocked_in_recovery();
    let line = scenario.cluster.recovery_status(1).unwrap();
    assert_eq!(
        line,
        "state_fenced: 1 of 2 responses received, waiting for cosigner 3; start any cosigner that \
         is offline. If you cannot, stop the waiting one and run `cosigner state trust-disk`, but \
         if its disk was ever restored or copied, recover the cluster instead. See \
         docs/recovery.md#when-the-other-cosigners-are-offline"
    );

    // Cosigner 2, whose disk is current, also names the offline cosigner, and logs an error.
    let reason = "cosigner 1 is up but may not sign until cosigner 3 answers; cosigner 3 is down";
    let is_reported =
        || scenario.cluster.get(2, "/readyz").is_some_and(|answer| answer.body.contains(reason));
    wait::until(TIMEOUT, || format!("member 2 to say that {reason}"), is_reported);
    let is_error_logged = || {
        let log = scenario.cluster.log(2);
        log.lines().any(|line| line.contains("ERROR") && line.contains(reason))
    };
    wait::until(TIMEOUT, || "an error in the log of member 2".into(), is_error_logged);
    scenario.assert_refuses(1, 4);
    scenario.assert_refuses(2, 4);

    scenario.cluster.start(3);
    scenario.cluster.wait_all_ready();
    scenario.cluster.wait_peers_connected();
    scenario.assert_signs(1, 5..=6);
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

/// After `state trust-disk`, a rebooted cosigner signs without its offline peer.
#[test]
fn trust_disk_lets_a_rebooted_cosigner_sign_without_its_offline_peer() {
    let mut scenario = blocked_in_recovery();
    scenario.cluster.terminate(1);
    trust_disk(scenario.cluster.home(1));
    scenario.cluster.start(1);
    scenario.cluster.wait_ready(1);
    scenario.assert_signs(1, 4..=6);
    assert!(
        scenario
            .cluster
            .log(1)
            .contains("trusting this disk because `cosigner state trust-disk` was run")
    );

    // A restart within this boot needs no new `trust-disk`. After a reboot, the trust has expired.
    scenario.cluster.restart(1);
    scenario.cluster.wait_ready(1);
    scenario.assert_signs(1, 7..=7);
    scenario.cluster.kill(1);
    scenario.cluster.reboot(1);
    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
}

/// Edits the state database of a stopped cosigner, to simulate what another boot would have
/// written.
fn change_state(scenario: &Scenario, id: usize, change: impl Fn(Batch) -> Batch) {
    let db = scenario.cluster.home(id).join("state/db");
    let state = Store::open(&db).unwrap();
    state.commit_blocking(change(Batch::new())).unwrap();
    drop(state);

    // The test process has a different umask, so fix the permissions of the files that it created.
    for entry in fs::read_dir(db).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
    }
}

/// With `disk_is_never_restored`, a rebooted cosigner does not wait for its peers.
#[test]
fn disk_is_never_restored_skips_state_recovery_after_a_reboot() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    for id in [3, 1] {
        scenario.cluster.kill(id);
    }

    let settings = scenario.cluster.home(1).join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let new_settings = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, new_settings).unwrap();

    for heights in [4..=5, 6..=7] {
        scenario.cluster.reboot(1);
        change_state(&scenario, 1, |batch| put_proven_in(batch, PREVIOUS_BOOT));
        scenario.cluster.start(1);
        scenario.cluster.wait_ready(1);
        scenario.assert_signs(1, heights);
        scenario.cluster.kill(1);
    }
    assert!(scenario.cluster.log(1).contains("because of disk_is_never_restored"));

    // Within one boot, a boot record that contradicts the disk overrides the setting.
    let old = scenario.cluster.directory().join("old");
    disk::copy(&scenario.cluster.home(1).join("state"), &old);
    scenario.cluster.start(1);
    scenario.cluster.wait_ready(1);
    scenario.assert_signs(1, 8..=8);
    scenario.cluster.kill(1);
    disk::restore_state(&scenario.cluster, 1, &old);
    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

/// A watermark from `state init` needs state recovery even with `disk_is_never_restored`.
#[test]
fn watermark_from_state_init_needs_recovery_despite_disk_is_never_restored() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    for id in [3, 1] {
        scenario.cluster.kill(id);
    }

    let home = scenario.cluster.home(1);
    let settings = home.join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let new_settings = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, new_settings).unwrap();
    scenario.cluster.reboot(1);
    change_state(&scenario, 1, |batch| put_proven_in(batch, PREVIOUS_BOOT));

    for file in fs::read_dir(home.join("state/watermarks")).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    let home = home.to_str().unwrap().to_owned();
    cosigner(&["state", "init", "--home", &home, "--never-signed"]).assert_success();

    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
    assert!(scenario.cluster.log(1).contains("ignoring disk_is_never_restored"));
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

#[test]
fn a_rollback_that_a_command_has_found_overrides_disk_is_never_restored() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    scenario.cluster.kill(3);
    let image = disk::snapshot(&mut scenario.cluster, 1, "state", "image");
    scenario.assert_signs(1, 4..=5);
    scenario.cluster.kill(1);
    disk::restore_state(&scenario.cluster, 1, &image);

    let home = scenario.cluster.home(1).to_str().unwrap().to_owned();
    let export = cosigner(&["state", "export", "--home", &home]);
    export.assert_exit(3, &["this disk was rolled back"]);

    let settings = scenario.cluster.home(1).join("cosigner.toml");
    let text = fs::read_to_string(&settings).unwrap();
    let new_settings = text.replacen("[node]\n", "[node]\ndisk_is_never_restored = true\n", 1);
    fs::write(&settings, new_settings).unwrap();
    scenario.cluster.reboot(1);
    change_state(&scenario, 1, |batch| put_proven_in(batch, PREVIOUS_BOOT));

    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
    let log = scenario.cluster.log(1);
    assert!(log.contains("ignoring disk_is_never_restored"), "{log}");
    assert!(
        log.contains("found to be rolled back") && !log.contains("does not depend on an answer"),
        "{log}"
    );
}

#[test]
fn state_recovery_needs_all_three_at_first_start_and_after_a_power_cut() {
    let mut scenario = Scenario::new(ClusterSpec::new(2, 3).with_state_recovery());
    let mut height = 1;
    for cut in 0..3 {
        for id in [1, 2] {
            scenario.cluster.start(id);
        }
        for (id, other) in [(1, 2), (2, 1)] {
            scenario.cluster.wait_recovery_blocked_on(id, &[3]);
            let answered = scenario.cluster.status(id)["fence"]["answered"].clone();
            assert_eq!(answered, serde_json::json!([other]), "after {cut} power cuts");
        }

        scenario.cluster.start(3);
        scenario.cluster.wait_all_ready();
        scenario.assert_signs(1, height..=height + 2);
        height += 3;

        for id in scenario.cluster.ids() {
            scenario.cluster.kill(id);
            scenario.cluster.reboot(id);
        }
    }
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

#[test]
fn rebooted_cosigner_needs_three_peers_in_a_cluster_of_five() {
    let mut scenario = Scenario::started(ClusterSpec::new(3, 5));
    scenario.assert_signs(1, 1..=2);

    for id in [5, 1] {
        scenario.cluster.kill(id);
    }
    scenario.cluster.reboot(1);
    scenario.cluster.start(1);
    scenario.cluster.wait_ready(1);
    scenario.assert_signs(1, 3..=4);

    for id in [4, 1] {
        scenario.cluster.kill(id);
    }
    scenario.cluster.reboot(1);
    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[4, 5]);
    let recovery = &scenario.cluster.status(1)["fence"];
    assert_eq!(recovery["answered"], serde_json::json!([2, 3]), "{recovery}");
    assert_eq!(recovery["needed"], 3, "{recovery}");

    scenario.cluster.start(5);
    scenario.cluster.wait_all_ready();
    scenario.assert_signs(1, 5..=6);
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

/// Cosigners 1 and 2 sign while 3 is offline, and then 1 is rolled back. Without state recovery, 1
/// and 3 would sign another block at the same heights.
fn check_recovery_after_rollback(spec: ClusterSpec, rebooted: bool) {
    let mut scenario = Scenario::started(spec);
    scenario.assert_signs(1, 1..=2);
    let old = disk::snapshot(&mut scenario.cluster, 1, "state", "old-state");
    scenario.cluster.kill(3);
    scenario.assert_signs(1, 3..=5);

    scenario.cluster.kill(1);
    disk::restore_state(&scenario.cluster, 1, &old);
    assert!(disk::watermark(scenario.cluster.home(1)) < (3, 0, 0));
    if rebooted {
        scenario.cluster.reboot(1);
    }

    scenario.cluster.start(3);
    scenario.cluster.start(1);
    scenario.cluster.wait_ready(1);
    let log = scenario.cluster.log(1);
    assert_eq!(log.contains("this disk has gone back in time"), !rebooted);
    assert_eq!(disk::watermark(scenario.cluster.home(1)), (5, 0, 2), "must match cosigner 2");

    scenario.cluster.kill(2);
    scenario.cluster.wait_leader();
    for height in [3, 4, 5] {
        scenario.assert_refuses(1, height);
        scenario.assert_refuses(3, height);
    }
    scenario.assert_signs(1, 6..=7);
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

/// The boot record detects a restore within one boot, and the cosigner recovers from its peers.
#[test]
fn cosigner_restored_within_one_boot_recovers_from_its_peers() {
    check_recovery_after_rollback(ClusterSpec::new(2, 3), false);
}

/// A cosigner that is restored and rebooted recovers its watermark from its peers.
#[test]
fn restored_and_rebooted_cosigner_recovers_from_its_peers() {
    check_recovery_after_rollback(ClusterSpec::new(2, 3), true);
}

/// With a whole key, a cosigner that is restored within one boot recovers from its peers.
#[test]
fn whole_key_cosigner_restored_within_one_boot_recovers_from_its_peers() {
    check_recovery_after_rollback(ClusterSpec::file(3), false);
}

/// With a whole key, a cosigner that is restored and rebooted recovers from its peers.
#[test]
fn restored_and_rebooted_whole_key_cosigner_recovers_from_its_peers() {
    check_recovery_after_rollback(ClusterSpec::file(3), true);
}

/// An operator starts from an old state, and then restores the newest one. That state needs
/// recovery too, because the start in between has answered peers.
#[test]
fn newest_state_needs_recovery_after_a_start_from_a_stale_one() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=2);
    let old = disk::snapshot(&mut scenario.cluster, 1, "state", "old-state");
    scenario.cluster.kill(2);
    scenario.assert_signs(1, 3..=4);
    scenario.cluster.kill(1);
    let newest = scenario.cluster.directory().join("newest-state");
    disk::copy(&scenario.cluster.home(1).join("state"), &newest);

    // With cosigner 2 offline, the disk stays unproven, but the cosigner still answers 3.
    for state in [&old, &newest] {
        disk::restore_state(&scenario.cluster, 1, state);
        scenario.cluster.start(1);
        let reason =
            scenario.cluster.recovery_status(1).expect("this disk must need state recovery");
        assert!(reason.contains("cosigner 2"), "{reason}");
        scenario.cluster.kill(1);
    }

    scenario.cluster.start(1);
    scenario.cluster.start(2);
    scenario.cluster.wait_all_ready();
    scenario.assert_refuses(1, 4);
    scenario.assert_signs(1, 5..=6);
    scenario.assert_no_double_sign(&scenario.cluster.logs());
}

/// A cosigner is started by hand with another boot record directory. A disk from before that start
/// needs state recovery when the service starts again.
#[test]
fn disk_from_before_a_start_with_another_boot_record_needs_recovery() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=2);
    scenario.cluster.kill(1);

    let home = scenario.cluster.home(1).to_owned();
    let newest = scenario.cluster.directory().join("newest");
    let settings = home.join("cosigner.toml");
    disk::copy(&home.join("state"), &newest);
    let service_settings = fs::read(&settings).unwrap();

    let other_runtime_dir = scenario.cluster.other_boot_record_dir();
    replace_setting(&home, "witness_dir", || other_runtime_dir.display().to_string());
    scenario.cluster.start(1);
    scenario.cluster.wait_all_ready();
    scenario.assert_signs(1, 3..=4);

    scenario.cluster.kill(1);
    disk::restore_state(&scenario.cluster, 1, &newest);
    fs::write(&settings, service_settings).unwrap();
    scenario.cluster.kill(2);
    scenario.cluster.start(1);
    let reason = scenario.cluster.recovery_status(1).expect("this disk must need state recovery");
    assert!(reason.contains("cosigner 2"), "{reason}");
}

/// Replaces the value of every setting called `name` in a home's `cosigner.toml`.
fn replace_setting(home: &Path, name: &str, value: impl Fn() -> String) {
    let path = home.join("cosigner.toml");
    let text = fs::read_to_string(&path).unwrap();
    let start = format!("{name} = ");
    let changed = |line: &str| {
        if line.starts_with(&start) {
            format!("{start}\"{}\"\n", value())
        } else {
            format!("{line}\n")
        }
    };

    fs::write(&path, text.lines().map(changed).collect::<String>()).unwrap();
}

/// Starts a copy of a running cosigner's home, on the same machine or on a simulated other one.
fn start_clone(scenario: &mut Scenario, id: usize, same_machine: bool) -> Process {
    let home = disk::snapshot(&mut scenario.cluster, id, ".", "clone");
    // The copy must listen on other ports than the original.
    replace_setting(&home, "listen", || format!("127.0.0.1:{}", ports::free()));

    let mut start = scenario.cluster.start_command(id, &home);
    if !same_machine {
        let runtime_dir = scenario.cluster.other_boot_record_dir();
        replace_setting(&home, "witness_dir", || runtime_dir.display().to_string());
        // The original's boot record directory does not exist on the other machine.
        fs::remove_file(home.join("state/witness_dir")).unwrap();
        start.env("XDG_RUNTIME_DIR", &runtime_dir);
    }

    Process::start(start, &scenario.cluster.directory().join("clone.log"))
}

/// Runs a cosigner and its copy at the same time. The earlier process must exit each time.
fn check_only_one_copy_survives(spec: ClusterSpec) {
    let mut scenario = Scenario::started(spec);
    scenario.assert_signs(1, 1..=3);
    let mut clone = start_clone(&mut scenario, 1, false);
    let log = |scenario: &Scenario| {
        fs::read_to_string(scenario.cluster.directory().join("clone.log")).unwrap()
    };

    // The original and the copy dial the same node. Keep requesting conflicting blocks until the
    // original exits.
    let mut height = 4;
    let deadline = Instant::now() + TIMEOUT;
    while scenario.cluster.ended(1).is_none() {
        assert!(Instant::now() < deadline, "the original still runs");
        for id in [1, 2] {
            let block = [u8::try_from(id).unwrap(); 32];
            scenario.ask(id, height, block, Duration::from_millis(500));
        }
        height += 1;
    }

    let status = scenario.cluster.wait_ended(1);
    assert_eq!(status.code(), Some(3), "{status}");
    assert!(scenario.cluster.log(1).contains("another process of this cosigner has started"));

    wait::until(
        TIMEOUT,
        || "the copy to finish state recovery".into(),
        || log(&scenario).contains("ready to sign"),
    );
    scenario.assert_signs(1, height + 1..=height + 3);
    assert!(clone.ended().is_none(), "{}", log(&scenario));

    // Start the original again, which supersedes the copy.
    scenario.cluster.start(1);
    height += 4;
    let deadline = Instant::now() + TIMEOUT;
    while clone.ended().is_none() {
        assert!(Instant::now() < deadline, "the copy still runs");
        scenario.ask(1, height, BLOCK, Duration::from_millis(500));
        height += 1;
    }

    assert_eq!(clone.wait(TIMEOUT).code(), Some(3), "{}", log(&scenario));
    scenario.cluster.wait_all_ready();
    scenario.assert_signs(2, height + 1..=height + 2);

    // Each process agrees to only one content. The superseded process may have agreed to a
    // different one just before it exited, but that signature is never completed. With the original
    // and the copy counted as one member, no two contents reach the threshold.
    let mut logs = scenario.cluster.logs();
    logs.push(log(&scenario));
    let mut releases = double_sign_oracle::collect(&logs);
    double_sign_oracle::assert_one_content_per_member(&releases);
    for clone_entry in releases.iter_mut().filter(|release| release.member == logs.len()) {
        clone_entry.member = 1;
    }
    double_sign_oracle::assert_one_complete_content(&releases, scenario.cluster.quorum());
}

/// When a copy of a home starts on another machine, only one of the two processes keeps running.
#[test]
fn only_one_of_a_cosigner_and_its_remote_copy_keeps_running() {
    check_only_one_copy_survives(ClusterSpec::new(2, 3));
}

/// The lock on the boot record shows that the original is running, so the copy is refused and
/// cannot supersede it.
#[test]
fn copy_on_the_same_machine_is_refused_and_the_original_keeps_signing() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);

    let mut clone = start_clone(&mut scenario, 1, true);
    let status = clone.wait(TIMEOUT);
    let clone_log = fs::read_to_string(scenario.cluster.directory().join("clone.log")).unwrap();
    assert_eq!(status.code(), Some(3), "{clone_log}");
    assert!(
        clone_log.contains("another cosigner process is already running on this machine"),
        "{clone_log}"
    );

    // `state trust-disk` is refused for the copy too.
    let home = scenario.cluster.directory().join("clone").display().to_string();
    let refused = cosigner_with_stdin("trust\n", &["state", "trust-disk", "--home", &home]);
    refused.assert_exit(3, &["another cosigner process is already running on this machine"]);

    scenario.assert_signs(1, 4..=6);
    scenario.cluster.assert_running();
}

/// The running original holds the lock on the boot record, so a command cannot invalidate it. The
/// boot record would then still prove the changed copy to be current.
#[test]
fn a_command_does_not_write_to_a_copy_while_the_original_is_running() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    let copy = disk::snapshot(&mut scenario.cluster, 1, "", "copy");
    let before = fs::read(disk::watermark_file(&copy)).unwrap();

    for command in ["raise", "ceiling"] {
        cosigner(&["state", command, "--home", copy.to_str().unwrap(), "--height", "100"])
            .assert_exit(3, &["another cosigner process is already running on this machine"]);
    }
    assert_eq!(fs::read(disk::watermark_file(&copy)).unwrap(), before);
    scenario.assert_signs(1, 4..=5);
}

/// `state trust-disk` expires with a reboot.
#[test]
fn trust_disk_expires_with_a_reboot() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);
    for id in [1, 3] {
        scenario.cluster.kill(id);
    }

    scenario.cluster.reboot(1);
    trust_disk(scenario.cluster.home(1));
    scenario.cluster.reboot(1);
    change_state(&scenario, 1, |batch| put_trusted(batch, PREVIOUS_BOOT));

    scenario.cluster.start(1);
    scenario.cluster.wait_recovery_blocked_on(1, &[3]);
    assert!(scenario.cluster.log(1).contains("the machine has rebooted since it was run"));
}

/// With a whole key, too, only one of a cosigner and its copy keeps running.
#[test]
fn only_one_of_a_whole_key_cosigner_and_its_copy_keeps_running() {
    check_only_one_copy_survives(ClusterSpec::file(3));
}

/// The member with the highest ID dials no peer. Its copy, at another address, therefore has no
/// connections and cannot sign.
#[test]
fn copy_without_peer_connections_signs_nothing() {
    let mut scenario = Scenario::started(ClusterSpec::new(2, 3));
    scenario.assert_signs(1, 1..=3);

    let mut clone = start_clone(&mut scenario, 3, false);
    let log = scenario.cluster.directory().join("clone.log");
    let is_waiting = || fs::read_to_string(&log).unwrap().contains("to answer before signing");
    wait::until(TIMEOUT, || "the copy to begin state recovery".into(), is_waiting);

    scenario.assert_signs(1, 4..=8);
    scenario.assert_signs(3, 9..=9);
    assert!(clone.ended().is_none());
    scenario.cluster.assert_running();
    let clone_log = fs::read_to_string(&log).unwrap();
    assert!(
        !clone_log.contains("cosigner::gave") && !clone_log.contains("ready to sign"),
        "{clone_log}"
    );
}
