//! Checks the machine: its clock, and the ways in which secrets could leak from memory to disk.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, SystemTime};

use rustix::fs::{major, minor};
use rustix::process::{DumpableBehavior, dumpable_behavior};

use super::{Check, Finding};

const TIMEDATECTL_TIMEOUT: Duration = Duration::from_secs(3);
/// The resolution of the HTTP `Date` header.
const DATE_RESOLUTION: Duration = Duration::from_secs(1);

/// Checks the clock, swap and core dumps. `pid` is the running cosigner's process, if there is one.
pub fn check_machine(pid: Option<u32>) -> Vec<Finding> {
    let clock = clock(query_ntp_status("timedatectl").as_deref());
    vec![clock, swap(Path::new("/"), pid), core_dumps()]
}

/// Returns the ID of the process that holds a lock on `file`.
pub fn lock_holder(file: &Path) -> Option<u32> {
    let file = fs::metadata(file).ok()?;
    let device = file.dev();
    let inode = file.ino();
    let file_id = format!("{:02x}:{:02x}:{inode}", major(device), minor(device));

    let locks = fs::read_to_string("/proc/locks").ok()?;
    // Line format: 1: FLOCK ADVISORY WRITE <pid> <major:minor:inode> …
    locks.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(4);
        let pid = words.next()?;
        (words.next() == Some(&file_id)).then(|| pid.parse().ok())?
    })
}

/// Checks whether the clock is synchronized. `timedatectl` reports the kernel's flag, so this works
/// with any time service.
fn clock(output: Option<&str>) -> Finding {
    match output.map(str::trim) {
        Some("yes") => Finding::ok(Check::Clock, "the clock is synchronized"),
        Some("no") => Finding::warning(
            Check::Clock,
            "the clock is not synchronized",
            "run `timedatectl set-ntp true`, or install chrony",
        ),
        _ => Finding::warning(
            Check::Clock,
            "cannot tell whether the clock is synchronized, because timedatectl is unavailable or \
             not responding",
            "in a container, run `timedatectl` on the host. Otherwise check your time service",
        ),
    }
}

/// Returns the output of `program`, or `None` if it cannot be run or times out.
fn query_ntp_status(program: &str) -> Option<String> {
    let mut command = Command::new(program);
    command.args(["show", "--property=NTPSynchronized", "--value"]);
    command.stdin(Stdio::null()).stderr(Stdio::null());

    let (sender, receiver) = mpsc::channel();
    // If the program hangs, this thread outlives the timeout and its result is discarded.
    thread::spawn(move || sender.send(command.output()));
    let output = receiver.recv_timeout(TIMEDATECTL_TIMEOUT).ok()?.ok()?;
    String::from_utf8(output.stdout).ok()
}

/// Compares an HTTP `Date` header, which has whole seconds, with the local times of the request and
/// the response. Describes the smallest possible offset of the remote clock, if that is at least
/// one second.
pub(super) fn clock_offset(
    remote_time: SystemTime,
    requested_at: SystemTime,
    responded_at: SystemTime,
) -> Option<String> {
    let ahead = remote_time.duration_since(responded_at).unwrap_or_default();
    let behind = requested_at.duration_since(remote_time + DATE_RESOLUTION).unwrap_or_default();
    let (offset, side) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    (offset >= DATE_RESOLUTION).then(|| format!("{} s {side}", offset.as_secs()))
}

pub(super) fn clock_differs(owner: &str, offset: &str) -> Finding {
    Finding::warning(
        Check::Clock,
        format!("the clock of {owner} is at least {offset} the local clock"),
        "run `timedatectl` on both machines, and enable time synchronization where it is off",
    )
}

/// Checks each swap device for encryption. `root` is the directory that contains `proc` and `sys`.
fn swap(root: &Path, pid: Option<u32>) -> Finding {
    let swaps = fs::read_to_string(root.join("proc/swaps")).unwrap_or_default();
    let paths = swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    let unencrypted: Vec<&str> =
        paths.filter(|path| !is_safe_swap(root, Path::new(path))).collect();
    if unencrypted.is_empty() {
        return Finding::ok(Check::Swap, "there is no unencrypted swap");
    }

    let unencrypted = unencrypted.join(", ");
    if pid.is_some_and(|pid| never_swaps(root, pid)) {
        return Finding::ok(
            Check::Swap,
            format!(
                "swap on {unencrypted} is not encrypted, but swapping is \
            disabled for the cosigner"
            ),
        );
    }

    Finding::warning(
        Check::Swap,
        format!(
            "swap on {unencrypted} is not encrypted, so keys and shares could be written to disk in \
                 plaintext"
        ),
        "run the cosigner with `MemorySwapMax=0`, as the packaged systemd unit does, or run \
         `swapoff -a`",
    )
}

/// Whether the device under a partition or file is encrypted, or in memory.
fn is_safe_swap(root: &Path, path: &Path) -> bool {
    let Ok(file) = fs::metadata(path) else { return false };
    let device = if file.file_type().is_block_device() { file.rdev() } else { file.dev() };
    let device = root.join(format!("sys/dev/block/{}:{}", major(device), minor(device)));
    is_in_memory(&device) || is_encrypted(&device)
}

/// Whether the device is zram without a backing disk.
fn is_in_memory(device: &Path) -> bool {
    let backing = fs::read_to_string(device.join("backing_dev"));
    device.join("mm_stat").exists() && backing.map_or(true, |backing| backing.trim() == "none")
}

/// Whether the device is dm-crypt, or is built only from such devices, as a logical volume may be.
fn is_encrypted(device: &Path) -> bool {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if uuid.starts_with("CRYPT-") {
        return true;
    }

    let Ok(parts) = fs::read_dir(device.join("slaves")) else { return false };
    let mut parts = parts.flatten().peekable();
    parts.peek().is_some() && parts.all(|part| is_encrypted(&part.path()))
}

/// Whether the process's cgroup, or one of its ancestors, disables swap.
fn never_swaps(root: &Path, pid: u32) -> bool {
    let groups = fs::read_to_string(root.join(format!("proc/{pid}/cgroup")));
    let groups = groups.unwrap_or_default();
    let Some(group) = groups.lines().find_map(|line| line.strip_prefix("0::/")) else {
        return false;
    };

    let cgroup_root = root.join("sys/fs/cgroup");
    cgroup_root.join(group).ancestors().take_while(|group| group.starts_with(&cgroup_root)).any(
        |group| {
            fs::read_to_string(group.join("memory.swap.max")).is_ok_and(|limit| limit.trim() == "0")
        },
    )
}

/// Checks whether this process can dump core. Every command disables core dumps at startup, so the
/// result also applies to a running cosigner.
fn core_dumps() -> Finding {
    match dumpable_behavior() {
        Ok(DumpableBehavior::NotDumpable) => {
            Finding::ok(Check::CoreDumps, "the cosigner's memory is excluded from core dumps")
        }
        _ => Finding::warning(
            Check::CoreDumps,
            "the cosigner cannot exclude its memory from core dumps on this system",
            "run `sysctl -w 'kernel.core_pattern=|/bin/false'` on this machine",
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::doctor::Level;

    fn root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn doctor_reports_clock_synchronization_status() {
        assert_eq!(clock(Some("yes\n")).level, Level::Ok);
        let off = clock(Some("no\n"));
        assert_eq!(off.level, Level::Warning);
        assert!(off.text.contains("is not synchronized"), "{off:?}");
        for answer in [None, Some("")] {
            assert!(clock(answer).text.contains("cannot tell"), "{answer:?}");
        }
        assert_eq!(query_ntp_status("echo").unwrap(), "show --property=NTPSynchronized --value\n");
        assert_eq!(query_ntp_status("/nowhere/timedatectl"), None);
    }

    #[test]
    fn clock_offset_is_reported_only_if_provably_a_second_or_more() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let offset = |theirs, asked, answered| clock_offset(at(theirs), at(asked), at(answered));
        assert_eq!(offset(10_000, 10_000, 10_100), None);
        assert_eq!(offset(10_000, 11_900, 11_990), None, "less than a second is proven");
        assert_eq!(offset(11_000, 10_000, 10_100), None);
        assert_eq!(offset(10_000, 12_000, 12_100).as_deref(), Some("1 s behind"));
        assert_eq!(offset(70_000, 10_000, 10_000).as_deref(), Some("60 s ahead of"));
        let slow = offset(10_000, 5_000, 15_000);
        assert_eq!(slow, None, "an answer that took long proves little");
    }

    #[test]
    fn doctor_warns_of_unencrypted_swap_that_the_cosigner_may_use() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let device = fs::metadata(file.path()).unwrap().dev();
        let device = format!("sys/dev/block/{}:{}", major(device), minor(device));
        let swaps =
            format!("Filename Type Size Used Priority\n{} file 1 0 -2\n", file.path().display());
        let with = |files: &[(&str, &str)]| {
            let root = root(files);
            fs::create_dir_all(root.path().join("proc")).unwrap();
            fs::write(root.path().join("proc/swaps"), &swaps).unwrap();
            root
        };

        let found = swap(with(&[]).path(), None);
        assert_eq!(found.level, Level::Warning);
        assert!(found.text.contains(file.path().to_str().unwrap()), "{found:?}");

        let uuid = format!("{device}/dm/uuid");
        assert_eq!(swap(with(&[(&uuid, "LVM-x")]).path(), None).level, Level::Warning);
        assert_eq!(swap(with(&[(&uuid, "CRYPT-LUKS2-x")]).path(), None).level, Level::Ok);
        let volume = with(&[(&uuid, "LVM-x"), ("sys/luks/dm/uuid", "CRYPT-LUKS2-x")]);
        let slaves = volume.path().join(format!("{device}/slaves"));
        fs::create_dir(&slaves).unwrap();
        symlink(volume.path().join("sys/luks"), slaves.join("dm-0")).unwrap();
        assert_eq!(swap(volume.path(), None).level, Level::Ok, "a volume on an encrypted disk");

        let backing = format!("{device}/backing_dev");
        for (disk, level) in [("none\n", Level::Ok), ("/dev/sda1\n", Level::Warning)] {
            let zram = with(&[(&format!("{device}/mm_stat"), ""), (&backing, disk)]);
            assert_eq!(swap(zram.path(), None).level, level, "zram, {disk}");
        }

        let unit = "sys/fs/cgroup/system.slice/cosigner.service/memory.swap.max";
        let group = ("proc/7/cgroup", "0::/system.slice/cosigner.service\n");
        assert_eq!(swap(with(&[group, (unit, "0\n")]).path(), Some(7)).level, Level::Ok);
        assert_eq!(swap(with(&[group, (unit, "max\n")]).path(), Some(7)).level, Level::Warning);
        assert_eq!(swap(root(&[]).path(), None).level, Level::Ok, "no swap at all");
    }

    /// Tests do not run the startup code that disables core dumps.
    #[test]
    fn doctor_warns_if_core_dumps_are_enabled() {
        assert_eq!(core_dumps().level, Level::Warning);
    }

    #[test]
    fn the_holder_of_a_lock_is_found() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(lock_holder(file.path()), None);
        file.as_file().lock().unwrap();
        assert_eq!(lock_holder(file.path()), Some(std::process::id()));
    }
}
