//! Decides when this cosigner disconnects from its nodes, so that another cosigner takes over. It
//! does so if it can reach neither a leader nor a quorum, or if it keeps failing for a chain that
//! its peers can sign for.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::context::Context;
use crate::signing::requests::Requests;
use crate::types::ChainId;

/// A cosigner that is isolated for this long disconnects from its nodes.
const ISOLATION_TIMEOUT: Duration = Duration::from_millis(1500);

/// A chain whose votes fail here for this long is left to the peers, if they can sign. For example,
/// large messages to this cosigner may be getting lost.
const CHAIN_FAILURE_TIMEOUT: Duration = Duration::from_secs(4);
/// The minimum time between two disconnections from the nodes of one chain.
const MIN_DISCONNECT_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Isolation {
    since: Option<Instant>,
    /// When the nodes of each chain were last disconnected.
    disconnected_at: BTreeMap<ChainId, Instant>,
    /// The nodes were already disconnected during this period of isolation.
    has_disconnected: bool,
}

impl Isolation {
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: Some(now), disconnected_at: BTreeMap::new(), has_disconnected: false }
    }

    /// Starts or ends a period of isolation. Isolated means that no leader is reachable, and that
    /// fewer than t cosigners are connected, counting the local one.
    pub(super) fn update(&mut self, cx: &Context) {
        // Below the smallest threshold, no chain has a quorum.
        let min_threshold = cx.keys.values().map(|key| key.threshold.t()).min().unwrap_or(1);
        let has_quorum = cx.peers.len() + 1 >= usize::from(min_threshold);
        let reaches_leader = cx.leader.is_some_and(|leader| cx.peers.contains_key(&leader));

        if has_quorum || reaches_leader {
            self.since = None;
            self.has_disconnected = false;
        } else {
            self.since.get_or_insert(cx.now);
        }
    }

    /// Picks a chain that keeps failing here while enough peers can sign, and records that its
    /// nodes are being disconnected. Called once a second.
    pub(super) fn take_failing_chain(
        &mut self,
        cx: &Context,
        requests: &Requests,
    ) -> Option<ChainId> {
        let proven_peers = cx.peers.values().filter(|peer| peer.status.state_current).count();
        let is_cooling_down = |chain: &ChainId| {
            self.disconnected_at.get(chain).is_some_and(|at| cx.now < *at + MIN_DISCONNECT_INTERVAL)
        };
        let mut chains =
            cx.keys.iter().filter(|(_, key)| proven_peers >= usize::from(key.threshold.t()));
        let failing =
            |chain: &ChainId| requests.has_failed_for(chain, CHAIN_FAILURE_TIMEOUT, cx.now);
        let (chain, _) = chains.find(|(chain, _)| failing(chain) && !is_cooling_down(chain))?;

        self.disconnected_at.insert(chain.clone(), cx.now);
        Some(chain.clone())
    }

    /// When [`Self::take_disconnect`] may return `true`.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        if self.has_disconnected {
            return None;
        }
        self.since.map(|since| since + ISOLATION_TIMEOUT)
    }

    /// Whether the isolation has lasted too long. Returns `true` once per period of isolation.
    pub(super) fn take_disconnect(&mut self, now: Instant) -> bool {
        let is_due = self.next_timer().is_some_and(|at| now >= at);
        self.has_disconnected |= is_due;
        is_due
    }
}
