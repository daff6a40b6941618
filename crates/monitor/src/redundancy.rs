//! Calculates which cosigners the cluster can do without, for `status`, `drain` and `reload`.

use cosigner_core::types::{MemberId, name_members};

use super::status::{ChainStatus, Code, Status};
use super::view::View;

/// Something that a chain needs for each vote.
#[derive(Clone, Copy)]
enum Resource {
    /// Shares or approvals.
    Quorum,
    WholeKey,
}

/// A chain needs `needed` of the `providers`.
struct Requirement<'s> {
    chain: &'s ChainStatus,
    resource: Resource,
    providers: Vec<u16>,
    needed: usize,
}

fn requirements(chain: &ChainStatus) -> impl Iterator<Item = Requirement<'_>> {
    let new = |resource, providers, needed| Requirement { chain, resource, providers, needed };
    let quorum = new(Resource::Quorum, chain.able.clone(), chain.threshold.into());
    let key = chain.reaching_key.as_ref().map(|all| {
        let able = all.iter().copied().filter(|id| chain.able.contains(id));
        new(Resource::WholeKey, able.collect(), 1)
    });
    [Some(quorum), key].into_iter().flatten()
}

impl Requirement<'_> {
    fn spare(&self) -> Option<usize> {
        self.providers.len().checked_sub(self.needed)
    }

    /// Explains why it is not met without the cosigner of `own` and the `stopping` peers.
    fn obstacle(mut self, own: &Status, stopping: &[u16]) -> Option<String> {
        self.providers.retain(|id| *id != own.node_id && !stopping.contains(id));
        let id = &self.chain.id;
        self.spare().is_none().then(|| match self.resource {
            Resource::Quorum => self.describe_shortfall(own),
            Resource::WholeKey => format!("no other cosigner can use the key of chain {id}"),
        })
    }

    fn describe_shortfall(&self, own: &Status) -> String {
        let Self { chain: ChainStatus { id, .. }, needed, .. } = self;
        let left: Vec<MemberId> =
            self.providers.iter().filter_map(|id| MemberId::new((*id).into()).ok()).collect();
        let who = if left.is_empty() {
            "no other cosigner".to_owned()
        } else {
            format!("only {}", name_members(&left))
        };

        let unable = own.members.iter().filter_map(|peer| Some((peer.id, peer.unable.get(id)?)));
        let ahead = own.findings.iter().filter(|finding| {
            finding.code == Code::WatermarkAhead && finding.chain_id.as_ref() == Some(id)
        });
        let reasons: Vec<String> = unable
            .chain(ahead.filter_map(|finding| Some((finding.member?, &finding.text))))
            .map(|(member, reason)| format!("Cosigner {member} cannot sign: {reason}"))
            .collect();
        let remedy = if reasons.is_empty() {
            "All cosigners must be up in `cosigner status`".to_owned()
        } else {
            reasons.join(". ")
        };
        format!(
            "chain {id} needs {needed} cosigners to sign, and without this cosigner {who} can \
             sign. {remedy}"
        )
    }
}

impl Status {
    /// How many more cosigners the cluster can lose, whichever they are, on the running chain with
    /// the least redundancy. `None` if there is no such chain, if one cannot be signed for, or if
    /// one is missing here.
    pub fn spare_cosigners(&self) -> Option<usize> {
        let spare = self.running_chains().flat_map(requirements).map(|it| it.spare());
        // If no cosigner reaches a node, losing one makes that no worse.
        let paths = self.running_chains().filter_map(|it| it.reaching_node.len().checked_sub(1));
        let spare = spare.chain(paths.map(Some));
        spare.min().flatten().filter(|_| !self.not_ready.contains(&Code::ShareMissing))
    }

    /// Describes [`Self::spare_cosigners`] for operators.
    pub fn margin(&self) -> Option<String> {
        Some(match self.spare_cosigners()? {
            _ if self.members.is_empty() => {
                "this is a standalone signer, with no failover".to_owned()
            }
            0 => "no redundancy left".to_owned(),
            1 => "the cluster can lose 1 cosigner".to_owned(),
            spare => format!("the cluster can lose {spare} cosigners"),
        })
    }

    /// The members that are disconnected or in state recovery, as they are during a restart.
    pub fn unavailable_members(&self) -> impl Iterator<Item = u16> {
        let all = self.members.iter();
        all.filter(|it| !it.connected || it.proven == Some(false)).map(|it| it.id)
    }

    /// Explains why a chain could not be signed for without this cosigner. The paths to its nodes
    /// are checked by [`crate::PathProofs`].
    pub fn drain_obstacle(&self) -> Option<String> {
        let active = self.chains.iter().filter(|chain| chain.state().is_active());
        active.flat_map(requirements).find_map(|requirement| requirement.obstacle(self, &[]))
    }

    /// Like [`Self::drain_obstacle`], but for a brief restart, after which `chains` are served. It
    /// does not rely on the peers that may be `stopping`.
    ///
    /// It ignores what waiting would not help: all holders must sign, this cosigner cannot sign
    /// anyway, or too few can sign even with it and the `stopping` peers.
    pub fn reload_obstacle(&self, chains: &[&str], stopping: &[u16]) -> Option<String> {
        let is_needed = |chain: &&ChainStatus| {
            let returning = stopping.iter().filter(|id| !chain.able.contains(id)).count();
            chain.state().is_active()
                && chain.threshold < chain.members
                && chain.able.contains(&self.node_id)
                && chain.able.len() + returning >= chain.threshold.into()
        };
        let chains = chains.iter().filter_map(|id| self.chain(id)).filter(is_needed);
        chains.flat_map(requirements).find_map(|requirement| requirement.obstacle(self, stopping))
    }
}

impl View {
    /// Whether this cosigner and a peer are each needed for one of `chains` that the other lacks.
    /// Each then waits for the other's reload, so one must restart despite its obstacle.
    ///
    /// It is false while a member is unavailable. That member's return may end the wait, and a
    /// restarted cosigner may need its answer for state recovery.
    pub fn is_reload_deadlocked(&self, chains: &[&str]) -> bool {
        let waits_for = |one: &Status, other: &Status| {
            let served = chains.iter().filter_map(|id| one.chain(id));
            served
                .filter(|it| it.holders.contains(&other.node_id) && other.chain(&it.id).is_none())
                .any(|chain| one.reload_obstacle(&[&chain.id], &[]).is_some())
        };
        self.own().is_some_and(|own| {
            own.unavailable_members().next().is_none()
                && self.statuses().any(|peer| waits_for(own, peer) && waits_for(peer, own))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::view::tests::{status, view};
    use super::*;

    const ALL: &[u16] = &[1, 2, 3];

    /// The status of cosigner 1. Its view still has the last report of a peer that is not `online`.
    fn own(online: &[u16], reaching_node: &[u16], change: fn(&mut Status)) -> Status {
        let member = |id: u16| {
            let state = if reaching_node.contains(&id) { "waiting" } else { "dialling" };
            let node = json!({ "chain_id": "c", "address": "tcp://n:1", "connected": false,
                               "answered": true, "state": state, "connects": 0,
                               "losses": 0, "lines_left_out": 0 });
            let mut status = status(id, online, &json!({ "validators": [node] }));
            change(&mut status);
            status
        };
        view((1..=3).map(member).collect(), vec![]).into_status().unwrap()
    }

    #[test]
    fn drain_requires_a_threshold_of_other_proven_cosigners() {
        let obstacle = |online, change| own(online, ALL, change).drain_obstacle();
        assert_eq!(obstacle(ALL, |_| {}), None);
        assert!(obstacle(&[1], |_| {}).unwrap().contains("no other cosigner can sign"));

        let recovering = obstacle(ALL, |status| status.members[2].proven = Some(false)).unwrap();
        assert!(recovering.contains("without this cosigner only cosigner 2 can sign"));
        let unable = obstacle(ALL, |it| it.members[2].unable = [("c".into(), "why".into())].into());
        assert!(unable.unwrap().ends_with("only cosigner 2 can sign. Cosigner 3 cannot sign: why"));
    }

    #[test]
    fn status_counts_who_reaches_the_node() {
        let judge = |reaching_node| {
            let status = own(ALL, reaching_node, |_| {});
            assert_eq!(status.reload_obstacle(&["c"], &[]), None);
            status.spare_cosigners()
        };

        assert_eq!(judge(&[1]), Some(0));
        assert_eq!(judge(&[2]), Some(0));
        assert_eq!(judge(&[1, 2]), Some(1));
        assert_eq!(judge(&[]), Some(1));
        assert_eq!(own(&[1, 2], &[1, 3], |_| {}).chains[0].reaching_node, [1]);
    }

    #[test]
    fn whole_key_needs_a_peer_that_can_use_it() {
        let shared = own(ALL, ALL, |status| status.chains[0].reaching_key = Some(vec![1, 3]));
        assert_eq!((shared.spare_cosigners(), shared.drain_obstacle()), (Some(1), None));

        let only_here = own(ALL, ALL, |status| status.chains[0].reaching_key = Some(vec![1]));
        assert_eq!(only_here.spare_cosigners(), Some(0));
        assert!(only_here.drain_obstacle().unwrap().contains("can use the key"));
    }

    #[test]
    fn reload_waits_only_if_that_avoids_missed_votes() {
        let waits = |online, stopping: &[u16], change| {
            own(online, ALL, change).reload_obstacle(&["c"], stopping).is_some()
        };

        assert!(!waits(ALL, &[], |_| {}));
        assert!(waits(&[1, 2], &[], |_| {}));
        assert!(waits(ALL, &[2], |_| {}));
        assert!(waits(ALL, &[2, 3], |_| {}), "they may only be slow, and still sign");
        assert!(!waits(&[1], &[], |_| {}), "there is no quorum anyway");
        assert!(waits(&[1], &[3], |_| {}), "cosigner 3 may only be restarting");
        assert!(!waits(ALL, &[], |status| status.chains[0].threshold = 3), "all are required");
    }

    #[test]
    fn reload_is_deadlocked_only_if_all_are_up_and_two_wait_for_each_other() {
        // Cosigner 1 serves only chain c, and cosigner 3 only chain d.
        let is_deadlocked = |chains: &[&str], change: fn(&mut Status, &mut Status)| {
            let [mut own, mut peer] = [1, 3].map(|id| status(id, ALL, &json!({})));
            peer.chains[0].id = "d".into();
            own.members[2].unable = [("c".into(), "it lacks the chain".into())].into();
            peer.members[0].unable = [("d".into(), "it lacks the chain".into())].into();
            change(&mut own, &mut peer);
            view(vec![own, peer], vec![]).is_reload_deadlocked(chains)
        };
        let both = &["c", "d"];

        assert!(is_deadlocked(both, |_, _| {}));
        assert!(!is_deadlocked(&["c"], |_, _| {}), "the reload does not add d");
        assert!(!is_deadlocked(&["d"], |_, _| {}), "c is being renamed to d");
        assert!(!is_deadlocked(both, |own, peer| peer.chains.push(own.chains[0].clone())));
        assert!(
            !is_deadlocked(both, |_, peer| peer.members[1].unable = peer.members[0].unable.clone()),
            "the peer can restart, because d has no quorum"
        );
        assert!(
            !is_deadlocked(both, |own, _| own.members[2].unable.clear()),
            "the peer has restarted since its last report"
        );
        assert!(!is_deadlocked(both, |own, _| own.chains[0].holders = vec![1, 2]));
        assert!(!is_deadlocked(both, |_, it| it.chains[0].key_state = Some("handed_over".into())));
        assert!(!is_deadlocked(both, |own, _| own.members[1].connected = false));
        assert!(!is_deadlocked(both, |own, _| own.members[1].proven = Some(false)));
    }

    #[test]
    fn handed_over_chain_needs_no_cosigner() {
        let status = own(&[1, 2], &[1], |it| it.chains[0].key_state = Some("handed_over".into()));
        assert_eq!((status.drain_obstacle(), status.reload_obstacle(&["c"], &[])), (None, None));
    }
}
