//! The gRPC service's socket and threads.
//!
//! The service runs on the background runtime, and each of its keys on a thread of its own, so that
//! no validator ever waits for it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::error::NodeError;
use super::key_threads::spawn_watched;
use super::signing_thread::run_until_error;
use crate::home::{LoadedService, LoadedServiceKey};
use crate::ops::{KeyFaultStatus, ServiceCounts, ServiceKeyStatus, ServiceStatus};
use crate::service::{self, Callers, Directory, KeyStatus, Serving, Worker};

/// How long a node that stops waits for a backend's call in progress.
const FINISHING: Duration = Duration::from_millis(500);

pub(super) struct RunningService {
    pub(super) shown: Service,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    /// The threads of the keys. Each receiver is disconnected when its thread ends.
    threads: Vec<(String, mpsc::Receiver<()>)>,
}

/// What `/status` shows of the service.
#[derive(Clone)]
pub(super) struct Service {
    listen: SocketAddr,
    tls: bool,
    directory: Arc<Directory>,
}

impl RunningService {
    /// Starts each key's thread and the server, if there is a service.
    pub(super) fn start(
        loaded: Option<LoadedService>,
        tcp_listener: Option<std::net::TcpListener>,
    ) -> Result<Option<Self>, NodeError> {
        let (Some(loaded), Some(tcp_listener)) = (loaded, tcp_listener) else { return Ok(None) };
        let LoadedService { listen, identity, keys } = loaded;
        let (mut directory, mut threads) = (Directory::default(), Vec::new());
        for LoadedServiceKey { facts, opened, fault: _ } in keys {
            if identity.is_some() && facts.callers == Callers::Any {
                let key = facts.id.as_str();
                warn!(
                    key,
                    "callers = \"any\": any client that can reach the port can sign with this \
                     service key"
                );
            }
            let id = facts.id.clone();
            let worker = Worker::new(facts, opened, &mut directory);
            let ended = spawn_watched(format!("service-{id}"), || worker.run());
            threads.push((id, ended.map_err(NodeError::System)?));
        }
        let directory = Arc::new(directory);
        let tls = identity.is_some();
        let shown = Service { listen, tls, directory: Arc::clone(&directory) };
        let listener = TcpListener::from_std(tcp_listener).map_err(NodeError::System)?;
        let (stop, stopping) = oneshot::channel::<()>();
        let serving = service::serve(Serving { listener, identity, directory }, async {
            // A dropped sender also means stop.
            let _ = stopping.await;
        });
        let server = tokio::spawn(run_until_error(serving, "the gRPC service has ended"));
        info!(%listen, tls, keys = threads.len(), "the gRPC service has started");
        Ok(Some(Self { shown, stop, server, threads }))
    }

    /// Accepts no new calls, answers those in progress, then closes the keys.
    pub(super) async fn finish(running: Option<Self>, limit: Duration) {
        let Some(Self { shown, stop, server, threads }) = running else { return };
        // The server may have ended by itself.
        let _ = stop.send(());
        let abort = server.abort_handle();
        if tokio::time::timeout(limit, server).await.is_err() {
            warn!("calls of the gRPC service did not end in time; stopping without them");
            abort.abort();
        }
        shown.directory.close();
        // Wait on another thread: this one still delivers the validators' last answers.
        let ended = tokio::task::spawn_blocking(move || wait_for(threads));
        if ended.await.is_err() {
            error!("could not wait for the service keys to close");
        }
    }
}

fn wait_for(threads: Vec<(String, mpsc::Receiver<()>)>) {
    let deadline = Instant::now() + FINISHING;
    for (key, ended) in threads {
        let left = deadline.saturating_duration_since(Instant::now());
        if ended.recv_timeout(left) == Err(RecvTimeoutError::Timeout) {
            warn!(key, "the service key's backend did not answer in time; stopping without it");
        }
    }
}

impl Service {
    /// A key that callers can have any bytes signed with must not become that of a chain, also before the next start refuses it.
    pub(super) fn check_unoffered(&self, public_key: &[u8]) -> Result<(), String> {
        self.directory.statuses().iter().try_for_each(|KeyStatus { facts, public_key: offered, .. }| match offered {
            Some(offered) if offered.as_bytes() != public_key => Ok(()),
            Some(_) => Err(format!(
                "this key is service key {:?}, which gRPC clients can sign with. Use a different \
                 key for the chain", facts.id)),
            None => Err(format!(
                "cannot check that this key differs from service key {:?}, which is unavailable. \
                 Fix the service key first", facts.id)),
        })
    }

    pub(super) fn status(&self) -> ServiceStatus {
        let keys = self.directory.statuses().into_iter().map(key_status).collect();
        ServiceStatus { listen: self.listen.to_string(), tls: self.tls, keys }
    }
}

fn key_status(key: KeyStatus) -> ServiceKeyStatus {
    let KeyStatus { facts, public_key, signed, failed, trouble } = key;
    ServiceKeyStatus {
        id: facts.id,
        backend: facts.backend.to_owned(),
        scheme: facts.algorithm.name().to_owned(),
        public_key: public_key.map(|key| STANDARD.encode(key.as_bytes())),
        counts: ServiceCounts { signed, failed },
        key_fault: trouble
            .map(|trouble| KeyFaultStatus { cause: trouble.cause.to_owned(), text: trouble.text }),
    }
}
