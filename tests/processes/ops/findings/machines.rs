//! Findings for which a machine has to be unfit.

use std::fs;
use std::process::Command;

use super::{Day, edit, found, get, said};
use crate::support::clock::Clocks;
use crate::support::cluster::{Cluster, Shape, command_of};
use crate::support::key;

#[test]
#[ignore = "needs libfaketime; step: monitoring"]
fn a_clock_that_is_off_is_named_until_it_is_set() {
    let mut day = Day::prepared(Shape::new(2, 3));
    let mut clocks = Clocks::new(day.cluster.directory()).unwrap();
    let mut start = day.cluster.start_command(3, day.cluster.home(3));
    clocks.apply(3, &mut start);
    day.cluster.start_by(3, start);
    clocks.started(day.cluster.pid(3));
    day.cluster.start(1);
    day.cluster.start(2);
    day.is_well();
    clocks.set(3, 30);
    let finding = found(&day.cluster, 1, "clock_differs");
    assert!(finding.contains("the clock of cosigner 3") && finding.contains("ahead"), "{finding}");
    assert!(
        get(&day.cluster, 1, "/metrics").contains("cosigner_peer_clock_ahead_seconds{peer=\"3\"}")
    );
    clocks.set(3, 0);
    day.is_well();
}

/// The home of member 3 is on a small disk in memory, which only its process sees.
#[test]
#[ignore = "needs a mount namespace; step: monitoring"]
fn a_disk_that_is_almost_full_is_named_by_all_until_there_is_room() {
    let mut day = Day::prepared(Shape::new(2, 3));
    let small = day.cluster.directory().join("small");
    fs::create_dir(&small).unwrap();
    let start = day.cluster.start_command(3, &small);
    let script = r#"mount -t tmpfs -o size=160M,mode=700 tmpfs "$1" && cp -a "$2/." "$1" && shift 2 && exec "$@""#;
    let mut within = command_of("unshare".as_ref());
    within.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
    within.arg(&small).arg(day.cluster.home(3)).arg(start.get_program()).args(start.get_args());
    day.cluster.start_by(3, within);
    day.cluster.start(1);
    day.cluster.start(2);
    day.is_well();
    let filler = format!("/proc/{}/root{}/filler", day.cluster.pid(3), small.display());
    fs::write(&filler, vec![0; 80 << 20]).unwrap();
    for id in [1, 2] {
        let finding = found(&day.cluster, id, "disk_space");
        assert!(
            finding.contains("the disk of cosigner 3") && finding.contains("free up disk space"),
            "{finding}"
        );
    }
    fs::remove_file(filler).unwrap();
    day.is_well();
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn root_renews_no_certificate_that_the_node_could_not_read() {
    if !rustix::process::geteuid().is_root() {
        return println!("LEFT OUT: commands as root, because this is another user");
    }
    let cluster = Cluster::new(Shape::new(2, 3));
    assert!(
        Command::new("chown")
            .args(["-R", "65534"])
            .arg(cluster.home(1))
            .status()
            .unwrap()
            .success()
    );
    for step in ["renew", "use"] {
        let said = said(&cluster, 1, &["certificate", step]);
        assert!(said.contains("sudo -u"), "{said}");
    }
}

#[test]
#[ignore = "needs openssl; step: tools"]
fn a_certificate_of_the_service_that_expires_is_named_before_callers_refuse_it() {
    let cluster = Cluster::new(Shape::file(1));
    let home = cluster.home(1);
    key::write_throwaway(&home.join("relayer.json"));
    let service = "\n[service]\nlisten = \"127.0.0.1:0\"\ntls_cert = \"s.pem\"\ntls_key = \"k.pem\"\n[[service.key]]\nid = \"r\"\ncallers = \"any\"\n\
                   key = { backend = \"file\", path = \"relayer.json\" }\n";
    edit(&cluster, 1, |text| text + service);
    for (days, is_said) in [("3", true), ("90", false)] {
        let mut make = Command::new("openssl");
        make.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=c -keyout k.pem -out s.pem".split(' '));
        assert!(make.args(["-days", days]).current_dir(home).output().unwrap().status.success());
        for command in [&["config", "check"][..], &["doctor"]] {
            let said = said(&cluster, 1, command);
            assert_eq!(said.contains("[service] certificate expires in"), is_said, "{said}");
        }
    }
}
