//! Who may use what is secret: one rule for homes, keys, state, and every file with a secret in it.
//!
//! Its owner, root, and a group of this process in which nobody else is. Kubernetes (`fsGroup`) gives a pod's
//! own group rights to every file of a volume, and systemd (`LoadCredential=`) gives its service a file by a list of
//! rights: neither lets anybody else in, and `chmod` can undo neither.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{fgetxattr, getxattr};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getgroups};

/// Where Linux keeps a file's list of rights, if it has one (`linux/posix_acl_xattr.h`).
const LIST: &str = "system.posix_acl_access";
/// No list of a file of ours is as long, in bytes. A longer one is not read, and the file refused.
const LONGEST_LIST: usize = 1024;

/// The permission bits of an open file, if somebody else may use it.
pub fn exposed(file: &File) -> io::Result<Option<u32>> {
    judge(&file.metadata()?, ANY, |list| fgetxattr(file, LIST, list))
}

/// The same of what a path leads to.
pub fn exposed_at(path: &Path) -> io::Result<Option<u32>> {
    judge(&fs::metadata(path)?, ANY, |list| getxattr(path, LIST, list))
}

/// The same if somebody else may write there, for what anybody may read.
pub fn writable_at(path: &Path) -> io::Result<Option<u32>> {
    judge(&fs::metadata(path)?, WRITE, |list| getxattr(path, LIST, list))
}

/// Rights that matter, as bits of a mode.
const ANY: u32 = 0o777;
const WRITE: u32 = 0o222;

fn judge(
    file: &Metadata,
    rights: u32,
    read_list: impl FnOnce(&mut [u8]) -> rustix::io::Result<usize>,
) -> io::Result<Option<u32>> {
    let mode = file.mode() & 0o7777;
    if mode & rights & 0o077 == 0 {
        return Ok(None);
    }
    let mut list = [0; LONGEST_LIST];
    let list = match read_list(&mut list) {
        Ok(length) => list.get(..length),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Some([].as_slice()),
        Err(_) => None,
    };
    let us = Process::this()?;
    let is_ours =
        list.is_some_and(|list| us.has_alone(mode & rights, file.uid(), file.gid(), list));
    Ok((!is_ours).then_some(mode))
}

/// A process as rights see it, and the machine's lists of users and groups.
struct Process {
    user: u32,
    groups: Vec<u32>,
    /// `/etc/passwd`.
    users: String,
    /// `/etc/group`.
    members: String,
    /// `/etc/nsswitch.conf`: where else users and groups may be.
    sources: String,
}

/// What adds nobody who could log in and is in neither file.
const KNOWN_SOURCES: [&str; 3] = ["files", "compat", "systemd"];

impl Process {
    fn this() -> io::Result<Self> {
        let mut groups: Vec<u32> = getgroups()?.into_iter().map(|group| group.as_raw()).collect();
        groups.push(getegid().as_raw());
        let (users, members) = (read("/etc/passwd")?, read("/etc/group")?);
        let sources = read("/etc/nsswitch.conf")?;
        Ok(Self { user: geteuid().as_raw(), groups, users, members, sources })
    }

    /// Whether nobody but this process's user and root has rights by this mode, owner, group and list of rights.
    fn has_alone(&self, mode: u32, owner: u32, group: u32, list: &[u8]) -> bool {
        if mode & 0o007 != 0 || !self.is_us(owner) {
            return false;
        }
        // A version, then tag, rights and id of each entry. With a list the mode's bits of the group are the most
        // that any entry gives, not what the group has.
        let (entries, _) = list.get(4..).unwrap_or_default().as_chunks::<8>();
        if entries.is_empty() {
            return self.is_alone_in(group);
        }
        entries.iter().all(|&[tag, _, rights, _, a, b, c, d]| {
            let id = u32::from_le_bytes([a, b, c, d]);
            match tag {
                _ if u32::from(rights) & (mode >> 3) & 0o7 == 0 => true,
                0x02 => self.is_us(id),
                0x04 => self.is_alone_in(group),
                0x08 => self.is_alone_in(id),
                // The owner, the most that an entry gives, and the others, whom the mode has told already.
                _ => true,
            }
        })
    }

    const fn is_us(&self, user: u32) -> bool {
        user == self.user || user == 0
    }

    fn is_alone_in(&self, group: u32) -> bool {
        if (group != 0 && !self.groups.contains(&group)) || self.knows_other_sources() {
            return false;
        }
        let number = |field: Option<&str>| field.and_then(|field| field.parse().ok());
        let mut ours = vec![""];
        // name:password:user:group:…
        for line in self.users.lines() {
            let mut fields = line.split(':');
            let name = fields.next();
            if number(fields.nth(1)).is_some_and(|user| self.is_us(user)) {
                ours.extend(name);
            } else if group != 0 && number(fields.next()) == Some(group) {
                // Not asked of root's group: some systems begin with accounts there that nobody can use.
                return false;
            }
        }
        // name:password:group:members
        self.members.lines().all(|line| {
            let mut fields = line.split(':').skip(2);
            number(fields.next()) != Some(group)
                || fields.next().unwrap_or_default().split(',').all(|name| ours.contains(&name))
        })
    }

    /// A directory service may put anybody into any group.
    fn knows_other_sources(&self) -> bool {
        let of_people = |line: &&str| line.starts_with("passwd:") || line.starts_with("group:");
        let mut lines = self.sources.lines().filter(of_people);
        lines.any(|line| {
            let line = line.split('#').next().unwrap_or_default();
            let mut sources = line.split_whitespace().skip(1).filter(|it| !it.starts_with('['));
            sources.any(|source| !KNOWN_SOURCES.contains(&source))
        })
    }
}

/// A user as `sudo -u` takes it: by name, if the machine's list has one.
pub fn user_name(user: u32) -> String {
    let users = read("/etc/passwd").unwrap_or_default();
    let name = users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(user)).then(|| name.to_owned())
    });
    name.unwrap_or_else(|| format!("'#{user}'"))
}

/// A container may have neither list, and nobody else then.
fn read(path: &str) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// User 1000 of a machine with others, in groups 1000, 2000 and 3000.
    fn us() -> Process {
        Process {
            user: 1000,
            groups: vec![1000, 2000, 3000],
            users: "root:x:0:0:root:/root:/bin/sh\nsync:x:5:0::/:/bin/sync\n\
                    cosigner:x:1000:1000::/:/bin/sh\nmallory:x:1001:3000::/:/bin/sh\n"
                .to_owned(),
            members: "root:x:0:root\ncosigner:x:1000:\nstaff:x:2000:cosigner,mallory\n".to_owned(),
            sources:
                "passwd: files systemd\ngroup: files [SUCCESS=merge] systemd # sss\nhosts: dns\n"
                    .to_owned(),
        }
    }

    fn list(entries: &[(u8, u8, u32)]) -> Vec<u8> {
        let entry =
            |&(tag, rights, id): &(u8, u8, u32)| [[tag, 0, rights, 0], id.to_le_bytes()].concat();
        [vec![2, 0, 0, 0], entries.iter().flat_map(entry).collect()].concat()
    }

    #[test]
    fn a_group_may_use_a_file_if_nobody_else_is_in_it() {
        let mut us = us();
        // Kubernetes: a secret, and a volume after `fsGroup`.
        assert!(us.has_alone(0o440, 0, 1000, &[]));
        assert!(us.has_alone(0o2770, 1000, 1000, &[]));
        assert!(us.has_alone(0o640, 0, 0, &[]));
        for (mode, owner, group, why) in [
            (0o444, 0, 1000, "all others may read it"),
            (0o641, 1000, 1000, "all others may run it"),
            (0o640, 1001, 1000, "it is another user's"),
            (0o640, 1000, 4000, "it is another group's"),
            (0o640, 1000, 2000, "another user is a member of the group"),
            (0o640, 1000, 3000, "another user's own group"),
        ] {
            assert!(!us.has_alone(mode, owner, group, &[]), "{why}");
        }
        us.sources.push_str("group:\tfiles sss\n");
        assert!(!us.has_alone(0o440, 0, 1000, &[]), "a directory service knows others");
        us.sources.clear();
        us.members = "root:x:0:mallory".to_owned();
        assert!(!us.has_alone(0o640, 0, 0, &[]), "somebody was put into root's group");
        // A container.
        (us.users, us.members) = (String::new(), String::new());
        assert!(us.has_alone(0o660, 0, 2000, &[]));
    }

    #[test]
    fn a_user_is_called_by_name_where_there_is_one() {
        assert_eq!(user_name(0), "root");
        assert_eq!(user_name(4_000_000_000), "'#4000000000'");
    }

    #[test]
    fn a_list_of_rights_may_name_this_user_and_nobody_else() {
        let us = us();
        // As systemd makes them: root's group, which the mode seems to let in, has no rights.
        let credential = |user| list(&[(1, 4, 0), (2, 4, user), (4, 0, 0), (16, 4, 0), (32, 0, 0)]);
        assert!(us.has_alone(0o440, 0, 4000, &credential(1000)));
        assert!(!us.has_alone(0o440, 0, 4000, &credential(1001)));
        // What the mode takes from everybody is no right.
        assert!(us.has_alone(0o620, 0, 4000, &credential(1001)));
        assert!(!us.has_alone(0o640, 1000, 1000, &list(&[(4, 0, 0), (8, 4, 3000)])));
        assert!(us.has_alone(0o640, 1000, 4000, &list(&[(4, 0, 0), (8, 4, 1000)])));
        assert!(!us.has_alone(0o640, 1000, 4000, &list(&[(4, 4, 0)])));
    }
}
