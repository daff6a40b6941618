//! Gives a running cosigner a slow, stuck, failing or full disk, or kills or pauses it during a
//! write. `strace` injects these faults into the system calls of the real process.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::rng::Rng;
use support::trace::wrapped;
use support::wait;
use support::wait::TIMEOUT;

use crate::chaos::figures::Figures;
use crate::chaos::load::Load;
use crate::chaos::log_gap::LogGap;

/// The test fails if no system call has triggered the fault within this time.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(10);

/// Long enough for the other cosigners to notice that a peer is paused.
const PEER_PAUSE: Duration = Duration::from_millis(600);

/// The effect on a system call.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The process is killed when it enters the call.
    Kills,
    /// The process is paused at the call, and again at every ninth call after it.
    Stops,
    /// The call is delayed by this many milliseconds.
    Slow(u32),
    /// The call fails once with this error.
    FailsOnce(&'static str),
    /// The call and all later ones fail with this error.
    Fails(&'static str),
}

/// The system calls that a fault affects.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// Writes of a watermark.
    Watermark,
    /// Writes of `state/db`.
    Database,
    /// Syncs of `state/db`.
    DatabaseSync,
}

/// The combinations that the test injects.
pub const FAULTS: [(Target, Fault); 13] = [
    (Target::Watermark, Fault::Kills),
    (Target::Watermark, Fault::Stops),
    (Target::Watermark, Fault::Slow(30)),
    (Target::Watermark, Fault::Slow(2500)),
    (Target::Watermark, Fault::FailsOnce("EIO")),
    (Target::Watermark, Fault::Fails("ENOSPC")),
    (Target::Database, Fault::Kills),
    (Target::Database, Fault::FailsOnce("EIO")),
    (Target::Database, Fault::Fails("ENOSPC")),
    (Target::DatabaseSync, Fault::Kills),
    (Target::DatabaseSync, Fault::Stops),
    (Target::DatabaseSync, Fault::Slow(1000)),
    (Target::DatabaseSync, Fault::FailsOnce("EIO")),
];

/// Builds a command that starts a cosigner under `strace`, with the fault beginning at call number
/// `first_call`.
fn faulty_start_command(
    cluster: &Cluster,
    id: usize,
    (target, fault): (Target, Fault),
    first_call: u32,
) -> Command {
    let home = cluster.home(id);
    let inner = cluster.start_command(id, home);

    let (call, is_database) = match target {
        Target::Watermark => ("pwritev2", false),
        Target::Database => ("pwrite64", true),
        Target::DatabaseSync => ("fdatasync", true),
    };
    let effect = match fault {
        Fault::Kills => format!("signal=KILL:when={first_call}"),
        Fault::Stops => format!("signal=STOP:when={first_call}+9"),
        Fault::Slow(millis) => format!("delay_enter={}:when={first_call}+", millis * 1000),
        Fault::FailsOnce(error) => format!("error={error}:when={first_call}"),
        Fault::Fails(error) => format!("error={error}:when={first_call}+"),
    };

    let trace = format!("trace={call}");
    let inject = format!("inject={call}:{effect}");
    let file = home.join("state/db/db").display().to_string();
    let mut options = vec!["-e", &trace, "-e", &inject];
    if is_database {
        options.extend(["-P", &file]);
    }
    wrapped(&inner, &options, &cluster.directory().join("faults"))
}

/// Runs a random cosigner with the fault for at least `duration`, and checks that the cluster keeps
/// signing. Then restarts that cosigner without the fault.
pub fn inject(
    cluster: &mut Cluster,
    load: &Load,
    fault: (Target, Fault),
    duration: Duration,
    (rng, figures, log_gaps): (&mut Rng, &mut Figures, &mut Vec<LogGap>),
) {
    let id = rng.pick(&cluster.ids());
    // `strace` counts calls per thread, and any of several threads may write the database.
    let first_call = match fault.0 {
        Target::Watermark | Target::DatabaseSync => 3 + rng.below::<u32>(10),
        Target::Database => 2,
    };
    println!("member {id}: {fault:?} from call {first_call} on");

    cluster.kill(id);
    log_gaps.push(LogGap::after_kill(cluster, id));
    let log_offset = cluster.log(id).len();
    let start = faulty_start_command(cluster, id, fault, first_call);
    cluster.start_by(id, start);

    let started_at = Instant::now();
    let before = load.results().signed;
    let mut others = cluster.ids().into_iter().filter(|other| *other != id).cycle();
    let mut exit_status = None;
    let mut stops = 0;
    let mut is_triggered = false;

    while started_at.elapsed() < duration
        || (!is_triggered && started_at.elapsed() < TRIGGER_TIMEOUT)
    {
        thread::sleep(Duration::from_millis(100));
        exit_status = exit_status.or_else(|| cluster.ended(id));
        if exit_status.is_none() && is_paused(cluster.pid(id)) {
            thread::sleep(Duration::from_millis(400));
            figures.increment("stops in a call");
            stops += 1;
            cluster.resume(id);
        }

        is_triggered = match fault.1 {
            Fault::Kills => exit_status.is_some(),
            Fault::Stops => stops > 0,
            Fault::Slow(_) => trace_contains(cluster, "(DELAYED)"),
            Fault::FailsOnce(_) | Fault::Fails(_) => trace_contains(cluster, "(INJECTED)"),
        };

        if !is_triggered && started_at.elapsed() > duration {
            // The other two cosigners can sign by themselves. Pause one, so that the faulty
            // cosigner has to take part.
            let other = others.next().expect("a cluster has several members");
            cluster.pause(other);
            thread::sleep(PEER_PAUSE);
            cluster.resume(other);
        }
    }

    assert!(is_triggered, "cosigner {id} never triggered {fault:?} from call {first_call}");
    let has_signed = || load.results().signed >= before + 3;
    wait::until(TIMEOUT, || format!("signatures while cosigner {id} has {fault:?}"), has_signed);

    match (fault.1, exit_status) {
        (Fault::Kills, Some(_)) => figures.increment("kills in a call"),
        (_, Some(status)) => {
            println!("member {id} has ended: {status}");
            figures.increment("members that ended by themselves");
        }
        (_, None) => {}
    }
    figures.increment("disk faults");

    if exit_status.is_none() && matches!(fault.1, Fault::FailsOnce(_) | Fault::Fails(_)) {
        assert_failure_reported(cluster, id, fault, log_offset);
    }

    match exit_status {
        Some(_) => drop(cluster.wait_ended(id)),
        None => cluster.kill(id),
    }
    log_gaps.push(LogGap::after_kill(cluster, id));
    cluster.start(id);
    let is_recovered = || cluster.recovery_status(id).is_none();
    wait::until(TIMEOUT, || format!("cosigner {id} to finish state recovery"), is_recovered);
    cluster.wait_ready(id);
}

/// Checks that the cosigner logs an error, and that it reports `state_failed` if it cannot write
/// its watermark.
fn assert_failure_reported(
    cluster: &Cluster,
    id: usize,
    fault: (Target, Fault),
    log_offset: usize,
) {
    let find_error = || {
        let is_error = |line: &&str| line.contains("\"level\":\"ERROR\"");
        let new_lines = cluster.log(id).split_off(log_offset);
        new_lines.lines().find(is_error).map(str::to_owned)
    };
    let line = wait::some(TIMEOUT, || format!("cosigner {id} to log {fault:?}"), find_error);
    println!("member {id} says: {line}");

    let reports_state_failed = || {
        let ready = cluster.get(id, "/readyz");
        ready.is_some_and(|answer| answer.body.contains("state_failed"))
    };
    if matches!(fault.0, Target::Watermark) {
        wait::until(TIMEOUT, || format!("state_failed of member {id}"), reports_state_failed);
    }
}

fn trace_contains(cluster: &Cluster, word: &str) -> bool {
    let trace = std::fs::read_to_string(cluster.directory().join("faults"));
    trace.is_ok_and(|trace| trace.contains(word))
}

/// Whether `/proc` shows the process as stopped by a signal.
fn is_paused(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:") && line.contains("(stopped)"))
        || status.lines().any(|line| line.starts_with("State:") && line.contains("(tracing stop)"))
            && stays_in_tracing_stop(pid)
}

/// A paused process under `strace` is in a tracing stop. So is a running one, briefly, at every
/// system call, so this function samples the state several times.
fn stays_in_tracing_stop(pid: u32) -> bool {
    (0..5).all(|_| {
        thread::sleep(Duration::from_millis(10));
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains("(tracing stop)")
    })
}
