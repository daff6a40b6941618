//! Where the boot record of a home lies (I8): each start finds the one of the last, in whatever environment it runs.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::home::Home;

/// Where the last start had it, in `state/`: commands, and starts by hand, have another environment than a service.
const NOTE: &str = "witness_dir";

/// In a usual place for boot records: a link to each other place that a member has had in this boot.
const LINKS: &str = "places";

/// Where logind makes the directories of login sessions.
const LOGINS: &str = "/run/user";

/// In a debug build, names a directory that stands in for `/` in the machine-wide places. Tests set
/// it, so that they neither read nor change the boot records of other processes.
const TEST_ROOT: &str = "BOOT_RECORD_TEST_ROOT";

/// The directories in which a boot record of this home may lie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootRecordPlaces {
    /// For this start: what the settings say, else what systemd gives, else where the last one was, else what the login gives,
    /// else a directory of this user's own in `/dev/shm`.
    pub present: Option<PathBuf>,
    /// Where the last start had its own, if that is another directory which is still there.
    pub earlier: Option<PathBuf>,
}

impl BootRecordPlaces {
    /// Looks at the environment and at what was noted. `setting` is `witness_dir` of `cosigner.toml`.
    pub fn of(home: &Home, setting: Option<&Path>) -> Self {
        // systemd joins several by colons.
        let of_unit = variable("RUNTIME_DIRECTORY")
            .and_then(|directories| std::env::split_paths(&directories).next());
        Self::choose([setting.map(Path::to_owned), of_unit], noted(home), seen_by_services)
    }

    fn choose(
        wanted: [Option<PathBuf>; 2],
        noted: Option<PathBuf>,
        otherwise: impl FnOnce() -> Option<PathBuf>,
    ) -> Self {
        // A reboot, or the end of a login, takes the directory away.
        let noted = noted.filter(|dir| dir.is_dir());
        let wanted = wanted.into_iter().flatten().next();
        let present = wanted.or_else(|| noted.clone()).or_else(otherwise);
        let earlier = noted.filter(|dir| Some(dir) != present.as_ref());
        Self { present, earlier }
    }

    /// These, and where another start by this user would have had its own: an old disk may have another note, and a new state has
    /// none.
    pub(super) fn all_of_this_user(&self) -> BTreeSet<PathBuf> {
        let usual = usual_places();
        let linked: Vec<PathBuf> = usual.iter().flat_map(|dir| linked_from(dir)).collect();
        self.all().map(Path::to_owned).chain(usual).chain(linked).collect()
    }

    /// Links an unusual place from a usual one, in memory. A disk from before it was chosen does not name it, and its start would
    /// leave a boot record there that goes on proving a later image.
    pub(super) fn link_present(&self) {
        let Some(dir) = self.present.as_ref().filter(|dir| !usual_places().contains(*dir)) else {
            return;
        };
        let linked = seen_by_services().ok_or_else(|| io::ErrorKind::NotFound.into());
        if let Err(why) = linked.and_then(|usual| link(&usual, dir)) {
            warn!(
                %why,
                "a start from a restored disk will not find this boot record. Reboot the machine \
                 before you restore a disk"
            );
        }
    }

    /// The place of the last start, if another user has made that start: this one cannot invalidate the boot record there.
    pub(super) fn of_another_user(&self) -> Option<&Path> {
        self.closed_to(geteuid().as_raw())
    }

    fn closed_to(&self, user: u32) -> Option<&Path> {
        // Anybody can make a directory of this user's name there.
        let own = shared_memory_of(user);
        self.all().filter(|dir| user != 0 && *dir != own).find(|dir| {
            let Ok(owner) = dir.metadata().map(|it| it.uid()) else { return false };
            let was_used = self.earlier.as_deref() == Some(*dir) || *dir == shared_memory_of(owner);
            was_used && owner != user
        })
    }

    /// Both, the earlier one first.
    pub fn all(&self) -> impl Iterator<Item = &Path> {
        self.earlier.iter().chain(&self.present).map(PathBuf::as_path)
    }

    /// Whether this directory is one of both, also by another path, such as `/var/run` for `/run`.
    pub(super) fn contains(&self, dir: &Path) -> bool {
        let id = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
        self.all().any(|own| own == dir || id(own).is_some_and(|own| Some(own) == id(dir)))
    }

    /// Notes where this start has its boot record. Not before the earlier one proves nothing any more.
    pub fn note(&self, home: &Home) {
        let noted = self.present.as_ref().map_or(Ok(()), |dir| note_boot_record(home, dir));
        if let Err(why) = noted {
            warn!(
                %why,
                "cannot save the location of this cosigner's boot record, so commands may not find \
                 it"
            );
        }
    }

    /// The same if no start has noted any yet.
    pub(super) fn note_first(&self, home: &Home) {
        if noted(home).is_none() {
            self.note(home);
        }
    }
}

/// Where a start by this user has its boot record, unless it is told otherwise.
fn usual_places() -> BTreeSet<PathBuf> {
    let user = geteuid().as_raw();
    let own = [machine_path(&format!("{LOGINS}/{user}/cosigner")), shared_memory_of(user)];
    own.into_iter()
        .chain(of_login())
        .chain(runtime_directories(&machine_path("/run"), user))
        .collect()
}

fn link(usual: &Path, dir: &Path) -> io::Result<()> {
    let (links, dir) = (usual.join(LINKS), std::path::absolute(dir)?);
    DirBuilder::new().recursive(true).mode(0o700).create(&links)?;
    let name = hex::encode(Sha256::digest(dir.as_os_str().as_bytes()));
    match symlink(&dir, links.join(name)) {
        Err(why) if why.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked,
    }
}

/// Only by links of this user: another one may have made the directory.
fn linked_from(usual: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(usual.join(LINKS)).into_iter().flatten().flatten();
    let own = links.filter(|it| it.metadata().is_ok_and(|it| it.uid() == geteuid().as_raw()));
    own.filter_map(|it| fs::read_link(it.path()).ok()).collect()
}

/// A machine-wide place. A release build cannot be pointed elsewhere, because hiding a boot record
/// would hide a rollback.
fn machine_path(path: &str) -> PathBuf {
    let root = if cfg!(test) {
        Some("/dev/null".into())
    } else if cfg!(debug_assertions) {
        variable(TEST_ROOT)
    } else {
        None
    };
    root.map_or_else(|| path.into(), |root| Path::new(&root).join(path.trim_start_matches('/')))
}

fn variable(name: &str) -> Option<OsString> {
    // Unit tests name their places themselves, and must not find those of the login session.
    if cfg!(test) {
        return None;
    }
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn of_login() -> Option<PathBuf> {
    variable("XDG_RUNTIME_DIR").map(|dir| PathBuf::from(dir).join("cosigner"))
}

/// A place of this user that a later start as a service finds: that one has to read the boot record there, and to invalidate it.
fn seen_by_services() -> Option<PathBuf> {
    of_login().filter(|dir| !is_hidden_from_services(dir)).or_else(own_memory)
}

/// `ProtectHome=yes` in a unit does that.
fn is_hidden_from_services(dir: &Path) -> bool {
    dir.starts_with(LOGINS)
}

/// The directories of a user that systemd may have made for a unit: `RuntimeDirectory=NAME` or `NAME/INSTANCE`.
fn runtime_directories(run: &Path, user: u32) -> Vec<PathBuf> {
    let below = |dir: &Path| -> Vec<(PathBuf, u32)> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let owned = |entry: fs::DirEntry| {
            Some((entry.path(), entry.metadata().ok().filter(fs::Metadata::is_dir)?.uid()))
        };
        entries.filter_map(owned).collect()
    };
    let outer = below(run);
    let inner: Vec<_> = outer.iter().flat_map(|(dir, _)| below(dir)).collect();
    outer.into_iter().chain(inner).filter(|(_, owner)| *owner == user).map(|(dir, _)| dir).collect()
}

fn shared_memory_of(user: u32) -> PathBuf {
    machine_path(&format!("/dev/shm/cosigner-{user}"))
}

pub(super) fn note_boot_record(home: &Home, dir: &Path) -> io::Result<()> {
    if noted(home).is_some_and(|noted| noted == dir) {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(home.state().join(NOTE))?.write_all(dir.as_os_str().as_bytes())
}

/// A directory in memory that nobody but this user can use, made if it is not there. Every machine and container has
/// `/dev/shm`, where any user may have made a directory of this name before.
fn own_memory() -> Option<PathBuf> {
    let user = geteuid().as_raw();
    let dir = shared_memory_of(user);
    // It may be there already; what it is decides.
    let _ = DirBuilder::new().mode(0o700).create(&dir);
    let found = fs::symlink_metadata(&dir).ok()?;
    let is_own = found.is_dir() && found.uid() == user && found.mode() & 0o077 == 0;
    is_own.then_some(dir)
}

fn noted(home: &Home) -> Option<PathBuf> {
    let dir = fs::read(home.state().join(NOTE)).ok()?;
    Some(PathBuf::from(OsString::from_vec(dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directories_of_units_are_found_two_levels_deep() {
        let run = tempfile::tempdir().unwrap();
        fs::create_dir_all(run.path().join("signers/hub")).unwrap();
        fs::write(run.path().join("signers/pid"), "1").unwrap();
        let user = geteuid().as_raw();
        let found = runtime_directories(run.path(), user);
        assert_eq!(found, ["signers", "signers/hub"].map(|name| run.path().join(name)));
        assert!(runtime_directories(run.path(), user + 1).is_empty());
        assert!(is_hidden_from_services(Path::new("/run/user/1000/cosigner")));
    }

    #[test]
    fn the_place_of_the_last_start_is_closed_to_another_user_but_root() {
        let (root, user) = (tempfile::tempdir().unwrap(), geteuid().as_raw());
        let dir = Some(root.path().to_owned());
        let moved = BootRecordPlaces { present: None, earlier: dir.clone() };
        assert_eq!([user + 1, user, 0].map(|it| moved.closed_to(it)), [dir.as_deref(), None, None]);
        // Settings may name a place that no start could ever use.
        assert_eq!(BootRecordPlaces { present: dir, earlier: None }.closed_to(user + 1), None);
    }

    #[test]
    fn a_start_without_its_service_finds_the_boot_record_where_the_service_had_it() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        fs::create_dir(home.state()).unwrap();
        let [unit, login] = ["run", "user"].map(|name| root.path().join(name));
        fs::create_dir(&unit).unwrap();
        let places =
            |wanted| BootRecordPlaces::choose(wanted, noted(&home), || Some(login.clone()));

        let served = places([None, Some(unit.clone())]);
        assert_eq!(served, BootRecordPlaces { present: Some(unit.clone()), earlier: None });
        served.note(&home);
        // In a login session, too, which may end before the machine does.
        assert_eq!(places([None, None]), served);
        assert_eq!(places([Some(unit.clone()), None]), served);

        let elsewhere = places([Some(login.clone()), None]);
        let both = BootRecordPlaces { present: Some(login.clone()), earlier: Some(unit.clone()) };
        assert_eq!(elsewhere, both);
        assert_eq!(elsewhere.all().collect::<Vec<_>>(), [&unit, &login]);
        fs::remove_dir(&unit).unwrap();
        let after_a_reboot = BootRecordPlaces { present: Some(login.clone()), earlier: None };
        assert_eq!(places([None, None]), after_a_reboot);
    }
}
