//! Traces a cluster's votes with `strace`. The votes are spaced so that the work after one reply
//! (log lines, metrics, Raft entries and fresh nonces) does not overlap the next vote.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

use super::calls::{self, Call, Counts, Threads};
use support::cluster::{Cluster, ClusterSpec};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::process::Process;
use support::trace;
use support::wait;

/// Generous, because the machine may be busy.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the cluster.
const MEMBERS: usize = 3;

/// The number of uncounted votes from which the leader learns how fast its peers are.
const WARM_UP_VOTES: usize = 20;

const VOTES: u32 = 20;

/// The minimum delay before a vote.
const MIN_VOTE_INTERVAL: Duration = Duration::from_millis(300);

/// Each delay is this much longer than the previous one. Raft's heartbeats follow its entries at a
/// fixed interval, and could otherwise fall into every vote.
const VOTE_INTERVAL_STEP: Duration = Duration::from_millis(7);

/// The calls that affect the disk, sockets and other threads. A `?` marks a call that not every
/// machine has.
const CALLS: &str = "trace=read,readv,recvfrom,recvmsg,write,writev,sendto,sendmsg,?epoll_wait,epoll_pwait,\
     ?epoll_pwait2,futex,pwritev2,fsync,fdatasync";

/// The thread for Raft, metrics and `/status`. It is not counted, because no vote waits for it.
const BACKGROUND_THREAD: &str = "background";

/// The cosigner to which the requesting node is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryPoint {
    /// The leader.
    Leader,
    /// A follower, which forwards the requests.
    Follower,
    /// A standalone signer with a key file.
    Standalone,
}

/// The system calls of a series of votes.
pub struct TracedVotes {
    /// The member ID of the leader.
    pub leader: usize,
    /// The member ID of the cosigner whose node sent the requests.
    pub holder: usize,
    votes: Vec<Vec<Call>>,
}

impl TracedVotes {
    /// Starts a cluster and traces its votes.
    pub fn record(at: EntryPoint) -> Self {
        trace::require();

        let mut shape = match at {
            EntryPoint::Leader | EntryPoint::Follower => ClusterSpec::new(2, MEMBERS),
            EntryPoint::Standalone => ClusterSpec::file(1),
        };
        let mut nodes: Vec<MockNode> = (0..shape.members).map(|_| MockNode::listen()).collect();
        for (index, node) in nodes.iter().enumerate() {
            shape = shape.validator(index + 1, node.address());
        }
        let mut cluster = Cluster::new(shape);
        cluster.start_all();

        let current_leader =
            || if at == EntryPoint::Standalone { 1 } else { cluster.wait_leader() };
        let leader = current_leader();
        let holder = match at {
            EntryPoint::Leader | EntryPoint::Standalone => leader,
            EntryPoint::Follower => leader % MEMBERS + 1,
        };
        let node = &mut nodes[holder - 1];
        node.verify_with(cluster.public_key());

        let mut heights = 1..;
        for height in heights.by_ref().take(WARM_UP_VOTES) {
            vote(node, height);
        }

        let tracer = Tracer::attach(&cluster, CALLS);
        for (number, height) in (0..VOTES).zip(heights) {
            thread::sleep(MIN_VOTE_INTERVAL + VOTE_INTERVAL_STEP * number);
            vote(node, height);
        }
        let calls = tracer.finish();

        assert_eq!(current_leader(), leader, "another member leads than when this began");
        let votes = calls::votes(calls, node.address().trim_start_matches("tcp://"));
        assert!(votes.len() >= VOTES as usize, "strace has seen only {} votes", votes.len());
        let traced = Self { leader, holder, votes };
        println!("{at:?}, member {leader} leads:\n{}", traced.table());
        traced
    }

    /// All members but the leader.
    pub fn followers(&self) -> Vec<usize> {
        (1..=MEMBERS).filter(|id| *id != self.leader).collect()
    }

    /// The typical cost of a vote for these members.
    pub fn typical(&self, members: &[usize]) -> Counts {
        Counts::typical(&self.votes, members)
    }

    /// The calls of one vote, as a table.
    pub fn table(&self) -> String {
        calls::table(&self.votes)
    }
}

fn vote(node: &mut MockNode, height: i64) {
    let outcome = node.ask(&NodeRequest::new(Kind::Prevote, height, [9; 32]), STEP_TIMEOUT);
    assert!(matches!(outcome, SignOutcome::Signed(_)), "height {height}: {outcome:?}");
}

/// An `strace` process that is attached to all cosigners.
struct Tracer {
    strace: Process,
    output: PathBuf,
    threads: Threads,
}

impl Tracer {
    /// Returns once `strace` is attached, so that it sees every later call.
    fn attach(cluster: &Cluster, calls: &str) -> Self {
        let output = cluster.directory().join("calls");
        let log = cluster.directory().join("strace.log");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-ttt", "-yy", "-s", "0", "-e", calls, "-o"]).arg(&output);
        let pids: Vec<String> =
            cluster.ids().into_iter().map(|id| cluster.pid(id).to_string()).collect();
        strace.args(pids.iter().flat_map(|pid| ["-p", pid]));
        let strace = Process::start(strace, &log);

        let may_attach = wait::some(
            STEP_TIMEOUT,
            || format!("strace to be attached, see {}", log.display()),
            || {
                let messages = fs::read_to_string(&log).unwrap();
                let is_refused = messages.contains("Operation not permitted");
                let is_attached =
                    |pid: &String| messages.contains(&format!("Process {pid} attached"));
                (is_refused || pids.iter().all(is_attached)).then_some(!is_refused)
            },
        );

        assert!(may_attach, "strace may not attach");
        Self { strace, output, threads: threads(cluster, |name| name != BACKGROUND_THREAD) }
    }

    fn finish(mut self) -> Vec<Call> {
        self.strace.terminate();
        calls::parse(&fs::read_to_string(&self.output).unwrap(), &self.threads)
    }
}

/// Returns all system calls that the cosigners' threads make while `action` runs.
pub fn calls_while(cluster: &Cluster, action: impl FnOnce()) -> Vec<Call> {
    let mut tracer = Tracer::attach(cluster, "trace=all");
    action();
    // Include the threads that were started meanwhile.
    tracer.threads = threads(cluster, |_| true);
    tracer.finish()
}

/// The threads of all cosigners whose name passes `is_counted`.
fn threads(cluster: &Cluster, is_counted: impl Fn(&str) -> bool) -> Threads {
    let mut threads = Threads::new();
    for id in cluster.ids() {
        let tasks = fs::read_dir(format!("/proc/{}/task", cluster.pid(id))).unwrap();
        for task in tasks.map(Result::unwrap) {
            // The thread may have exited meanwhile.
            let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
            if is_counted(name.trim_end()) {
                let thread_id = task.file_name().into_string().unwrap();
                threads.insert(thread_id, (id, name.trim_end().to_owned()));
            }
        }
    }
    threads
}
