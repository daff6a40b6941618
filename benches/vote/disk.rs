//! The disk alone: what it takes now and then nobody can go around here, where all members write to it.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::OFlags;

use crate::row::percentile;
use crate::row::{Goal, Row, milliseconds};
use crate::run::Run;

/// A slot of a watermark file.
const SLOT: [u8; 4096] = [0x5a; 4096];

/// For each height of a sample: it is the rare ones that are looked for.
const WRITES: i64 = 10;

/// Between two writes.
const PAUSE: Duration = Duration::from_millis(3);

/// A file that is written as a watermark is.
pub(crate) struct Disk {
    file: File,
    writes: u64,
}

impl Disk {
    pub(crate) fn new(path: &Path) -> Self {
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .custom_flags(i32::try_from(OFlags::DSYNC.bits()).unwrap())
            .open(path)
            .unwrap();
        file.write_all_at(&[SLOT; 2].concat(), 0).unwrap();
        file.sync_all().unwrap();
        Self { file, writes: 0 }
    }

    /// One synchronous write of 4 KiB.
    pub(crate) fn write(&mut self) {
        self.writes += 1;
        let slot_bytes = u64::try_from(SLOT.len()).unwrap();
        self.file.write_all_at(&SLOT, self.writes % 2 * slot_bytes).unwrap();
    }
}

/// Writes while nothing else runs: one at a time, and two as the signers of a vote make them.
pub(crate) fn measure(run: &mut Run) {
    let one = writes(run.heights * WRITES, 1);
    let longest = milliseconds(one.iter().max().copied().unwrap());
    let row = Row::of_votes("the disk alone: one synchronous write", &one);
    run.add(row.figure("longest write", longest, "ms", Goal::Told));

    let two = Row::of_votes("the disk alone: two at once", &writes(run.heights, 2));
    let ratio = two.percentile(50).unwrap() / percentile(&one, 50);
    run.add(two.figure("p50 / p50 of one", ratio, "", Goal::Told));
}

/// How long it took each time until so many writes that began together were done.
fn writes(times: i64, together: usize) -> Vec<Duration> {
    let directory = tempfile::tempdir().unwrap();
    let mut disks: Vec<Disk> =
        (0..together).map(|number| Disk::new(&directory.path().join(number.to_string()))).collect();
    let write = |_| {
        thread::sleep(PAUSE);
        let start = Barrier::new(together);
        let took = |disk: &mut Disk| {
            start.wait();
            let began = Instant::now();
            disk.write();
            began.elapsed()
        };
        thread::scope(|scope| {
            let writing: Vec<_> = disks.iter_mut().map(|disk| scope.spawn(|| took(disk))).collect();
            writing.into_iter().map(|one| one.join().unwrap()).max().unwrap()
        })
    };
    (0..times).map(write).collect()
}
