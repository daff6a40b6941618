//! The calls between cosigners about a membership or certificate change, which the operator of each
//! cosigner approves separately.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{ChangeKeeper, reply_to_result, roster_of};
use crate::custody::{Change, Vault as _};
use crate::home::MemberChange;
use crate::node::control::ControlReply;
use crate::node::runtime::peer_calls::CallError;
use crate::types::{HostPort, MemberId, name_members};
use crate::wire_text::Refusal;

/// How long a peer may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(in crate::node) enum ChangeCall {
    /// Asks what the receiver's operator has approved, and for its progress with this change.
    Progress(Option<Change>),
    /// Announces the caller's new address.
    Address(String),
    /// Asks the receiver to disconnect from its nodes, because it is about to be removed from the
    /// member list.
    Leave,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::node) enum ChangeReply {
    Progress(Progress),
    Done,
    NotStored(String),
    /// The answer of releases up to 0.2.0, and of superseded processes.
    Refused(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::node) struct Progress {
    pub(super) approved: Option<Change>,
    /// Whether the peer accepts the certificates of all machines in the queried change.
    pub(super) accepts: bool,
    /// Whether the peer's disk is proven to be current (I8).
    pub(super) is_proven: bool,
    /// Whether the peer has completed the change. Removing the leaving members may still be
    /// pending, if the peer has approved that.
    pub(super) is_done: bool,
}

impl ChangeKeeper {
    pub(in crate::node) async fn answer(&self, from: MemberId, call: ChangeCall) -> ChangeReply {
        match call {
            ChangeCall::Progress(change) => {
                ChangeReply::Progress(self.progress(change.as_ref()).await)
            }
            ChangeCall::Leave => {
                self.disconnect_nodes_if_removed().await;
                ChangeReply::Done
            }
            ChangeCall::Address(address) => match self.move_member(from, &address).await {
                Ok(()) => ChangeReply::Done,
                Err(reason) => ChangeReply::NotStored(reason),
            },
        }
    }

    pub(super) async fn progress(&self, change: Option<&Change>) -> Progress {
        let is_proven = self
            .context
            .shares
            .vault()
            .status()
            .await
            .is_ok_and(|status| status.snapshot.recovery.is_none());
        let mut progress =
            Progress { approved: self.change(), is_proven, accepts: false, is_done: false };

        if let Some(change) = change {
            let known = self.certificates();
            progress.accepts = change
                .machines
                .iter()
                .all(|machine| known.accepts(machine.member, machine.certificate));
            progress.is_done = self.is_done(change).await.unwrap_or(false);
        }
        progress
    }

    async fn is_done(&self, change: &Change) -> Result<bool, String> {
        let list = self.list().await?;
        let has_machines = change.has_its_machines(&roster_of(&list, &self.certificates()));
        if !has_machines || change.is_rotation() {
            return Ok(has_machines);
        }

        for key in
            list.keys().values().filter(|key| key.verifying_shares.contains_key(&self.context.me))
        {
            let local = self.context.shares.vault().local_state(&key.chain).await?;
            // The reshare is complete once the previous holders' signatures are known here, and
            // only the active generation of shares remains.
            if !local.is_settled || !local.held.keys().eq(&local.active) {
                return Ok(false);
            }
        }

        let has_removed_leavers =
            change.leaving.iter().all(|member| !list.members().contains_key(member));
        let will_remove_leavers = has_removed_leavers || self.change().as_ref() == Some(change);
        Ok(will_remove_leavers
            && change.has_its_holders(&list)
            && !self.is_leading.load(Ordering::SeqCst))
    }

    /// Asks the leaving members to disconnect from their nodes. They have forwarded their nodes'
    /// requests so far, but cannot once they are removed.
    pub(super) async fn notify_leaving_members(&self, change: &Change) {
        let ask = async |member| {
            self.context.others.ask::<ChangeReply>(member, &ChangeCall::Leave, PEER_TIMEOUT).await
        };
        join_all(change.leaving.iter().copied().map(ask)).await;
    }

    /// Disconnects from the nodes, but only if this cosigner's own member list shows that it no
    /// longer signs.
    pub(super) async fn disconnect_nodes_if_removed(&self) {
        if self.list().await.is_ok_and(|list| !list.signers().contains(&self.context.me)) {
            let control = &self.context.control;
            if !self.is_removed.swap(true, Ordering::SeqCst) {
                info!(
                    "this cosigner was removed from the cluster and is disconnecting from its \
                     nodes. Stop it permanently"
                );
            }

            control.shut_down();
            let started = Instant::now();
            while control.any_connected() && started.elapsed() < PEER_TIMEOUT {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    /// Calls all peers concurrently.
    async fn call_all(&self, call: &ChangeCall) -> Vec<(MemberId, Result<ChangeReply, CallError>)> {
        let others = &self.context.others;
        let ask = async |member| match others.try_ask(member, call, PEER_TIMEOUT).await {
            Ok(ChangeReply::Refused(reason))
                if Refusal::from_peer(&reason) == Refusal::UnknownRequest =>
            {
                (member, Err(CallError::UnknownCall))
            }
            reply => (member, reply),
        };
        join_all(others.channels.others().into_iter().map(ask)).await
    }

    /// Collects the progress of all peers that answer.
    pub(super) async fn ask_all(&self, change: Option<&Change>) -> BTreeMap<MemberId, Progress> {
        let replies = self.call_all(&ChangeCall::Progress(change.cloned())).await.into_iter();
        let progress = |(member, reply)| match reply {
            Ok(ChangeReply::Progress(progress)) => Some((member, progress)),
            _ => None,
        };
        replies.filter_map(progress).collect()
    }

    /// Refuses a change before anything is stored, if a peer's release is too old to approve it.
    pub(super) async fn check_releases(&self, change: &Change) -> Result<(), String> {
        let if_outdated = |(member, reply): (MemberId, Result<ChangeReply, CallError>)| {
            let is_unknown = matches!(reply, Err(CallError::UnknownCall));
            (is_unknown && !change.is_new(member)).then_some(member)
        };
        let outdated: Vec<MemberId> = self
            .call_all(&ChangeCall::Progress(None))
            .await
            .into_iter()
            .filter_map(if_outdated)
            .collect();

        if outdated.is_empty() {
            Ok(())
        } else {
            Err(format!(
                "upgrade {} first: older releases do not support `cosigner approve`",
                name_members(&outdated)
            ))
        }
    }

    /// Stores this cosigner's new address here and on all peers. That needs no approval, because
    /// the machine at the address must still present the member's certificate.
    pub(super) async fn announce_address(&self, address: String) -> ControlReply {
        if let Err(reason) = self.move_member(self.context.me, &address).await {
            return ControlReply::Rejected { why: reason };
        }

        let not_stored = |(member, reply)| match reply {
            Ok(ChangeReply::Done) => None,
            Ok(ChangeReply::NotStored(reason)) => Some(format!("cosigner {member}: {reason}")),
            Ok(ChangeReply::Refused(reason)) => {
                Some(format!("cosigner {member} refused: {reason}"))
            }
            Ok(_) | Err(CallError::UnknownCall) => Some(format!(
                "cosigner {member} is running an older release, so set `addresses` under [node] in \
                 its cosigner.toml"
            )),
            Err(error) => Some(format!("cosigner {member} {error}")),
        };

        let missing: Vec<String> = self
            .call_all(&ChangeCall::Address(address))
            .await
            .into_iter()
            .filter_map(not_stored)
            .collect();

        if missing.is_empty() {
            ControlReply::Changed { changed: true }
        } else {
            ControlReply::Failed {
                why: format!(
                    "not all cosigners have stored the new address: {}. Fix that, then run the \
                     same command again",
                    missing.join("; ")
                ),
            }
        }
    }

    pub(super) async fn move_member(&self, member: MemberId, address: &str) -> Result<(), String> {
        let address = address.parse::<HostPort>().map_err(super::error_text)?.to_string();
        let list = self.context.certificates.cluster.borrow().clone();
        if list.members().get(&member).is_some_and(|entry| entry.address == address) {
            return Ok(());
        }
        reply_to_result(self.context.members.change(MemberChange::Move(member, address)).await)
    }
}
