//! Starts a cosigner from a loaded home directory, runs it, and shuts it down.
//!
//! The order of the steps protects against a rollback (I8). The ports are opened before the disk is
//! changed. `rollback` judges the disk before any watermark writer starts. Raft starts only when
//! the disk is known to be current.
//!
//! The signing engine has its own thread and runtime. Raft, the gRPC service and the operator's
//! endpoints run on the background runtime.

pub(crate) mod disk;
mod state;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Cluster, KeyId, MemberId, UnixMillis};
use cosigner_core::watermark::{Denial, Tag};
use cosigner_engine::VERSION;
use cosigner_engine::history::History;
use cosigner_engine::log::{error, info, warn};
use cosigner_engine::signing::{Engine, Input};
use cosigner_home::Home;
use cosigner_home::config::{NodeSettings, Settings};
use cosigner_home::directory::read_histories;
use cosigner_home::load::{Loaded, LoadedService};
use cosigner_home::store::Store;
use cosigner_monitor::RequestStats;
use cosigner_net::node::Control;
use cosigner_net::peer::RaftChannels;
use cosigner_net::transport::noise;
use getrandom::SysRng;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use self::disk::StartedDisk;
use self::state::{MemberState, StartupState, replica};
use crate::chains::{ChainParts, KeyFacts};
use crate::clock::wall;
use crate::error::DaemonError;
use crate::keepers::Keepers;
use crate::lifecycle::drain::try_to_give_up_leadership;
use crate::lifecycle::reload::{Origin, SettingsText};
use crate::lifecycle::systemd;
use crate::listen;
use crate::raft::{Raft, Timing};
use crate::runtime::compute::Compute;
use crate::runtime::deferred_work::{DeferredWork, NewestSignatureFn};
use crate::runtime::engine_thread::{EngineThread, Threads};
use crate::runtime::event::{EngineEvent, RaftCommand};
use crate::runtime::history_saver::HistorySaver;
use crate::runtime::incarnation_keeper::{IncarnationKeeper, KeeperStorage};
use crate::runtime::raft_tasks::{reconcile_voters, report_leader_changes, serve_raft_commands};
use crate::server::control_socket::{ControlHandler, ControlSocket, DrainCalls};
use crate::server::signing_thread::{DialConfig, EngineParts, Signer, spawn_signing, stopped};
use crate::service_host::RunningService;
use crate::signals::Signals;
use crate::status::backups::watch_backup;
use crate::status::explainer::{Explainer, HistoryResponder, StatusRequests};
use crate::status::observer::Observer;
use crate::status::own_report::OwnReportCache;
use crate::status::responder;
use crate::status::source::{Observed, StatusSource};
use crate::status::standings::Standings;

/// How long each step of a shutdown waits for work in progress, such as a request being signed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

const FREE_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a cosigner until SIGTERM, SIGINT or `cosigner drain`. On a reload, the process re-executes
/// itself, and this function does not return.
pub(crate) fn run(loaded: Loaded, origin: &mut Origin) -> Result<(), DaemonError> {
    let background = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("background")
        .enable_all()
        .build()
        .map_err(DaemonError::System)?;

    let drained = background.block_on(RunningCosigner::run(loaded, origin));
    // Only answers to callers that have disconnected can still be running.
    background.shutdown_timeout(Duration::from_secs(1));

    // `cosigner drain` waits until its connection closes.
    drained.map(drop)
}

/// The state that the signing and background runtimes share.
struct RunningCosigner {
    me: MemberId,
    /// `None` for a standalone signer.
    cluster: Option<watch::Receiver<Arc<Cluster>>>,
    chains: Arc<BTreeMap<ChainId, KeyFacts>>,
    control: Control,
    events: UnboundedSender<EngineEvent>,
    stop: watch::Sender<bool>,
    started: UnixMillis,
    explainer: Explainer,
    /// The ID by which nodes recognise this cosigner on `noise://`.
    peer_id: Option<String>,
    nodes: Arc<[NodeSettings]>,
}

/// The listener for health and metrics, and the host names that requests may use.
type OpsPort = (std::net::TcpListener, Option<Vec<String>>);

/// Opens the port for health and metrics, and the port of the gRPC service.
fn open_ports(
    settings: &Settings,
    service: Option<&LoadedService>,
) -> Result<(Option<OpsPort>, Option<std::net::TcpListener>), DaemonError> {
    let ops = settings.ops_listen.map(|ops| listen::open("[ops] listen", ops)).transpose()?;
    let service =
        service.map(|loaded| listen::open("[service] listen", loaded.listen)).transpose()?;
    Ok((ops.map(|listener| (listener, settings.ops_hosts.clone())), service))
}

/// Joins the signing thread if the engine has stopped. Otherwise the join could block forever.
fn join_signing_thread(signing: std::thread::JoinHandle<()>, has_stopped: bool) {
    if has_stopped && signing.join().is_err() {
        error!("the signing engine has panicked");
    }
}

/// Polls the free disk space, in bytes. A hanging disk blocks only this task.
fn watch_disk(home: &Home) -> watch::Receiver<Option<u64>> {
    let (sender, receiver) = watch::channel(home.free_bytes());
    let home = home.clone();

    tokio::spawn(async move {
        let mut ticker = tokio::time::interval(FREE_SPACE_POLL_INTERVAL);
        while !sender.is_closed() {
            ticker.tick().await;
            let home = home.clone();
            let free_bytes = tokio::task::spawn_blocking(move || home.free_bytes()).await;
            sender.send_replace(free_bytes.ok().flatten());
        }
    });

    receiver
}

impl RunningCosigner {
    /// Returns the `drain` commands that are waiting for this process to exit.
    async fn run(loaded: Loaded, origin: &mut Origin) -> Result<DrainCalls, DaemonError> {
        // Handle signals and open the ports first: a port in use must stop the start before it
        // changes anything on the disk.
        let mut signals = Signals::new().map_err(DaemonError::System)?;
        let Loaded { home, settings, membership, mut chains, noise_identity, service, lock } =
            loaded;
        let (ops, service_listener) = open_ports(&settings, service.as_ref())?;

        // Create the channels between the two runtimes.
        let (events, event_queue) = unbounded_channel();
        let (raft_commands, commands) = unbounded_channel();
        let (raft_slot, raft) = watch::channel(None::<Raft>);
        let (stop, stopping) = watch::channel(false);
        let (report, state_current) = oneshot::channel();
        let control = Control::new();

        let history = History::new(chains.keys(), wall(), &read_histories(&home));
        let (memory, requests) = HistoryResponder::new(history.clone(), Handle::current());
        let mut startup = match membership.zip(settings.node.as_ref()) {
            Some((membership, own)) => {
                StartupState::for_member(&home, own, membership, &chains, &raft, &memory)?
            }
            None => {
                let disk = StartedDisk::for_standalone(&home, &mut chains, replica(raft.clone()))?;
                StartupState { disk, member: None }
            }
        };
        let history_saver = HistorySaver::start(&history, &home);

        // Start the threads that block: watermark writers, whole keys, incarnations.
        let (me, members) = (startup.disk.options.me, startup.member_list());
        let mut parts = ChainParts::new(&home, history.clone());
        for (chain, loaded) in chains {
            parts.add(me, members.as_deref(), chain, loaded, &startup.disk.watermarks, &events)?;
        }

        let explainer = startup.explainer(memory);
        let keepers = startup.start_keepers(&home, origin, &parts, &events, &control, &raft)?;
        let (cluster, network, raft_parts, incarnations) = MemberState::split(startup.member);

        let StartedDisk { mut options, watermarks, mut boot_record, boot_record_places } =
            startup.disk;
        for (name, writer) in parts.handles {
            boot_record.add_writer(name, move |slot| writer.attach_boot_record_slot(slot));
        }
        let (incarnations, boot_record) = match incarnations {
            Some((setup, incarnation_store)) => {
                let home = home.clone();
                let storage =
                    KeeperStorage { home, setup, incarnation_store, boot_record, watermarks };
                let keeper =
                    IncarnationKeeper::start(storage, &options.start, events.clone(), report)?;
                (Some(keeper), None)
            }
            None => {
                // A standalone signer has no keeper, and its disk has no tag. Only the boot and the
                // sequence numbers are compared.
                boot_record.begin(&Tag::STANDALONE, 0)?;
                (None, Some(boot_record))
            }
        };

        // Save the location only after the boot record there has begun. If the start crashes before
        // that, the next start still finds both the previous and the new location.
        boot_record_places.save(&home);
        // A standalone signer's boot record stays locked until the process exits.
        boot_record.map(|writer| tokio::spawn(writer.keep_in_place()));

        // Build the engine and the thread that carries out its effects.
        options.chains = parts.starting;
        let engine = Engine::new(options, SysRng, Instant::now(), wall());
        let deferred_work = deferred_work(raft_commands, history, &raft, &parts.facts);
        let compute = Compute::start(events.clone()).map_err(DaemonError::System)?;
        let threads = Threads { writers: parts.writers, keys: parts.keys, compute, incarnations };
        let thread = EngineThread::new(engine, threads, deferred_work, control.clone());
        let raft_generations = thread.raft_generations();

        let chains = Arc::new(parts.facts);
        let started = wall();
        let peer_id = noise_identity
            .as_ref()
            .filter(|_| settings.uses_noise())
            .map(|identity| identity.peer_id().to_string());
        let nodes = settings.validators.as_slice().into();
        let cosigner =
            Self { me, cluster, chains, control, events, stop, started, explainer, peer_id, nodes };

        // Start signing. Everything after this runs concurrently with it, on the background
        // runtime.
        let dialling = cosigner.dial_config(settings.validators, noise_identity, &keepers);
        let parts = EngineParts { thread, events: event_queue, network, dialling, stop: stopping };
        let (signing, ended) = spawn_signing(parts)?;

        // Start Raft, the gRPC service, the health endpoints and the socket for commands.
        let raft_ended =
            cosigner.spawn_raft(raft_parts, state_current, raft_slot, commands, raft_generations);
        let service = RunningService::start(service, service_listener)?;
        let (control_socket, mut drain_calls, handler) =
            cosigner.serve_operators(&home, ops, &raft, service.as_ref(), keepers, requests)?;

        cosigner.log_started();
        origin.started();

        let outcome = signals.wait_for_exit(ended, raft_ended, &mut drain_calls, &handler).await;
        // Do not wait for a disk that hangs: a half-written record leaves the old one valid, as in
        // a crash.
        let stopped = cosigner.hand_over_and_finish(&raft, service, &outcome).await;
        join_signing_thread(signing, stopped);
        history_saver.finish().await;

        if let Ok(Some(next)) = &outcome
            && !signals.is_stop_requested(&mut drain_calls).await
        {
            let keeper = handler.keepers.keys.handoff();
            return Err(DaemonError::ReexecFailed(origin.restart_with(next, &keeper)));
        }

        // Remove the socket while the home directory is still locked, because the next process
        // creates its own socket at the same path.
        drop((control_socket, lock));
        if stopped {
            drain_calls.report_drained();
        }
        outcome.map(|_| drain_calls)
    }

    fn dial_config(
        &self,
        nodes: Vec<NodeSettings>,
        noise_identity: Option<Arc<noise::Identity>>,
        keepers: &Keepers,
    ) -> DialConfig {
        let has_peers = self.cluster.is_some();
        let signer =
            Signer { events: self.events.clone(), chains: Arc::clone(&self.chains), has_peers };
        let control = self.control.clone();
        let not_dialled = keepers.keys.not_dialled();
        DialConfig { nodes, not_dialled, noise_identity, signer, control }
    }

    /// Starts Raft as soon as the disk is known to be current (I8). With rolled-back state, Raft
    /// could vote twice in one term.
    fn spawn_raft(
        &self,
        parts: Option<(RaftChannels, Store)>,
        state_current: oneshot::Receiver<()>,
        slot: watch::Sender<Option<Raft>>,
        commands: UnboundedReceiver<RaftCommand>,
        raft_generations: watch::Receiver<BTreeMap<MemberId, u64>>,
    ) -> JoinHandle<Result<Infallible, DaemonError>> {
        let me = self.me;
        let events = self.events.clone();
        let Some((cluster, (outgoing, state))) = self.cluster.clone().zip(parts) else {
            // A standalone signer is always the leader.
            let _ = events.send(EngineEvent::Input(Input::Leader(Some(me))));
            return tokio::spawn(std::future::pending());
        };

        tokio::spawn(async move {
            tokio::spawn(serve_raft_commands(slot.subscribe(), commands));
            if state_current.await.is_ok() {
                let members = cluster.borrow().members().keys().copied().collect();
                let raft = Raft::start(me, &members, state, outgoing, Timing::default()).await?;
                tokio::spawn(report_leader_changes(raft.leadership(), events));
                slot.send_replace(Some(raft.clone()));
                tokio::spawn(reconcile_voters(raft, cluster, raft_generations));
            }
            std::future::pending().await
        })
    }

    fn log_started(&self) {
        match &self.cluster {
            Some(cluster) => {
                let members = cluster.borrow().members().len();
                info!(version = VERSION, member = %self.me, members, "started");
            }
            None => info!(version = VERSION, "started as a standalone signer"),
        }
    }

    /// Serves health, status and commands, and reports the status to systemd and to the peers.
    fn serve_operators(
        &self,
        home: &Home,
        port: Option<OpsPort>,
        raft: &watch::Receiver<Option<Raft>>,
        service: Option<&RunningService>,
        keepers: Keepers,
        requests: StatusRequests,
    ) -> Result<(Option<ControlSocket>, DrainCalls, ControlHandler), DaemonError> {
        let removed_chains = home.retain_removed_chains(|chain| self.chains.contains_key(chain));
        let observed = watch::Sender::new(Observed::default());
        let source = StatusSource {
            me: self.me,
            cluster: self.cluster.clone(),
            chains: Arc::clone(&self.chains),
            events: self.events.clone(),
            control: self.control.clone(),
            raft: raft.clone(),
            service: service.map(|running| running.view.clone()),
            started: self.started,
            explainer: self.explainer.clone(),
            disk_free: watch_disk(home),
            peer_id: self.peer_id.clone(),
            nodes: Arc::clone(&self.nodes),
            observed: observed.subscribe(),
            backup: watch_backup(home),
            removed_chains: Arc::new(removed_chains.map_err(DaemonError::System)?),
            standings: Standings::start(&self.chains),
            keepers: keepers.clone(),
        };
        let own_report = OwnReportCache::default();
        tokio::spawn(Observer::new(source.clone(), own_report.clone(), observed).run());

        let (drain, drain_calls) = DrainCalls::new();
        let handler =
            ControlHandler { status: source.clone(), keepers, drain, is_draining: Arc::default() };
        let control_socket = ControlSocket::open(home, handler.clone());

        tokio::spawn(systemd::report(source.clone()));
        tokio::spawn(responder::answer(requests, source.clone(), own_report));
        if let Some((listener, hosts)) = port {
            let listener = TcpListener::from_std(listener).map_err(DaemonError::System)?;
            tokio::spawn(cosigner_monitor::serve(
                listener,
                hosts,
                source,
                stopped(self.stop.subscribe()),
            ));
        }

        Ok((control_socket, drain_calls, handler))
    }

    /// Gives up leadership, unless this cosigner has failed, and stops. Returns `false` if the
    /// signing engine did not stop in time.
    async fn hand_over_and_finish(
        &self,
        raft: &watch::Receiver<Option<Raft>>,
        service: Option<RunningService>,
        outcome: &Result<Option<SettingsText>, DaemonError>,
    ) -> bool {
        match outcome {
            Ok(Some(_)) => systemd::reloading(),
            _ => systemd::stopping(),
        }

        if outcome.is_ok() {
            // The network may stop during the leader transfer. An engine that has ended needs no
            // notice.
            let _ = self.events.send(EngineEvent::BeginShutdown);
            try_to_give_up_leadership(raft).await;
        }

        // A reload keeps the boot record.
        let may_reboot = matches!(outcome, Ok(None));
        tokio::join!(
            self.finish(raft, may_reboot),
            RunningService::finish(service, SHUTDOWN_TIMEOUT)
        )
        .0
    }

    /// Stops in this order: the connections to the nodes, each after its current request; the
    /// signing engine with its links and writes; Raft. Returns `false` if the signing engine did
    /// not stop in time.
    async fn finish(&self, raft: &watch::Receiver<Option<Raft>>, may_reboot: bool) -> bool {
        self.control.shut_down();
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while self.control.any_connected() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        let (sender, stopped) = oneshot::channel();
        let finished = self.events.send(EngineEvent::Stop { may_reboot, stopped: sender }).is_err()
            || tokio::time::timeout(SHUTDOWN_TIMEOUT, stopped).await.is_ok();
        if !finished {
            warn!("the watermark writes did not finish in time: the disk is not responding");
        }

        self.stop.send_replace(true);
        let raft = raft.borrow().clone();
        if let Some(raft) = raft
            && tokio::time::timeout(SHUTDOWN_TIMEOUT, raft.shutdown()).await.is_err()
        {
            warn!("raft did not stop in time");
        }

        info!("stopped");
        finished
    }
}

fn deferred_work(
    commands: UnboundedSender<RaftCommand>,
    history: History,
    raft: &watch::Receiver<Option<Raft>>,
    facts: &BTreeMap<ChainId, KeyFacts>,
) -> DeferredWork {
    let keys = facts.iter().map(|(chain, facts)| (chain.clone(), facts.public_key.id()));
    let keys: BTreeMap<ChainId, KeyId> = keys.collect();
    let replica = replica(raft.clone());
    let newest: NewestSignatureFn =
        Box::new(move |chain| replica(chain, keys.get(chain)?, None)?.hrs().ok());
    DeferredWork::new(commands, RequestStats::new(facts.keys(), &Denial::REASONS), history, newest)
}
