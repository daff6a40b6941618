//! Paces how often a cosigner lets go of a chain's nodes.
//!
//! A node uses one signer at a time, and the peers wait in its backlog. A cosigner that cannot get a
//! vote signed therefore closes the connection, and the node retries the vote with the next cosigner.
//! It does so for every [`SignVerdict::NotNow`](crate::protocol::SignVerdict::NotNow), because it
//! cannot know whether its peers can sign.
//!
//! Each close uses up one of the node's 50 tries. Only the first close of an outage is quick, so
//! that the tries still last for minutes when no cosigner can sign. A close in place of an error
//! needs no delay, because it happens at most once for each vote.

use std::time::{Duration, Instant};

use super::KEEP_OPEN;
use crate::types::Hrs;

/// How long the first request of an outage is retried.
const FIRST_KEEP_OPEN: Duration = Duration::from_millis(1500);

/// After this long without letting go, a failure starts a new outage. It is longer than a node
/// retries one vote.
const OUTAGE_GAP: Duration = Duration::from_secs(300);

/// The vote and the time at which this cosigner last let go of a chain's node, unless a request has
/// succeeded since.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LetGoPace(Option<(Hrs, Instant)>);

impl LetGoPace {
    pub(super) const fn succeeded(&mut self) {
        self.0 = None;
    }

    pub(super) const fn record_let_go(&mut self, vote: Hrs, now: Instant) {
        self.0 = Some((vote, now));
    }

    /// How long to retry a new request before letting go. `normal` is the upper limit.
    pub(super) fn keep_open(self, normal: Duration, now: Instant) -> Duration {
        if self.was_within(OUTAGE_GAP, now) { normal } else { normal.min(FIRST_KEEP_OPEN) }
    }

    /// Whether to let go instead of sending an error that a peer might not send. The node never
    /// retries after an error. If it returns with the same vote, the peers have had their turn, and
    /// it gets the error. So does any vote within [`KEEP_OPEN`] of letting go.
    pub(super) fn replaces_error(self, vote: Hrs, now: Instant) -> bool {
        let has_returned = self.0.is_some_and(|(last, _)| last == vote);
        !has_returned && !self.was_within(KEEP_OPEN, now)
    }

    fn was_within(self, period: Duration, now: Instant) -> bool {
        self.0.is_some_and(|(_, at)| now < at + period)
    }
}
