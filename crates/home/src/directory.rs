//! The paths, permissions and lock of a home directory, and its files that need no key or setting.

mod approval;
mod history_files;
mod machine;
mod owner;
mod removed_chains;
mod seen_votes;

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cosigner_core::access::{exposed_at, writable_at};
use cosigner_core::fs::{LockFile, shell_quote};
use cosigner_core::types::UnixMillis;

pub use approval::{Approval, NodeAddresses, read_approval, write_approval};
pub use history_files::{read_histories, write_history};
pub use machine::Machine;
use machine::ThisMachine;
use owner::describe_other_owner;
pub(crate) use owner::{chown_command, explain_denial};
pub use seen_votes::{EncodedVote, SeenVotesFile, StoredVotes};

/// The remedy for a state that is missing or damaged.
pub(crate) const LOST_STATE: &str = ". This cosigner cannot sign until its state is recovered. \
    Never restore state/ from a backup, because an old copy lacks what was signed since; in a \
    cluster, move what is left of state/ out of the home directory, run `cosigner state rejoin`, \
    and start the cosigner. For a standalone signer, restore or create a new home directory with \
    --state-height set to a height that the chain has not reached, or with --state-later if \
    another signer is using the key. See docs/recovery.md#a-standalone-signer";

/// The remedy for any other missing part of a home.
const INCOMPLETE_HOME: &str = ". A home directory needs cosigner.toml and state/, plus cluster.toml and \
    keys/ in a cluster. Copy the entire directory created by `cosigner split-key` or `cosigner \
    init`";

/// The path of a cosigner's home directory. The directory is not guaranteed to exist or be valid.
#[derive(Clone, Debug)]
pub struct Home {
    root: PathBuf,
    machine: Arc<dyn Machine>,
}

/// Held while a process is using a home. The kernel releases it however the process exits.
#[derive(Debug)]
pub struct HomeLock {
    _file: LockFile,
}

/// Why a home was refused. All of these are about safety: exit code 3.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    #[error("{path}: not found{}", if path.ends_with("state") { LOST_STATE } else { INCOMPLETE_HOME }, path = path.display())]
    Missing { path: PathBuf },
    #[error(
        "{path}: another process is using this home directory and holds this lock. Two processes \
         with the same key or share can double-sign. Stop the other process first",
        path = path.display()
    )]
    InUse { path: PathBuf },
    /// Other users can read or write files that they must not, or the home's owner could not use
    /// the files that this process would write.
    #[error("{0}")]
    Refused(String),
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Home {
    /// The free space for this user on the disk of `state/`, if the system reports it.
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.state()).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Creates a home at `root`. A relative path is resolved against the working directory now.
    ///
    /// A leading `~` is expanded, because nothing else does so in `--home=~/x` or in a service's
    /// environment. The path is taken literally if it exists as written.
    pub fn new(root: &Path) -> Self {
        let user_home = std::env::home_dir();
        let rest = root.strip_prefix("~").ok().filter(|_| !root.exists());
        let expanded = rest.and_then(|rest| Some(user_home?.join(rest)));
        let root = expanded.as_deref().unwrap_or(root);
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        Self::on(Arc::new(ThisMachine), root)
    }

    /// The home at this absolute path of a machine.
    pub const fn on(machine: Arc<dyn Machine>, root: PathBuf) -> Self {
        Self { root, machine }
    }

    /// The home at another absolute path of the same machine.
    pub(crate) fn at(&self, root: &Path) -> Self {
        Self::on(Arc::clone(&self.machine), root.to_owned())
    }

    pub fn machine(&self) -> &dyn Machine {
        &*self.machine
    }

    /// The wall-clock time on this home's machine.
    pub fn now(&self) -> UnixMillis {
        self.machine.now()
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn cosigner_toml(&self) -> PathBuf {
        self.root.join("cosigner.toml")
    }

    pub fn cluster_toml(&self) -> PathBuf {
        self.root.join("cluster.toml")
    }

    /// The identity that is shown to `noise://` nodes, unless `cosigner.toml` names another file.
    pub fn identity_json(&self) -> PathBuf {
        self.root.join("identity.json")
    }

    /// The rotated certificates that this cosigner accepts.
    pub fn certificates_toml(&self) -> PathBuf {
        self.root.join("certificates.toml")
    }

    /// This cosigner's certificate and its key, if the certificate was rotated.
    pub fn certificate_key(&self) -> PathBuf {
        self.root.join("certificate.key")
    }

    pub fn next_certificate_key(&self) -> PathBuf {
        self.root.join("next-certificate.key")
    }

    /// The ID of the latest cluster recovery, if there was one.
    pub(crate) fn recovery_json(&self) -> PathBuf {
        self.root.join("recovery.json")
    }

    /// The identity of a cosigner that has no member list yet.
    pub fn member_key(&self) -> PathBuf {
        self.root.join("member.key")
    }

    pub fn keys(&self) -> PathBuf {
        self.root.join("keys")
    }

    /// The directory with everything that must never be restored from a backup.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    pub fn watermarks(&self) -> PathBuf {
        self.state().join("watermarks")
    }

    pub fn state_db(&self) -> PathBuf {
        self.state().join("db")
    }

    /// The socket over which commands reach the running cosigner. It is in `state/`, which other
    /// users cannot access.
    pub fn control_socket(&self) -> PathBuf {
        self.state().join("control")
    }

    fn lock_file(&self) -> PathBuf {
        self.state().join("lock")
    }

    /// Replaces a denied access with its remedy.
    fn explain(&self, error: HomeError) -> HomeError {
        let HomeError::Io { path, source } = &error else { return error };
        explain_denial(&self.root, path, source).map_or(error, HomeError::Refused)
    }

    /// Refuses a home whose secrets other users can read or modify. This covers `cosigner.toml`,
    /// `state/` and, in a cluster, `keys/`, with all their contents.
    ///
    /// Other users may read but not write the home itself and `certificates.toml`, which controls
    /// who may connect. [`HomeError::Refused`] names the `chmod` to run.
    pub fn check_permissions(&self, is_member: bool) -> Result<(), HomeError> {
        self.check_exposure(is_member).map_err(|error| self.explain(error))
    }

    fn check_exposure(&self, is_member: bool) -> Result<(), HomeError> {
        let mut exposed_paths = Vec::new();
        collect_exposed(&self.cosigner_toml(), &mut exposed_paths)?;
        if is_member {
            collect_exposed(&self.keys(), &mut exposed_paths)?;
        }
        collect_exposed(&self.state(), &mut exposed_paths)?;

        for (path, directory) in [(self.root().to_owned(), true), (self.certificates_toml(), false)]
        {
            match writable_at(&path) {
                Ok(mode) => {
                    exposed_paths.extend(mode.map(|mode| ExposedPath { path, mode, directory }))
                }
                Err(source) if source.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(HomeError::Io { path, source }),
            }
        }

        if exposed_paths.is_empty() { Ok(()) } else { Err(exposed_paths_error(&exposed_paths)) }
    }

    /// Locks the home for this process, until the returned lock is dropped.
    pub fn lock(&self) -> Result<HomeLock, HomeError> {
        self.check_writer()?;

        let path = self.lock_file();
        let opened =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = match opened {
            Ok(file) => file,
            Err(source) if source.kind() == io::ErrorKind::NotFound => {
                return Err(HomeError::Missing { path: self.state() });
            }
            Err(source) => return Err(self.explain(HomeError::Io { path, source })),
        };

        match file.try_lock() {
            Ok(()) => Ok(HomeLock { _file: file.into() }),
            Err(TryLockError::WouldBlock) => Err(HomeError::InUse { path }),
            Err(TryLockError::Error(source)) => Err(HomeError::Io { path, source }),
        }
    }

    /// Refuses to write to another user's home, because the cosigner could not use the files.
    /// [`HomeError::Refused`] names that user.
    pub fn check_writer(&self) -> Result<(), HomeError> {
        self.check_user(rustix::process::geteuid().as_raw())
    }

    /// The databases create files as soon as they are opened, so the user must own `state/`. The
    /// exception is a volume that root owns and its group can write to. [`Home::check_permissions`]
    /// verifies that the group is the process's own.
    pub fn check_user(&self, uid: u32) -> Result<(), HomeError> {
        let path = self.state();
        // A missing directory is reported by the code that reads it.
        let Ok(metadata) = fs::metadata(&path) else { return Ok(()) };
        let owner = metadata.uid();
        let is_group_volume = owner == 0 && metadata.mode() & 0o070 == 0o070;
        if owner == uid || is_group_volume {
            return Ok(());
        }
        Err(HomeError::Refused(describe_other_owner(&self.root, &path, owner)))
    }
}

/// A path whose permissions are too open.
struct ExposedPath {
    path: PathBuf,
    mode: u32,
    directory: bool,
}

/// Adds `path` and everything below it to `exposed_paths`, where other users have any access.
fn collect_exposed(path: &Path, exposed_paths: &mut Vec<ExposedPath>) -> Result<(), HomeError> {
    let failed = |source: io::Error| {
        let path = path.to_owned();
        if source.kind() == io::ErrorKind::NotFound {
            HomeError::Missing { path }
        } else {
            HomeError::Io { path, source }
        }
    };

    let directory = fs::metadata(path).map_err(failed)?.is_dir();
    if let Some(mode) = exposed_at(path).map_err(failed)? {
        exposed_paths.push(ExposedPath { path: path.to_owned(), mode, directory });
    }
    if !directory {
        return Ok(());
    }

    for entry in fs::read_dir(path).map_err(failed)? {
        match collect_exposed(&entry.map_err(failed)?.path(), exposed_paths) {
            // A database may remove its own old files during the scan.
            Err(HomeError::Missing { .. }) => {}
            other => other?,
        }
    }
    Ok(())
}

fn exposed_paths_error(exposed_paths: &[ExposedPath]) -> HomeError {
    let descriptions: Vec<String> = exposed_paths
        .iter()
        .map(|exposed| format!("{} (mode {:04o})", exposed.path.display(), exposed.mode))
        .collect();

    let chmod = |directory: bool, mode: &str| {
        let paths: Vec<String> = exposed_paths
            .iter()
            .filter(|exposed| exposed.directory == directory)
            .map(|exposed| shell_quote(&exposed.path.display().to_string()))
            .collect();
        (!paths.is_empty()).then(|| format!("chmod {mode} {}", paths.join(" ")))
    };

    let remedy: Vec<String> =
        [chmod(true, "0700"), chmod(false, "0600")].into_iter().flatten().collect();
    HomeError::Refused(format!(
        "other users on this machine can read or modify {}; run: {}",
        descriptions.join(", "),
        remedy.join(" && ")
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use cosigner_core::access::user_name;

    use super::*;

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn home() -> (tempfile::TempDir, Home) {
        let root = tempfile::tempdir().unwrap();
        let home = Home::new(root.path());
        fs::write(home.cosigner_toml(), "").unwrap();
        set_mode(&home.cosigner_toml(), 0o600);
        for directory in [home.keys(), home.state(), home.watermarks()] {
            fs::create_dir(&directory).unwrap();
            set_mode(&directory, 0o700);
        }
        (root, home)
    }

    #[test]
    fn home_can_be_locked_by_only_one_process() {
        let (_root, home) = home();
        let lock = home.lock().unwrap();
        assert!(matches!(home.lock(), Err(HomeError::InUse { .. })));
        drop(lock);
        home.lock().unwrap();
        home.check_permissions(true).unwrap();
    }

    #[test]
    fn stale_control_socket_does_not_block_the_home() {
        let (_root, home) = home();
        drop(std::os::unix::net::UnixListener::bind(home.control_socket()).unwrap());
        set_mode(&home.control_socket(), 0o600);
        home.check_permissions(true).unwrap();
        home.lock().unwrap();
    }

    #[test]
    fn home_owned_by_another_user_is_refused() {
        let (_root, home) = home();
        let us = rustix::process::geteuid().as_raw();
        home.check_user(us).unwrap();

        let refused = home.check_user(us + 1).unwrap_err().to_string();
        let name = user_name(us);
        assert!(
            refused.contains(&format!("state belongs to user {name}, but you are")),
            "{refused}"
        );
        let remedy =
            if us == 0 { "chown -R".to_owned() } else { format!("sudo -u {name} cosigner") };
        assert!(refused.contains(&remedy), "{refused}");
    }

    #[test]
    fn home_accepts_kubernetes_group_permissions() {
        let (_root, home) = home();
        for directory in [home.keys(), home.state(), home.watermarks()] {
            set_mode(&directory, 0o2770);
        }
        set_mode(&home.cosigner_toml(), 0o660);
        home.check_permissions(true).unwrap();
        home.lock().unwrap();
    }

    #[test]
    fn world_writable_home_or_certificates_file_is_refused() {
        let (_root, home) = home();
        fs::write(home.certificates_toml(), "").unwrap();
        set_mode(&home.certificates_toml(), 0o644);
        set_mode(home.root(), 0o755);
        home.check_permissions(true).unwrap();

        for (path, mode) in [(home.certificates_toml(), 0o646), (home.root().to_owned(), 0o757)] {
            set_mode(&path, mode);
            let refused = home.check_permissions(true).unwrap_err().to_string();
            assert!(
                refused.contains(&format!("{} (mode {mode:04o})", path.display())),
                "{refused}"
            );
            set_mode(&path, mode & 0o755);
        }
    }

    #[test]
    fn leading_tilde_in_the_home_path_is_expanded() {
        let user = std::env::home_dir().unwrap();
        assert_eq!(Home::new(Path::new("~/x")).root(), user.join("x"));
        assert!(Home::new(Path::new("x~/x")).root().ends_with("x~/x"));
    }

    #[test]
    fn permissions_error_lists_every_path_and_a_working_chmod() {
        let (_root, home) = home();
        home.check_permissions(true).unwrap();

        let deep = home.watermarks().join("a b");
        fs::write(&deep, "").unwrap();
        set_mode(&deep, 0o644);
        set_mode(&home.keys(), 0o755);

        let text = home.check_permissions(true).unwrap_err().to_string();
        let keys = home.keys().display().to_string();
        assert!(text.contains(&format!("{keys} (mode 0755)")), "{text}");
        let remedy = format!("run: chmod 0700 {keys} && chmod 0600 '{}'", deep.display());
        assert!(text.ends_with(&remedy), "{text}");

        let chmod = text.split("run: ").nth(1).unwrap();
        let done = std::process::Command::new("sh").args(["-c", chmod]).status().unwrap();
        assert!(done.success());
        home.check_permissions(true).unwrap();
    }

    #[test]
    fn a_home_without_its_state_is_refused() {
        let (_root, home) = home();
        fs::remove_dir_all(home.state()).unwrap();
        let state = home.state();
        assert!(
            matches!(home.check_permissions(true), Err(HomeError::Missing { path }) if path == state)
        );
        assert!(matches!(home.lock(), Err(HomeError::Missing { path }) if path == state));
    }
}
