//! Tests the connections to nodes against a mock of the node's side of privval, on real sockets.
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cosigner::privval::noise::Identity;
use cosigner::privval::{ExtensionSignature, Fields, SignRequest, VoteKind, proto, sign_bytes};
use cosigner::types::{Algorithm, ChainId, PublicKey, Signature};
use cosigner::watermark::Denial;
use cosigner_engine::protocol::Signed;
use cosigner_engine::signing::SignVerdict;
use cosigner_net::node::{Connection, ConnectionState, Control, Sign};
use ed25519_dalek::{Signer as _, SigningKey};
use proto::message::Sum;
use support::node::content::{block, proposal, verify, vote};
use support::node::drive::{DriveError, Plan, Summary, drive};
use support::node::{Fault, Node, Outcome, RequestResult};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const CHAIN: &str = "test-chain-1";

/// Signs every request with a whole key, unless a scripted verdict is queued.
#[derive(Clone)]
struct FakeSigner {
    key: SigningKey,
    script: Arc<Mutex<VecDeque<SignVerdict>>>,
    requests: Arc<Mutex<Vec<(ChainId, SignRequest)>>>,
    /// Gains a permit for each request that arrives.
    arrivals: Arc<Semaphore>,
    /// Each reply consumes one permit.
    gate: Arc<Semaphore>,
}

impl FakeSigner {
    fn new(seed: u8) -> Self {
        Self {
            key: SigningKey::from_bytes(&[seed; 32]),
            script: Arc::default(),
            requests: Arc::default(),
            arrivals: Arc::new(Semaphore::new(0)),
            gate: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
        }
    }

    /// Creates a signer that holds each reply until the test adds a permit to `gate`.
    fn gated(seed: u8) -> Self {
        Self { gate: Arc::new(Semaphore::new(0)), ..Self::new(seed) }
    }

    fn with_verdicts(self, verdicts: impl IntoIterator<Item = SignVerdict>) -> Self {
        self.script.lock().unwrap().extend(verdicts);
        self
    }

    fn public(&self) -> PublicKey {
        PublicKey::ed25519(self.key.verifying_key().to_bytes())
    }

    fn requests(&self) -> Vec<(ChainId, SignRequest)> {
        self.requests.lock().unwrap().clone()
    }

    /// Waits until the next request arrives.
    async fn wait_for_request(&self) {
        self.arrivals.acquire().await.unwrap().forget();
    }

    fn signature(&self, message: &[u8]) -> Signature {
        Signature::new(Algorithm::Ed25519, self.key.sign(message).to_bytes())
    }
}

impl Sign for FakeSigner {
    fn public_key(&self, chain: &str) -> Option<PublicKey> {
        (chain == CHAIN).then(|| self.public())
    }

    async fn sign(&self, chain: ChainId, request: SignRequest) -> SignVerdict {
        self.requests.lock().unwrap().push((chain.clone(), request.clone()));
        self.arrivals.add_permits(1);
        self.gate.acquire().await.unwrap().forget();

        if let Some(verdict) = self.script.lock().unwrap().pop_front() {
            return verdict;
        }

        let SignRequest { fields, extension } = request;
        let hrs = fields.hrs();
        SignVerdict::Signed(Signed {
            signature: self.signature(&sign_bytes(&chain, &fields)),
            timestamp: fields.timestamp(),
            extension_signature: extension.map(|extension| ExtensionSignature {
                replay_protected: self.signature(&extension.sign_bytes(&chain, hrs)),
                non_rp: extension.non_rp().map(|raw| self.signature(raw)),
            }),
        })
    }
}

fn start(node: &Node, signer: &FakeSigner, control: &Control) -> JoinHandle<()> {
    start_at(&node.address(), signer, control)
}

fn start_at(address: &str, signer: &FakeSigner, control: &Control) -> JoinHandle<()> {
    let chain = ChainId::new(CHAIN).unwrap();
    let address = address.parse().unwrap();
    let identity = Some(Arc::new(identity()));
    let control = control.clone();
    tokio::spawn(cosigner_net::node::run(chain, address, identity, signer.clone(), control))
}

/// The `noise://` identity that all signers in this file share, as the cosigners of a cluster do.
fn identity() -> Identity {
    Identity::from_seed(&[5; 32]).unwrap()
}

/// Returns a listen address for each transport.
fn transports(folder: &TempDir) -> [String; 3] {
    [
        "tcp://127.0.0.1:0".to_owned(),
        format!("unix://{}", folder.path().join("privval.sock").display()),
        format!("noise://{}@127.0.0.1:0", identity().peer_id()),
    ]
}

async fn node() -> Node {
    Node::listen("tcp://127.0.0.1:0", CHAIN).await.unwrap()
}

fn prevote(height: i64) -> Fields {
    vote(VoteKind::Prevote, height, 0, block(1))
}

fn plan(blocks: u64, extension_bytes: Option<usize>, signer: &FakeSigner) -> Plan {
    Plan {
        height: 1,
        blocks: Some(blocks),
        interval: Duration::ZERO,
        extension_bytes,
        public_key: Some(signer.public()),
        height_timeout: Duration::from_secs(20),
    }
}

fn assert_signed_by(signer: &FakeSigner, fields: &Fields, asked: &RequestResult) {
    let Outcome::Signed(signed) = &asked.outcome else { panic!("{asked:?}") };
    verify(CHAIN, &signer.public(), fields, None, signed).unwrap();
}

fn refusal(asked: RequestResult) -> String {
    match asked.outcome {
        Outcome::Refused { code: 0, description } => description,
        other => panic!("{other:?}"),
    }
}

/// Polls the connection table until `condition` holds. The table only serves status output, so it
/// has no change notifications.
async fn wait_for_connections(
    control: &Control,
    condition: impl Fn(&[Connection]) -> bool,
) -> Vec<Connection> {
    let reached = async {
        loop {
            let connections = control.connections();
            if condition(&connections) {
                return connections;
            }
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(Duration::from_secs(10), reached).await.expect("the connections did not get there")
}

fn all_are(state: ConnectionState) -> impl Fn(&[Connection]) -> bool {
    move |rows| !rows.is_empty() && rows.iter().all(|row| row.state == state)
}

#[tokio::test]
async fn serves_blocks_on_every_transport() {
    let folder = tempfile::tempdir().unwrap();
    for address in &transports(&folder) {
        for extension_bytes in [None, Some(0), Some(1 << 20)] {
            let mut node = Node::listen(address, CHAIN).await.unwrap();
            let signer = FakeSigner::new(1);
            let control = Control::new();
            let run = start(&node, &signer, &control);

            let mut summary = Summary::default();
            let plan = plan(2, extension_bytes, &signer);
            drive(&mut node, &plan, &mut summary, |_| {}).await.unwrap();
            node.ping().await.unwrap();

            assert_eq!((summary.blocks, summary.retries, summary.connections), (2, 0, 1));
            let asked = signer.requests();
            assert_eq!(asked.len(), 6);
            assert!(asked.iter().all(|(chain, _)| chain.as_str() == CHAIN));
            let length = asked[2].1.extension.as_ref().map(|extension| extension.bytes().len());
            assert_eq!(length, extension_bytes, "{address}");
            wait_for_connections(&control, all_are(ConnectionState::Connected)).await;
            run.abort();
        }
    }
}

#[tokio::test]
async fn replies_are_sent_in_request_order() {
    let mut node = node().await;
    let signer = FakeSigner::gated(1);
    let run = start(&node, &signer, &Control::new());

    let vote = support::node::content::request(CHAIN, &prevote(5), None);
    let message = |sum| proto::Message { sum: Some(sum) };
    let mut requests = Vec::new();
    for request in [vote, Sum::PingRequest(proto::PingRequest {})] {
        prost::Message::encode_length_delimited(&message(request), &mut requests).unwrap();
    }

    let wire = node.accept().await.unwrap();
    wire.send_raw(&requests).await.unwrap();
    signer.wait_for_request().await;
    let early = timeout(Duration::from_millis(100), wire.receive_raw()).await;
    assert!(early.is_err(), "answered before the vote was signed: {early:?}");

    signer.gate.add_permits(1);
    let mut tags = Vec::new();
    for _ in 0..2 {
        tags.push(wire.receive_raw().await.unwrap()[0] >> 3);
    }
    assert_eq!(tags, [4, 8], "first the vote, then the ping");
    run.abort();
}

#[tokio::test]
async fn a_slow_signature_delays_no_other_connection() {
    let mut slow = node().await;
    let mut fast = node().await;
    let gated = FakeSigner::gated(1);
    let free = FakeSigner::new(1);
    let control = Control::new();
    let runs = [start(&slow, &gated, &control), start(&fast, &free, &control)];

    let fields = prevote(5);
    let waiting = {
        let fields = fields.clone();
        tokio::spawn(async move { slow.ask(&fields, None).await })
    };
    gated.wait_for_request().await;

    assert_signed_by(&free, &fields, &fast.ask(&fields, None).await);
    assert!(!waiting.is_finished());
    gated.gate.add_permits(1);
    assert_signed_by(&gated, &fields, &waiting.await.unwrap());
    runs.iter().for_each(JoinHandle::abort);
}

#[tokio::test]
async fn refuses_another_chain_and_signs_nothing_for_it() {
    let mut node = node().await;
    let signer = FakeSigner::new(1);
    let run = start(&node, &signer, &Control::new());
    node.public_key().await.unwrap();

    let request = proto::PubKeyRequest { chain_id: "another-chain".to_owned() };
    let reply = node.exchange(Sum::PubKeyRequest(request)).await.unwrap();
    let Some(Sum::PubKeyResponse(reply)) = reply else { panic!("{reply:?}") };
    let reason = format!("this signer is configured for chain {CHAIN}, not \"another-chain\"");
    assert_eq!(reply.error.unwrap().description, format!("unable to provide pubkey: {reason}"));
    assert_eq!(reply.pub_key_bytes, Vec::<u8>::new());

    for (kind, fields) in [("vote", prevote(5)), ("proposal", proposal(5, 0, block(1)))] {
        let request = support::node::content::request("another-chain", &fields, None);
        assert_eq!(refusal(node.ask_for(request).await), format!("error signing {kind}: {reason}"));
    }

    assert_eq!(signer.requests(), []);
    assert_eq!(node.accepted(), 1);
    run.abort();
}

#[tokio::test]
async fn node_of_another_chain_is_left_to_its_own_signer() {
    let mut node = Node::listen("tcp://127.0.0.1:0", "another-chain").await.unwrap();
    let signer = FakeSigner::new(1);
    let run = start(&node, &signer, &Control::new());

    // An error reply would lose the vote.
    let vote = support::node::content::request("another-chain", &prevote(5), None);
    node.exchange(vote).await.unwrap_err();
    let error = node.public_key().await.unwrap_err().to_string();
    assert!(error.contains("this signer is configured for chain"), "{error}");
    node.ping().await.unwrap_err();

    assert_eq!((signer.requests(), node.accepted()), (vec![], 2));
    run.abort();
}

/// An invalid or unexpected request gets an error or an empty reply, and the connection stays open.
#[tokio::test]
async fn invalid_request_is_answered_without_closing_the_connection() {
    let mut node = node().await;
    let signer = FakeSigner::new(1);
    let run = start(&node, &signer, &Control::new());

    let Sum::SignVoteRequest(mut request) =
        support::node::content::request(CHAIN, &prevote(5), None)
    else {
        panic!()
    };
    request.vote.as_mut().unwrap().height = -1;
    let reply = node.exchange(Sum::SignVoteRequest(request)).await.unwrap();
    let Some(Sum::SignedVoteResponse(reply)) = reply else { panic!("{reply:?}") };
    assert_eq!(reply.error.unwrap().description, "error signing vote: height -1 is negative");

    let raw = Sum::SignBytesRequest(proto::SignBytesRequest::default());
    let reply = node.exchange(raw).await.unwrap();
    assert!(matches!(reply, Some(Sum::SignBytesResponse(reply)) if reply.error.is_some()));

    assert_eq!(node.exchange(Sum::PingResponse(proto::PingResponse {})).await.unwrap(), None);
    let fields = prevote(5);
    assert_signed_by(&signer, &fields, &node.ask(&fields, None).await);
    assert_eq!(node.accepted(), 1);
    run.abort();
}

#[tokio::test]
async fn garbage_closes_only_its_own_connection() {
    let mut bad = node().await;
    let mut good = node().await;
    let signer = FakeSigner::new(1);
    let control = Control::new();
    let runs = [start(&bad, &signer, &control), start(&good, &signer, &control)];
    good.public_key().await.unwrap();

    let oversized = [0x80, 0x80, 0xc0, 0x01];
    let undecodable = [3, 0xff, 0xff, 0xff];
    let endless_length = [0xff; 11];
    for (served, garbage) in (1..).zip([&oversized[..], &undecodable, &endless_length]) {
        bad.public_key().await.unwrap();
        assert_eq!(bad.accepted(), served);
        let wire = bad.wire().unwrap();
        wire.send_raw(garbage).await.unwrap();
        let closed = wire.receive_raw().await.unwrap_err();
        assert!(!matches!(closed, Fault::Timeout), "still open after {garbage:02x?}");
        bad.hang_up();
    }

    bad.public_key().await.unwrap();
    good.public_key().await.unwrap();
    assert_eq!(good.accepted(), 1);
    runs.iter().for_each(JoinHandle::abort);
}

/// A temporary failure is an empty reply, which makes the node retry on the same connection.
#[tokio::test]
async fn temporary_failure_is_an_empty_reply() {
    let mut node = node().await;
    let signer = FakeSigner::new(1)
        .with_verdicts(std::iter::repeat_n(SignVerdict::NotNow("not now".to_owned()), 3));
    let run = start(&node, &signer, &Control::new());

    let fields = prevote(5);
    let request = support::node::content::request(CHAIN, &fields, None);
    let request = proto::Message { sum: Some(request) };
    let wire = node.accept().await.unwrap();
    wire.send_raw(&prost::Message::encode_length_delimited_to_vec(&request)).await.unwrap();
    assert_eq!(wire.receive_raw().await.unwrap(), Vec::<u8>::new());

    let asked = node.ask(&fields, None).await;
    assert_eq!(asked.retries, 2);
    assert_signed_by(&signer, &fields, &asked);
    assert_eq!(node.accepted(), 1);
    run.abort();
}

/// Refusals use CometBFT's wording, and the connection stays open.
#[tokio::test]
async fn refusals_use_cometbft_wording_and_keep_the_connection_open() {
    let mut node = node().await;
    let hrs = prevote(5).hrs();
    let conflict = || SignVerdict::Denied(Denial::ConflictingData { hrs, recorded: Vec::new() });
    let signer = FakeSigner::new(1).with_verdicts([
        conflict(),
        conflict(),
        SignVerdict::GivenUp("no quorum for 3 s".to_owned()),
    ]);

    let run = start(&node, &signer, &Control::new());
    let texts = [
        refusal(node.ask(&prevote(5), None).await),
        refusal(node.ask(&proposal(5, 0, block(1)), None).await),
        refusal(node.ask(&prevote(5), None).await),
    ];
    let expected = [
        "error signing vote: conflicting data",
        "error signing proposal: conflicting data",
        "error signing vote: no quorum for 3 s",
    ];

    assert_eq!(texts, expected);
    assert_eq!(node.accepted(), 1);
    run.abort();
}

#[tokio::test]
async fn unexpected_or_missing_extension_signature_becomes_a_refusal() {
    let mut node = node().await;
    let signature = Signature::new(Algorithm::Ed25519, [7; 64]);
    let signed = |timestamp, extension_signature: Option<Signature>| {
        let signature = signature.clone();
        let extension_signature = extension_signature
            .map(|replay_protected| ExtensionSignature { replay_protected, non_rp: None });
        SignVerdict::Repeated(Signed { signature, timestamp, extension_signature })
    };

    let prevote = prevote(5);
    let precommit = vote(VoteKind::Precommit, 5, 0, block(1));
    let signer = FakeSigner::new(1).with_verdicts([
        signed(prevote.timestamp(), Some(signature.clone())),
        signed(precommit.timestamp(), None),
    ]);
    let run = start(&node, &signer, &Control::new());

    // Either reply would halt a CometBFT node permanently.
    refusal(node.ask(&prevote, None).await);
    refusal(node.ask(&precommit, Some(b"extension")).await);
    run.abort();
}

#[tokio::test]
async fn a_signer_in_the_backlog_takes_over_at_once() {
    let folder = tempfile::tempdir().unwrap();
    for address in &transports(&folder) {
        let mut node = Node::listen(address, CHAIN).await.unwrap();
        let first = FakeSigner::new(1);
        let second = FakeSigner::new(2);
        let controls = [Control::new(), Control::new()];
        let dying = start(&node, &first, &controls[0]);
        assert_eq!(node.public_key().await.unwrap(), first.public());

        let waiting = start(&node, &second, &controls[1]);
        wait_for_connections(&controls[1], all_are(ConnectionState::Waiting)).await;
        assert!(controls[0].any_connected() && !controls[1].any_connected());

        dying.abort();
        let _ = dying.await;
        let fields = prevote(5);
        let asked = node.ask(&fields, None).await;
        assert_signed_by(&second, &fields, &asked);
        assert!(asked.retries <= 2 && asked.took < Duration::from_millis(700), "{asked:?}");
        assert_eq!(node.accepted(), 2);
        waiting.abort();
    }
}

/// A signer that dies resets its TCP connection, so the node switches to the next signer after one
/// retry.
#[tokio::test]
async fn tcp_reset_makes_the_node_switch_signers_after_one_retry() {
    let mut node = node().await;
    let first = FakeSigner::gated(1);
    let second = FakeSigner::new(2);
    let controls = [Control::new(), Control::new()];
    let dying = start(&node, &first, &controls[0]);
    node.accept().await.unwrap();
    let waiting = start(&node, &second, &controls[1]);
    wait_for_connections(&controls[1], all_are(ConnectionState::Waiting)).await;

    let fields = prevote(5);
    let asked = tokio::join!(node.ask(&fields, None), async {
        first.wait_for_request().await;
        dying.abort();
    });
    assert_signed_by(&second, &fields, &asked.0);
    assert_eq!(asked.0.retries, 1, "an orderly end of stream takes CometBFT two");
    waiting.abort();
}

fn leave(control: &Control) {
    for connection in control.connections() {
        control.leave(&connection.chain, &connection.address.to_string());
    }
}

#[tokio::test]
async fn serving_cosigner_leaves_only_after_a_precommit() {
    let mut node = node().await;
    let (ours, other) = (FakeSigner::new(1), FakeSigner::new(2));
    let (control, others) = (Control::new(), Control::new());
    let run = start(&node, &ours, &control);
    node.public_key().await.unwrap();
    let successor = start(&node, &other, &others);
    wait_for_connections(&others, all_are(ConnectionState::Waiting)).await;

    leave(&control);
    for fields in [prevote(5), vote(VoteKind::Precommit, 5, 0, block(1))] {
        assert_signed_by(&ours, &fields, &node.ask(&fields, None).await);
    }
    let fields = prevote(6);
    assert_signed_by(&other, &fields, &node.ask(&fields, None).await);

    // The request to leave does not apply to the next connection.
    wait_for_connections(&control, all_are(ConnectionState::Waiting)).await;
    node.hang_up();
    assert_eq!(node.public_key().await.unwrap(), ours.public());
    node.ping().await.unwrap();

    run.abort();
    successor.abort();
}

#[tokio::test]
async fn standby_that_leaves_goes_to_the_back_of_the_backlog() {
    let mut node = node().await;
    let (first, second) = (FakeSigner::new(1), FakeSigner::new(2));
    let (control, others) = (Control::new(), Control::new());
    let run = start(&node, &first, &control);
    let before = wait_for_connections(&control, all_are(ConnectionState::Waiting)).await;
    let successor = start(&node, &second, &others);
    wait_for_connections(&others, all_are(ConnectionState::Waiting)).await;

    leave(&control);
    let has_redialled = |rows: &[Connection]| {
        rows[0].state == ConnectionState::Waiting && rows[0].since != before[0].since
    };
    wait_for_connections(&control, has_redialled).await;
    let fields = prevote(5);
    assert_signed_by(&second, &fields, &node.ask(&fields, None).await);

    run.abort();
    successor.abort();
}

#[tokio::test]
async fn redials_a_restarted_node_within_half_a_second() {
    let folder = tempfile::tempdir().unwrap();
    for address in &transports(&folder) {
        let mut node = Node::listen(address, CHAIN).await.unwrap();
        let signer = FakeSigner::new(1);
        let control = Control::new();
        let run = start(&node, &signer, &control);
        node.public_key().await.unwrap();

        let again = match address.rsplit_once('@') {
            Some((signer, _)) => format!("{signer}@{}", node.address().rsplit_once('@').unwrap().1),
            None => node.address(),
        };
        for _ in 0..3 {
            drop(node);
            wait_for_connections(&control, all_are(ConnectionState::Dialling)).await;
            node = Node::listen(&again, CHAIN).await.unwrap();
            let began = Instant::now();
            node.accept().await.unwrap();
            assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
            node.public_key().await.unwrap();
        }
        run.abort();
    }
}

#[tokio::test]
async fn shutdown_waits_for_the_signature_in_progress() {
    let (mut node, mut idle) = (node().await, node().await);
    let signer = FakeSigner::gated(1);
    let control = Control::new();
    let run = start(&node, &signer, &control);
    let idle_run = start(&idle, &signer, &control);
    idle.public_key().await.unwrap();

    let fields = prevote(5);
    let (asked, ()) = tokio::join!(node.ask(&fields, None), async {
        signer.wait_for_request().await;
        control.shut_down();
        idle_run.await.unwrap();
        signer.gate.add_permits(1);
    });

    assert_signed_by(&signer, &fields, &asked);
    assert_eq!(asked.retries, 0);
    run.await.unwrap();
    assert_eq!(control.connections(), []);

    // A connection task that starts after the shutdown exits immediately.
    start(&node, &signer, &control).await.unwrap();
}

#[tokio::test]
async fn shutdown_ends_dialling_and_waiting_connections() {
    let mut node = node().await;
    let control = Control::new();
    let dialling = start_at("tcp://127.0.0.1:1", &FakeSigner::new(1), &control);
    let taken = start(&node, &FakeSigner::new(1), &Control::new());
    node.public_key().await.unwrap();
    let waiting = start(&node, &FakeSigner::new(1), &control);

    wait_for_connections(&control, |rows| {
        rows.iter().map(|row| row.state).eq([ConnectionState::Dialling, ConnectionState::Waiting])
    })
    .await;

    control.shut_down();
    dialling.await.unwrap();
    waiting.await.unwrap();
    taken.abort();
}

/// The mock node is the oracle of the other tests, so it must be able to fail.
#[tokio::test]
async fn mock_node_rejects_an_invalid_signature_or_a_wrong_key() {
    let wrong = Signature::new(Algorithm::Ed25519, [7; 64]);
    let mut verdicts = Vec::new();
    for step in 0..4 {
        let mut node = node().await;
        let signer = FakeSigner::gated(1);
        let run = start(&node, &signer, &Control::new());
        let plan = plan(1, Some(3), &signer);
        let mut summary = Summary::default();

        let (stopped, ()) = tokio::join!(drive(&mut node, &plan, &mut summary, |_| {}), async {
            for number in 0..=step.min(2) {
                signer.wait_for_request().await;
                let (chain, SignRequest { fields, extension }) = signer.requests()[number].clone();
                let correct = signer.signature(&sign_bytes(&chain, &fields));
                let signature = if number == step { wrong.clone() } else { correct };
                let timestamp = fields.timestamp();
                let hrs = fields.hrs();
                let extension_signature = extension.map(|extension| {
                    let correct = signer.signature(&extension.sign_bytes(&chain, hrs));
                    let replay_protected = if step == 3 { wrong.clone() } else { correct };
                    ExtensionSignature { replay_protected, non_rp: None }
                });
                let signed = Signed { signature, timestamp, extension_signature };
                signer.script.lock().unwrap().push_back(SignVerdict::Signed(signed));
                signer.gate.add_permits(1);
            }
        });
        verdicts.push(stopped.unwrap_err().to_string());
        run.abort();
    }

    let expected = [
        "invalid signature for the proposal at 1/0",
        "invalid signature for the prevote at 1/0",
        "invalid signature for the precommit at 1/0",
        "invalid signature for the vote extension at 1/0",
    ];
    assert_eq!(verdicts, expected);

    let mut node = node().await;
    let run = start(&node, &FakeSigner::new(2), &Control::new());
    let plan = plan(1, None, &FakeSigner::new(1));
    let stopped = drive(&mut node, &plan, &mut Summary::default(), |_| {}).await;
    assert!(matches!(stopped, Err(DriveError::Key { .. })), "{stopped:?}");
    run.abort();
}

/// `leave` also closes a connection that has finished its handshake but has carried no request yet.
#[tokio::test]
async fn leave_closes_an_accepted_connection_before_its_first_request() {
    let address = format!("noise://{}@127.0.0.1:0", identity().peer_id());
    let mut node = Node::listen(&address, CHAIN).await.unwrap();
    let signer = FakeSigner::new(1);
    let control = Control::new();
    let run = start(&node, &signer, &control);

    let wire = node.accept().await.unwrap();
    assert!(!control.any_connected(), "it may still close, because it wants another signer");

    leave(&control);
    assert!(!matches!(wire.receive_raw().await, Ok(_) | Err(Fault::Timeout)));

    node.hang_up();
    assert_eq!(node.public_key().await.unwrap(), signer.public());
    run.abort();
}

/// If the node stalls in the middle of its handshake message, the signer resets the connection
/// after five seconds without revealing its identity.
#[tokio::test]
async fn stalled_noise_handshake_is_reset_after_five_seconds() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    let address = format!("noise://{}@{at}", Identity::from_seed(&[6; 32]).unwrap().peer_id());
    let control = Control::new();
    let run = start_at(&address, &FakeSigner::new(1), &control);

    let (mut stalled, _) = listener.accept().await.unwrap();
    wait_for_connections(&control, all_are(ConnectionState::Waiting)).await;
    let started_at = Instant::now();
    stalled.write_all(&[0, 200, 1, 2, 3]).await.unwrap();

    let mut sent = Vec::new();
    let ended = timeout(Duration::from_secs(10), stalled.read_to_end(&mut sent)).await.unwrap();
    assert!(ended.is_err(), "it is reset, not ended in order");
    assert!((4..8).contains(&started_at.elapsed().as_secs()), "{:?}", started_at.elapsed());
    assert_eq!(sent.len(), 34, "an ephemeral key, and nothing of who we are");
    run.abort();
}
