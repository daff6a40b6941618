//! Faults beside the signing: readers of the log that hang and end, signals, full memory and log disks, and paths that lose large
//! packets. None of them costs a vote that two healthy members can sign.

use std::fs::{self, OpenOptions};
use std::io::Read as _;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};
use rustix::process::{Pid, Signal, kill_process};

use super::figures::Figures;
use super::full_disk::SmallDisk;
use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::Cluster;
use crate::support::delay::Mesh;
use crate::support::rng::Rng;
use crate::support::wait;

/// After which a vote counts as lost. A member lets a validator go after 4 s, and CometBFT's next one begins anew.
const LOST_AFTER: Duration = Duration::from_secs(12);

/// A member lets the same validator go only so often.
const BETWEEN_HOLES: Duration = Duration::from_secs(30);

/// Heights while a fault lasts. Together they have more log lines than a pipe holds.
const HEIGHTS: i64 = 100;

/// More than fits into one packet.
const EXTENSION_BYTES: usize = 3000;

const SIGNALS: [Signal; 10] = [
    Signal::HUP,
    Signal::USR1,
    Signal::USR2,
    Signal::PIPE,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::XCPU,
    Signal::XFSZ,
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    ReadersHang,
    ReadersEnd,
    LogDiskFull,
    MemoryFull,
    MemoryFullAndEmptied,
    Signals,
    LargePacketsLost,
}

const FAULTS: [Fault; 7] = [
    Fault::ReadersHang,
    Fault::ReadersEnd,
    Fault::LogDiskFull,
    Fault::MemoryFull,
    Fault::MemoryFullAndEmptied,
    Fault::Signals,
    Fault::LargePacketsLost,
];

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::ReadersHang => "log readers that hang",
            Self::ReadersEnd => "log readers that end",
            Self::LogDiskFull => "full log disks",
            Self::MemoryFull => "full memory for the boot record",
            Self::MemoryFullAndEmptied => "boot records removed from full memory",
            Self::Signals => "signals",
            Self::LargePacketsLost => "paths that lose large packets",
        }
    }
}

/// A pipe that a member logs into, and who reads it.
struct Reader(Arc<AtomicU8>);

const READS: u8 = 0;
const HANGS: u8 = 1;
const HAS_ENDED: u8 = 2;
const IS_OVER: u8 = 3;

impl Reader {
    fn of(pipe: &Path) -> Self {
        mknodat(CWD, pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let open = |pipe: &Path| {
            let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
            OpenOptions::new().read(true).custom_flags(nonblocking).open(pipe).unwrap()
        };
        let does = Arc::new(AtomicU8::new(READS));
        let (pipe, told) = (pipe.to_owned(), Arc::clone(&does));
        let mut file = Some(open(&pipe));
        thread::spawn(move || {
            let mut lines = [0; 65536];
            loop {
                match told.load(Ordering::Relaxed) {
                    IS_OVER => return,
                    HAS_ENDED => file = None,
                    does => {
                        let file = file.get_or_insert_with(|| open(&pipe));
                        if does == READS && file.read(&mut lines).is_ok_and(|bytes| bytes > 0) {
                            continue;
                        }
                    }
                }
                thread::sleep(Duration::from_millis(5));
            }
        });
        Self(does)
    }

    fn now(&self, does: u8) {
        self.0.store(does, Ordering::Relaxed);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.now(IS_OVER);
    }
}

/// What can be done to a cluster.
pub struct Beside {
    cluster: Cluster,
    mesh: Mesh,
    readers: Vec<Reader>,
    log_disk: SmallDisk,
    memories: Vec<SmallDisk>,
    last_hole: Option<Instant>,
}

impl Beside {
    /// Starts the cluster: the last member logs to a small disk, the others into pipes. `None` where nothing may be mounted.
    pub fn start(mut cluster: Cluster) -> Option<Self> {
        let mesh = Mesh::between(&cluster, Duration::ZERO);
        let log = |id: usize| cluster.directory().join(format!("cosigner-{id}.log"));
        let ids = cluster.ids();
        let (last, others) = ids.split_last().unwrap();
        let disk = cluster.directory().join("log-disk");
        fs::create_dir(&disk).unwrap();
        let log_disk = SmallDisk::in_memory(&disk)?;
        symlink(disk.join("log"), log(*last)).unwrap();
        let readers = others.iter().map(|id| Reader::of(&log(*id))).collect();
        let memories =
            ids.iter().map_while(|id| SmallDisk::in_memory(cluster.memory(*id))).collect();
        cluster.start_all();
        Some(Self { cluster, mesh, readers, log_disk, memories, last_hole: None })
    }

    /// All faults, one after the other in any order, until so much time is over.
    pub fn try_out(mut self, asker: &mut Asker, lasting: Duration, rng: &mut Rng) -> Figures {
        let mut figures = Figures::of("beside");
        let (began, mut heights) = (Instant::now(), 2..);
        let mut waiting = Vec::new();
        // The validator takes a member when it asks for the first time.
        let first = asker.ask(&Ask::new(Kind::Prevote, 1, [7; 32]), LOST_AFTER);
        assert!(matches!(first, Ending::Signed(_)), "{first:?}");
        while began.elapsed() < lasting || !waiting.is_empty() {
            if waiting.is_empty() {
                waiting = FAULTS.to_vec();
            }
            let fault = waiting.swap_remove(rng.below(u32::try_from(waiting.len()).unwrap()));
            // Only a member that somebody asks can fail him.
            let holder = || self.cluster.holder();
            let member = wait::some(LOST_AFTER, || "who has the validator".into(), holder);
            if !self.begin(fault, member) {
                continue;
            }
            figures.count(fault.name());
            for height in heights.by_ref().take(usize::try_from(HEIGHTS).unwrap()) {
                if matches!(fault, Fault::Signals) {
                    self.signal(rng);
                }
                for kind in [Kind::Prevote, Kind::Precommit] {
                    let mut ask = Ask::new(kind, height, [7; 32]);
                    ask.extension = (kind == Kind::Precommit).then(|| vec![7; EXTENSION_BYTES]);
                    let ending = asker.ask(&ask, LOST_AFTER);
                    let is_signed = matches!(ending, Ending::Signed(_));
                    assert!(is_signed, "{fault:?}, member {member}, {kind:?} {height}: {ending:?}");
                    figures.count("votes signed");
                    let took = u64::try_from(asker.took().as_millis()).unwrap();
                    figures.highest("longest vote in ms", took);
                }
            }
            self.end(fault, member);
            self.cluster.assert_running();
        }
        for id in self.cluster.ids() {
            self.cluster.terminate(id);
        }
        figures
    }

    /// `false` if it is too early for this one.
    fn begin(&mut self, fault: Fault, member: usize) -> bool {
        match fault {
            Fault::ReadersHang => self.readers.iter().for_each(|reader| reader.now(HANGS)),
            Fault::ReadersEnd => self.readers.iter().for_each(|reader| reader.now(HAS_ENDED)),
            Fault::LogDiskFull => self.log_disk.fill(),
            Fault::MemoryFull => self.memories.iter().for_each(SmallDisk::fill),
            Fault::MemoryFullAndEmptied => {
                for (memory, id) in self.memories.iter().zip(self.cluster.ids()) {
                    let files = fs::read_dir(self.cluster.memory(id)).unwrap();
                    let files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
                    files.into_iter().for_each(|file| fs::remove_file(file).unwrap());
                    memory.fill();
                }
            }
            Fault::Signals => {}
            Fault::LargePacketsLost => {
                if self.last_hole.is_some_and(|last| last.elapsed() < BETWEEN_HOLES) {
                    return false;
                }
                self.mesh.lose_large(member, true);
            }
        }
        true
    }

    fn end(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::ReadersHang | Fault::ReadersEnd => {
                self.readers.iter().for_each(|reader| reader.now(READS));
            }
            Fault::LogDiskFull => self.log_disk.free(),
            Fault::MemoryFull | Fault::MemoryFullAndEmptied => {
                self.memories.iter().for_each(SmallDisk::free);
            }
            Fault::Signals => {}
            Fault::LargePacketsLost => {
                self.mesh.lose_large(member, false);
                self.last_hole = Some(Instant::now());
                self.cluster.wait_all_linked();
            }
        }
    }

    fn signal(&self, rng: &mut Rng) {
        let id = rng.pick(&self.cluster.ids());
        let pid = Pid::from_raw(i32::try_from(self.cluster.pid(id)).unwrap()).unwrap();
        kill_process(pid, rng.pick(&SIGNALS)).unwrap();
    }
}
