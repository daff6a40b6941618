//! From an opened home to a running node, and back.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use getrandom::SysRng;
use rand_core::TryRng as _;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::background::{readmit_voters, serve_raft_commands, tell_leader};
use super::backups::watch_backup;
use super::begin_keeper::BeginKeeper;
use super::certificate_keeper::CertificateKeeper;
use super::chain_actions::ChainActions;
use super::chain_check::ChainChecker;
use super::chains::{ChainParts, KeyFacts};
use super::change_keeper::{ChangeKeeper, Parts};
use super::clock::wall;
use super::compute::Compute;
use super::control_socket::{ControlHandler, ControlSocket, DrainCalls, Keepers};
use super::deferred_work::{DeferredWork, Newest};
use super::drain::try_to_give_up_leadership;
use super::engine_thread::{EngineThread, Threads};
use super::error::NodeError;
use super::event::{Event, RaftCommand};
use super::explainer::{Explainer, Memory, Questions};
use super::incarnation_keeper::{Keeper, Keeping, sign_incarnation};
use super::kept_history::KeptHistory;
use super::key_shares::RunningHome;
use super::member_keeper::MemberKeeper;
use super::observer::Observer;
use super::raft_transport::Incoming;
use super::reload::{Members, Origin, Reloader, SettingsText};
use super::service::RunningService;
use super::share_answers::{Answerer, ShareCalls};
use super::share_calls::OtherMembers;
use super::share_maker::{HomeVault, ShareMaker, others_of};
use super::signals::Signals;
use super::signing_thread::{Dialling, EngineParts, Network, Signer, spawn_signing, stopped};
use super::status_source::{Observed, StatusSource};
use super::unserved_key::unserved_key;
use super::{listen, present, systemd};
use crate::config::{NodeSettings, Settings, ValidatorSettings};
use crate::frost::HedgeSecret;
use crate::history::History;
use crate::home::{
    Home, IncarnationStore, Loaded, LoadedChain, LoadedService, Membership, StoredShares,
    read_histories,
};
use crate::ops::{self, RequestStats, VERSION};
use crate::peer::{RaftChannels, Setup};
use crate::privval::noise;
use crate::protocol::{Hello, Identity, PROTOCOL};
use crate::raft::{Raft, RaftError, Timing, raft_generation_of};
use crate::rollback::{
    BootRecordPlaces, BootRecordWriter, KeepError, MemberStart, OpenDisk, Watermarks,
    next_incarnation, start_standalone,
};
use crate::signing::{Engine, EngineOptions, Input, KEEP_OPEN, Replica, Start, UnservedKey};
use crate::store::Store;
use crate::types::{ChainId, Cluster, Incarnation, KeyId, MemberId, UnixMillis};
use crate::validator::Control;
use crate::watermark::{Denial, Tag};

/// How long a node that stops waits for requests that are being signed.
const FINISHING: Duration = Duration::from_secs(3);

/// How often a running node looks how much room its disk has.
const LOOK_AT_DISK: Duration = Duration::from_secs(5);

/// Runs a node until SIGTERM, SIGINT or `cosigner drain`. After a reload this does not return: the process starts anew.
pub fn run(loaded: Loaded, origin: &mut Origin) -> Result<(), NodeError> {
    let background = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("background")
        .enable_all()
        .build()
        .map_err(NodeError::System)?;
    let drained = background.block_on(Node::run(loaded, origin));
    // Only answers whose callers have left can still run there.
    background.shutdown_timeout(Duration::from_secs(1));
    // `cosigner drain` waits until its connection closes.
    drained.map(drop)
}

/// What both runtimes share.
struct Node {
    me: MemberId,
    /// `None` for a node alone.
    cluster: Option<watch::Receiver<Arc<Cluster>>>,
    chains: Arc<BTreeMap<ChainId, KeyFacts>>,
    control: Control,
    events: UnboundedSender<Event>,
    stop: watch::Sender<bool>,
    started: UnixMillis,
    explainer: Explainer,
    /// What `noise://` validators know this signer by.
    peer_id: Option<String>,
}

/// What others are told of the keys whose chains this node does not serve.
fn unserved_keys(me: MemberId, cluster: &Cluster, shares: &StoredShares) -> Vec<UnservedKey> {
    let all = shares.unserved.iter();
    all.filter_map(|(chain, shares)| unserved_key(me, cluster, chain, shares)).collect()
}

/// The port of health and metrics, and the names by which it may be asked.
type OpsPort = (std::net::TcpListener, Option<Vec<String>>);

/// Opens the ports of health and metrics, and of the gRPC service.
fn open_ports(
    settings: &Settings,
    service: Option<&LoadedService>,
) -> Result<(Option<OpsPort>, Option<std::net::TcpListener>), NodeError> {
    let ops = settings.ops_listen.map(|ops| listen::open("[ops] listen", ops)).transpose()?;
    let service = service.map(|it| listen::open("[service] listen", it.listen)).transpose()?;
    Ok((ops.map(|listener| (listener, settings.ops_hosts.clone())), service))
}

/// Waits for the signing engine, if it has stopped.
fn end(signing: std::thread::JoinHandle<()>, has_stopped: bool) {
    if has_stopped && signing.join().is_err() {
        error!("the signing engine has panicked");
    }
}

/// Looks now and then how much room is left. A disk that hangs holds up only this.
fn watch_disk(home: &Home) -> watch::Receiver<Option<u64>> {
    let (free, known) = watch::channel(home.free_bytes());
    let home = home.clone();
    tokio::spawn(async move {
        let mut due = tokio::time::interval(LOOK_AT_DISK);
        while !free.is_closed() {
            due.tick().await;
            let home = home.clone();
            let left = tokio::task::spawn_blocking(move || home.free_bytes()).await;
            free.send_replace(left.ok().flatten());
        }
    });
    known
}

impl Node {
    /// Returns the commands that wait for the end of this process.
    async fn run(loaded: Loaded, origin: &mut Origin) -> Result<DrainCalls, NodeError> {
        // Handle signals and open the ports first: a port in use must stop the start before it
        // changes anything on the disk.
        let mut signals = Signals::new().map_err(NodeError::System)?;
        let Loaded { home, settings, membership, chains, noise_identity, service, lock } = loaded;
        let (ops, service_listener) = open_ports(&settings, service.as_ref())?;
        // The channels between the two runtimes.
        let (events, event_queue) = unbounded_channel();
        let (raft_commands, commands) = unbounded_channel();
        let (raft_slot, raft) = watch::channel(None::<Raft>);
        let (stop, stopping) = watch::channel(false);
        let (report, state_current) = oneshot::channel();
        let control = Control::new();

        let history = History::new(chains.keys(), wall(), &read_histories(&home));
        let (memory, questions) = Memory::new(history.clone(), Handle::current());
        let mut place = match membership.zip(settings.node.as_ref()) {
            Some((membership, node)) => {
                Place::in_cluster(&home, node, membership, &chains, &raft, &memory)?
            }
            None => Place::alone(start_standalone(&home, &chains)?, &raft)?,
        };
        let kept_history = KeptHistory::keep(&history, &home);
        // Start the threads that block: watermark writers, whole keys, incarnations.
        let me = place.options.me;
        let mut parts = ChainParts::new(history.clone());
        for (chain, loaded) in chains {
            parts.add(me, place.listed().as_deref(), chain, loaded, &place.watermarks, &events)?;
        }
        let explainer = place.explainer(memory);
        let keepers = place.keepers(&home, origin, &parts, &events, &control)?;
        let (cluster, network, raft_parts, incarnations) = AsMember::parts(place.member);
        for (name, writer) in parts.handles {
            place.boot_record.add_writer(name, move |slot| writer.prove(slot));
        }
        let (start, watermarks) = (place.options.start, place.watermarks);
        let (incarnations, boot_record) =
            keep(incarnations, place.boot_record, watermarks, &start, &events, report)?;
        // Not before the boot record there is begun: a start that dies here finds both again.
        place.boot_record_places.note(&home);
        // That of a node alone stays locked until this process ends.
        boot_record.map(|it| tokio::spawn(it.keep_in_place()));
        // Build the engine and the thread that carries out its effects.
        place.options.chains = parts.starting;
        let engine = Engine::new(place.options, SysRng, Instant::now(), wall());
        let deferred_work = deferred_work(raft_commands, history, &raft, &parts.facts);
        let compute = Compute::start(events.clone()).map_err(NodeError::System)?;
        let threads = Threads { writers: parts.writers, keys: parts.keys, compute, incarnations };
        let thread = EngineThread::new(engine, threads, deferred_work, control.clone());
        let raft_generations = thread.raft_generations();
        let (chains, started) = (Arc::new(parts.facts), wall());
        let peer_id = noise_identity
            .as_ref()
            .filter(|_| settings.uses_noise())
            .map(|it| it.peer_id().to_string());
        let node = Self { me, cluster, chains, control, events, stop, started, explainer, peer_id };
        // Start signing. Everything after this runs beside it, on the background runtime.
        let dialling = node.dialling(settings.validators, noise_identity, &keepers);
        let parts = EngineParts { thread, events: event_queue, network, dialling, stop: stopping };
        let (signing, ended) = spawn_signing(parts)?;
        // Start Raft, the gRPC service, the health endpoints and the socket for commands.
        let raft_ended =
            node.spawn_raft(raft_parts, state_current, raft_slot, commands, raft_generations);
        let service = RunningService::start(service, service_listener)?;
        let (control_socket, mut drain_calls, handler) =
            node.serve_operators(&home, ops, &raft, service.as_ref(), keepers, questions)?;
        node.say_started();
        origin.started();

        let told = signals.until_told(ended, raft_ended, &mut drain_calls, &handler).await;
        // Do not wait for a disk that hangs: a half-written record leaves the old one valid, as in
        // a crash.
        let stopped = node.hand_over_and_finish(&raft, service, &told).await;
        end(signing, stopped);
        kept_history.store_last().await;
        if let Ok(Some(next)) = &told
            && !signals.is_told_to_stop(&mut drain_calls).await
        {
            return Err(NodeError::NotStartedAnew(origin.go_on_with(next)));
        }
        // Remove the socket while the home is still locked: the next process puts its own in the
        // same place.
        drop((control_socket, lock));
        if stopped {
            drain_calls.finished();
        }
        told.map(|_| drain_calls)
    }

    fn dialling(
        &self,
        validators: Vec<ValidatorSettings>,
        noise_identity: Option<Arc<noise::Identity>>,
        keepers: &Keepers,
    ) -> Dialling {
        let signer = Signer { events: self.events.clone(), chains: Arc::clone(&self.chains) };
        let (control, not_yet) = (self.control.clone(), keepers.begins.not_dialled.subscribe());
        Dialling { validators, not_yet, noise_identity, signer, control }
    }

    /// Starts Raft as soon as the disk is known to be current (I8). On an older copy of the state
    /// Raft could vote twice in one term.
    fn spawn_raft(
        &self,
        parts: Option<(RaftChannels, Store)>,
        state_current: oneshot::Receiver<()>,
        slot: watch::Sender<Option<Raft>>,
        commands: UnboundedReceiver<RaftCommand>,
        raft_generations: watch::Receiver<BTreeMap<MemberId, u64>>,
    ) -> JoinHandle<Result<Infallible, NodeError>> {
        let (me, events) = (self.me, self.events.clone());
        let Some((cluster, (outgoing, state))) = self.cluster.clone().zip(parts) else {
            // A node alone is always the leader.
            let _ = events.send(Event::Input(Input::Leader(Some(me))));
            return tokio::spawn(std::future::pending());
        };
        tokio::spawn(async move {
            tokio::spawn(serve_raft_commands(slot.subscribe(), commands));
            if state_current.await.is_ok() {
                let members = cluster.borrow().members().keys().copied().collect();
                let raft = Raft::start(me, &members, state, outgoing, Timing::default()).await?;
                tokio::spawn(tell_leader(raft.leadership(), events));
                slot.send_replace(Some(raft.clone()));
                tokio::spawn(readmit_voters(raft, cluster, raft_generations));
            }
            std::future::pending().await
        })
    }

    fn say_started(&self) {
        match &self.cluster {
            Some(cluster) => {
                let members = cluster.borrow().members().len();
                info!(version = VERSION, member = %self.me, members, "started");
            }
            None => info!(version = VERSION, "started as a standalone signer"),
        }
    }

    /// Serves health, status and commands, and reports to systemd and to the other members.
    fn serve_operators(
        &self,
        home: &Home,
        port: Option<OpsPort>,
        raft: &watch::Receiver<Option<Raft>>,
        service: Option<&RunningService>,
        keepers: Keepers,
        questions: Questions,
    ) -> Result<(Option<ControlSocket>, DrainCalls, ControlHandler), NodeError> {
        let observed = watch::Sender::new(Observed::default());
        let source = StatusSource {
            me: self.me,
            cluster: self.cluster.clone(),
            chains: Arc::clone(&self.chains),
            events: self.events.clone(),
            control: self.control.clone(),
            raft: raft.clone(),
            service: service.map(|it| it.shown.clone()),
            started: self.started,
            explainer: self.explainer.clone(),
            disk_free: watch_disk(home),
            peer_id: self.peer_id.clone(),
            observed: observed.subscribe(),
            backup: watch_backup(home),
            keepers: keepers.clone(),
        };
        tokio::spawn(Observer::new(source.clone(), observed).run());
        let (drain, drain_calls) = DrainCalls::new();
        let handler = ControlHandler { node: source.clone(), keepers, drain };
        let control_socket = ControlSocket::open(home, handler.clone());
        tokio::spawn(systemd::report(source.clone()));
        tokio::spawn(present::answer(questions, source.clone()));
        if let Some((listener, hosts)) = port {
            let listener = TcpListener::from_std(listener).map_err(NodeError::System)?;
            tokio::spawn(ops::serve(listener, hosts, source, stopped(self.stop.subscribe())));
        }
        Ok((control_socket, drain_calls, handler))
    }

    /// Gives up leadership, unless this node has failed, and stops. Returns `false` if the signing
    /// engine did not stop in time.
    async fn hand_over_and_finish(
        &self,
        raft: &watch::Receiver<Option<Raft>>,
        service: Option<RunningService>,
        told: &Result<Option<SettingsText>, NodeError>,
    ) -> bool {
        match told {
            Ok(Some(_)) => systemd::reloading(),
            _ => systemd::stopping(),
        }
        if told.is_ok() {
            try_to_give_up_leadership(raft).await;
        }
        tokio::join!(self.finish(raft), RunningService::finish(service, FINISHING)).0
    }

    /// Stops in this order: the validators' connections, each after its current request; the
    /// signing engine with its links and writes; Raft. Returns `false` if the signing engine did
    /// not stop in time.
    async fn finish(&self, raft: &watch::Receiver<Option<Raft>>) -> bool {
        self.control.shut_down();
        let deadline = Instant::now() + FINISHING;
        while self.control.any_connected() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let (sender, stopped) = oneshot::channel();
        let finished = self.events.send(Event::Stop(sender)).is_err()
            || tokio::time::timeout(FINISHING, stopped).await.is_ok();
        if !finished {
            warn!("the watermark writes did not finish in time: the disk is not responding");
        }
        self.stop.send_replace(true);
        let raft = raft.borrow().clone();
        if let Some(raft) = raft
            && tokio::time::timeout(FINISHING, raft.shutdown()).await.is_err()
        {
            warn!("raft did not stop in time");
        }
        info!("stopped");
        finished
    }
}

/// This node's place in the cluster, or alone, and what it starts with.
struct Place {
    /// All that follows from it; the chains are not started yet.
    options: EngineOptions,
    watermarks: Watermarks,
    boot_record: BootRecordWriter,
    boot_record_places: BootRecordPlaces,
    /// `None` for a node alone.
    member: Option<AsMember>,
}

struct AsMember {
    cluster: watch::Receiver<Arc<Cluster>>,
    network: Network,
    channels: RaftChannels,
    state: Store,
    incarnation_store: IncarnationStore,
    shares: StoredShares,
    share_calls: Arc<ShareCalls>,
}

/// The member list, and what the signing thread, Raft and the keeper of incarnations take. A node alone has none of it.
type MemberParts = (
    Option<watch::Receiver<Arc<Cluster>>>,
    Option<Network>,
    Option<(RaftChannels, Store)>,
    Option<(Arc<Setup>, IncarnationStore)>,
);

impl AsMember {
    fn parts(member: Option<Self>) -> MemberParts {
        let Some(Self { cluster, network, channels, state, incarnation_store, .. }) = member else {
            return MemberParts::default();
        };
        let incarnations = (Arc::clone(&network.setup), incarnation_store);
        (Some(cluster), Some(network), Some((channels, state)), Some(incarnations))
    }
}

impl Place {
    fn listed(&self) -> Option<Arc<Cluster>> {
        self.member.as_ref().map(|member| member.cluster.borrow().clone())
    }

    /// Keeps certificates, shares and the member list while this node runs.
    fn keepers(
        &mut self,
        home: &Home,
        origin: &Origin,
        parts: &ChainParts,
        events: &UnboundedSender<Event>,
        control: &Control,
    ) -> Result<Keepers, NodeError> {
        let (me, chains) = (self.options.me, parts.starting.iter().map(|(chain, _)| chain));
        let watched = parts.facts.values().map(|facts| Arc::clone(&facts.watched));
        let Some(member) = &mut self.member else {
            let begins = BeginKeeper::start(me, home, chains, events, &parts.history, None);
            let checker = ChainChecker::start(me, watched, events, &parts.history, None);
            let reloader = Reloader::new(origin, None);
            let actions = Arc::new(ChainActions::new(me, home, events, None, &reloader, &begins));
            return Ok(Keepers::alone(begins, checker, actions, reloader));
        };
        let setup = &member.network.setup;
        let certificates = CertificateKeeper {
            home: home.clone(),
            cluster: member.cluster.clone(),
            certificates: setup.certificates.clone(),
            writing: Arc::default(),
        };
        tokio::spawn(certificates.clone().follow());
        // Keys that are being renewed have several generations of shares: the engine gets them first of all.
        for (starting, _) in &parts.starting {
            let key = Arc::clone(&starting.key);
            let held = member.shares.generations.remove(&key.chain).unwrap_or_default();
            let (others, unsettled) =
                (others_of(me, &key, held)?, member.shares.unsettled.remove(&key.chain));
            if !others.is_empty() || unsettled.is_some() {
                let input = Input::Generations { key, others, unsettled };
                let _ = events.send(Event::Input(input));
            }
        }
        let running = RunningHome {
            home: home.clone(),
            cipher: member.shares.cipher.clone(),
            watermarks: self.watermarks.clone(),
        };
        let vault = HomeVault::new(running, me, parts.facts.clone(), events.clone());
        let others = OtherMembers { channels: member.channels.clone(), events: events.clone() };
        let begins =
            BeginKeeper::start(me, home, chains, events, &parts.history, Some(others.clone()));
        let checker =
            ChainChecker::start(me, watched, events, &parts.history, Some(others.clone()));
        let members = Members { me, list: member.cluster.clone(), others: others.clone() };
        let reloader = Reloader::new(origin, Some(members));
        let actions =
            Arc::new(ChainActions::new(me, home, events, Some(others.clone()), &reloader, &begins));
        let maker = Arc::new(ShareMaker::new(me, others.clone(), vault));
        let members = MemberKeeper::new(Arc::clone(&maker), Arc::clone(setup));
        let parts = Parts {
            home: home.clone(),
            me,
            others,
            certificates: certificates.clone(),
            members: members.clone(),
            shares: Arc::clone(&maker),
            reloader: reloader.clone(),
            control: control.clone(),
        };
        let changes = ChangeKeeper::start(parts, &self.options.start);
        let answerer = Answerer { maker, reloader, changes, begins, checker, actions };
        member.share_calls.begin(answerer.clone());
        let Answerer { maker, reloader, changes, begins, checker, actions } = answerer;
        let (certificates, members, changes) = (Some(certificates), Some(members), Some(changes));
        Ok(Keepers {
            certificates,
            shares: Some(maker),
            members,
            changes,
            begins,
            checker,
            actions,
            reloader,
        })
    }

    fn explainer(&self, memory: Memory) -> Explainer {
        let others = self.member.as_ref().map(|member| member.channels.clone());
        Explainer { me: self.options.me, memory, others }
    }

    fn in_cluster(
        home: &Home,
        node: &NodeSettings,
        membership: Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
        raft: &watch::Receiver<Option<Raft>>,
        memory: &Memory,
    ) -> Result<Self, NodeError> {
        let judged = MemberStart::judge(home, node, &membership, chains)?;
        // Open the port first: if it is in use, nothing on the disk may change.
        let listener = listen::open("[node] listen", membership.listen)?;
        let mut incarnation_store =
            IncarnationStore::new(membership.state.clone(), &membership.incarnations);
        let (disk, incarnation) = judged.open(&membership, &mut incarnation_store)?;
        let OpenDisk { start, watermarks, unconfigured_chains, boot_record, places } = disk;
        let Membership {
            cluster,
            me,
            identity,
            renewed,
            certificates,
            state,
            incarnations,
            shares: stored_shares,
            ..
        } = membership;
        let is_trusted = matches!(start, Start::StateRecovery(it) if it.is_operator_trusted());
        // Collect what the engine starts with.
        let signed_incarnation = sign_incarnation(&identity, me, incarnation)?;
        let options = EngineOptions {
            me,
            signed_incarnation,
            start,
            tells_all: node.disk_is_never_restored || is_trusted || incarnations.untold,
            keep_open: KEEP_OPEN,
            raft_generation: raft_generation_of(&state)?.ok_or(RaftError::NoState)?,
            unconfigured_chains,
            unserved_keys: unserved_keys(me, &cluster, &stored_shares),
            members: cluster.members().keys().copied().collect(),
            incarnations: incarnations.recorded,
            hedge: HedgeSecret::random(&mut SysRng)?,
            chains: Vec::new(),
            session_base: SysRng.try_next_u64()?,
            replica: replica(raft.clone()),
        };
        // Prepare the connections to the other members.
        let hello = hello(&cluster, incarnation);
        let cluster = watch::Sender::new(Arc::new(cluster));
        let listed = cluster.subscribe();
        let setup = Arc::new(Setup {
            me,
            identity,
            renewed,
            certificates: watch::Sender::new(certificates),
            cluster,
            hello,
        });
        let channels = RaftChannels::new(Arc::clone(&setup))?;
        let (background, memory) = (Handle::current(), memory.clone());
        let share_calls = Arc::<ShareCalls>::default();
        let shares = Arc::clone(&share_calls);
        let incoming = Incoming { raft: raft.clone(), background, memory, shares };
        let network = Network { setup, listener, incoming };
        let member = AsMember {
            cluster: listed,
            network,
            channels,
            state,
            incarnation_store,
            shares: stored_shares,
            share_calls,
        };
        Ok(Self {
            options,
            watermarks,
            boot_record,
            boot_record_places: places,
            member: Some(member),
        })
    }

    fn alone(disk: OpenDisk, raft: &watch::Receiver<Option<Raft>>) -> Result<Self, NodeError> {
        let OpenDisk { start, watermarks, unconfigured_chains, boot_record, places } = disk;
        // This identity is never shown to another node.
        let identity = Identity::generate().map_err(KeepError::from)?;
        let incarnation = sign_incarnation(&identity, MemberId::FIRST, next_incarnation(1)?)?;
        let options = EngineOptions {
            me: MemberId::FIRST,
            signed_incarnation: incarnation,
            start,
            tells_all: false,
            keep_open: KEEP_OPEN,
            raft_generation: 1,
            unconfigured_chains,
            unserved_keys: Vec::new(),
            members: BTreeSet::from([MemberId::FIRST]),
            incarnations: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut SysRng)?,
            chains: Vec::new(),
            session_base: SysRng.try_next_u64()?,
            replica: replica(raft.clone()),
        };
        Ok(Self { options, watermarks, boot_record, boot_record_places: places, member: None })
    }
}

/// What this process says first to another member.
fn hello(cluster: &Cluster, incarnation: Incarnation) -> Hello {
    Hello {
        protocol: PROTOCOL,
        software: VERSION.to_owned(),
        serial: cluster.serial(),
        present: cluster.members().keys().copied().collect(),
        members: cluster.members_hash(),
        incarnation,
    }
}

/// The newest signature of a chain's key that Raft has replicated, as soon as Raft runs.
fn replica(raft: watch::Receiver<Option<Raft>>) -> Replica {
    Box::new(move |chain, key, from| raft.borrow().as_ref()?.settled(chain, key, from))
}

fn deferred_work(
    commands: UnboundedSender<RaftCommand>,
    history: History,
    raft: &watch::Receiver<Option<Raft>>,
    facts: &BTreeMap<ChainId, KeyFacts>,
) -> DeferredWork {
    let keys = facts.iter().map(|(chain, facts)| (chain.clone(), facts.public_key.id()));
    let (keys, replica): (BTreeMap<ChainId, KeyId>, _) = (keys.collect(), replica(raft.clone()));
    let newest: Newest = Box::new(move |chain| replica(chain, keys.get(chain)?, None)?.hrs().ok());
    DeferredWork::new(commands, RequestStats::new(facts.keys(), &Denial::REASONS), history, newest)
}

/// Starts the thread that keeps incarnations and the boot record. A node alone has no incarnations: its boot record
/// begins here, and is locked until the returned writer is dropped.
fn keep(
    incarnations: Option<(Arc<Setup>, IncarnationStore)>,
    mut boot_record: BootRecordWriter,
    watermarks: Watermarks,
    start: &Start,
    events: &UnboundedSender<Event>,
    report: oneshot::Sender<()>,
) -> Result<(Option<Keeper>, Option<BootRecordWriter>), NodeError> {
    let Some((setup, incarnation_store)) = incarnations else {
        // It compares only the boot and the sequence numbers: its disk has no tag.
        boot_record.begin(&Tag::ALONE, 0)?;
        return Ok((None, Some(boot_record)));
    };
    let keeping = Keeping { setup, incarnation_store, boot_record, watermarks };
    Ok((Some(Keeper::start(keeping, start, events.clone(), report)?), None))
}
