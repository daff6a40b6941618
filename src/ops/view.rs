//! The whole cluster as one member knows it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::overview::overview;
use super::status::{ChainStatus, Finding, Status};
use crate::history::Vote;
use crate::types::{MemberId, UnixMillis};

/// What all members that can be reached say.
#[derive(Debug)]
pub struct View {
    /// The member that has asked.
    pub me: MemberId,
    /// By the clock of this member.
    pub now: UnixMillis,
    /// What each member says of itself, or why it gave no answer.
    pub members: BTreeMap<MemberId, Result<Status, String>>,
    pub votes: Arc<BTreeMap<String, Vec<Vote>>>,
    /// What [`super::judge`] has found in all that.
    pub findings: Vec<Finding>,
}

impl View {
    /// What this member says of itself; `None` if its signing engine does not answer.
    pub fn own(&self) -> Option<&Status> {
        self.members.get(&self.me)?.as_ref().ok()
    }

    /// The status of this member, with the findings.
    pub fn into_status(mut self) -> Option<Status> {
        let overview = overview(&self);
        Some(Status { findings: self.findings, overview, ..self.members.remove(&self.me)?.ok()? })
    }

    /// What the members have said, this one included.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> + Clone {
        self.members.values().flatten()
    }

    /// What each member that serves a chain has said of it.
    pub fn of_chain<'v>(
        &'v self,
        id: &'v str,
    ) -> impl Iterator<Item = (u16, &'v ChainStatus)> + Clone {
        self.statuses()
            .filter_map(move |it| Some((it.node_id, it.chains.iter().find(|it| it.id == id)?)))
    }

    /// The member that asks the RPC of a chain now. All members find the same one.
    pub fn rpc_caller(&self, chain: &str) -> Option<u16> {
        let turns = self.of_chain(chain).filter_map(|(id, it)| Some((it.rpc.as_ref()?.turn, id)));
        turns.min().map(|(_, id)| id)
    }

    /// The member that checks the blocks for foreign votes. That is the caller, unless it has the check
    /// switched off or runs an earlier release.
    pub fn chain_checker(&self, chain: &str) -> Option<u16> {
        let checks =
            |it: &ChainStatus| it.settings.get("chain_check").is_some_and(|mode| mode != "\"off\"");
        let able = self.of_chain(chain).filter(|(_, it)| checks(it));
        able.filter_map(|(id, it)| Some((it.rpc.as_ref()?.turn, id))).min().map(|(_, id)| id)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::super::{assess, judge};
    use super::*;

    /// The status of a member of three, in which these are connected.
    pub(in crate::ops) fn status(id: u16, connected: &[u16], change: &Value) -> Status {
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
        let change = change.as_object().unwrap().clone();
        status.as_object_mut().unwrap().extend(change);
        serde_json::from_value(status).unwrap()
    }

    /// As member 1 has judged it.
    pub(in crate::ops) fn view(statuses: Vec<Status>, votes: Vec<Vote>) -> View {
        let gone = |id| (MemberId::new(id).unwrap(), Err("no route".to_owned()));
        let mut members: BTreeMap<_, _> = (1..=3).map(gone).collect();
        for mut status in statuses {
            assess(&mut status);
            members.insert(MemberId::new(status.node_id.into()).unwrap(), Ok(status));
        }
        let votes = Arc::new(BTreeMap::from([("c".to_owned(), votes)]));
        let mut view = View {
            me: MemberId::FIRST,
            now: UnixMillis(600_000),
            members,
            votes,
            findings: vec![],
        };
        judge(&mut view);
        view
    }

    pub(in crate::ops) fn vote(height: i64, verdict: &str) -> Vote {
        let took_us = ["signed", "nil", "late"].contains(&verdict).then_some(900);
        let missed = took_us.is_none() && !["forgotten", "not_in_set"].contains(&verdict);
        Vote { height, verdict: verdict.to_owned(), at: Some(599_000), took_us, missed }
    }

    #[test]
    fn one_member_asks_the_rpc_and_the_next_one_when_it_gets_no_answer() {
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
