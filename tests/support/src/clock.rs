//! Skews the wall clock of a running cosigner by hours, using Debian's libfaketime.
//!
//! Linux time namespaces cannot do this, because they cover only the monotonic clocks. Setting the
//! machine's clock would disturb everything else that runs on it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The library's paths on Debian, by architecture.
const LIBRARIES: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A fake wall clock for each cosigner.
pub struct Clocks {
    library: PathBuf,
    directory: PathBuf,
    pids: Vec<u32>,
    /// The real hours in which this run was active, formatted like the start of a log timestamp.
    hours: RefCell<BTreeSet<String>>,
}

impl Clocks {
    /// All clocks start out correct.
    pub fn new(directory: &Path) -> Self {
        let found = LIBRARIES.iter().map(PathBuf::from).find(|path| path.exists());
        let library = found.expect("libfaketime is not installed");
        let hours = RefCell::new(BTreeSet::from([hour()]));
        Self { library, directory: directory.to_owned(), pids: Vec::new(), hours }
    }

    fn file(&self, id: usize) -> PathBuf {
        self.directory.join(format!("clock-{id}"))
    }

    /// Sets a cosigner's clock offset. A running cosigner sees the change within a second.
    pub fn set(&self, id: usize, offset_seconds: i64) {
        self.hours.borrow_mut().insert(hour());
        let new = self.directory.join("clock-new");
        fs::write(&new, format!("{offset_seconds:+}\n")).unwrap();
        fs::rename(new, self.file(id)).unwrap();
    }

    /// Makes a start command use the fake clock of member `id`.
    pub fn apply(&self, id: usize, start: &mut Command) {
        if !self.file(id).exists() {
            self.set(id, 0);
        }
        start.env("LD_PRELOAD", &self.library);
        start.env("FAKETIME_TIMESTAMP_FILE", self.file(id));
        start.env("FAKETIME_CACHE_DURATION", "1");
        start.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        start.env("DONT_FAKE_MONOTONIC", "1");
    }

    /// Counts the log lines whose timestamp is outside the real hours of this run.
    pub fn lines_of_wrong_clocks(&self, log: &str) -> u64 {
        let hours = self.hours.borrow();
        let times = log.lines().filter_map(|line| line.strip_prefix("{\"timestamp\":\""));
        let wrong = |time: &&str| hours.iter().all(|hour| !time.starts_with(hour.as_str()));
        u64::try_from(times.filter(wrong).count()).unwrap()
    }

    /// Records a process ID for cleanup: libfaketime leaves files in `/dev/shm` when its process is
    /// killed.
    pub fn started(&mut self, pid: u32) {
        self.pids.push(pid);
    }
}

impl Drop for Clocks {
    fn drop(&mut self) {
        for pid in &self.pids {
            for name in ["sem.faketime_sem", "faketime_shm"] {
                // A process that exited normally has already removed its files.
                let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
            }
        }
    }
}

/// The current hour by the real clock, such as `2026-11-21T23`.
fn hour() -> String {
    let output = Command::new("date").args(["-u", "+%Y-%m-%dT%H"]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}
