//! A file system of a few megabytes for a member's state, that can be filled.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::disk;

const BYTES: u64 = 24 << 20;

/// Mounted where a member has its state. Unmounted when dropped.
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Moves the state of a member that does not run onto a file system of its own. `None`, and says so,
    /// where nothing may be mounted.
    pub fn under(cluster: &Cluster, id: usize) -> Option<Self> {
        let at = cluster.home(id).join("state");
        let image = cluster.directory().join(format!("disk-{id}"));
        let kept = cluster.directory().join(format!("state-{id}"));
        disk::copy(&at, &kept);
        File::create(&image).unwrap().set_len(BYTES).unwrap();
        let made = run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        let mounted = made && run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&at));
        if !mounted {
            println!("LEFT OUT: full disks, because nothing can be mounted here: that needs root");
            return None;
        }
        let small = Self { at };
        fs::remove_dir(small.at.join("lost+found")).unwrap();
        fs::set_permissions(&small.at, fs::metadata(&kept).unwrap().permissions()).unwrap();
        for entry in fs::read_dir(&kept).unwrap() {
            let entry = entry.unwrap();
            let (from, to) = (entry.path(), small.at.join(entry.file_name()));
            if entry.file_type().unwrap().is_dir() {
                disk::copy(&from, &to);
            } else {
                fs::copy(from, to).unwrap();
            }
        }
        Some(small)
    }

    /// Mounts a quarter of a megabyte of memory. `None`, and says so, where nothing may be mounted.
    pub fn in_memory(at: &Path) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=256k,mode=0700", "tmpfs"]).arg(at);
        let mounted = run(&mut mount);
        if !mounted {
            println!("LEFT OUT: full memory, because nothing can be mounted here: that needs root");
        }
        mounted.then(|| Self { at: at.to_owned() })
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    /// Until not one byte more fits.
    pub fn fill(&self) {
        // For nobody else, as everything in a state.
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

    /// There is room again.
    pub fn free(&self) {
        fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily: a member that runs still has files open there.
        run(Command::new("umount").arg("--lazy").arg(&self.at));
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

/// Whether a start on a full disk has said that this is what is wrong.
pub fn says_full(log: &str) -> bool {
    log.contains("the disk is full") && log.contains("Free up disk space")
}
