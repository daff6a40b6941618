//! The Raft tasks, which run in the background: voter membership, leader changes and the
//! replication of signatures.
//!
//! A member's Raft generation rises when `cosigner state rejoin` replaces its state. It is part of
//! the Raft ID, so a member that has lost its log returns as a new voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{ChainId, Cluster, MemberId};
use cosigner_engine::log::{debug, error, info, warn};
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::signing::Input;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::raft::{Leadership, Raft, RaftError};
use crate::runtime::event::{EngineEvent, RaftCommand};

/// How long to wait before trying again to make a re-added member a voter.
const RECONCILE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's warning about a peer whose Raft generation is older than the one in the Raft
/// membership.
const OLD_GENERATION_WARNING: &str = "that cosigner is using a state/ directory from before its `cosigner state rejoin`, so it \
     signs but never learns of a leader. Stop it, move state/ out of its home directory, and run \
     `cosigner state rejoin` on it again";

/// The minimum time between two Raft entries. Each entry costs every cosigner a write and a sync on
/// the disk that also holds the watermarks, and more CPU time than a signature. A chain's votes are
/// seconds apart.
const MIN_ENTRY_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the Raft voters in line with the member list while this cosigner leads. Admits members
/// that joined later or ran `state rejoin`, and dismisses members that have left.
pub(crate) async fn reconcile_voters(
    raft: Raft,
    mut list: watch::Receiver<Arc<Cluster>>,
    mut raft_generations: watch::Receiver<BTreeMap<MemberId, u64>>,
) {
    let mut leadership = raft.leadership();
    loop {
        let generations = raft_generations.borrow_and_update().clone();
        let members: BTreeSet<MemberId> =
            list.borrow_and_update().members().keys().copied().collect();

        let mut failed = false;
        if leadership.borrow_and_update().is_leader() {
            if let Err(error) = raft.remove_stale_voters(&members).await {
                debug!(why = %error, "a removed member is still a Raft voter");
                failed = true;
            }
            for (member, raft_generation) in
                generations.into_iter().filter(|(member, _)| members.contains(member))
            {
                match raft.admit(member, raft_generation).await {
                    Ok(()) => {}
                    // A retry cannot help, because that Raft ID must never vote again.
                    Err(RaftError::OldGeneration { .. }) => {
                        warn!(%member, "{OLD_GENERATION_WARNING}")
                    }
                    Err(error) => {
                        debug!(%member, raft_generation, why = %error, "a re-added member is not a voter yet");
                        failed = true;
                    }
                }
            }
        }

        let retry = async {
            if failed {
                tokio::time::sleep(RECONCILE_RETRY_INTERVAL).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            changed = raft_generations.changed() => if changed.is_err() { return },
            changed = list.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            () = retry => {}
        }
    }
}

/// Reports each change of leader to the engine.
pub(crate) async fn report_leader_changes(
    mut leadership: watch::Receiver<Leadership>,
    events: UnboundedSender<EngineEvent>,
) {
    let mut reported_leader = None;
    let mut failed = false;
    loop {
        let current = leadership.borrow_and_update().clone();
        if !failed && let Some(reason) = &current.failed {
            failed = true;
            error!(why = reason, "raft has stopped: signing goes on, restart this cosigner");
        }

        if reported_leader != Some(current.leader) {
            reported_leader = Some(current.leader);
            match current.leader {
                Some(leader) => info!(%leader, term = current.term, "the cluster has a leader"),
                None => info!(term = current.term, "the cluster has no leader"),
            }
            if events.send(EngineEvent::Input(Input::Leader(current.leader))).is_err() {
                return;
            }
        }

        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until Raft has started, which may never happen. Earlier commands are dropped, because the
/// leader replicates the same signatures.
async fn wait_for_raft(
    raft_rx: &mut watch::Receiver<Option<Raft>>,
    raft_commands: &mut UnboundedReceiver<RaftCommand>,
) -> Option<Raft> {
    loop {
        tokio::select! {
            raft = raft_rx.wait_for(Option::is_some) => return raft.ok()?.clone(),
            command = raft_commands.recv() => command?,
        };
    }
}

/// Proposes signatures to Raft. Each entry batches the newest signature of every chain, and at most
/// one is proposed per [`MIN_ENTRY_INTERVAL`].
pub(crate) async fn serve_raft_commands(
    mut raft_rx: watch::Receiver<Option<Raft>>,
    mut raft_commands: UnboundedReceiver<RaftCommand>,
) {
    let Some(raft) = wait_for_raft(&mut raft_rx, &mut raft_commands).await else { return };
    let mut waiting: BTreeMap<ChainId, SettledSignature> = BTreeMap::new();
    // At most one proposal is in flight.
    let mut proposing = JoinSet::new();
    loop {
        tokio::select! {
            command = raft_commands.recv() => match command {
                Some(RaftCommand::Replicate(next)) => {
                    waiting.insert(next.chain.clone(), next);
                }
                Some(RaftCommand::StepDown(to)) => raft.step_down(to),
                None => return,
            },
            Some(_) = proposing.join_next() => {}
        }

        if waiting.is_empty() || !proposing.is_empty() {
            continue;
        }

        let signatures: Vec<SettledSignature> =
            std::mem::take(&mut waiting).into_values().collect();
        let raft = raft.clone();
        proposing.spawn(async move {
            let delay = tokio::time::sleep(MIN_ENTRY_INTERVAL);
            // This fails if a peer is the leader. That peer then replicates the signatures.
            if let Err(error) = raft.replicate(signatures).await {
                debug!(why = %error, "signatures were not replicated");
            }
            delay.await;
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test]
    async fn raft_commands_are_discarded_until_raft_starts() {
        let (_raft_tx, mut raft) = watch::channel(None);
        let (sender, mut raft_commands) = unbounded_channel();
        for _ in 0..10 {
            sender.send(RaftCommand::StepDown(None)).unwrap();
        }

        let result =
            tokio::time::timeout(Duration::ZERO, wait_for_raft(&mut raft, &mut raft_commands))
                .await;
        assert!(result.is_err() && raft_commands.is_empty());
    }
}
