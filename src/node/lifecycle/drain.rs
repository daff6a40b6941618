//! Checks whether the peers can sign without this cosigner, and transfers leadership before it
//! stops.
//!
//! A peer counts as able to sign if its disk is known to be current and it reports no problem with
//! the chain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

use crate::node::chains::KeyFacts;
use crate::ops::{Code, Finding};
use crate::raft::{Raft, RaftError};
use crate::signing::Snapshot;
use crate::types::{ChainId, MemberId, name_members};

/// What a cosigner must know to decide whether the others can sign without it.
pub(in crate::node) trait ClusterHealth {
    /// The keys that this cosigner serves.
    fn keys(&self) -> &BTreeMap<ChainId, KeyFacts>;

    /// The engine's snapshot after [`with_findings`]. `None` if the engine has stopped.
    async fn snapshot_with_findings(&self) -> Option<Snapshot>;
}

/// How many times a successor is sought. On a busy machine, its answer can arrive too late.
const MAX_TRANSFER_ATTEMPTS: usize = 3;
/// How long an election may take once there is a successor. Each vote is a synchronous write, so
/// with slow disks an election takes several terms, and this cosigner may win one of them.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping cosigner tries to transfer leadership. A transfer takes three round
/// trips and a few disk writes, and more if a connection must be opened first.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Explains why a chain could not be signed without this cosigner. `None` if the peers can sign for
/// all chains.
pub(in crate::node) fn drain_obstacle(
    chains: &BTreeMap<ChainId, KeyFacts>,
    snapshot: &Snapshot,
) -> Option<String> {
    chains.iter().find_map(|(chain, key)| chain_obstacle(chain, key, snapshot))
}

/// Like [`drain_obstacle`], but for a brief restart. Ignores the chains for which waiting would not
/// help: all holders must sign, this cosigner cannot sign anyway, or too few can sign even with it.
///
/// This cosigner does not rely on the peers that may be `stopping`, even if the snapshot still shows
/// them.
pub(in crate::node) fn restart_obstacle<'c>(
    chains: impl Iterator<Item = (&'c ChainId, &'c KeyFacts)>,
    mut snapshot: Snapshot,
    stopping: &BTreeSet<MemberId>,
) -> Option<String> {
    if snapshot.recovery.is_some() {
        return None;
    }

    let is_needed = |(chain, key): &(&ChainId, &KeyFacts)| {
        let threshold = key.threshold(chain, &snapshot);
        let is_unable = snapshot.chains.get(*chain).is_some_and(|own| own.unable.is_some());
        let able_with_self = able_peers(chain, &snapshot).len().saturating_add(1);
        threshold.t() < threshold.n() && !is_unable && able_with_self >= usize::from(threshold.t())
    };
    let needed: Vec<_> = chains.filter(is_needed).collect();

    snapshot.reachable.retain(|member, _| !stopping.contains(member));
    needed.into_iter().find_map(|(chain, key)| chain_obstacle(chain, key, &snapshot))
}

/// Returns the peers that can take part in a signature for the chain.
fn able_peers(chain: &ChainId, snapshot: &Snapshot) -> BTreeSet<MemberId> {
    let able = snapshot
        .reachable
        .iter()
        .filter(|(_, peer)| peer.state_current && !peer.unable.contains_key(chain));
    able.map(|(&member, _)| member).collect()
}

fn chain_obstacle(chain: &ChainId, key: &KeyFacts, snapshot: &Snapshot) -> Option<String> {
    let own = snapshot.chains.get(chain).and_then(|own| own.record.as_ref());
    // This cosigner does not sign with an inactive key, so its absence changes nothing.
    if own.is_some_and(|record| !record.state().is_active()) {
        return None;
    }

    let others = &snapshot.reachable;
    let able = able_peers(chain, snapshot);
    let needed = usize::from(key.threshold(chain, snapshot).t());
    if able.len() < needed {
        let who = if able.is_empty() {
            "no other cosigner".to_owned()
        } else {
            format!("only {}", name_members(&able))
        };
        let unable = others.iter().filter_map(|(id, peer)| Some((id, peer.unable.get(chain)?)));
        let unable: Vec<String> = unable
            .map(|(member, reason)| format!("Cosigner {member} cannot sign: {reason}"))
            .collect();
        let remedy = if unable.is_empty() {
            "All cosigners must be up in `cosigner status`".to_owned()
        } else {
            unable.join(". ")
        };
        return Some(format!(
            "chain {chain} needs {needed} cosigners to sign, and without this cosigner {who} can \
             sign. {remedy}"
        ));
    }

    // A peer without access to a whole key can still approve, but at least one peer must have
    // access.
    let has_access = |member: &MemberId| {
        others.get(member).is_some_and(|peer| *peer.key_ready.get(chain).unwrap_or(&true))
    };
    let has_key = !key.is_whole || able.iter().any(has_access);
    (!has_key).then(|| format!("no other cosigner can use the key of chain {chain}"))
}

/// Marks peers as unable to sign if their watermark is ahead of the chain. Only the findings show
/// that, because the engine does not learn of it.
pub(in crate::node) fn with_findings(mut snapshot: Snapshot, findings: &[Finding]) -> Snapshot {
    for (member, peer) in &mut snapshot.reachable {
        let ahead = findings.iter().filter(|finding| {
            finding.code == Code::WatermarkAhead && finding.member == Some(member.get())
        });
        let chain_and_reason = |finding: &Finding| {
            Some((ChainId::new(finding.chain_id.as_deref()?).ok()?, finding.text.clone()))
        };
        peer.unable.extend(ahead.filter_map(chain_and_reason));
    }
    snapshot
}

/// Transfers leadership if this cosigner leads, while it is still signing. Returns the new leader,
/// if one is known.
pub(in crate::node) async fn give_up_leadership(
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
pub(in crate::node) async fn try_to_give_up_leadership(raft: &watch::Receiver<Option<Raft>>) {
    match timeout(TRANSFER_TIMEOUT, give_up_leadership(raft)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => info!(why = %error, "leadership was not transferred"),
        Err(_) => info!("leadership was not transferred within {TRANSFER_TIMEOUT:?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{Bech32Prefix, Settings};
    use crate::node::chain_check::WatchedChain;
    use crate::ops::SharedDurations;
    use crate::privval::{Dialect, VoteEncoding};
    use crate::signing::{ChainSnapshot, PeerSnapshot};
    use crate::types::{Incarnation, PublicKey, Threshold, UnixMillis};
    use crate::watermark::{InactiveReason, Record};

    fn chains(is_whole: bool) -> BTreeMap<ChainId, KeyFacts> {
        let text = "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let base_point = curve25519_dalek::constants::ED25519_BASEPOINT_COMPRESSED.to_bytes();

        let facts = KeyFacts {
            settings: BTreeMap::new(),
            watched: WatchedChain::new(
                &settings.chains[0],
                &PublicKey::ed25519(base_point),
                None,
                &crate::home::Home::new(Path::new("/h")),
                &crate::history::History::default(),
                &tokio::sync::mpsc::unbounded_channel().0,
            )
            .unwrap(),
            public_key: PublicKey::ed25519([7; 32]),
            initial_threshold: Threshold::new(2, 3).unwrap(),
            backend: "threshold",
            is_whole,
            dialect: Dialect::default(),
            rpc: None,
            vote_encoding: VoteEncoding::default(),
            prefix: Bech32Prefix::default(),
            writes: SharedDurations::default(),
        };
        BTreeMap::from([(ChainId::new("c").unwrap(), facts)])
    }

    /// A snapshot of cosigner 1. Each pair describes a peer: whether its disk is proven, and
    /// whether it has a matching share or access to the whole key.
    fn snapshot(is_whole: bool, others: &[(bool, bool)]) -> Snapshot {
        let chain = ChainId::new("c").unwrap();
        let peer = |&(state_current, ready): &(bool, bool)| PeerSnapshot {
            state_current,
            key_ready: BTreeMap::from([(chain.clone(), ready)]),
            unable: (!ready && !is_whole)
                .then(|| (chain.clone(), "no share".to_owned()))
                .into_iter()
                .collect(),
            ..PeerSnapshot::default()
        };

        let ids = (2..).map(|id| MemberId::new(id).unwrap());
        Snapshot {
            reachable: ids.zip(others.iter().map(peer)).collect(),
            incarnation: Incarnation { number: 1, id: [1; 16] },
            incarnations: BTreeMap::new(),
            recovery: None,
            quorum_shortfall: None,
            faults: BTreeMap::new(),
            chains: BTreeMap::new(),
            unserved: Vec::new(),
        }
    }

    #[test]
    fn drain_requires_a_threshold_of_other_proven_cosigners() {
        let obstacle_with = |is_whole, others: &[(bool, bool)]| {
            drain_obstacle(&chains(is_whole), &snapshot(is_whole, others))
        };

        assert_eq!(obstacle_with(false, &[(true, true); 2]), None);
        let only_two = obstacle_with(false, &[(true, true), (false, true)]).unwrap();
        assert!(only_two.contains(
            "needs 2 cosigners to sign, and without this cosigner only cosigner 2 can sign"
        ));
        let without_share = obstacle_with(false, &[(true, true), (true, false)]).unwrap();
        assert!(
            without_share.ends_with("only cosigner 2 can sign. Cosigner 3 cannot sign: no share")
        );
        assert!(obstacle_with(false, &[]).unwrap().contains("no other cosigner can sign"));
    }

    #[test]
    fn restart_waits_only_if_that_avoids_missed_votes() {
        let waits = |t, others: &[(bool, bool)]| {
            let mut chains = chains(false);
            chains
                .values_mut()
                .for_each(|key| key.initial_threshold = Threshold::new(t, 3).unwrap());
            restart_obstacle(chains.iter(), snapshot(false, others), &BTreeSet::new()).is_some()
        };

        assert!(!waits(2, &[(true, true); 2]));
        assert!(waits(2, &[(true, true)]));
        assert!(!waits(2, &[]), "must not wait if there is no quorum anyway");
        assert!(!waits(3, &[(true, true); 2]), "must not wait if all cosigners are required");
    }

    #[test]
    fn restart_does_not_rely_on_a_connected_peer_that_has_stopped_answering() {
        let waits = |peers: usize, silent: &[u64]| {
            let silent = silent.iter().map(|id| MemberId::new(*id).unwrap()).collect();
            let snapshot = snapshot(false, &vec![(true, true); peers]);
            restart_obstacle(chains(false).iter(), snapshot, &silent).is_some()
        };

        assert!(waits(2, &[2]));
        assert!(waits(2, &[2, 3]), "they may only be slow, and still sign with this cosigner");
        assert!(!waits(3, &[2]), "two other peers can sign");
    }

    #[test]
    fn drain_and_restart_checks_skip_handed_over_chains() {
        let mut snapshot = snapshot(false, &[(true, true), (true, false)]);
        let record = Record::never_signed(UnixMillis(1))
            .with_inactive_reason(Some(InactiveReason::HandedOver));
        let own = ChainSnapshot { record: Some(record), ..ChainSnapshot::default() };
        snapshot.chains.insert(ChainId::new("c").unwrap(), own);

        assert_eq!(drain_obstacle(&chains(false), &snapshot), None);
        assert_eq!(restart_obstacle(chains(false).iter(), snapshot, &BTreeSet::new()), None);
    }

    #[test]
    fn whole_key_drain_requires_a_quorum_and_a_peer_with_the_key() {
        let obstacle_with =
            |others: &[(bool, bool)]| drain_obstacle(&chains(true), &snapshot(true, others));
        assert_eq!(obstacle_with(&[(true, false), (true, true)]), None);
        assert!(obstacle_with(&[(true, false); 2]).unwrap().contains("can use the key"));
        assert!(obstacle_with(&[(true, true)]).unwrap().contains("only cosigner 2"));
    }
}
