//! The test rig: one cosigner serves several malicious nodes, and one honest node that must never
//! be affected.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cosigner::privval::{Fields, proto};
use cosigner::types::PublicKey;
use prost::Message as _;
use support::cluster::{CHAIN, Cluster, ClusterSpec};
use support::mock_node::{KINDS, MockNode, NodeRequest, SignOutcome};
use support::node::MAX_ATTEMPTS;
use support::node::{Outcome, content};
use support::relay::Relay;
use support::wait;

use super::line::{IO_TIMEOUT, Listener, NodeConnection, Socket};
use super::wire::{bare_vote, block, prevote_with, time, vote_message};

/// The limit on the median time to redial a lost connection.
const MAX_MEDIAN_REDIAL: Duration = Duration::from_millis(500);
/// The limit on the slowest redial, which allows for a machine that is busy with other tests.
const MAX_REDIAL: Duration = Duration::from_secs(2);
/// The limit on the honest node's slowest vote on a busy machine. CometBFT retries after 5 s, so a
/// vote within this limit is requested only once.
const MAX_VOTE_LATENCY: Duration = Duration::from_secs(4);
/// The limit on the growth of the cosigner's peak memory over all cases.
const MAX_GROWTH_KIB: u64 = 40 * 1024;

/// A named misbehaviour of a node.
pub struct Case {
    pub name: &'static str,
    pub run: fn(&mut MaliciousNode),
}

/// Hands out increasing heights. All nodes use the same key, so they must take turns to avoid
/// height regressions.
#[derive(Clone)]
pub struct Heights(Arc<Mutex<i64>>);

impl Heights {
    /// Reserves the next height. No other node can get a height until the guard is dropped.
    pub fn reserve(&self) -> HeightGuard<'_> {
        let mut height = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *height += 1;
        HeightGuard(height)
    }

    /// Returns a height at which nothing has been signed, without keeping it reserved.
    pub fn unsigned(&self) -> i64 {
        self.reserve().height()
    }
}

pub struct HeightGuard<'a>(MutexGuard<'a, i64>);

impl HeightGuard<'_> {
    pub fn height(&self) -> i64 {
        *self.0
    }
}

/// A node that misbehaves.
pub struct MaliciousNode {
    listener: Listener,
    connection: Option<NodeConnection>,
    pub heights: Heights,
    key: PublicKey,
    redials: Vec<Duration>,
}

impl MaliciousNode {
    /// Closes the current connection, and accepts a new one without a handshake.
    pub fn accept_socket(&mut self) -> Socket {
        self.connection = None;
        let (socket, waited) = self.listener.accept();
        self.redials.push(waited);
        socket
    }

    /// Returns the current connection. If there is none, accepts one with a correct handshake.
    pub fn connection(&mut self) -> &mut NodeConnection {
        if self.connection.is_none() {
            let connection = self.accept_socket().into_connection().unwrap();
            self.connection = Some(connection);
        }
        self.connection.as_mut().unwrap()
    }

    /// Closes the connection.
    pub fn hang_up(&mut self) {
        self.connection = None;
    }

    /// Waits until the signer closes the connection.
    #[track_caller]
    pub fn expect_closed(&mut self) {
        self.connection.take().unwrap().socket.wait_closed();
    }

    /// Returns the reply to `body`. The signer may let go first only if its settings contradict
    /// the request.
    #[track_caller]
    pub fn ask(&mut self, body: &[u8]) -> Vec<u8> {
        for _ in 0..MAX_ATTEMPTS {
            match self.connection().ask(body) {
                Ok(reply) => return reply,
                Err(error) => assert!(contradicts_default_settings(body), "{error}"),
            }
            self.hang_up();
        }
        panic!("the signers keep letting go");
    }

    /// Sends `body`, and checks that the reply has a valid signature over `fields`.
    #[track_caller]
    pub fn expect_signed(&mut self, body: &[u8], fields: &Fields, extension: Option<&[u8]>) {
        let reply = self.ask(body);
        self.check_signed(&reply, fields, extension);
    }

    #[track_caller]
    pub fn check_signed(&self, reply: &[u8], fields: &Fields, extension: Option<&[u8]>) {
        let reply = proto::Message::decode(reply).unwrap().sum;
        match content::outcome(reply).unwrap() {
            Outcome::Signed(signed) => {
                content::verify(CHAIN, &self.key, fields, extension, &signed).unwrap();
            }
            other => panic!("not signed: {other:?}"),
        }
    }

    /// Checks that a valid precommit is signed, on the current connection or on a new one.
    #[track_caller]
    fn assert_served(&mut self) {
        let heights = self.heights.clone();
        let turn = heights.reserve();
        let vote = bare_vote(2, turn.height()).message(4, &block()).message(5, &time());
        let body = vote_message(&vote.bytes(9, b"extension"));
        let fields = prevote_with(turn.height(), |vote| {
            vote.kind = cosigner::privval::VoteKind::Precommit;
        });

        let first_reply =
            self.connection.as_mut().and_then(|connection| connection.ask(&body).ok());
        let reply = first_reply.unwrap_or_else(|| {
            self.connection = None;
            self.connection().ask(&body).unwrap()
        });
        self.check_signed(&reply, &fields, Some(b"extension"));
    }
}

/// The results of the honest node.
#[derive(Default)]
struct HonestResults {
    fault: Option<String>,
    retries: u32,
    connections: u32,
    slowest: Duration,
}

/// An honest node that requests signatures continuously.
struct HonestNode {
    thread: Option<JoinHandle<HonestResults>>,
    stop: Arc<AtomicBool>,
    signed: Arc<AtomicU64>,
}

impl HonestNode {
    fn start(mut mock_node: MockNode, heights: Heights) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let signed = Arc::new(AtomicU64::new(0));
        let stopped = Arc::clone(&stop);
        let counter = Arc::clone(&signed);

        let thread = std::thread::spawn(move || {
            let mut results = HonestResults::default();
            for kind in KINDS.into_iter().cycle() {
                if stopped.load(Ordering::Relaxed) || results.fault.is_some() {
                    break;
                }

                let turn = heights.reserve();
                match mock_node.ask(&NodeRequest::new(kind, turn.height(), [7; 32]), IO_TIMEOUT) {
                    SignOutcome::Signed(_) => {
                        results.slowest = results.slowest.max(mock_node.took())
                    }
                    other => results.fault = Some(format!("{kind:?}: {other:?}")),
                }
                drop(turn);
                counter.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
            HonestResults {
                retries: mock_node.retries(),
                connections: mock_node.accepted(),
                ..results
            }
        });
        Self { thread: Some(thread), stop, signed }
    }

    fn signed(&self) -> u64 {
        self.signed.load(Ordering::Relaxed)
    }
}

/// What the malicious nodes talk to.
pub struct Target {
    pub spec: ClusterSpec,
    /// Whether each malicious node has a relay.
    pub has_relays: bool,
}

/// A cluster whose first cosigner serves all the nodes.
pub struct Rig {
    pub cluster: Cluster,
    relays: Vec<Relay>,
    honest_node: HonestNode,
    peak_kib: u64,
}

impl Rig {
    /// Starts the cluster, with a malicious node on each listener.
    pub fn new(target: Target, listeners: Vec<Listener>) -> (Self, Vec<MaliciousNode>) {
        let Target { mut spec, has_relays } = target;
        let mut honest = MockNode::listen();
        spec = spec.validator(1, honest.address());
        for listener in listeners.iter().filter(|_| !has_relays) {
            spec = spec.validator(1, listener.address());
        }
        let mut cluster = Cluster::new(spec);
        let relayed = listeners.iter().filter(|_| has_relays);
        let relays = relayed.map(|node| Relay::start_for(&cluster, &node.address())).collect();
        cluster.start_all();

        let key = cluster.public_key();
        honest.verify_with(cluster.public_key());
        let heights = Heights(Arc::new(Mutex::new(0)));
        let honest_node = HonestNode::start(honest, heights.clone());

        let bad = |listener| MaliciousNode {
            listener,
            connection: None,
            heights: heights.clone(),
            key: key.clone(),
            redials: Vec::new(),
        };
        let mut bad: Vec<MaliciousNode> = listeners.into_iter().map(bad).collect();
        bad.iter_mut().for_each(MaliciousNode::assert_served);

        let peak_kib = cluster.peak_kib(1);
        (Self { cluster, relays, honest_node, peak_kib }, bad)
    }

    /// The number of requests that the honest node has completed so far.
    pub fn votes(&self) -> u64 {
        self.honest_node.signed()
    }

    /// Counts the log lines of all cosigners, except those that report a signature.
    pub fn log_lines(&self) -> usize {
        let ignored = [r#""message":"signed""#, r#""message":"repeated""#];
        let logs = self.cluster.logs();
        let lines = logs.iter().flat_map(|log| log.lines());
        lines.filter(|line| !ignored.iter().any(|word| line.contains(word))).count()
    }

    /// Runs the cases, and checks after each that both nodes are still served.
    #[track_caller]
    pub fn run_cases(&mut self, bad: &mut MaliciousNode, cases: impl IntoIterator<Item = Case>) {
        let mut count = 0;
        for case in cases {
            println!("case: {}", case.name);
            (case.run)(bad);
            self.assert_unharmed(bad);
            count += 1;
        }
        println!("{count} cases");
    }

    /// Checks that the cosigners are running, and that both the malicious and the honest node are
    /// served.
    #[track_caller]
    pub fn assert_unharmed(&mut self, bad: &mut MaliciousNode) {
        self.cluster.assert_running();
        bad.assert_served();
        let before = self.votes();
        wait::until(IO_TIMEOUT, || "votes of the other validator".into(), || self.votes() > before);
    }

    /// Checks the limits that apply to the whole run, and stops the cluster.
    #[track_caller]
    pub fn finish(mut self, bad: Vec<MaliciousNode>) {
        self.honest_node.stop.store(true, Ordering::Relaxed);
        let results = self.honest_node.thread.take().unwrap().join().unwrap();

        // The reported peak can decrease when the kernel reclaims pages.
        let grown = self.cluster.peak_kib(1).saturating_sub(self.peak_kib);
        let mut redials: Vec<Duration> = bad.into_iter().flat_map(|bad| bad.redials).collect();
        redials.sort();
        let median = redials.get(redials.len() / 2).copied().unwrap_or_default();
        let slowest = redials.last().copied().unwrap_or_default();
        println!(
            "honest votes {}, slowest {:?}; {} dials, median {median:?}, slowest {slowest:?}; \
             {grown} KiB grown",
            self.honest_node.signed(),
            results.slowest,
            redials.len(),
        );

        assert_eq!(results.fault, None);
        assert_eq!((results.connections, results.retries), (1, 0), "connections and retries");
        assert!(results.slowest < MAX_VOTE_LATENCY, "a vote took {:?}", results.slowest);
        assert!(
            median <= MAX_MEDIAN_REDIAL && slowest <= MAX_REDIAL,
            "redialled after {slowest:?}"
        );
        assert!(grown < MAX_GROWTH_KIB, "{grown} KiB grown");

        // A cosigner lets go of a request that contradicts its settings. Nothing else may end its
        // connection to a relay.
        let let_go = self.cluster.logs().concat().matches("should use another signer").count();
        for relay in &mut self.relays {
            let log = relay.log();
            assert!(log.matches("cosigner disconnected").count() <= let_go, "{log}");
            assert!(relay.process().terminate().success());
        }

        self.cluster.assert_running();
        for id in self.cluster.ids() {
            self.cluster.terminate(id);
        }
    }
}

/// Repeats `action` for `duration`, and returns the number of calls.
pub fn repeat_for(duration: Duration, mut action: impl FnMut()) -> u64 {
    let end = Instant::now() + duration;
    let mut times = 0;
    while Instant::now() < end {
        action();
        times += 1;
    }
    times
}

fn contradicts_default_settings(body: &[u8]) -> bool {
    use cosigner::privval::{InvalidRequest, Request, RequestError, VoteEncoding, parse};
    match parse(body) {
        Ok(Request::Sign { request, .. }) => {
            VoteEncoding::from_request(&request.fields)
                .is_some_and(|it| it != VoteEncoding::Standard)
                || request.extension.is_some_and(|extension| extension.non_rp().is_some())
        }
        Ok(Request::Raw { .. })
        | Err(RequestError::Invalid { reason: InvalidRequest::NonRpExtension, .. }) => true,
        _ => false,
    }
}
