//! Runs one schedule, or many on all cores.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use super::log_capture;
use super::plan::Plan;
use super::stats::Stats;
use super::trace::Trace;
use super::world::{Violation, World};

/// The number of schedules between progress lines.
const PROGRESS_INTERVAL: u64 = 10_000;

/// A run ends after this many failed schedules.
const MAX_FAILURES: usize = 8;

/// The result of one schedule.
pub struct ScheduleResult {
    pub trace: Trace,
    pub violation: Option<String>,
    pub hrs: Option<String>,
    pub stats: Stats,
}

/// Creates a directory in tmpfs, which boot records require and which makes writes cheap.
fn tmpfs_dir() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("cosigner-simulation.").tempdir_in("/dev/shm").unwrap()
}

/// Runs one schedule and records its trace.
pub fn run_traced(seed: u64) -> ScheduleResult {
    run_schedule(seed, tmpfs_dir().path(), Trace::enabled())
}

fn run_schedule(seed: u64, parent_dir: &Path, trace: Trace) -> ScheduleResult {
    log_capture::start_capture(trace.is_enabled());
    let root: PathBuf = parent_dir.join(seed.to_string());
    std::fs::create_dir(&root).unwrap();

    let mut stats = Stats::default();
    let result = catch_unwind(AssertUnwindSafe(|| {
        let plan = Plan::new(seed);
        trace.log(0, 0, || format!("{plan:?}"));
        stats.with_malicious = u64::from(plan.malicious.is_some());
        let mut world = World::new(plan, root.clone(), trace.clone());
        let result = world.run();
        world.stats.slowest_seed = seed;
        stats.add(&world.stats);
        stats.places = world.oracle.signed_positions() as u64;
        result
    }));

    std::fs::remove_dir_all(&root).unwrap();
    stats.schedules = 1;

    let violation = match result {
        Ok(Ok(())) => None,
        Ok(Err(violation)) => Some(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let property = format!("nothing panics: {}", text.unwrap_or_default());
            Some(Violation { property, hrs: None })
        }
    };

    let (violation, hrs) = violation.map(|violation| (violation.property, violation.hrs)).unzip();
    ScheduleResult { trace, violation, hrs: hrs.flatten(), stats }
}

/// Runs `runs` schedules, starting at the seed `first`, and returns the table of counters. Panics
/// with the trace of the first schedule that violates a property.
pub fn run_schedules(first: u64, runs: u64) -> String {
    let next = Arc::new(AtomicU64::new(0));
    let failed = Arc::new(Mutex::new(BTreeMap::<u64, String>::new()));
    let totals = Arc::new(Mutex::new(Stats::default()));
    let started = Instant::now();
    let cores = thread::available_parallelism().map_or(1, usize::from);

    let work = || {
        let next = Arc::clone(&next);
        let failed = Arc::clone(&failed);
        let totals = Arc::clone(&totals);
        thread::spawn(move || {
            let parent_dir = tmpfs_dir();
            let mut stats = Stats::default();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                if index > 0 && index.is_multiple_of(PROGRESS_INTERVAL) {
                    let rate = index as f64 / started.elapsed().as_secs_f64();
                    println!("{index} schedules, {rate:.1} a second");
                }
                if index >= runs || failed.lock().unwrap().len() >= MAX_FAILURES {
                    break;
                }
                let result = run_schedule(first + index, parent_dir.path(), Trace::default());
                stats.add(&result.stats);
                failed.lock().unwrap().extend(result.violation.map(|it| (first + index, it)));
            }
            totals.lock().unwrap().add(&stats);
        })
    };

    let threads: Vec<_> = (0..cores).map(|_| work()).collect();
    for thread in threads {
        thread.join().unwrap();
    }

    let mut failed = std::mem::take(&mut *failed.lock().unwrap());
    if let Some((seed, _)) = failed.pop_first() {
        let others =
            failed.iter().map(|(seed, property)| format!("seed {seed} also breaks: {property}\n"));
        panic!("{}{}", failure_report(seed), others.collect::<String>());
    }

    let elapsed = started.elapsed();
    let stats = totals.lock().unwrap().clone();
    let rate = stats.schedules as f64 / elapsed.as_secs_f64();
    let mut text = format!("{stats}\n");
    let _ = writeln!(text, "{:<44}{:>14.0}", "seconds", elapsed.as_secs_f64());
    let _ = write!(text, "{:<44}{rate:>14.1}", "schedules a second");
    text
}

/// Replays a failed schedule with tracing, and formats the report.
fn failure_report(seed: u64) -> String {
    let result = run_traced(seed);
    let hrs = result.hrs.as_deref();
    let property =
        result.violation.unwrap_or_else(|| "the failure is reproducible from its seed".to_owned());
    let place = hrs.map(|hrs| format!(" at {hrs}")).unwrap_or_default();
    format!(
        "\n{}\n\nseed {seed} breaks{place}: {property}\n\
         COSIGNER_SIM_SEED={seed} cargo test --test simulation no_schedule -- --nocapture prints the full trace\n",
        result.trace.excerpt(hrs)
    )
}
