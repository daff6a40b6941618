//! Gives the simulated machines real users, so that a wrong owner or mode fails a test.
//!
//! Each machine is a mount namespace with its own `/etc`, `/var/lib`, `/run` and `/dev/shm`.
//! Commands run there as root with their paths unchanged, and `sudo` and `chown` take effect. This
//! needs root, because a user namespace maps only one user.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use support::cluster::binary;

/// Runs in a machine's directory, and keeps its namespace alive until standard input is closed.
const BOOT: &str = r"
set -eu
umask 022
mkdir -p etc home/gaia/.gaia/config home/gaia/.gaia/data
printf '%s\n' root:x:0:0::/root: cosigner:x:61001:61001::/var/lib/cosigner: gaia:x:61002:61002::/: >etc/passwd
printf '%s\n' root:x:0: cosigner:x:61001: gaia:x:61002: >etc/group
chown -R 61002:61002 home/gaia
ln -sfn ../home/gaia/.gaia root/.gaia
chmod 0755 . .. ../bin home var/lib
chmod 0700 root
mount -n -t tmpfs -o mode=0755 run /run
mount -n -t tmpfs shm /dev/shm
mount -n --bind var/lib /var/lib
mount -n --bind etc /etc
echo booted
exec cat
";

const SUDO: &str = r#"#!/bin/sh
user=$2
shift 2
HOME=$(getent passwd "$user" | cut -d: -f6) exec setpriv --reuid "$user" --regid "$user" --init-groups "$@"
"#;

/// Replaces the simulated commands of the usual prelude.
pub const PRELUDE: &str = r#"
unset -f sudo chown
ssh() {
    local machine=$MACHINES/${1#*@}
    shift
    nsenter --mount="$machine/namespace" env -C "$machine/root" "$@"
}
"#;

/// What CometBFT does with its files when it starts: it reads them, or creates them if they are
/// missing.
pub const START_NODE: &str = r#"
sudo -u gaia env -C "${HOME%/root}/home/gaia/.gaia" sh -ec '
    for file in config/priv_validator_key.json data/priv_validator_state.json; do
        if [ -e $file ]; then cat $file >/dev/null; else echo {} >$file; fi
    done'
"#;

/// The namespaces of the machines in one directory.
pub struct Namespaces {
    root: PathBuf,
    holders: BTreeMap<&'static str, Holder>,
}

impl Namespaces {
    pub fn new(root: &Path, machines: &[&'static str]) -> Self {
        // Other users may be unable to reach the build directory.
        let [program, sudo] = ["bin/cosigner", "bin/sudo"].map(|name| root.join(name));
        fs::remove_file(&program).unwrap();
        fs::copy(binary(), &program).unwrap();
        fs::write(&sudo, SUDO).unwrap();
        for file in [program, sudo] {
            fs::set_permissions(file, Permissions::from_mode(0o755)).unwrap();
        }

        let mut namespaces = Self { root: root.to_owned(), holders: BTreeMap::new() };
        machines.iter().for_each(|machine| namespaces.boot(machine));
        namespaces
    }

    /// Gives a machine a new namespace, with empty memory.
    pub fn boot(&mut self, machine: &'static str) {
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--propagation", "private", "sh", "-c", BOOT]);
        unshare.current_dir(self.root.join(machine)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = Holder(unshare.spawn().unwrap());

        let mut line = String::new();
        BufReader::new(holder.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "booted\n", "this test needs permission to mount");

        let link = self.root.join(machine).join("namespace");
        if link.is_symlink() {
            fs::remove_file(&link).unwrap();
        }
        symlink(format!("/proc/{}/ns/mnt", holder.0.id()), link).unwrap();
        self.holders.insert(machine, holder);
    }

    /// The command prefix that runs a program on a machine, in root's home directory.
    pub fn launcher(&self, machine: &str) -> Vec<String> {
        let machine = self.root.join(machine);
        let machine = machine.display();
        let [namespace, home] = [format!("--mount={machine}/namespace"), format!("{machine}/root")];
        ["nsenter", &namespace, "env", "-C", &home].map(str::to_owned).to_vec()
    }
}

/// The script that runs a command of the packaged unit as systemd would.
pub fn as_service(command: &str) -> String {
    format!(
        "install -d -m 0700 -o cosigner -g cosigner /run/cosigner\n\
         RUNTIME_DIRECTORY=/run/cosigner exec env -C / sudo -u cosigner {command}"
    )
}

struct Holder(Child);

impl Drop for Holder {
    fn drop(&mut self) {
        // This closes its standard input first, and fails only if it has already exited.
        let _ = self.0.wait();
    }
}
