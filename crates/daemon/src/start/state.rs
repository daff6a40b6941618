//! Builds the connections to the other cosigners, and the keepers, which handle the operator's
//! changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cosigner_core::types::{ChainId, Cluster};
use cosigner_engine::key_state::KeyKeeper;
use cosigner_engine::signing::Replica;
use cosigner_home::Home;
use cosigner_home::config::CosignerSettings;
use cosigner_home::incarnation_store::IncarnationStore;
use cosigner_home::load::{LoadedChain, Membership};
use cosigner_home::rollback::MemberStart;
use cosigner_home::store::Store;
use cosigner_net::node::Control;
use cosigner_net::peer::{RaftChannels, Setup};
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use super::disk::{StartedDisk, StartedMember};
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
use crate::raft::Raft;
use crate::runtime::event::EngineEvent;
use crate::runtime::peer_calls::PeerCaller;
use crate::server::peer_dispatch::{CallDispatcher, PeerCalls};
use crate::server::raft_transport::IncomingCalls;
use crate::server::signing_thread::Network;
use crate::shares::maker::{HomeShareStore, ShareMaker, first_generations_input};
use crate::shares::requests::ShareRequests;
use crate::shares::storage::RunningHome;
use crate::status::explainer::{Explainer, HistoryResponder};

/// What a cosigner or a standalone signer starts with, after its disk has been judged.
pub(super) struct StartupState {
    pub(super) disk: StartedDisk,
    /// `None` for a standalone signer.
    pub(super) member: Option<MemberState>,
}

/// The part of the startup state that only a member of a cluster has.
pub(super) struct MemberState {
    started: StartedMember,
    cluster: watch::Receiver<Arc<Cluster>>,
    network: Network,
    channels: RaftChannels,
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
        let Some(Self { started, cluster, network, channels, .. }) = member else {
            return MemberParts::default();
        };
        let StartedMember { setup, state, incarnation_store, .. } = started;
        (Some(cluster), Some(network), Some((channels, state)), Some((setup, incarnation_store)))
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
        let me = self.disk.options.me;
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
                cipher: member.started.shares.cipher.clone(),
                watermarks: self.disk.watermarks.clone(),
                newly_held: Arc::default(),
            };
            let served = parts.facts.iter().map(|(id, key)| (id.clone(), key.served())).collect();
            let (host, stored_at) = (Arc::new(events.clone()), reloader.share_stored_at.clone());
            let share_store = HomeShareStore::new(running_home, me, served, host, stored_at);
            Arc::new(ShareMaker::new(me, peers.clone(), share_store))
        });

        let host = RunningHost {
            home: home.clone(),
            watermarks: self.disk.watermarks.clone(),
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

        let (setup, stored) = (&member.network.setup, &mut member.started.shares);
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
            if let Some(input) = first_generations_input(me, &starting.key, stored)? {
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
        let changes = ChangeKeeper::start(context, &self.disk.options.start);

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
        Explainer { me: self.disk.options.me, memory, others }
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
        let replica = replica(raft.clone());
        let (disk, started) =
            StartedDisk::for_member(home, own, membership, member_start, replica)?;

        // Prepare the connections to the other members.
        let setup = Arc::clone(&started.setup);
        let cluster = setup.cluster.subscribe();
        let channels = RaftChannels::new(Arc::clone(&setup))?;
        let peer_calls = Arc::<PeerCalls>::default();
        let incoming = IncomingCalls {
            raft: raft.clone(),
            background: Handle::current(),
            memory: memory.clone(),
            shares: Arc::clone(&peer_calls),
        };
        let network = Network { setup, listener, incoming };

        let member = MemberState { started, cluster, network, channels, peer_calls };
        Ok(Self { disk, member: Some(member) })
    }
}

/// Looks up the newest signature of a chain's key that Raft has replicated. Finds none until Raft
/// is running.
pub(super) fn replica(raft: watch::Receiver<Option<Raft>>) -> Replica {
    Box::new(move |chain, key, from| raft.borrow().as_ref()?.settled(chain, key, from))
}
