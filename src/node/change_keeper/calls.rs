//! What members ask each other about a change.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{ChangeKeeper, done, roster_of};
use crate::custody::{Change, Vault as _};
use crate::home::MemberChange;
use crate::node::control_socket::ControlReply;
use crate::node::share_calls::CallError;
use crate::types::{HostPort, MemberId, name_members};
use crate::wire_text::Refusal;

/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(in crate::node) enum ChangeCall {
    /// What has your operator approved, and how far are you with this change?
    Progress(Option<Change>),
    /// The member that asks is at this address now.
    Address(String),
    /// You are about to be dropped from the list: let your validators go.
    Leave,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ChangeReply {
    Progress(Progress),
    Done,
    NotStored(String),
    /// What members of 0.2.0 and before answer, and processes that are superseded.
    Refused(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::node) struct Progress {
    pub(super) approved: Option<Change>,
    /// It accepts the machines of the change that was asked for.
    pub(super) accepts: bool,
    /// Its disk is proven to be current (I8).
    pub(super) is_proven: bool,
    /// Nothing of that change is left to do there, or only to drop the members that leave, which it has approved.
    pub(super) is_done: bool,
}

impl ChangeKeeper {
    pub(in crate::node) async fn answer(&self, from: MemberId, call: ChangeCall) -> ChangeReply {
        match call {
            ChangeCall::Progress(change) => {
                ChangeReply::Progress(self.progress(change.as_ref()).await)
            }
            ChangeCall::Leave => {
                self.let_validators_go().await;
                ChangeReply::Done
            }
            ChangeCall::Address(address) => match self.move_member(from, &address).await {
                Ok(()) => ChangeReply::Done,
                Err(why) => ChangeReply::NotStored(why),
            },
        }
    }

    pub(super) async fn progress(&self, change: Option<&Change>) -> Progress {
        let is_proven =
            self.parts.shares.vault().status().await.is_ok_and(|it| it.snapshot.recovery.is_none());
        let mut progress =
            Progress { approved: self.change(), is_proven, accepts: false, is_done: false };
        if let Some(change) = change {
            let known = self.certificates();
            progress.accepts =
                change.machines.iter().all(|it| known.accepts(it.member, it.certificate));
            progress.is_done = self.is_done(change).await.unwrap_or(false);
        }
        progress
    }

    async fn is_done(&self, change: &Change) -> Result<bool, String> {
        let list = self.list().await?;
        let has_machines = change.has_its_machines(&roster_of(&list, &self.certificates()));
        if !has_machines || change.is_renewal() {
            return Ok(has_machines);
        }
        for key in
            list.keys().values().filter(|key| key.verifying_shares.contains_key(&self.parts.me))
        {
            let local = self.parts.shares.vault().look(&key.chain).await?;
            if !local.is_settled || !local.held.keys().eq(&local.in_force) {
                return Ok(false);
            }
        }
        let has_dropped = change.leaving.iter().all(|member| !list.members().contains_key(member));
        let will_drop = has_dropped || self.change().as_ref() == Some(change);
        Ok(will_drop && change.has_its_holders(&list) && !self.is_leading.load(Ordering::SeqCst))
    }

    /// Until now those that leave have passed the votes of their validators on. They could not any more.
    pub(super) async fn say_farewell(&self, change: &Change) {
        let ask = async |member| {
            self.parts.others.ask::<ChangeReply>(member, &ChangeCall::Leave, ANSWER).await
        };
        join_all(change.leaving.iter().copied().map(ask)).await;
    }

    /// Only where the list of this member says that it signs nothing any more.
    pub(super) async fn let_validators_go(&self) {
        if self.list().await.is_ok_and(|list| !list.signers().contains(&self.parts.me)) {
            let control = &self.parts.control;
            if !self.is_removed.swap(true, Ordering::SeqCst) {
                info!(
                    "this cosigner was removed from the cluster and is disconnecting from its \
                     nodes. Stop it permanently"
                );
            }
            control.shut_down();
            let began = Instant::now();
            while control.any_connected() && began.elapsed() < ANSWER {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    /// Asks all other members at once.
    async fn call_all(&self, call: &ChangeCall) -> Vec<(MemberId, Result<ChangeReply, CallError>)> {
        let others = &self.parts.others;
        let ask = async |member| match others.try_ask(member, call, ANSWER).await {
            Ok(ChangeReply::Refused(why))
                if Refusal::from_peer(&why) == Refusal::UnknownRequest =>
            {
                (member, Err(CallError::UnknownCall))
            }
            reply => (member, reply),
        };
        join_all(others.channels.others().into_iter().map(ask)).await
    }

    /// What those say that answer.
    pub(super) async fn ask_all(&self, change: Option<&Change>) -> BTreeMap<MemberId, Progress> {
        let replies = self.call_all(&ChangeCall::Progress(change.cloned())).await.into_iter();
        let progress = |(member, reply)| match reply {
            Ok(ChangeReply::Progress(progress)) => Some((member, progress)),
            _ => None,
        };
        replies.filter_map(progress).collect()
    }

    /// Refuses a change that a member could never approve, before anything is stored.
    pub(super) async fn check_releases(&self, change: &Change) -> Result<(), String> {
        let is_earlier = |(member, reply): (MemberId, Result<ChangeReply, CallError>)| {
            let is_unknown = matches!(reply, Err(CallError::UnknownCall));
            (is_unknown && !change.is_new(member)).then_some(member)
        };
        let earlier: Vec<MemberId> = self
            .call_all(&ChangeCall::Progress(None))
            .await
            .into_iter()
            .filter_map(is_earlier)
            .collect();
        match earlier.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "upgrade {} first: older releases do not support `cosigner approve`",
                name_members(&earlier)
            )),
        }
    }

    /// An address needs no approval: whoever is there has to show the member's certificate.
    pub(super) async fn tell_address(&self, address: String) -> ControlReply {
        if let Err(why) = self.move_member(self.parts.me, &address).await {
            return ControlReply::Unfit { why };
        }
        let not_stored = |(member, reply)| match reply {
            Ok(ChangeReply::Done) => None,
            Ok(ChangeReply::NotStored(why)) => Some(format!("cosigner {member}: {why}")),
            Ok(ChangeReply::Refused(why)) => Some(format!("cosigner {member} refused: {why}")),
            Ok(_) | Err(CallError::UnknownCall) => Some(format!(
                "cosigner {member} is running an older release, so set `addresses` under [node] in \
                 its cosigner.toml"
            )),
            Err(why) => Some(format!("cosigner {member} {why}")),
        };
        let missing: Vec<String> = self
            .call_all(&ChangeCall::Address(address))
            .await
            .into_iter()
            .filter_map(not_stored)
            .collect();
        match missing.is_empty() {
            true => ControlReply::Changed { changed: true },
            false => ControlReply::Failed {
                why: format!(
                    "not all cosigners have stored the new address: {}. Fix that, then run the \
                     same command again",
                    missing.join("; ")
                ),
            },
        }
    }

    pub(super) async fn move_member(&self, member: MemberId, address: &str) -> Result<(), String> {
        let address = address.parse::<HostPort>().map_err(super::text)?.to_string();
        let list = self.parts.certificates.cluster.borrow().clone();
        if list.members().get(&member).is_some_and(|it| it.address == address) {
            return Ok(());
        }
        done(self.parts.members.change(MemberChange::Move(member, address)).await)
    }
}
