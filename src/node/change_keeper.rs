//! The change that the operator of this member has approved, from his approval until it is done.
//!
//! Nothing is stored of other members' proposals, and nothing changes here before all present members have approved. Then each member
//! does for itself what `member add`, `certificate accept`, `reshare` and `member remove` would: what others say only tells it when.
//!
//! - `calls`: what members ask each other.
//! - `mistakes`: valid changes that the operator cannot have meant.
//! - `steps`: the next step, once in a while.
//! - `welcome`: what a new machine is told.

mod calls;
mod mistakes;
mod steps;
mod welcome;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::certificate_keeper::CertificateKeeper;
use super::control_socket::ControlReply;
use super::control_socket::line::CertificateChange;
use super::member_keeper::MemberKeeper;
use super::reload::Reloader;
use super::share_calls::OtherMembers;
use super::share_maker::ShareMaker;
use crate::custody::{Change, Machine, Role, Roster};
use crate::home::{
    Approval, Home, MemberChange, NewMember, Validators, read_approval, without_ended_whole_keys,
    write_approval,
};
use crate::ops::ChangeStatus;
use crate::protocol::Certificates;
use crate::signing::Start;
use crate::types::{Cluster, ClusterKey, MemberId, name_members};
use crate::validator::Control;
use crate::watermark::{KeyState, peek};
pub(super) use calls::ChangeCall;
pub(super) use welcome::WELCOME;
pub use welcome::{Welcome, ask_for_welcomes};

/// What an operator asks of his own node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ChangeRequest {
    /// What is there to approve?
    Show,
    Approve(Change),
    Withdraw,
    /// This member is at another address: tell the others.
    Address(String),
}

/// What carries a change out.
pub(super) struct Parts {
    pub(super) home: Home,
    pub(super) me: MemberId,
    pub(super) others: OtherMembers,
    pub(super) certificates: CertificateKeeper,
    pub(super) members: MemberKeeper,
    pub(super) shares: Arc<ShareMaker>,
    pub(super) reloader: Reloader,
    pub(super) control: Control,
}

pub(super) struct ChangeKeeper {
    parts: Parts,
    approval: watch::Sender<Option<Approval>>,
    /// Held while the approval changes, or something is done because of it.
    acting: Mutex<()>,
    is_leading: AtomicBool,
    is_removed: AtomicBool,
    /// What the change waits for.
    pub(super) status: watch::Sender<Option<ChangeStatus>>,
}

/// The members by the certificates that they show now.
pub fn roster_of(list: &Cluster, certificates: &Certificates) -> Roster {
    let members = certificates.iter().map(|(member, it)| (member, it.present)).collect();
    Roster { name: list.members_hash(), members }
}

/// The list that a change goes by: the key of a chain that has ended, if it is whole, leaves it when members join.
pub fn list_for(home: &Home, has_joining: bool) -> Result<Cluster, String> {
    let list = home.cluster().map_err(text)?;
    Ok(if has_joining { without_ended_whole_keys(home, &list) } else { list })
}

/// Refuses a change that this member could not carry out.
pub fn check_change(
    home: &Home,
    me: MemberId,
    certificates: &Certificates,
    change: &Change,
) -> Result<(), String> {
    let joining = joining(change);
    let list = list_for(home, joining.is_some())?;
    change.check(&list, &roster_of(&list, certificates)).map_err(text)?;
    if change.machines.iter().any(|it| it.role != Role::Renews) {
        check_begun(home, &list)?;
    }
    let grown = joining.map(|it| it.apply(&list, certificates, me)).transpose()?.flatten();
    for machine in &change.machines {
        let (member, certificate) = (machine.member, machine.certificate);
        match machine.role {
            Role::Joins
                if grown.as_ref().unwrap_or(&list).member_by_pin(certificate) != Some(member) =>
            {
                return Err(format!(
                    "{} would not get member ID {member} in this cosigner's member \
                     list",
                    machine.address
                ));
            }
            Role::Joins => {}
            Role::Replaces if member == me && certificates.present(me) != Some(certificate) => {
                return Err(format!(
                    "the change replaces this cosigner (member {me}) with another machine. If that \
                     is intended, stop this cosigner permanently"
                ));
            }
            Role::Replaces if change.thresholds.len() < list.keys().len() => {
                return Err(
                    "a cosigner cannot be replaced in a cluster that has a whole key".to_owned()
                );
            }
            Role::Replaces | Role::Renews => {
                certificates.clone().accept(member, certificate).map_err(text)?;
            }
        }
    }
    Ok(())
}

/// A new machine would count the chain of a staged or suspended key as taken out.
fn check_begun(home: &Home, list: &Cluster) -> Result<(), String> {
    list.keys().values().try_for_each(|ClusterKey { chain, public_key, .. }| {
        let stored = peek(&home.watermarks(), chain, &public_key.id());
        let command = match stored.map(|stored| stored.record.state()) {
            Ok(KeyState::Staged) => "begin",
            Ok(KeyState::Suspended(_)) => "resume",
            _ => return Ok(()),
        };
        Err(format!(
            "chain {chain} is waiting for `cosigner {command}`. No machine can join until that is \
             done"
        ))
    })
}

fn joining(change: &Change) -> Option<MemberChange> {
    let joining = change.machines.iter().filter(|it| it.role == Role::Joins);
    let joining =
        joining.map(|it| NewMember { address: it.address.clone(), certificate: it.certificate });
    Some(joining.collect::<Vec<_>>()).filter(|all| !all.is_empty()).map(MemberChange::Add)
}

/// An approval outlives a restart, but not a reboot or a disk that went back: it may have been withdrawn since.
fn kept_approval(home: &Home, start: &Start) -> Option<Approval> {
    let stored = read_approval(home)?;
    let is_kept = stored.is_before_first_start || matches!(start, Start::StateCurrent(_));
    let kept = is_kept.then_some(Approval { is_before_first_start: false, ..stored });
    if !is_kept {
        info!("discarded an approval from before this start. Run `cosigner approve` again");
    }
    let written = write_approval(home, kept.as_ref());
    written.inspect_err(|why| warn!(%why, "cannot store an approval, so it was discarded")).ok()?;
    kept
}

impl ChangeKeeper {
    /// Goes on with what was approved before this start.
    pub(super) fn start(parts: Parts, start: &Start) -> Arc<Self> {
        let keeper = Arc::new(Self {
            approval: watch::Sender::new(kept_approval(&parts.home, start)),
            parts,
            acting: Mutex::default(),
            is_leading: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            status: watch::Sender::new(None),
        });
        tokio::spawn(Arc::clone(&keeper).carry_out());
        keeper
    }

    /// Whether this member has left the cluster while this process was running.
    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::SeqCst)
    }

    pub(super) async fn request(&self, request: ChangeRequest) -> ControlReply {
        let reply = match request {
            ChangeRequest::Show => self.show().await,
            ChangeRequest::Approve(change) => self.approve(change).await,
            ChangeRequest::Withdraw => self.withdraw().await,
            ChangeRequest::Address(address) => return self.tell_address(address).await,
        };
        reply.unwrap_or_else(|why| ControlReply::Unfit { why })
    }

    /// The one change that this member or others have approved.
    async fn show(&self) -> Result<ControlReply, String> {
        let own = self.change().map(|change| (self.parts.me, change));
        let others = self
            .ask_all(None)
            .await
            .into_iter()
            .filter_map(|(member, it)| Some((member, it.approved?)));
        let (mut all, mut unfit): (Vec<(Change, Vec<MemberId>)>, _) = (Vec::new(), BTreeMap::new());
        for (member, change) in own.into_iter().chain(others) {
            match (all.iter_mut().find(|(known, _)| *known == change), self.check(&change).await) {
                (Some((_, by)), _) => by.push(member),
                (None, Ok(())) => all.push((change, vec![member])),
                (None, Err(why)) => drop(unfit.insert(member, why)),
            }
        }
        match (all.as_slice(), unfit.first_key_value()) {
            ([(change, by)], _) => {
                Ok(ControlReply::Proposed { change: change.clone(), by: by.clone() })
            }
            ([], Some((member, why))) => Err(format!(
                "the change approved by cosigner {member} is not valid on this cosigner: {why}"
            )),
            ([], None) => {
                Err("nothing to approve: no reachable cosigner has a pending proposal. Start one \
                     with `cosigner propose` or `cosigner begin`"
                    .to_owned())
            }
            (several, _) => {
                let by: Vec<String> =
                    several.iter().map(|(_, by)| format!("one by {}", name_members(by))).collect();
                Err(format!(
                    "different changes are approved: {}. Run `cosigner approve --withdraw` on the \
                     cosigners that approved the wrong one, or repeat the correct `cosigner \
                     propose` command on this cosigner",
                    by.join(", ")
                ))
            }
        }
    }

    async fn approve(&self, change: Change) -> Result<ControlReply, String> {
        self.check(&change).await?;
        self.check_releases(&change).await?;
        if self.change().is_none() {
            self.check_mistakes(&change).await?;
        }
        let _acting = self.acting.lock().await;
        let before = self.approval.borrow().clone();
        if before.as_ref().is_some_and(|it| it.change != change) {
            return Err(
                "this cosigner has already approved a different change. Run `cosigner approve` to \
                 see it, or `cosigner approve --withdraw` to withdraw that approval"
                    .to_owned(),
            );
        }
        let machines: Vec<&str> = change.machines.iter().map(|it| it.address.as_str()).collect();
        let leaving: Vec<u16> = change.leaving.iter().map(|member| member.get()).collect();
        info!(?machines, ?leaving, "approved a change");
        let changed = before.is_none();
        let new = Approval { change, is_before_first_start: false, validators: Validators::new() };
        self.store(before.or(Some(new))).await?;
        Ok(ControlReply::Changed { changed })
    }

    async fn withdraw(&self) -> Result<ControlReply, String> {
        let _acting = self.acting.lock().await;
        let Some(change) = self.change() else {
            return Ok(ControlReply::Changed { changed: false });
        };
        // A machine that is accepted in the place of a member would get a share with the next renewal.
        let known = self.certificates();
        let is_unused =
            |it: &&Machine| known.of(it.member).is_some_and(|of| of.next == Some(it.certificate));
        for &Machine { member, .. } in change.machines.iter().filter(is_unused) {
            done(self.parts.certificates.change(&CertificateChange::Cancel { member }).await)?;
        }
        self.store(None).await.map(|()| ControlReply::Changed { changed: true })
    }

    /// Call it with `acting` held.
    async fn store(&self, approval: Option<Approval>) -> Result<(), String> {
        // I8: a copy of this disk from before counts as older, and so brings no approval back.
        self.parts.shares.vault().count_change().await?;
        let stored = approval.clone();
        self.in_home(move |home| write_approval(home, stored.as_ref()).map_err(text)).await?;
        if approval.is_none() {
            self.parts.shares.forget_agreed();
            self.status.send_replace(None);
        }
        self.approval.send_replace(approval);
        Ok(())
    }

    fn change(&self) -> Option<Change> {
        self.approval.borrow().as_ref().map(|it| it.change.clone())
    }

    fn certificates(&self) -> Certificates {
        self.parts.certificates.certificates.borrow().clone()
    }

    async fn check(&self, change: &Change) -> Result<(), String> {
        let (me, certificates, change) = (self.parts.me, self.certificates(), change.clone());
        self.in_home(move |home| check_change(home, me, &certificates, &change)).await
    }

    async fn list(&self) -> Result<Cluster, String> {
        self.in_home(|home| home.cluster().map_err(text)).await
    }

    async fn in_home<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Home) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let home = self.parts.home.clone();
        spawn_blocking(move || action(&home)).await.map_err(text)?
    }
}

/// What another part of the node has answered.
fn done(reply: ControlReply) -> Result<(), String> {
    match reply {
        ControlReply::Unfit { why } | ControlReply::Failed { why } => Err(why),
        _ => Ok(()),
    }
}

fn text(why: impl Display) -> String {
    why.to_string()
}
