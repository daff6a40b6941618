//! Raft and replication, which run beside the signing engine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{debug, error, info, warn};

use super::event::{Event, RaftCommand};
use crate::raft::{Leadership, Raft, RaftError, Settled};
use crate::signing::Input;
use crate::types::{ChainId, Cluster, MemberId};

/// How long to wait before trying again to make a re-added member a voter.
const READMIT_AFTER: Duration = Duration::from_secs(1);

/// What the leader says of a member with an earlier Raft generation than the one that votes.
const FORMER_STATE: &str = "that cosigner is using a state/ directory from before its `cosigner state rejoin`, so it \
     signs but never learns of a leader. Stop it, move state/ out of its home directory, and run \
     `cosigner state rejoin` on it again";

/// Least time between two proposals. Each costs every member a write and a sync on the disk that also holds the
/// watermarks, and more CPU time than a signature. A chain's votes are seconds apart.
const BETWEEN_ENTRIES: Duration = Duration::from_millis(200);

/// While this member leads, makes members voters that joined later or were added again (`state rejoin`), and ends the vote
/// of those that have left.
pub(super) async fn readmit_voters(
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
            if let Err(why) = raft.dismiss(&members).await {
                debug!(%why, "a removed member is still a Raft voter");
                failed = true;
            }
            for (member, raft_generation) in
                generations.into_iter().filter(|(member, _)| members.contains(member))
            {
                match raft.admit(member, raft_generation).await {
                    Ok(()) => {}
                    // No retry helps: that id must never vote again.
                    Err(RaftError::OldGeneration { .. }) => warn!(%member, "{FORMER_STATE}"),
                    Err(why) => {
                        debug!(%member, raft_generation, %why, "a re-added member is not a voter yet");
                        failed = true;
                    }
                }
            }
        }
        let retry = async {
            if failed {
                tokio::time::sleep(READMIT_AFTER).await;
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
pub(super) async fn tell_leader(
    mut leadership: watch::Receiver<Leadership>,
    events: UnboundedSender<Event>,
) {
    let mut known = None;
    let mut failed = false;
    loop {
        let now = leadership.borrow_and_update().clone();
        if let (Some(why), false) = (&now.failed, failed) {
            failed = true;
            error!(why, "raft has stopped: signing goes on, restart this cosigner");
        }
        if known != Some(now.leader) {
            known = Some(now.leader);
            match now.leader {
                Some(leader) => info!(%leader, term = now.term, "the cluster has a leader"),
                None => info!(term = now.term, "the cluster has no leader"),
            }
            if events.send(Event::Input(Input::Leader(now.leader))).is_err() {
                return;
            }
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until Raft has started, which may never happen. Commands that come before are dropped: the
/// leader replicates the same signatures.
async fn begun(
    slot: &mut watch::Receiver<Option<Raft>>,
    raft_commands: &mut UnboundedReceiver<RaftCommand>,
) -> Option<Raft> {
    loop {
        tokio::select! {
            raft = slot.wait_for(Option::is_some) => return raft.ok()?.clone(),
            command = raft_commands.recv() => command?,
        };
    }
}

/// Proposes signatures to Raft: the newest of all chains together, at most once per [`BETWEEN_ENTRIES`].
pub(super) async fn serve_raft_commands(
    mut slot: watch::Receiver<Option<Raft>>,
    mut raft_commands: UnboundedReceiver<RaftCommand>,
) {
    let Some(raft) = begun(&mut slot, &mut raft_commands).await else { return };
    let mut waiting: BTreeMap<ChainId, Settled> = BTreeMap::new();
    let mut first = None;
    // One at a time.
    let mut proposing = JoinSet::new();
    loop {
        tokio::select! {
            command = raft_commands.recv() => match command {
                Some(RaftCommand::Settle(next)) => {
                    waiting.insert(next.chain.clone(), next);
                }
                Some(RaftCommand::StepDown) => raft.step_down(),
                None => return,
            },
            Some(_) = proposing.join_next() => {}
        }
        if waiting.is_empty() || !proposing.is_empty() {
            continue;
        }
        let mut signatures: Vec<Settled> = std::mem::take(&mut waiting).into_values().collect();
        // Members of 0.1.0 read only the first of an entry: let each chain have its turn.
        let turn = signatures.iter().position(|it| Some(&it.chain) > first.as_ref());
        signatures.rotate_left(turn.unwrap_or(0));
        first = signatures.first().map(|it| it.chain.clone());
        let raft = raft.clone();
        proposing.spawn(async move {
            let pause = tokio::time::sleep(BETWEEN_ENTRIES);
            // This fails if another member leads. That member replicates the signatures.
            if let Err(why) = raft.replicate(signatures).await {
                debug!(%why, "signatures were not replicated");
            }
            pause.await;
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
    async fn keeps_no_wish_where_raft_does_not_begin() {
        let (_slot, mut raft) = watch::channel(None);
        let (sender, mut raft_commands) = unbounded_channel();
        for _ in 0..10 {
            sender.send(RaftCommand::StepDown).unwrap();
        }
        let begun =
            tokio::time::timeout(Duration::ZERO, begun(&mut raft, &mut raft_commands)).await;
        assert!(begun.is_err() && raft_commands.is_empty());
    }
}
