//! Measures the disk by itself. All cosigners share it here, so none can avoid its occasional
//! stalls.

use std::fs::File;
use std::io::IoSlice;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::{ReadWriteFlags, pwritev2};

use crate::row::percentile;
use crate::row::{Goal, Row, milliseconds};
use crate::run::Run;

/// A slot of a watermark file.
const SLOT: [u8; 4096] = [0x5a; 4096];

/// Writes per height of the sample size. Rare stalls only show in a large sample.
const WRITES_PER_HEIGHT: i64 = 10;

const WRITE_INTERVAL: Duration = Duration::from_millis(3);

/// A file that is written like a watermark file: synchronously, to each of its two slots in turn.
pub(crate) struct Disk {
    file: File,
    writes: u64,
}

impl Disk {
    pub(crate) fn new(path: &Path) -> Self {
        let file = File::create(path).unwrap();
        file.write_all_at(&[SLOT; 2].concat(), 0).unwrap();
        file.sync_all().unwrap();
        Self { file, writes: 0 }
    }

    /// One synchronous write of 4 KiB.
    pub(crate) fn write(&mut self) {
        self.writes += 1;
        let slot_bytes = u64::try_from(SLOT.len()).unwrap();
        let offset = self.writes % 2 * slot_bytes;
        let written = pwritev2(&self.file, &[IoSlice::new(&SLOT)], offset, ReadWriteFlags::DSYNC);
        assert_eq!(written, Ok(SLOT.len()));
    }
}

/// Measures writes on an idle machine: one at a time, and two at once as in a vote.
pub(crate) fn measure(run: &mut Run) {
    let one = time_writes(run.heights * WRITES_PER_HEIGHT, 1);
    let longest = milliseconds(one.iter().max().copied().unwrap());
    let row = Row::from_votes("the disk alone: one synchronous write", &one);
    run.add(row.figure("longest write", longest, "ms", Goal::Informational));

    let two = Row::from_votes("the disk alone: two at once", &time_writes(run.heights, 2));
    let ratio = two.percentile(50).unwrap() / percentile(&one, 50);
    run.add(two.figure("p50 / p50 of one", ratio, "", Goal::Informational));
}

/// Times `rounds` rounds of `concurrency` simultaneous writes. Each round lasts until its slowest
/// write ends.
fn time_writes(rounds: i64, concurrency: usize) -> Vec<Duration> {
    let directory = tempfile::tempdir().unwrap();
    let mut disks: Vec<Disk> = (0..concurrency)
        .map(|number| Disk::new(&directory.path().join(number.to_string())))
        .collect();

    let write = |_| {
        thread::sleep(WRITE_INTERVAL);
        let start = Barrier::new(concurrency);
        let timed_write = |disk: &mut Disk| {
            start.wait();
            let started = Instant::now();
            disk.write();
            started.elapsed()
        };

        thread::scope(|scope| {
            let writing: Vec<_> =
                disks.iter_mut().map(|disk| scope.spawn(|| timed_write(disk))).collect();
            writing.into_iter().map(|handle| handle.join().unwrap()).max().unwrap()
        })
    };

    (0..rounds).map(write).collect()
}
