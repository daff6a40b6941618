//! What a home directory's code needs from its machine, besides files. The simulation supplies
//! its own [`Machine`], so that it can run the real starts and commands.

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cosigner_core::types::UnixMillis;
use cosigner_core::watermark::BootId;

use crate::store::{Store, StoreError};

/// In a debug build, this environment variable names a directory that replaces `/` in machine-wide
/// paths. Tests set it, so that they neither read nor change the boot records of other processes.
const TEST_ROOT: &str = "BOOT_RECORD_TEST_ROOT";

/// The machine on which a home directory is used. It supplies no randomness for keys or nonces.
pub trait Machine: Debug + Send + Sync {
    fn now(&self) -> UnixMillis;

    /// The current boot, as a cluster member stores it on its disk.
    fn boot_id(&self) -> io::Result<BootId>;

    /// A random ID for an incarnation or a tag.
    fn random_id(&self) -> Result<[u8; 16], getrandom::Error>;

    /// Resolves a machine-wide path, such as `/run`.
    fn path(&self, path: &str) -> PathBuf;

    /// An environment variable, unless it is empty.
    fn variable(&self, name: &str) -> Option<OsString>;

    fn create_store(&self, path: &Path) -> Result<Store, StoreError>;

    fn open_store(&self, path: &Path) -> Result<Store, StoreError>;
}

#[derive(Debug)]
pub(super) struct ThisMachine;

impl Machine for ThisMachine {
    fn now(&self) -> UnixMillis {
        SystemTime::now().into()
    }

    fn boot_id(&self) -> io::Result<BootId> {
        BootId::present()
    }

    fn random_id(&self) -> Result<[u8; 16], getrandom::Error> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map(|()| id)
    }

    /// A release build cannot be redirected, because hiding a boot record would hide a rollback.
    fn path(&self, path: &str) -> PathBuf {
        let root = if cfg!(test) {
            Some("/dev/null".into())
        } else if cfg!(debug_assertions) {
            self.variable(TEST_ROOT)
        } else {
            None
        };
        root.map_or_else(|| path.into(), |root| Path::new(&root).join(path.trim_start_matches('/')))
    }

    fn variable(&self, name: &str) -> Option<OsString> {
        // Unit tests choose their own directories, and must not find those of the login session.
        if cfg!(test) {
            return None;
        }
        std::env::var_os(name).filter(|value| !value.is_empty())
    }

    fn create_store(&self, path: &Path) -> Result<Store, StoreError> {
        Store::create(path)
    }

    fn open_store(&self, path: &Path) -> Result<Store, StoreError> {
        Store::open(path)
    }
}
