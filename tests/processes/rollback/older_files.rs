//! Restoring stale copies of single files in a home directory: the error and the remedy for each.

use std::fs;
use std::path::{Path, PathBuf};

use support::certificates::renew;
use support::cli::run_ok;
use support::cluster::Cluster;
use support::holders::{admit, reshare, wait_linked};
use support::wait::TIMEOUT;
use support::{disk, wait};

/// The cosigner whose files are restored.
const RESTORED: usize = 1;

/// Stops the cosigner, and restores `files`.
fn restore(cluster: &mut Cluster, from: &Path, files: &[&str]) {
    cluster.terminate(RESTORED);
    copy(from, cluster.home(RESTORED), files);
}

fn copy(from: &Path, to: &Path, files: &[&str]) {
    for file in files {
        if from.join(file).is_dir() {
            disk::copy(&from.join(file), &to.join(file));
        } else {
            fs::copy(from.join(file), to.join(file)).unwrap();
        }
    }
}

/// Runs a start that must fail, and returns its stderr.
fn refused_start(cluster: &mut Cluster) -> String {
    let stopped = cluster.start_command(RESTORED, cluster.home(RESTORED)).output().unwrap();
    assert!(!stopped.status.success());
    String::from_utf8(stopped.stderr).unwrap()
}

/// Starts the restored cosigner, and waits until cosigner `id` logs `message`.
fn start_and_wait_for_log(cluster: &mut Cluster, id: usize, message: &str) {
    let before = cluster.log(id).len();
    cluster.start(RESTORED);
    let is_logged = || cluster.log(id)[before..].contains(message);
    wait::until(TIMEOUT, || format!("{message}: {}", cluster.log(id)), is_logged);
}

/// The join request (address and fingerprint) of the member at `address`.
fn join_request_of(cluster: &Cluster, address: &str) -> String {
    let member_list = run_ok(cluster.home(2), &["member", "list"], "");
    let line = member_list.lines().find(|line| line.contains(address)).unwrap();
    let certificate = line.split_whitespace().find(|word| word.starts_with("sha256:")).unwrap();
    format!("{address} {certificate}")
}

fn backup(cluster: &mut Cluster, name: &str) -> PathBuf {
    disk::snapshot(cluster, RESTORED, ".", name)
}

/// Files from before a member joined produce clear messages, and the remedies work.
#[test]
fn files_from_before_a_join_produce_clear_errors_and_remedies() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_leader();
    let before = backup(&mut cluster, "before");
    let (new, address) = admit(&mut cluster);
    let join_request = join_request_of(&cluster, &address);

    restore(&mut cluster, &before, &["cluster.toml"]);
    assert!(refused_start(&mut cluster).contains("is for cosigners"));
    copy(cluster.home(2), cluster.home(RESTORED), &["cluster.toml"]);
    cluster.start(RESTORED);
    wait_linked(&cluster, RESTORED, new);

    restore(&mut cluster, &before, &["keys"]);
    assert!(refused_start(&mut cluster).contains("is for cosigners"));

    copy(&before, cluster.home(RESTORED), &["keys", "cluster.toml"]);
    start_and_wait_for_log(&mut cluster, RESTORED, "has an earlier edition of the member list");
    assert!(cluster.log(RESTORED).contains("on cosigner 1, run `cosigner member add`"));
    run_ok(cluster.home(RESTORED), &["member", "add", &join_request], "");
    wait_linked(&cluster, RESTORED, new);
}

/// Files from before a reshare or a certificate rotation produce clear messages, and the
/// remedies work.
#[test]
fn files_from_before_a_reshare_or_rotation_produce_clear_errors() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_peers_connected();
    let before = backup(&mut cluster, "before");
    reshare(&cluster, 2, &[]).unwrap();

    restore(&mut cluster, &before, &["keys"]);
    assert!(refused_start(&mut cluster).contains("predates a reshare"));

    copy(&before, cluster.home(RESTORED), &["keys", "cluster.toml"]);
    cluster.start(RESTORED);
    cluster.wait_peers_connected();
    let refused = reshare(&cluster, RESTORED, &[]).unwrap_err();
    assert!(refused.contains("has stale shares"), "{refused}");
    reshare(&cluster, 2, &[]).unwrap();
    reshare(&cluster, RESTORED, &[]).unwrap();

    // A file from before the rotation of this cosigner's own certificate. `certificate.key` exists
    // only after the first rotation, so rotate before the backup too.
    renew(&mut cluster, RESTORED);
    let after_rotation = backup(&mut cluster, "renewed");
    renew(&mut cluster, RESTORED);
    restore(&mut cluster, &after_rotation, &["certificate.key"]);
    start_and_wait_for_log(&mut cluster, 2, "former certificate of member 1");
    renew(&mut cluster, RESTORED);

    // A file from before the rotation of a peer's certificate.
    let before = backup(&mut cluster, "before-another");
    renew(&mut cluster, 2);
    restore(&mut cluster, &before, &["certificates.toml"]);
    start_and_wait_for_log(&mut cluster, RESTORED, "cosigner certificate accept");
    let shown = run_ok(cluster.home(3), &["certificate", "show"], "");
    let certificate = shown.lines().find_map(|line| line.strip_prefix("member 2  ")).unwrap();
    run_ok(cluster.home(RESTORED), &["certificate", "accept", "2", certificate], "");
    cluster.wait_peers_connected();
}

/// A pair of stale files needs only the remedies for each file. The files
/// predate a join and two certificate rotations.
#[test]
fn other_pairs_of_stale_files_need_only_the_remedy_for_each_file() {
    let mut cluster = Cluster::split(2, 3);
    cluster.start_all();
    cluster.wait_peers_connected();
    renew(&mut cluster, RESTORED);
    let before = backup(&mut cluster, "before");

    renew(&mut cluster, 2);
    renew(&mut cluster, RESTORED);
    let (new, address) = admit(&mut cluster);
    let join_request = join_request_of(&cluster, &address);

    let pairs = [
        ["keys", "certificates.toml"],
        ["keys", "certificate.key"],
        ["cluster.toml", "certificates.toml"],
        ["cluster.toml", "certificate.key"],
        ["certificates.toml", "certificate.key"],
    ];
    for pair in pairs {
        cluster.terminate(RESTORED);
        copy(&before, cluster.home(RESTORED), &pair);

        if pair.contains(&"cluster.toml") {
            assert!(refused_start(&mut cluster).contains("is for cosigners"));
            copy(cluster.home(2), cluster.home(RESTORED), &["cluster.toml"]);
        }

        if pair.contains(&"keys") {
            assert!(refused_start(&mut cluster).contains("is for cosigners"));
            copy(&before, cluster.home(RESTORED), &["cluster.toml"]);
            run_ok(cluster.home(RESTORED), &["member", "add", &join_request], "");
        }

        if pair.contains(&"certificates.toml") {
            start_and_wait_for_log(&mut cluster, RESTORED, "cosigner certificate accept");
            let shown = run_ok(cluster.home(3), &["certificate", "show"], "");
            let certificate = shown.lines().find_map(|line| line.strip_prefix("member 2  "));
            let accept = ["certificate", "accept", "2", certificate.unwrap()];
            run_ok(cluster.home(RESTORED), &accept, "");
            cluster.terminate(RESTORED);
        }

        if pair.contains(&"certificate.key") {
            start_and_wait_for_log(&mut cluster, 2, "former certificate of member 1");
            let next = run_ok(cluster.home(RESTORED), &["certificate", "renew"], "");
            let next = next.lines().next().unwrap().split_whitespace().last().unwrap();
            for other in [2, 3, new] {
                run_ok(cluster.home(other), &["certificate", "accept", "1", next], "");
            }
            run_ok(cluster.home(RESTORED), &["certificate", "use", "--without", "2"], "");
            cluster.terminate(RESTORED);
        }

        cluster.start(RESTORED);
        wait_linked(&cluster, RESTORED, new);
    }
}
