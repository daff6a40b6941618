//! Carries an approved change out, as far as the other members are with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{info, warn};

use super::calls::Progress;
use super::{ChangeKeeper, done, joining, roster_of, text};
use crate::config::{Overrides, validator_table, with_tables};
use crate::custody::{Change, CustodyError, Role};
use crate::fs::replace;
use crate::home::{
    Approval, Home, MemberChange, Validators, read_certificate_key, use_next_certificate,
};
use crate::node::control_socket::line::CertificateChange;
use crate::node::reload::Reload;
use crate::ops::ChangeStatus;
use crate::types::{ChainId, Cluster, MemberId, members_and_verb, name_members};

/// How often the others are asked.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// How often new shares are tried for one approval. Each failed attempt may leave a generation of shares behind.
const MOST_ATTEMPTS: u32 = 5;

/// The pause after the first of them has failed; it grows with each.
const PAUSE: Duration = Duration::from_secs(2);

/// What a look at all members has found.
enum Next {
    Wait(ChangeStatus),
    Lead,
    Done,
}

/// How leading has gone since the operator has last approved.
#[derive(Default)]
struct Attempts {
    failures: u32,
    last_failure: String,
    has_succeeded: bool,
}

fn waits(text: impl Into<String>, remedy: &str) -> ChangeStatus {
    ChangeStatus { text: text.into(), remedy: remedy.to_owned() }
}

impl ChangeKeeper {
    /// Runs as long as the node.
    pub(super) async fn carry_out(self: Arc<Self>) {
        let (mut approvals, mut attempts) = (self.approval.subscribe(), Attempts::default());
        loop {
            let approval = approvals.borrow_and_update().clone();
            if let Some(approval) = &approval {
                let status = match self.look(approval).await {
                    Ok(Next::Wait(status)) => Some(status),
                    Ok(Next::Lead) => Some(self.lead(&approval.change, &mut attempts).await),
                    Ok(Next::Done) => None,
                    Err(why) => Some(waits(
                        why,
                        "fix the error, and the change will continue automatically",
                    )),
                };
                self.say(status);
            }
            tokio::select! {
                _ = approvals.changed() => attempts = Attempts::default(),
                () = tokio::time::sleep(LOOK_AGAIN), if approval.is_some() => {}
            }
        }
    }

    fn say(&self, status: Option<ChangeStatus>) {
        // It may have been withdrawn meanwhile.
        let status = status.filter(|_| self.change().is_some());
        if self.status.send_replace(status.clone()) != status
            && let Some(ChangeStatus { text, .. }) = status
        {
            info!("approved change: {text}");
        }
    }

    /// Asks all members, and does what this one can do by itself.
    async fn look(&self, approval: &Approval) -> Result<Next, String> {
        let (me, change) = (self.parts.me, &approval.change);
        let mut all = self.ask_all(Some(change)).await;
        let _acting = self.acting.lock().await;
        if self.change().as_ref() != Some(change) {
            return Ok(Next::Done);
        }
        let list = self.list().await?;
        let roster = roster_of(&list, &self.certificates());
        if !change.starts_from(&list, &roster) {
            warn!(
                "discarded the approved change: the members or keys have changed since it was \
                 proposed"
            );
            return self.store(None).await.map(|()| Next::Done);
        }
        all.insert(me, self.progress(Some(change)).await);
        let is_done = |member: &MemberId| all.get(member).is_some_and(|it| it.is_done);
        // Those that stay stop talking to one that has left.
        if change.staying().iter().all(is_done) || (change.leaving.contains(&me) && is_done(&me)) {
            return self.finish(approval).await.map(|()| Next::Done);
        }

        // First all present members approve. Then they accept the new machines, which can join and start.
        let away =
            change.leaving.iter().filter(|member| !all.contains_key(member)).copied().collect();
        let (new, present): (BTreeSet<_>, BTreeSet<_>) =
            change.approvers(&list, &away).into_iter().partition(|member| change.is_new(*member));
        if let Some(status) = missing(change, &present, &all) {
            return Ok(Next::Wait(status));
        }
        self.accept_machines(change).await?;
        if change.is_renewal() {
            return self.renew_certificate(change, &all).await.map(Next::Wait);
        }
        for chain in change.thresholds.keys() {
            self.parts.shares.agree(chain, &change.wish(chain)).await.map_err(text)?;
        }
        if let Some(status) = missing(change, &new, &all) {
            return Ok(Next::Wait(status));
        }
        // Once holders change, its first state recovery would wait for those that are gone.
        if let Some(member) =
            new.iter().find(|member| all.get(member).is_some_and(|it| !it.is_proven))
        {
            let text = format!("cosigner {member} is still in state recovery");
            return Ok(Next::Wait(waits(
                text,
                "run `cosigner status` on that cosigner to see what it is waiting for",
            )));
        }
        let have_accepted =
            present.iter().all(|member| all.get(member).is_some_and(|it| it.accepts));
        Ok(self.make_shares(change, &list, have_accepted && change.has_its_machines(&roster)))
    }

    fn make_shares(&self, change: &Change, list: &Cluster, are_ready: bool) -> Next {
        match change.leader(list) {
            Some(leader) if leader == self.parts.me && are_ready => Next::Lead,
            Some(leader) => Next::Wait(waits(
                format!(
                    "all cosigners have approved, and cosigner {leader} is creating the new \
                     shares"
                ),
                "wait a moment",
            )),
            None => Next::Wait(waits(
                "none of the remaining cosigners has a share",
                "run `cosigner approve --withdraw`",
            )),
        }
    }

    async fn accept_machines(&self, change: &Change) -> Result<(), String> {
        let known = self.certificates();
        let is_new = change.machines.iter().any(|it| known.of(it.member).is_none());
        if let Some(joining) = joining(change).filter(|_| is_new) {
            done(self.parts.members.change(joining).await)?;
        }
        for machine in
            change.machines.iter().filter(|it| it.role != Role::Joins && it.member != self.parts.me)
        {
            let (member, certificate) = (machine.member, machine.certificate);
            if known.accepts(member, certificate) {
                continue;
            }
            if machine.role == Role::Replaces {
                self.move_member(member, &machine.address).await?;
            }
            done(
                self.parts
                    .certificates
                    .change(&CertificateChange::Accept { member, certificate })
                    .await,
            )?;
        }
        Ok(())
    }

    /// The member whose certificate it is uses it as soon as all others accept it.
    async fn renew_certificate(
        &self,
        change: &Change,
        all: &BTreeMap<MemberId, Progress>,
    ) -> Result<ChangeStatus, String> {
        let me = self.parts.me;
        let is_accepted = all.iter().all(|(member, it)| *member == me || it.accepts);
        let own = change.machine(me).map(|it| it.certificate);
        if let Some(own) =
            own.filter(|own| is_accepted && self.certificates().present(me) != Some(*own))
        {
            let used = self.in_home(move |home| {
                let next = read_certificate_key(&home.next_certificate_key()).map_err(text)?;
                let is_next = next.is_some_and(|next| next.pin() == own);
                if is_next {
                    use_next_certificate(home).map(|()| true).map_err(text)
                } else {
                    Ok(false)
                }
            });
            if used.await? {
                self.parts.reloader.request(Reload::Asked).await;
            }
            done(self.parts.reloader.outcome())?;
        }
        Ok(waits(
            "all cosigners have approved, and the proposer is restarting with its new certificate",
            "wait a moment",
        ))
    }

    /// Leads all members through new shares of every key, as `cosigner reshare` does.
    async fn lead(&self, change: &Change, attempts: &mut Attempts) -> ChangeStatus {
        if attempts.failures >= MOST_ATTEMPTS {
            let text = format!("could not create the new shares: {}", attempts.last_failure);
            return waits(
                text,
                &format!(
                    "fix the error, then run `cosigner approve` again on cosigner {}",
                    self.parts.me
                ),
            );
        }
        if attempts.has_succeeded {
            return waits(
                "the new shares are active, and the cosigners are finishing the \
                 change",
                "wait a moment",
            );
        }
        self.say(Some(waits(
            "all cosigners have approved, and the new shares are being created",
            "wait a moment",
        )));
        self.is_leading.store(true, Ordering::SeqCst);
        let made = self.renew_all(change).await;
        let served = self.parts.reloader.let_others_serve().await;
        served.iter().for_each(|what| info!("{what}"));
        self.is_leading.store(false, Ordering::SeqCst);
        match made {
            Ok(()) => attempts.has_succeeded = true,
            // A member that has joined had to start anew before the next one gets its share.
            Err(CustodyError::Idle(_)) if !served.is_empty() => {}
            // It has approved, and its own next look tells its shares so.
            Err(why) if why.waits_for_others().is_some() => {
                return waits(why.to_string(), "wait a moment");
            }
            // Its disk has gone back meanwhile. No attempt helps, and nobody has run a command.
            Err(CustodyError::Outdated(others)) => {
                let text = format!(
                    "cosigner {} must create the new shares, but its own shares are stale",
                    self.parts.me
                );
                let remedy = format!("run `cosigner reshare` on one of {}", name_members(&others));
                return waits(text, &remedy);
            }
            Err(why) => {
                warn!(%why, "approved change: could not create the new shares");
                (attempts.failures, attempts.last_failure) =
                    (attempts.failures.saturating_add(1), why.to_string());
                tokio::time::sleep(PAUSE.saturating_mul(attempts.failures)).await;
            }
        }
        waits("all cosigners have approved, and the new shares are being created", "wait a moment")
    }

    async fn renew_all(&self, change: &Change) -> Result<(), CustodyError> {
        for chain in change.thresholds.keys() {
            // Renewing agrees to the wish again, so it must not follow a withdrawal.
            if self.change().as_ref() != Some(change) {
                return Err(CustodyError::NotAgreed);
            }
            let say = |what| info!(%chain, "{what}");
            self.parts.shares.renew(chain, &change.wish(chain), &say).await?;
        }
        Ok(())
    }

    async fn finish(&self, Approval { change, validators, .. }: &Approval) -> Result<(), String> {
        if change.leaving.contains(&self.parts.me) {
            self.let_validators_go().await;
        } else if !change.leaving.is_empty() {
            self.say_farewell(change).await;
            let leaving = change.leaving.iter().copied().collect();
            done(self.parts.members.change(MemberChange::Remove(leaving)).await)?;
        }
        let validators = validators.clone();
        let has_more = self.in_home(move |home| add_validators(home, &validators)).await?;
        self.store(None).await?;
        info!("the approved change is complete");
        if has_more {
            self.parts.reloader.request(Reload::Asked).await;
        }
        Ok(())
    }
}

/// Who of these members the change waits for.
fn missing(
    change: &Change,
    members: &BTreeSet<MemberId>,
    all: &BTreeMap<MemberId, Progress>,
) -> Option<ChangeStatus> {
    let (up, down): (Vec<MemberId>, Vec<MemberId>) =
        members.iter().partition(|member| all.contains_key(member));
    let has_approved =
        |member: &MemberId| all.get(member).is_some_and(|it| it.approved.as_ref() == Some(change));
    let unapproved: Vec<MemberId> = up.into_iter().filter(|member| !has_approved(member)).collect();
    if !unapproved.is_empty() {
        let text = format!("{} not approved it yet", members_and_verb(&unapproved, "has", "have"));
        return Some(waits(
            text,
            "run `cosigner approve` on each cosigner that has not approved. To withdraw an \
             approval, run `cosigner approve --withdraw`",
        ));
    }
    let remedy = match down.iter().all(|member| change.is_new(*member)) {
        true => {
            "wait for `cosigner join` to finish on each new machine, then start the service on it"
        }
        false => "start the cosigners that are offline",
    };
    (!down.is_empty())
        .then(|| waits(format!("{} not answer", members_and_verb(&down, "does", "do")), remedy))
}

/// Gives validators to the chains that have none. Returns whether there were any.
fn add_validators(home: &Home, validators: &Validators) -> Result<bool, String> {
    if validators.is_empty() {
        return Ok(false);
    }
    let present = home.settings_text().map_err(text)?;
    let settings = home.settings_in(&present, &Overrides::default()).map_err(text)?;
    let lacks_one = |chain: &ChainId| {
        settings.chains.iter().any(|it| it.id == *chain)
            && settings.validators.iter().all(|it| it.chain != *chain)
    };
    let new = validators.iter().filter(|(chain, _)| lacks_one(chain));
    let tables: String = new.map(|(chain, address)| validator_table(chain, address)).collect();
    if tables.is_empty() {
        return Ok(false);
    }
    let next = with_tables(&present, tables.trim_start());
    home.settings_in(&next, &Overrides::default()).map_err(text)?;
    replace(&home.cosigner_toml(), next.as_bytes()).map(|()| true).map_err(text)
}
