//! Checks the disk that holds `state/`: its write latency, durability and free space. Also checks
//! that the boot record's directory is in memory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::statvfs;

use super::{Check, Finding};
use crate::access::user_name;
use crate::watermark::{FileDisk, SLOT_BYTES, SlotDisk as _};

/// A temporary file in `state/`. A copy left behind by a killed process is replaced.
const TEST_FILE: &str = "doctor-test";
/// Enough to measure the typical latency, but rarely enough to catch the worst write of a day.
const MAX_SAMPLES: usize = 50;
/// Spaces out the writes, so that they do not slow down a running process on the same disk.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// No further writes are made after this time.
const MAX_TEST_DURATION: Duration = Duration::from_secs(3);

/// CometBFT waits one second for late votes, by default. Each vote waits for one write.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// A typical write latency above this makes votes late.
const LATENCY_PROBLEM_THRESHOLD: Duration = Duration::from_millis(100);
/// A server-grade disk is faster than this.
const LATENCY_WARNING_THRESHOLD: Duration = Duration::from_millis(10);

const MIB: u64 = 1 << 20;
/// Raft's log and snapshots need some tens of MiB.
const LOW_SPACE_BYTES: u64 = 1024 * MIB;
const CRITICAL_SPACE_BYTES: u64 = 100 * MIB;

const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];
/// Container file systems, which are deleted with the container.
const LAYERED: [&str; 2] = ["overlay", "aufs"];
/// File systems on another machine or on a VM's host. Locks and synchronous writes may not reach
/// it.
const REMOTE: [&str; 13] = [
    "nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "virtiofs", "vboxsf", "prl_fs", "afs", "ceph",
    "lustre", "fuse",
];

/// Checks the disk that holds `state`. `boot_record_dir` is where the next start will expect its
/// boot record.
pub fn check_disk(state: &Path, boot_record_dir: Option<&Path>) -> Vec<Finding> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let written = time_writes(state);
    vec![
        match &written {
            Ok(times) => check_write_latency(times),
            Err(error) => write_failure(state, error),
        },
        file_system(state, &mounts),
        free_space(state),
        check_boot_record_dir(boot_record_dir, &mounts),
    ]
}

/// Times writes to a temporary file, made in the same way as watermark writes.
fn time_writes(state: &Path) -> io::Result<Vec<Duration>> {
    let file = TestFile::create(state)?;
    let mut disk = FileDisk::open(&file.0).map_err(io::Error::other)?;

    let started = Instant::now();
    let mut times = Vec::with_capacity(MAX_SAMPLES);
    while times.len() < MAX_SAMPLES && started.elapsed() < MAX_TEST_DURATION {
        thread::sleep(WRITE_INTERVAL);
        let before = Instant::now();
        disk.write_slot(times.len() % 2, &[0; SLOT_BYTES])?;
        times.push(before.elapsed());
    }
    Ok(times)
}

/// Removed when dropped.
struct TestFile(PathBuf);

impl TestFile {
    /// Preallocates the size of a watermark file, so that no timed write extends the file.
    fn create(state: &Path) -> io::Result<Self> {
        let path = state.join(TEST_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let mut options = OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&path)?;
        let created = Self(path);
        file.write_all(&[0; 2 * SLOT_BYTES])?;
        file.sync_all()?;
        Ok(created)
    }
}

impl Drop for TestFile {
    fn drop(&mut self) {
        // If this fails, the next run replaces the file.
        let _ = fs::remove_file(&self.0);
    }
}

fn write_failure(state: &Path, error: &io::Error) -> Finding {
    let text = format!("cannot write to {}: {error}", state.display());
    let owner = fs::metadata(state).map(|state| user_name(state.uid()));
    let remedy = match (error.kind(), owner) {
        (io::ErrorKind::PermissionDenied, Ok(owner)) => {
            format!("run this command as the cosigner's user: sudo -u {owner} cosigner doctor")
        }
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => {
            "free up space on this disk".to_owned()
        }
        _ => "check the kernel log for disk errors, and replace the disk if it is \
              failing"
            .to_owned(),
    };

    Finding::problem(Check::DiskWrites, text, remedy)
}

/// Compares the latency of synchronous writes with the time that a vote can take.
fn check_write_latency(times: &[Duration]) -> Finding {
    let mut sorted = times.to_vec();
    sorted.sort();
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    let worst = sorted.last().copied().unwrap_or_default();

    let text = format!(
        "synchronous writes take {:.1} ms (the slowest of {} took {:.1} ms)",
        median.as_secs_f64() * 1000.0,
        times.len(),
        worst.as_secs_f64() * 1000.0
    );
    let remedy =
        "move the home directory to a dedicated SSD. Every vote waits for one synchronous write";

    if median > LATENCY_PROBLEM_THRESHOLD || worst > VOTE_TIMEOUT {
        Finding::problem(Check::DiskWrites, format!("{text}, so votes will be late"), remedy)
    } else if median > LATENCY_WARNING_THRESHOLD || worst > LATENCY_PROBLEM_THRESHOLD {
        Finding::warning(Check::DiskWrites, format!("{text}, which is slow"), remedy)
    } else {
        Finding::ok(Check::DiskWrites, text)
    }
}

struct Mount<'m> {
    kind: &'m str,
    options: &'m str,
}

/// Finds the mount that contains `path` in the kernel's mountinfo. A path that does not exist yet
/// belongs to the mount of its nearest existing ancestor.
fn mount_of<'m>(path: &Path, mounts: &'m str) -> Option<Mount<'m>> {
    let known = path.ancestors().find_map(|path| path.canonicalize().ok())?;
    let candidates = mounts.lines().filter_map(|line| {
        // 36 35 98:0 / /mount/point rw shared:1 - kind source options
        let (mount_fields, fs_fields) = line.split_once(" - ")?;
        let point = mount_fields.split(' ').nth(4)?.replace("\\040", " ");
        let mut fs_fields = fs_fields.split(' ');
        let kind = fs_fields.next()?;
        let options = fs_fields.nth(1)?;
        known.starts_with(&point).then_some((point.len(), Mount { kind, options }))
    });

    // The longest mount point wins. If two mounts share it, the later one hides the earlier one.
    candidates.max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

/// Checks whether the file system honours synchronous writes and locks.
fn file_system(state: &Path, mounts: &str) -> Finding {
    let path = state.display();
    let Some(Mount { kind, options }) = mount_of(state, mounts) else {
        return Finding::warning(
            Check::FileSystem,
            format!("cannot determine which file system {path} is on"),
            "make sure that it is a local file system, such as ext4 or XFS",
        );
    };

    let family = kind.split('.').next().unwrap_or(kind);
    let (risk, remedy) = if IN_MEMORY.contains(&kind) {
        ("its contents are lost on every reboot", "move the home directory to a local disk")
    } else if LAYERED.contains(&kind) {
        (
            "its contents are lost when the container is removed",
            "put the home directory on a \
            volume that is backed by a local disk",
        )
    } else if REMOTE.contains(&family) {
        (
            "a network or shared file system may not honor synchronous writes and locks",
            "move the home directory to a local disk with ext4 or XFS",
        )
    } else if options.split(',').any(|option| option == "nobarrier" || option == "barrier=0") {
        (
            "write barriers are disabled, so a power cut can undo a write",
            "mount it without `nobarrier`",
        )
    } else {
        return Finding::ok(Check::FileSystem, format!("{path} is on {kind}"));
    };

    Finding::problem(Check::FileSystem, format!("{path} is on {kind}: {risk}"), remedy)
}

/// Checks how much space is available to this user.
fn free_space(state: &Path) -> Finding {
    match statvfs(state) {
        Ok(disk) => classify_free_space(state, disk.f_bavail.saturating_mul(disk.f_frsize)),
        Err(error) => {
            let text = format!("cannot read the free space of {}: {error}", state.display());
            Finding::warning(Check::FreeSpace, text, "check it with `df`")
        }
    }
}

fn classify_free_space(state: &Path, free: u64) -> Finding {
    let text = format!("{} MiB free in {}", free / MIB, state.display());
    let remedy = "free up space, or move the home directory to a larger disk. A cosigner that cannot write \
         cannot sign";
    match free {
        ..CRITICAL_SPACE_BYTES => Finding::problem(Check::FreeSpace, text, remedy),
        CRITICAL_SPACE_BYTES..LOW_SPACE_BYTES => Finding::warning(Check::FreeSpace, text, remedy),
        _ => Finding::ok(Check::FreeSpace, text),
    }
}

/// Checks the directory of the boot record, which lets a restarted cosigner sign without waiting
/// for its peers.
fn check_boot_record_dir(dir: Option<&Path>, mounts: &str) -> Finding {
    let remedy = "keep `RuntimeDirectory=cosigner` in the systemd unit, as in the packaged one, or \
                  set `witness_dir`. See docs/recovery.md";
    let Some(dir) = dir else {
        return Finding::warning(
            Check::BootRecord,
            "no directory for the boot record is known yet, which is normal before systemd first \
             starts the cosigner. Without one, every restart is treated as a reboot",
            remedy,
        );
    };

    let path = dir.display();
    match mount_of(dir, mounts) {
        Some(Mount { kind, .. }) if IN_MEMORY.contains(&kind) => {
            Finding::ok(Check::BootRecord, format!("the boot record is kept in memory, in {path}"))
        }
        _ => Finding::warning(
            Check::BootRecord,
            format!(
                "{path} is not on an in-memory file system, so no boot record is kept there and \
                 every restart is treated as a reboot"
            ),
            remedy,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Level;

    const MOUNTS: &str = "\
22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard
23 22 0:5 / /dev rw - devtmpfs udev rw
24 23 0:6 / /dev/shm rw - tmpfs tmpfs rw,size=1k
";

    #[test]
    fn doctor_times_writes_in_a_temporary_file() {
        let state = tempfile::tempdir().unwrap();
        fs::write(state.path().join(TEST_FILE), "left behind").unwrap();
        let times = time_writes(state.path()).unwrap();
        assert!(!times.is_empty() && times.len() <= MAX_SAMPLES, "{times:?}");
        assert_eq!(fs::read_dir(state.path()).unwrap().count(), 0);

        let missing = state.path().join("missing");
        let found = write_failure(&missing, &time_writes(&missing).unwrap_err());
        assert_eq!(found.level, Level::Problem);
        assert!(found.text.contains("missing: No such file"), "{found:?}");
    }

    #[test]
    fn doctor_grades_write_latency() {
        let check = |usual, worst| {
            let times = [[usual; 9].as_slice(), &[worst]].concat();
            check_write_latency(&times.into_iter().map(Duration::from_millis).collect::<Vec<_>>())
        };

        assert_eq!(check(1, 30).level, Level::Ok);
        assert_eq!(
            check(1, 30).text,
            "synchronous writes take 1.0 ms (the slowest of 10 took 30.0 ms)"
        );
        assert_eq!(check(20, 30).level, Level::Warning);
        assert_eq!(check(1, 200).level, Level::Warning);
        assert_eq!(check(150, 200).level, Level::Problem);
        assert_eq!(check(1, 1500).level, Level::Problem);
    }

    #[test]
    fn doctor_reports_non_durable_file_systems() {
        let state = tempfile::tempdir().unwrap();
        let at = state.path().canonicalize().unwrap();
        let with = |kind: &str, options: &str| {
            let mount = format!("25 22 0:9 / {} rw - {kind} source {options}\n", at.display());
            file_system(&at.join("not/yet"), &format!("{MOUNTS}{mount}"))
        };

        assert_eq!(with("xfs", "rw").level, Level::Ok);
        for kind in ["tmpfs", "overlay", "nfs4", "fuse.sshfs", "9p"] {
            let found = with(kind, "rw");
            assert_eq!(found.level, Level::Problem, "{found:?}");
            assert!(found.text.contains(&format!("is on {kind}: ")), "{found:?}");
        }
        assert!(with("ext4", "rw,nobarrier").text.contains("power cut"));
        assert_eq!(file_system(Path::new("/"), MOUNTS).text, "/ is on ext4");
        assert_eq!(file_system(Path::new("/"), "").level, Level::Warning);
    }

    #[test]
    fn doctor_reports_low_disk_space() {
        assert_eq!(free_space(Path::new("/proc")).level, Level::Problem, "it has no blocks");
        assert_eq!(free_space(Path::new("/nowhere")).level, Level::Warning);
        let state = Path::new("state");
        assert_eq!(classify_free_space(state, 500 * MIB).level, Level::Warning);
        assert_eq!(classify_free_space(state, 5000 * MIB).level, Level::Ok);
    }

    #[test]
    fn doctor_warns_if_the_boot_record_is_not_in_memory() {
        let place = |path: &str| check_boot_record_dir(Some(Path::new(path)), MOUNTS);
        assert_eq!(place("/dev/shm/cosigner").level, Level::Ok);
        assert_eq!(place("/var/lib/nowhere").level, Level::Warning);
        assert_eq!(check_boot_record_dir(None, MOUNTS).level, Level::Warning);
    }
}
