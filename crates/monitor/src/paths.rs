//! Decides which paths to a node are known to work, so that `drain` and `reload` keep the last one.
//!
//! An open connection proves nothing, because any listening port looks like a node's backlog. A
//! path works if the other end has answered on it. A connection in a backlog also works if the same
//! address has answered another connection.
//!
//! This affects only liveness. A relay's answer does not show that it has the right node.

use std::time::Duration;

use cosigner_core::types::UnixMillis;
use cosigner_engine::history::Vote;

use crate::status::{ConnectionStatus, Status};
use crate::view::View;

/// How long an answer still vouches for the connections in the backlog. A node that has lost its
/// signer takes the next one within 3.3 s, or 5 s later if its backlog has a dead entry.
const MAX_PROOF_AGE: Duration = Duration::from_secs(10);

/// A node that needs a signer accepts a new connection within this time.
const MAX_ACCEPT_SECS: u64 = 4;

/// After this long without a request, no node is voting.
const MAX_BLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// A node that is further behind another cannot vote in its place.
const MAX_LAG_BLOCKS: i64 = 10;

impl View {
    /// Whether the current reports show that this path works.
    pub fn works(&self, node: &ConnectionStatus) -> bool {
        let all = self.nodes(&node.chain_id).map(|(_, other)| other);
        self.works_given(node, all.filter(|other| self.is_proof(other)))
    }

    fn is_proof(&self, node: &ConnectionStatus) -> bool {
        node.has_answered() && self.reaches(node)
    }

    fn works_given<'p>(
        &self,
        node: &ConnectionStatus,
        mut proofs: impl Iterator<Item = &'p ConnectionStatus>,
    ) -> bool {
        self.reaches(node) && (node.has_answered() || proofs.any(|proof| proof.has_same_end(node)))
    }

    /// This cosigner's connections that are open, serve a chain that needs them, and are removed.
    pub fn paths_at_risk<'v>(
        &'v self,
        removal: &'v impl Fn(&ConnectionStatus) -> bool,
    ) -> impl Iterator<Item = &'v ConnectionStatus> {
        // A cosigner whose own key is inactive may still pass a node's requests to its peers.
        let is_needed = |node: &&ConnectionStatus| {
            let chain = self.own().and_then(|own| own.chain(&node.chain_id));
            chain.is_some_and(|chain| chain.state().is_active() || chain.stopped.is_none())
        };
        let all = self.own().into_iter().flat_map(|own| &own.validators);
        all.filter(is_needed).filter(|node| removal(node) && self.reaches(node))
    }
}

/// The connections of all cosigners that were answered recently. While a node changes its signer,
/// every connection is in its backlog, and the current reports prove nothing.
#[derive(Clone, Debug, Default)]
pub struct PathProofs(Vec<(ConnectionStatus, UnixMillis)>);

impl PathProofs {
    pub fn observe(&mut self, view: &View) {
        self.0.retain(|(_, at)| age(view, *at) < MAX_PROOF_AGE);

        let all = view.statuses().flat_map(|status| &status.validators);
        for node in all.filter(|node| view.is_proof(node)) {
            // A report replaces only one that says as much about the node's height.
            let kind = |proof: &ConnectionStatus| (proof.connected, proof.height.is_some());
            self.0.retain(|(old, _)| !old.has_same_end(node) || kind(old) != kind(node));
            self.0.push((node.clone(), view.now));
        }
    }

    fn iter(&self) -> impl Iterator<Item = &ConnectionStatus> {
        self.0.iter().map(|(proof, _)| proof)
    }

    /// Whether `node` may be the path of a recent request that no report accounts for. Reports are
    /// a second apart, and a restart forgets them.
    fn may_be_missed_path(&self, view: &View, node: &ConnectionStatus) -> bool {
        let is_new = node.state_seconds < MAX_ACCEPT_SECS;
        let period = if is_new { MAX_BLOCK_INTERVAL } else { MAX_PROOF_AGE };

        let shown = self.iter().filter(|proof| proof.chain_id == node.chain_id);
        let shown = shown.filter_map(|proof| proof.height).max();
        is_behind(shown, requested_height(view, &node.chain_id, period))
    }

    /// Whether `node` is voting if `lost` is. A node that is syncing answers, but requests no vote.
    /// A relay, or a node that has had no signer recently, cannot show its height.
    fn keeps_up(&self, view: &View, node: &ConnectionStatus, lost: &ConnectionStatus) -> bool {
        // `None` if the node has had no signer, and `Some(None)` if it has requested no vote.
        let height = |end: &ConnectionStatus| {
            let all = view.nodes(&end.chain_id).map(|(_, other)| other).chain(self.iter());
            let used = all.filter(|other| other.connected && other.has_same_end(end));
            used.map(|other| other.height).max()
        };
        // A voting node also shows no height from its change of signer until its next vote.
        let requested = requested_height(view, &lost.chain_id, MAX_BLOCK_INTERVAL);
        let lost_height = requested.map(|requested| height(lost).flatten().unwrap_or(requested));

        node.has_same_end(lost)
            || node.is_relay == Some(true)
            || height(node).is_none_or(|height| !is_behind(height, lost_height))
    }

    /// Finds a working path that `removal` takes from this cosigner, and without which its chain
    /// has none.
    pub fn last_path<'v>(
        mut self,
        view: &'v View,
        removal: &'v impl Fn(&ConnectionStatus) -> bool,
    ) -> Option<&'v ConnectionStatus> {
        self.observe(view);

        let own = view.own()?;
        let remains = |status: &Status, node: &ConnectionStatus| {
            if status.node_id == own.node_id {
                !removal(node)
            } else {
                // A peer's last report outlives its connection.
                own.members.iter().any(|peer| peer.id == status.node_id && peer.connected)
            }
        };
        view.paths_at_risk(removal).find(|lost| {
            let may_work =
                view.works_given(lost, self.iter()) || self.may_be_missed_path(view, lost);
            // A backlog at the same address works whenever `lost` does.
            let replaces = |node| {
                view.works_given(node, self.iter().chain([*lost]))
                    && self.keeps_up(view, node, lost)
            };
            let mut all = view.nodes(&lost.chain_id);
            may_work && !all.any(|(status, node)| remains(status, node) && replaces(node))
        })
    }
}

const fn age(view: &View, at: UnixMillis) -> Duration {
    Duration::from_millis(view.now.0.abs_diff(at.0))
}

/// The highest height at which any node has requested a vote within `period`.
fn requested_height(view: &View, chain: &str, period: Duration) -> Option<i64> {
    let is_recent = |vote: &&Vote| vote.at.is_some_and(|at| age(view, UnixMillis(at)) < period);
    view.votes.get(chain)?.iter().filter(is_recent).map(|vote| vote.height).max()
}

/// `None` stands for a node that has requested no vote.
fn is_behind(height: Option<i64>, other: Option<i64>) -> bool {
    height < other.map(|other| other.saturating_sub(MAX_LAG_BLOCKS))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;
    use crate::view::tests::{status, view, vote};

    const NODE: &str = "tcp://n:1";
    const RELAY: &str = "noise://id@n:2";

    fn path(address: &str, state: &str, fields: &Value) -> Value {
        let mut path = json!({
            "chain_id": "c", "address": address, "connected": state == "connected", "state": state,
            "answered": state == "connected", "connects": 0, "losses": 0, "lines_left_out": 0,
        });
        path.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        path
    }

    fn connected(address: &str) -> Value {
        path(address, "connected", &json!({}))
    }

    fn waiting(address: &str) -> Value {
        path(address, "waiting", &json!({}))
    }

    /// The view of cosigner 1, with the paths of cosigners 1 and 2.
    fn cluster(own: &[Value], peer: &[Value]) -> View {
        let member = |(id, paths)| status(id, &[1, 2, 3], &json!({ "validators": paths }));
        view([(1, own), (2, peer)].map(member).into(), vec![])
    }

    /// A node requested a vote at height 50 a second ago.
    fn after_a_vote(mut view: View) -> View {
        view.votes = BTreeMap::from([("c".to_owned(), vec![vote(50, "signed")])]).into();
        view
    }

    fn is_last(view: &View) -> bool {
        PathProofs::default().last_path(view, &|_| true).is_some()
    }

    fn can_drain(own: Value, peer: Value) -> bool {
        !is_last(&cluster(&[own], &[peer]))
    }

    #[test]
    fn backlog_counts_only_at_an_address_and_transport_that_work() {
        assert!(can_drain(connected(NODE), waiting(NODE)));
        assert!(can_drain(connected(NODE), connected("tcp://other:1")));
        assert!(!can_drain(connected(NODE), waiting("tcp://n:9")));
        assert!(!can_drain(connected(RELAY), waiting("tcp://n:2")));
        assert!(!can_drain(connected(NODE), path(NODE, "dialling", &json!({}))));

        let refused = json!({ "fault": "identity_refused" });
        assert!(!can_drain(connected(RELAY), path(RELAY, "waiting", &refused)));
        let other_chain = json!({ "chain_id": "d" });
        assert!(!can_drain(connected(NODE), path(NODE, "connected", &other_chain)));
    }

    #[test]
    fn node_that_requests_no_current_vote_cannot_replace_one_that_does() {
        let voting = || path(NODE, "connected", &json!({ "height": 50 }));
        let other = |height| path("tcp://other:1", "connected", &json!({ "height": height }));
        let can_drain = |own, peer| !is_last(&after_a_vote(cluster(&[own], &[peer])));

        assert!(can_drain(voting(), other(Some(40))));
        assert!(can_drain(voting(), waiting(NODE)));
        assert!(can_drain(
            voting(),
            path("tcp://other:1", "waiting", &json!({ "answered": true }))
        ));
        assert!(!can_drain(voting(), other(Some(39))));
        assert!(!can_drain(voting(), other(None)));
    }

    #[test]
    fn node_that_was_behind_is_still_behind_while_it_changes_its_signer() {
        let is_last = |height: Option<i64>| {
            let own = [path(NODE, "connected", &json!({ "height": 50 }))];
            let other = |state, fields| {
                after_a_vote(cluster(&own, &[path("tcp://other:1", state, &fields)]))
            };
            let mut proofs = PathProofs::default();
            proofs.observe(&other("connected", json!({ "height": height })));
            proofs.last_path(&other("waiting", json!({ "answered": true })), &|_| true).is_some()
        };

        assert_eq!([None, Some(39), Some(40)].map(is_last), [true, true, false]);
    }

    #[test]
    fn node_between_two_votes_is_not_replaced_by_one_that_is_syncing() {
        let other = |height| path("tcp://other:1", "connected", &json!({ "height": height }));
        let is_last = |proofs: &PathProofs, peer: Value| {
            let view = after_a_vote(cluster(&[connected(NODE)], &[peer]));
            proofs.clone().last_path(&view, &|_| true).is_some()
        };

        let mut proofs = PathProofs::default();
        assert!(is_last(&proofs, other(None)));
        assert!(!is_last(&proofs, other(Some(50))));
        assert!(!is_last(&proofs, waiting(NODE)));

        proofs.observe(&cluster(&[], &[other(Some(50))]));
        assert!(!is_last(&proofs, other(None)), "that node has just changed its signer too");
    }

    #[test]
    fn nodes_of_a_halted_chain_replace_each_other() {
        let own = path(NODE, "connected", &json!({ "height": 50 }));
        let mut view = after_a_vote(cluster(&[own], &[connected("tcp://other:1")]));
        view.now.0 += MAX_BLOCK_INTERVAL.as_secs() * 1000;
        assert!(!is_last(&view));
    }

    #[test]
    fn finished_handshake_counts_unless_the_relay_has_no_node() {
        let relay = |state, fields| can_drain(connected(NODE), path(RELAY, state, &fields));

        assert!(relay("waiting", json!({ "answered": true })));
        assert!(!relay("dialling", json!({ "answered": true })));
        assert!(!relay("waiting", json!({ "is_relay": true })), "that was an earlier connection");
    }

    #[test]
    fn peer_of_the_previous_release_is_judged_by_its_state_and_address() {
        let older = |address, state, is_relay: bool| {
            let own = path(NODE, "connected", &json!({ "remote": "127.0.0.1:1", "machine": "a" }));
            can_drain(own, path(address, state, &json!({ "answered": null, "is_relay": is_relay })))
        };

        assert!(older(NODE, "waiting", false));
        assert!(older(RELAY, "waiting", true));
        assert!(older("tcp://other:1", "connected", false));
        assert!(!older("tcp://other:1", "waiting", false));
    }

    #[test]
    fn addresses_are_compared_by_where_they_lead() {
        let both = |own: (&str, Value), peer: (&str, Value)| {
            can_drain(path(own.0, "connected", &own.1), path(peer.0, "waiting", &peer.1))
        };
        let at = |remote: &str| json!({ "remote": remote });
        let on = |machine: &str| json!({ "machine": machine });

        assert!(both((NODE, at("10.0.0.1:1")), ("tcp://10.0.0.1:1", at("10.0.0.1:1"))));
        assert!(!both((NODE, at("10.0.0.1:1")), ("tcp://10.0.0.2:1", at("10.0.0.2:1"))));
        assert!(!both((RELAY, at("10.0.0.1:2")), ("tcp://n:2", at("10.0.0.1:2"))));
        assert!(!both((RELAY, at("10.0.0.1:2")), ("noise://other@n:2", at("10.0.0.1:2"))));

        assert!(both(("unix:///s", on("a")), ("unix:///s", on("a"))));
        assert!(!both(("unix:///s", on("a")), ("unix:///s", on("b"))));
    }

    #[test]
    fn path_that_does_not_work_may_always_be_removed() {
        assert!(can_drain(waiting(NODE), waiting(NODE)));
        assert!(can_drain(waiting(NODE), waiting("tcp://other:1")));
        assert!(!is_last(&cluster(&[path(NODE, "dialling", &json!({}))], &[])));
    }

    #[test]
    fn backlog_is_kept_while_a_recent_vote_came_by_an_unknown_path() {
        let is_last = |peer: Value, seconds: u64| {
            let own = path(NODE, "waiting", &json!({ "state_seconds": seconds }));
            let mut view = after_a_vote(cluster(&[own], &[peer]));
            view.now.0 += seconds * 1000;
            is_last(&view)
        };
        let dialling = || path("tcp://typo:1", "dialling", &json!({}));

        assert!(is_last(dialling(), MAX_ACCEPT_SECS));
        assert!(!is_last(dialling(), MAX_PROOF_AGE.as_secs()));
        assert!(!is_last(waiting(NODE), 0));

        let other = |height| path("tcp://other:1", "connected", &json!({ "height": height }));
        let with_other_node = [None, Some(39), Some(40)].map(|height| is_last(other(height), 0));
        assert_eq!(with_other_node, [true, true, false]);
    }

    #[test]
    fn new_connection_is_kept_between_slow_blocks_until_the_node_could_accept_it() {
        let is_last = |seconds: u64| {
            let own = path(NODE, "waiting", &json!({ "state_seconds": seconds }));
            let mut view = after_a_vote(cluster(&[own], &[]));
            view.now.0 += 30_000;
            is_last(&view)
        };

        assert_eq!([MAX_ACCEPT_SECS - 1, MAX_ACCEPT_SECS].map(is_last), [true, false]);
    }

    #[test]
    fn own_path_that_is_kept_counts_if_it_works() {
        let is_last = |kept: Value| {
            let view = cluster(&[connected(NODE), kept], &[]);
            PathProofs::default().last_path(&view, &|node| node.address == NODE).is_some()
        };

        assert!(!is_last(connected(RELAY)));
        assert!(is_last(waiting(RELAY)));
    }

    #[test]
    fn offline_peer_does_not_count_and_a_handed_over_chain_needs_no_path() {
        let changed = |change: fn(&mut Status)| {
            let mut own = status(1, &[1, 3], &json!({ "validators": [connected(NODE)] }));
            change(&mut own);
            let mut peer = own.clone();
            peer.node_id = 2;
            is_last(&view(vec![own, peer], vec![]))
        };

        assert!(changed(|_| {}));
        assert!(!changed(|own| own.members[1].connected = true));
        assert!(!changed(|own| own.chains[0].key_state = Some("handed_over".into())));
    }

    #[test]
    fn proof_outlasts_the_change_of_signer_but_not_a_hanging_node() {
        let mut proofs = PathProofs::default();
        proofs.observe(&cluster(&[waiting(NODE)], &[connected(NODE)]));
        let is_last = |peer: &str, seconds: u64| {
            let mut view = cluster(&[waiting(NODE)], &[waiting(peer)]);
            view.now.0 += seconds * 1000;
            proofs.clone().last_path(&view, &|_| true).is_some()
        };

        assert!(!is_last(NODE, 1));
        assert!(is_last("tcp://typo:1", 1));
        assert!(!is_last("tcp://typo:1", MAX_PROOF_AGE.as_secs()));
    }
}
