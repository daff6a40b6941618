//! Describes the machine and date of a run, because results from different machines are not
//! comparable.

use std::process::Command;
use std::{env, fs, thread};

/// The processors, the kernel, and the file system of the cosigners' state.
pub(crate) fn machine() -> String {
    let processors = thread::available_parallelism().unwrap();
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find(|line| line.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(": "));
    let model = model.map_or(env::consts::ARCH, |(_, model)| model);

    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let version: Vec<&str> = release.trim().split('.').take(2).collect();
    format!("{processors} × {model}, Linux {}, {}", version.join("."), file_system())
}

/// The file system of the temporary directory, where all clusters are created.
fn file_system() -> String {
    let directory = env::temp_dir();
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?, fields.next()?))
    });

    let containing = mounts.filter(|(mount_point, _)| directory.starts_with(mount_point));
    // Of several mounts at one mount point, the last is the visible one.
    let nearest = containing.max_by_key(|(mount_point, _)| mount_point.len());
    nearest.map_or_else(|| "unknown file system".to_owned(), |(_, name)| name.to_owned())
}

/// Today in UTC, as `2026-12-17`.
pub(crate) fn date() -> String {
    let output = Command::new("date").args(["-u", "+%F"]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
