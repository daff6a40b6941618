//! The backend of a whole key goes offline, returns wrong results and recovers, while a node keeps
//! requesting votes.
//!
//! The standalone tests check that no invalid signature reaches the node, that `/readyz`, `/status`
//! and the log name the cause, and that the cosigner resumes signing by itself. The cluster tests
//! check that another cosigner takes over when the leader's key fails.

#![cfg(all(feature = "pkcs11", feature = "awskms"))]

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::{Cluster, ClusterSpec};
use support::kms::{self, SECRETS};
use support::kms_fault::{Answer, Call, MockKms};
use support::mock_node::{Kind, MockNode, NodeRequest, SignOutcome};
use support::softhsm::{PIN, SoftHsm};
use support::wait;

/// The time between requests, which matches CometBFT's retry interval.
const VOTE_INTERVAL: Duration = Duration::from_millis(100);

/// How long the node of a standalone signer waits for one vote.
const STANDALONE_VOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// How soon a fault must be detected and reported.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How soon signing must resume. The cosigner checks a failed key every half second, so it takes
/// about one second. The rest is a margin for a busy machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);

const FAULT_DURATION: Duration = Duration::from_secs(5);

/// A standalone signer and its node, which requests one height after another.
struct StandaloneRig {
    cluster: Cluster,
    mock_node: MockNode,
    height: i64,
    /// The error text of the last refused vote.
    last_refusal: Option<String>,
}

impl StandaloneRig {
    /// Starts the signer and waits until it has signed three votes.
    fn new(spec: ClusterSpec) -> Self {
        let mut mock_node = MockNode::listen();
        let mut cluster = Cluster::new(spec.validator(1, mock_node.address()));
        cluster.start_all();
        mock_node.verify_with(cluster.public_key());

        let mut rig = Self { cluster, mock_node, height: 0, last_refusal: None };
        for _ in 0..3 {
            rig.wait_until_signing();
        }
        rig
    }

    /// Requests the next vote, and returns whether it was signed. Panics on an invalid signature.
    fn vote(&mut self) -> bool {
        self.height += 1;
        let mut ask = NodeRequest::new(Kind::Precommit, self.height, [7; 32]);
        ask.extension = Some(b"extension".to_vec());

        let started_at = Instant::now();
        let outcome = self.mock_node.ask(&ask, STANDALONE_VOTE_TIMEOUT);
        thread::sleep(VOTE_INTERVAL.saturating_sub(started_at.elapsed()));

        match outcome {
            SignOutcome::Signed(_) => true,
            SignOutcome::Refused(text) => {
                self.last_refusal = Some(text);
                false
            }
            SignOutcome::Silent => false,
            SignOutcome::Invalid(error) => {
                panic!("the node received an invalid signature: {error}")
            }
        }
    }

    /// Requests votes until one is signed, and returns how long that took.
    #[track_caller]
    fn wait_until_signing(&mut self) -> Duration {
        let started_at = Instant::now();
        while !self.vote() {
            let waited = started_at.elapsed();
            assert!(waited < RECOVERY_TIMEOUT, "not signed for {waited:?}: {:?}", self.not_ready());
        }
        self.cluster.assert_running();
        started_at.elapsed()
    }

    /// Returns the line about the key from `/readyz`, if the status is 503.
    fn not_ready(&self) -> Option<String> {
        key_unavailable_line(&self.cluster, 1)
    }

    /// Requests votes for at least `time`. Checks that none is signed, and that `/readyz`,
    /// `/status` and the log report the reason `code`. Returns the line from `/readyz`.
    #[track_caller]
    fn assert_fails_for(&mut self, code: &str, time: Duration) -> String {
        let started_at = Instant::now();
        let mut asked = 0;
        let mut reported = None;
        while reported.is_none() || started_at.elapsed() < time {
            assert!(!self.vote(), "height {} is signed despite key fault {code}", self.height);
            asked += 1;

            let line = self.not_ready();
            let names_code = line.as_ref().is_some_and(|line| line.contains(&format!(" {code}: ")));
            if names_code {
                reported = line;
            } else {
                assert!(
                    started_at.elapsed() < DETECTION_TIMEOUT,
                    "/readyz does not say {code}: {line:?}"
                );
            }
        }

        let fault = &self.cluster.status(1)["chains"][0]["key_fault"];
        assert_eq!(fault["cause"], code, "{fault}");
        self.assert_logged("WARN", code);
        println!("{code}: {asked} votes not signed; {}", reported.as_deref().unwrap());
        reported.unwrap()
    }

    /// Checks that signing resumes, the cosigner reports that it is ready, and its log has no
    /// secret.
    #[track_caller]
    fn assert_recovers(&mut self) {
        let took = self.wait_until_signing();
        println!("signs again after {took:?}");

        self.cluster.wait_ready(1);
        wait::until(
            RECOVERY_TIMEOUT,
            || "no fault in /status".into(),
            || self.cluster.status(1)["chains"][0]["key_fault"].is_null(),
        );

        assert!(self.vote() && self.vote(), "signing failed again after recovery");
        self.cluster.assert_running();

        let log = self.cluster.logs().remove(0);
        for secret in SECRETS.iter().chain([&PIN]) {
            assert!(!log.contains(secret), "the log has a secret");
        }
    }

    #[track_caller]
    fn assert_logged(&self, level: &str, code: &str) {
        let log = self.cluster.logs().remove(0);
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let mut lines = lines.filter(|line| line["level"] == level);
        assert!(lines.any(|line| line["cause"] == code), "no {level} about {code}");
    }
}

/// Returns the line about the key from a cosigner's `/readyz`, if the status is 503.
fn key_unavailable_line(cluster: &Cluster, id: usize) -> Option<String> {
    let answer = cluster.get(id, "/readyz").filter(|answer| answer.status == 503)?;
    answer.body.lines().find(|line| line.starts_with("key_unavailable ")).map(str::to_owned)
}

#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn signing_recovers_after_a_token_is_removed_and_reinserted() {
    let token = SoftHsm::imported([42; 32]);
    let mut rig = StandaloneRig::new(ClusterSpec::standalone(token.backend()));

    // Without its token directory, as after a lost mount, the PKCS#11 module does not even
    // initialise.
    token.remove_token_directory();
    let line = rig.assert_fails_for("unreachable", FAULT_DURATION);
    assert!(line.contains("CKR_GENERAL_ERROR"), "{line}");
    token.bring_back();
    rig.assert_recovers();

    // Now the module initialises, but the slot is empty.
    token.empty_slot();
    let line = rig.assert_fails_for("not_found", FAULT_DURATION);
    assert!(line.contains("no token with label"), "{line}");
    let refusal = rig.last_refusal.take().expect("a refusal, after `give_up_after`");
    assert!(refusal.contains("no token with label"), "{refusal}");
    token.bring_back();
    rig.assert_recovers();
}

/// A wrong PIN at a restart is reported, and correcting the PIN file needs no further restart.
#[test]
#[ignore = "needs softhsm2 and opensc; step: tokens"]
fn wrong_pin_is_reported_and_corrected_without_a_restart() {
    let token = SoftHsm::imported([42; 32]);
    let mut rig = StandaloneRig::new(ClusterSpec::standalone(token.backend()));

    rig.cluster.kill(1);
    token.write_pin("wrong-pin");
    rig.cluster.start(1);
    let line = rig.assert_fails_for("pin", FAULT_DURATION);
    assert!(line.contains(token.pin_file().to_str().unwrap()), "{line}");
    assert!(!rig.cluster.logs()[0].contains("wrong-pin"), "the log has the PIN");

    token.write_pin(PIN);
    rig.assert_recovers();
}

/// Starts a mock KMS and a standalone signer that uses it.
fn with_kms() -> (MockKms, kms::Environment, StandaloneRig) {
    let (kms, environment) = (MockKms::start([42; 32]), kms::Environment::new());
    let rig = StandaloneRig::new(ClusterSpec::standalone(environment.mock_backend(&kms)));
    (kms, environment, rig)
}

#[test]
fn kms_outage_is_reported_and_signing_recovers() {
    let (kms, _environment, mut rig) = with_kms();
    let address = kms.address();
    drop(kms);
    rig.assert_fails_for("unreachable", FAULT_DURATION);
    let refusal = rig.last_refusal.take().expect("a refusal, after `give_up_after`");
    assert!(refusal.contains("cannot be reached"), "{refusal}");
    let _kms = MockKms::start_on([42; 32], address);
    rig.assert_recovers();
}

/// Each KMS error maps to a reason code and a hint for the operator, without leaking credentials.
#[test]
fn kms_errors_map_to_reason_codes_and_hints() {
    let (kms, _environment, mut rig) = with_kms();
    for (answer, code, hint) in [
        (Answer::Error(400, "ThrottlingException", "Rate exceeded"), "throttled", "quota"),
        (Answer::Error(400, "ExpiredTokenException", "expired {token}"), "credentials", "Sign in"),
        (Answer::Error(400, "AccessDeniedException", "no"), "credentials", "kms:Sign"),
        (Answer::Error(400, "DisabledException", "no"), "failed", "aws kms enable-key"),
        (Answer::Broken, "unreachable", "HTTP 500"),
    ] {
        kms.answer(answer);
        let line = rig.assert_fails_for(code, Duration::ZERO);
        assert!(line.contains(hint) && !line.contains(SECRETS[1]), "{line}");
        kms.answer(Answer::Right);
        rig.assert_recovers();
    }
}

#[test]
fn slow_kms_is_tolerated_and_hanging_kms_is_reported() {
    let (kms, _environment, mut rig) = with_kms();
    kms.answer(Answer::Slow(Duration::from_millis(200)));
    for _ in 0..5 {
        rig.wait_until_signing();
    }

    kms.answer(Answer::Slow(Duration::from_secs(3)));
    rig.assert_fails_for("no_answer", FAULT_DURATION);
    kms.answer(Answer::Right);
    rig.assert_recovers();
}

/// An invalid KMS response never reaches the node as a signature.
#[test]
fn invalid_kms_response_never_reaches_the_node() {
    let (kms, _environment, mut rig) = with_kms();
    for (answer, code) in [
        (Answer::OtherBytes, "bad_signature"),
        (Answer::OtherKey, "bad_signature"),
        (Answer::With(json!({ "Signature": "bm90aGluZw==" })), "bad_signature"),
        (Answer::With(json!({ "Signature": null })), "bad_signature"),
        (Answer::With(json!({ "KeyId": "arn:aws:kms:us-east-1:1:key/other" })), "failed"),
        (Answer::Garbage, "failed"),
        (Answer::Big, "failed"),
        (Answer::Closed, "unreachable"),
    ] {
        kms.answer_to(Call::Sign, answer);
        rig.assert_fails_for(code, Duration::ZERO);
        kms.answer(Answer::Right);
        rig.assert_recovers();
    }

    kms.answer(Answer::OtherKey);
    rig.assert_fails_for("wrong_key", Duration::ZERO);
    kms.answer(Answer::Right);
    rig.assert_recovers();
}

/// Three cosigners that use one key. Each has its own mock KMS and its own node.
struct KmsCluster {
    cluster: Cluster,
    mock_nodes: Vec<MockNode>,
    kms: Vec<Option<MockKms>>,
    height: i64,
    _environment: kms::Environment,
}

/// How long CometBFT retries one vote.
const CLUSTER_VOTE_TIMEOUT: Duration = Duration::from_secs(10);

impl KmsCluster {
    fn new() -> Self {
        let environment = kms::Environment::new();
        let kms: Vec<MockKms> = (0..3).map(|_| MockKms::start([42; 32])).collect();
        let mut mock_nodes: Vec<MockNode> = (0..3).map(|_| MockNode::listen()).collect();

        let mut spec = ClusterSpec::with_backend(environment.mock_backend(&kms[0]), 3);
        for id in 1..=3 {
            spec = spec.validator(id, mock_nodes[id - 1].address());
            spec = spec.endpoint(id, kms[id - 1].endpoint());
        }

        let mut cluster = Cluster::new(spec);
        cluster.start_all();
        for mock_node in &mut mock_nodes {
            mock_node.verify_with(cluster.public_key());
        }
        let kms = kms.into_iter().map(Some).collect();
        Self { cluster, mock_nodes, kms, height: 0, _environment: environment }
    }

    /// All nodes request the next vote concurrently. Returns the outcome for each node.
    fn vote(&mut self, pace: Duration) -> Vec<SignOutcome> {
        self.height += 1;
        let ask = NodeRequest::new(Kind::Prevote, self.height, [7; 32]);
        let started_at = Instant::now();
        let outcomes = thread::scope(|scope| {
            let ask = |mock_node: &mut MockNode| mock_node.ask(&ask, CLUSTER_VOTE_TIMEOUT);
            let asked =
                self.mock_nodes.iter_mut().map(|mock_node| scope.spawn(move || ask(mock_node)));
            let asked: Vec<_> = asked.collect();
            asked.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        thread::sleep(pace.saturating_sub(started_at.elapsed()));
        outcomes
    }

    /// Checks that every node gets a signature for the next vote.
    #[track_caller]
    fn assert_signs(&mut self) {
        self.assert_signs_at_pace(VOTE_INTERVAL);
    }

    #[track_caller]
    fn assert_signs_at_pace(&mut self, pace: Duration) {
        let outcomes = self.vote(pace);
        for (index, outcome) in outcomes.iter().enumerate() {
            let id = index + 1;
            let height = self.height;
            assert!(
                matches!(outcome, SignOutcome::Signed(_)),
                "{height} lost at {id}: {outcome:?}"
            );
        }
    }

    /// Stops a cosigner's KMS, so that it refuses connections. Returns its address.
    fn stop_kms(&mut self, id: usize) -> SocketAddr {
        self.kms[id - 1].take().unwrap().address()
    }

    /// Starts a healthy KMS at the previous address.
    fn restart_kms(&mut self, id: usize, address: SocketAddr) {
        drop(self.kms[id - 1].take());
        self.kms[id - 1] = Some(MockKms::start_on([42; 32], address));
    }
}

/// `break_key` makes the leader's key fail. No node may lose a vote, and another cosigner must
/// become the leader within seconds.
fn assert_leader_fails_over(
    code: &str,
    pace: Duration,
    break_key: impl FnOnce(&mut KmsCluster, usize),
) {
    let mut rig = KmsCluster::new();
    for _ in 0..10 {
        rig.assert_signs();
    }

    let leader = rig.cluster.wait_leader();
    let address = rig.kms[leader - 1].as_ref().unwrap().address();
    break_key(&mut rig, leader);

    let started_at = Instant::now();
    while [None, Some(leader)].contains(&rig.cluster.leader_seen_by(leader)) {
        rig.assert_signs_at_pace(pace);
        assert!(
            started_at.elapsed() < DETECTION_TIMEOUT,
            "member {leader} is still the leader although its key failed"
        );
    }
    println!("{code}: another leader after {:?}", started_at.elapsed());

    assert_ne!(rig.cluster.wait_leader(), leader);
    let line =
        key_unavailable_line(&rig.cluster, leader).expect("503 where the key cannot be used");
    assert!(line.contains(&format!(" {code}: ")), "{line}");

    for _ in 0..20 {
        rig.assert_signs();
    }
    for id in (1..=3).filter(|id| *id != leader) {
        assert_eq!(key_unavailable_line(&rig.cluster, id), None, "member {id} has its key");
    }

    rig.restart_kms(leader, address);
    rig.cluster.wait_ready(leader);
    rig.assert_signs();
    rig.cluster.assert_running();
}

#[test]
fn leader_fails_over_when_its_kms_is_unreachable() {
    assert_leader_fails_over("unreachable", VOTE_INTERVAL, |rig, leader| {
        rig.stop_kms(leader);
    });
}

#[test]
fn leader_fails_over_when_its_kms_hangs() {
    assert_leader_fails_over("no_answer", VOTE_INTERVAL, |rig, leader| {
        let kms = rig.kms[leader - 1].as_ref().unwrap();
        kms.answer(Answer::Slow(Duration::from_secs(3)));
    });
}

/// The votes are far enough apart for health checks to run between them. The health checks still
/// succeed, because the public key stays readable, and must not prevent the failover.
#[test]
fn leader_fails_over_when_its_kms_returns_invalid_signatures() {
    let pace = Duration::from_millis(1500);
    assert_leader_fails_over("bad_signature", pace, |rig, leader| {
        let kms = rig.kms[leader - 1].as_ref().unwrap();
        kms.answer_to(Call::Sign, Answer::OtherBytes);
    });
}

#[test]
fn cluster_reports_a_total_kms_outage_and_signs_when_one_returns() {
    let mut rig = KmsCluster::new();
    rig.assert_signs();

    let addresses = [1, 2, 3].map(|id| rig.stop_kms(id));
    let started_at = Instant::now();
    let refusals = loop {
        assert!(started_at.elapsed() < DETECTION_TIMEOUT, "no refusal since {started_at:?}");
        let mut refusals = Vec::new();
        for outcome in rig.vote(VOTE_INTERVAL) {
            match outcome {
                SignOutcome::Refused(text) => refusals.push(text),
                SignOutcome::Silent => {}
                other => panic!("answered without a key: {other:?}"),
            }
        }
        if refusals.len() == 3 {
            break refusals;
        }
    };

    println!("the validators are told {refusals:?}");
    for text in &refusals {
        assert!(text.contains("cannot be reached"), "{text}");
    }
    for id in 1..=3 {
        let line = wait::some(
            DETECTION_TIMEOUT,
            || format!("503 at {id}"),
            || key_unavailable_line(&rig.cluster, id),
        );
        assert!(line.contains(" unreachable: "), "{line}");
    }

    // One working KMS is enough, regardless of which cosigner is the leader.
    rig.restart_kms(2, addresses[1]);
    let started_at = Instant::now();
    while rig.vote(VOTE_INTERVAL).iter().any(|outcome| !matches!(outcome, SignOutcome::Signed(_))) {
        assert!(started_at.elapsed() < RECOVERY_TIMEOUT, "not signed with the key of member 2");
    }
    println!("signs again after {:?}", started_at.elapsed());

    for id in [1, 3] {
        rig.restart_kms(id, addresses[id - 1]);
        rig.cluster.wait_ready(id);
    }
    rig.assert_signs();
    rig.cluster.assert_running();
}
