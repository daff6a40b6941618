//! The relay runs beside a node, and is its only signer. It accepts all cosigners at once, so that
//! the node never has to wait for one that has failed.
//!
//! It has no key share and no signing state, and passes requests and replies on unchanged. Cosigners
//! trust it no more than a node. `dispatcher` decides whom to ask, and this module does the I/O.

mod accept;
mod config;
mod dispatcher;
mod link;
mod metrics;
mod node_record;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use cosigner_engine::VERSION;
use cosigner_monitor::serve_router;
use cosigner_net::node::{NodeActivity, RelayDescription, Response, pass_on};
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep_until;
use tracing::{info, warn};

use accept::{Connection, ConnectionEvent, Greeter};
use metrics::Metrics;
use node_record::NodeRecord;

pub use config::{Config, ConfigError, Settings};
pub use dispatcher::{Action, Answer, Dispatcher, LinkId, Outcome, Request};

/// How many replies and connection changes may wait for the dispatcher.
const MAX_QUEUED_EVENTS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("the relay accepts no cosigner yet. Repeat `cosigner relay init` with --signer")]
    NoSigner,
    #[error("cannot listen on {0} (--listen): {1}")]
    Listen(SocketAddr, io::Error),
    #[error("cannot start the relay: {0}")]
    System(#[from] io::Error),
}

/// Runs a relay until SIGTERM or SIGINT. It uses one thread, so a request wakes no other.
pub fn run(config: Config, state_directory: &Path) -> Result<(), RelayError> {
    Builder::new_current_thread().enable_all().build()?.block_on(serve(config, state_directory))
}

async fn serve(config: Config, state_directory: &Path) -> Result<(), RelayError> {
    let node_laddr = config.node_laddr();
    let Config { settings, identity } = config;
    let Settings { chain, node, listen, signer, ops_listen } = settings;
    let signer = signer.ok_or(RelayError::NoSigner)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let listener =
        TcpListener::bind(listen).await.map_err(|error| RelayError::Listen(listen, error))?;

    let metrics = Metrics::default();
    match TcpListener::bind(ops_listen).await {
        Ok(ops) => {
            tokio::spawn(serve_router(ops, metrics.router(&chain), std::future::pending()));
        }
        Err(error) => warn!(address = %ops_listen, why = %error,
            "running without health checks and metrics. Repeat `cosigner relay init` with another \
             --ops-listen"),
    }

    let identity = Arc::new(identity);
    let (activity, from_node) = mpsc::unbounded_channel();
    let (events, from_cosigners) = mpsc::channel(MAX_QUEUED_EVENTS);
    let address = format!("noise://{}@{listen}", identity.peer_id());
    info!(version = VERSION, %chain, %node, %address, "relay started");

    let description = RelayDescription { chain: chain.to_string(), node: node_laddr };
    let greeter = Arc::new(Greeter { identity: Arc::clone(&identity), signer, description });
    tokio::spawn(accept::accept(listener, greeter, events, metrics.clone()));

    let record = NodeRecord::new(state_directory, identity.peer_id(), &node);
    let doubt = watch::Sender::new(record.read());
    tokio::spawn(record.follow(doubt.subscribe()));
    let wants_node = watch::Sender::new(false);
    tokio::spawn(pass_on(chain, node, identity, wants_node.subscribe(), doubt, activity));

    let connections = BTreeMap::new();
    let relay = Relay {
        dispatcher: Dispatcher::default(),
        connections,
        response: None,
        wants_node,
        metrics,
    };
    tokio::spawn(relay.run(from_node, from_cosigners));

    // Stop without finishing an open request, because the node retries it.
    tokio::select! {
        _ = terminate.recv() => info!("SIGTERM: stopping"),
        _ = interrupt.recv() => info!("SIGINT: stopping"),
    }
    Ok(())
}

struct Relay {
    dispatcher: Dispatcher,
    connections: BTreeMap<LinkId, Connection>,
    /// Takes the response to the node's open request.
    response: Option<oneshot::Sender<Response>>,
    wants_node: watch::Sender<bool>,
    metrics: Metrics,
}

impl Relay {
    async fn run(
        mut self,
        mut from_node: mpsc::UnboundedReceiver<NodeActivity>,
        mut from_cosigners: mpsc::Receiver<ConnectionEvent>,
    ) -> Infallible {
        loop {
            let wake = self.dispatcher.next_timer(Instant::now());
            // Handle replies before the timer. After the relay itself has stalled, it would
            // otherwise treat cosigners that have already answered as late.
            tokio::select! {
                biased;
                Some(event) = from_cosigners.recv() => self.on_cosigner(event),
                Some(activity) = from_node.recv() => self.on_node(activity),
                () = sleep_until(wake.into()) => {}
            }

            let now = Instant::now();
            for action in self.dispatcher.advance(now) {
                self.carry_out(action);
            }
            let wants_node = self.dispatcher.wants_node(now);
            self.wants_node
                .send_if_modified(|old| std::mem::replace(old, wants_node) != wants_node);
            self.metrics.set_connected(self.dispatcher.has_node(), self.dispatcher.responsive(now));
        }
    }

    fn on_node(&mut self, activity: NodeActivity) {
        let now = Instant::now();
        match activity {
            NodeActivity::Waiting => self.dispatcher.enter_backlog(),
            NodeActivity::Connected => self.dispatcher.set_node(true, now),
            NodeActivity::Disconnected => self.dispatcher.set_node(false, now),
            NodeActivity::Request { message, needs_signature, names_own_chain, response } => {
                self.response = Some(response);
                self.dispatcher.on_request(Request::new(
                    &message,
                    needs_signature,
                    names_own_chain,
                    now,
                ));
            }
        }
    }

    fn on_cosigner(&mut self, event: ConnectionEvent) {
        match event {
            ConnectionEvent::Opened(id, connection) => {
                info!(cosigner = %connection.address, "cosigner connected");
                self.connections.insert(id, connection);
                self.dispatcher.add_link(id, Instant::now());
            }
            ConnectionEvent::Received(id, reply) => {
                self.dispatcher.on_reply(id, &reply, Instant::now());
            }
            ConnectionEvent::Closed(id, reason) => {
                self.dispatcher.remove_link(id);
                self.close(id, &reason);
            }
        }
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Send(id, message) => {
                self.connections.get(&id).into_iter().for_each(|to| to.send(Arc::clone(&message)));
            }
            Action::Close(id, reason) => self.close(id, reason),
            Action::Answer(answer) => {
                self.metrics.count(&answer);
                // The node's connection may have ended.
                let _ = self.response.take().map(|to| to.send(answer.response));
            }
        }
    }

    fn close(&mut self, id: LinkId, reason: &str) {
        if let Some(connection) = self.connections.remove(&id) {
            warn!(cosigner = %connection.address, why = reason, "cosigner disconnected");
        }
    }
}
