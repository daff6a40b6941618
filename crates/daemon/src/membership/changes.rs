//! Tracks a membership or certificate [change](cosigner_engine::custody::Change) from the local
//! operator's approval until it is complete.
//!
//! A cosigner stores only its own operator's approval, and changes nothing until all current
//! members whose approval is required have given it. It then performs the steps of `member add`,
//! `certificate accept`, `reshare` and `member remove` itself. Reports from peers determine only
//! when it continues, never what it does.
//!
//! - `calls`: the calls between cosigners.
//! - `mistakes`: valid changes that the operator cannot have meant.
//! - `steps`: the loop that advances an approved change.
//! - `welcome`: the data that a new machine receives.

mod calls;
mod mistakes;
mod steps;
mod welcome;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cosigner_core::types::{Cluster, MemberId};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Action, Change, Machine, Pending, Role, Roster};
use cosigner_engine::log::{info, warn};
use cosigner_engine::protocol::Certificates;
use cosigner_engine::signing::Start;
use cosigner_home::Home;
use cosigner_home::commands::{MemberChange, NewMember, without_ended_whole_keys};
use cosigner_home::directory::{Approval, NodeAddresses, read_approval, write_approval};
use cosigner_monitor::ChangeStatus;
use cosigner_net::node::Control;
use tokio::sync::{Mutex, watch};

use crate::control::{ApproveChange, CertificateChange, Changed};
use crate::lifecycle::reload::Reloader;
use crate::membership::certificates::CertificateKeeper;
use crate::membership::members::MemberListUpdater;
use crate::runtime::blocking::run_blocking;
use crate::runtime::peer_calls::PeerCaller;
use crate::shares::maker::ShareMaker;
use crate::shares::requests::ShareRequests;
pub(crate) use calls::{Leave, Moved, ShowProgress};
pub(crate) use welcome::WELCOME;
pub use welcome::{Welcome, ask_for_welcomes};

/// The components that are needed to apply a change.
pub(crate) struct ChangeContext {
    pub(crate) home: Home,
    pub(crate) me: MemberId,
    pub(crate) peers: PeerCaller,
    pub(crate) certificates: CertificateKeeper,
    pub(crate) members: MemberListUpdater<PeerCaller>,
    pub(crate) shares: Arc<ShareMaker>,
    pub(crate) share_requests: Arc<ShareRequests>,
    pub(crate) reloader: Reloader,
    pub(crate) control: Control,
}

pub(crate) struct ChangeKeeper {
    context: ChangeContext,
    approval: watch::Sender<Option<Approval>>,
    /// Held while the approval changes, and while the keeper acts on it.
    acting: Mutex<()>,
    /// Whether this cosigner is leading the change's reshare.
    is_leading: AtomicBool,
    is_removed: AtomicBool,
    /// What the change is waiting for.
    pub(crate) status: watch::Sender<Option<ChangeStatus>>,
}

/// Identifies the members by their current certificates.
pub fn roster_of(list: &Cluster, certificates: &Certificates) -> Roster {
    let members = certificates.iter().map(|(member, pins)| (member, pins.current)).collect();
    Roster { name: list.members_hash(), members }
}

/// Returns the member list that a change applies to. When members join, the whole keys of removed
/// chains are dropped from the list.
pub fn list_for(home: &Home, has_joining: bool) -> Result<Cluster, CallError> {
    let list = home.cluster()?;
    Ok(if has_joining { without_ended_whole_keys(home, &list) } else { list })
}

/// Refuses a change that this cosigner could not apply.
pub fn check_change(
    home: &Home,
    me: MemberId,
    certificates: &Certificates,
    change: &Change,
) -> Result<(), CallError> {
    let joining = joining(change);
    let list = list_for(home, joining.is_some())?;
    change.check(&list, &roster_of(&list, certificates)).map_err(CallError::rejected)?;

    let extended_list = joining
        .map(|addition| addition.apply(&list, certificates, me))
        .transpose()
        .map_err(CallError::Rejected)?
        .flatten();
    for machine in &change.machines {
        let member = machine.member;
        let certificate = machine.certificate;
        match machine.role {
            Role::Joins
                if extended_list.as_ref().unwrap_or(&list).member_by_pin(certificate)
                    != Some(member) =>
            {
                return Err(CallError::Rejected(format!(
                    "{} would not get member ID {member} in this cosigner's member \
                     list",
                    machine.address
                )));
            }
            Role::Joins => {}
            Role::Replaces if member == me && certificates.current(me) != Some(certificate) => {
                return Err(CallError::Rejected(format!(
                    "the change replaces this cosigner (member {me}) with another machine. If that \
                     is intended, stop this cosigner permanently"
                )));
            }
            Role::Replaces if change.thresholds.len() < list.keys().len() => {
                return Err(CallError::rejected(
                    "a cosigner cannot be replaced in a cluster that has a whole key",
                ));
            }
            Role::Replaces | Role::Renews => {
                certificates.clone().accept(member, certificate).map_err(CallError::rejected)?;
            }
        }
    }
    Ok(())
}

/// Returns the addition of the change's joining machines, or `None` if no machine joins.
fn joining(change: &Change) -> Option<MemberChange> {
    let joining = change.machines.iter().filter(|machine| machine.role == Role::Joins);
    let joining = joining.map(|machine| NewMember {
        address: machine.address.clone(),
        certificate: machine.certificate,
    });
    let joining: Vec<NewMember> = joining.collect();
    if joining.is_empty() { None } else { Some(MemberChange::Add(joining)) }
}

/// Restores the stored approval after a process restart, or at the first start. After a reboot or a
/// rollback, the approval is discarded, because it may have been withdrawn since.
fn restore_approval(home: &Home, start: &Start) -> Option<Approval> {
    let stored = read_approval(home)?;
    let is_kept = stored.is_before_first_start || matches!(start, Start::StateCurrent(_));
    let kept = is_kept.then_some(Approval { is_before_first_start: false, ..stored });
    if !is_kept {
        info!("discarded an approval from before this start. Run `cosigner approve` again");
    }

    let written = write_approval(home, kept.as_ref());
    written
        .inspect_err(|error| warn!(why = %error, "cannot store an approval, so it was discarded"))
        .ok()?;
    kept
}

impl ChangeKeeper {
    /// Starts the keeper, which continues with a change that was approved before this start.
    pub(crate) fn start(context: ChangeContext, start: &Start) -> Arc<Self> {
        let keeper = Arc::new(Self {
            approval: watch::Sender::new(restore_approval(&context.home, start)),
            context,
            acting: Mutex::default(),
            is_leading: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            status: watch::Sender::new(None),
        });
        tokio::spawn(Arc::clone(&keeper).run());
        keeper
    }

    /// Whether this cosigner has left the cluster while this process was running.
    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::SeqCst)
    }

    /// The changes that this cosigner or its peers have approved.
    pub(crate) async fn proposals(&self) -> Vec<Pending> {
        let own = self.change().map(|change| (self.context.me, change));
        let others = self.ask_all(None).await.into_iter();
        let others = others.filter_map(|(member, progress)| Some((member, progress.approved?)));
        let approvals = own.into_iter().chain(others);

        let mut all = Pending::from_approvals(
            approvals.map(|(member, change)| (member, Action::Membership(change))),
        );
        for pending in &mut all {
            if let Action::Membership(change) = &pending.action {
                pending.problem = self.check(change).await.err().map(|error| error.to_string());
            }
        }
        all
    }

    pub(crate) async fn approve(
        &self,
        ApproveChange(change): ApproveChange,
    ) -> Result<Changed, CallError> {
        self.check(&change).await?;
        if self.change().is_none() {
            self.check_mistakes(&change).await?;
        }

        let _acting = self.acting.lock().await;
        let previous_approval = self.approval.borrow().clone();
        if previous_approval.as_ref().is_some_and(|approval| approval.change != change) {
            return Err(CallError::rejected(
                "this cosigner has already approved a different change. Run `cosigner approve` to \
                 see it, and add --withdraw to withdraw that approval",
            ));
        }

        let machines: Vec<&str> =
            change.machines.iter().map(|machine| machine.address.as_str()).collect();
        let leaving: Vec<u16> = change.leaving.iter().map(|member| member.get()).collect();
        info!(?machines, ?leaving, "approved a change");
        let changed = previous_approval.is_none();
        let new =
            Approval { change, is_before_first_start: false, validators: NodeAddresses::new() };
        self.store(previous_approval.or(Some(new))).await?;
        Ok(Changed { changed })
    }

    pub(crate) async fn withdraw(&self) -> Result<(), CallError> {
        let _acting = self.acting.lock().await;
        let Some(change) = self.change() else {
            return Ok(());
        };

        // Cancel the change's unused certificates. A replacement machine that stayed accepted would
        // get a share in the next reshare.
        let known = self.certificates();
        let is_unused = |machine: &&Machine| {
            known.get(machine.member).is_some_and(|pins| pins.next == Some(machine.certificate))
        };
        for &Machine { member, .. } in change.machines.iter().filter(is_unused) {
            self.context.certificates.change(CertificateChange::Cancel { member }).await?;
        }

        self.store(None).await
    }

    /// Stores or clears the approval. The caller must hold `acting`.
    async fn store(&self, approval: Option<Approval>) -> Result<(), CallError> {
        // I8: count this change first. An earlier copy of this disk is then detected as rolled
        // back, and cannot bring an approval back.
        self.context.shares.share_store().host.count_change().await?;
        let stored = approval.clone();
        self.in_home(move |home| write_approval(home, stored.as_ref()).map_err(CallError::failed))
            .await?;

        if approval.is_none() {
            self.context.shares.clear_approvals();
            self.status.send_replace(None);
        }
        self.approval.send_replace(approval);
        Ok(())
    }

    pub(crate) fn change(&self) -> Option<Change> {
        self.approval.borrow().as_ref().map(|approval| approval.change.clone())
    }

    fn certificates(&self) -> Certificates {
        self.context.certificates.certificates.borrow().clone()
    }

    async fn check(&self, change: &Change) -> Result<(), CallError> {
        let me = self.context.me;
        let certificates = self.certificates();
        let change = change.clone();
        self.in_home(move |home| check_change(home, me, &certificates, &change)).await
    }

    async fn list(&self) -> Result<Cluster, CallError> {
        self.in_home(|home| home.cluster().map_err(CallError::failed)).await
    }

    /// Runs blocking file access to the home directory on another thread.
    async fn in_home<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Home) -> Result<T, CallError> + Send + 'static,
    ) -> Result<T, CallError> {
        let home = self.context.home.clone();
        run_blocking(move || action(&home)).await
    }
}
