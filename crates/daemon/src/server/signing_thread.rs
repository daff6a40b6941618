//! The signing engine's thread, with its runtime and its connections to the peers and the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use cosigner_core::privval::{Dialect, RawMessage, SignRequest, VoteEncoding};
use cosigner_core::types::{ChainId, MemberId, PublicKey};
use cosigner_engine::log::error;
use cosigner_engine::signing::{Input, NodeEvent, RawVerdict, RouteReport, SignVerdict};
use cosigner_home::config::NodeSettings;
use cosigner_net::node::{self, Address, Control, Origin, Sign};
use cosigner_net::peer::{self, Setup};
use cosigner_net::transport::noise::Identity;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::chains::KeyFacts;
use crate::error::DaemonError;
use crate::runtime::engine_thread::EngineThread;
use crate::runtime::event::{EngineEvent, Requester, StopReason};
use crate::runtime::peer_calls::query;
use crate::runtime::tasks::run_and_log_error;
use crate::server::raft_transport::IncomingCalls;

pub(crate) struct EngineParts {
    pub(crate) thread: EngineThread,
    pub(crate) events: UnboundedReceiver<EngineEvent>,
    /// `None` for a standalone signer.
    pub(crate) network: Option<Network>,
    pub(crate) dialling: DialConfig,
    pub(crate) stop: watch::Receiver<bool>,
}

/// What the connections to the nodes need.
pub(crate) struct DialConfig {
    pub(crate) nodes: Vec<NodeSettings>,
    /// The chains whose old signers are still signing. Their nodes are not dialled yet.
    pub(crate) not_dialled: watch::Receiver<BTreeSet<ChainId>>,
    pub(crate) noise_identity: Option<Arc<Identity>>,
    pub(crate) signer: Signer,
    pub(crate) control: Control,
}

/// What the connections to the peers need.
pub(crate) struct Network {
    pub(crate) setup: Arc<Setup>,
    pub(crate) listener: std::net::TcpListener,
    pub(crate) incoming: IncomingCalls,
}

/// Starts the thread. The receiver gets the reason if the engine stops by itself.
pub(crate) fn spawn_signing(
    parts: EngineParts,
) -> Result<(JoinHandle<()>, oneshot::Receiver<Option<StopReason>>), DaemonError> {
    let (sender, ended) = oneshot::channel();
    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(DaemonError::System)?;

    let spawned = std::thread::Builder::new().name("signing".to_owned()).spawn(move || {
        let stop_reason = runtime.block_on(run_engine(parts));
        // The receiver is gone if the cosigner is already stopping.
        let _ = sender.send(stop_reason);
    });
    Ok((spawned.map_err(DaemonError::System)?, ended))
}

async fn run_engine(
    EngineParts { thread, events, network, dialling, stop }: EngineParts,
) -> Option<StopReason> {
    let DialConfig { nodes, not_dialled, noise_identity, signer, control } = dialling;

    let (peer_events, peer_queue) = unbounded_channel();
    let mut services = JoinSet::new();
    if let Some(network) = network
        && let Err(error) = network.open(&mut services, &peer_events, stop)
    {
        error!(why = %error, "cannot accept connections from other cosigners");
        return None;
    }

    for NodeSettings { chain, address } in nodes {
        let identity = noise_identity.clone();
        let mut not_dialled = not_dialled.clone();
        let serving = node::run(chain.clone(), address, identity, signer.clone(), control.clone());
        tokio::spawn(async move {
            if not_dialled.wait_for(|chains| !chains.contains(&chain)).await.is_ok() {
                serving.await;
            }
        });
    }

    // Run the engine as a task, not as the main future: the runtime polls its sockets each time the
    // main future is woken.
    let result = tokio::spawn(thread.run(events, peer_queue)).await;
    services.shutdown().await;

    match result {
        Ok(stop_reason) => stop_reason,
        Err(error) => {
            error!(why = %error, "the signing engine has panicked");
            None
        }
    }
}

impl Network {
    fn open(
        self,
        services: &mut JoinSet<()>,
        events: &UnboundedSender<peer::LinkEvent>,
        stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let Self { setup, listener, incoming } = self;
        let listener = TcpListener::from_std(listener)?;

        let serving = peer::serve(
            listener,
            Arc::clone(&setup),
            events.clone(),
            incoming,
            stopped(stop.clone()),
        );
        services.spawn(run_and_log_error(serving, "the server for other cosigners has stopped"));

        let dialling = peer::dial_all(setup, events.clone(), stopped(stop));
        services
            .spawn(run_and_log_error(dialling, "this cosigner no longer connects to the others"));
        Ok(())
    }
}

pub(crate) async fn stopped(mut stop: watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// The reason for a request that the engine can no longer answer.
const STOPPING: &str = "this cosigner is stopping";

/// Passes the nodes' requests to the signing engine, and waits for its verdicts.
#[derive(Clone)]
pub(crate) struct Signer {
    pub(crate) events: UnboundedSender<EngineEvent>,
    pub(crate) chains: Arc<BTreeMap<ChainId, KeyFacts>>,
    pub(crate) has_peers: bool,
}

impl Sign for Signer {
    fn public_key(&self, chain: &str) -> Option<PublicKey> {
        Some(self.chains.get(&ChainId::new(chain).ok()?)?.public_key.clone())
    }

    fn dialect(&self, chain: &ChainId) -> Dialect {
        self.chains.get(chain).map(|facts| facts.dialect).unwrap_or_default()
    }

    fn vote_encoding(&self, chain: &ChainId) -> VoteEncoding {
        self.chains.get(chain).map(|facts| facts.vote_encoding).unwrap_or_default()
    }

    fn report_mismatch(&self, chain: &ChainId, reason: Option<String>) {
        // The receiver is gone if this cosigner is stopping.
        let _ = self
            .events
            .send(EngineEvent::Input(Input::SettingsMismatch { chain: chain.clone(), reason }));
    }

    fn report_connection(&self, chain: &ChainId, address: &Address, event: NodeEvent) {
        let input = Input::Node { chain: chain.clone(), address: address.to_string(), event };
        // The receiver is gone if this cosigner is stopping.
        let _ = self.events.send(EngineEvent::Input(input));
    }

    fn report_late(&self, member: MemberId) {
        // The receiver is gone if this cosigner is stopping.
        let _ = self.events.send(EngineEvent::Input(Input::LateAtRelay(member)));
    }

    async fn route_report(&self, chain: &ChainId) -> Option<RouteReport> {
        query(&self.events, |reply| EngineEvent::RouteReport(chain.clone(), reply)).await.ok()?
    }

    fn has_peers(&self) -> bool {
        self.has_peers
    }

    async fn sign(&self, chain: ChainId, request: SignRequest) -> SignVerdict {
        self.sign_from(chain, request, Origin::default()).await
    }

    async fn sign_from(&self, chain: ChainId, request: SignRequest, origin: Origin) -> SignVerdict {
        if let Some(facts) = self.chains.get(&chain)
            && let Err(verdict) = facts.watched.admit(request.fields.hrs().height).await
        {
            return verdict;
        }

        let (reply, verdict) = oneshot::channel();
        // If the engine has stopped, `reply` is dropped, which is handled below.
        let _ = self.events.send(EngineEvent::Sign(chain, request, Requester { reply, origin }));
        verdict.await.unwrap_or_else(|_| SignVerdict::NotNow(STOPPING.to_owned()))
    }

    async fn sign_raw(&self, chain: ChainId, message: RawMessage) -> RawVerdict {
        let (reply, verdict) = oneshot::channel();
        let _ = self.events.send(EngineEvent::SignRaw(chain, message, reply));
        verdict.await.unwrap_or_else(|_| RawVerdict::NotNow(STOPPING.to_owned()))
    }
}
