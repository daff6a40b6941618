//! Wall clocks that are hours off, and change while a member runs, with libfaketime of Debian.
//!
//! A time namespace of Linux cannot do it: it has the monotonic clocks only. Setting the machine's clock
//! would hurt whatever else runs there.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where Debian has it, by architecture.
const LIBRARIES: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A clock for each member.
pub struct Clocks {
    library: PathBuf,
    directory: PathBuf,
    pids: Vec<u32>,
    /// The hours of this run by the machine's clock, as log lines begin.
    hours: RefCell<BTreeSet<String>>,
}

impl Clocks {
    /// All of them right. `None`, and says so, if the library is not installed.
    pub fn new(directory: &Path) -> Option<Self> {
        let found = LIBRARIES.iter().map(PathBuf::from).find(|path| path.exists());
        let Some(library) = found else {
            println!("LEFT OUT: clocks that are hours off, because libfaketime is not installed");
            return None;
        };
        let hours = RefCell::new(BTreeSet::from([hour()]));
        Some(Self { library, directory: directory.to_owned(), pids: Vec::new(), hours })
    }

    fn file(&self, id: usize) -> PathBuf {
        self.directory.join(format!("clock-{id}"))
    }

    /// Sets the clock of a member, also of one that runs: it is seen within a second.
    pub fn set(&self, id: usize, offset_seconds: i64) {
        self.hours.borrow_mut().insert(hour());
        let new = self.directory.join("clock-new");
        fs::write(&new, format!("{offset_seconds:+}\n")).unwrap();
        fs::rename(new, self.file(id)).unwrap();
    }

    /// Has a start go by the clock of its member.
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

    /// Lines of a log that were written by a clock that was hours off.
    pub fn lines_of_wrong_clocks(&self, log: &str) -> u64 {
        let hours = self.hours.borrow();
        let times = log.lines().filter_map(|line| line.strip_prefix("{\"timestamp\":\""));
        let wrong = |time: &&str| hours.iter().all(|hour| !time.starts_with(hour.as_str()));
        u64::try_from(times.filter(wrong).count()).unwrap()
    }

    /// The library leaves files in memory when its process is killed; they are removed at the end.
    pub fn started(&mut self, pid: u32) {
        self.pids.push(pid);
    }
}

impl Drop for Clocks {
    fn drop(&mut self) {
        for pid in &self.pids {
            for name in ["sem.faketime_sem", "faketime_shm"] {
                // A process that ended by itself has removed its own.
                let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
            }
        }
    }
}

/// The present one by the machine's clock, such as `2026-11-21T23`.
fn hour() -> String {
    let said = Command::new("date").args(["-u", "+%Y-%m-%dT%H"]).output().unwrap();
    String::from_utf8(said.stdout).unwrap().trim().to_owned()
}
