//! Whether the other members can do without this node, and how it gives up leadership before it stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

use super::chains::KeyFacts;
use crate::ops::Finding;
use crate::raft::{Raft, RaftError};
use crate::signing::Snapshot;
use crate::types::{ChainId, MemberId, name_members};

/// How often a successor is looked for. On a busy machine its answer can come too late.
const ATTEMPTS: usize = 3;
/// How long an election may take once there is a successor. Each vote is a synchronous write, so
/// with slow disks an election takes several terms, and this node may win one of them.
const ELECTION: Duration = Duration::from_secs(10);
/// How long a node that stops tries to transfer leadership. Usually this takes half a second.
const TRANSFER: Duration = Duration::from_secs(2);

/// Why a chain could not be signed for without this node; `None` if the others can sign for all.
pub(super) fn obstacle(
    chains: &BTreeMap<ChainId, KeyFacts>,
    snapshot: &Snapshot,
) -> Option<String> {
    chains.iter().find_map(|(chain, key)| obstacle_of(chain, key, snapshot))
}

/// The same for a node that is back in a moment. It need not wait where that would not help: if all members have to sign, if it cannot
/// sign itself, or if too few can even with it.
pub(super) fn passing_obstacle<'c>(
    chains: impl Iterator<Item = (&'c ChainId, &'c KeyFacts)>,
    snapshot: &Snapshot,
) -> Option<String> {
    let is_needed = |(chain, key): &(&ChainId, &KeyFacts)| {
        let threshold = key.threshold(chain, snapshot);
        let is_unable = snapshot.chains.get(*chain).is_some_and(|own| own.unable.is_some());
        let with_this_one = able(chain, snapshot).len().saturating_add(1);
        threshold.t() < threshold.n() && !is_unable && with_this_one >= usize::from(threshold.t())
    };
    let needed = chains.filter(|_| snapshot.recovery.is_none());
    needed.filter(is_needed).find_map(|(chain, key)| obstacle_of(chain, key, snapshot))
}

/// The other members that can take part in a signature.
fn able(chain: &ChainId, snapshot: &Snapshot) -> BTreeSet<MemberId> {
    let able = snapshot
        .reachable
        .iter()
        .filter(|(_, it)| it.state_current && !it.unable.contains_key(chain));
    able.map(|(&member, _)| member).collect()
}

fn obstacle_of(chain: &ChainId, key: &KeyFacts, snapshot: &Snapshot) -> Option<String> {
    let own = snapshot.chains.get(chain).and_then(|own| own.record.as_ref());
    // It is handed over, or waits for its old signer: this node gives nothing that could be missed.
    if own.is_some_and(|record| !record.state().is_active()) {
        return None;
    }
    let (others, able) = (&snapshot.reachable, able(chain, snapshot));
    let needed = usize::from(key.threshold(chain, snapshot).t());
    if able.len() < needed {
        let who = match able.is_empty() {
            true => "no other cosigner".to_owned(),
            false => format!("only {}", name_members(&able)),
        };
        let unable = others.iter().filter_map(|(id, it)| Some((id, it.unable.get(chain)?)));
        let unable: Vec<String> =
            unable.map(|(member, why)| format!("Cosigner {member} cannot sign: {why}")).collect();
        let remedy = match unable.is_empty() {
            true => "Start the other cosigners, or wait until `cosigner status` shows them as \
                 up"
            .to_owned(),
            false => unable.join(". "),
        };
        return Some(format!(
            "chain {chain} needs {needed} cosigners to sign, and without this cosigner {who} can \
             sign. {remedy}"
        ));
    }
    // A member without access to a whole key still approves.
    let has_access = |member: &MemberId| {
        others.get(member).is_some_and(|seen| *seen.key_ready.get(chain).unwrap_or(&true))
    };
    let has_key = !key.is_whole || able.iter().any(has_access);
    (!has_key).then(|| format!("no other cosigner can use the key of chain {chain}"))
}

/// The engine does not hear of a watermark that another member has raised above the chain.
pub(super) fn with_findings(mut snapshot: Snapshot, findings: &[Finding]) -> Snapshot {
    for (member, seen) in &mut snapshot.reachable {
        let ahead = findings
            .iter()
            .filter(|it| it.word == "watermark_ahead" && it.member == Some(member.get()));
        let why =
            |it: &Finding| Some((ChainId::new(it.chain_id.as_deref()?).ok()?, it.text.clone()));
        seen.unable.extend(ahead.filter_map(why));
    }
    snapshot
}

/// Transfers leadership if this node leads, while it still signs. Returns the member that leads
/// instead, if one is known.
pub(super) async fn give_up_leadership(
    raft: &watch::Receiver<Option<Raft>>,
) -> Result<Option<MemberId>, RaftError> {
    let Some(raft) = raft.borrow().clone() else { return Ok(None) };
    let deadline = Instant::now() + ELECTION;
    let mut attempt = 1;
    loop {
        match raft.hand_over(None).await {
            Ok(leader) => return Ok(Some(leader)),
            Err(RaftError::NotLeader { leader }) => return Ok(leader),
            Err(why @ RaftError::NotSucceeded { .. }) => {
                let mut leadership = raft.leadership();
                let _ = timeout_at(deadline, leadership.wait_for(|now| now.leader.is_some())).await;
                // A node that no longer leads may stop, even if it does not know who does.
                if Instant::now() >= deadline && leadership.borrow().is_leader() {
                    return Err(why);
                }
            }
            Err(why) if attempt == ATTEMPTS => return Err(why),
            Err(_) => attempt += 1,
        }
    }
}

/// The same for a node that stops in any case. If no other member takes over now, one is elected
/// when this node has stopped.
pub(super) async fn try_to_give_up_leadership(raft: &watch::Receiver<Option<Raft>>) {
    match timeout(TRANSFER, give_up_leadership(raft)).await {
        Ok(Ok(_)) => {}
        Ok(Err(why)) => info!(%why, "leadership was not transferred"),
        Err(_) => info!("leadership was not transferred within {TRANSFER:?}"),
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
    use crate::watermark::{Elsewhere, Record};

    fn chains(is_whole: bool) -> BTreeMap<ChainId, KeyFacts> {
        let text = "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\n";
        let settings = Settings::parse(text, Path::new("f"), Path::new("/h")).unwrap();
        let base_point = curve25519_dalek::constants::ED25519_BASEPOINT_COMPRESSED.to_bytes();
        let facts = KeyFacts {
            settings: BTreeMap::new(),
            watched: WatchedChain::new(&settings.chains[0], &PublicKey::ed25519(base_point))
                .unwrap(),
            public_key: PublicKey::ed25519([7; 32]),
            first_threshold: Threshold::new(2, 3).unwrap(),
            backend: "threshold",
            is_whole,
            dialect: Dialect::default(),
            vote_encoding: VoteEncoding::default(),
            prefix: Bech32Prefix::default(),
            writes: SharedDurations::default(),
        };
        BTreeMap::from([(ChainId::new("c").unwrap(), facts)])
    }

    /// Members 2 and 3 as this one, member 1, sees them: whether each is proven, and whether it has a share that fits, or
    /// access to the whole key.
    fn snapshot(is_whole: bool, others: &[(bool, bool)]) -> Snapshot {
        let chain = ChainId::new("c").unwrap();
        let seen = |&(state_current, ready): &(bool, bool)| PeerSnapshot {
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
            reachable: ids.zip(others.iter().map(seen)).collect(),
            incarnation: Incarnation { number: 1, id: [1; 16] },
            incarnations: BTreeMap::new(),
            recovery: None,
            hindrance: None,
            faults: BTreeMap::new(),
            chains: BTreeMap::new(),
            unserved: Vec::new(),
        }
    }

    #[test]
    fn the_others_need_as_many_proven_members_as_a_signature_does() {
        let says = |is_whole, others: &[(bool, bool)]| {
            obstacle(&chains(is_whole), &snapshot(is_whole, others))
        };
        assert_eq!(says(false, &[(true, true); 2]), None);
        let only_two = says(false, &[(true, true), (false, true)]).unwrap();
        assert!(only_two.contains(
            "needs 2 cosigners to sign, and without this cosigner only cosigner 2 can sign"
        ));
        let without_share = says(false, &[(true, true), (true, false)]).unwrap();
        assert!(
            without_share.ends_with("only cosigner 2 can sign. Cosigner 3 cannot sign: no share")
        );
        assert!(says(false, &[]).unwrap().contains("no other cosigner can sign"));
    }

    #[test]
    fn a_node_that_is_back_in_a_moment_waits_only_where_that_saves_a_vote() {
        let waits = |t, others: &[(bool, bool)]| {
            let mut chains = chains(false);
            chains.values_mut().for_each(|it| it.first_threshold = Threshold::new(t, 3).unwrap());
            passing_obstacle(chains.iter(), &snapshot(false, others)).is_some()
        };
        assert!(!waits(2, &[(true, true); 2]));
        assert!(waits(2, &[(true, true)]));
        assert!(!waits(2, &[]), "nothing is signed anyway");
        assert!(!waits(3, &[(true, true); 2]), "it would wait for ever");
    }

    #[test]
    fn nobody_waits_for_a_chain_that_another_signer_has() {
        let mut snapshot = snapshot(false, &[(true, true), (true, false)]);
        let record =
            Record::never_signed(UnixMillis(1)).with_elsewhere(Some(Elsewhere::HandedOver));
        let own = ChainSnapshot { record: Some(record), ..ChainSnapshot::default() };
        snapshot.chains.insert(ChainId::new("c").unwrap(), own);
        assert_eq!(passing_obstacle(chains(false).iter(), &snapshot), None);
        assert_eq!(obstacle(&chains(false), &snapshot), None);
    }

    #[test]
    fn around_a_whole_key_one_of_them_has_to_have_the_key() {
        let says = |others: &[(bool, bool)]| obstacle(&chains(true), &snapshot(true, others));
        assert_eq!(says(&[(true, false), (true, true)]), None);
        assert!(says(&[(true, false); 2]).unwrap().contains("can use the key"));
        assert!(says(&[(true, true)]).unwrap().contains("only cosigner 2"));
    }
}
