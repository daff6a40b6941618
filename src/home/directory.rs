//! The home directory: its paths, the text in it, its modes, its lock.

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::access::{exposed_at, user_name, writable_at};
use crate::config::{
    ConfigError, EffectiveSetting, Overrides, Settings, effective_settings, parse_cluster,
};
use crate::fs::LockFile;
use crate::fs::{read_text, shell};
use crate::types::Cluster;

/// What to do without a state that can be trusted.
pub(super) const LOST_STATE: &str = ". This cosigner cannot sign until its state is recovered. \
    Never restore state/ from a backup, because an old copy lacks what was signed since. In a \
    cluster, move what is left of state/ out of the home directory, run `cosigner state rejoin`, \
    and start the cosigner. It then recovers its state from the other cosigners. For a standalone \
    signer, create a new home directory with `cosigner restore` or `cosigner init`, and set \
    --state-height to a height that the chain has not reached. If another signer is using the key, \
    pass --state-later instead";

/// What to do without the rest of a home.
const NOT_WHOLE: &str = ". A home directory needs cosigner.toml and state/, plus cluster.toml and \
    keys/ in a cluster. Copy the entire directory created by `cosigner split-key` or `cosigner \
    init`";

/// A node's home. Holding one says nothing about what is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    root: PathBuf,
}

/// Held while a process uses a home. The kernel frees it with the process, however that ends.
#[derive(Debug)]
pub struct HomeLock {
    _file: LockFile,
}

/// Why a home was refused. All of these are about safety: exit code 3.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    #[error("{path}: not found{}", if path.ends_with("state") { LOST_STATE } else { NOT_WHOLE }, path = path.display())]
    Missing { path: PathBuf },
    #[error(
        "{path}: another process is using this home directory and holds this lock. Two processes \
         with the same key or share can double-sign. Stop the other process first",
        path = path.display()
    )]
    InUse { path: PathBuf },
    /// Others on this machine may read or write what they must not, or what this process writes would be out of the
    /// reach of the user whose home it is.
    #[error("{0}")]
    Refused(String),
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Home {
    /// What is left for this user on the disk of `state/`, if the system tells.
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.state()).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// A home at this path; a relative one is taken from the working directory, once. No shell has said
    /// what `~` is in `--home=~/x`, nor in a service's environment; a directory that is really called so is meant itself.
    pub fn new(root: &Path) -> Self {
        let user = std::env::home_dir();
        let rest = root.strip_prefix("~").ok().filter(|_| !root.exists());
        let whole = rest.and_then(|rest| Some(user?.join(rest)));
        let root = whole.as_deref().unwrap_or(root);
        Self { root: std::path::absolute(root).unwrap_or_else(|_| root.to_owned()) }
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

    /// Who this signer is for `noise://` validators, unless `cosigner.toml` says another file.
    pub fn identity_json(&self) -> PathBuf {
        self.root.join("identity.json")
    }

    /// The certificates of renewed members, as this one accepts them.
    pub fn certificates_toml(&self) -> PathBuf {
        self.root.join("certificates.toml")
    }

    /// This member's certificate with its key, if it was renewed.
    pub fn certificate_key(&self) -> PathBuf {
        self.root.join("certificate.key")
    }

    pub fn next_certificate_key(&self) -> PathBuf {
        self.root.join("next-certificate.key")
    }

    /// The identity of a member that has no list of members yet.
    pub fn member_key(&self) -> PathBuf {
        self.root.join("member.key")
    }

    pub fn keys(&self) -> PathBuf {
        self.root.join("keys")
    }

    /// All that must never come back from a backup.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    pub fn watermarks(&self) -> PathBuf {
        self.state().join("watermarks")
    }

    pub fn state_db(&self) -> PathBuf {
        self.state().join("db")
    }

    /// The socket over which the commands of the home's user reach the running node. Beside the lock, where
    /// others cannot come.
    pub fn control_socket(&self) -> PathBuf {
        self.state().join("control")
    }

    fn lock_file(&self) -> PathBuf {
        self.state().join("lock")
    }

    /// Reads `cosigner.toml` and lays flags and variables over it.
    /// The error names file, line and what to do.
    pub fn settings(&self, overrides: &Overrides) -> Result<Settings, ConfigError> {
        self.settings_in(&self.settings_text()?, overrides)
    }

    /// The text of `cosigner.toml`. There may be a PIN in it.
    pub fn settings_text(&self) -> Result<Zeroizing<String>, ConfigError> {
        read(&self.cosigner_toml()).map_err(|why| match why {
            ConfigError::Missing { .. } if self.member_key().exists() => {
                ConfigError::Refused(format!(
                    "{}: this cosigner has no member list yet. Run `cosigner member list` with the \
                     join requests of all cosigners",
                    self.root.display()
                ))
            }
            other => other,
        })
    }

    /// As [`Self::settings`], where the file has this text.
    pub fn settings_in(&self, text: &str, overrides: &Overrides) -> Result<Settings, ConfigError> {
        let file = self.cosigner_toml();
        let mut settings = Settings::parse(text, &file, &self.root)?;
        // I7: without its [node] a member would use the whole key without anybody's approval.
        let of_member = [self.cluster_toml(), self.keys(), self.state_db()];
        if settings.node.is_none()
            && let Some(trace) = of_member.into_iter().find(|path| path.exists())
        {
            return Err(ConfigError::Refused(format!(
                "{} has no [node] section, but {} shows that this home directory belongs to a \
                 cluster member. As a standalone signer it would not consult the other cosigners \
                 and could double-sign. Restore the [node] section. If the other cosigners are \
                 stopped permanently, create a new home directory with `cosigner init` and set \
                 --state-height to a height that the chain has not reached",
                file.display(),
                trace.display()
            )));
        }
        settings.lay_over(overrides, &self.root)?;
        Ok(settings)
    }

    /// Every setting as it is in force, in the order of the tables in `cosigner.toml`.
    pub fn effective_settings(
        &self,
        overrides: &Overrides,
    ) -> Result<Vec<EffectiveSetting>, ConfigError> {
        let file = self.cosigner_toml();
        effective_settings(&self.settings(overrides)?, &read(&file)?, &file)
    }

    /// Reads the member list.
    /// The error names file, line and what to do.
    pub fn cluster(&self) -> Result<Cluster, ConfigError> {
        read_cluster(&self.cluster_toml())
    }

    /// Refuses a home with something secret that others on this machine may read or change:
    /// `cosigner.toml`, `keys/` (a member of a cluster has one), `state/` and all inside. Others may read, but not write, the home
    /// itself and `certificates.toml`, which says who may connect.
    /// [`HomeError::Refused`] names the `chmod` to run.
    pub fn check_modes(&self, of_member: bool) -> Result<(), HomeError> {
        let mut loose = Vec::new();
        look_at(&self.cosigner_toml(), &mut loose)?;
        if of_member {
            look_at(&self.keys(), &mut loose)?;
        }
        look_at(&self.state(), &mut loose)?;
        for (path, directory) in [(self.root().to_owned(), true), (self.certificates_toml(), false)]
        {
            match writable_at(&path) {
                Ok(mode) => loose.extend(mode.map(|mode| Loose { path, mode, directory })),
                Err(source) if source.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(HomeError::Io { path, source }),
            }
        }
        if loose.is_empty() { Ok(()) } else { Err(refuse_loose(&loose)) }
    }

    /// Takes the home for this process, until the lock is dropped.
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
            Err(source) => return Err(HomeError::Io { path, source }),
        };
        match file.try_lock() {
            Ok(()) => Ok(HomeLock { _file: file.into() }),
            Err(TryLockError::WouldBlock) => Err(HomeError::InUse { path }),
            Err(TryLockError::Error(source)) => Err(HomeError::Io { path, source }),
        }
    }

    /// Refuses to write for another user: the node could not use the files.
    /// [`HomeError::Refused`] names the user.
    pub fn check_writer(&self) -> Result<(), HomeError> {
        self.check_user(rustix::process::geteuid().as_raw())
    }

    /// The databases write new files as soon as they are opened. Root may have filled a volume that the
    /// process's own group can write to; that it is the process's own is for [`Home::check_modes`] to say.
    fn check_user(&self, us: u32) -> Result<(), HomeError> {
        let path = self.state();
        // What is not there is said by whoever wants to read it.
        let Ok(found) = fs::metadata(&path) else { return Ok(()) };
        let owner = found.uid();
        let by_group = owner == 0 && found.mode() & 0o070 == 0o070;
        if owner == us || by_group {
            return Ok(());
        }
        Err(HomeError::Refused(format!(
            "{} belongs to user {owner}, but you are {}, so the cosigner could not use files that \
             you write there; run: sudo -u {owner} cosigner …",
            path.display(),
            user_name(us),
            owner = user_name(owner)
        )))
    }
}

struct Loose {
    path: PathBuf,
    mode: u32,
    directory: bool,
}

/// Reads the member list at `file`.
/// The error names file, line and what to do.
pub fn read_cluster(file: &Path) -> Result<Cluster, ConfigError> {
    parse_cluster(&read(file)?, file)
}

fn read(file: &Path) -> Result<Zeroizing<String>, ConfigError> {
    read_text(file).map_err(|source| ConfigError::from_io(file, source))
}

/// Notes a path, and all beneath a directory, with which others may do anything.
fn look_at(path: &Path, loose: &mut Vec<Loose>) -> Result<(), HomeError> {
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
        loose.push(Loose { path: path.to_owned(), mode, directory });
    }
    if !directory {
        return Ok(());
    }
    for entry in fs::read_dir(path).map_err(failed)? {
        match look_at(&entry.map_err(failed)?.path(), loose) {
            // A database may remove its own old files while we look.
            Err(HomeError::Missing { .. }) => {}
            other => other?,
        }
    }
    Ok(())
}

fn refuse_loose(loose: &[Loose]) -> HomeError {
    let what: Vec<String> =
        loose.iter().map(|it| format!("{} (mode {:04o})", it.path.display(), it.mode)).collect();
    let chmod = |directory: bool, mode: &str| {
        let paths: Vec<String> = loose
            .iter()
            .filter(|it| it.directory == directory)
            .map(|it| shell(&it.path.display().to_string()))
            .collect();
        (!paths.is_empty()).then(|| format!("chmod {mode} {}", paths.join(" ")))
    };
    let remedy: Vec<String> =
        [chmod(true, "0700"), chmod(false, "0600")].into_iter().flatten().collect();
    HomeError::Refused(format!(
        "other users on this machine can read or modify {}; run: {}",
        what.join(", "),
        remedy.join(" && ")
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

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
    fn a_home_belongs_to_one_process_at_a_time() {
        let (_root, home) = home();
        let lock = home.lock().unwrap();
        assert!(matches!(home.lock(), Err(HomeError::InUse { .. })));
        drop(lock);
        home.lock().unwrap();
        home.check_modes(true).unwrap();
    }

    #[test]
    fn the_socket_of_a_node_that_was_killed_is_in_nobodys_way() {
        let (_root, home) = home();
        drop(std::os::unix::net::UnixListener::bind(home.control_socket()).unwrap());
        set_mode(&home.control_socket(), 0o600);
        home.check_modes(true).unwrap();
        home.lock().unwrap();
    }

    #[test]
    fn a_home_is_used_by_nobody_but_its_user() {
        let (_root, home) = home();
        let us = rustix::process::geteuid().as_raw();
        home.check_user(us).unwrap();
        let refused = home.check_user(us + 1).unwrap_err().to_string();
        let name = user_name(us);
        assert!(
            refused.contains(&format!("state belongs to user {name}, but you are")),
            "{refused}"
        );
        assert!(refused.contains(&format!("sudo -u {name} cosigner")), "{refused}");
    }

    #[test]
    fn a_volume_that_kubernetes_gives_to_the_group_of_its_pod_is_a_home() {
        let (_root, home) = home();
        for directory in [home.keys(), home.state(), home.watermarks()] {
            set_mode(&directory, 0o2770);
        }
        set_mode(&home.cosigner_toml(), 0o660);
        home.check_modes(true).unwrap();
        home.lock().unwrap();
    }

    #[test]
    fn what_says_who_may_connect_is_written_by_nobody_else() {
        let (_root, home) = home();
        fs::write(home.certificates_toml(), "").unwrap();
        set_mode(&home.certificates_toml(), 0o644);
        set_mode(home.root(), 0o755);
        home.check_modes(true).unwrap();
        for (path, mode) in [(home.certificates_toml(), 0o646), (home.root().to_owned(), 0o757)] {
            set_mode(&path, mode);
            let refused = home.check_modes(true).unwrap_err().to_string();
            assert!(
                refused.contains(&format!("{} (mode {mode:04o})", path.display())),
                "{refused}"
            );
            set_mode(&path, mode & 0o755);
        }
    }

    #[test]
    fn only_a_shell_knows_the_users_home_directory() {
        let user = std::env::home_dir().unwrap();
        assert_eq!(Home::new(Path::new("~/x")).root(), user.join("x"));
        assert!(Home::new(Path::new("x~/x")).root().ends_with("x~/x"));
    }

    #[test]
    fn names_every_loose_path_and_the_chmod_that_mends_it() {
        let (_root, home) = home();
        home.check_modes(true).unwrap();
        let deep = home.watermarks().join("a b");
        fs::write(&deep, "").unwrap();
        set_mode(&deep, 0o644);
        set_mode(&home.keys(), 0o755);
        let text = home.check_modes(true).unwrap_err().to_string();
        let keys = home.keys().display().to_string();
        assert!(text.contains(&format!("{keys} (mode 0755)")), "{text}");
        let remedy = format!("run: chmod 0700 {keys} && chmod 0600 '{}'", deep.display());
        assert!(text.ends_with(&remedy), "{text}");
        let chmod = text.split("run: ").nth(1).unwrap();
        let done = std::process::Command::new("sh").args(["-c", chmod]).status().unwrap();
        assert!(done.success());
        home.check_modes(true).unwrap();
    }

    #[test]
    fn a_home_without_its_state_is_refused() {
        let (_root, home) = home();
        fs::remove_dir_all(home.state()).unwrap();
        let state = home.state();
        assert!(
            matches!(home.check_modes(true), Err(HomeError::Missing { path }) if path == state)
        );
        assert!(matches!(home.lock(), Err(HomeError::Missing { path }) if path == state));
    }

    #[test]
    fn a_member_whose_node_is_gone_does_not_sign_alone() {
        let directory = tempfile::tempdir().unwrap();
        let home = Home::new(directory.path());
        let text = "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\n";
        fs::write(home.cosigner_toml(), text).unwrap();
        home.settings(&Overrides::default()).unwrap();
        fs::write(home.cluster_toml(), "").unwrap();
        let refused = home.settings(&Overrides::default());
        let text = refused.unwrap_err().to_string();
        assert!(text.contains("cosigner.toml has no [node]"), "{text}");
        assert!(
            text.contains(
                "cluster.toml shows that this home directory belongs to a cluster member"
            ),
            "{text}"
        );
    }
}
