//! Faults outside the signing path: log readers that hang or exit, signals, a full log disk, a full
//! tmpfs for the boot record, and network paths that drop large packets. None of them may cost a
//! vote that two healthy cosigners can sign.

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
use support::cluster::Cluster;
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::network::Network;
use support::rng::Rng;
use support::wait;

/// After this time a vote counts as lost. It allows for a cosigner that disconnects from the node
/// after 4 s, and for CometBFT to start over with the next cosigner.
const VOTE_TIMEOUT: Duration = Duration::from_secs(12);

/// The packet loss fault is not repeated sooner than this, because a cosigner disconnects from the
/// same node at most once in this interval.
const MIN_PACKET_LOSS_INTERVAL: Duration = Duration::from_secs(30);

/// These heights produce more log lines than a pipe holds.
const HEIGHTS_PER_FAULT: i64 = 100;

/// Too large for one packet.
const EXTENSION_BYTES: usize = 3000;

/// Signals that end a process by default, and that a cosigner must survive.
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
    MemoryFullAndBootRecordDeleted,
    Signals,
    LargePacketsLost,
}

const FAULTS: [Fault; 7] = [
    Fault::ReadersHang,
    Fault::ReadersEnd,
    Fault::LogDiskFull,
    Fault::MemoryFull,
    Fault::MemoryFullAndBootRecordDeleted,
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
            Self::MemoryFullAndBootRecordDeleted => "boot records removed from full memory",
            Self::Signals => "signals",
            Self::LargePacketsLost => "paths that lose large packets",
        }
    }
}

/// A thread that reads a cosigner's log from a named pipe. The shared value selects its behaviour.
struct LogReader(Arc<AtomicU8>);

const READS: u8 = 0;
const HANGS: u8 = 1;
/// The reader closes the pipe, but can reopen it later.
const CLOSES_PIPE: u8 = 2;
/// The thread exits.
const EXITS: u8 = 3;

impl LogReader {
    fn spawn(pipe: &Path) -> Self {
        mknodat(CWD, pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let open = |pipe: &Path| {
            let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
            OpenOptions::new().read(true).custom_flags(nonblocking).open(pipe).unwrap()
        };

        let mode = Arc::new(AtomicU8::new(READS));
        let pipe = pipe.to_owned();
        let thread_mode = Arc::clone(&mode);
        let mut file = Some(open(&pipe));

        thread::spawn(move || {
            let mut lines = [0; 65536];
            loop {
                match thread_mode.load(Ordering::Relaxed) {
                    EXITS => return,
                    CLOSES_PIPE => file = None,
                    current => {
                        let file = file.get_or_insert_with(|| open(&pipe));
                        if current == READS && file.read(&mut lines).is_ok_and(|bytes| bytes > 0) {
                            continue;
                        }
                    }
                }
                thread::sleep(Duration::from_millis(5));
            }
        });
        Self(mode)
    }

    fn set_mode(&self, mode: u8) {
        self.0.store(mode, Ordering::Relaxed);
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        self.set_mode(EXITS);
    }
}

/// A running cluster, with the means to inject each [`Fault`].
pub struct PeripheralFaults {
    cluster: Cluster,
    network: Network,
    readers: Vec<LogReader>,
    log_disk: SmallDisk,
    boot_record_disks: Vec<SmallDisk>,
    last_packet_loss: Option<Instant>,
}

impl PeripheralFaults {
    /// Starts the cluster. The last cosigner logs to a small disk, and the others log to pipes.
    pub fn start(mut cluster: Cluster) -> Self {
        let network = Network::proxied(&cluster);
        let log = |id: usize| cluster.directory().join(format!("cosigner-{id}.log"));
        let ids = cluster.ids();
        let (last, others) = ids.split_last().unwrap();

        let disk = cluster.directory().join("log-disk");
        fs::create_dir(&disk).unwrap();
        let log_disk = SmallDisk::in_memory(&disk);
        symlink(disk.join("log"), log(*last)).unwrap();

        let readers = others.iter().map(|id| LogReader::spawn(&log(*id))).collect();
        let boot_record_disks =
            ids.iter().map(|id| SmallDisk::in_memory(cluster.boot_record_dir(*id))).collect();

        cluster.start_all();
        Self { cluster, network, readers, log_disk, boot_record_disks, last_packet_loss: None }
    }

    /// Injects every fault in random order, and repeats that until `duration` has elapsed. Every
    /// vote must be signed.
    pub fn run(mut self, mock_node: &mut MockNode, duration: Duration, rng: &mut Rng) -> Figures {
        let mut figures = Figures::new("beside");
        let started_at = Instant::now();
        let mut heights = 2..;
        let mut remaining = Vec::new();

        // The node accepts a cosigner's connection only on its first request.
        let first = mock_node.ask(&NodeRequest::new(Kind::Prevote, 1, [7; 32]), VOTE_TIMEOUT);
        assert!(matches!(first, SignOutcome::Signed(_)), "{first:?}");

        while started_at.elapsed() < duration || !remaining.is_empty() {
            if remaining.is_empty() {
                remaining = FAULTS.to_vec();
            }
            let fault = remaining.swap_remove(rng.below(u32::try_from(remaining.len()).unwrap()));

            // Target the cosigner that the node is connected to, because only its faults can cost
            // the node a vote.
            let holder = || self.cluster.holder();
            let member = wait::some(VOTE_TIMEOUT, || "a connection to the node".into(), holder);
            if !self.begin(fault, member) {
                continue;
            }
            figures.increment(fault.name());

            for height in heights.by_ref().take(usize::try_from(HEIGHTS_PER_FAULT).unwrap()) {
                if matches!(fault, Fault::Signals) {
                    self.send_random_signal(rng);
                }
                for kind in [Kind::Prevote, Kind::Precommit] {
                    let mut ask = NodeRequest::new(kind, height, [7; 32]);
                    ask.extension = (kind == Kind::Precommit).then(|| vec![7; EXTENSION_BYTES]);
                    let outcome = mock_node.ask(&ask, VOTE_TIMEOUT);
                    let is_signed = matches!(outcome, SignOutcome::Signed(_));
                    assert!(
                        is_signed,
                        "{fault:?}, member {member}, {kind:?} {height}: {outcome:?}"
                    );
                    figures.increment("votes signed");
                    let took = u64::try_from(mock_node.took().as_millis()).unwrap();
                    figures.record_max("longest vote in ms", took);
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

    /// Returns `false` if it is too soon to repeat this fault.
    fn begin(&mut self, fault: Fault, member: usize) -> bool {
        match fault {
            Fault::ReadersHang => self.readers.iter().for_each(|reader| reader.set_mode(HANGS)),
            Fault::ReadersEnd => {
                self.readers.iter().for_each(|reader| reader.set_mode(CLOSES_PIPE))
            }
            Fault::LogDiskFull => self.log_disk.fill(),
            Fault::MemoryFull => self.boot_record_disks.iter().for_each(SmallDisk::fill),
            Fault::MemoryFullAndBootRecordDeleted => {
                for (boot_record_disk, id) in self.boot_record_disks.iter().zip(self.cluster.ids())
                {
                    let entries = fs::read_dir(self.cluster.boot_record_dir(id)).unwrap();
                    let paths = entries.map(|entry| entry.unwrap().path());
                    let files: Vec<PathBuf> = paths.filter(|path| path.is_file()).collect();
                    files.into_iter().for_each(|file| fs::remove_file(file).unwrap());
                    boot_record_disk.fill();
                }
            }
            Fault::Signals => {}
            Fault::LargePacketsLost => {
                if self
                    .last_packet_loss
                    .is_some_and(|last| last.elapsed() < MIN_PACKET_LOSS_INTERVAL)
                {
                    return false;
                }
                self.network.lose_large(member, true);
            }
        }
        true
    }

    fn end(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::ReadersHang | Fault::ReadersEnd => {
                self.readers.iter().for_each(|reader| reader.set_mode(READS));
            }
            Fault::LogDiskFull => self.log_disk.free(),
            Fault::MemoryFull | Fault::MemoryFullAndBootRecordDeleted => {
                self.boot_record_disks.iter().for_each(SmallDisk::free);
            }
            Fault::Signals => {}
            Fault::LargePacketsLost => {
                self.network.lose_large(member, false);
                self.last_packet_loss = Some(Instant::now());
                self.cluster.wait_peers_connected();
            }
        }
    }

    fn send_random_signal(&self, rng: &mut Rng) {
        let id = rng.pick(&self.cluster.ids());
        let pid = Pid::from_raw(i32::try_from(self.cluster.pid(id)).unwrap()).unwrap();
        kill_process(pid, rng.pick(&SIGNALS)).unwrap();
    }
}
