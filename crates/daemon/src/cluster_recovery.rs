//! Runs a [cluster recovery](cosigner_engine::custody::cluster_recovery) on a stopped cosigner:
//! reads its offer from the home directory, exchanges it with the other participants, and writes
//! the plan.
//!
//! Nothing is stored before all participants have agreed, and no later attempt depends on what this
//! one has stored. After any interruption, the operators can therefore start again.

mod exchange;
mod keys;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cosigner_core::fs::{remove_secret, replace_private};
use cosigner_core::types::MemberId;
use cosigner_engine::custody::cluster_recovery::{Offer, Plan, PlanError};
use cosigner_engine::protocol::Identity;
use cosigner_home::Home;
use cosigner_home::addition::store_recovery;
use cosigner_home::config::render_cluster;
use cosigner_home::directory::write_approval;
use cosigner_home::failure::Failure;
use cosigner_home::identities::write_certificates;
use cosigner_home::load::{KnownMembers, LoadError, LockedState, known_members, open_keys};
use cosigner_home::rollback::{PersistError, RollbackError, StoppedDisk};
use cosigner_home::store::Store;

use self::keys::HomeKeys;
use crate::listen;
use crate::raft::recreate_cluster;
use crate::runtime::command_channels::command_setup;

pub use exchange::Missing;

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "this is a standalone signer. Restore its backup or use `cosigner state raise`, with a \
         height that the chain has not reached. See docs/recovery.md#a-standalone-signer"
    )]
    Standalone,
    #[error("--destroyed {0}: the member list has no other cosigner with that ID")]
    NoSuchPeer(MemberId),
    #[error(
        "there is no in-memory directory for the boot record. Set witness_dir under [node] in \
         cosigner.toml to a tmpfs directory that the cosigner can also reach when it starts"
    )]
    NoBootRecord,
    #[error(
        "cosigner {0} is running, and may still be signing. If `cosigner status` there shows that \
         the cluster cannot recover by itself, stop all cosigners, and run this command on each"
    )]
    PeerIsRunning(MemberId),
    #[error("cosigner {0} is not destroyed: it is running this command too. Omit --destroyed {0}")]
    NotDestroyed(MemberId),
    #[error(
        "the machine at the address of cosigner {0} is running, but it and this cosigner do not \
         accept each other's certificates. It may be signing with other shares. Stop it, and run \
         this command on all cosigners at once, without --destroyed {0}. If you have done that, one \
         of the two machines no longer belongs to the cluster, and must stay off"
    )]
    UnknownMachine(MemberId),
    /// Also has the lines that say who holds which shares.
    #[error("{0}")]
    Plan(PlanError, String),
    #[error(transparent)]
    Home(#[from] LoadError),
    #[error(transparent)]
    Disk(#[from] RollbackError),
    #[error("{0}")]
    Failed(String),
    /// The only error after which the home directory may have changed.
    #[error(
        "the recovery is incomplete: {0}. Fix that, and run this command on all cosigners again"
    )]
    Interrupted(RollbackError),
}

impl From<RecoveryError> for Failure {
    fn from(error: RecoveryError) -> Self {
        let message = format!("{error}. Nothing was changed");
        match error {
            RecoveryError::Home(error) => error.into(),
            RecoveryError::Disk(error) => error.into(),
            RecoveryError::Interrupted(_) => Self::failed(error),
            RecoveryError::Failed(_) => Self::failed(message),
            RecoveryError::Standalone | RecoveryError::NoSuchPeer(_) => Self::usage(message),
            RecoveryError::NoBootRecord
            | RecoveryError::PeerIsRunning(_)
            | RecoveryError::NotDestroyed(_)
            | RecoveryError::UnknownMachine(_) => Self::refused(message),
            RecoveryError::Plan(_, shares) => Self::refused(message + &shares),
        }
    }
}

impl RecoveryError {
    fn failed(error: impl std::fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Runs one cosigner's attempt at a cluster recovery. Has the operator `confirm` the recovery of the
/// participants, then agrees on the plan and writes it, unless this cosigner is left out.
/// `keeps_waiting` is called while participants are missing.
pub fn recover_cluster(
    home: &Home,
    locked: &LockedState,
    destroyed: &BTreeSet<MemberId>,
    drops_unmatched: bool,
    confirm: impl FnOnce(&BTreeSet<MemberId>) -> Result<(), Failure>,
    keeps_waiting: impl FnMut(&Missing) -> bool,
) -> Result<Plan, Failure> {
    // Check everything that needs no peer before asking the operator.
    let next_identity = Identity::generate().map_err(RecoveryError::failed)?;
    let own = Participant::prepare(home, locked, destroyed, drops_unmatched, next_identity)?;
    let listener = listen::open("[node] listen", own.listen).map_err(RecoveryError::failed)?;
    confirm(&own.offer.participants)?;

    let KnownMembers { me, cluster, certificates } = &own.members;
    let accepted = certificates.clone().for_cluster_recovery();
    let setup = |it| command_setup(cluster, *me, &own.identity, it).map_err(RecoveryError::Failed);
    let (listening, dialling) = (setup(accepted.clone().with_visitors(*me))?, setup(accepted)?);
    let plan = exchange::agree(listener, listening, dialling, own.offer.clone(), keeps_waiting)?;

    own.write(&plan)?;
    Ok(plan)
}

/// What one cosigner offers in a cluster recovery, and the disk to which it writes the plan.
pub struct Participant<'h> {
    home: &'h Home,
    state: &'h Store,
    disk: StoppedDisk<'h>,
    listen: SocketAddr,
    members: KnownMembers,
    /// The machine's first identity, which all its backups have.
    identity: Identity,
    next_identity: Identity,
    keys: HomeKeys,
    pub offer: Offer,
}

impl<'h> Participant<'h> {
    /// `next_identity` replaces this cosigner's certificate.
    pub fn prepare(
        home: &'h Home,
        locked: &'h LockedState,
        destroyed: &BTreeSet<MemberId>,
        drops_unmatched: bool,
        next_identity: Identity,
    ) -> Result<Self, RecoveryError> {
        let (Some(own), Some(state), Some(mut members)) =
            (&locked.settings.node, &locked.state, known_members(home)?)
        else {
            return Err(RecoveryError::Standalone);
        };
        let all: BTreeSet<MemberId> = members.cluster.members().keys().copied().collect();
        if let Some(member) = destroyed.iter().find(|it| **it == own.id || !all.contains(it)) {
            return Err(RecoveryError::NoSuchPeer(*member));
        }

        let disk = StoppedDisk::open(home, locked)?;
        if !disk.can_be_proven() {
            return Err(RecoveryError::NoBootRecord);
        }

        let keystore = open_keys(home, own)?;
        let identity = keystore.identity().map_err(LoadError::from)?;
        let keys = HomeKeys::read(home, keystore)?;
        let identity = Identity::from_bytes(&identity).map_err(RecoveryError::failed)?;
        members.certificates.set_own(own.id, identity.pin(), []).map_err(RecoveryError::failed)?;

        let known = members.certificates.iter();
        let offer = Offer {
            participants: &all - destroyed,
            certificate: next_identity.pin(),
            previous_certificates: known
                .flat_map(|(member, had)| had.all().map(move |pin| (member, pin)))
                .collect(),
            keys: keys.offers(home, &locked.settings, state)?,
            member_list: render_cluster(&members.cluster),
            drops_unmatched,
        };
        let listen = own.listen;
        Ok(Self { home, state, disk, listen, members, identity, next_identity, keys, offer })
    }

    /// Writes the plan on which all participants have agreed, unless it leaves this cosigner out.
    pub fn write(self, plan: &Plan) -> Result<(), RecoveryError> {
        let Self { home, state, disk, members, next_identity, keys, .. } = self;
        let KnownMembers { me, cluster, mut certificates } = members;
        if plan.left_out.contains_key(&me) {
            return Ok(());
        }

        for member in cluster.members().keys().copied() {
            let (current, previous) =
                (plan.certificate(member), plan.previous_certificates(member));
            certificates.replace_all(member, current, previous).map_err(RecoveryError::failed)?;
        }

        let stopped = plan.keys.iter().map(|key| (&key.chain, key.key, key.record(home.now())));
        let isolate = || -> Result<(), PersistError> {
            store_recovery(home)?;
            // Between these two writes of certificates, neither previous nor recovered peers connect.
            write_certificates(home, &cluster, &certificates)?;
            keys.keep_planned_shares(home, plan)?;
            recreate_cluster(state, &plan.participants())?;
            write_approval(home, None)?;
            remove_secret(&home.next_certificate_key())?;
            Ok(replace_private(&home.certificate_key(), &next_identity.to_bytes())?)
        };
        disk.recover(stopped, isolate).map_err(RecoveryError::Interrupted)
    }
}
