//! The permission check for home directories, keys, state and every other file that contains a
//! secret.
//!
//! Only the file's owner, root, and a group of this process with no other users may have access.
//! Such a group is allowed because Kubernetes (`fsGroup`) gives a pod's own group access to every
//! file in a volume. Similarly, systemd (`LoadCredential=`) grants its service access through an
//! access control list (ACL). Neither exposes the file to other users, and `chmod` can undo
//! neither.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{fgetxattr, getxattr};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getgroups};

use crate::types::shell_quote;

/// The extended attribute in which Linux stores a file's ACL (`linux/posix_acl_xattr.h`).
const ACL_XATTR: &str = "system.posix_acl_access";
/// The maximum size of an ACL. A file with a larger one counts as exposed.
const MAX_ACL_BYTES: usize = 1024;

// The tags of the ACL entries for a named user, the owning group and a named group.
const ACL_USER: u8 = 0x02;
const ACL_GROUP_OBJ: u8 = 0x04;
const ACL_GROUP: u8 = 0x08;

/// Returns the permission bits of an open file if another user has access to it.
pub fn exposed(file: &File) -> io::Result<Option<u32>> {
    check_exposure(&file.metadata()?, ANY_ACCESS, |acl| fgetxattr(file, ACL_XATTR, acl))
}

/// Like [`exposed`], but for a path. Follows symbolic links.
pub fn exposed_at(path: &Path) -> io::Result<Option<u32>> {
    check_exposure(&fs::metadata(path)?, ANY_ACCESS, |acl| getxattr(path, ACL_XATTR, acl))
}

/// Like [`exposed_at`], but checks only write access. This is for files that all users may read.
pub fn writable_at(path: &Path) -> io::Result<Option<u32>> {
    check_exposure(&fs::metadata(path)?, WRITE_ACCESS, |acl| getxattr(path, ACL_XATTR, acl))
}

/// Masks of the permission bits to check.
const ANY_ACCESS: u32 = 0o777;
const WRITE_ACCESS: u32 = 0o222;

/// Returns the file's permission bits if another user has any of the permissions in `mask`.
fn check_exposure(
    file: &Metadata,
    mask: u32,
    read_acl: impl FnOnce(&mut [u8]) -> rustix::io::Result<usize>,
) -> io::Result<Option<u32>> {
    let mode = file.mode() & 0o7777;
    if mode & mask & 0o077 == 0 {
        return Ok(None);
    }

    let mut acl = [0; MAX_ACL_BYTES];
    let acl = match read_acl(&mut acl) {
        Ok(length) => acl.get(..length),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Some([].as_slice()),
        Err(_) => None,
    };

    let process = Process::current()?;
    let is_private = acl
        .is_some_and(|acl| process.has_exclusive_access(mode & mask, file.uid(), file.gid(), acl));
    Ok((!is_private).then_some(mode))
}

/// This process's user and groups, and the machine's user and group databases.
struct Process {
    user: u32,
    groups: Vec<u32>,
    /// The content of `/etc/passwd`.
    passwd_file: String,
    /// The content of `/etc/group`.
    group_file: String,
    /// The content of `/etc/nsswitch.conf`, which lists other sources of users and groups.
    nsswitch_file: String,
}

/// The NSS sources that add no login account beyond those in `/etc/passwd` and `/etc/group`.
const LOCAL_NSS_SOURCES: [&str; 3] = ["files", "compat", "systemd"];

impl Process {
    fn current() -> io::Result<Self> {
        let mut groups: Vec<u32> = getgroups()?.into_iter().map(|group| group.as_raw()).collect();
        groups.push(getegid().as_raw());
        let passwd_file = read_or_empty("/etc/passwd")?;
        let group_file = read_or_empty("/etc/group")?;
        let nsswitch_file = read_or_empty("/etc/nsswitch.conf")?;
        Ok(Self { user: geteuid().as_raw(), groups, passwd_file, group_file, nsswitch_file })
    }

    /// Whether only this process's user and root can access a file with this mode, owner, group and
    /// ACL.
    fn has_exclusive_access(&self, mode: u32, owner: u32, group: u32, acl: &[u8]) -> bool {
        if mode & 0o007 != 0 || !self.is_self_or_root(owner) {
            return false;
        }

        // An ACL is a version, followed by the tag, permissions and ID of each entry. With an ACL,
        // the mode's group bits are a mask for the entries, not the permissions of the owning
        // group.
        let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
        if entries.is_empty() {
            return self.is_private_group(group);
        }
        entries.iter().all(|&[tag, _, permissions, _, a, b, c, d]| {
            let id = u32::from_le_bytes([a, b, c, d]);
            match tag {
                // The mask leaves this entry without any permission.
                _ if u32::from(permissions) & (mode >> 3) & 0o7 == 0 => true,
                ACL_USER => self.is_self_or_root(id),
                ACL_GROUP_OBJ => self.is_private_group(group),
                ACL_GROUP => self.is_private_group(id),
                // The owner, the mask and the other users, which the checks above already cover.
                _ => true,
            }
        })
    }

    const fn is_self_or_root(&self, user: u32) -> bool {
        user == self.user || user == 0
    }

    /// Whether the group is root's or one of this process's, and contains no other user.
    fn is_private_group(&self, group: u32) -> bool {
        if (group != 0 && !self.groups.contains(&group)) || self.has_other_nss_sources() {
            return false;
        }

        let number = |field: Option<&str>| field.and_then(|field| field.parse().ok());
        // Splitting an empty member list yields one empty name.
        let mut allowed_names = vec![""];
        // name:password:user:group:…
        for line in self.passwd_file.lines() {
            let mut fields = line.split(':');
            let name = fields.next();
            if number(fields.nth(1)).is_some_and(|user| self.is_self_or_root(user)) {
                allowed_names.extend(name);
            } else if group != 0 && number(fields.next()) == Some(group) {
                // Root's group is exempt, because some systems ship with unusable accounts in it.
                return false;
            }
        }

        // name:password:group:members
        self.group_file.lines().all(|line| {
            let mut fields = line.split(':').skip(2);
            number(fields.next()) != Some(group)
                || fields
                    .next()
                    .unwrap_or_default()
                    .split(',')
                    .all(|name| allowed_names.contains(&name))
        })
    }

    /// Whether a directory service is configured, which could add any user to any group.
    fn has_other_nss_sources(&self) -> bool {
        let is_account_database =
            |line: &&str| line.starts_with("passwd:") || line.starts_with("group:");
        let mut lines = self.nsswitch_file.lines().filter(is_account_database);
        lines.any(|line| {
            let line = line.split('#').next().unwrap_or_default();
            let mut sources = line.split_whitespace().skip(1).filter(|word| !word.starts_with('['));
            sources.any(|source| !LOCAL_NSS_SOURCES.contains(&source))
        })
    }
}

/// Formats a user for `sudo -u`: by name if `/etc/passwd` has one, and otherwise by ID.
pub fn user_name(user: u32) -> String {
    let users = read_or_empty("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(user)).then(|| name.to_owned())
    });
    shell_quote(&name.unwrap_or_else(|| format!("#{user}")))
}

/// Reads a system file. A missing file counts as empty, because a container may have no user
/// database, and then has no other users.
fn read_or_empty(path: &str) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// User 1000, in groups 1000, 2000 and 3000, on a machine with other users.
    fn process_of_user_1000() -> Process {
        Process {
            user: 1000,
            groups: vec![1000, 2000, 3000],
            passwd_file: "root:x:0:0:root:/root:/bin/sh\nsync:x:5:0::/:/bin/sync\n\
                    cosigner:x:1000:1000::/:/bin/sh\nmallory:x:1001:3000::/:/bin/sh\n"
                .to_owned(),
            group_file: "root:x:0:root\ncosigner:x:1000:\nstaff:x:2000:cosigner,mallory\n"
                .to_owned(),
            nsswitch_file:
                "passwd: files systemd\ngroup: files [SUCCESS=merge] systemd # sss\nhosts: dns\n"
                    .to_owned(),
        }
    }

    /// Encodes (tag, permissions, ID) entries. The tags are 1 for the owner, 2 for a user, 4 for
    /// the owning group, 8 for a group, 16 for the mask and 32 for others.
    fn acl(entries: &[(u8, u8, u32)]) -> Vec<u8> {
        let entry = |&(tag, permissions, id): &(u8, u8, u32)| {
            [[tag, 0, permissions, 0], id.to_le_bytes()].concat()
        };
        [vec![2, 0, 0, 0], entries.iter().flat_map(entry).collect()].concat()
    }

    #[test]
    fn group_access_is_allowed_only_if_the_group_has_no_other_user() {
        let mut process = process_of_user_1000();
        // Kubernetes: a secret, and a volume after `fsGroup`.
        assert!(process.has_exclusive_access(0o440, 0, 1000, &[]));
        assert!(process.has_exclusive_access(0o2770, 1000, 1000, &[]));
        assert!(process.has_exclusive_access(0o640, 0, 0, &[]));

        for (mode, owner, group, reason) in [
            (0o444, 0, 1000, "all others may read it"),
            (0o641, 1000, 1000, "all others may run it"),
            (0o640, 1001, 1000, "it is another user's"),
            (0o640, 1000, 4000, "it is another group's"),
            (0o640, 1000, 2000, "another user is a member of the group"),
            (0o640, 1000, 3000, "another user's own group"),
        ] {
            assert!(!process.has_exclusive_access(mode, owner, group, &[]), "{reason}");
        }

        process.nsswitch_file.push_str("group:\tfiles sss\n");
        assert!(
            !process.has_exclusive_access(0o440, 0, 1000, &[]),
            "a directory service may add users"
        );
        process.nsswitch_file.clear();
        process.group_file = "root:x:0:mallory".to_owned();
        assert!(!process.has_exclusive_access(0o640, 0, 0, &[]), "another user is in root's group");

        // A container.
        (process.passwd_file, process.group_file) = (String::new(), String::new());
        assert!(process.has_exclusive_access(0o660, 0, 2000, &[]));
    }

    #[test]
    fn user_name_falls_back_to_the_numeric_id() {
        assert_eq!(user_name(0), "root");
        assert_eq!(user_name(4_000_000_000), "'#4000000000'");
    }

    #[test]
    fn acl_may_grant_access_only_to_the_current_user() {
        let process = process_of_user_1000();
        // As systemd creates them: the mode seems to admit the owning group, but the ACL gives it
        // no permissions.
        let credential = |user| acl(&[(1, 4, 0), (2, 4, user), (4, 0, 0), (16, 4, 0), (32, 0, 0)]);
        assert!(process.has_exclusive_access(0o440, 0, 4000, &credential(1000)));
        assert!(!process.has_exclusive_access(0o440, 0, 4000, &credential(1001)));

        // A permission that the mask removes grants nothing.
        assert!(process.has_exclusive_access(0o620, 0, 4000, &credential(1001)));
        assert!(!process.has_exclusive_access(0o640, 1000, 1000, &acl(&[(4, 0, 0), (8, 4, 3000)])));
        assert!(process.has_exclusive_access(0o640, 1000, 4000, &acl(&[(4, 0, 0), (8, 4, 1000)])));
        assert!(!process.has_exclusive_access(0o640, 1000, 4000, &acl(&[(4, 4, 0)])));
    }
}
