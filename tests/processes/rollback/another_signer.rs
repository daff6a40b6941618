//! Tests that no height is signed a second time, even if the operator follows the advice in the
//! messages of `cosigner`. The first signature may come from other key shares, from another signer,
//! or from before a detectable rollback.
//!
//! Most tests copy a home directory (an image), sign or run commands, and then restore the copy.
//! Each watermark file counts its writes, and the boot record remembers that count. A matching boot
//! record proves that a disk is current, and a lower count reveals a rollback.
//!
//! One rollback is undetectable: a standalone signer's disk that is restored across a reboot. The
//! signer has no peers to ask, and the reboot erases the boot record that would reveal the
//! rollback. It then signs from the restored watermark, as one test here shows.
//!
//! The boot record is kept in the runtime directory, or in `witness_dir` if that is set.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cosigner::types::{ChainId, Height, KeyId, MemberId, PublicKey, UnixMillis};
use cosigner::watermark::{self, Record, WatermarkFile};
use cosigner_home::keystore::Keystore;
use support::cli::run_ok;
use support::cluster::{
    CHAIN, Cluster, ClusterSpec, command, confirm_state_command, own_memory, trust_disk,
};
use support::holders::{admit, all_reshare, join, leave, without_reload};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::refusal::assert_refused;
use support::wait::{self, TIMEOUT};
use support::{disk, double_sign_oracle, key};

/// Starts a cluster in which all cosigners dial one mock node.
fn start_cluster(spec: ClusterSpec) -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let spec = spec.shared_node(&mock_node.address()).log_level(double_sign_oracle::LOG_LEVEL);
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();
    cluster.wait_leader();
    (cluster, mock_node)
}

fn ask(mock_node: &mut MockNode, height: i64, block: u8, limit: Duration) -> SignOutcome {
    mock_node.ask(&NodeRequest::new(Kind::Precommit, height, [block; 32]), limit)
}

#[track_caller]
fn assert_signs(mock_node: &mut MockNode, height: i64, block: u8) {
    let outcome = ask(mock_node, height, block, TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
}

#[track_caller]
fn assert_refuses(cluster: &Cluster, mock_node: &mut MockNode, height: i64, block: u8) {
    assert_refused(cluster, mock_node, &NodeRequest::new(Kind::Precommit, height, [block; 32]));
}

/// Runs a `state` command for a cosigner. Returns the exit code, and stdout followed by stderr.
fn run_state(cluster: &Cluster, id: usize, args: &[&str]) -> (Option<i32>, String) {
    run_state_with(cluster.home(id), cluster.boot_record_dir(id), "", args)
}

/// Like [`run_state`], but with an explicit home, runtime directory and stdin.
fn run_state_with(
    home: &Path,
    runtime_dir: &Path,
    input: &str,
    args: &[&str],
) -> (Option<i32>, String) {
    let mut state = command();
    state.env("XDG_RUNTIME_DIR", runtime_dir).arg("state").args(args).arg("--home").arg(home);
    state.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = state.spawn().unwrap();
    // A command that reads no input may already have exited.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let finished = child.wait_with_output().unwrap();

    let output = [finished.stdout, finished.stderr].concat();
    (finished.status.code(), String::from_utf8(output).unwrap())
}

/// Runs a `state` command that must succeed, and returns its output.
#[track_caller]
fn run_state_ok(cluster: &Cluster, id: usize, args: &[&str]) -> String {
    let (code, output) = run_state(cluster, id, args);
    assert_eq!(code, Some(0), "{args:?}: {output}");
    output
}

/// Stops all running cosigners, and returns their IDs.
fn stop_all(cluster: &mut Cluster) -> Vec<usize> {
    let running = cluster.running();
    running.iter().for_each(|id| cluster.terminate(*id));
    running
}

/// Starts the given cosigners, and waits until none of them is in state recovery.
fn start_and_recover(cluster: &mut Cluster, ids: &[usize]) {
    ids.iter().for_each(|id| cluster.start(*id));
    for id in ids {
        wait::some(
            TIMEOUT,
            || format!("cosigner {id} to recover"),
            || poll_recovered(cluster, *id),
        );
    }
}

/// Removes all chains and nodes from a cosigner's settings.
fn remove_chains(cluster: &Cluster, id: usize) {
    support::cluster::edit(cluster, id, |text| {
        let mut all: toml::Table = text.parse().unwrap();
        all.retain(|table, _| !["chain", "validator"].contains(&table));
        all.to_string()
    });
}

/// Removes `witness_dir`, so that each start's environment decides where the boot record is.
fn unset_boot_record_dir(home: &Path) {
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    let lines = settings.lines().filter(|line| !line.starts_with("witness_dir"));
    fs::write(home.join("cosigner.toml"), lines.collect::<Vec<_>>().join("\n")).unwrap();
}

/// Makes the home look like that of an earlier release, which counts no starts. The start count
/// would otherwise refuse the disk, and hide whether the boot record does.
fn forget_start_count(cluster: &Cluster) {
    fs::remove_file(cluster.home(1).join("state/last_start")).unwrap();
}

/// Returns `Some` if the cosigner is not waiting in state recovery.
fn poll_recovered(cluster: &Cluster, id: usize) -> Option<()> {
    cluster.recovery_status(id).is_none().then_some(())
}

/// A cosigner without a share refuses `state export`, because it does not learn what is signed.
#[test]
fn export_refuses_a_cosigner_without_a_share() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    cluster.start_all();
    let (new, _) = admit(&mut cluster);
    cluster.terminate(new);

    let (code, output) = run_state(&cluster, new, &["export", "--chain-id", CHAIN]);
    assert_eq!(code, Some(3), "{output}");
    for expected in ["has no share of the key", "Export from cosigners 1, 2 and 3"] {
        assert!(output.contains(expected), "{output}");
    }

    // A share holder cannot know whether the new member has received a share in the meantime.
    cluster.terminate(1);
    let output = run_state_ok(&cluster, 1, &["export"]);
    assert!(output.contains("Export from every cosigner in the member list"), "{output}");
}

/// Previous shares cannot sign while the current ones are in use. Cosigner 4 replaces the offline
/// cosigner 3 as a share holder, and does not restart. Then 3 returns, and the disk of 1 is rolled
/// back to before the reshare.
#[test]
fn previous_shares_cannot_sign_when_the_new_holder_has_not_restarted() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);

    cluster.kill(3);
    let (new, address) = admit(&mut cluster);
    let before = disk::snapshot(&mut cluster, 1, ".", "before");
    let change = ["--add", &address, "--remove", "3"];
    without_reload(&cluster, new, || all_reshare(&cluster, &[2, new, 1], &change));

    cluster.kill(1);
    disk::copy(&before, cluster.home(1));
    cluster.start(3);
    cluster.start(1);
    wait::some(TIMEOUT, || "cosigner 1 to recover".into(), || poll_recovered(&cluster, 1));

    // Cosigners 1 and 3 must refuse, because 2 and 4 can sign another block at the same height.
    cluster.kill(2);
    cluster.kill(new);
    assert_refuses(&cluster, &mut mock_node, 20, 1);

    cluster.kill(1);
    cluster.kill(3);
    cluster.add_validator_at(&[new], &mock_node.address());
    cluster.start(2);
    cluster.start(new);
    assert_signs(&mut mock_node, 20, 2);
    double_sign_oracle::assert_one_complete_content(
        &double_sign_oracle::collect(&cluster.logs()),
        2,
    );
}

/// A new member and a cosigner with a restored disk both adopt the ceiling of their peers.
#[test]
fn new_and_restored_cosigners_adopt_the_ceiling_of_their_peers() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 99, 1);
    stop_all(&mut cluster);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);

    for id in [1, 2, 3] {
        run_state_ok(&cluster, id, &["ceiling", "--height", "100"]);
    }
    start_and_recover(&mut cluster, &[1, 2, 3]);
    assert_signs(&mut mock_node, 100, 1);
    assert_refuses(&cluster, &mut mock_node, 101, 1);

    cluster.terminate(1);
    disk::copy(&before, cluster.home(1));
    start_and_recover(&mut cluster, &[1]);
    let ceiling = |cluster: &Cluster, id| cluster.status(id)["chains"][0]["ceiling"].clone();
    assert_eq!(ceiling(&cluster, 1), 100);

    let (new, address) = admit(&mut cluster);
    all_reshare(&cluster, &[new, 1, 2, 3], &["--add", &address]);
    cluster.add_validator_at(&[new], &mock_node.address());
    cluster.terminate(new);
    start_and_recover(&mut cluster, &[new]);
    assert_eq!(ceiling(&cluster, new), 100);

    leave(&mut cluster, &[2]);
    assert_refuses(&cluster, &mut mock_node, 101, 2);

    // Clearing the ceiling on only one cosigner does not lift it.
    let rest = stop_all(&mut cluster);
    let output = run_state_ok(&cluster, 1, &["ceiling", "--clear"]);
    assert!(output.contains("on the threshold number"), "{output}");
    start_and_recover(&mut cluster, &rest);
    assert_eq!(ceiling(&cluster, 1), 100, "the peers must restore the ceiling");

    let rest = stop_all(&mut cluster);
    for id in &rest {
        run_state_ok(&cluster, *id, &["ceiling", "--clear"]);
    }
    start_and_recover(&mut cluster, &rest);
    assert_signs(&mut mock_node, 101, 1);
}

/// Adds the chain `other-1` to a stopped standalone signer. Returns its mock node and public key.
fn add_other_chain(cluster: &Cluster) -> (MockNode, PublicKey) {
    let home = cluster.home(1);
    let file = cluster.directory().join("other.json");
    let public = PublicKey::ed25519(key::write_throwaway(&file));
    let mut mock_node = MockNode::listen_for("other-1");
    mock_node.verify_with(public.clone());

    let tables = format!(
        "\n[[chain]]\nid = \"other-1\"\nkey = {{ backend = \"file\", path = \"{}\" }}\npublic_key = \"{}\"\n\n[[validator]]\n\
         chain_id = \"other-1\"\naddress = \"{}\"\n",
        file.display(),
        public.base64(),
        mock_node.address()
    );
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    fs::write(home.join("cosigner.toml"), settings + &tables).unwrap();

    run_state_ok(cluster, 1, &["init", "--chain-id", "other-1", "--never-signed"]);
    (mock_node, public)
}

/// A standalone signer's rollback also applies to a chain that it has not served since the reboot.
#[test]
fn standalone_rollback_applies_to_a_chain_not_served_since_the_reboot() {
    let (mut cluster, mut first) = start_cluster(ClusterSpec::file(1));
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let [without_chain, with_chain] =
        ["without", "with"].map(|name| cluster.directory().join(name));
    disk::copy(&home, &without_chain);

    let (mut second, _) = add_other_chain(&cluster);
    disk::copy(&home, &with_chain);
    cluster.start(1);
    assert_signs(&mut second, 10, 1);
    cluster.terminate(1);

    cluster.reboot(1);
    disk::copy(&without_chain, &home);
    cluster.start(1);
    assert_signs(&mut first, 10, 1);
    cluster.terminate(1);

    disk::copy(&with_chain, &home);
    run_state_ok(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "20"]);
    assert!(
        refused_start(cluster.start_command(1, &home)).contains("--chain-id other-1 --height H")
    );

    run_state_ok(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "20"]);
    cluster.start(1);
    assert_refuses(&cluster, &mut second, 10, 2);
    assert_signs(&mut second, 21, 1);
}

/// A rollback also applies to a chain that was unconfigured during this boot. That chain's
/// watermark keeps the write count of the older image, so by that count the newer image looks
/// current.
#[test]
fn standalone_rollback_applies_to_a_chain_unconfigured_during_this_boot() {
    let (mut cluster, _first) = start_cluster(ClusterSpec::file(1));
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let settings = cluster.home(1).join("cosigner.toml");
    let without_chain = fs::read(&settings).unwrap();
    let (mut second, _) = add_other_chain(&cluster);

    let [older_image, newer_image] =
        ["monday", "tuesday"].map(|name| cluster.directory().join(name));
    for (image, height) in [(&older_image, 10), (&newer_image, 20)] {
        disk::copy(&home, image);
        cluster.start(1);
        assert_signs(&mut second, height, 1);
        cluster.terminate(1);
    }

    disk::copy(&older_image, &home);
    run_state_ok(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "25"]);
    fs::write(&settings, without_chain).unwrap();
    for _ in 0..2 {
        cluster.reboot(1);
        cluster.start(1);
        cluster.wait_ready(1);
        cluster.terminate(1);
    }

    disk::copy(&newer_image, &home);
    assert!(
        refused_start(cluster.start_command(1, &home)).contains("--chain-id other-1 --height H")
    );

    run_state_ok(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "30"]);
    run_state_ok(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "30"]);
    cluster.start(1);
    assert_refuses(&cluster, &mut second, 20, 2);
    assert_signs(&mut second, 31, 1);
}

/// After a rollback, a standalone signer refuses to start until every chain is raised. The error
/// names each chain that still needs it.
#[test]
fn rolled_back_standalone_signer_starts_only_after_every_chain_is_raised() {
    let (mut cluster, mut first) = start_cluster(ClusterSpec::file(1));
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let (mut second, public) = add_other_chain(&cluster);

    cluster.start(1);
    assert_signs(&mut first, 10, 1);
    assert_signs(&mut second, 10, 1);
    cluster.terminate(1);
    let before = cluster.directory().join("before");
    disk::copy(&home, &before);

    cluster.start(1);
    assert_signs(&mut first, 13, 1);
    assert_signs(&mut second, 13, 1);
    cluster.terminate(1);
    disk::copy(&before, &home);

    let assert_start_refused = |cluster: &mut Cluster, chains: &[&str]| {
        let log_offset = cluster.log(1).len();
        cluster.start(1);
        assert_eq!(cluster.wait_ended(1).code(), Some(3));
        let output = cluster.log(1).split_off(log_offset);
        for chain in [CHAIN, "other-1"] {
            let remedy = format!("--chain-id {chain} --height H");
            assert_eq!(output.contains(&remedy), chains.contains(&chain), "{chain}: {output}");
        }
        let rest = output.replace("remove the chain from cosigner.toml", "");
        assert!(!rest.to_lowercase().contains("remove"), "{output}");
    };

    assert_start_refused(&mut cluster, &[CHAIN, "other-1"]);
    run_state_ok(&cluster, 1, &["raise", "--chain-id", CHAIN, "--height", "20"]);
    assert_start_refused(&mut cluster, &["other-1"]);

    // Recreating a lost watermark as never signed is not enough, even if the history is lost too.
    for history in ["history-1", "history-2"] {
        cosigner::fs::remove_if_exists(&home.join("state").join(history)).unwrap();
    }
    let lost_file_name = watermark::file_name(&ChainId::new("other-1").unwrap(), &public.id());
    fs::remove_file(home.join("state/watermarks").join(lost_file_name)).unwrap();
    run_state_ok(&cluster, 1, &["init", "--chain-id", "other-1", "--never-signed"]);
    assert_start_refused(&mut cluster, &["other-1"]);

    run_state_ok(&cluster, 1, &["raise", "--chain-id", "other-1", "--height", "20"]);
    cluster.start(1);
    cluster.wait_ready(1);
    for mock_node in [&mut first, &mut second] {
        assert_refuses(&cluster, mock_node, 13, 2);
        assert_signs(mock_node, 21, 2);
    }
}

/// A standalone signer refuses to recreate a watermark below the last signature in its history.
#[test]
fn standalone_signer_refuses_to_recreate_a_watermark_below_its_history() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 6, 1);
    cluster.terminate(1);

    let file = disk::watermark_file(cluster.home(1));
    let old_state = cluster.directory().join("priv_validator_state.json");
    fs::write(&old_state, r#"{"height": "6", "round": 0, "step": 2}"#).unwrap();
    let assert_command_refused = |args: &[&str]| {
        let (code, output) = run_state(&cluster, 1, args);
        assert!(
            code == Some(3) && output.contains("the key signed at 6/0/3"),
            "{args:?}: {output}"
        );
    };

    fs::write(&file, "damaged").unwrap();
    assert_command_refused(&["raise", "--height", "5"]);
    fs::remove_file(&file).unwrap();
    assert_command_refused(&["init", "--height", "5"]);
    assert_command_refused(&["init", "--never-signed"]);
    assert_command_refused(&["import", "--from", "cometbft", old_state.to_str().unwrap()]);

    run_state_ok(&cluster, 1, &["init", "--height", "6"]);
    start_and_recover(&mut cluster, &[1]);
    assert_refuses(&cluster, &mut mock_node, 6, 2);
    assert_signs(&mut mock_node, 7, 1);
}

/// A standalone signer's history reveals a stale watermark file, even after a reboot.
#[test]
fn standalone_history_reveals_a_stale_watermark_after_a_reboot() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let file = disk::watermark_file(cluster.home(1));
    let older = fs::read(&file).unwrap();
    start_and_recover(&mut cluster, &[1]);
    assert_signs(&mut mock_node, 6, 1);
    cluster.terminate(1);

    cluster.reboot(1);
    fs::write(&file, older).unwrap();
    let output = refused_start(cluster.start_command(1, cluster.home(1)));
    assert!(output.contains("gone back in time"), "{output}");

    let (code, output) = run_state(&cluster, 1, &["raise", "--height", "5"]);
    assert!(code == Some(3) && output.contains("the key signed at 6/0/3"), "{output}");
    run_state_ok(&cluster, 1, &["raise", "--height", "6"]);
    start_and_recover(&mut cluster, &[1]);
    assert_refuses(&cluster, &mut mock_node, 6, 2);
    assert_signs(&mut mock_node, 7, 1);

    // After a test network is reset, a watermark below the history is not a rollback.
    cluster.terminate(1);
    let reset = ["reset", "--chain-id", CHAIN];
    let (code, output) =
        run_state_with(cluster.home(1), cluster.boot_record_dir(1), &format!("{CHAIN}\n"), &reset);
    assert_eq!(code, Some(0), "{output}");
    cluster.reboot(1);
    start_and_recover(&mut cluster, &[1]);
    assert_signs(&mut mock_node, 1, 1);
}

/// Commands warn about another signer if the watermark is damaged, missing or possibly stale.
#[test]
fn state_commands_warn_of_another_signer_if_the_watermark_is_lost_or_stale() {
    let (mut cluster, _mock_node) = start_cluster(ClusterSpec::file(1));
    cluster.terminate(1);
    let file = disk::watermark_file(cluster.home(1));
    let warns = |args: &[&str]| {
        let (_, output) = run_state(&cluster, 1, args);
        output.contains("another signer now signs for this chain")
            || output.contains("another signer has taken over this chain")
    };

    assert!(!warns(&["raise", "--height", "5"]), "an intact watermark must cause no warning");
    fs::write(&file, "").unwrap();
    for args in [&["show"][..], &["show", "--json"], &["raise", "--height", "6"]] {
        assert!(warns(args), "{args:?}");
    }

    fs::remove_file(&file).unwrap();
    assert!(warns(&["init", "--height", "7"]));
    cluster.reboot(1);
    assert!(warns(&["raise", "--height", "8"]), "an unverified disk must cause a warning");
}

/// A standalone signer detects a rollback wherever its boot record is. It runs as a service, then
/// by hand in a login session, and then as a service again with the disk from the first run.
#[test]
fn standalone_signer_detects_a_rollback_across_runtime_directories() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let home = cluster.home(1).to_owned();
    unset_boot_record_dir(&home);
    let service = cluster.boot_record_dir(1).to_owned();
    let login = cluster.other_boot_record_dir();
    let start_in = |cluster: &mut Cluster, runtime_dir: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("RUNTIME_DIRECTORY", runtime_dir);
        cluster.start_by(1, start);
    };

    let before = cluster.directory().join("before");
    start_in(&mut cluster, &service);
    assert_signs(&mut mock_node, 5, 1);
    cluster.terminate(1);
    disk::copy(&home, &before);
    start_in(&mut cluster, &login);
    assert_signs(&mut mock_node, 8, 1);
    cluster.terminate(1);

    disk::copy(&before, &home);
    start_in(&mut cluster, &service);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));

    // The image is taken during a login session, whose runtime directory is deleted afterwards.
    run_state_ok(&cluster, 1, &["raise", "--height", "8"]);
    start_in(&mut cluster, &service);
    assert_signs(&mut mock_node, 9, 1);
    cluster.terminate(1);
    start_in(&mut cluster, &login);
    assert_signs(&mut mock_node, 10, 1);
    disk::copy(&home, &before);
    assert_signs(&mut mock_node, 11, 1);
    cluster.terminate(1);

    fs::remove_dir_all(&login).unwrap();
    disk::copy(&before, &home);
    start_in(&mut cluster, &service);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// A rolled-back disk is refused in every environment, and after a reboot, until it is raised. The
/// image does not record where the boot record is, like one from before the first start.
#[test]
fn rolled_back_disk_is_refused_across_environments_and_reboots_until_raised() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let home = cluster.home(1).to_owned();
    unset_boot_record_dir(&home);
    let image = cluster.directory().join("image");
    fs::remove_file(home.join("state/witness_dir")).unwrap();
    disk::copy(&home, &image);

    let runtime_dir = cluster.other_boot_record_dir();
    let [login, service, next_boot] = ["login", "service", "next"].map(|name| {
        let place = runtime_dir.join(name);
        DirBuilder::new().mode(0o700).create(&place).unwrap();
        place
    });
    let start_in = |cluster: &mut Cluster, unit: Option<&Path>, login: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("XDG_RUNTIME_DIR", login);
        if let Some(unit) = unit {
            start.env("RUNTIME_DIRECTORY", unit);
        }
        cluster.start_by(1, start);
    };

    start_in(&mut cluster, None, &login);
    assert_signs(&mut mock_node, 8, 1);
    cluster.terminate(1);

    disk::copy(&image, &home);
    start_in(&mut cluster, Some(&service), &login);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));

    // A command that refuses the disk also records the rollback.
    disk::copy(&image, &home);
    let (code, output) = run_state_with(&home, &login, "", &["ceiling", "--height", "70"]);
    assert!(code == Some(3) && output.contains("gone back in time"), "{output}");
    start_in(&mut cluster, None, &next_boot);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));

    let (code, output) = run_state_with(&home, &next_boot, "", &["raise", "--height", "8"]);
    assert_eq!(code, Some(0), "{output}");
    start_in(&mut cluster, None, &next_boot);
    assert_refuses(&cluster, &mut mock_node, 8, 2);
    assert_signs(&mut mock_node, 9, 1);
}

/// Exports are refused while a cosigner may not know what the previous share holders have signed.
#[test]
fn export_is_refused_while_a_change_of_holders_is_unsettled() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    stop_all(&mut cluster);

    let set_unsettled = |previous_holders: Option<&BTreeSet<MemberId>>| {
        let keys = Keystore::open(&cluster.home(1).join("keys")).unwrap();
        keys.set_unsettled(&ChainId::new(CHAIN).unwrap(), previous_holders).unwrap();
    };
    set_unsettled(Some(&[1, 2, 3].map(|id| MemberId::new(id).unwrap()).into()));
    assert_exports_refused(&cluster, "`cosigner reshare`, repeat that command");

    set_unsettled(None);
    run_state_ok(&cluster, 1, &["export"]);
}

/// Exports are refused on a cosigner that knows of a later share generation than its own.
#[test]
fn export_is_refused_if_a_newer_share_generation_is_known() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    stop_all(&mut cluster);

    let dir = cluster.home(1).join("state/watermarks");
    let chain = ChainId::new(CHAIN).unwrap();
    let (mut file, ..) = WatermarkFile::open(&dir, &chain, &cluster.public_key().id()).unwrap();
    file.write(&file.record().clone().with_min_generation(2)).unwrap();
    drop(file);

    assert_exports_refused(&cluster, "other cosigners have a newer share generation");
}

/// Asserts that cosigner 1 exports neither its state nor a Horcrux shard, for the given reason.
#[track_caller]
fn assert_exports_refused(cluster: &Cluster, reason: &str) {
    let out = cluster.directory().join("exported.json");
    for export in [&["state", "export"][..], &["share", "export", "--to", "horcrux"]] {
        let flags = ["--chain-id", CHAIN, "--out", out.to_str().unwrap()];
        let (code, output) = support::cli::run(cluster.home(1), &[export, &flags].concat(), "");
        assert!(code == 3 && output.contains(reason) && !out.exists(), "{output}");
    }
}

/// A second home on the same machine cannot use a key that is in use, even if it also has another
/// chain.
#[test]
fn second_home_on_a_machine_cannot_use_a_key_that_is_in_use() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let copy = cluster.directory().join("copy");
    let runtime_dir = cluster.boot_record_dir(1).to_owned();
    disk::copy(cluster.home(1), &copy);
    let settings = fs::read_to_string(copy.join("cosigner.toml")).unwrap();
    let mut settings: toml::Table = settings.parse().unwrap();
    let chains = settings["chain"].as_array_mut().unwrap();
    let name = "priv_validator_key.json";
    fs::copy(cluster.directory().join(name), copy.join(name)).unwrap();
    chains[0]["key"]["path"] = name.into();

    let mut second = chains[0].clone();
    let public = key::write_throwaway(&copy.join("another.json"));
    second["key"]["path"] = "another.json".into();
    second["public_key"] = PublicKey::ed25519(public).base64().into();
    second["id"] = "another-1".into();
    chains.push(second);
    fs::write(copy.join("cosigner.toml"), settings.to_string()).unwrap();
    let init = ["init", "--chain-id", "another-1", "--never-signed"];
    assert_eq!(run_state_with(&copy, &runtime_dir, "", &init).0, Some(0));

    cluster.start(1);
    assert_signs(&mut mock_node, 4, 1);
    let mut second_start = cluster.start_command(1, &copy);
    let second_start = second_start.args(["--ops-listen", ""]).output().unwrap();
    let output = String::from_utf8(second_start.stderr).unwrap();
    assert_eq!(second_start.status.code(), Some(3), "{output}");
    assert!(
        output.contains("another cosigner process is already running on this machine"),
        "{output}"
    );

    // Nor can a command prepare the second home for signing.
    let raise = ["raise", "--chain-id", CHAIN, "--height", "9"];
    let (code, output) = run_state_with(&copy, &runtime_dir, "", &raise);
    assert_eq!(code, Some(3), "{output}");
    assert!(
        output.contains("another cosigner process is already running on this machine"),
        "{output}"
    );
}

/// A newer disk image does not bring back a chain that was removed from a standalone signer's
/// settings.
///
/// An older image is restored, its chain is removed as the error suggests, and another signer takes
/// over. Then a newer image is restored. The result is the same after a reboot, which erases the
/// boot record.
#[test]
fn newer_image_does_not_reactivate_a_chain_removed_from_a_standalone_signer() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    let images = [1..=2, 3..=30].map(|heights| {
        let name = format!("at-{}", heights.end());
        heights.for_each(|height| assert_signs(&mut mock_node, height, 1));
        disk::snapshot(&mut cluster, 1, ".", &name)
    });

    let check = |cluster: &Cluster| {
        let mut check = command();
        check
            .env("XDG_RUNTIME_DIR", cluster.boot_record_dir(1))
            .args(["config", "check", "--home"]);
        check.arg(cluster.home(1)).output().unwrap().status.code()
    };
    cluster.terminate(1);

    for is_rebooted in [false, true] {
        if is_rebooted {
            cluster.reboot(1);
        }

        disk::copy(&images[0], cluster.home(1));
        let is_rejected = check(&cluster) == Some(3);
        assert_eq!(is_rejected, !is_rebooted, "only a reboot may hide the rollback");

        fs::write(cluster.home(1).join("cosigner.toml"), "").unwrap();
        let stopped = cluster.start_command(1, cluster.home(1)).output().unwrap();
        assert_eq!(stopped.status.code(), Some(2));

        // Removing the chain does not make the rejected image count as current.
        let settings = fs::read(images[0].join("cosigner.toml")).unwrap();
        fs::write(cluster.home(1).join("cosigner.toml"), settings).unwrap();
        assert_eq!(check(&cluster) == Some(3), !is_rebooted);

        disk::copy(&images[1], cluster.home(1));
        cluster.start(1);
        assert_eq!(cluster.wait_ended(1).code(), Some(3), "{is_rebooted}: {}", cluster.log(1));
    }
}

/// A standalone signer records the handover of its last chain even though it keeps running to serve
/// keys over gRPC.
#[test]
fn standalone_signer_with_only_service_keys_records_the_chain_handover() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");
    cluster.terminate(1);

    let path = cluster.home(1).join("cosigner.toml");
    let mut settings: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    settings.remove("chain");
    settings.remove("validator");
    key::write_throwaway(&cluster.home(1).join("relayer.json"));
    let service = "[service]\nlisten = \"127.0.0.1:0\"\n[[service.key]]\nid = \"relayer\"\n\
                   key = { backend = \"file\", path = \"relayer.json\" }\n";
    fs::write(&path, format!("{settings}\n{service}")).unwrap();

    cluster.start(1);
    wait::some(TIMEOUT, || cluster.log(1), || cluster.log(1).contains("handed over").then_some(()));
    cluster.terminate(1);

    disk::copy(&image, cluster.home(1));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// A standalone signer refuses to start while a cluster member on its machine has the same key.
/// Both use the same boot record directory.
#[test]
fn standalone_signer_refuses_a_key_in_use_by_a_local_cluster_member() {
    let (cluster, mut mock_node) = start_cluster(ClusterSpec::file(2));
    assert_signs(&mut mock_node, 3, 1);
    let mut second_start = cluster.start_command(1, &second_home(&cluster));
    second_start.env("RUNTIME_DIRECTORY", cluster.boot_record_dir(1));
    let output = refused_start(second_start);
    assert!(
        output.contains("another cosigner process is already running on this machine"),
        "{output}"
    );
}

/// A standalone signer's only chain must be raised after it was removed and added back. The signer
/// does not start without a chain, so another signer may have used the key in the meantime.
#[test]
fn only_chain_of_a_standalone_signer_must_be_raised_when_added_back() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let path = cluster.home(1).join("cosigner.toml");
    let original = fs::read_to_string(&path).unwrap();
    fs::write(&path, "").unwrap();
    for is_first_start in [true, false] {
        assert_eq!(run_state_ok(&cluster, 1, &["show"]).contains("handed over"), !is_first_start);
        let stopped = cluster.start_command(1, cluster.home(1)).output().unwrap();
        let output = String::from_utf8(stopped.stderr).unwrap();
        assert_eq!(stopped.status.code(), Some(2), "{output}");
        assert!(
            output.contains("no [[chain]]") && output.contains("handed over") == is_first_start,
            "{output}"
        );
    }

    fs::write(&path, original).unwrap();
    cluster.start(1);
    assert_refuses(&cluster, &mut mock_node, 4, 2);

    cluster.terminate(1);
    run_state_ok(&cluster, 1, &["raise", "--height", "4"]);
    cluster.start(1);
    assert_signs(&mut mock_node, 5, 1);
}

/// When a chain is removed from the settings, a start first invalidates earlier images of the disk,
/// and only then marks the chain as handed over. Here the start fails at the second write. Had it
/// crashed just after that write, `state show` would have told the operator that another signer may
/// start.
#[test]
fn disk_is_invalidated_before_a_removed_chain_is_marked_as_handed_over() {
    for spec in [ClusterSpec::file(1), ClusterSpec::new(2, 3)] {
        let (mut cluster, mut mock_node) = start_cluster(spec);
        assert_signs(&mut mock_node, 3, 1);
        let is_standalone = stop_all(&mut cluster).len() == 1;

        let path = cluster.home(1).join("cosigner.toml");
        let original = fs::read_to_string(&path).unwrap();
        remove_chains(&cluster, 1);
        let locked_file = fs::File::open(disk::watermark_file(cluster.home(1))).unwrap();
        locked_file.lock().unwrap();
        cluster.start(1);
        assert!(!cluster.wait_ended(1).success());

        drop(locked_file);
        fs::write(&path, original).unwrap();
        cluster.start(1);
        if is_standalone {
            assert_eq!(cluster.wait_ended(1).code(), Some(3))
        } else {
            cluster.wait_recovery_blocked_on(1, &[2, 3])
        }
    }
}

/// A command that may be meant for an unconfigured chain is not applied to the configured one.
#[test]
fn commands_require_a_chain_id_if_an_unconfigured_chain_has_a_watermark() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let out = ChainId::new("out-1").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let record =
        Record::floor(Height::new(10).unwrap(), UnixMillis(1)).with_ceiling(Height::new(12).ok());
    WatermarkFile::create(&cluster.home(1).join("state/watermarks"), &out, &key, &record).unwrap();

    let export = ["state", "export", "--disk-is-never-restored"];
    for (args, expected) in [
        (&export[..], "several chains found, so pass --chain-id"),
        (&["begin", "--state-height", "15"], "several chains found, so pass --chain-id"),
        (&["state", "ceiling", "--clear"], "several chains found, so pass --chain-id"),
        (&["state", "export", "--chain-id", "out-1"], "add its [[chain]] table back"),
    ] {
        let (code, output) = support::cli::run(cluster.home(1), args, "");
        assert!(code == 2 && output.contains(expected), "{output}");
    }
}

/// A boot record from before `state rejoin` does not prove an image from that time, even if the new
/// state has used another boot record directory.
#[test]
fn boot_record_from_before_a_rejoin_does_not_verify_an_image() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let home = cluster.home(1).to_owned();
    // Put the boot record in the default directory, which every start by this user finds.
    unset_boot_record_dir(&home);
    fs::remove_file(home.join("state/witness_dir")).unwrap();
    start_and_recover(&mut cluster, &[1, 2, 3]);
    cluster.terminate(1);
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);

    fs::remove_dir_all(home.join("state")).unwrap();
    confirm_state_command(&home, "rejoin", "rejoin");
    let mut start_command = cluster.start_command(1, &home);
    start_command.env("RUNTIME_DIRECTORY", cluster.other_boot_record_dir());
    cluster.start_by(1, start_command);
    wait::some(TIMEOUT, || cluster.log(1), || poll_recovered(&cluster, 1));
    stop_all(&mut cluster);

    disk::copy(&image, &home);
    let (code, output) = run_state(&cluster, 1, &["export"]);
    assert!(code == Some(3) && output.contains("this disk is unverified"), "{output}");
}

/// A boot record in a custom `witness_dir` does not prove a newer image after an older image, which
/// does not name that directory, has run.
#[test]
fn custom_boot_record_does_not_verify_an_image_after_an_older_one_has_run() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    let home = cluster.home(1).to_owned();
    let runtime_dir = cluster.boot_record_dir(1).display().to_string();
    start_and_recover(&mut cluster, &[1, 2, 3]);
    let [older, newer] = ["older", "newer"].map(|name| cluster.directory().join(name));
    cluster.terminate(1);
    disk::copy(&home, &older);

    let custom_dir = cluster.other_boot_record_dir().display().to_string();
    support::cluster::edit(&cluster, 1, |text| text.replace(&runtime_dir, &custom_dir));
    start_and_recover(&mut cluster, &[1]);
    cluster.terminate(1);
    disk::copy(&home, &newer);

    disk::copy(&older, &home);
    start_and_recover(&mut cluster, &[1]);
    stop_all(&mut cluster);

    disk::copy(&newer, &home);
    let (code, output) = run_state(&cluster, 1, &["export"]);
    assert!(code == Some(3) && output.contains("can make the new signer double-sign"), "{output}");
}

/// Empty settings make a cluster member exit without marking its chain as handed over.
#[test]
fn empty_settings_do_not_hand_over_the_chain_of_a_cluster_member() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3));
    fs::write(cluster.home(1).join("cosigner.toml"), "").unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(2));
    let files = watermark::list(&cluster.home(1).join("state/watermarks")).unwrap();
    assert_eq!(files[0].as_ref().unwrap().record.inactive_reason(), None);
}

/// After a reboot, a standalone signer exports its state only with `--disk-is-never-restored`.
#[test]
fn standalone_export_after_a_reboot_requires_disk_is_never_restored() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    let (code, output) = run_state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{output}");
    assert!(output.contains("--state-height"), "{output}");
    assert!(run_state_ok(&cluster, 1, &["export", "--disk-is-never-restored"]).contains("\"3\""));
}

/// A command's write after a reboot does not prove the disk, and an image from before that write
/// counts as rolled back.
#[test]
fn command_write_after_a_reboot_verifies_neither_the_disk_nor_an_older_image() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);
    cluster.reboot(1);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);

    run_state_ok(&cluster, 1, &["ceiling", "--height", "3"]);
    let (code, output) = run_state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{output}");

    disk::copy(&before, cluster.home(1));
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// A command that cannot see the boot record does not hide a rollback by writing to the disk. The
/// image does not record where the boot record is, like one from before the first start.
#[test]
fn command_without_the_boot_record_does_not_hide_a_rollback() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    let image = cluster.directory().join("image");
    assert_signs(&mut mock_node, 2, 1);
    cluster.terminate(1);
    disk::copy(cluster.home(1), &image);
    cluster.start(1);
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    disk::copy(&image, cluster.home(1));
    forget_start_count(&cluster);
    fs::remove_file(cluster.home(1).join("state/witness_dir")).unwrap();

    let other_runtime_dir = cluster.other_boot_record_dir();
    for height in ["1000", "999"] {
        let (code, output) = run_state_with(
            cluster.home(1),
            &other_runtime_dir,
            "",
            &["ceiling", "--height", height],
        );
        assert_eq!(code, Some(0), "{output}");
    }

    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// A standalone signer distinguishes two images of its disk. The older image is restored during a
/// reboot, which is undetectable, and signs. The newer image is then refused, although it was
/// written more often.
#[test]
fn standalone_signer_refuses_a_newer_image_after_an_older_one_has_signed() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    let images = [1..=3, 4..=20].map(|heights| {
        let name = format!("at-{}", heights.end());
        heights.for_each(|height| assert_signs(&mut mock_node, height, 1));
        disk::snapshot(&mut cluster, 1, ".", &name)
    });
    cluster.terminate(1);

    cluster.reboot(1);
    disk::copy(&images[0], cluster.home(1));
    cluster.start(1);
    assert_signs(&mut mock_node, 26, 1);
    cluster.terminate(1);

    disk::copy(&images[1], cluster.home(1));
    forget_start_count(&cluster);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// `state export` always refuses a rolled-back disk, and refuses an unverified disk unless the
/// operator passes `--disk-is-never-restored`.
#[test]
fn export_refuses_a_stale_or_unverified_disk() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    // Without cosigner 3, cosigner 1 must take part.
    cluster.kill(3);
    assert_signs(&mut mock_node, 90, 1);
    cluster.start(3);
    cluster.wait_peers_connected();
    cluster.terminate(1);
    let before = cluster.directory().join("before");
    disk::copy(cluster.home(1), &before);

    // The boot record proves the disk, and the first export does not invalidate that proof.
    for _ in 0..2 {
        assert!(run_state_ok(&cluster, 1, &["export"]).contains("\"90\""));
    }

    run_state_ok(&cluster, 1, &["raise", "--height", "90"]);
    cluster.start(1);
    cluster.wait_peers_connected();
    cluster.wait_ready(1);
    assert_signs(&mut mock_node, 100, 1);
    cluster.terminate(1);

    disk::copy(&before, cluster.home(1));
    let never_restored = ["export", "--disk-is-never-restored"];
    for args in [&never_restored[..1], &never_restored] {
        let (code, output) = run_state(&cluster, 1, args);
        assert_eq!(code, Some(3), "{output}");
        assert!(
            output.contains("this disk was rolled back") && output.contains("--state-height"),
            "{output}"
        );
    }

    cluster.reboot(1);
    let (code, output) = run_state(&cluster, 1, &never_restored);
    assert!(
        code == Some(3) && output.contains("this disk was rolled back"),
        "the rollback must be remembered after a reboot: {output}"
    );

    disk::copy(&before, cluster.home(1));
    let (code, output) = run_state(&cluster, 1, &["export"]);
    assert_eq!(code, Some(3), "{output}");
    assert!(output.contains("this disk is unverified"), "{output}");
    assert!(
        run_state_ok(&cluster, 1, &never_restored).contains("\"90\""),
        "the flag must allow it"
    );
}

/// A command warns if it cannot find the boot record, which could then still prove an older disk.
/// This happens in a container that does not mount the boot record directory.
#[test]
fn command_warns_if_it_cannot_find_the_boot_record() {
    let (mut cluster, _) = start_cluster(ClusterSpec::new(2, 3));
    cluster.wait_ready(1);
    cluster.terminate(1);

    let runtime_dir = cluster.boot_record_dir(1);
    let hidden_dir = cluster.boot_record_dir(1).with_extension("away");
    fs::rename(runtime_dir, &hidden_dir).unwrap();
    let ceiling = |height| run_state_ok(&cluster, 1, &["ceiling", "--height", height]);
    assert!(ceiling("200").contains("cannot find the boot record of this cosigner's last start"));

    let _ = fs::remove_dir_all(runtime_dir);
    fs::rename(&hidden_dir, runtime_dir).unwrap();
    assert!(!ceiling("201").contains("boot record"));
}

/// `state trust-disk` is valid for one start, so restoring an image does not bring the trust back.
#[test]
fn restoring_an_image_does_not_reinstate_trust_disk() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    cluster.terminate(3);

    cluster.terminate(1);
    cluster.reboot(1);
    trust_disk(cluster.home(1));
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    start_and_recover(&mut cluster, &[1]);
    assert_signs(&mut mock_node, 20, 1);

    cluster.terminate(1);
    disk::copy(&image, cluster.home(1));
    cluster.terminate(2);
    // The rollback must be handled even without the boot record.
    cluster.reboot(1);
    cluster.start(3);
    cluster.start(1);
    cluster.wait_recovery_blocked_on(1, &[2]);

    // Ask twice, because a trusted disk waits 5 s for its peers before it signs.
    assert_refuses(&cluster, &mut mock_node, 20, 2);
    assert_refuses(&cluster, &mut mock_node, 20, 2);
}

/// `state trust-disk` on one machine invalidates the boot record on another.
///
/// The disk moves to a second machine, where the operator trusts it. An image of it is then
/// restored on the first machine, which has not rebooted and still has the boot record for that
/// image.
#[test]
fn trust_disk_invalidates_the_boot_record_on_another_machine() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    cluster.terminate(1);

    let home = cluster.home(1).to_owned();
    unset_boot_record_dir(&home);
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);

    let first = cluster.boot_record_dir(1).to_owned();
    let hidden_dir = cluster.boot_record_dir(1).with_extension("away");
    fs::rename(&first, &hidden_dir).unwrap();
    let second = cluster.other_boot_record_dir();
    let start_on = |cluster: &mut Cluster, runtime_dir: &Path| {
        let mut start = cluster.start_command(1, &home);
        start.env("RUNTIME_DIRECTORY", runtime_dir).env("XDG_RUNTIME_DIR", runtime_dir);
        cluster.start_by(1, start);
    };

    cluster.terminate(3);
    let (code, output) = run_state_with(&home, &second, "trust\n", &["trust-disk"]);
    assert_eq!(code, Some(0), "{output}");
    start_on(&mut cluster, &second);
    assert_signs(&mut mock_node, 20, 1);

    // Cosigner 3 was offline, and learns of the new incarnation from a later start. A planned
    // stop would begin yet another one.
    cluster.kill(1);
    start_on(&mut cluster, &second);
    cluster.start(3);
    cluster.wait_peers_connected();
    cluster.terminate(1);
    cluster.terminate(2);

    disk::copy(&image, &home);
    fs::rename(&hidden_dir, &first).unwrap();
    start_on(&mut cluster, &first);
    // Cosigner 3 may have the signature through Raft, so a refusal alone would prove nothing.
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
    assert_refuses(&cluster, &mut mock_node, 20, 2);
}

/// A command's writes do not make a rolled-back disk trustworthy. The image is so recent that the
/// writes of one command make up the difference in the write count.
#[test]
fn trust_disk_refuses_a_rolled_back_disk_after_command_writes() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 2));
    assert_signs(&mut mock_node, 10, 1);
    let image = disk::snapshot(&mut cluster, 1, "state", "image");
    assert_signs(&mut mock_node, 11, 1);
    cluster.terminate(1);
    disk::restore_state(&cluster, 1, &image);

    run_state_ok(&cluster, 1, &["ceiling", "--height", "1000"]);
    let (code, output) =
        run_state_with(cluster.home(1), cluster.boot_record_dir(1), "trust\n", &["trust-disk"]);
    assert!(code == Some(3) && output.contains("this disk was rolled back"), "{output}");
}

/// A rollback that a command has detected is recorded, so `state trust-disk` is refused even after
/// a reboot.
#[test]
fn trust_disk_refuses_a_detected_rollback_after_a_reboot() {
    for first in ["trust-disk", "export"] {
        let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 2));
        assert_signs(&mut mock_node, 10, 1);
        let image = disk::snapshot(&mut cluster, 1, "state", "image");
        assert_signs(&mut mock_node, 11, 1);
        stop_all(&mut cluster);
        disk::restore_state(&cluster, 1, &image);

        for command in [first, "trust-disk"] {
            let (code, output) =
                run_state_with(cluster.home(1), cluster.boot_record_dir(1), "trust\n", &[command]);
            assert!(
                code == Some(3) && output.contains("this disk was rolled back"),
                "{first}: {output}"
            );
            cluster.reboot(1);
        }
    }
}

/// A rolled-back disk cannot be trusted after any number of starts, although each start writes to
/// it and makes it look newer.
#[test]
fn trust_disk_refuses_a_rolled_back_disk_after_repeated_starts() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    cluster.terminate(3);
    assert_signs(&mut mock_node, 10, 1);
    cluster.terminate(1);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);

    cluster.start(1);
    cluster.wait_ready(1);
    assert_signs(&mut mock_node, 11, 1);
    assert_signs(&mut mock_node, 12, 1);
    cluster.terminate(1);

    disk::copy(&image, cluster.home(1));
    for _ in 0..8 {
        let (code, output) =
            run_state_with(cluster.home(1), cluster.boot_record_dir(1), "trust\n", &["trust-disk"]);
        assert_eq!(code, Some(3), "{output}");
        assert!(output.contains("this disk was rolled back"), "{output}");
        cluster.start(1);
        cluster.wait_recovery_blocked_on(1, &[3]);
        cluster.terminate(1);
    }
}

/// A cosigner whose disk is known to be rolled back does not count in the state recovery of a
/// cosigner that has lost its disk. Cosigners 1 and 3 made the last signature and have both
/// forgotten it. Cosigner 2 has missed it, so they could otherwise recover without learning of it.
#[test]
fn rolled_back_cosigner_does_not_count_toward_recovery_of_a_lost_disk() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    let image = disk::snapshot(&mut cluster, 1, "state", "image");
    cluster.terminate(2);
    assert_signs(&mut mock_node, 10, 1);
    [1, 3].into_iter().for_each(|id| cluster.terminate(id));

    disk::restore_state(&cluster, 1, &image);
    disk::replace_machine(&cluster, 3);
    assert_eq!(
        run_state_with(cluster.home(3), cluster.boot_record_dir(3), "rejoin\n", &["rejoin"]).0,
        Some(0)
    );
    cluster.ids().into_iter().for_each(|id| cluster.start(id));

    // The boot record shows the rollback at first, and the recorded verdict does after a reboot.
    for _ in 0..2 {
        for (id, other) in [(1, 3), (3, 1)] {
            let expected =
                format!("waiting for cosigner {other}; 2 cosigners have lost their state");
            let status = || cluster.recovery_status(id).unwrap_or_default();
            wait::until(TIMEOUT, status, || status().contains(&expected));
        }
        assert_refuses(&cluster, &mut mock_node, 10, 2);
        cluster.terminate(1);
        cluster.reboot(1);
        cluster.start(1);
    }
}

/// A disk that a peer has shown to be stale cannot be trusted until state recovery ends. The
/// verdict must be on the disk, because the start that detects the rollback raises the incarnation
/// itself, and a reboot erases the boot record.
#[test]
fn trust_disk_refuses_a_rollback_detected_by_a_peer_until_recovery_ends() {
    let (mut cluster, _mock_node) = start_cluster(ClusterSpec::new(2, 3));
    let image = cluster.directory().join("image");
    let reboot = |cluster: &mut Cluster| {
        cluster.terminate(1);
        cluster.reboot(1);
    };
    let trust = |cluster: &Cluster| {
        run_state_with(cluster.home(1), cluster.boot_record_dir(1), "trust\n", &["trust-disk"])
    };

    reboot(&mut cluster);
    disk::copy(cluster.home(1), &image);
    for _ in 0..2 {
        cluster.start(1);
        cluster.wait_ready(1);
        reboot(&mut cluster);
    }

    cluster.terminate(3);
    disk::copy(&image, cluster.home(1));
    cluster.start(1);
    cluster.wait_recovery_blocked_on(1, &[3]);
    reboot(&mut cluster);
    let (code, output) = trust(&cluster);
    assert!(code == Some(3) && output.contains("this disk was rolled back"), "{output}");

    cluster.start(3);
    cluster.start(1);
    cluster.wait_ready(1);
    reboot(&mut cluster);
    assert_eq!(trust(&cluster).0, Some(0));
}

/// A start consumes `state trust-disk` even if the command used another runtime directory, so a
/// later start from that directory does not trust a restored image.
#[test]
fn start_consumes_trust_disk_from_another_runtime_directory() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    cluster.terminate(1);

    let home = cluster.home(1).to_owned();
    unset_boot_record_dir(&home);
    let login = cluster.other_boot_record_dir();
    let (code, output) = run_state_with(&home, &login, "trust\n", &["trust-disk"]);
    assert_eq!(code, Some(0), "{output}");
    let image = cluster.directory().join("image");
    disk::copy(&home, &image);

    start_and_recover(&mut cluster, &[1]);
    cluster.terminate(2);
    assert_signs(&mut mock_node, 20, 1);
    cluster.terminate(1);
    cluster.terminate(3);

    disk::copy(&image, &home);
    cluster.start(2);
    let mut by_hand = cluster.start_command(1, &home);
    by_hand.env("XDG_RUNTIME_DIR", &login);
    cluster.start_by(1, by_hand);
    cluster.wait_recovery_blocked_on(1, &[3]);
    assert_refuses(&cluster, &mut mock_node, 20, 2);
}

/// A chain that all cosigners have removed from `cosigner.toml` and added back signs only after
/// `state raise`, because another signer may have had the key in the meantime.
#[test]
fn chain_removed_by_all_cosigners_signs_again_only_after_state_raise() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 100, 1);

    let settings = |cluster: &Cluster, id| cluster.home(id).join("cosigner.toml");
    let strip_chains = |text: &str| {
        let mut all: toml::Table = text.parse().unwrap();
        all.remove("chain");
        all.remove("validator");
        all.to_string()
    };

    // If only one cosigner removes the chain, the others keep signing. It follows them once the
    // chain is added back.
    let original = fs::read_to_string(settings(&cluster, 3)).unwrap();
    cluster.terminate(3);
    fs::write(settings(&cluster, 3), strip_chains(&original)).unwrap();
    cluster.reboot(3);
    start_and_recover(&mut cluster, &[3]);
    assert_signs(&mut mock_node, 101, 1);

    cluster.terminate(3);
    let output = run_state_ok(&cluster, 3, &["show"]);
    assert!(
        output.contains("handed over"),
        "an unconfigured chain must stay handed over while the peers sign: {output}"
    );

    fs::write(settings(&cluster, 3), &original).unwrap();
    start_and_recover(&mut cluster, &[3]);
    let has_followed = || cluster.status(3)["chains"][0]["ceiling"].is_null();
    wait::until(TIMEOUT, || cluster.log(3), has_followed);

    let all = stop_all(&mut cluster);
    let original: Vec<String> =
        all.iter().map(|id| fs::read_to_string(settings(&cluster, *id)).unwrap()).collect();
    for (id, text) in all.iter().zip(&original) {
        fs::write(settings(&cluster, *id), strip_chains(text)).unwrap();
    }
    start_and_recover(&mut cluster, &all);

    stop_all(&mut cluster);
    for (id, text) in all.iter().zip(&original) {
        fs::write(settings(&cluster, *id), text).unwrap();
    }
    start_and_recover(&mut cluster, &all);
    assert_refuses(&cluster, &mut mock_node, 200, 2);
    assert!(cluster.logs().iter().any(|log| log.contains("handed over to another signer")));

    stop_all(&mut cluster);
    let output = run_state_ok(&cluster, 1, &["show"]);
    assert!(output.contains("handed over to another signer"), "{output}");

    for id in &all {
        run_state_ok(&cluster, *id, &["raise", "--height", "200"]);
    }
    start_and_recover(&mut cluster, &all);
    assert_refuses(&cluster, &mut mock_node, 200, 2);
    assert_signs(&mut mock_node, 201, 2);
}

#[test]
fn power_cuts_do_not_stop_a_chain_that_one_cosigner_has_removed() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    cluster.terminate(3);
    remove_chains(&cluster, 3);
    start_and_recover(&mut cluster, &[3]);

    for height in [11, 12] {
        power_cut(&mut cluster);
        assert_signs(&mut mock_node, height, 1);
    }
}

/// Kills and reboots all three cosigners, and waits until they have recovered.
fn power_cut(cluster: &mut Cluster) {
    for id in [1, 2, 3] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    start_and_recover(cluster, &[3, 1, 2]);
}

/// The key state and the ceiling of a cosigner, as `state show --json` prints them.
fn key_state_and_ceiling(cluster: &Cluster, id: usize) -> (String, Option<i64>) {
    let shown = run_state_ok(cluster, id, &["show", "--json"]);
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    (shown[0]["key_state"].as_str().unwrap().to_owned(), shown[0]["ceiling"].as_i64())
}

/// Runs the `state` command `set` (an export or a ceiling) on all cosigners of a 2-of-3 cluster,
/// and undoes it with `lift` on cosigners 1 and 2. Only cosigner 1 has a node.
fn cluster_with_limit_lifted_on_two(set: &[&str], lift: &[&str]) -> (Cluster, MockNode) {
    let mut mock_node = MockNode::listen();
    let spec = ClusterSpec::new(2, 3)
        .validator(1, mock_node.address())
        .log_level(double_sign_oracle::LOG_LEVEL);
    let mut cluster = Cluster::new(spec.give_up_after("never"));
    mock_node.verify_with(cluster.public_key());
    cluster.start_all();
    assert_signs(&mut mock_node, 10, 1);

    for id in stop_all(&mut cluster) {
        run_state_ok(&cluster, id, set);
    }
    for id in [1, 2] {
        run_state_ok(&cluster, id, lift);
    }
    start_and_recover(&mut cluster, &[1, 2, 3]);
    (cluster, mock_node)
}

#[test]
fn one_handed_over_cosigner_does_not_stop_a_reactivated_chain() {
    let (mut cluster, mut mock_node) =
        cluster_with_limit_lifted_on_two(&["export"], &["raise", "--height", "20"]);
    assert_signs(&mut mock_node, 21, 1);
    power_cut(&mut cluster);
    assert_signs(&mut mock_node, 22, 1);
    assert_eq!(key_state_and_ceiling(&cluster, 3).0, "active");

    // A new export takes effect again, even if one of its disks is restored.
    stop_all(&mut cluster);
    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    for id in [1, 3] {
        run_state_ok(&cluster, id, &["export"]);
    }
    disk::copy(&image, cluster.home(1));
    start_and_recover(&mut cluster, &[1, 2, 3]);
    assert_eq!(key_state_and_ceiling(&cluster, 1).0, "handed_over");
    assert_refuses(&cluster, &mut mock_node, 23, 1);
}

/// Each approval is undone by a restore before any peer hears of it.
#[test]
fn approvals_that_exist_only_in_images_do_not_lift_a_handover() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    for id in stop_all(&mut cluster) {
        run_state_ok(&cluster, id, &["export"]);
    }
    start_and_recover(&mut cluster, &[1, 2, 3]);

    for id in [2, 3] {
        cluster.terminate(id);
        let [before, approved] =
            ["before", "approved"].map(|name| cluster.directory().join(format!("{name}-{id}")));
        disk::copy(cluster.home(id), &before);
        run_state_ok(&cluster, id, &["raise", "--height", "20"]);

        // A start that reaches nobody lets this image catch up with the incarnation that the peers
        // will know. After all have rebooted, only the peers' disks then show that it is stale.
        let is_hidden = id == 3;
        if is_hidden {
            stop_all(&mut cluster);
            cluster.start(id);
            cluster.wait_recovery_blocked_on(id, &[1, 2]);
            cluster.terminate(id);
        }
        disk::copy(cluster.home(id), &approved);

        disk::copy(&before, cluster.home(id));
        cluster.reboot(id);
        start_and_recover(&mut cluster, if is_hidden { &[1, 2, 3] } else { &[2] });

        cluster.terminate(id);
        disk::copy(&approved, cluster.home(id));
        if is_hidden {
            for peer in [1, 2] {
                cluster.terminate(peer);
            }
            [1, 2, 3].into_iter().for_each(|each| cluster.reboot(each));
        } else {
            let output = run_state_ok(&cluster, id, &["raise", "--height", "21"]);
            assert!(output.contains("finish its state recovery"), "{output}");
        }
        start_and_recover(&mut cluster, if is_hidden { &[3, 1, 2] } else { &[2] });
        let has_warned = || cluster.log(id).contains("no longer count");
        wait::until(TIMEOUT, || cluster.log(id), has_warned);
    }

    // The key needs two new approvals.
    for (id, height) in [(1, 30), (2, 40)] {
        assert_refuses(&cluster, &mut mock_node, height - 1, 1);
        cluster.terminate(id);
        run_state_ok(&cluster, id, &["raise", "--height", &height.to_string()]);
        start_and_recover(&mut cluster, &[id]);
    }
    assert_signs(&mut mock_node, 41, 1);
}

#[test]
fn ceiling_kept_by_one_cosigner_does_not_return_to_its_peers() {
    let (mut cluster, mut mock_node) =
        cluster_with_limit_lifted_on_two(&["ceiling", "--height", "10"], &["ceiling", "--clear"]);
    power_cut(&mut cluster);
    assert_eq!([1, 2, 3].map(|id| key_state_and_ceiling(&cluster, id).1), [None; 3]);

    support::cli::transfer_leadership(&cluster, 1);
    assert_signs(&mut mock_node, 11, 1);
}

#[test]
fn trusted_disk_does_not_readopt_a_cleared_ceiling_from_its_only_peer() {
    let (mut cluster, mut mock_node) =
        cluster_with_limit_lifted_on_two(&["ceiling", "--height", "10"], &["ceiling", "--clear"]);
    for id in [1, 2] {
        cluster.kill(id);
        cluster.reboot(id);
    }
    trust_disk(cluster.home(1));

    start_and_recover(&mut cluster, &[1]);
    start_and_recover(&mut cluster, &[2]);
    assert_eq!([1, 2, 3].map(|id| key_state_and_ceiling(&cluster, id).1), [None; 3]);

    support::cli::transfer_leadership(&cluster, 1);
    assert_signs(&mut mock_node, 11, 1);
}

#[test]
fn ceiling_cleared_on_only_one_cosigner_is_restored_by_its_peers() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    for id in stop_all(&mut cluster) {
        run_state_ok(&cluster, id, &["ceiling", "--height", "10"]);
    }
    run_state_ok(&cluster, 1, &["ceiling", "--clear"]);

    start_and_recover(&mut cluster, &[1, 2, 3]);
    assert_eq!(key_state_and_ceiling(&cluster, 1).1, Some(10));
    assert_refuses(&cluster, &mut mock_node, 11, 1);
}

/// A chain that all cosigners have removed stays handed over while their disks are restored one at
/// a time.
#[test]
fn removed_chain_stays_handed_over_while_disks_are_restored_one_at_a_time() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    let all = stop_all(&mut cluster);
    let image = |id: usize| cluster.directory().join(format!("image-{id}"));
    let images: Vec<PathBuf> = all.iter().copied().map(image).collect();
    for (id, image) in all.iter().zip(&images) {
        disk::copy(cluster.home(*id), image);
        remove_chains(&cluster, *id);
    }
    start_and_recover(&mut cluster, &all);

    for (id, image) in all.iter().zip(&images) {
        cluster.kill(*id);
        cluster.reboot(*id);
        disk::copy(image, cluster.home(*id));
        start_and_recover(&mut cluster, &[*id]);
        assert_eq!(cluster.status(*id)["chains"][0]["key_state"], "handed_over");
    }
    assert_refuses(&cluster, &mut mock_node, 11, 1);
}

/// Creates the home of a standalone signer with a copy of the cluster's whole key.
fn second_home(cluster: &Cluster) -> PathBuf {
    let home = cluster.directory().join("alone");
    let copy = cluster.directory().join("copy.json");
    fs::copy(cluster.directory().join("priv_validator_key.json"), &copy).unwrap();
    let mut init = command();
    init.args(["init", "--chain-id", CHAIN, "--backend", "file", "--state-height", "9", "--path"]);
    assert!(init.arg(copy).arg("--home").arg(&home).output().unwrap().status.success());
    home
}

/// Runs a start that must be refused with exit code 3, and returns its stderr.
#[track_caller]
fn refused_start(mut start: Command) -> String {
    start.args(["--ops-listen", ""]).stderr(Stdio::piped());
    let mut child = start.spawn().unwrap();
    let started_at = Instant::now();
    while child.try_wait().unwrap().is_none() && started_at.elapsed() < Duration::from_secs(20) {
        std::thread::sleep(Duration::from_millis(10));
    }

    // The process has already exited, unless it was wrongly allowed to start.
    let _ = child.kill();
    let ended = child.wait_with_output().unwrap();
    let output = String::from_utf8(ended.stderr).unwrap();
    assert_eq!(ended.status.code(), Some(3), "{output}");
    output
}

/// Two standalone signers with the same key detect each other even if their boot records are in
/// different directories, as when one is started by hand and the other by systemd.
#[test]
fn standalone_signers_with_one_key_detect_each_other_across_runtime_dirs() {
    let (cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    let mut second_start = cluster.start_command(1, &second_home(&cluster));
    second_start.env("RUNTIME_DIRECTORY", cluster.other_boot_record_dir());
    let output = refused_start(second_start);
    assert!(
        output.contains("another cosigner process is already running on this machine"),
        "{output}"
    );
    assert_signs(&mut mock_node, 4, 1);
}

/// A standalone signer's image is refused on a machine that has since run as a cluster member, even
/// though the image has a much higher write count.
#[test]
fn standalone_image_is_refused_on_a_machine_that_became_a_cluster_member() {
    let mut cluster = Cluster::new(ClusterSpec::file(2));
    let home = second_home(&cluster);
    // The members' write counts begin at the time of this start, and continue from there at the
    // next start.
    start_and_recover(&mut cluster, &[1, 2]);
    stop_all(&mut cluster);

    let (code, output) = run_state_with(&home, &own_memory(), "", &["raise", "--height", "10"]);
    assert_eq!(code, Some(0), "{output}");
    cluster.start_all();
    cluster.wait_leader();
    stop_all(&mut cluster);

    let mut image = cluster.start_command(1, &home);
    image.env("RUNTIME_DIRECTORY", cluster.boot_record_dir(1));
    assert!(refused_start(image).contains("gone back in time"));
}

#[test]
fn repairing_a_watermark_does_not_reactivate_a_handed_over_chain() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);
    run_state_ok(&cluster, 1, &["export"]);

    let image = cluster.directory().join("image");
    disk::copy(cluster.home(1), &image);
    disk::damage(&disk::watermark_file(cluster.home(1)), &[40]);

    // The watermark is first damaged, then rolled back within this boot, and then restored with a
    // reboot.
    for height in ["9", "10", "11"] {
        let output = run_state_ok(&cluster, 1, &["raise", "--height", height]);
        assert!(
            output.contains("still not active, because another signer may have it"),
            "{output}"
        );
        assert!(run_state_ok(&cluster, 1, &["show"]).contains("handed over"));
        if height != "11" {
            disk::copy(&image, cluster.home(1));
        }
        if height == "10" {
            cluster.reboot(1);
        }
    }

    let output = run_state_ok(&cluster, 1, &["raise", "--height", "11"]);
    assert!(
        output.contains("and is now active") && output.contains("This cosigner signs again"),
        "{output}"
    );
    cluster.start(1);
    assert_signs(&mut mock_node, 12, 1);
}

/// A chain must be raised if its watermark was unreadable, and so could not be marked, when the
/// chain was removed from the settings.
#[test]
fn chain_removed_with_an_unreadable_watermark_must_be_raised() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);

    let home = cluster.home(1).to_owned();
    let file = disk::watermark_file(&home);
    let settings = home.join("cosigner.toml");
    let [original_settings, original_watermark] =
        [&settings, &file].map(|path| fs::read(path).unwrap());
    fs::write(&file, "").unwrap();
    fs::write(&settings, "").unwrap();
    assert_eq!(cluster.start_command(1, &home).output().unwrap().status.code(), Some(2));

    fs::write(&file, original_watermark).unwrap();
    fs::write(&settings, original_settings).unwrap();
    cluster.reboot(1);
    assert!(refused_start(cluster.start_command(1, &home)).contains("state raise"));

    run_state_ok(&cluster, 1, &["raise", "--height", "9"]);
    cluster.start(1);
    assert_signs(&mut mock_node, 10, 1);
}

/// A standalone signer refuses an older disk with an intact watermark if this boot has seen that
/// watermark damaged.
#[test]
fn stale_disk_is_refused_if_its_watermark_was_seen_damaged_in_this_boot() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(1));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(1);
    let home = cluster.home(1).to_owned();
    let before = cluster.directory().join("before");
    disk::copy(&home, &before);

    disk::damage(&disk::watermark_file(&home), &[40]);
    // Serve another chain in its place.
    let settings = fs::read_to_string(home.join("cosigner.toml")).unwrap();
    fs::write(home.join("cosigner.toml"), settings.replace(CHAIN, "other-1")).unwrap();
    run_state_ok(&cluster, 1, &["init", "--never-signed"]);
    cluster.reboot(1);
    cluster.start(1);
    wait::some(TIMEOUT, || cluster.log(1), || cluster.try_status(1));
    cluster.terminate(1);

    disk::copy(&before, &home);
    forget_start_count(&cluster);
    cluster.start(1);
    assert_eq!(cluster.wait_ended(1).code(), Some(3), "{}", cluster.log(1));
}

/// The answer of a removed member does not reactivate a chain that the remaining members have
/// removed from their settings, even if they have no key left by which to identify its holders.
#[test]
fn removed_member_does_not_reactivate_a_chain_when_no_keys_remain() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::file(3));
    assert_signs(&mut mock_node, 3, 1);
    cluster.terminate(2);
    assert_signs(&mut mock_node, 5, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");

    // The operator abandons cosigner 3, which keeps serving the chain. It stops first, so that no
    // stop record names it as a confirmer.
    cluster.kill(3);
    cluster.wait_offline(1, &[3]);
    stop_all(&mut cluster);
    for id in [1, 2] {
        remove_chains(&cluster, id);
        start_and_recover(&mut cluster, &[id]);
        cluster.terminate(id);
        run_ok(cluster.home(id), &["member", "remove", "3"], "");
    }

    disk::copy(&image, cluster.home(1));
    cluster.reboot(1);
    cluster.start(3);
    cluster.start(2);
    start_and_recover(&mut cluster, &[1]);
    assert!(run_state_ok(&cluster, 1, &["show"]).contains("handed over"), "{}", cluster.log(1));
}

/// Answers from removed members do not complete state recovery. Cosigners 2 and 3 have left, and
/// are restarted without the chain. The disk of 1 is rolled back to before 4 and 5 joined.
#[test]
fn removed_members_do_not_count_toward_state_recovery() {
    let (mut cluster, mut mock_node) = start_cluster(ClusterSpec::new(2, 3));
    assert_signs(&mut mock_node, 10, 1);
    let image = disk::snapshot(&mut cluster, 1, ".", "image");
    cluster.wait_all_ready();

    for leaving in [2, 3] {
        join(&mut cluster, &mock_node.address());
        let mut ids = cluster.running();
        ids.sort_by_key(|id| *id != leaving);
        all_reshare(&cluster, &ids, &["--remove", &leaving.to_string()]);
        cluster.terminate(leaving);
        let stay = cluster.running();
        stay.iter().for_each(|id| {
            drop(run_ok(cluster.home(*id), &["member", "remove", &leaving.to_string()], ""))
        });
    }

    assert_signs(&mut mock_node, 20, 1);
    stop_all(&mut cluster);

    disk::copy(&image, cluster.home(1));
    cluster.reboot(1);
    for id in [2, 3] {
        remove_chains(&cluster, id);
        cluster.start(id);
    }
    cluster.start(1);

    let has_answers = || {
        cluster.try_status(1).filter(|status| status["fence"]["answered"] != serde_json::json!([]))
    };
    wait::some(TIMEOUT, || cluster.log(1), has_answers);
    assert_refuses(&cluster, &mut mock_node, 20, 2);
    assert!(cluster.recovery_status(1).is_some(), "{}", cluster.log(1));
}
