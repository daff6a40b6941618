//! The user of the packaged systemd unit. Root may use that unit's home directory before it gives
//! the directory to this user.

use std::fs;

use rustix::process::geteuid;

use crate::directory::{Home, Machine};

const NAME: &str = "cosigner";
const HOME: &str = "/var/lib/cosigner";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceUser {
    pub uid: u32,
    pub gid: u32,
}

impl ServiceUser {
    /// Returns the user if this process is root, and `home` is the unit's home directory.
    pub fn for_root_in(home: &Home) -> Option<Self> {
        let packaged = home.machine().path(HOME).canonicalize().ok()?;
        Self::for_root(home.machine())
            .filter(|_| home.root().canonicalize().is_ok_and(|root| root == packaged))
    }

    /// Returns the user if it exists, and this process is root.
    pub(super) fn for_root(machine: &dyn Machine) -> Option<Self> {
        if !geteuid().is_root() {
            return None;
        }

        Self::from_passwd(&fs::read_to_string(machine.path("/etc/passwd")).ok()?)
    }

    /// Finds the user in the text of `/etc/passwd`.
    pub fn from_passwd(passwd: &str) -> Option<Self> {
        let from_line = |line: &str| match line.split(':').collect::<Vec<_>>().as_slice() {
            [NAME, _, uid, gid, ..] => {
                Some(Self { uid: uid.parse().ok()?, gid: gid.parse().ok()? })
            }
            _ => None,
        };
        passwd.lines().find_map(from_line)
    }
}
