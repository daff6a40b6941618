//! Tests of the peer transport on real loopback sockets, and their shared helpers.
//!
//! Each side starts a link with a hello, which names its protocol version and member list.

mod black_hole;
mod faults;
mod incarnations;
mod links;
mod pins;
mod raft;
mod releases;
mod renewal;

use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{Cluster, Incarnation, Member, MemberId};
use cosigner_engine::protocol::*;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::dial::{self, Dialer};
use super::wire::{self, Envelope, PeerClient};
use super::*;

/// Far longer than any operation here takes, so only a failing test waits this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn id(number: usize) -> MemberId {
    MemberId::new(number as u64).unwrap()
}

/// The identities and listeners of the cosigners that a test can start.
struct TestNetwork {
    identities: Vec<Identity>,
    listeners: Vec<Option<TcpListener>>,
    addresses: Vec<String>,
}

impl TestNetwork {
    async fn new(members: usize) -> Self {
        let mut network = Self { identities: vec![], listeners: vec![], addresses: vec![] };
        for _ in 0..members {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            network.identities.push(Identity::generate().unwrap());
            network.addresses.push(listener.local_addr().unwrap().to_string());
            network.listeners.push(Some(listener));
        }
        network
    }

    /// A cluster of the first `members` cosigners.
    fn cluster(&self, serial: u64, members: usize) -> Cluster {
        let members = (1..=members).map(|number| Member {
            id: id(number),
            address: self.addresses[number - 1].clone(),
            certificate: self.identities[number - 1].pin(),
        });
        Cluster::new(serial, members.collect(), vec![]).unwrap()
    }

    /// The setup of cosigner `me` with this member list.
    fn setup(&self, me: usize, cluster: Cluster) -> Setup {
        let hello = Hello {
            protocol: PROTOCOL,
            software: "0.4.0".into(),
            serial: cluster.serial(),
            member_ids: cluster.members().keys().copied().collect(),
            members_hash: cluster.members_hash(),
            incarnation: Incarnation { number: me as u64, id: [me as u8; 16] },
        };

        let identity = Identity::from_bytes(&self.identities[me - 1].to_bytes()).unwrap();
        let certificates = watch::Sender::new(Certificates::from_cluster(&cluster));
        let cluster = watch::Sender::new(Arc::new(cluster));
        Setup {
            me: id(me),
            identity,
            rotated: None,
            certificates,
            cluster,
            hello,
            unsupported: UnsupportedPeers::default(),
        }
    }

    fn default_setup(&self, me: usize) -> Setup {
        self.setup(me, self.cluster(1, self.identities.len()))
    }

    /// Starts a cosigner with the default setup.
    fn start(&mut self, me: usize) -> TestCosigner {
        let setup = self.default_setup(me);
        self.start_with(setup)
    }

    fn start_with(&mut self, setup: Setup) -> TestCosigner {
        let listener = self.listeners[usize::from(setup.me.get()) - 1].take().unwrap();
        TestCosigner::start(listener, setup)
    }
}

/// Changes the addresses at which a cosigner dials its peers.
fn set_addresses(setup: &Setup, addresses: &[(usize, &str)]) {
    let addresses = addresses.iter().map(|&(peer, address)| (id(peer), address.to_owned()));
    let addresses = addresses.collect();
    setup.cluster.send_modify(|list| *list = Arc::new(list.moved(&addresses).unwrap()));
}

/// A dialer for `peer`, at the address in this setup's member list.
fn dialer(setup: &Setup, peer: usize) -> Dialer {
    Dialer::new(setup, &setup.listed(id(peer)).unwrap()).unwrap()
}

/// A running cosigner, reduced to its peer transport.
struct TestCosigner {
    channels: RaftChannels,
    events: mpsc::UnboundedReceiver<LinkEvent>,
    stop: oneshot::Sender<()>,
    served: JoinHandle<()>,
    /// Faults that were reported between other events.
    faults: Vec<(MemberId, Misbehaviour)>,
}

impl TestCosigner {
    fn start(listener: TcpListener, setup: Setup) -> Self {
        let (sink, events) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let setup = Arc::new(setup);
        let channels = RaftChannels::new(setup.clone()).unwrap();
        let served = tokio::spawn(async move {
            let served =
                serve(listener, setup.clone(), sink.clone(), raft::Echo, std::future::pending());
            tokio::select! {
                served = served => served.unwrap(),
                dialled = dial_all(setup, sink, std::future::pending()) => dialled.unwrap(),
                _ = stopped => {}
            }
        });

        Self { channels, events, stop, served, faults: vec![] }
    }

    async fn stop(self) {
        let _ = self.stop.send(());
        self.served.await.unwrap();
    }

    async fn next(&mut self) -> LinkEvent {
        loop {
            let event = timeout(TEST_TIMEOUT, self.events.recv()).await.expect("event timed out");
            match event.unwrap() {
                LinkEvent::Fault { peer, kind } => self.faults.push((peer, kind)),
                event => return event,
            }
        }
    }

    /// Expects the next event to be a new link.
    async fn up(&mut self) -> (Link, Hello) {
        match self.next().await {
            LinkEvent::Up { link, hello } => (link, hello),
            other => panic!("expected Up, got {other:?}"),
        }
    }

    async fn message(&mut self) -> (MemberId, LinkId, Message, Permit) {
        match self.next().await {
            LinkEvent::Message { peer, link, message, permit } => (peer, link, *message, permit),
            other => panic!("expected Message, got {other:?}"),
        }
    }

    /// Expects the next event to be a closed link. The string is the reason.
    async fn down(&mut self) -> (MemberId, LinkId, String) {
        match self.next().await {
            LinkEvent::Down { peer, link, reason } => (peer, link, reason),
            other => panic!("expected Down, got {other:?}"),
        }
    }
}

/// One end of a stream, driven by hand.
struct MockPeer {
    send: mpsc::Sender<Envelope>,
    inbound: Streaming<Envelope>,
    _client: PeerClient<Channel>,
}

impl MockPeer {
    /// Connects to `peer` with this setup, and sends the `first` envelopes.
    async fn connect(setup: &Setup, peer: usize, first: Vec<Envelope>) -> Result<Self, Status> {
        let dialer = dialer(setup, peer);
        let stream = dialer.connect().await.unwrap();
        let client = dial::client(stream).await.unwrap();
        let mut client = client.max_encoding_message_size(usize::MAX);

        let (send, queue) = mpsc::channel(4096);
        for envelope in first {
            send.try_send(envelope).unwrap();
        }
        let inbound = client.exchange(ReceiverStream::new(queue)).await?.into_inner();
        Ok(Self { send, inbound, _client: client })
    }

    /// Connects to `peer`, and exchanges valid hellos.
    async fn greet(setup: &Setup, peer: usize) -> Self {
        let first = vec![wire::encode_hello(&setup.hello)];
        let mut mock_peer = Self::connect(setup, peer, first).await.unwrap();
        wire::decode_hello(mock_peer.inbound.message().await.unwrap().unwrap()).unwrap();
        mock_peer
    }

    async fn send(&self, message: Message) {
        self.send.send(wire::encode(message).unwrap().0).await.unwrap();
    }

    /// Discards messages until the peer ends the stream, and returns its status.
    async fn end(&mut self) -> Status {
        loop {
            let next = timeout(TEST_TIMEOUT, self.inbound.message()).await.expect("timed out");
            match next {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the stream ended without a status"),
                Err(status) => return status,
            }
        }
    }
}
