//! Whether this node can reach neither a leader nor a quorum, or cannot sign for a chain that others can sign for. If that lasts,
//! its validators should connect to another member.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::context::Context;
use crate::signing::requests::Requests;
use crate::types::ChainId;

/// A node that is isolated for this long disconnects its validators.
const ISOLATION: Duration = Duration::from_millis(1500);

/// A chain whose votes fail here for this long, while others could sign them, is left to them: large messages may get lost
/// on the way to this node, for example.
const FAILING: Duration = Duration::from_secs(4);
/// Its validators are not sent away again before.
const AGAIN: Duration = Duration::from_secs(30);

pub(super) struct Isolation {
    since: Option<Instant>,
    /// When the validators of a chain were last sent away.
    left: BTreeMap<ChainId, Instant>,
    /// The validators were already disconnected for this isolation.
    is_over: bool,
}

impl Isolation {
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: Some(now), left: BTreeMap::new(), is_over: false }
    }

    /// Isolated means that no leader can be reached and that fewer than t members, this one
    /// included, are connected.
    pub(super) fn update(&mut self, cx: &Context) {
        // With fewer members, no chain has a quorum.
        let least_threshold = cx.keys.values().map(|key| key.threshold.t()).min().unwrap_or(1);
        let quorum = cx.peers.len() + 1 >= usize::from(least_threshold);
        let led = cx.leader.is_some_and(|leader| cx.peers.contains_key(&leader));
        if quorum || led {
            (self.since, self.is_over) = (None, false);
        } else {
            self.since.get_or_insert(cx.now);
        }
    }

    /// A chain that this node cannot have signed, and that enough others can sign. Looked for once a second.
    pub(super) fn leaves(&mut self, cx: &Context, requests: &Requests) -> Option<ChainId> {
        let can_sign = cx.peers.values().filter(|peer| peer.seen.state_current).count();
        let is_left = |chain: &ChainId| self.left.get(chain).is_some_and(|at| cx.now < *at + AGAIN);
        let mut chains =
            cx.keys.iter().filter(|(_, key)| can_sign >= usize::from(key.threshold.t()));
        let failing = |chain: &ChainId| requests.has_failed_for(chain, FAILING, cx.now);
        let (chain, _) = chains.find(|(chain, _)| failing(chain) && !is_left(chain))?;
        self.left.insert(chain.clone(), cx.now);
        Some(chain.clone())
    }

    /// When [`Self::lets_validators_go`] may become true.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.since.filter(|_| !self.is_over).map(|since| since + ISOLATION)
    }

    /// Whether the isolation has lasted too long. True once for each isolation.
    pub(super) fn lets_validators_go(&mut self, now: Instant) -> bool {
        let is_due = self.next_timer().is_some_and(|at| now >= at);
        self.is_over |= is_due;
        is_due
    }
}
