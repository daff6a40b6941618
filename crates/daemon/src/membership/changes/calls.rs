//! The calls between cosigners about a membership or certificate change, which the operator of each
//! cosigner approves separately.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cosigner_core::types::{HostPort, MemberId};
use cosigner_engine::call::CallError;
use cosigner_engine::custody::{Change, ShareStore as _};
use cosigner_engine::log::info;
use cosigner_engine::peer_call;
use cosigner_home::commands::MemberChange;
use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};

use super::{ChangeKeeper, roster_of};
use crate::control::{AnnounceAddress, Changed};

/// How long a peer may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks what the receiver's operator has approved, and for its progress with this change.
#[derive(Serialize, Deserialize)]
pub(crate) struct ShowProgress(Option<Change>);
peer_call!(ShowProgress: "progress" => Progress: "progress", PEER_TIMEOUT);

/// Asks the receiver to disconnect from its nodes, because it is about to be removed from the member
/// list.
#[derive(Serialize, Deserialize)]
pub(crate) struct Leave;
peer_call!(Leave: "leave" => (): "done", PEER_TIMEOUT);

/// Announces the caller's new address.
#[derive(Serialize, Deserialize)]
pub(crate) struct Moved(String);
peer_call!(Moved: "address" => AddressReply, PEER_TIMEOUT);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AddressReply {
    Done,
    NotStored(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) approved: Option<Change>,
    /// Whether the peer accepts the certificates of all machines in the queried change.
    pub(crate) accepts: bool,
    /// Whether the peer's disk is proven to be current (I8).
    pub(crate) is_proven: bool,
    /// Whether the peer has completed the change. Removing the leaving members may still be
    /// pending, if the peer has approved that.
    pub(crate) is_done: bool,
}

impl ChangeKeeper {
    pub(crate) async fn show_progress(
        &self,
        ShowProgress(change): ShowProgress,
    ) -> Result<Progress, CallError> {
        Ok(self.progress(change.as_ref()).await)
    }

    pub(crate) async fn leave(&self, _: Leave) -> Result<(), CallError> {
        self.disconnect_nodes_if_removed().await;
        Ok(())
    }

    pub(crate) async fn store_address(
        &self,
        from: MemberId,
        Moved(address): Moved,
    ) -> Result<AddressReply, CallError> {
        Ok(match self.move_member(from, &address).await {
            Ok(_) => AddressReply::Done,
            Err(error) => AddressReply::NotStored(error.to_string()),
        })
    }

    pub(crate) async fn progress(&self, change: Option<&Change>) -> Progress {
        let is_proven = self.context.shares.share_store().is_proven().await.unwrap_or(false);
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

    async fn is_done(&self, change: &Change) -> Result<bool, CallError> {
        let list = self.list().await?;
        let has_machines = change.has_its_machines(&roster_of(&list, &self.certificates()));
        if !has_machines || change.is_rotation() {
            return Ok(has_machines);
        }

        for key in
            list.keys().values().filter(|key| key.verifying_shares.contains_key(&self.context.me))
        {
            let local = self.context.shares.share_store().local_state(&key.chain).await?;
            // The reshare is complete once the previous holders' signatures are known here, and
            // only the active generation of shares remains.
            if !local.is_settled || !local.held.keys().eq(&local.active) {
                return Ok(false);
            }
        }

        let has_removed_leavers =
            change.leaving.iter().all(|member| !list.members().contains_key(member));
        let will_remove_leavers = has_removed_leavers || self.change().as_ref() == Some(change);
        // A new member restarts once all cosigners are done, which would interrupt our reshare.
        let is_leading =
            self.is_leading.load(Ordering::SeqCst) || self.context.share_requests.is_running();
        Ok(will_remove_leavers && change.has_its_holders(&list) && !is_leading)
    }

    /// Asks the leaving members to disconnect from their nodes. They have forwarded their nodes'
    /// requests so far, but cannot once they are removed.
    pub(crate) async fn notify_leaving_members(&self, change: &Change) {
        self.context.peers.ask_all(change.leaving.clone(), &Leave).await;
    }

    /// Disconnects from the nodes, but only if this cosigner's own member list shows that it no
    /// longer signs.
    pub(crate) async fn disconnect_nodes_if_removed(&self) {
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

    /// Collects the progress of all peers that answer.
    pub(crate) async fn ask_all(&self, change: Option<&Change>) -> BTreeMap<MemberId, Progress> {
        let peers = &self.context.peers;
        peers.ask_all(peers.others(), &ShowProgress(change.cloned())).await
    }

    /// Stores this cosigner's new address here and on all peers. That needs no approval, because
    /// the machine at the address must still present the member's certificate.
    pub(crate) async fn announce_address(
        &self,
        AnnounceAddress(address): AnnounceAddress,
    ) -> Result<Changed, CallError> {
        let changed = self.move_member(self.context.me, &address).await?;

        let not_stored = |(member, reply)| match reply {
            Ok(AddressReply::Done) => None,
            Ok(AddressReply::NotStored(reason)) => Some(format!("cosigner {member}: {reason}")),
            Err(CallError::Rejected(reason)) => {
                Some(format!("cosigner {member} refused: {reason}"))
            }
            Err(error) => Some(format!("cosigner {member} {error}")),
        };
        let peers = &self.context.peers;
        let replies: BTreeMap<_, _> =
            peers.ask_each(peers.others(), &Moved(address)).collect().await;
        let missing: Vec<String> = replies.into_iter().filter_map(not_stored).collect();

        if missing.is_empty() {
            return Ok(changed);
        }
        Err(CallError::Failed(format!(
            "not all cosigners have stored the new address: {}. Fix that, then run the same \
             command again",
            missing.join("; ")
        )))
    }

    pub(crate) async fn move_member(
        &self,
        member: MemberId,
        address: &str,
    ) -> Result<Changed, CallError> {
        let address = address.parse::<HostPort>().map_err(CallError::rejected)?.to_string();
        let list = self.context.certificates.cluster.borrow().clone();
        if list.members().get(&member).is_some_and(|entry| entry.address == address) {
            return Ok(Changed { changed: false });
        }
        let change = MemberChange::Move(member, address);
        self.context.members.change(change).await.map_err(CallError::rejected)
    }
}
