//! The thread of the signing engine: its runtime, its connections, and its end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tracing::error;

use super::chains::KeyFacts;
use super::engine_thread::EngineThread;
use super::error::NodeError;
use super::event::{Ending, Event};
use super::raft_transport::Incoming;
use crate::config::ValidatorSettings;
use crate::peer::{self, Setup};
use crate::privval::noise::Identity;
use crate::privval::{Dialect, RawMessage, SignRequest, VoteEncoding};
use crate::signing::{Input, RawVerdict, Verdict};
use crate::types::{ChainId, PublicKey};
use crate::validator::{self, Control, Sign};

pub(super) struct EngineParts {
    pub(super) thread: EngineThread,
    pub(super) events: UnboundedReceiver<Event>,
    /// The other members; `None` for a node alone.
    pub(super) network: Option<Network>,
    pub(super) dialling: Dialling,
    pub(super) stop: watch::Receiver<bool>,
}

/// What the connections to the validators need.
pub(super) struct Dialling {
    pub(super) validators: Vec<ValidatorSettings>,
    /// The chains whose old signers still sign.
    pub(super) not_yet: watch::Receiver<BTreeSet<ChainId>>,
    pub(super) noise_identity: Option<Arc<Identity>>,
    pub(super) signer: Signer,
    pub(super) control: Control,
}

pub(super) struct Network {
    pub(super) setup: Arc<Setup>,
    pub(super) listener: std::net::TcpListener,
    pub(super) incoming: Incoming,
}

/// Starts the thread. The receiver gets the reason if the engine ends by itself.
pub(super) fn spawn_signing(
    parts: EngineParts,
) -> Result<(JoinHandle<()>, oneshot::Receiver<Option<Ending>>), NodeError> {
    let (sender, ended) = oneshot::channel();
    let runtime = Builder::new_current_thread().enable_all().build().map_err(NodeError::System)?;
    let spawned = std::thread::Builder::new().name("signing".to_owned()).spawn(move || {
        let why = runtime.block_on(sign(parts));
        // The receiver is gone if the node is stopping anyway.
        let _ = sender.send(why);
    });
    Ok((spawned.map_err(NodeError::System)?, ended))
}

async fn sign(
    EngineParts { thread, events, network, dialling, stop }: EngineParts,
) -> Option<Ending> {
    let Dialling { validators, not_yet, noise_identity, signer, control } = dialling;
    let (peer_events, peer_queue) = unbounded_channel();
    let mut services = JoinSet::new();
    if let Some(network) = network
        && let Err(why) = network.open(&mut services, &peer_events, stop)
    {
        error!(%why, "cannot accept connections from other cosigners");
        return None;
    }
    for ValidatorSettings { chain, address } in validators {
        let (identity, mut not_yet) = (noise_identity.clone(), not_yet.clone());
        let serving =
            validator::run(chain.clone(), address, identity, signer.clone(), control.clone());
        tokio::spawn(async move {
            if not_yet.wait_for(|chains| !chains.contains(&chain)).await.is_ok() {
                serving.await;
            }
        });
    }
    // Run the engine as a task, not as the main future: the runtime polls its sockets each time the
    // main future is woken.
    let why = tokio::spawn(thread.run(events, peer_queue)).await;
    services.shutdown().await;
    match why {
        Ok(why) => why,
        Err(why) => {
            error!(%why, "the signing engine has panicked");
            None
        }
    }
}

impl Network {
    fn open(
        self,
        services: &mut JoinSet<()>,
        events: &UnboundedSender<peer::Event>,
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
        services.spawn(run_until_error(serving, "the server for other cosigners has stopped"));
        let dialling = peer::dial_all(setup, events.clone(), stopped(stop));
        services.spawn(run_until_error(dialling, "this cosigner no longer connects to the others"));
        Ok(())
    }
}

/// Runs a service. Logs the error if one ends it, and what that means.
pub(super) async fn run_until_error<E: Display>(
    service: impl Future<Output = Result<(), E>>,
    meaning: &'static str,
) {
    if let Err(why) = service.await {
        error!(%why, "{meaning}");
    }
}

pub(super) async fn stopped(mut stop: watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Passes the requests of the validators' connections to the signing engine.
const STOPPING: &str = "this cosigner is stopping";

/// Hands requests to the engine and waits for the verdict.
#[derive(Clone)]
pub(super) struct Signer {
    pub(super) events: UnboundedSender<Event>,
    pub(super) chains: Arc<BTreeMap<ChainId, KeyFacts>>,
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

    fn misfit(&self, chain: &ChainId, why: Option<String>) {
        // The receiver is gone if this cosigner is stopping.
        let _ = self.events.send(Event::Input(Input::Misfit { chain: chain.clone(), why }));
    }

    async fn sign(&self, chain: ChainId, request: SignRequest) -> Verdict {
        if let Some(facts) = self.chains.get(&chain)
            && let Err(verdict) =
                facts.watched.admit(request.fields.hrs().height, &self.events).await
        {
            return verdict;
        }
        let (reply, verdict) = oneshot::channel();
        // If nobody takes the event, nobody replies either.
        let _ = self.events.send(Event::Sign(chain, request, reply));
        verdict.await.unwrap_or_else(|_| Verdict::NotNow(STOPPING.to_owned()))
    }

    async fn sign_raw(&self, chain: ChainId, message: RawMessage) -> RawVerdict {
        let (reply, verdict) = oneshot::channel();
        let _ = self.events.send(Event::SignRaw(chain, message, reply));
        verdict.await.unwrap_or_else(|_| RawVerdict::NotNow(STOPPING.to_owned()))
    }
}
