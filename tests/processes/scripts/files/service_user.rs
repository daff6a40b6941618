//! Root starts or checks a home directory that the service runs as another user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use support::cli::run_ok;
use support::cluster::{Cluster, ClusterSpec, binary, command_of, edit, isolated_root};
use support::disk;
use support::mock_node::MockNode;
use support::votes::signs;
use support::wait::{self, TIMEOUT};

use super::{NOBODY, has_owner};

const CHECKS: [&str; 2] = ["config check", "doctor"];

/// The machine of cosigner 1, which has the package's user and unit. Root owns the home directory.
struct Machine {
    root: PathBuf,
    home: PathBuf,
}

impl Machine {
    fn new(cluster: &Cluster) -> Self {
        assert!(rustix::process::geteuid().is_root(), "this test needs root");
        let (root, home) = (isolated_root().1, cluster.home(1).to_owned());
        for directory in ["etc", "var/lib", "run/cosigner", "bin"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("etc/passwd"), "cosigner:x:65534:65534::/:/bin/false\n").unwrap();
        symlink(&home, root.join("var/lib/cosigner")).unwrap();
        fs::set_permissions(root.join("dev/shm"), Permissions::from_mode(0o1777)).unwrap();
        fs::set_permissions(root.join("run/cosigner"), Permissions::from_mode(0o700)).unwrap();
        chown(&root.join("run/cosigner"));
        fs::copy(binary(), cluster.directory().join("cosigner")).unwrap();

        for parent in home.ancestors().skip(1).chain(root.ancestors()) {
            if parent.metadata().unwrap().permissions().mode() & 0o001 == 0 {
                fs::set_permissions(parent, Permissions::from_mode(0o711)).unwrap();
            }
        }
        edit(cluster, 1, |text| text.replace("\nwitness_dir =", "\n# witness_dir ="));

        let machine = Self { root, home };
        machine.set_unit_user("cosigner");
        machine
    }

    fn set_unit_user(&self, user: &str) {
        let systemctl = self.root.join("bin/systemctl");
        fs::write(&systemctl, format!("#!/bin/sh\necho User={user}\n")).unwrap();
        fs::set_permissions(systemctl, Permissions::from_mode(0o755)).unwrap();
    }

    fn as_root(&self, line: &str) -> Command {
        let mut command = command_of(&binary());
        command.args(line.split(' ')).arg("--home").arg(&self.home);
        command.env_remove("XDG_RUNTIME_DIR").env("PATH", self.root.join("bin"));
        command
    }

    fn as_service(&self, line: &str) -> Command {
        let program = self.home.ancestors().nth(2).unwrap().join("cosigner");
        let mut command = command_of(Path::new("setpriv"));
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(program);
        command.args(line.split(' ')).arg("--home").arg(&self.home);
        command.env_remove("XDG_RUNTIME_DIR");
        command.env("RUNTIME_DIRECTORY", self.root.join("run/cosigner"));
        command
    }

    #[track_caller]
    fn assert_checks_pass(&self) {
        for line in CHECKS {
            for command in [self.as_root(line), self.as_service(line)] {
                // A slow disk is a problem for `doctor`, with exit code 1.
                let (code, text) = run(command);
                assert!(code == 0 || (code == 1 && text.contains("state are valid")), "{text}");
            }
        }
    }
}

fn chown(path: &Path) {
    let status = Command::new("chown").args(["-R", "65534:65534"]).arg(path).status();
    assert!(status.unwrap().success());
}

fn run(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Returns the `chown` command that a refusal names.
#[track_caller]
fn refusal(command: Command, expected_code: i32) -> String {
    let (code, text) = run(command);
    let remedy = text.find("chown -R").and_then(|start| text[start..].lines().next());
    assert!(code == expected_code && remedy.is_some(), "{code}: {text}");
    remedy.unwrap().to_owned()
}

fn follow(remedy: &str) {
    assert!(Command::new("sh").args(["-c", remedy]).status().unwrap().success(), "{remedy}");
}

fn with_node(spec: ClusterSpec) -> (Cluster, MockNode) {
    let mut node = MockNode::listen();
    let cluster = Cluster::new(spec);
    cluster.add_validator_at(&[1], &node.address());
    node.verify_with(cluster.public_key());
    (cluster, node)
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn service_takes_over_the_boot_record_and_start_mark_of_root() {
    let (mut cluster, mut node) = with_node(ClusterSpec::new(2, 3).with_state_recovery());
    let machine = Machine::new(&cluster);
    cluster.start_by(1, machine.as_root("start"));
    [2, 3].into_iter().for_each(|id| cluster.start(id));
    cluster.wait_all_ready();
    cluster.wait_peers_connected();
    signs(&mut node, 1);
    for id in [1, 2] {
        run_ok(cluster.home(id), &["chain", "pause", "--at-height", "50"], "");
    }
    let wait_approved = |cluster: &Cluster| {
        let status = || cluster.try_status(1).unwrap_or_default();
        let is_approved = || status()["chains"][0]["pause_approved"] == true;
        wait::until(TIMEOUT, || cluster.log(1), is_approved);
    };
    wait_approved(&cluster);
    cluster.terminate(1);
    let snapshot = cluster.directory().join("snapshot");
    disk::copy(&machine.home.join("state"), &snapshot);

    chown(&machine.home);
    assert_eq!(run(machine.as_root("start")).0, 3);
    assert!(has_owner(&machine.home, NOBODY));
    // Without peers, the approval survives a start only if the previous one has left its mark.
    [2, 3].into_iter().for_each(|id| cluster.kill(id));
    for _ in 0..2 {
        machine.assert_checks_pass();
        cluster.start_by(1, machine.as_service("start"));
        wait_approved(&cluster);
        cluster.terminate(1);
    }

    // The record of root's start no longer proves the disk that it saw.
    disk::restore_state(&cluster, 1, &snapshot);
    cluster.start_by(1, machine.as_root("start"));
    cluster.wait_recovery_blocked_on(1, &[2, 3]);
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn root_detects_the_rollback_of_a_standalone_signer_that_the_service_has_run() {
    let (mut cluster, mut node) = with_node(ClusterSpec::file(1));
    let machine = Machine::new(&cluster);
    let snapshot = cluster.directory().join("snapshot");
    disk::copy(&machine.home.join("state"), &snapshot);
    cluster.start_by(1, machine.as_root("start"));
    signs(&mut node, 1);
    cluster.terminate(1);
    assert!(has_owner(&machine.root.join("dev/shm/cosigner-65534"), NOBODY));

    chown(&machine.home);
    chown(&cluster.directory().join("priv_validator_key.json"));
    assert_eq!(run(machine.as_root("start")).0, 3);
    machine.assert_checks_pass();
    cluster.start_by(1, machine.as_service("start"));
    signs(&mut node, 2);
    cluster.terminate(1);

    // Neither the restored disk nor this start names a directory that has a boot record.
    disk::restore_state(&cluster, 1, &snapshot);
    let mut start = machine.as_root("start");
    start.env("RUNTIME_DIRECTORY", cluster.other_boot_record_dir());
    cluster.start_by(1, start);
    assert_eq!(cluster.wait_ended(1).code(), Some(3));
    assert!(cluster.log(1).contains("rolled back"), "{}", cluster.log(1));
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn checks_refuse_a_boot_record_that_the_service_cannot_invalidate() {
    let mut cluster = Cluster::new(ClusterSpec::new(2, 3).with_state_recovery());
    let machine = Machine::new(&cluster);
    // Root cannot know who will run any other home directory.
    fs::remove_file(machine.root.join("var/lib/cosigner")).unwrap();
    cluster.start_by(1, machine.as_root("start"));
    cluster.status(1);
    cluster.terminate(1);
    chown(&machine.home);

    let remedy = refusal(machine.as_service("start"), 3);
    for line in CHECKS {
        assert_eq!(refusal(machine.as_service(line), 3), remedy);
        assert_eq!(refusal(machine.as_root(line), 3), remedy);
    }

    follow(&remedy);
    machine.assert_checks_pass();
    cluster.start_by(1, machine.as_service("start"));
    cluster.status(1);
}

#[test]
#[ignore = "needs root; step: monitoring"]
fn forgotten_chown_is_named_by_the_service_and_by_roots_checks() {
    let cluster = Cluster::new(ClusterSpec::new(2, 3).with_state_recovery());
    let machine = Machine::new(&cluster);

    let remedy = refusal(machine.as_service("start"), 2);
    for line in CHECKS {
        assert_eq!(refusal(machine.as_root(line), 3), remedy);
    }
    machine.set_unit_user("root");
    assert_eq!(run(machine.as_root("config check")).0, 0);
    fs::remove_file(machine.root.join("bin/systemctl")).unwrap();
    assert_eq!(run(machine.as_root("config check")).0, 0, "without systemd, there is no service");
    machine.set_unit_user("cosigner");

    chown(&machine.home.join("cosigner.toml"));
    std::os::unix::fs::chown(&machine.home, Some(NOBODY), None).unwrap();
    assert_eq!(refusal(machine.as_service("start"), 3), remedy);

    follow(&remedy);
    machine.assert_checks_pass();

    fs::set_permissions(machine.home.join("state/watermarks"), Permissions::from_mode(0o500))
        .unwrap();
    let (code, text) = run(machine.as_service("config check"));
    assert!(code == 3 && text.contains("cannot write it"), "{text}");
}
