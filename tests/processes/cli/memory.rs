//! Commands other than `start` keep their secrets out of core dumps and swap too.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use support::ceremony;
use support::cluster::{binary, command_of};
use support::secret;

const NOBODY: &str = "65534";

#[test]
#[ignore = "needs root; step: users"]
fn command_locks_its_memory_and_disables_core_dumps() {
    let ceremony = ceremony::split();
    let [backup, passphrase, home] = ["backup", "passphrase", "new"].map(|it| ceremony.path(it));
    secret::write(&passphrase, "correct horse battery");
    let passphrase = ["--passphrase-file", &passphrase];
    let mut make = command_of(&binary());
    make.args(["backup", "--out", &backup]).args(passphrase).arg("--home").arg(ceremony.home(1));
    assert!(make.output().unwrap().status.success());

    // It has decrypted the backup when it asks for confirmation.
    let mut restore = command_of(&binary());
    restore.args(["restore", &backup, "--home", &home]).args(passphrase);
    let mut restore =
        restore.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(restore.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();

    let [status, limits] = ["status", "limits"]
        .map(|file| fs::read_to_string(format!("/proc/{}/{file}", restore.id())).unwrap());
    restore.kill().unwrap();
    restore.wait().unwrap();

    let numbers = |text: &str, label: &str| -> Vec<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(label)).unwrap();
        line.split_whitespace().filter_map(|word| word.parse().ok()).collect()
    };
    assert_ne!(numbers(&status, "VmLck:"), [0]);
    assert_eq!(numbers(&limits, "Max core file size"), [0, 0]);
}

/// In a container, root may be exempt from a limit that it cannot raise. The home's owner is not.
#[test]
#[ignore = "needs root; step: users"]
fn command_that_becomes_the_owner_survives_a_low_lock_limit() {
    let ceremony = ceremony::split();
    let passphrase = ceremony.path("passphrase");
    secret::write(&passphrase, "correct horse battery");
    let chown = Command::new("chown").args(["-R", NOBODY]).arg(ceremony.root.path()).status();
    assert!(chown.unwrap().success());

    let mut backup = command_of("prlimit".as_ref());
    backup.args(["--memlock=65536", "setpriv", "--bounding-set=-sys_resource"]).arg(binary());
    backup.args(["backup", "--out", &ceremony.path("backup"), "--passphrase-file", &passphrase]);
    let output = backup.arg("--home").arg(ceremony.home(1)).output().unwrap();

    assert!(output.status.success(), "{output:?}");
}
