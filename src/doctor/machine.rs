//! The machine: its clock, and the ways on which secrets could get from memory to a disk.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, SystemTime};

use rustix::fs::{major, minor};
use rustix::process::{DumpableBehavior, dumpable_behavior};

use super::Finding;

const CLOCK: &str = "clock";
const SWAP: &str = "swap";
const CORE_DUMPS: &str = "core_dumps";

/// How long `timedatectl` may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The resolution of the time in an HTTP answer.
const SECOND: Duration = Duration::from_secs(1);

/// Checks clock, swap and core dumps. `node` is the process that runs with the home.
pub fn look_at_machine(node: Option<u32>) -> Vec<Finding> {
    let clock = clock(answer_of("timedatectl").as_deref());
    vec![clock, swap(Path::new("/"), node), core_dumps()]
}

pub fn lock_holder(file: &Path) -> Option<u32> {
    let file = fs::metadata(file).ok()?;
    let (device, inode) = (file.dev(), file.ino());
    let place = format!("{:02x}:{:02x}:{inode}", major(device), minor(device));
    let locks = fs::read_to_string("/proc/locks").ok()?;
    // 1: FLOCK ADVISORY WRITE process place …
    locks.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(4);
        let process = words.next()?;
        (words.next() == Some(&place)).then(|| process.parse().ok())?
    })
}

/// Whether a time service has set the clock. `timedatectl` hands on what the kernel says, whichever service it is.
fn clock(answer: Option<&str>) -> Finding {
    match answer.map(str::trim) {
        Some("yes") => Finding::ok(CLOCK, "the clock is synchronized"),
        Some("no") => Finding::warning(
            CLOCK,
            "the clock is not synchronized",
            "run `timedatectl set-ntp true`, or install chrony",
        ),
        _ => Finding::warning(
            CLOCK,
            "cannot tell whether the clock is synchronized, because timedatectl is unavailable or \
             not responding",
            "in a container, run `timedatectl` on the host. Otherwise check your time service",
        ),
    }
}

/// What the program says, unless it fails or hangs.
fn answer_of(program: &str) -> Option<String> {
    let mut command = Command::new(program);
    command.args(["show", "--property=NTPSynchronized", "--value"]);
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let (answer, answered) = mpsc::channel();
    // A program that hangs outlives the wait. Then nobody is there to receive its answer.
    thread::spawn(move || answer.send(command.output()));
    let output = answered.recv_timeout(ANSWER_TIMEOUT).ok()?.ok()?;
    String::from_utf8(output.stdout).ok()
}

/// Compares the time in an HTTP answer, in whole seconds, with this machine's clock when the question left and when
/// the answer came. Says how far the other clock is off at least, if that is a second or more.
pub(super) fn clock_offset(
    theirs: SystemTime,
    asked: SystemTime,
    answered: SystemTime,
) -> Option<String> {
    let ahead = theirs.duration_since(answered).unwrap_or_default();
    let behind = asked.duration_since(theirs + SECOND).unwrap_or_default();
    let (by, side) = if ahead > behind { (ahead, "ahead of") } else { (behind, "behind") };
    (by >= SECOND).then(|| format!("{} s {side}", by.as_secs()))
}

pub(super) fn clock_differs(whose: &str, offset: &str) -> Finding {
    Finding::warning(
        CLOCK,
        format!("the clock of {whose} is at least {offset} the local clock"),
        "run `timedatectl` on both machines, and enable time synchronization where it is off",
    )
}

/// Checks each swap device for encryption. `root` has `proc` and `sys`.
fn swap(root: &Path, node: Option<u32>) -> Finding {
    let swaps = fs::read_to_string(root.join("proc/swaps")).unwrap_or_default();
    let paths = swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    let open: Vec<&str> = paths.filter(|path| !is_safe_swap(root, Path::new(path))).collect();
    if open.is_empty() {
        return Finding::ok(SWAP, "there is no unencrypted swap");
    }
    let open = open.join(", ");
    if node.is_some_and(|node| never_swaps(root, node)) {
        return Finding::ok(
            SWAP,
            format!(
                "swap on {open} is not encrypted, but swapping is \
            disabled for the cosigner"
            ),
        );
    }
    Finding::warning(
        SWAP,
        format!(
            "swap on {open} is not encrypted, so keys and shares could be written to disk in \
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

/// Whether this is zram without a disk behind it.
fn is_in_memory(device: &Path) -> bool {
    let behind = fs::read_to_string(device.join("backing_dev"));
    device.join("mm_stat").exists() && behind.map_or(true, |behind| behind.trim() == "none")
}

/// Whether this is dm-crypt, or consists of such devices alone, as a logical volume may.
fn is_encrypted(device: &Path) -> bool {
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if uuid.starts_with("CRYPT-") {
        return true;
    }
    let Ok(parts) = fs::read_dir(device.join("slaves")) else { return false };
    let mut parts = parts.flatten().peekable();
    parts.peek().is_some() && parts.all(|part| is_encrypted(&part.path()))
}

/// Whether a control group of the process, or one around it, allows no swap.
fn never_swaps(root: &Path, process: u32) -> bool {
    let groups = fs::read_to_string(root.join(format!("proc/{process}/cgroup")));
    let groups = groups.unwrap_or_default();
    let Some(group) = groups.lines().find_map(|line| line.strip_prefix("0::/")) else {
        return false;
    };
    let all = root.join("sys/fs/cgroup");
    all.join(group).ancestors().take_while(|group| group.starts_with(&all)).any(|group| {
        fs::read_to_string(group.join("memory.swap.max")).is_ok_and(|most| most.trim() == "0")
    })
}

/// Asks whether this process could be dumped. Every command switches that off first, a node as well as this one.
fn core_dumps() -> Finding {
    match dumpable_behavior() {
        Ok(DumpableBehavior::NotDumpable) => {
            Finding::ok(CORE_DUMPS, "the cosigner's memory is excluded from core dumps")
        }
        _ => Finding::warning(
            CORE_DUMPS,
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
    fn the_clock_is_what_the_kernel_says_of_it() {
        assert_eq!(clock(Some("yes\n")).level, Level::Ok);
        let off = clock(Some("no\n"));
        assert_eq!(off.level, Level::Warning);
        assert!(off.text.contains("is not synchronized"), "{off:?}");
        for answer in [None, Some("")] {
            assert!(clock(answer).text.contains("cannot tell"), "{answer:?}");
        }
        assert_eq!(answer_of("echo").unwrap(), "show --property=NTPSynchronized --value\n");
        assert_eq!(answer_of("/nowhere/timedatectl"), None);
    }

    #[test]
    fn an_offset_is_told_when_whole_seconds_prove_it() {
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
    fn swap_is_told_where_it_is_not_encrypted_and_the_node_may_use_it() {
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
        let behind = format!("{device}/backing_dev");
        for (disk, level) in [("none\n", Level::Ok), ("/dev/sda1\n", Level::Warning)] {
            let zram = with(&[(&format!("{device}/mm_stat"), ""), (&behind, disk)]);
            assert_eq!(swap(zram.path(), None).level, level, "zram, {disk}");
        }

        let unit = "sys/fs/cgroup/system.slice/cosigner.service/memory.swap.max";
        let group = ("proc/7/cgroup", "0::/system.slice/cosigner.service\n");
        assert_eq!(swap(with(&[group, (unit, "0\n")]).path(), Some(7)).level, Level::Ok);
        assert_eq!(swap(with(&[group, (unit, "max\n")]).path(), Some(7)).level, Level::Warning);
        assert_eq!(swap(root(&[]).path(), None).level, Level::Ok, "no swap at all");
    }

    /// Tests run without what every command does first.
    #[test]
    fn a_process_that_can_be_dumped_is_told() {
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
