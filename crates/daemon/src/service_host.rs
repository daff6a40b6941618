//! The gRPC service's socket and threads.
//!
//! The service runs on the background runtime, and each of its keys has its own thread, so that no
//! vote ever waits for it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cosigner_engine::call::CallError;
use cosigner_engine::log::{error, info, warn};
use cosigner_home::config::Callers;
use cosigner_home::load::{LoadedService, LoadedServiceKey};
use cosigner_monitor::{KeyFaultStatus, ServiceCounts, ServiceKeyStatus, ServiceStatus};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::error::DaemonError;
use crate::runtime::key_threads::spawn_watched;
use crate::runtime::tasks::run_and_log_error;
use crate::service::{self, Directory, KeyStatus, ServerSetup, Worker};

/// How long a stopping cosigner waits for a backend call in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct RunningService {
    pub(crate) view: ServiceView,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    /// The threads of the keys. Each receiver is disconnected when its thread ends.
    threads: Vec<(String, mpsc::Receiver<()>)>,
}

/// A read-only view of the service, for `/status` and for checking new chain keys.
#[derive(Clone)]
pub(crate) struct ServiceView {
    listen: SocketAddr,
    tls: bool,
    directory: Arc<Directory>,
}

impl RunningService {
    /// Starts each key's thread and the server, if there is a service.
    pub(crate) fn start(
        loaded: Option<LoadedService>,
        tcp_listener: Option<std::net::TcpListener>,
    ) -> Result<Option<Self>, DaemonError> {
        let (Some(loaded), Some(tcp_listener)) = (loaded, tcp_listener) else { return Ok(None) };
        let LoadedService { listen, identity, keys } = loaded;

        let mut directory = Directory::default();
        let mut threads = Vec::new();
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
            threads.push((id, ended.map_err(DaemonError::System)?));
        }

        let directory = Arc::new(directory);
        let tls = identity.is_some();
        let view = ServiceView { listen, tls, directory: Arc::clone(&directory) };

        let listener = TcpListener::from_std(tcp_listener).map_err(DaemonError::System)?;
        let (stop, stopping) = oneshot::channel::<()>();
        let serving = service::serve(ServerSetup { listener, identity, directory }, async {
            // A dropped sender also means stop.
            let _ = stopping.await;
        });
        let server = tokio::spawn(run_and_log_error(serving, "the gRPC service has ended"));

        info!(%listen, tls, keys = threads.len(), "the gRPC service has started");
        Ok(Some(Self { view, stop, server, threads }))
    }

    /// Accepts no new calls, answers those in progress, then closes the keys.
    pub(crate) async fn finish(running: Option<Self>, limit: Duration) {
        let Some(Self { view, stop, server, threads }) = running else { return };

        // The server may already have stopped.
        let _ = stop.send(());
        let abort = server.abort_handle();
        if tokio::time::timeout(limit, server).await.is_err() {
            warn!("calls of the gRPC service did not end in time; stopping without them");
            abort.abort();
        }

        view.directory.close();
        // Wait on another thread, because this runtime has other tasks to run during the shutdown.
        let ended = tokio::task::spawn_blocking(move || wait_for_threads(threads));
        if ended.await.is_err() {
            error!("could not wait for the service keys to close");
        }
    }
}

fn wait_for_threads(threads: Vec<(String, mpsc::Receiver<()>)>) {
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    for (key, ended) in threads {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if ended.recv_timeout(remaining) == Err(RecvTimeoutError::Timeout) {
            warn!(key, "the service key's backend did not answer in time; stopping without it");
        }
    }
}

impl ServiceView {
    /// Checks that a new chain key is not also a service key, with which gRPC clients can sign any
    /// bytes (I6). The next start would refuse it, but that is too late.
    pub(crate) fn check_not_service_key(&self, public_key: &[u8]) -> Result<(), CallError> {
        self.directory.statuses().iter().try_for_each(|KeyStatus { facts, public_key: offered, .. }| match offered {
            Some(offered) if offered.as_bytes() != public_key => Ok(()),
            Some(_) => Err(CallError::Rejected(format!(
                "this key is service key {:?}, which gRPC clients can sign with. Use a different \
                 key for the chain", facts.id))),
            None => Err(CallError::Rejected(format!(
                "cannot check that this key differs from service key {:?}, which is unavailable. \
                 Fix the service key first", facts.id))),
        })
    }

    pub(crate) fn status(&self) -> ServiceStatus {
        let keys = self.directory.statuses().into_iter().map(key_status).collect();
        ServiceStatus { listen: self.listen.to_string(), tls: self.tls, keys }
    }
}

fn key_status(key: KeyStatus) -> ServiceKeyStatus {
    let KeyStatus { facts, public_key, signed, failed, problem: fault } = key;
    ServiceKeyStatus {
        id: facts.id,
        backend: facts.backend.to_owned(),
        scheme: facts.algorithm.name().to_owned(),
        public_key: public_key.map(|key| STANDARD.encode(key.as_bytes())),
        counts: ServiceCounts { signed, failed },
        key_fault: fault
            .map(|fault| KeyFaultStatus { cause: fault.cause.to_owned(), text: fault.text }),
    }
}
