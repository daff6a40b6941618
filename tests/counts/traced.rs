//! Votes of a cluster under `strace`, so far apart that nothing else is in their way: log lines, metrics, Raft's
//! entries and fresh nonces come after a reply.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::calls::{self, Call, Counts, Threads};
use crate::support::asker::{Ask, Asker, Ending, Kind};
use crate::support::cluster::{Cluster, Shape};
use crate::support::process::Process;
use crate::support::trace;
use crate::support::wait;

/// The machine may be busy with other work.
const PATIENCE: Duration = Duration::from_secs(60);

/// Of a cluster.
const MEMBERS: usize = 3;

/// Votes before those that count: the leader learns how fast the others are.
const WARM_UP: usize = 20;

const VOTES: u32 = 20;

/// Before a vote.
const PAUSE: Duration = Duration::from_millis(300);

/// Each pause is so much longer than the one before: Raft's heartbeats follow its entries at a steady pace, and
/// would else come into every vote.
const LONGER: Duration = Duration::from_millis(7);

/// What a thread can do to the disk, to sockets and to other threads. Not every machine has those with a `?`.
const CALLS: &str = "trace=read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg,?epoll_wait,epoll_pwait,\
     ?epoll_pwait2,futex,pwritev2,fsync,fdatasync";

/// Raft, metrics and `/status`: no vote waits for them, and they have a pace of their own.
const BESIDE: &str = "background";

/// Where the validator is that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// At the member that leads.
    Leader,
    /// At one that forwards its requests.
    Follower,
    /// At a node alone, whose key is in a file.
    Alone,
}

/// What was seen.
pub struct Seen {
    /// Who leads.
    pub leader: usize,
    /// The member whose validator has asked.
    pub holder: usize,
    votes: Vec<Vec<Call>>,
}

impl Seen {
    /// `None` if `strace` is missing or may not trace; says so.
    pub fn of(at: At) -> Option<Self> {
        if !trace::is_possible("the system calls of a vote") {
            return None;
        }
        let mut shape = match at {
            At::Leader | At::Follower => Shape::new(2, MEMBERS),
            At::Alone => Shape::file(1),
        };
        let mut askers: Vec<Asker> = (0..shape.members).map(|_| Asker::listen()).collect();
        for (index, asker) in askers.iter().enumerate() {
            shape = shape.validator(index + 1, asker.address());
        }
        let mut cluster = Cluster::new(shape);
        cluster.start_all();
        let leads = || if at == At::Alone { 1 } else { cluster.wait_leader() };
        let leader = leads();
        let holder = match at {
            At::Leader | At::Alone => leader,
            At::Follower => leader % MEMBERS + 1,
        };
        let asker = &mut askers[holder - 1];
        asker.verify_with(cluster.public_key());
        let mut heights = 1..;
        for height in heights.by_ref().take(WARM_UP) {
            vote(asker, height);
        }
        let tracer = Tracer::attach(&cluster, CALLS)?;
        for (number, height) in (0..VOTES).zip(heights) {
            thread::sleep(PAUSE + LONGER * number);
            vote(asker, height);
        }
        let calls = tracer.finish();
        assert_eq!(leads(), leader, "another member leads than when this began");
        let votes = calls::votes(calls, asker.address().trim_start_matches("tcp://"));
        assert!(votes.len() >= VOTES as usize, "strace has seen only {} votes", votes.len());
        let seen = Self { leader, holder, votes };
        println!("{at:?}, member {leader} leads:\n{}", seen.table());
        Some(seen)
    }

    /// All members but the leader.
    pub fn followers(&self) -> Vec<usize> {
        (1..=MEMBERS).filter(|id| *id != self.leader).collect()
    }

    /// What these members need for a vote.
    pub fn usual(&self, members: &[usize]) -> Counts {
        Counts::usual(&self.votes, members)
    }

    /// The calls of one vote.
    pub fn table(&self) -> String {
        calls::table(&self.votes)
    }
}

fn vote(asker: &mut Asker, height: i64) {
    let ending = asker.ask(&Ask::new(Kind::Prevote, height, [9; 32]), PATIENCE);
    assert!(matches!(ending, Ending::Signed(_)), "height {height}: {ending:?}");
}

/// `strace`, attached to all members.
struct Tracer {
    strace: Process,
    output: PathBuf,
    threads: Threads,
}

impl Tracer {
    /// Every call of these is seen when this returns.
    fn attach(cluster: &Cluster, calls: &str) -> Option<Self> {
        let (output, log) =
            (cluster.directory().join("calls"), cluster.directory().join("strace.log"));
        let mut strace = Command::new("strace");
        strace.args(["-f", "-ttt", "-yy", "-s", "0", "-e", calls, "-o"]).arg(&output);
        let pids: Vec<String> =
            cluster.ids().into_iter().map(|id| cluster.pid(id).to_string()).collect();
        strace.args(pids.iter().flat_map(|pid| ["-p", pid]));
        let strace = Process::start(strace, &log);
        let may_attach = wait::some(
            PATIENCE,
            || format!("strace to be attached, see {}", log.display()),
            || {
                let said = fs::read_to_string(&log).unwrap();
                let is_refused = said.contains("Operation not permitted");
                let is_attached = |pid: &String| said.contains(&format!("Process {pid} attached"));
                (is_refused || pids.iter().all(is_attached)).then_some(!is_refused)
            },
        );
        if !may_attach {
            println!("LEFT OUT: the system calls of a vote, because strace may not attach");
            return None;
        }
        Some(Self { strace, output, threads: threads(cluster, |name| name != BESIDE) })
    }

    fn finish(mut self) -> Vec<Call> {
        self.strace.terminate();
        calls::parse(&fs::read_to_string(&self.output).unwrap(), &self.threads)
    }
}

/// All that the threads of all members do meanwhile.
pub fn calls_while(cluster: &Cluster, happens: impl FnOnce()) -> Option<Vec<Call>> {
    let mut tracer = Tracer::attach(cluster, "trace=all")?;
    happens();
    // Some have begun since.
    tracer.threads = threads(cluster, |_| true);
    Some(tracer.finish())
}

/// The threads of all members that have such a name.
fn threads(cluster: &Cluster, counts: impl Fn(&str) -> bool) -> Threads {
    let mut threads = Threads::new();
    for id in cluster.ids() {
        let tasks = fs::read_dir(format!("/proc/{}/task", cluster.pid(id))).unwrap();
        for task in tasks.map(Result::unwrap) {
            // It may have ended since.
            let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
            if counts(name.trim_end()) {
                let number = task.file_name().into_string().unwrap();
                threads.insert(number, (id, name.trim_end().to_owned()));
            }
        }
    }
    threads
}
