//! Builds what a process starts with, once `rollback` has decided whether its disk is current or
//! needs state recovery: the engine's options, the connections to the other cosigners, and the
//! keepers, which handle the operator's changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cosigner_core::frost::HedgeSecret;
use cosigner_core::types::{ChainId, Cluster, Incarnation, MemberId};
use cosigner_engine::VERSION;
use cosigner_engine::key_state::KeyKeeper;
use cosigner_engine::protocol::{Hello, Identity, PROTOCOL};
use cosigner_engine::signing::{EngineOptions, Input, KEEP_OPEN, Replica, Start, UnservedKey};
use cosigner_home::Home;
use cosigner_home::addition::highest_recovery_id;
use cosigner_home::config::CosignerSettings;
use cosigner_home::incarnation_store::IncarnationStore;
use cosigner_home::load::{LoadedChain, Membership, StoredShares};
use cosigner_home::rollback::{
    BootRecordPlaces, BootRecordWriter, MemberStart, OpenDisk, PersistError, Watermarks,
    next_incarnation,
};
use cosigner_home::store::Store;
use cosigner_net::node::Control;
use cosigner_net::peer::{RaftChannels, Setup, UnsupportedPeers};
use getrandom::SysRng;
use rand_core::TryRng as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use crate::chain_check::ChainChecker;
use crate::chains::ChainParts;
use crate::error::DaemonError;
use crate::keepers::Keepers;
use crate::key_state::RunningHost;
use crate::lifecycle::reload::{Origin, ReloadPeers, Reloader};
use crate::listen;
use crate::membership::certificates::CertificateKeeper;
use crate::membership::changes::{ChangeContext, ChangeKeeper};
use crate::membership::members::MemberListUpdater;
use crate::raft::{Raft, RaftError, raft_generation_of};
use crate::runtime::event::EngineEvent;
use crate::runtime::incarnation_keeper::sign_incarnation;
use crate::runtime::peer_calls::PeerCaller;
use crate::server::peer_dispatch::{CallDispatcher, PeerCalls};
use crate::server::raft_transport::IncomingCalls;
use crate::server::signing_thread::Network;
use crate::shares::maker::{HomeShareStore, ShareMaker, other_generations};
use crate::shares::requests::ShareRequests;
use crate::shares::storage::RunningHome;
use crate::shares::unserved_key::unserved_key;
use crate::status::explainer::{Explainer, HistoryResponder};

/// What this cosigner reports to its peers about the keys of chains that it does not serve.
fn unserved_keys(me: MemberId, cluster: &Cluster, shares: &StoredShares) -> Vec<UnservedKey> {
    let all = shares.unserved.iter();
    all.filter_map(|(chain, shares)| unserved_key(me, cluster, chain, shares)).collect()
}

/// What a cosigner or a standalone signer starts with, after its disk has been judged.
pub(super) struct StartupState {
    /// The engine's options. `chains` stays empty until the chains are started.
    pub(super) options: EngineOptions,
    pub(super) watermarks: Watermarks,
    pub(super) boot_record: BootRecordWriter,
    pub(super) boot_record_places: BootRecordPlaces,
    /// `None` for a standalone signer.
    pub(super) member: Option<MemberState>,
}

/// The part of the startup state that only a member of a cluster has.
pub(super) struct MemberState {
    cluster: watch::Receiver<Arc<Cluster>>,
    network: Network,
    channels: RaftChannels,
    state: Store,
    incarnation_store: IncarnationStore,
    shares: StoredShares,
    peer_calls: Arc<PeerCalls>,
}

/// The member list, and the parts for the signing thread, Raft and the incarnation keeper. All are
/// `None` for a standalone signer.
pub(super) type MemberParts = (
    Option<watch::Receiver<Arc<Cluster>>>,
    Option<Network>,
    Option<(RaftChannels, Store)>,
    Option<(Arc<Setup>, IncarnationStore)>,
);

impl MemberState {
    pub(super) fn split(member: Option<Self>) -> MemberParts {
        let Some(Self { cluster, network, channels, state, incarnation_store, .. }) = member else {
            return MemberParts::default();
        };
        let incarnations = (Arc::clone(&network.setup), incarnation_store);
        (Some(cluster), Some(network), Some((channels, state)), Some(incarnations))
    }
}

impl StartupState {
    pub(super) fn member_list(&self) -> Option<Arc<Cluster>> {
        self.member.as_ref().map(|member| member.cluster.borrow().clone())
    }

    /// Starts the components that manage certificates, shares and the member list at runtime.
    pub(super) fn start_keepers(
        &mut self,
        home: &Home,
        origin: &Origin,
        parts: &ChainParts,
        events: &UnboundedSender<EngineEvent>,
        control: &Control,
        raft: &watch::Receiver<Option<Raft>>,
    ) -> Result<Keepers, DaemonError> {
        let me = self.options.me;
        let chains = parts.starting.iter().map(|(chain, _)| chain);
        let watched = parts.facts.values().map(|facts| Arc::clone(&facts.watched));

        let channels = self.member.as_ref().map(|member| member.channels.clone());
        let peers = PeerCaller { me, channels, events: events.clone() };
        let reload_peers = |member: &MemberState| ReloadPeers {
            list: member.cluster.clone(),
            peers: peers.clone(),
        };
        let reloader = Reloader::new(origin, self.member.as_ref().map(reload_peers));
        let checker = ChainChecker::start(watched, &peers);
        let maker = self.member.as_ref().map(|member| {
            let running_home = RunningHome {
                home: home.clone(),
                settings: reloader.settings.clone(),
                cipher: member.shares.cipher.clone(),
                watermarks: self.watermarks.clone(),
                newly_held: Arc::default(),
            };
            let share_store = HomeShareStore::new(
                running_home,
                me,
                parts.facts.clone(),
                events.clone(),
                reloader.share_stored_at.clone(),
            );
            Arc::new(ShareMaker::new(me, peers.clone(), share_store))
        });

        let host = RunningHost {
            home: home.clone(),
            watermarks: self.watermarks.clone(),
            keys: parts
                .facts
                .iter()
                .map(|(id, key)| (id.clone(), key.public_key.clone()))
                .collect(),
            peers: peers.clone(),
            raft: raft.clone(),
            reloader: reloader.clone(),
            checker: Arc::clone(&checker),
            key_changes: checker.key_changes().into(),
            shares: maker.clone(),
        };
        let chains = chains.map(|own| (&own.key.chain, &own.key.public_key, own.record.as_ref()));
        let keys = Arc::new(KeyKeeper::new(me, Box::new(host), chains));
        keys.restore(origin.keeper.clone());
        tokio::spawn(Arc::clone(&keys).run());

        let Some((member, maker)) = self.member.as_mut().zip(maker) else {
            return Ok(Keepers::standalone(keys, reloader));
        };

        let setup = &member.network.setup;
        let certificates = CertificateKeeper {
            home: home.clone(),
            cluster: member.cluster.clone(),
            certificates: setup.certificates.clone(),
            writing: Arc::default(),
        };
        tokio::spawn(certificates.clone().persist_changes());

        // During a reshare, a key has several generations of shares. The engine must get them
        // before any request.
        for (starting, _) in &parts.starting {
            let key = Arc::clone(&starting.key);
            let held = member.shares.generations.remove(&key.chain).unwrap_or_default();
            let others = other_generations(me, &key, held)?;
            let unsettled = member.shares.unsettled.remove(&key.chain);
            if !others.is_empty() || unsettled.is_some() {
                let input = Input::Generations { key, others, unsettled };
                let _ = events.send(EngineEvent::Input(input));
            }
        }

        let shares = Arc::new(ShareRequests::new(&maker, &peers, &reloader));
        let members = MemberListUpdater::new(Arc::clone(&maker), Arc::clone(setup));
        let context = ChangeContext {
            home: home.clone(),
            me,
            peers,
            certificates: certificates.clone(),
            members: members.clone(),
            shares: Arc::clone(&maker),
            share_requests: Arc::clone(&shares),
            reloader: reloader.clone(),
            control: control.clone(),
        };
        let changes = ChangeKeeper::start(context, &self.options.start);

        let dispatcher = CallDispatcher { shares, reloader, changes, keys, checker };
        member.peer_calls.set_dispatcher(dispatcher.clone());
        let CallDispatcher { shares, reloader, changes, keys, .. } = dispatcher;

        let certificates = Some(certificates);
        let members = Some(members);
        let changes = Some(changes);
        Ok(Keepers { certificates, shares: Some(shares), members, changes, keys, reloader })
    }

    pub(super) fn explainer(&self, memory: HistoryResponder) -> Explainer {
        let others = self.member.as_ref().map(|member| member.channels.clone());
        Explainer { me: self.options.me, memory, others }
    }

    pub(super) fn for_member(
        home: &Home,
        own: &CosignerSettings,
        membership: Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
        raft: &watch::Receiver<Option<Raft>>,
        memory: &HistoryResponder,
    ) -> Result<Self, DaemonError> {
        let member_start = MemberStart::judge(home, own, &membership, chains)?;
        // Open the port first: if it is in use, nothing on the disk may change.
        let listener = listen::open("[node] listen", membership.listen)?;

        let mut incarnation_store =
            IncarnationStore::new(membership.state.clone(), &membership.incarnations);
        let (disk, incarnation) = member_start.open(&membership, &mut incarnation_store)?;
        let OpenDisk { start, watermarks, unconfigured_chains, boot_record, places } = disk;
        let Membership {
            cluster,
            me,
            identity,
            rotated,
            certificates,
            state,
            incarnations,
            shares: stored_shares,
            ..
        } = membership;
        let is_trusted = matches!(start, Start::StateRecovery(plan) if plan.is_operator_trusted());

        // Collect what the engine starts with.
        let signed_incarnation = sign_incarnation(&identity, me, incarnation)?;
        let options = EngineOptions {
            me,
            signed_incarnation,
            start,
            announces_incarnation: own.disk_is_never_restored
                || is_trusted
                || incarnations.unannounced,
            keep_open: KEEP_OPEN,
            raft_generation: raft_generation_of(&state)?.ok_or(RaftError::NoState)?,
            cluster_recovery: highest_recovery_id(home),
            unconfigured_chains,
            unserved_keys: unserved_keys(me, &cluster, &stored_shares),
            members: cluster.members().keys().copied().collect(),
            incarnations: incarnations.recorded,
            predecessors: incarnations.predecessors,
            hedge: HedgeSecret::random(&mut SysRng)?,
            chains: Vec::new(),
            session_base: SysRng.try_next_u64()?,
            replica: replica(raft.clone()),
        };

        // Prepare the connections to the other members.
        let hello = hello(&cluster, incarnation);
        let cluster = watch::Sender::new(Arc::new(cluster));
        let member_list_rx = cluster.subscribe();
        let setup = Arc::new(Setup {
            me,
            identity,
            rotated,
            certificates: watch::Sender::new(certificates),
            cluster,
            hello,
            unsupported: UnsupportedPeers::default(),
        });
        let channels = RaftChannels::new(Arc::clone(&setup))?;

        let background = Handle::current();
        let memory = memory.clone();
        let peer_calls = Arc::<PeerCalls>::default();
        let shares = Arc::clone(&peer_calls);
        let incoming = IncomingCalls { raft: raft.clone(), background, memory, shares };
        let network = Network { setup, listener, incoming };

        let member = MemberState {
            cluster: member_list_rx,
            network,
            channels,
            state,
            incarnation_store,
            shares: stored_shares,
            peer_calls,
        };
        Ok(Self {
            options,
            watermarks,
            boot_record,
            boot_record_places: places,
            member: Some(member),
        })
    }

    pub(super) fn for_standalone(
        disk: OpenDisk,
        raft: &watch::Receiver<Option<Raft>>,
    ) -> Result<Self, DaemonError> {
        let OpenDisk { start, watermarks, unconfigured_chains, boot_record, places } = disk;
        // No peer ever sees this identity.
        let identity = Identity::generate().map_err(PersistError::from)?;
        let incarnation = sign_incarnation(&identity, MemberId::FIRST, next_incarnation(1)?)?;

        let options = EngineOptions {
            me: MemberId::FIRST,
            signed_incarnation: incarnation,
            start,
            announces_incarnation: false,
            keep_open: KEEP_OPEN,
            raft_generation: 1,
            cluster_recovery: None,
            unconfigured_chains,
            unserved_keys: Vec::new(),
            members: BTreeSet::from([MemberId::FIRST]),
            incarnations: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut SysRng)?,
            chains: Vec::new(),
            session_base: SysRng.try_next_u64()?,
            replica: replica(raft.clone()),
        };
        Ok(Self { options, watermarks, boot_record, boot_record_places: places, member: None })
    }
}

/// The first message that this process sends to a peer.
fn hello(cluster: &Cluster, incarnation: Incarnation) -> Hello {
    Hello {
        protocol: PROTOCOL,
        software: VERSION.to_owned(),
        serial: cluster.serial(),
        member_ids: cluster.members().keys().copied().collect(),
        members_hash: cluster.members_hash(),
        incarnation,
    }
}

/// Looks up the newest signature of a chain's key that Raft has replicated. Finds none until Raft
/// is running.
pub(super) fn replica(raft: watch::Receiver<Option<Raft>>) -> Replica {
    Box::new(move |chain, key, from| raft.borrow().as_ref()?.settled(chain, key, from))
}
