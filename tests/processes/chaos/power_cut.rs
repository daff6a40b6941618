//! Power cuts, modelled from what a member under load did to its files: images of its disk as a cut at any
//! instant may leave them, and the real binary started on each.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use cosigner::watermark;
use tempfile::TempDir;

use crate::chaos::drive::{Cut, Drive};
use crate::chaos::figures::Figures;
use crate::chaos::load::{Place, Validators};
use crate::chaos::oracle;
use crate::support::cluster::{Cluster, Shape};
use crate::support::process::{Process, tail};
use crate::support::rng::Rng;
use crate::support::trace::{Act, Moment, Trace, traced};
use crate::support::{disk, gave, wait};

/// The member that is traced. It leads sometimes.
const TRACED: usize = 1;

/// One height in so much time.
const PACE: Duration = Duration::from_millis(50);

/// A start on an image that is not up by then hangs.
const STARTS_WITHIN: Duration = Duration::from_secs(20);

/// The line of a member that is up.
const UP: &str = "\"message\":\"started\"";

/// What is needed to make images.
pub struct Recording {
    /// Keeps homes, ports and keys; nobody runs any more.
    cluster: Cluster,
    trace: Trace,
    /// Disk and memory when the trace began.
    disk: Drive,
    lying_disk: Drive,
    memory: Drive,
    /// For each moment the highest that was given before it.
    given: Vec<Place>,
    /// The moment at which the member was up.
    up: usize,
    images: TempDir,
}

/// One instant at which the power was cut.
struct Image {
    home: PathBuf,
    memory: PathBuf,
    given: Place,
    moment: usize,
}

impl Recording {
    /// Has a member sign for so long while the others are killed and rebooted: it votes in Raft, and records
    /// their incarnations.
    pub fn make(shape: Shape, lasting: Duration, rng: &mut Rng) -> Self {
        let (validators, shape) = Validators::of(shape.log_level(gave::LOG_LEVEL));
        let mut cluster = Cluster::new(shape);
        cluster.start_all();
        cluster.kill(TRACED);
        let (home, memory) = (cluster.home(TRACED).to_owned(), cluster.memory(TRACED).to_owned());
        let disk = Drive::load(&home, &home, false);
        let lying_disk = Drive::load(&home, &home, true);
        let memory = Drive::load(&memory, &memory, false);

        let file = cluster.directory().join("trace");
        let log = cluster.log(TRACED).len();
        let start = traced(&cluster.start_command(TRACED, &home), &file);
        cluster.start_by(TRACED, start);
        cluster.wait_ready(TRACED);
        let load = validators.ask_on(&cluster, rng, PACE);
        let began = Instant::now();
        while began.elapsed() < lasting {
            let pause: u64 = rng.below(900);
            thread::sleep(Duration::from_millis(pause));
            let id = rng.pick(&cluster.ids()[1..]);
            cluster.kill(id);
            if rng.below::<u8>(2) == 0 {
                cluster.reboot(id);
            }
            cluster.start(id);
            let unfenced = || cluster.fenced(id).is_none();
            wait::until(Duration::from_secs(60), || format!("member {id} to be proven"), unfenced);
        }
        let seen = load.finish();
        assert!(seen.double_signs().is_empty() && seen.invalid.is_empty(), "{seen:?}");
        let said = cluster.log(TRACED).split_off(log);
        for id in cluster.ids() {
            cluster.kill(id);
        }
        let ended = || fs::read_to_string(&file).unwrap().contains("+++ killed by SIGKILL");
        wait::until(Duration::from_secs(10), || "the end of the trace".into(), ended);
        let trace = Trace::parse(&fs::read_to_string(&file).unwrap());
        let said_by = |moment: &Moment| said_at(&trace, *moment, cluster.directory());
        let is_up = |moment: &Moment| said_by(moment).is_some_and(|text| text.contains(UP));
        let up = trace.moments.iter().position(is_up).expect("the traced member has started");
        let given = given_before(&trace, cluster.directory());
        let highest = gave::collect(&[said]).iter().map(|it| oracle::parse(&it.hrs)).max();
        assert_eq!(given.last().copied(), highest, "the trace does not show every share");
        let images = tempfile::Builder::new().prefix("cosigner-test.").tempdir_in("/dev/shm");
        let images = images.unwrap();
        Self { cluster, trace, disk, lying_disk, memory, given, up, images }
    }

    /// Cuts the power at so many instants, and starts the member on what is left. A third of them any, a
    /// third just after a change was sent to the disk, a third the same during the start.
    pub fn cut(&self, images: u64, rng: &mut Rng, figures: &mut Figures) {
        let mut moments: BTreeMap<usize, usize> = BTreeMap::new();
        let changes: Vec<usize> = self.changes();
        let begin: Vec<usize> = changes.iter().copied().filter(|it| *it < self.up).collect();
        for _ in 0..images {
            let count = u32::try_from(self.trace.moments.len()).unwrap();
            let choices = [rng.below(count), rng.pick(&changes), rng.pick(&begin)];
            *moments.entry(rng.pick(&choices)).or_default() += 1;
        }
        let (mut disk, mut memory) = (self.disk.clone(), self.memory.clone());
        for (index, moment) in self.trace.moments.iter().enumerate() {
            for number in 0..moments.get(&index).copied().unwrap_or_default() {
                let image = self.image(&disk, &memory, index, number, rng);
                figures.count("power cuts");
                if disk.has_pending() {
                    figures.count("with unsynced writes");
                }
                self.try_out(&image, rng, figures);
                fs::remove_dir_all(image.home.parent().unwrap()).unwrap();
            }
            disk.goes_on(&self.trace, *moment);
            memory.goes_on(&self.trace, *moment);
        }
        figures.add("calls traced", u64::try_from(self.trace.acts.len()).unwrap());
    }

    /// I3, at every share or approval of the trace: before the line that says so, what covers it was durable.
    pub fn look_at_every_share(&self, rng: &mut Rng, figures: &mut Figures) {
        let (mut disk, mut highest) = (self.disk.clone(), (0, 0, 0));
        for (index, moment) in self.trace.moments.iter().enumerate() {
            if self.given[index] > highest {
                highest = self.given[index];
                let to = self.images.path().join("durable");
                disk.cut(Cut::Nothing, rng, &to);
                let durable = watermark_of(&to);
                assert!(durable >= Some(highest), "gave at {highest:?}, durable was {durable:?}");
                fs::remove_dir_all(to).unwrap();
                figures.count("places given at, durable before");
            }
            disk.goes_on(&self.trace, *moment);
        }
    }

    /// How many of these cuts lose a watermark on a drive that keeps nothing when it is told to: else the
    /// model could not see a missing sync.
    pub fn lost_by_a_lying_drive(&self, images: u32, rng: &mut Rng) -> u32 {
        let (mut disk, mut lost) = (self.lying_disk.clone(), 0);
        let every = self.trace.moments.len() / usize::try_from(images).unwrap() + 1;
        for (index, moment) in self.trace.moments.iter().enumerate() {
            if index % every == 0 && self.given[index] > (0, 0, 0) {
                let to = self.images.path().join("lied");
                disk.cut(Cut::Nothing, rng, &to);
                lost += u32::from(watermark_of(&to).is_none_or(|it| it < self.given[index]));
                fs::remove_dir_all(to).unwrap();
            }
            disk.goes_on(&self.trace, *moment);
        }
        lost
    }

    /// Moments just after a change was sent to the disk.
    fn changes(&self) -> Vec<usize> {
        let home = self.cluster.home(TRACED);
        let is_change = |moment: &Moment| match moment {
            Moment::Begin(call) => match &self.trace.acts[*call] {
                Act::Write { path, .. } | Act::Truncate { path, .. } => path.starts_with(home),
                Act::Rename { .. } | Act::Remove { .. } => true,
                _ => false,
            },
            Moment::End(..) => false,
        };
        let moments = self.trace.moments.iter().enumerate();
        let changes = moments.filter(|(_, it)| is_change(it)).map(|(index, _)| index + 1);
        changes.filter(|index| *index < self.trace.moments.len()).collect()
    }

    fn image(
        &self,
        disk: &Drive,
        memory: &Drive,
        moment: usize,
        number: usize,
        rng: &mut Rng,
    ) -> Image {
        let directory = self.images.path().join(format!("{moment}-{number}"));
        let (to, to_memory) = (directory.join("home"), directory.join("memory"));
        let cut = rng.pick(&[Cut::Nothing, Cut::All, Cut::Torn, Cut::Torn]);
        disk.cut(cut, rng, &to);
        memory.keep(rng, &to_memory);
        let settings = to.join("cosigner.toml");
        let text = fs::read_to_string(&settings).unwrap();
        let old = self.cluster.memory(TRACED).display().to_string();
        fs::write(settings, text.replace(&old, &to_memory.display().to_string())).unwrap();
        Image { home: to, memory: to_memory, given: self.given[moment], moment }
    }

    /// It starts, and its disk holds what was given. A boot record that survived the cut must not contradict
    /// it: each write goes to the disk first.
    fn try_out(&self, image: &Image, rng: &mut Rng, figures: &mut Figures) {
        let found = disk::watermark(&image.home);
        let given = image.given;
        let place = (found.0, i32::try_from(found.1).unwrap(), u8::try_from(found.2).unwrap());
        let at = image.moment;
        assert!(place >= given, "power cut at {at}: gave at {given:?}, the disk says {place:?}");

        let witnessed = rng.below::<u8>(3) > 0;
        if !witnessed {
            fs::remove_dir_all(&image.memory).unwrap();
            disk::make_private(&image.memory);
        }
        let log = image.home.with_file_name("log");
        let start = self.cluster.start_command(TRACED, &image.home);
        let mut process = Process::start(start, &log);
        let said = || fs::read_to_string(&log).unwrap_or_default();
        let up = || said().contains(UP);
        wait::until(
            STARTS_WITHIN,
            || format!("a start after a power cut at {at}:\n{}", tail(&log, 20)),
            || up() || process.ended().is_some(),
        );
        let said = said();
        assert!(process.ended().is_none(), "power cut at {at}: it does not start:\n{said}");
        let is_fenced = said.contains("to answer before signing");
        assert!(is_fenced || witnessed, "power cut at {at}: proven by nothing:\n{said}");
        // A start writes its tag on the disk first, and asks if it is cut short before the boot record has it.
        let is_behind =
            said.contains("rolled back from write") || said.contains("had reached write");
        let is_beginning = at < self.up && !is_behind;
        assert!(
            !is_fenced || !witnessed || is_beginning,
            "power cut at {at}: the disk is behind its witness:\n{said}"
        );
        figures.count(if is_fenced {
            "starts that ask the others"
        } else {
            "starts that ask nobody"
        });
        process.kill();
        let after = watermark_of(&image.home);
        assert!(
            after >= Some(place),
            "power cut at {at}: {place:?} before a start, {after:?} after"
        );
    }
}

/// For each moment of a trace the highest place of which a share or approval was given before it: the log line
/// that says so is written before anything is sent.
fn given_before(trace: &Trace, logs: &Path) -> Vec<Place> {
    let mut highest = (0, 0, 0);
    let mut given = Vec::new();
    for moment in &trace.moments {
        given.push(highest);
        if let Some(text) = said_at(trace, *moment, logs) {
            for it in gave::collect(&[text]) {
                highest = highest.max(oracle::parse(&it.hrs));
            }
        }
    }
    given.push(highest);
    given
}

/// What the member begins to log at this moment.
fn said_at(trace: &Trace, moment: Moment, logs: &Path) -> Option<String> {
    let Moment::Begin(call) = moment else { return None };
    let Act::Write { path, data, .. } = &trace.acts[call] else { return None };
    let is_log = path.parent() == Some(logs) && path.extension().is_some_and(|it| it == "log");
    is_log.then(|| String::from_utf8_lossy(data).into_owned())
}

fn watermark_of(home: &Path) -> Option<Place> {
    let stored = watermark::list(&home.join("state/watermarks")).ok()?.into_iter().next()?.ok()?;
    Some(stored.record.hrs().map_or((0, 0, 0), oracle::place))
}
