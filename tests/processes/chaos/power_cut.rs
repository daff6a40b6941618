//! Simulates power cuts. The test traces the file operations of a cosigner under load, builds the
//! disk images that a cut at any instant may leave, and starts the real binary on each image.
//!
//! On every image, the cosigner must start, and its watermark must cover every partial signature or
//! approval that it released before the cut. A `moment` is an index into the trace's events.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, ClusterSpec};
use support::process::{Process, tail};
use support::rng::Rng;
use support::trace::{FileOperation, Trace, TraceEvent, traced};
use support::{disk, double_sign_oracle, wait};
use tempfile::TempDir;

use crate::chaos::drive::{Cut, Drive};
use crate::chaos::figures::Figures;
use crate::chaos::load::{IdleNodes, Position};
use crate::chaos::oracle;

/// The member ID of the traced cosigner, which is sometimes the leader.
const TRACED: usize = 1;

/// The block time of the simulated chain.
const BLOCK_INTERVAL: Duration = Duration::from_millis(50);

const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Marks the log line of a cosigner that has finished starting.
const STARTED_MESSAGE: &str = "\"message\":\"started\"";

/// A trace of one cosigner, from which disk images are built.
pub struct Recording {
    /// Keeps the home directories, ports and keys alive. All its processes have exited.
    cluster: Cluster,
    trace: Trace,
    /// The disk when the trace began.
    disk: Drive,
    /// The same disk on a drive that ignores syncs.
    disk_ignoring_syncs: Drive,
    /// The directory of the boot record when the trace began.
    boot_record: Drive,
    /// For each moment of the trace, the highest position released before it.
    released: Vec<Position>,
    /// The moment at which the cosigner finished starting.
    started_at: usize,
    images: TempDir,
}

/// The disk and the boot record at the instant of one power cut.
struct Image {
    home: PathBuf,
    boot_record: PathBuf,
    released: Position,
    moment: usize,
}

impl Recording {
    /// Traces a cosigner that signs for `duration` while its peers are killed and rebooted. This
    /// makes it also vote in Raft and persist the fact that its peers have restarted.
    pub fn record(spec: ClusterSpec, duration: Duration, rng: &mut Rng) -> Self {
        let (nodes, spec) = IdleNodes::for_cluster(spec.log_level(double_sign_oracle::LOG_LEVEL));
        let mut cluster = Cluster::new(spec);
        cluster.start_all();
        cluster.kill(TRACED);

        let home = cluster.home(TRACED).to_owned();
        let boot_record = cluster.boot_record_dir(TRACED).to_owned();
        let disk = Drive::load(&home, &home, false);
        let disk_ignoring_syncs = Drive::load(&home, &home, true);
        let boot_record = Drive::load(&boot_record, &boot_record, false);

        let file = cluster.directory().join("trace");
        let log_offset = cluster.log(TRACED).len();
        let start = traced(&cluster.start_command(TRACED, &home), &file);
        cluster.start_by(TRACED, start);
        cluster.wait_ready(TRACED);

        let load = nodes.start_load(&cluster, rng, BLOCK_INTERVAL);
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            let delay: u64 = rng.below(900);
            thread::sleep(Duration::from_millis(delay));
            let id = rng.pick(&cluster.ids()[1..]);
            cluster.kill(id);
            if rng.below::<u8>(2) == 0 {
                cluster.reboot(id);
            }
            cluster.start(id);
            let is_recovered = || cluster.recovery_status(id).is_none();
            wait::until(
                Duration::from_secs(60),
                || format!("cosigner {id} to finish state recovery"),
                is_recovered,
            );
        }

        let results = load.finish();
        assert!(results.double_signs().is_empty() && results.invalid.is_empty(), "{results:?}");
        let traced_log = cluster.log(TRACED).split_off(log_offset);
        for id in cluster.ids() {
            cluster.kill(id);
        }

        let has_ended = || fs::read_to_string(&file).unwrap().contains("+++ killed by SIGKILL");
        wait::until(Duration::from_secs(10), || "the end of the trace".into(), has_ended);
        let trace = Trace::parse(&fs::read_to_string(&file).unwrap());

        let logged_by = |moment: &TraceEvent| logged_at(&trace, *moment, cluster.directory());
        let is_up = |moment: &TraceEvent| {
            logged_by(moment).is_some_and(|text| text.contains(STARTED_MESSAGE))
        };
        let startup_end =
            trace.events.iter().position(is_up).expect("the traced member has started");
        let released_positions = released_before(&trace, cluster.directory());
        let highest = double_sign_oracle::collect(&[traced_log])
            .iter()
            .map(|release| oracle::parse(&release.hrs))
            .max();
        assert_eq!(
            released_positions.last().copied(),
            highest,
            "the trace does not show every share"
        );

        let images = tempfile::Builder::new().prefix("cosigner-test.").tempdir_in("/dev/shm");
        let images = images.unwrap();
        Self {
            cluster,
            trace,
            disk,
            disk_ignoring_syncs,
            boot_record,
            released: released_positions,
            started_at: startup_end,
            images,
        }
    }

    /// Cuts the power at `images` instants, and starts the cosigner on each image. A third of the
    /// instants are arbitrary, a third follow a change to the disk, and a third follow a change
    /// during startup.
    pub fn check_power_cuts(&self, images: u64, rng: &mut Rng, figures: &mut Figures) {
        let mut moments: BTreeMap<usize, usize> = BTreeMap::new();
        let changes: Vec<usize> = self.changes();
        let startup_changes: Vec<usize> =
            changes.iter().copied().filter(|moment| *moment < self.started_at).collect();
        for _ in 0..images {
            let count = u32::try_from(self.trace.events.len()).unwrap();
            let choices = [rng.below(count), rng.pick(&changes), rng.pick(&startup_changes)];
            *moments.entry(rng.pick(&choices)).or_default() += 1;
        }

        let mut disk = self.disk.clone();
        let mut boot_record = self.boot_record.clone();
        for (index, moment) in self.trace.events.iter().enumerate() {
            for number in 0..moments.get(&index).copied().unwrap_or_default() {
                let image = self.image(&disk, &boot_record, index, number, rng);
                figures.increment("power cuts");
                if disk.has_pending() {
                    figures.increment("with unsynced writes");
                }
                self.check_image(&image, rng, figures);
                fs::remove_dir_all(image.home.parent().unwrap()).unwrap();
            }
            disk.replay(&self.trace, *moment);
            boot_record.replay(&self.trace, *moment);
        }

        figures.add("calls traced", u64::try_from(self.trace.operations.len()).unwrap());
    }

    /// Checks, for every share or approval in the trace, that a watermark that covers it was
    /// durable before it was logged.
    pub fn assert_durable_before_release(&self, rng: &mut Rng, figures: &mut Figures) {
        let mut disk = self.disk.clone();
        let mut highest = (0, 0, 0);
        for (index, moment) in self.trace.events.iter().enumerate() {
            if self.released[index] > highest {
                highest = self.released[index];
                let to = self.images.path().join("durable");
                disk.cut(Cut::Nothing, rng, &to);
                let durable = oracle::watermark_position(&to);
                assert!(
                    durable >= Some(highest),
                    "released {highest:?}, but synced only {durable:?}"
                );
                fs::remove_dir_all(to).unwrap();
                figures.increment("places given at, durable before");
            }
            disk.replay(&self.trace, *moment);
        }
    }

    /// Counts the power cuts that lose a watermark on a drive that ignores syncs. This shows that
    /// the model can detect a missing sync.
    pub fn count_losses_without_sync(&self, images: u32, rng: &mut Rng) -> u32 {
        let mut disk = self.disk_ignoring_syncs.clone();
        let mut lost = 0;
        let stride = self.trace.events.len() / usize::try_from(images).unwrap() + 1;

        for (index, moment) in self.trace.events.iter().enumerate() {
            if index % stride == 0 && self.released[index] > (0, 0, 0) {
                let to = self.images.path().join("unsynced");
                disk.cut(Cut::Nothing, rng, &to);
                lost += u32::from(
                    oracle::watermark_position(&to)
                        .is_none_or(|durable| durable < self.released[index]),
                );
                fs::remove_dir_all(to).unwrap();
            }
            disk.replay(&self.trace, *moment);
        }

        lost
    }

    /// Returns the moments just after a change was sent to the disk.
    fn changes(&self) -> Vec<usize> {
        let home = self.cluster.home(TRACED);
        let is_change = |moment: &TraceEvent| match moment {
            TraceEvent::Begin(call) => match &self.trace.operations[*call] {
                FileOperation::Write { path, .. } | FileOperation::Truncate { path, .. } => {
                    path.starts_with(home)
                }
                FileOperation::Rename { .. } | FileOperation::Remove { .. } => true,
                _ => false,
            },
            TraceEvent::End(..) => false,
        };

        let moments = self.trace.events.iter().enumerate();
        let changes = moments.filter(|(_, moment)| is_change(moment)).map(|(index, _)| index + 1);
        changes.filter(|index| *index < self.trace.events.len()).collect()
    }

    fn image(
        &self,
        disk: &Drive,
        boot_record: &Drive,
        moment: usize,
        number: usize,
        rng: &mut Rng,
    ) -> Image {
        let directory = self.images.path().join(format!("{moment}-{number}"));
        let to = directory.join("home");
        let cut = rng.pick(&[Cut::Nothing, Cut::All, Cut::Torn, Cut::Torn]);
        disk.cut(cut, rng, &to);

        // Replace the record in place. A start also reads the directory that `state/` names, so it
        // would find the record from the end of the trace there.
        let memory = self.cluster.boot_record_dir(TRACED).to_owned();
        fs::remove_dir_all(&memory).unwrap();
        boot_record.snapshot(rng, &memory);
        Image { home: to, boot_record: memory, released: self.released[moment], moment }
    }

    /// Checks that the cosigner starts on the image, and that its watermark covers every release. A
    /// surviving boot record must not be ahead of the disk, because each write goes to the disk
    /// first.
    fn check_image(&self, image: &Image, rng: &mut Rng, figures: &mut Figures) {
        let disk_watermark = disk::watermark(&image.home);
        let released = image.released;
        let disk_position = (
            disk_watermark.0,
            i32::try_from(disk_watermark.1).unwrap(),
            u8::try_from(disk_watermark.2).unwrap(),
        );
        let cut_moment = image.moment;
        assert!(
            disk_position >= released,
            "power cut at {cut_moment}: released {released:?}, but the watermark is {disk_position:?}"
        );

        let has_boot_record = rng.below::<u8>(3) > 0;
        if !has_boot_record {
            fs::remove_dir_all(&image.boot_record).unwrap();
            disk::make_private(&image.boot_record);
        }

        let log = image.home.with_file_name("log");
        let start = self.cluster.start_command(TRACED, &image.home);
        let mut process = Process::start(start, &log);
        let output = || fs::read_to_string(&log).unwrap_or_default();
        let has_started = || output().contains(STARTED_MESSAGE);
        wait::until(
            START_TIMEOUT,
            || format!("a start after a power cut at {cut_moment}:\n{}", tail(&log, 20)),
            || has_started() || process.ended().is_some(),
        );

        let output = output();
        assert!(
            process.ended().is_none(),
            "power cut at {cut_moment}: the cosigner failed to start:\n{output}"
        );
        let is_recovering = output.contains("to answer before signing");
        assert!(
            is_recovering || has_boot_record,
            "power cut at {cut_moment}: skipped state recovery without a boot record:\n{output}"
        );

        // A starting cosigner writes the ID of this start to the disk, and then to the boot record.
        // A cut between the two writes leads to state recovery.
        let is_behind =
            output.contains("rolled back from write") || output.contains("had reached write");
        let is_cut_during_startup = cut_moment < self.started_at && !is_behind;
        assert!(
            !is_recovering || !has_boot_record || is_cut_during_startup,
            "power cut at {cut_moment}: the disk is behind its boot record:\n{output}"
        );
        figures.increment(if is_recovering {
            "starts that ask the others"
        } else {
            "starts that ask nobody"
        });

        process.kill();
        let after = oracle::watermark_position(&image.home);
        assert!(
            after >= Some(disk_position),
            "power cut at {cut_moment}: {disk_position:?} before a start, {after:?} after"
        );
    }
}

/// Returns, for each moment of the trace, the highest position for which a share or approval was
/// logged before it. The log is queued, so a release can be slightly earlier than its line.
fn released_before(trace: &Trace, logs: &Path) -> Vec<Position> {
    let mut highest = (0, 0, 0);
    let mut released = Vec::new();
    for moment in &trace.events {
        released.push(highest);
        if let Some(text) = logged_at(trace, *moment, logs) {
            for release in double_sign_oracle::collect(&[text]) {
                highest = highest.max(oracle::parse(&release.hrs));
            }
        }
    }
    released.push(highest);
    released
}

/// Returns the text if this moment is the start of a write to the log.
fn logged_at(trace: &Trace, moment: TraceEvent, logs: &Path) -> Option<String> {
    let TraceEvent::Begin(call) = moment else { return None };
    let FileOperation::Write { path, data, .. } = &trace.operations[call] else { return None };
    let is_log =
        path.parent() == Some(logs) && path.extension().is_some_and(|extension| extension == "log");
    is_log.then(|| String::from_utf8_lossy(data).into_owned())
}
