//! Findings about cosigners that keep running although something is wrong with them.

use std::fs;

use cosigner::privval::proto::{SignBytesRequest, message::Sum};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use support::cli::run_ok;
use support::cluster::ClusterSpec;
use support::holders::admit;
use support::mock_node::MockNode;
use support::{disk, wait};

use super::{Scenario, TIMEOUT, affected_member, finding_json, wait_finding};

#[test]
fn stopped_raft_is_reported_until_the_cosigner_restarts() {
    let mut scenario = Scenario::start_default();
    // Limit the file size, so that the watermark can still be written but Raft entries cannot.
    let max_size =
        Some(fs::metadata(disk::watermark_file(scenario.cluster.home(3))).unwrap().len());
    let pid = Pid::from_raw(scenario.cluster.pid(3).try_into().unwrap());
    prlimit(pid, Resource::Fsize, Rlimit { current: max_size, maximum: max_size }).unwrap();

    let has_stopped = || {
        scenario.sign_next();
        finding_json(&scenario.cluster, 3, "raft_stopped").is_some()
    };
    wait::until(TIMEOUT, || "raft_stopped".to_owned(), has_stopped);
    assert!(wait_finding(&scenario.cluster, 1, "raft_stopped").contains("restart that cosigner"));

    scenario.cluster.restart(3);
    scenario.assert_healthy();
}

#[test]
fn misbehaving_cosigner_is_reported_and_its_peers_sign_without_it() {
    let mut raw = MockNode::listen();
    // Only cosigner 1 allows raw bytes, so it asks its peers for something that they forbid.
    let spec = ClusterSpec::new(2, 3).raw_bytes(&[1], "sign_bytes").validator(1, raw.address());
    let mut scenario = Scenario::new(spec);
    scenario.cluster.start_all();
    scenario.assert_healthy_except(&["settings_differ"]);

    let request = SignBytesRequest { value: b"bytes".to_vec(), ..SignBytesRequest::default() };
    raw.exchange(&Sum::SignBytesRequest(request));
    let finding = wait_finding(&scenario.cluster, 2, "member_misbehaves");
    assert!(finding.contains("stop it"), "{finding}");
    assert_eq!(affected_member(&scenario.cluster, 2, "member_misbehaves"), 1);

    scenario.cluster.terminate(1);
    scenario.sign_next();
}

/// A finding says how to update a cosigner that has a stale member list.
#[test]
fn stale_member_list_is_reported_with_the_member_add_remedy() {
    let mut scenario = Scenario::start_default();
    let home = scenario.cluster.home(2).to_owned();
    let backup = scenario.cluster.directory().join("backup");
    disk::copy(&home, &backup);
    let (_, address) = admit(&mut scenario.cluster);

    scenario.cluster.terminate(2);
    disk::copy(&backup.join("keys"), &home.join("keys"));
    fs::copy(backup.join("cluster.toml"), home.join("cluster.toml")).unwrap();
    scenario.cluster.start(2);
    let finding = wait_finding(&scenario.cluster, 1, "earlier_list");
    assert!(finding.contains("on cosigner 2, run `cosigner member add`"), "{finding}");

    let list = fs::read_to_string(scenario.cluster.home(1).join("cluster.toml")).unwrap();
    let mut after = list.split_once(&address).unwrap().1.split('"');
    let certificate = after.find(|word| word.starts_with("sha256:")).unwrap();
    run_ok(&home, &["member", "add", &format!("{address} {certificate}")], "");
    scenario.assert_healthy_except(&["no_key", "no_validator"]);
}
