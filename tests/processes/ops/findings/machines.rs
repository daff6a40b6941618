//! Findings about a cosigner's machine: its clock, disk space, file ownership and TLS certificate.

use std::fs;
use std::process::Command;

use super::{Scenario, affected_member, edit, get, output_of, wait_finding};
use support::clock::Clocks;
use support::cluster::{Cluster, ClusterSpec, command_of};
use support::key;

#[test]
#[ignore = "needs libfaketime; step: monitoring"]
fn clock_skew_is_reported_until_it_is_corrected() {
    let mut scenario = Scenario::new(ClusterSpec::new(2, 3));
    let mut clocks = Clocks::new(scenario.cluster.directory());
    let mut start = scenario.cluster.start_command(3, scenario.cluster.home(3));
    clocks.apply(3, &mut start);
    scenario.cluster.start_by(3, start);
    clocks.started(scenario.cluster.pid(3));
    scenario.cluster.start(1);
    scenario.cluster.start(2);
    scenario.assert_healthy();

    clocks.set(3, 30);
    let finding = wait_finding(&scenario.cluster, 1, "clock_differs");
    assert!(finding.contains("ahead"), "{finding}");
    assert_eq!(affected_member(&scenario.cluster, 1, "clock_differs"), 3);
    assert!(
        get(&scenario.cluster, 1, "/metrics")
            .contains("cosigner_peer_clock_ahead_seconds{peer=\"3\"}")
    );

    clocks.set(3, 0);
    scenario.assert_healthy();
}

/// The home of cosigner 3 is on a small tmpfs that only its process can see.
#[test]
#[ignore = "needs a mount namespace; step: monitoring"]
fn almost_full_disk_is_reported_by_peers_until_space_is_freed() {
    let mut scenario = Scenario::new(ClusterSpec::new(2, 3));
    let small = scenario.cluster.directory().join("small");
    fs::create_dir(&small).unwrap();
    let start = scenario.cluster.start_command(3, &small);
    let script = r#"mount -t tmpfs -o size=160M,mode=700 tmpfs "$1" && cp -a "$2/." "$1" && shift 2 && exec "$@""#;
    let mut within = command_of("unshare".as_ref());
    within.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
    within
        .arg(&small)
        .arg(scenario.cluster.home(3))
        .arg(start.get_program())
        .args(start.get_args());

    scenario.cluster.start_by(3, within);
    scenario.cluster.start(1);
    scenario.cluster.start(2);
    scenario.assert_healthy();

    let filler = format!("/proc/{}/root{}/filler", scenario.cluster.pid(3), small.display());
    fs::write(&filler, vec![0; 80 << 20]).unwrap();
    for id in [1, 2] {
        let finding = wait_finding(&scenario.cluster, id, "disk_space");
        assert!(finding.contains("free up disk space"), "{finding}");
        assert_eq!(affected_member(&scenario.cluster, id, "disk_space"), 3);
    }

    fs::remove_file(filler).unwrap();
    scenario.assert_healthy();
}

/// `config check` and `doctor` warn before the gRPC service's certificate expires.
#[test]
#[ignore = "needs openssl; step: tools"]
fn config_check_and_doctor_warn_before_the_service_certificate_expires() {
    let cluster = Cluster::new(ClusterSpec::file(1));
    let home = cluster.home(1);
    key::write_throwaway(&home.join("relayer.json"));
    let service = "\n[service]\nlisten = \"127.0.0.1:0\"\ntls_cert = \"s.pem\"\ntls_key = \"k.pem\"\n[[service.key]]\nid = \"r\"\ncallers = \"any\"\n\
                   key = { backend = \"file\", path = \"relayer.json\" }\n";
    edit(&cluster, 1, |text| text + service);

    for (days, is_reported) in [("3", true), ("90", false)] {
        let mut make = Command::new("openssl");
        make.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=c -keyout k.pem -out s.pem".split(' '));
        assert!(make.args(["-days", days]).current_dir(home).output().unwrap().status.success());
        for command in [&["config", "check"][..], &["doctor"]] {
            let report = output_of(&cluster, 1, command);
            assert_eq!(
                report.contains("[service] certificate expires in"),
                is_reported,
                "{report}"
            );
        }
    }
}
