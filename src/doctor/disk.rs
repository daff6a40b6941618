//! The disk under `state/`: how fast and how surely it keeps a watermark, and whether there is room. And the place of
//! the witness, which has to be in memory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::statvfs;

use super::Finding;
use crate::access::user_name;
use crate::watermark::{FileDisk, SLOT_BYTES, SlotDisk as _};

const WRITES: &str = "disk_writes";
const FILE_SYSTEM: &str = "file_system";
const FREE_SPACE: &str = "free_space";
const WITNESS: &str = "witness";

/// Written and removed in `state/`. One that was left behind by a killed process is replaced.
const TEST_FILE: &str = "doctor-test";
/// Enough to see the usual time. The longest of a day is rarely among them.
const SAMPLES: usize = 50;
/// Between two writes, so that a node on the same disk is not held up.
const PAUSE: Duration = Duration::from_millis(10);
/// No further writes are made after this time.
const LIMIT: Duration = Duration::from_secs(3);

/// CometBFT waits one second for late votes, by default. Each vote waits for one write.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// A usual write that takes more than this part of it makes votes late.
const TOO_SLOW: Duration = Duration::from_millis(100);
/// A disk for servers takes less.
const SLOW: Duration = Duration::from_millis(10);

const MIB: u64 = 1 << 20;
/// Raft's log and snapshots need some tens of MiB.
const LITTLE_SPACE: u64 = 1024 * MIB;
const NO_SPACE: u64 = 100 * MIB;

const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];
/// These belong to a container, and go with it.
const LAYERED: [&str; 2] = ["overlay", "aufs"];
/// Files of another machine, or of a virtual machine's host: locks and synchronous writes may stay on this side.
const REMOTE: [&str; 13] = [
    "nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "virtiofs", "vboxsf", "prl_fs", "afs", "ceph",
    "lustre", "fuse",
];

/// Checks the disk of `state`. `witness` is where the next start expects its witness.
pub fn look_at_disk(state: &Path, witness: Option<&Path>) -> Vec<Finding> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let written = time_writes(state);
    vec![
        match &written {
            Ok(times) => write_times(times),
            Err(why) => not_written(state, why),
        },
        file_system(state, &mounts),
        free_space(state),
        boot_record_place(witness, &mounts),
    ]
}

/// Writes to a file of its own as a vote writes its watermark.
fn time_writes(state: &Path) -> io::Result<Vec<Duration>> {
    let file = TestFile::create(state)?;
    let mut disk = FileDisk::open(&file.0).map_err(io::Error::other)?;
    let began = Instant::now();
    let mut times = Vec::with_capacity(SAMPLES);
    while times.len() < SAMPLES && began.elapsed() < LIMIT {
        thread::sleep(PAUSE);
        let before = Instant::now();
        disk.write_slot(times.len() % 2, &[0; SLOT_BYTES])?;
        times.push(before.elapsed());
    }
    Ok(times)
}

/// Removed when dropped.
struct TestFile(PathBuf);

impl TestFile {
    /// As long as a watermark file, so that no write makes it longer.
    fn create(state: &Path) -> io::Result<Self> {
        let path = state.join(TEST_FILE);
        match fs::remove_file(&path) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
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

fn not_written(state: &Path, why: &io::Error) -> Finding {
    let text = format!("cannot write to {}: {why}", state.display());
    let owner = fs::metadata(state).map(|state| user_name(state.uid()));
    let remedy = match (why.kind(), owner) {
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
    Finding::problem(WRITES, text, remedy)
}

/// Compares the times of synchronous writes with what a vote can bear.
fn write_times(times: &[Duration]) -> Finding {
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
    if median > TOO_SLOW || worst > VOTE_TIMEOUT {
        Finding::problem(WRITES, format!("{text}, so votes will be late"), remedy)
    } else if median > SLOW || worst > TOO_SLOW {
        Finding::warning(WRITES, format!("{text}, which is slow"), remedy)
    } else {
        Finding::ok(WRITES, text)
    }
}

struct Mount<'m> {
    kind: &'m str,
    options: &'m str,
}

/// The mount that a path is on, by the kernel's list. A path that does not exist yet is on that of its parent.
fn mount_of<'m>(path: &Path, mounts: &'m str) -> Option<Mount<'m>> {
    let known = path.ancestors().find_map(|path| path.canonicalize().ok())?;
    let on_it = mounts.lines().filter_map(|line| {
        // 36 35 98:0 / /mount/point rw shared:1 - kind source options
        let (place, how) = line.split_once(" - ")?;
        let point = place.split(' ').nth(4)?.replace("\\040", " ");
        let mut how = how.split(' ');
        let (kind, options) = (how.next()?, how.nth(1)?);
        known.starts_with(&point).then_some((point.len(), Mount { kind, options }))
    });
    // Of two at the same place, the later one hides the other.
    on_it.max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

/// Checks whether the file system keeps synchronous writes and locks.
fn file_system(state: &Path, mounts: &str) -> Finding {
    let at = state.display();
    let Some(Mount { kind, options }) = mount_of(state, mounts) else {
        return Finding::warning(
            FILE_SYSTEM,
            format!("cannot determine which file system {at} is on"),
            "make sure that it is a local file system, such as ext4 or XFS",
        );
    };
    let family = kind.split('.').next().unwrap_or(kind);
    let (what, remedy) = if IN_MEMORY.contains(&kind) {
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
        return Finding::ok(FILE_SYSTEM, format!("{at} is on {kind}"));
    };
    Finding::problem(FILE_SYSTEM, format!("{at} is on {kind}: {what}"), remedy)
}

/// Checks how much this user may still write.
fn free_space(state: &Path) -> Finding {
    match statvfs(state) {
        Ok(disk) => room(state, disk.f_bavail.saturating_mul(disk.f_frsize)),
        Err(why) => {
            let text = format!("cannot read the free space of {}: {why}", state.display());
            Finding::warning(FREE_SPACE, text, "check it with `df`")
        }
    }
}

fn room(state: &Path, free: u64) -> Finding {
    let text = format!("{} MiB free in {}", free / MIB, state.display());
    let remedy = "free up space, or move the home directory to a larger disk. A cosigner that cannot write \
         cannot sign";
    match free {
        ..NO_SPACE => Finding::problem(FREE_SPACE, text, remedy),
        NO_SPACE..LITTLE_SPACE => Finding::warning(FREE_SPACE, text, remedy),
        _ => Finding::ok(FREE_SPACE, text),
    }
}

/// Checks where the witness is, which lets a restarted node sign without waiting for others.
fn boot_record_place(place: Option<&Path>, mounts: &str) -> Finding {
    let remedy = "keep `RuntimeDirectory=cosigner` in the systemd unit, as in the packaged one, or \
                  set `witness_dir`. See docs/restarts.md";
    let Some(place) = place else {
        return Finding::warning(
            WITNESS,
            "no directory for the boot record is known yet, which is normal before systemd first \
             starts the cosigner. Without one, every restart is treated as a reboot",
            remedy,
        );
    };
    let at = place.display();
    match mount_of(place, mounts) {
        Some(Mount { kind, .. }) if IN_MEMORY.contains(&kind) => {
            Finding::ok(WITNESS, format!("the boot record is kept in memory, in {at}"))
        }
        _ => Finding::warning(
            WITNESS,
            format!(
                "{at} is not on an in-memory file system, so no boot record is kept there and \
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
    fn writes_are_timed_in_a_file_that_is_gone_afterwards() {
        let state = tempfile::tempdir().unwrap();
        fs::write(state.path().join(TEST_FILE), "left behind").unwrap();
        let times = time_writes(state.path()).unwrap();
        assert!(!times.is_empty() && times.len() <= SAMPLES, "{times:?}");
        assert_eq!(fs::read_dir(state.path()).unwrap().count(), 0);

        let missing = state.path().join("missing");
        let found = not_written(&missing, &time_writes(&missing).unwrap_err());
        assert_eq!(found.level, Level::Problem);
        assert!(found.text.contains("missing: No such file"), "{found:?}");
    }

    #[test]
    fn what_a_write_takes_is_compared_with_what_a_vote_bears() {
        let of = |usual, worst| {
            let times = [[usual; 9].as_slice(), &[worst]].concat();
            write_times(&times.into_iter().map(Duration::from_millis).collect::<Vec<_>>())
        };
        assert_eq!(of(1, 30).level, Level::Ok);
        assert_eq!(
            of(1, 30).text,
            "synchronous writes take 1.0 ms (the slowest of 10 took 30.0 ms)"
        );
        assert_eq!(of(20, 30).level, Level::Warning);
        assert_eq!(of(1, 200).level, Level::Warning);
        assert_eq!(of(150, 200).level, Level::Problem);
        assert_eq!(of(1, 1500).level, Level::Problem);
    }

    #[test]
    fn a_file_system_that_does_not_keep_what_was_written_is_told() {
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
    fn a_disk_without_room_is_told() {
        assert_eq!(free_space(Path::new("/proc")).level, Level::Problem, "it has no blocks");
        assert_eq!(free_space(Path::new("/nowhere")).level, Level::Warning);
        let state = Path::new("state");
        assert_eq!(room(state, 500 * MIB).level, Level::Warning);
        assert_eq!(room(state, 5000 * MIB).level, Level::Ok);
    }

    #[test]
    fn a_boot_record_has_to_be_in_memory() {
        let place = |path: &str| boot_record_place(Some(Path::new(path)), MOUNTS);
        assert_eq!(place("/dev/shm/cosigner").level, Level::Ok);
        assert_eq!(place("/var/lib/nowhere").level, Level::Warning);
        assert_eq!(boot_record_place(None, MOUNTS).level, Level::Warning);
    }
}
