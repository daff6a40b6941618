//! Records the verdict on a starting cosigner's disk, and collects what its engine starts with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cosigner_core::frost::HedgeSecret;
use cosigner_core::types::{ChainId, Cluster, Incarnation, MemberId};
use cosigner_engine::VERSION;
use cosigner_engine::protocol::{Hello, Identity, PROTOCOL, SignedIncarnation};
use cosigner_engine::signing::{EngineOptions, KEEP_OPEN, Replica, Start, UnservedKey};
use cosigner_home::Home;
use cosigner_home::addition::highest_recovery_id;
use cosigner_home::config::CosignerSettings;
use cosigner_home::incarnation_store::IncarnationStore;
use cosigner_home::load::{LoadedChain, Membership, StoredShares};
use cosigner_home::rollback::{
    BootRecordPlaces, BootRecordWriter, MemberStart, OpenDisk, PersistError, Watermarks,
    next_incarnation, start_standalone,
};
use cosigner_home::store::Store;
use cosigner_net::peer::{Setup, UnsupportedPeers};
use getrandom::SysRng;
use rand_core::TryRng as _;
use tokio::sync::watch;

use crate::error::DaemonError;
use crate::raft::{RaftError, raft_generation_of};
use crate::runtime::incarnation_keeper::sign_incarnation;
use crate::shares::unserved_key::unserved_key;

/// The disk of a cosigner or a standalone signer, after its verdict.
pub struct StartedDisk {
    /// The engine's options. `chains` stays empty until the chains are started.
    pub options: EngineOptions,
    pub watermarks: Watermarks,
    pub boot_record: BootRecordWriter,
    pub boot_record_places: BootRecordPlaces,
}

/// What only a member of a cluster has.
pub struct StartedMember {
    pub setup: Arc<Setup>,
    pub state: Store,
    pub incarnation_store: IncarnationStore,
    pub shares: StoredShares,
}

impl StartedDisk {
    pub fn for_member(
        home: &Home,
        own: &CosignerSettings,
        membership: Membership,
        member_start: MemberStart,
        replica: Replica,
    ) -> Result<(Self, StartedMember), DaemonError> {
        let mut incarnation_store =
            IncarnationStore::new(membership.state.clone(), &membership.incarnations);
        let (disk, incarnation) = member_start.open(&membership, &mut incarnation_store)?;

        let Membership { cluster, me, identity, state, incarnations, shares, .. } = membership;
        let is_trusted =
            matches!(disk.start, Start::StateRecovery(plan) if plan.is_operator_trusted());
        let own_log = (me, incarnation_store.own_log().clone());

        let mut disk = Self::new(disk, sign_incarnation(&identity, me, incarnation)?, replica)?;
        disk.options = EngineOptions {
            announces_incarnation: own.disk_is_never_restored
                || is_trusted
                || incarnations.unannounced,
            raft_generation: raft_generation_of(&state)?.ok_or(RaftError::NoState)?,
            cluster_recovery: highest_recovery_id(home),
            unserved_keys: unserved_keys(me, &cluster, &shares),
            members: cluster.members().keys().copied().collect(),
            incarnations: incarnations.recorded,
            predecessors: incarnations.predecessors,
            logs: incarnations.logs.into_iter().chain([own_log]).collect(),
            ..disk.options
        };

        let setup = Arc::new(Setup {
            me,
            identity,
            rotated: membership.rotated,
            certificates: watch::Sender::new(membership.certificates),
            hello: hello(&cluster, incarnation),
            cluster: watch::Sender::new(Arc::new(cluster)),
            unsupported: UnsupportedPeers::default(),
        });
        Ok((disk, StartedMember { setup, state, incarnation_store, shares }))
    }

    pub fn for_standalone(
        home: &Home,
        chains: &mut BTreeMap<ChainId, LoadedChain>,
        replica: Replica,
    ) -> Result<Self, DaemonError> {
        let disk = start_standalone(home, chains)?;

        // No peer ever sees this identity.
        let identity = Identity::generate().map_err(PersistError::from)?;
        let incarnation = sign_incarnation(&identity, MemberId::FIRST, next_incarnation(home, 1)?)?;
        Self::new(disk, incarnation, replica)
    }

    /// Builds the options of a standalone signer. [`Self::for_member`] then adds the cluster's.
    fn new(
        disk: OpenDisk,
        signed_incarnation: SignedIncarnation,
        replica: Replica,
    ) -> Result<Self, DaemonError> {
        let OpenDisk { start, watermarks, unconfigured_chains, boot_record, places } = disk;
        let me = signed_incarnation.member();
        let options = EngineOptions {
            me,
            signed_incarnation,
            start,
            announces_incarnation: false,
            keep_open: KEEP_OPEN,
            raft_generation: 1,
            cluster_recovery: None,
            unconfigured_chains,
            unserved_keys: Vec::new(),
            members: BTreeSet::from([me]),
            incarnations: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            logs: BTreeMap::new(),
            hedge: HedgeSecret::random(&mut SysRng)?,
            chains: Vec::new(),
            session_base: SysRng.try_next_u64()?,
            replica,
        };
        Ok(Self { options, watermarks, boot_record, boot_record_places: places })
    }
}

/// What this cosigner reports to its peers about the keys of chains that it does not serve.
fn unserved_keys(me: MemberId, cluster: &Cluster, shares: &StoredShares) -> Vec<UnservedKey> {
    let all = shares.unserved.iter();
    all.filter_map(|(chain, shares)| unserved_key(me, cluster, chain, shares)).collect()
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
