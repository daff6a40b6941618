//! One cosigner's view of the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use cosigner_core::types::{MemberId, UnixMillis};
use cosigner_engine::history::{Vote, VoteVerdict};
use cosigner_engine::standing::Standing;
use cosigner_net::node::NodeFault;

use super::status::{ChainStatus, ConnectionStatus, Finding, NodeState, Status};

/// The combined reports of all reachable cosigners.
#[derive(Debug)]
pub struct View {
    /// The cosigner that collected the reports.
    pub me: MemberId,
    /// The time on the local clock.
    pub now: UnixMillis,
    /// Each member's status, or the reason why it did not respond.
    pub members: BTreeMap<MemberId, Result<Status, String>>,
    /// Whether the peers have been asked for their status since the first of them connected.
    pub has_asked_peers: bool,
    /// The recent votes, by chain ID.
    pub votes: Arc<BTreeMap<String, Vec<Vote>>>,
    /// Filled in by [`super::derive_findings`].
    pub findings: Vec<Finding>,
}

impl View {
    /// This cosigner's status, or `None` if its signing engine is not responding.
    pub fn own(&self) -> Option<&Status> {
        self.members.get(&self.me)?.as_ref().ok()
    }

    /// The statuses of all cosigners that responded, including the local one.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> + Clone {
        self.members.values().flatten()
    }

    /// The status of a chain on each cosigner that serves it, with that cosigner's member ID.
    pub fn chain_statuses<'v>(
        &'v self,
        id: &'v str,
    ) -> impl Iterator<Item = (u16, &'v ChainStatus)> + Clone {
        self.statuses().filter_map(move |status| Some((status.node_id, status.chain(id)?)))
    }

    /// Each cosigner's connections to the nodes of a chain.
    pub fn nodes<'v>(
        &'v self,
        chain: &'v str,
    ) -> impl Iterator<Item = (&'v Status, &'v ConnectionStatus)> + Clone {
        let of_member =
            |status: &'v Status| status.validators.iter().map(move |node| (status, node));
        self.statuses().flat_map(of_member).filter(move |(_, node)| node.chain_id == chain)
    }

    /// The fault of a connection. A cosigner in the backlog cannot see that the right node has
    /// replaced another chain's, but the peer that serves it can.
    pub fn fault<'n>(&self, node: &'n ConnectionStatus) -> Option<&'n NodeFault> {
        let is_served = || {
            let mut all = self.nodes(&node.chain_id).map(|(_, other)| other);
            all.any(|other| {
                other.address == node.address && other.connected && other.fault.is_none()
            })
        };
        node.fault.as_ref().filter(|fault| **fault != NodeFault::OtherChain || !is_served())
    }

    /// Whether the node is using this connection, or could.
    pub fn reaches(&self, node: &ConnectionStatus) -> bool {
        node.state != NodeState::Dialling && self.fault(node).is_none()
    }

    /// The validator's standing, from the cosigner with the lowest ID that reports one. That
    /// cosigner is the one that keeps polling for it. The blocks outrank its report.
    pub fn standing(&self, chain: &str) -> Option<Standing> {
        let reported = self.chain_statuses(chain).find_map(|(_, status)| status.standing)?;
        Some(if self.is_in_set(chain) == Some(true) {
            reported.in_validator_set()
        } else {
            reported
        })
    }

    /// Why no cosigner can read the validator's standing.
    pub fn standing_error(&self, chain: &str) -> Option<&str> {
        let error =
            self.statuses().find_map(|status| status.chain(chain)?.standing_error.as_deref());
        error.filter(|_| self.standing(chain).is_none())
    }

    /// Whether the validator was in the validator set at the latest height for which that is known.
    pub fn is_in_set(&self, chain: &str) -> Option<bool> {
        self.votes.get(chain)?.iter().rev().find_map(|vote| match vote.verdict {
            VoteVerdict::NotInSet => Some(false),
            _ => vote.is_known().then_some(true),
        })
    }

    /// The cosigner that polls a chain's RPC: the one that reports the lowest rank (`turn`), with
    /// ties broken by member ID. All cosigners compute the same result.
    pub fn rpc_caller(&self, chain: &str) -> Option<u16> {
        let turns = self
            .chain_statuses(chain)
            .filter_map(|(id, status)| Some((status.rpc.as_ref()?.turn, id)));
        turns.min().map(|(_, id)| id)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::super::derive_findings;
    use super::*;

    /// The status of member `id` in a cluster of three. `overrides` replaces top-level fields.
    pub(crate) fn status(id: u16, connected: &[u16], overrides: &Value) -> Status {
        let member = |id: u16| {
            json!({ "id": id, "address": format!("10.0.0.1{id}:2222"), "rtt_ms": 0.4,
                    "connected": connected.contains(&id), "watermark_lag": 0 })
        };
        let chain = json!({
            "id": "c", "backend": "threshold", "public_key": "", "address": "", "valcons": "",
            "threshold": 2, "members": 3, "holders": [1, 2, 3], "watermark": null, "ceiling": null, "last_signed": null,
            "last_denied": null, "counts": { "signed": 0, "repeated": 0, "denied": 0, "failed": 0 },
            "nonces_ready": 64, "key_fault": null,
        });

        let mut status = json!({
            "version": "1.0.0", "node_id": id, "role": "follower", "leader_id": 1, "term": 1,
            "is_leader": false, "leader_addr": null, "ready": true, "not_ready": [],
            "members": [member(1), member(2), member(3)], "chains": [chain], "validators": [],
            "last_sign_state": null, "raft_applied": 1,
        });

        let overrides = overrides.as_object().unwrap().clone();
        status.as_object_mut().unwrap().extend(overrides);
        serde_json::from_value(status).unwrap()
    }

    /// Builds the view of member 1, including its findings.
    pub(crate) fn view(statuses: Vec<Status>, votes: Vec<Vote>) -> View {
        let offline = |id| (MemberId::new(id).unwrap(), Err("no route".to_owned()));
        let mut members: BTreeMap<_, _> = (1..=3).map(offline).collect();
        for status in statuses {
            members.insert(MemberId::new(status.node_id.into()).unwrap(), Ok(status));
        }

        let votes = Arc::new(BTreeMap::from([("c".to_owned(), votes)]));
        let mut view = View {
            me: MemberId::FIRST,
            now: UnixMillis(600_000),
            members,
            has_asked_peers: true,
            votes,
            findings: vec![],
        };
        derive_findings(&mut view);
        view
    }

    pub(crate) fn vote(height: i64, verdict: &str) -> Vote {
        let took_us = ["signed", "nil", "late"].contains(&verdict).then_some(900);
        let missed = took_us.is_none() && !["forgotten", "not_in_set"].contains(&verdict);
        Vote { height, verdict: verdict.into(), at: Some(599_000), took_us, missed }
    }

    #[test]
    fn cosigner_with_the_lowest_turn_calls_the_rpc() {
        let caller = |turns: [Option<u64>; 3]| {
            let with_turn = |(id, turn): (u16, Option<u64>)| {
                let mut status = status(id, &[1, 2, 3], &json!({}));
                status.chains[0].rpc =
                    turn.map(|turn| super::super::RpcStatus { turn, ..Default::default() });
                status
            };
            view((1..).zip(turns).map(with_turn).collect(), vec![]).rpc_caller("c")
        };

        assert_eq!(caller([None; 3]), None);
        assert_eq!(caller([None, Some(0), Some(0)]), Some(2));
        assert_eq!(caller([Some(4), Some(5), Some(3)]), Some(3));
    }
}
