//! Locates the [boot record](cosigner_core::watermark::BootRecord) of a home, which shows whether
//! the disk was rolled back. A rolled-back disk must not sign (I8).
//!
//! Each start must find the boot record of the previous start, even if one runs as a service and
//! the other from a shell. The directory is therefore saved in `state/`. A restored disk may name
//! the wrong directory, so this user's default directories, and links from them, are also searched.
//!
//! A boot record accepts as current the disk that it last saw. A record that a later start
//! overlooks would therefore accept a stale copy. For that reason, root keeps the record of the
//! packaged home in a directory of the [`ServiceUser`], and searches that user's directories too.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, lchown, symlink,
};
use std::path::{Path, PathBuf};

use cosigner_core::fs::announce_write;
use cosigner_engine::log::warn;
use rustix::process::geteuid;
use sha2::{Digest as _, Sha256};

use super::service_user::ServiceUser;
use crate::directory::{Home, Machine};

/// The file in `state/` that names the directory of the previous start. Commands and manual starts
/// have a different environment from a service, so they could not derive it.
const SAVED_DIR_FILE: &str = "witness_dir";

/// A subdirectory of a default boot record directory. It links to every non-default directory that
/// a cluster member has used in this boot.
const LINKS_DIR: &str = "places";

const ROOT_UID: u32 = 0;

/// Where logind creates the directories of login sessions.
const LOGIN_RUNTIME_ROOT: &str = "/run/user";

/// The directories that may hold a boot record of this home.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootRecordPlaces {
    /// The directory for this start. In order of preference, it is the configured directory,
    /// systemd's runtime directory, the directory of the previous start, the login session's
    /// directory if services can see it, or this user's private directory in `/dev/shm`.
    pub current: Option<PathBuf>,
    /// The directory of the previous start, if it is a different one and still exists.
    pub previous: Option<PathBuf>,
}

impl BootRecordPlaces {
    /// Chooses the directories from the environment and the saved location. `setting` is
    /// `witness_dir` from `cosigner.toml`.
    pub fn locate(home: &Home, setting: Option<&Path>) -> Self {
        let machine = home.machine();

        // systemd separates multiple directories with colons.
        let unit_dir = machine
            .variable("RUNTIME_DIRECTORY")
            .and_then(|directories| std::env::split_paths(&directories).next());
        let fallback = || service_memory_dir(home).or_else(|| dir_visible_to_services(machine));
        Self::choose([setting.map(Path::to_owned), unit_dir], saved_dir(home), fallback)
    }

    fn choose(
        preferred: [Option<PathBuf>; 2],
        saved: Option<PathBuf>,
        fallback: impl FnOnce() -> Option<PathBuf>,
    ) -> Self {
        // A reboot or the end of a login session removes the directory.
        let saved = saved.filter(|dir| dir.is_dir());
        let preferred = preferred.into_iter().flatten().next();
        let current = preferred.or_else(|| saved.clone()).or_else(fallback);
        let previous = saved.filter(|dir| Some(dir) != current.as_ref());
        Self { current, previous }
    }

    /// Both directories, plus every directory that another start by this user could have used. A
    /// restored disk may have saved a different directory, and a new state has saved none.
    pub(super) fn all_for_current_user(&self, machine: &dyn Machine) -> BTreeSet<PathBuf> {
        let mut defaults = default_dirs(machine, geteuid().as_raw());
        if let Some(service_user) = ServiceUser::for_root(machine) {
            defaults.extend(default_dirs(machine, service_user.uid));
        }
        let linked: Vec<PathBuf> = defaults.iter().flat_map(|dir| linked_from(dir)).collect();
        self.all().map(Path::to_owned).chain(defaults).chain(linked).collect()
    }

    /// Links the current directory from a default one, in memory, unless it is a default itself. A
    /// disk from before the directory was chosen does not name it. Without the link, a start from
    /// that disk would leave a boot record here that keeps proving a later disk snapshot.
    pub(super) fn link_current(&self, machine: &dyn Machine) {
        let defaults = default_dirs(machine, geteuid().as_raw());
        let Some(dir) = self.current.as_ref().filter(|dir| !defaults.contains(*dir)) else {
            return;
        };

        let linked = dir_visible_to_services(machine).ok_or_else(|| io::ErrorKind::NotFound.into());
        if let Err(error) = linked.and_then(|default_dir| link(&default_dir, dir)) {
            warn!(
                why = %error,
                "a start from a restored disk will not find this boot record. Reboot the machine \
                 before you restore a disk"
            );
        }
    }

    /// The directory of the previous start, if another user ran that start. The current user cannot
    /// invalidate the boot record there.
    pub(super) fn owned_by_another_user(&self, machine: &dyn Machine) -> Option<&Path> {
        self.inaccessible_to(machine, geteuid().as_raw())
    }

    fn inaccessible_to(&self, machine: &dyn Machine, user: u32) -> Option<&Path> {
        // Any user can create a directory with this name, so its owner proves nothing.
        let own = shared_memory_dir(machine, user);
        self.all().filter(|dir| user != ROOT_UID && *dir != own).find(|dir| {
            let Ok(owner) = dir.metadata().map(|metadata| metadata.uid()) else { return false };
            let was_used =
                self.previous.as_deref() == Some(*dir) || *dir == shared_memory_dir(machine, owner);
            was_used && owner != user
        })
    }

    /// Both directories, that of the previous start first.
    pub fn all(&self) -> impl Iterator<Item = &Path> {
        self.previous.iter().chain(&self.current).map(PathBuf::as_path)
    }

    /// Whether `dir` is one of the two directories, even by another path such as `/var/run` for
    /// `/run`.
    pub(super) fn contains(&self, dir: &Path) -> bool {
        let id =
            |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
        self.all().any(|own| own == dir || id(own).is_some_and(|own| Some(own) == id(dir)))
    }

    /// Saves the directory of this start's boot record in `state/`. Call this only after the
    /// earlier boot record has been invalidated.
    pub fn save(&self, home: &Home) {
        let saved = self.current.as_ref().map_or(Ok(()), |dir| save_boot_record_dir(home, dir));
        if let Err(error) = saved {
            warn!(
                why = %error,
                "cannot save the location of this cosigner's boot record, so commands may not find \
                 it"
            );
        }
    }

    /// Like [`Self::save`], but only if no start has saved a directory yet.
    pub(super) fn save_if_unset(&self, home: &Home) {
        if saved_dir(home).is_none() {
            self.save(home);
        }
    }
}

/// The directories that a start by `user` may use if none is configured.
fn default_dirs(machine: &dyn Machine, user: u32) -> BTreeSet<PathBuf> {
    let own = [
        machine.path(&format!("{LOGIN_RUNTIME_ROOT}/{user}/cosigner")),
        shared_memory_dir(machine, user),
    ];
    own.into_iter()
        .chain(login_dir(machine))
        .chain(runtime_directories(&machine.path("/run"), user))
        .collect()
}

fn link(default_dir: &Path, dir: &Path) -> io::Result<()> {
    let links = default_dir.join(LINKS_DIR);
    let dir = std::path::absolute(dir)?;
    DirBuilder::new().recursive(true).mode(0o700).create(&links)?;
    let name = hex::encode(Sha256::digest(dir.as_os_str().as_bytes()));
    match symlink(&dir, links.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked,
    }
}

/// The targets of the links in a default directory. Only links that this user owns count, because
/// another user may have created the directory.
fn linked_from(default_dir: &Path) -> Vec<PathBuf> {
    let links = fs::read_dir(default_dir.join(LINKS_DIR)).into_iter().flatten().flatten();
    let own = links.filter(|entry| {
        entry.metadata().is_ok_and(|metadata| metadata.uid() == geteuid().as_raw())
    });
    own.filter_map(|entry| fs::read_link(entry.path()).ok()).collect()
}

fn login_dir(machine: &dyn Machine) -> Option<PathBuf> {
    machine.variable("XDG_RUNTIME_DIR").map(|dir| PathBuf::from(dir).join("cosigner"))
}

/// A directory of this user that a later start as a service can see. That start must be able to
/// read and invalidate the boot record there.
fn dir_visible_to_services(machine: &dyn Machine) -> Option<PathBuf> {
    login_dir(machine)
        .filter(|dir| !is_hidden_from_services(dir))
        .or_else(|| private_memory_dir(machine))
}

/// `ProtectHome=yes` in a systemd unit hides the directories of login sessions.
fn is_hidden_from_services(dir: &Path) -> bool {
    dir.starts_with(LOGIN_RUNTIME_ROOT)
}

/// The directories of `user` that systemd may have created for a unit with `RuntimeDirectory=NAME`
/// or `NAME/INSTANCE`.
fn runtime_directories(run: &Path, user: u32) -> Vec<PathBuf> {
    let subdirs_with_owner = |dir: &Path| -> Vec<(PathBuf, u32)> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let owned = |entry: fs::DirEntry| {
            Some((entry.path(), entry.metadata().ok().filter(fs::Metadata::is_dir)?.uid()))
        };
        entries.filter_map(owned).collect()
    };

    let outer = subdirs_with_owner(run);
    let inner: Vec<_> = outer.iter().flat_map(|(dir, _)| subdirs_with_owner(dir)).collect();
    outer.into_iter().chain(inner).filter(|(_, owner)| *owner == user).map(|(dir, _)| dir).collect()
}

fn shared_memory_dir(machine: &dyn Machine, user: u32) -> PathBuf {
    machine.path(&format!("/dev/shm/cosigner-{user}"))
}

pub(super) fn save_boot_record_dir(home: &Home, dir: &Path) -> io::Result<()> {
    if saved_dir(home).is_some_and(|saved| saved == dir) {
        return Ok(());
    }

    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let path = home.state().join(SAVED_DIR_FILE);
    announce_write(&path);
    options.open(path)?.write_all(dir.as_os_str().as_bytes())
}

/// Returns a directory in memory that only this user can access, and creates it if necessary. Every
/// machine and container has `/dev/shm`, but another user may already have created a directory with
/// this name there.
fn private_memory_dir(machine: &dyn Machine) -> Option<PathBuf> {
    let user = geteuid().as_raw();
    let dir = shared_memory_dir(machine, user);
    // The directory may already exist. The check below decides whether it is usable.
    let _ = DirBuilder::new().mode(0o700).create(&dir);
    if_private_to(user, dir)
}

/// Like [`private_memory_dir`], for the user who will run `home` after root has. The service can
/// then read and invalidate root's boot record.
fn service_memory_dir(home: &Home) -> Option<PathBuf> {
    let ServiceUser { uid, gid } = ServiceUser::for_root_in(home)?;
    let dir = shared_memory_dir(home.machine(), uid);
    if DirBuilder::new().mode(0o700).create(&dir).is_ok() {
        lchown(&dir, Some(uid), Some(gid)).ok()?;
    }
    if_private_to(uid, dir)
}

fn if_private_to(user: u32, dir: PathBuf) -> Option<PathBuf> {
    let metadata = fs::symlink_metadata(&dir).ok()?;
    let is_own = metadata.is_dir() && metadata.uid() == user && metadata.mode() & 0o077 == 0;
    is_own.then_some(dir)
}

fn saved_dir(home: &Home) -> Option<PathBuf> {
    let dir = fs::read(home.state().join(SAVED_DIR_FILE)).ok()?;
    Some(PathBuf::from(OsString::from_vec(dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_directories_are_found_two_levels_deep() {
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
    fn previous_boot_record_directory_is_accessible_only_to_owner_and_root() {
        let root = tempfile::tempdir().unwrap();
        let user = geteuid().as_raw();
        let home = Home::new(root.path());
        let dir = Some(root.path().to_owned());
        let moved = BootRecordPlaces { current: None, previous: dir.clone() };
        assert_eq!(
            [user + 1, user, 0].map(|uid| moved.inaccessible_to(home.machine(), uid)),
            [dir.as_deref(), None, None]
        );
        // The settings may name a directory that no start could ever have used.
        assert_eq!(
            BootRecordPlaces { current: dir, previous: None }
                .inaccessible_to(home.machine(), user + 1),
            None
        );
    }

    #[test]
    fn manual_start_finds_the_boot_record_in_the_service_directory() {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        fs::create_dir(home.state()).unwrap();
        let [unit, login] = ["run", "user"].map(|name| root.path().join(name));
        fs::create_dir(&unit).unwrap();
        let places = |preferred| {
            BootRecordPlaces::choose(preferred, saved_dir(&home), || Some(login.clone()))
        };

        let service_places = places([None, Some(unit.clone())]);
        assert_eq!(
            service_places,
            BootRecordPlaces { current: Some(unit.clone()), previous: None }
        );
        service_places.save(&home);
        // A start from a login session, which may end before the next reboot, uses the same
        // directory.
        assert_eq!(places([None, None]), service_places);
        assert_eq!(places([Some(unit.clone()), None]), service_places);

        let elsewhere = places([Some(login.clone()), None]);
        let both = BootRecordPlaces { current: Some(login.clone()), previous: Some(unit.clone()) };
        assert_eq!(elsewhere, both);
        assert_eq!(elsewhere.all().collect::<Vec<_>>(), [&unit, &login]);
        fs::remove_dir(&unit).unwrap();
        let after_a_reboot = BootRecordPlaces { current: Some(login.clone()), previous: None };
        assert_eq!(places([None, None]), after_a_reboot);
    }
}
