//! A simulated machine: its clock, its boots, and a directory that stands in for its `/`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use cosigner::types::UnixMillis;
use cosigner::watermark::BootId;
use cosigner_home::store::{Store, StoreError};

use super::database::FileDatabase;
use super::plan::MS;
use super::random::Rng;

/// The wall-clock time at which a schedule starts, on a machine without skew.
pub const EPOCH: UnixMillis = UnixMillis(1_700_000_000_000);

/// The end of the name of each machine's directory.
pub const ROOT_SUFFIX: &str = ".machine";

/// The virtual time of a schedule, in microseconds.
pub type Clock = Arc<AtomicU64>;

/// How a process is launched, which decides where it keeps its boot record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Launcher {
    Systemd,
    Shell,
    /// With a runtime directory that no other start searches by default.
    Container,
}

#[derive(Debug)]
pub struct Machine {
    root: PathBuf,
    clock: Clock,
    pub skew_ms: u64,
    rng: Mutex<Rng>,
    boot: Mutex<BootId>,
    launcher: Mutex<Launcher>,
    /// While this is set, every write to a database fails.
    pub is_disk_full: Arc<AtomicBool>,
}

impl Machine {
    pub fn new(parent: &Path, name: &str, clock: &Clock, skew_ms: u64, mut rng: Rng) -> Arc<Self> {
        let machine = Self {
            root: parent.join(format!("{name}{ROOT_SUFFIX}")),
            clock: Arc::clone(clock),
            skew_ms,
            boot: Mutex::new(BootId(rng.bytes())),
            rng: Mutex::new(rng),
            launcher: Mutex::new(Launcher::Systemd),
            is_disk_full: Arc::default(),
        };
        machine.mount_memory();
        Arc::new(machine)
    }

    /// Erases everything in memory, including the boot records.
    pub fn reboot(&self) {
        fs::remove_dir_all(&self.root).unwrap();
        self.mount_memory();
        *self.boot.lock().unwrap() = BootId(self.rng.lock().unwrap().bytes());
    }

    pub fn launch_with(&self, launcher: Launcher) {
        *self.launcher.lock().unwrap() = launcher;
    }

    fn mount_memory(&self) {
        for mount in ["run", "dev/shm", "mnt"] {
            fs::create_dir_all(self.root.join(mount)).unwrap();
        }
    }
}

impl cosigner_home::directory::Machine for Machine {
    fn now(&self) -> UnixMillis {
        UnixMillis(EPOCH.0 + self.skew_ms + self.clock.load(Ordering::Relaxed) / MS)
    }

    fn boot_id(&self) -> io::Result<BootId> {
        Ok(*self.boot.lock().unwrap())
    }

    fn random_id(&self) -> Result<[u8; 16], getrandom::Error> {
        Ok(self.rng.lock().unwrap().bytes())
    }

    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    fn variable(&self, name: &str) -> Option<OsString> {
        let dir = match *self.launcher.lock().unwrap() {
            Launcher::Systemd => "/run/cosigner",
            Launcher::Shell => return None,
            Launcher::Container => "/mnt/cosigner",
        };
        (name == "RUNTIME_DIRECTORY").then(|| self.path(dir).into())
    }

    fn create_store(&self, path: &Path) -> Result<Store, StoreError> {
        FileDatabase::create(path)?;
        self.open_store(path)
    }

    fn open_store(&self, path: &Path) -> Result<Store, StoreError> {
        Ok(Store::on(Arc::new(FileDatabase::open(path, &self.is_disk_full)?)))
    }
}
