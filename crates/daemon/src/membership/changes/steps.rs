//! Advances an approved change step by step, as the progress of the peers permits.
//!
//! The current members approve the [change](cosigner_engine::custody::Change), and then accept the
//! new certificates. Unless it only rotates a certificate, one cosigner then leads a reshare of
//! every split key. Finally, the leaving members are removed from the member list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cosigner_core::types::{ChainId, Cluster, MemberId, members_and_verb, name_members};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Change, CustodyError, Role, STOPPED_ALONE_REMEDY};
use cosigner_engine::log::{info, warn};
use cosigner_engine::wire_text::Inability;
use cosigner_home::Home;
use cosigner_home::commands::MemberChange;
use cosigner_home::config::{Overrides, validator_table, with_tables};
use cosigner_home::directory::{Approval, NodeAddresses};
use cosigner_home::identities::{read_certificate_key, use_next_certificate};
use cosigner_monitor::ChangeStatus;

use super::calls::Progress;
use super::{ChangeKeeper, joining, roster_of};
use crate::control::{CertificateChange, Reload};
use crate::lifecycle::reload::SettingsText;
use crate::shares::requests::IsLeading;

/// How often the peers are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of reshare attempts per approval. Each failed attempt may leave a generation
/// of shares behind.
const MAX_RESHARE_ATTEMPTS: u32 = 5;

/// The delay after a failed attempt, which is multiplied by the number of failures.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// What this cosigner does next, given the progress of all cosigners.
enum NextAction {
    Wait(ChangeStatus),
    Lead,
    Done,
}

/// The results of leading the reshare since the operator's last approval.
#[derive(Default)]
struct ReshareAttempts {
    failures: u32,
    last_failure: String,
    /// The chains that need no further attempt.
    reshared: BTreeSet<ChainId>,
    has_succeeded: bool,
}

fn waiting_status(text: impl Into<String>, remedy: &str) -> ChangeStatus {
    ChangeStatus { text: text.into(), remedy: remedy.to_owned() }
}

fn creating_status() -> ChangeStatus {
    waiting_status(
        "all cosigners have approved, and the new shares are being created",
        "wait a moment",
    )
}

impl ChangeKeeper {
    /// Advances each approved change. Runs for the lifetime of the process.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut approvals = self.approval.subscribe();
        let mut attempts = ReshareAttempts::default();
        loop {
            let approval = approvals.borrow_and_update().clone();
            if let Some(approval) = &approval {
                let status = match self.advance(approval).await {
                    Ok(NextAction::Wait(status)) => Some(status),
                    Ok(NextAction::Lead) => Some(self.lead(&approval.change, &mut attempts).await),
                    Ok(NextAction::Done) => None,
                    Err(error) => Some(waiting_status(
                        error.to_string(),
                        "fix the error, and the change will continue automatically",
                    )),
                };
                self.publish_status(status);
            }

            tokio::select! {
                _ = approvals.changed() => attempts = ReshareAttempts::default(),
                () = tokio::time::sleep(POLL_INTERVAL), if approval.is_some() => {}
            }
        }
    }

    fn publish_status(&self, status: Option<ChangeStatus>) {
        // The approval may have been withdrawn in the meantime.
        let status = status.filter(|_| self.change().is_some());
        if self.status.send_replace(status.clone()) != status
            && let Some(ChangeStatus { text, .. }) = status
        {
            info!("approved change: {text}");
        }
    }

    /// Polls all peers, and takes the steps that this cosigner can take on its own.
    async fn advance(&self, approval: &Approval) -> Result<NextAction, CallError> {
        let me = self.context.me;
        let change = &approval.change;
        let mut progress = self.ask_all(Some(change)).await;

        let _acting = self.acting.lock().await;
        if self.change().as_ref() != Some(change) {
            return Ok(NextAction::Done);
        }

        let list = self.list().await?;
        let roster = roster_of(&list, &self.certificates());
        if !change.starts_from(&list, &roster) {
            warn!(
                "discarded the approved change: the members or keys have changed since it was \
                 proposed"
            );
            return self.store(None).await.map(|()| NextAction::Done);
        }

        progress.insert(me, self.progress(Some(change)).await);
        let is_done = |member: &MemberId| progress.get(member).is_some_and(|peer| peer.is_done);
        // A leaving cosigner cannot wait for the others, because they stop talking to it once it is
        // removed.
        if change.staying().iter().all(is_done) || (change.leaving.contains(&me) && is_done(&me)) {
            return self.finish(approval).await.map(|()| NextAction::Done);
        }

        // First, the current members approve. Then they accept the new machines, which can join and
        // start.
        let offline_leavers = change
            .leaving
            .iter()
            .filter(|member| !progress.contains_key(member))
            .copied()
            .collect();
        let (new, current): (BTreeSet<_>, BTreeSet<_>) = change
            .approvers(&list, &offline_leavers)
            .into_iter()
            .partition(|member| change.is_new(*member));
        if let Some(status) = missing_approvals(change, &current, &progress) {
            return Ok(NextAction::Wait(status));
        }

        if let Some(status) = self.replacement_obstacle(change).await? {
            return Ok(NextAction::Wait(status));
        }
        self.accept_machines(change).await?;
        if change.is_rotation() {
            return self.rotate_certificate(change, &progress).await.map(NextAction::Wait);
        }

        for chain in change.thresholds.keys() {
            self.context.shares.approve_reshare(chain, &change.reshare_request(chain)).await?;
        }

        if let Some(status) = missing_approvals(change, &new, &progress) {
            return Ok(NextAction::Wait(status));
        }
        // A new member must finish its first state recovery before the holders change. Afterwards,
        // that recovery would wait for members that have left.
        if let Some(member) =
            new.iter().find(|member| progress.get(member).is_some_and(|peer| !peer.is_proven))
        {
            let text = format!("cosigner {member} is still in state recovery");
            return Ok(NextAction::Wait(waiting_status(
                text,
                "run `cosigner status` on that cosigner to see what it is waiting for",
            )));
        }

        let have_accepted =
            current.iter().all(|member| progress.get(member).is_some_and(|peer| peer.accepts));
        Ok(self.next_reshare_action(
            change,
            &list,
            have_accepted && change.has_its_machines(&roster),
        ))
    }

    fn next_reshare_action(&self, change: &Change, list: &Cluster, are_ready: bool) -> NextAction {
        match change.leader(list) {
            Some(leader) if leader == self.context.me && are_ready => NextAction::Lead,
            Some(leader) => NextAction::Wait(waiting_status(
                format!(
                    "all cosigners have approved, and cosigner {leader} is creating the new \
                     shares"
                ),
                &format!("if this lasts, run `cosigner status` on cosigner {leader}"),
            )),
            None => NextAction::Wait(waiting_status(
                "none of the remaining cosigners has a share",
                "run `cosigner approve --withdraw`",
            )),
        }
    }

    /// Accepting a replacement cuts its predecessor off, so the others must be able to sign. That
    /// also holds if the predecessor is offline, because it may only be restarting.
    async fn replacement_obstacle(
        &self,
        change: &Change,
    ) -> Result<Option<ChangeStatus>, CallError> {
        let known = self.certificates();
        let machines = change.machines.iter().filter(|machine| {
            machine.role == Role::Replaces && !known.accepts(machine.member, machine.certificate)
        });
        let replaced: BTreeSet<MemberId> = machines.map(|machine| machine.member).collect();
        if replaced.is_empty() {
            return Ok(None);
        }

        let engine = self.context.shares.share_store().host.snapshot().await?;
        let short_chain = engine.chains.iter().find(|(chain, own)| {
            // A peer may be connected before it has reported.
            let can_sign = |member: &&MemberId| match engine.reachable.get(member) {
                Some(peer) => {
                    peer.key_ready.contains_key(*chain) && !peer.unable.contains_key(*chain)
                }
                None => **member == self.context.me && own.unable.is_none(),
            };
            let able = own.holders.difference(&replaced).filter(can_sign).count();
            own.threshold.is_some_and(|threshold| able < threshold.t().into())
        });

        Ok(short_chain.map(|(chain, own)| {
            let peers =
                engine.reachable.iter().map(|(member, peer)| (member, peer.unable.get(chain)));
            let mut reasons = peers.chain([(&self.context.me, own.unable.as_ref())]);
            let unable = reasons.find_map(|(member, reason)| {
                Some((member, Inability::parse(reason.filter(|_| !replaced.contains(member))?)))
            });

            let without = name_members(&replaced);
            let text = format!("too few cosigners can sign for chain {chain} without {without}");
            let Some((member, Inability { cause, remedy })) = unable else {
                return waiting_status(text, "start the other cosigners");
            };
            waiting_status(
                format!("{text}. Cosigner {member} cannot, because {cause}"),
                &format!(
                    "{}. A reload that waits for a lost cosigner needs --force",
                    remedy.unwrap_or("check its log")
                ),
            )
        }))
    }

    async fn accept_machines(&self, change: &Change) -> Result<(), CallError> {
        let known = self.certificates();
        let is_new = change.machines.iter().any(|machine| known.get(machine.member).is_none());
        if is_new && let Some(joining) = joining(change) {
            self.context.members.change(joining).await?;
        }

        for machine in change
            .machines
            .iter()
            .filter(|machine| machine.role != Role::Joins && machine.member != self.context.me)
        {
            let member = machine.member;
            let certificate = machine.certificate;
            if known.accepts(member, certificate) {
                continue;
            }

            if machine.role == Role::Replaces {
                self.move_member(member, &machine.address).await?;
            }
            self.context
                .certificates
                .change(CertificateChange::Accept { member, certificate })
                .await?;
        }
        Ok(())
    }

    /// Switches to this cosigner's next certificate, if the change rotates it and all peers accept
    /// it.
    async fn rotate_certificate(
        &self,
        change: &Change,
        progress: &BTreeMap<MemberId, Progress>,
    ) -> Result<ChangeStatus, CallError> {
        let me = self.context.me;
        let is_accepted = progress.iter().all(|(member, peer)| *member == me || peer.accepts);
        let own = change.machine(me).map(|machine| machine.certificate);

        if let Some(own) =
            own.filter(|own| is_accepted && self.certificates().current(me) != Some(*own))
        {
            let switch_certificate = self.in_home(move |home| {
                let next = read_certificate_key(&home.next_certificate_key())
                    .map_err(CallError::failed)?;
                let is_next = next.is_some_and(|next| next.pin() == own);
                if is_next {
                    use_next_certificate(home).map(|()| true).map_err(CallError::failed)
                } else {
                    Ok(false)
                }
            });
            if switch_certificate.await? {
                self.context.reloader.request(Reload::Asked).await?;
            }
            self.context.reloader.outcome()?;
        }

        Ok(waiting_status(
            "all cosigners have approved, and the proposer is restarting with its new certificate",
            "wait a moment",
        ))
    }

    /// Leads a reshare of every key, as `cosigner reshare` does.
    async fn lead(&self, change: &Change, attempts: &mut ReshareAttempts) -> ChangeStatus {
        if attempts.failures >= MAX_RESHARE_ATTEMPTS {
            let text = format!("could not create the new shares: {}", attempts.last_failure);
            return waiting_status(
                text,
                &format!(
                    "fix the error, then run `cosigner approve` again on cosigner {}",
                    self.context.me
                ),
            );
        }
        if attempts.has_succeeded {
            return waiting_status(
                "the new shares are active, and the cosigners are finishing the \
                 change",
                "wait a moment",
            );
        }

        if self.is_peer_leading(change).await {
            return waiting_status(
                "a command on another cosigner is creating shares",
                "wait a moment",
            );
        }

        self.is_leading.store(true, Ordering::SeqCst);
        let result = self.reshare_all(change, &mut attempts.reshared).await;
        let restart_messages = self.context.reloader.wait_until_peers_serve().await;
        restart_messages.iter().for_each(|message| info!("{message}"));
        self.is_leading.store(false, Ordering::SeqCst);

        match result {
            Ok(()) => attempts.has_succeeded = true,
            // A new member had to restart before the next one can get its share.
            Err(CustodyError::NotServing(_)) if !restart_messages.is_empty() => {}
            // No shares were created, so waiting leaves nothing behind.
            Err(CustodyError::NotServing(idle)) => {
                let subject = members_and_verb(&idle, "is", "are");
                return waiting_status(
                    format!("{subject} needed for the next step, but not signing yet"),
                    "run `cosigner status` there. The change continues once that is fixed",
                );
            }
            Err(CustodyError::StoppedAlone { chain, members }) => {
                let text = format!(
                    "chain {chain} has a ceiling or stop that is only on {}, and could spread",
                    name_members(&members)
                );
                return waiting_status(text, STOPPED_ALONE_REMEDY);
            }
            // A peer has approved, but passes that on to its share maker only at its next poll.
            Err(error) if error.waits_for_others().is_some() => {
                return waiting_status(error.to_string(), "wait a moment");
            }
            // This cosigner's disk was rolled back in the meantime. A retry cannot help, and no
            // command is waiting for the error, so the status names the remedy.
            Err(CustodyError::Outdated(others)) => {
                let text = format!(
                    "cosigner {} must create the new shares, but its own shares are stale",
                    self.context.me
                );
                let remedy = format!("run `cosigner reshare` on one of {}", name_members(&others));
                return waiting_status(text, &remedy);
            }
            Err(error) => {
                warn!(why = %error, "approved change: could not create the new shares");
                attempts.failures = attempts.failures.saturating_add(1);
                attempts.last_failure = error.to_string();
                tokio::time::sleep(RETRY_DELAY.saturating_mul(attempts.failures)).await;
            }
        }
        creating_status()
    }

    /// If this cosigner's shares are stale, an operator runs `reshare` on a peer. A second run would
    /// abort that one. A leaving member is not asked, so that it cannot block its removal.
    async fn is_peer_leading(&self, change: &Change) -> bool {
        let mut peers = change.staying();
        peers.remove(&self.context.me);
        let replies = self.context.peers.ask_all(Vec::from_iter(peers), &IsLeading).await;
        replies.into_values().any(|is_leading| is_leading)
    }

    async fn reshare_all(
        &self,
        change: &Change,
        reshared: &mut BTreeSet<ChainId>,
    ) -> Result<(), CustodyError> {
        for chain in change.thresholds.keys() {
            if reshared.contains(chain) {
                continue;
            }
            // Leading a reshare also approves it, so a withdrawn change must not get this far.
            if self.change().as_ref() != Some(change) {
                return Err(CustodyError::NotApproved);
            }
            // An attempt that only finds the same obstacle again must not replace its status.
            let log_step = |message| {
                self.publish_status(Some(creating_status()));
                info!(%chain, "{message}");
            };
            self.context.shares.reshare(chain, &change.reshare_request(chain), &log_step).await?;
            reshared.insert(chain.clone());
        }
        Ok(())
    }

    async fn finish(
        &self,
        Approval { change, validators, .. }: &Approval,
    ) -> Result<(), CallError> {
        if change.leaving.contains(&self.context.me) {
            self.disconnect_nodes_if_removed().await;
        } else if !change.leaving.is_empty() {
            self.notify_leaving_members(change).await;
            let leaving = change.leaving.iter().copied().collect();
            self.context.members.change(MemberChange::Remove(leaving)).await?;
        }

        let nodes = validators.clone();
        let add_nodes = move |home: &Home, current: &str| with_nodes(home, current, &nodes);
        let has_added_nodes = self.context.reloader.edit_settings(add_nodes).await?;
        self.store(None).await?;
        info!("the approved change is complete");

        if !change.is_rotation() {
            // After a cluster recovery, even the leader may have received its first share of a key.
            let reload = if has_added_nodes { Reload::Asked } else { Reload::ForShares };
            // The reloader logs a refusal.
            let _ = self.context.reloader.request(reload).await;
        }
        Ok(())
    }
}

/// Returns a waiting status if any of `members` has not approved the change or has not answered.
fn missing_approvals(
    change: &Change,
    members: &BTreeSet<MemberId>,
    progress: &BTreeMap<MemberId, Progress>,
) -> Option<ChangeStatus> {
    let (online, offline): (Vec<MemberId>, Vec<MemberId>) =
        members.iter().partition(|member| progress.contains_key(member));
    let has_approved = |member: &MemberId| {
        progress.get(member).is_some_and(|peer| peer.approved.as_ref() == Some(change))
    };
    let unapproved: Vec<MemberId> =
        online.into_iter().filter(|member| !has_approved(member)).collect();
    if !unapproved.is_empty() {
        let text = format!("{} not approved it yet", members_and_verb(&unapproved, "has", "have"));
        return Some(waiting_status(
            text,
            "run `cosigner approve` on each cosigner that has not approved. To withdraw an \
             approval, add `--withdraw`",
        ));
    }

    let remedy = if offline.iter().all(|member| change.is_new(*member)) {
        "wait for `cosigner join` to finish on each new machine, then start the service on it"
    } else {
        "start the cosigners that are offline"
    };
    (!offline.is_empty()).then(|| {
        waiting_status(format!("{} not answer", members_and_verb(&offline, "does", "do")), remedy)
    })
}

/// Adds node addresses to the settings of the chains that have none. `None` if it adds none.
fn with_nodes(
    home: &Home,
    current: &str,
    nodes: &NodeAddresses,
) -> Result<Option<SettingsText>, CallError> {
    if nodes.is_empty() {
        return Ok(None);
    }

    let settings = home.settings_in(current, &Overrides::default())?;
    let has_no_node = |chain: &ChainId| {
        settings.chains.iter().any(|configured| configured.id == *chain)
            && settings.validators.iter().all(|node| node.chain != *chain)
    };
    let new = nodes.iter().filter(|(chain, _)| has_no_node(chain));
    let tables: String = new.map(|(chain, address)| validator_table(chain, address)).collect();
    if tables.is_empty() {
        return Ok(None);
    }

    let next = with_tables(current, tables.trim_start());
    home.settings_in(&next, &Overrides::default())?;
    Ok(Some(next))
}
