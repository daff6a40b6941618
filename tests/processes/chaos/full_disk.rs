//! Small file systems that a test can fill completely.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::cluster::Cluster;
use support::disk;

const DISK_BYTES: u64 = 24 << 20;

/// A mounted file system, which is unmounted on drop.
pub struct SmallDisk {
    mount_point: PathBuf,
}

impl SmallDisk {
    /// Moves the state of a stopped cosigner onto its own file system.
    pub fn for_state(cluster: &Cluster, id: usize) -> Self {
        let at = cluster.home(id).join("state");
        let image = cluster.directory().join(format!("disk-{id}"));
        let backup = cluster.directory().join(format!("state-{id}"));
        disk::copy(&at, &backup);

        File::create(&image).unwrap().set_len(DISK_BYTES).unwrap();
        let formatted = run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        let mounted =
            formatted && run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&at));
        assert!(mounted, "cannot mount a disk image, which needs root and mkfs.ext4");

        let small_disk = Self { mount_point: at };
        fs::remove_dir(small_disk.mount_point.join("lost+found")).unwrap();
        fs::set_permissions(&small_disk.mount_point, fs::metadata(&backup).unwrap().permissions())
            .unwrap();
        for entry in fs::read_dir(&backup).unwrap() {
            let entry = entry.unwrap();
            let from = entry.path();
            let to = small_disk.mount_point.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                disk::copy(&from, &to);
            } else {
                fs::copy(from, to).unwrap();
            }
        }

        small_disk
    }

    /// Mounts a 256 KiB tmpfs.
    pub fn in_memory(at: &Path) -> Self {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=256k,mode=0700", "tmpfs"]).arg(at);
        assert!(run(&mut mount), "cannot mount a tmpfs, which needs root");
        Self { mount_point: at.to_owned() }
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Fills the file system to the last byte.
    pub fn fill(&self) {
        // Every file in `state/` must be private to its owner.
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let mut filler = options.open(self.filler()).unwrap();

        for size in [1 << 20, 4096, 1] {
            let block = vec![7; size];
            let error = loop {
                if let Err(error) = filler.write_all(&block).and_then(|()| filler.sync_data()) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        }
    }

    /// Undoes [`Self::fill`].
    pub fn free(&self) {
        fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a running cosigner may still have files open.
        run(Command::new("umount").arg("--lazy").arg(&self.mount_point));
    }
}

fn run(command: &mut Command) -> bool {
    match command.output() {
        Ok(output) if output.status.success() => true,
        Ok(output) => {
            println!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
            false
        }
        Err(error) => {
            println!("{command:?}: {error}");
            false
        }
    }
}

/// Whether the log names a full disk as the cause, and gives the remedy.
pub fn reports_full_disk(log: &str) -> bool {
    log.contains("the disk is full") && log.contains("Free up disk space")
}
