//! Deployment environments, with the real binary: addresses as people write them, files as
//! Kubernetes mounts them, and a machine whose network is not up yet.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use support::ceremony::{self, Ceremony, modes, run, with};
use support::cluster::command;
use support::ports;
use support::process::{Process, tail};
use support::wait;

fn set_mode(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn ambiguous_or_undialable_addresses_are_refused_with_a_correction() {
    let ceremony = Ceremony::new();
    for (flag, address, expected) in [
        ("--validator", "tcp://010.0.0.012:26658", "Use tcp://10.0.0.12:26658"),
        ("--validator", "tcp://0.0.0.0:26658", "127.0.0.1 if the node runs on this machine"),
        ("--validator", "tcp://*:26658", "127.0.0.1 if the node is on this machine"),
        ("--validator", "tcp://0c19@node1:26658", "not verify peer IDs. Use tcp://node1:26658"),
        ("--validator", "unix://~/cometbft.sock", "Use the full path"),
        ("--cosigner", "10.0.0.012:2222", "Use \"10.0.0.12:2222\""),
        ("--cosigner", "*:2222", "cannot be dialled"),
    ] {
        run(&with(ceremony.init_args(3), flag, address)).assert_exit(2, &[address, expected]);
        ceremony.assert_nothing_written();
    }
}

/// Group permissions are accepted, because Kubernetes' `fsGroup` adds them to all files of a volume
/// whenever a pod starts. Permissions for others are still refused.
#[test]
fn kubernetes_group_permissions_are_accepted_but_world_access_is_not() {
    let ceremony = Ceremony::new();
    let volume = ceremony.root.path().join("secret");
    fs::create_dir_all(volume.join("..2026")).unwrap();
    let key = volume.join("..2026/key.json");
    fs::rename(ceremony.path("key.json"), &key).unwrap();
    symlink("..2026", volume.join("..data")).unwrap();
    symlink("..data/key.json", volume.join("key.json")).unwrap();

    fs::create_dir(ceremony.path("out")).unwrap();
    let args = with(ceremony.init_args(0), "--home", &ceremony.path("out/cosigner-1"));
    let args = with(args, "--path", &volume.join("key.json").display().to_string());
    set_mode(&key, 0o444);
    run(&args).assert_exit(3, &["mode 0444", "defaultMode: 0400"]);
    set_mode(&key, 0o440);
    run(&args).assert_success();

    for (path, is_directory, mode) in modes(&ceremony.home(1)) {
        set_mode(&path, mode | if is_directory { 0o2770 } else { 0o660 });
    }
    ceremony.check(1).assert_success();

    let watermark = ceremony.watermark(1);
    set_mode(&watermark, 0o664);
    let expected = format!("chmod 0600 {}", watermark.display());
    ceremony.check(1).assert_exit(3, &["mode 0664", &expected]);
}

/// The test uses addresses that are reserved for documentation, so no machine has them.
#[test]
fn cosigner_starts_before_its_listen_addresses_are_assigned() {
    let ceremony = ceremony::split();
    let port = ports::free();
    ceremony.edit(1, "cosigner.toml", &ceremony.address(0), &format!("203.0.113.1:{port}"));

    let mut command = command();
    command.args(["start", "--ops-listen", &format!("203.0.113.2:{port}"), "--home"]);
    command.arg(ceremony.home(1)).arg("--validator");
    command.arg(format!("unix://{}", ceremony.path("validator.sock")));
    let log = ceremony.root.path().join("log");
    let mut process = Process::start(command, &log);

    let log_tail = || tail(&log, 50);
    wait::until(Duration::from_secs(30), log_tail, || log_tail().contains(": started "));
    for late in ["203.0.113.1 is not an address", "203.0.113.2 is not an address"] {
        assert!(log_tail().contains(late), "{}", log_tail());
    }
    assert_eq!(process.terminate().code(), Some(0));
}
