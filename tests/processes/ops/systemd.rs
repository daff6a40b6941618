//! What systemd is told of a node (`Type=notify`, `WatchdogSec=`).

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::support::cluster::{Cluster, Shape};
use crate::support::holders::reload;

#[test]
fn systemd_is_told_of_the_start_of_each_answer_of_a_reload_and_of_the_stop() {
    let mut cluster = Cluster::new(Shape::file(1));
    let path = cluster.directory().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut buffer = [0; 4096];
    let mut told = || {
        let length = systemd.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };

    let mut start = cluster.start_command(1, cluster.home(1));
    start.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000");
    cluster.start_by(1, start);
    assert_eq!(told().trim(), "READY=1");
    for _ in 0..3 {
        let answer = told();
        assert!(answer.contains("WATCHDOG=1") && answer.contains("STATUS=single, "), "{answer}");
    }

    // After `STOPPING=1` it would wait for the end of the process.
    let settings = cluster.home(1).join("cosigner.toml");
    fs::write(
        &settings,
        fs::read_to_string(&settings).unwrap().replace("[ops]", "[ops]\nhosts = []"),
    )
    .unwrap();
    reload(&cluster, 1);
    let said: String =
        std::iter::repeat_with(&mut told).take_while(|it| it.trim() != "READY=1").collect();
    assert!(said.contains("RELOADING=1") && !said.contains("STOPPING"), "{said}");

    cluster.terminate(1);
    while told().trim() != "STOPPING=1" {}
}

/// Whether it may be depends on this machine: `LimitMEMLOCK=infinity` in the unit.
#[test]
fn memory_is_kept_out_of_the_swap_or_the_log_says_what_is_missing() {
    let mut cluster = Cluster::new(Shape::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).unwrap();
    let is_locked = !status.lines().any(|line| line.starts_with("VmLck:\t       0 kB"));
    assert_ne!(is_locked, cluster.log(1).contains("LimitMEMLOCK=infinity"), "{status}");
}
