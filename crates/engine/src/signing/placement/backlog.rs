//! Checks whether a node's connection can be handed over without stalling the node. When the holder
//! closes its connection, the node takes the next entry in its listen backlog. This module works
//! out which entries are ahead of the *successor*, the cosigner that should take over.
//!
//! A node accepts connections in the order in which they were dialled. A *dead* entry is one whose
//! cosigner has vanished without resetting it, and the node waits 5 s for it. Everything that was
//! dialled before the holder's own connection has already left the backlog. The holder has been
//! running ever since, so its peers' reports tell it about all later entries.
//!
//! The holder cannot know about a cosigner that starts, dials and vanishes without ever reaching
//! it, about a reset that never reached the node, or about other programs that connect to the port.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::types::MemberId;

use super::survey::{LinkState, LocalNode, PeerReport};

/// The order of two entries is unknown if they were dialled within this time. Neither the reports nor
/// the dials arrive instantly.
const ORDER_TOLERANCE: Duration = Duration::from_millis(500);

/// Why a connection is not handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This cosigner may have left a dead entry ahead of the successor.
    DeadEntry(MemberId),
    /// This cosigner was already offline when the successor dialled.
    Unreported(MemberId),
}

/// The backlog behind one of this cosigner's connections.
pub(super) struct Backlog {
    /// When that connection was dialled.
    pub(super) dialled: Instant,
    /// The earliest dead entry behind it, with its cosigner.
    first_dead: Option<(Instant, MemberId)>,
}

pub(super) fn may_be_ahead(entry: Instant, of: Instant) -> bool {
    entry < of + ORDER_TOLERANCE
}

/// When a peer dialled its entry in the node's backlog, according to its last report.
pub(super) fn waiting_since(peer: &PeerReport, node: &LocalNode<'_>) -> Option<Instant> {
    let connection = peer.node(node)?.connection.filter(|connection| !connection.is_accepted)?;
    peer.time_of(connection.age)
}

impl Backlog {
    pub(super) const fn new(dialled: Instant) -> Self {
        Self { dialled, first_dead: None }
    }

    /// Records the dead entries that a peer's new report reveals.
    pub(super) fn observe(
        &mut self,
        node: &LocalNode<'_>,
        member: MemberId,
        previous: Option<&PeerReport>,
        current: &PeerReport,
    ) {
        let lost = current.node(node).and_then(|report| current.time_of(report.lost_age?));

        // A peer that returns with the same entry had only lost its link.
        let vanished = previous.filter(|previous| previous.link == LinkState::Vanished);
        let is_still_waiting = |entry: &Instant| {
            waiting_since(current, node).is_some_and(|current| may_be_ahead(current, *entry))
        };
        let abandoned = vanished
            .and_then(|previous| waiting_since(previous, node))
            .filter(|entry| !is_still_waiting(entry));

        for entry in lost.into_iter().chain(abandoned) {
            if self.may_remain(entry) && self.first_dead.is_none_or(|(first, _)| entry < first) {
                self.first_dead = Some((entry, member));
            }
        }
    }

    /// Whether an entry that was dialled at this time may still be in the backlog. Entries from
    /// before this cosigner's own connection have left it.
    fn may_remain(&self, entry: Instant) -> bool {
        may_be_ahead(self.dialled, entry)
    }

    /// Finds a reason why the node might wait for a dead entry before it reaches the entry that was
    /// dialled at `successor`. `peers` has every other member, with its last report if there is one.
    pub(super) fn obstacle(
        &self,
        node: &LocalNode<'_>,
        successor: Instant,
        peers: &BTreeMap<MemberId, Option<&PeerReport>>,
        now: Instant,
    ) -> Option<Obstacle> {
        if let Some((_, member)) =
            self.first_dead.filter(|(dead, _)| may_be_ahead(*dead, successor))
        {
            return Some(Obstacle::DeadEntry(member));
        }

        peers.iter().find_map(|(&member, peer)| {
            let Some(peer) = peer else { return Some(Obstacle::Unreported(member)) };
            if peer.is_current(now) {
                return None;
            }

            let entry = waiting_since(peer, node).filter(|_| peer.link != LinkState::Closed);
            if entry.is_some_and(|entry| self.may_remain(entry) && may_be_ahead(entry, successor)) {
                return Some(Obstacle::DeadEntry(member));
            }
            may_be_ahead(peer.received, successor).then_some(Obstacle::Unreported(member))
        })
    }
}

/// The running standbys that may be ahead of the entry that `successor` dialled at `dialled`.
pub(super) fn standbys_ahead(
    node: &LocalNode<'_>,
    successor: MemberId,
    dialled: Instant,
    peers: &BTreeMap<MemberId, Option<&PeerReport>>,
    now: Instant,
) -> BTreeSet<MemberId> {
    let is_ahead = |peer: &PeerReport| {
        peer.is_current(now)
            && waiting_since(peer, node).is_some_and(|entry| may_be_ahead(entry, dialled))
    };
    let ahead =
        peers.iter().filter(|(member, peer)| **member != successor && peer.is_some_and(is_ahead));
    ahead.map(|(&member, _)| member).collect()
}
