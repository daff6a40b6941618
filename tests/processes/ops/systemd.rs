//! The notifications that a cosigner sends to systemd (`Type=notify`, `WatchdogSec=`), and memory
//! locking.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use support::cluster::{Cluster, ClusterSpec};
use support::holders::reload;

/// A cosigner notifies systemd of its start, each watchdog interval, a reload and its shutdown.
#[test]
fn systemd_is_notified_of_start_watchdog_reload_and_stop() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    let path = cluster.directory().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut buffer = [0; 4096];
    let mut next_notification = || {
        let length = systemd.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };

    let mut start = cluster.start_command(1, cluster.home(1));
    start.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000");
    cluster.start_by(1, start);
    assert_eq!(next_notification().trim(), "READY=1");
    for _ in 0..3 {
        let answer = next_notification();
        assert!(answer.contains("WATCHDOG=1") && answer.contains("STATUS=single, "), "{answer}");
    }

    // A reload must not send `STOPPING=1`, after which systemd would wait for the process to exit.
    let settings = cluster.home(1).join("cosigner.toml");
    fs::write(
        &settings,
        fs::read_to_string(&settings).unwrap().replace("[ops]", "[ops]\nhosts = []"),
    )
    .unwrap();
    reload(&cluster, 1);
    let notifications: String = std::iter::repeat_with(&mut next_notification)
        .take_while(|notification| notification.trim() != "READY=1")
        .collect();
    assert!(
        notifications.contains("RELOADING=1") && !notifications.contains("STOPPING"),
        "{notifications}"
    );

    cluster.terminate(1);
    while next_notification().trim() != "STOPPING=1" {}
}

/// Whether memory can be locked depends on the machine's limits (`LimitMEMLOCK=infinity` in the
/// unit).
#[test]
fn memory_is_locked_or_the_log_names_the_missing_limit() {
    let mut cluster = Cluster::new(ClusterSpec::file(1));
    cluster.start(1);
    cluster.wait_ready(1);
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(1))).unwrap();
    let is_locked = !status.lines().any(|line| line.starts_with("VmLck:\t       0 kB"));
    assert_ne!(is_locked, cluster.log(1).contains("LimitMEMLOCK=infinity"), "{status}");
}
