//! Checks whether the peers can sign without this cosigner, and transfers leadership before it
//! stops.

use std::time::Duration;

use cosigner_core::types::MemberId;
use cosigner_engine::call::CallError;
use cosigner_engine::log::info;
use cosigner_monitor::Source as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::raft::{Raft, RaftError};
use crate::status::source::StatusSource;

/// How old a peer's report can be: it is polled each second, and cached for 500 ms.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);
/// How many times a successor is sought. On a busy machine, its answer can arrive too late.
const MAX_TRANSFER_ATTEMPTS: usize = 3;
/// How long an election may take once there is a successor. Each vote is a synchronous write, so
/// with slow disks an election takes several terms, and this cosigner may win one of them.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping cosigner tries to transfer leadership. A transfer takes three round
/// trips and a few disk writes, and more if a connection must be opened first.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for this cosigner's turn, checks that the peers can do without it, and transfers
/// leadership. On success, it keeps the turn until its process ends, and returns the new leader.
pub(crate) async fn prepare(source: &StatusSource) -> Result<Option<MemberId>, CallError> {
    let reloader = &source.keepers.reloader;
    let obstacle = match reloader.wait_for_drain_turn(source).await {
        None => lasting_obstacle(source).await,
        obstacle => obstacle,
    };
    let result = match obstacle {
        Some(reason) => Err(CallError::Failed(reason)),
        None => give_up_leadership(&source.raft).await.map_err(CallError::failed),
    };
    result.inspect_err(|_| reloader.drain_turn.give_up())
}

/// Explains why a chain would lose its votes without this cosigner. An obstacle must outlast the
/// peers' current reports, which may predate a peer's connection to a node.
async fn lasting_obstacle(source: &StatusSource) -> Option<String> {
    obstacle(source).await?;
    sleep(MAX_REPORT_AGE).await;
    obstacle(source).await
}

async fn obstacle(source: &StatusSource) -> Option<String> {
    if let Some(obstacle) = source.status().await?.drain_obstacle() {
        return Some(obstacle);
    }

    let last = source.keepers.reloader.paths.last_path(source, |_| true).await?;
    Some(format!(
        "no other cosigner can reach a node of chain {} by a path that is known to work. Compare \
         their addresses with {}",
        last.chain_id, last.address
    ))
}

/// Transfers leadership if this cosigner leads, while it is still signing. Returns the new leader,
/// if one is known.
async fn give_up_leadership(
    raft: &watch::Receiver<Option<Raft>>,
) -> Result<Option<MemberId>, RaftError> {
    let Some(raft) = raft.borrow().clone() else { return Ok(None) };
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    let mut attempt = 1;

    loop {
        match raft.transfer_leadership(None).await {
            Ok(leader) => return Ok(Some(leader)),
            Err(RaftError::NotLeader { leader }) => return Ok(leader),
            Err(error @ RaftError::TransferTimeout { .. }) => {
                let mut leadership = raft.leadership();
                let _ =
                    timeout_at(deadline, leadership.wait_for(|state| state.leader.is_some())).await;
                // A cosigner that no longer leads may stop, even if it does not know the new
                // leader.
                if Instant::now() >= deadline && leadership.borrow().is_leader() {
                    return Err(error);
                }
            }
            Err(error) if attempt == MAX_TRANSFER_ATTEMPTS => return Err(error),
            Err(_) => attempt += 1,
        }
    }
}

/// Like [`give_up_leadership`], for a cosigner that stops regardless. If no peer takes over now,
/// the peers elect a leader after it has stopped.
pub(crate) async fn try_to_give_up_leadership(raft: &watch::Receiver<Option<Raft>>) {
    match timeout(TRANSFER_TIMEOUT, give_up_leadership(raft)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => info!(why = %error, "leadership was not transferred"),
        Err(_) => info!("leadership was not transferred within {TRANSFER_TIMEOUT:?}"),
    }
}
