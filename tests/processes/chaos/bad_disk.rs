//! Disks that are slow, stuck, failing or full under a running member, and members that are killed or put to
//! sleep in the midst of a write. `strace` does it to the system calls of the real process.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::chaos::figures::Figures;
use crate::chaos::load::Load;
use crate::support::cluster::Cluster;
use crate::support::rng::Rng;
use crate::support::trace::wrapped;
use crate::support::wait;
use crate::support::wait::TIMEOUT;

/// A fault that was not met by then was none.
const MEETS_WITHIN: Duration = Duration::from_secs(10);

/// Longer than it takes the others to notice that one of them sleeps.
const NAP: Duration = Duration::from_millis(600);

/// What is done to a call.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The process dies when it begins this call.
    Kills,
    /// It falls asleep there, again and again.
    Stops,
    /// The call takes so many milliseconds longer.
    Slow(u32),
    /// The call fails so once.
    FailsOnce(&'static str),
    /// It fails so from then on.
    Fails(&'static str),
}

/// Which calls.
#[derive(Clone, Copy, Debug)]
pub enum On {
    /// Writes of a watermark.
    Watermark,
    /// Writes of `state/db`.
    Database,
    /// Syncs of `state/db`.
    DatabaseSync,
}

/// All that is tried.
pub const FAULTS: [(On, Fault); 13] = [
    (On::Watermark, Fault::Kills),
    (On::Watermark, Fault::Stops),
    (On::Watermark, Fault::Slow(30)),
    (On::Watermark, Fault::Slow(2500)),
    (On::Watermark, Fault::FailsOnce("EIO")),
    (On::Watermark, Fault::Fails("ENOSPC")),
    (On::Database, Fault::Kills),
    (On::Database, Fault::FailsOnce("EIO")),
    (On::Database, Fault::Fails("ENOSPC")),
    (On::DatabaseSync, Fault::Kills),
    (On::DatabaseSync, Fault::Stops),
    (On::DatabaseSync, Fault::Slow(1000)),
    (On::DatabaseSync, Fault::FailsOnce("EIO")),
];

/// A start of a member whose calls meet this, from its `after`th on.
fn start(cluster: &Cluster, id: usize, (on, fault): (On, Fault), after: u32) -> Command {
    let home = cluster.home(id);
    let inner = cluster.start_command(id, home);
    let (call, database) = match on {
        On::Watermark => ("pwritev2", false),
        On::Database => ("pwrite64", true),
        On::DatabaseSync => ("fdatasync", true),
    };
    let what = match fault {
        Fault::Kills => format!("signal=KILL:when={after}"),
        Fault::Stops => format!("signal=STOP:when={after}+9"),
        Fault::Slow(millis) => format!("delay_enter={}:when={after}+", millis * 1000),
        Fault::FailsOnce(error) => format!("error={error}:when={after}"),
        Fault::Fails(error) => format!("error={error}:when={after}+"),
    };
    let (trace, inject) = (format!("trace={call}"), format!("inject={call}:{what}"));
    let file = home.join("state/db/db").display().to_string();
    let mut options = vec!["-e", &trace, "-e", &inject];
    if database {
        options.extend(["-P", &file]);
    }
    wrapped(&inner, &options, &cluster.directory().join("faults"))
}

/// One member meets one fault for so long; then it is started again on a good disk.
pub fn meet(
    cluster: &mut Cluster,
    load: &Load,
    fault: (On, Fault),
    lasting: Duration,
    (rng, figures): (&mut Rng, &mut Figures),
) {
    let id = rng.pick(&cluster.ids());
    // Calls are counted for each thread; the database is written by any of several.
    let after = match fault.0 {
        On::Watermark | On::DatabaseSync => 3 + rng.below::<u32>(10),
        On::Database => 2,
    };
    println!("member {id}: {fault:?} from call {after} on");
    cluster.kill(id);
    let log = cluster.log(id).len();
    let start = start(cluster, id, fault, after);
    cluster.start_by(id, start);
    let (began, before) = (Instant::now(), load.seen().signed);
    let mut others = cluster.ids().into_iter().filter(|other| *other != id).cycle();
    let (mut ended, mut stops) = (None, 0);
    let mut is_met = false;
    while began.elapsed() < lasting || !is_met && began.elapsed() < MEETS_WITHIN {
        thread::sleep(Duration::from_millis(100));
        ended = ended.or_else(|| cluster.ended(id));
        if ended.is_none() && is_asleep(cluster.pid(id)) {
            thread::sleep(Duration::from_millis(400));
            figures.count("stops in a call");
            stops += 1;
            cluster.cont(id);
        }
        is_met = match fault.1 {
            Fault::Kills => ended.is_some(),
            Fault::Stops => stops > 0,
            Fault::Slow(_) => has_traced(cluster, "(DELAYED)"),
            Fault::FailsOnce(_) | Fault::Fails(_) => has_traced(cluster, "(INJECTED)"),
        };
        if !is_met && began.elapsed() > lasting {
            // Two of three sign, and it need not be one of them: now it must.
            let other = others.next().expect("a cluster has several members");
            cluster.stop(other);
            thread::sleep(NAP);
            cluster.cont(other);
        }
    }
    assert!(is_met, "member {id} has made no call that meets {fault:?} from {after} on");
    let signs = || load.seen().signed >= before + 3;
    wait::until(TIMEOUT, || format!("signatures while member {id} meets {fault:?}"), signs);
    match (fault.1, ended) {
        (Fault::Kills, Some(_)) => figures.count("kills in a call"),
        (_, Some(status)) => {
            println!("member {id} has ended: {status}");
            figures.count("members that ended by themselves");
        }
        (_, None) => {}
    }
    figures.count("disk faults");
    if ended.is_none() && matches!(fault.1, Fault::FailsOnce(_) | Fault::Fails(_)) {
        says_so(cluster, id, fault, log);
    }
    match ended {
        Some(_) => drop(cluster.wait_ended(id)),
        None => cluster.kill(id),
    }
    cluster.start(id);
    let unfenced = || cluster.fenced(id).is_none();
    wait::until(TIMEOUT, || format!("member {id} to be proven"), unfenced);
    cluster.wait_ready(id);
}

/// An error in the log; and whoever cannot write its watermark any more is not ready.
fn says_so(cluster: &Cluster, id: usize, fault: (On, Fault), log: usize) {
    let says = || {
        let is_error = |line: &&str| line.contains("\"level\":\"ERROR\"");
        let said = cluster.log(id).split_off(log);
        said.lines().find(is_error).map(str::to_owned)
    };
    let line = wait::some(TIMEOUT, || format!("a word of member {id} on {fault:?}"), says);
    println!("member {id} says: {line}");
    let is_named = || {
        let ready = cluster.get(id, "/readyz");
        ready.is_some_and(|answer| answer.body.contains("state_failed"))
    };
    if matches!(fault.0, On::Watermark) {
        wait::until(TIMEOUT, || format!("state_failed of member {id}"), is_named);
    }
}

fn has_traced(cluster: &Cluster, word: &str) -> bool {
    let trace = std::fs::read_to_string(cluster.directory().join("faults"));
    trace.is_ok_and(|trace| trace.contains(word))
}

/// Stopped by a signal, as `/proc` says.
fn is_asleep(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:") && line.contains("(stopped)"))
        || status.lines().any(|line| line.starts_with("State:") && line.contains("(tracing stop)"))
            && stays_so(pid)
}

/// A traced process that was stopped is in its tracer's hands; so it is for a moment at every call, too.
fn stays_so(pid: u32) -> bool {
    (0..5).all(|_| {
        thread::sleep(Duration::from_millis(10));
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.contains("(tracing stop)")
    })
}
