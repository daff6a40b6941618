//! Decides when a cosigner *lets go* of a node, which means that it closes the node's connection.
//!
//! A node uses one signer at a time, and the other cosigners wait in its TCP accept queue. After a
//! close, the node retries the vote with the next cosigner. Each close uses up one of the node's 50
//! tries for that vote. A cosigner lets go in two cases:
//!
//! - It cannot sign yet ([`SignVerdict::NotNow`](crate::protocol::SignVerdict::NotNow)), and cannot
//!   know whether its peers can. It first retries the request for a while. That time is short only
//!   for the first request of an outage, so that the node's tries last for minutes if no cosigner
//!   can sign.
//! - It would answer with an error, which is final for the node, although a peer might sign. It
//!   lets go at once, but only once for each vote.

use std::time::{Duration, Instant};

use cosigner_core::types::Hrs;

use super::KEEP_OPEN;

/// How long the first request of an outage is retried.
const FIRST_KEEP_OPEN: Duration = Duration::from_millis(1500);

/// After this long without letting go, a failure starts a new outage. It is longer than a node
/// retries one vote.
const OUTAGE_GAP: Duration = Duration::from_secs(300);

/// The vote for which this cosigner last let go of a chain's node, and when it did so. A successful
/// request clears it.
#[derive(Clone, Copy, Debug)]
pub struct LetGoPace<Vote = Hrs>(Option<(Vote, Instant)>);

impl<Vote> Default for LetGoPace<Vote> {
    fn default() -> Self {
        Self(None)
    }
}

impl<Vote: Copy + Eq> LetGoPace<Vote> {
    pub(super) const fn succeeded(&mut self) {
        self.0 = None;
    }

    pub const fn record_let_go(&mut self, vote: Vote, now: Instant) {
        self.0 = Some((vote, now));
    }

    /// How long to retry a new request before letting go. `normal` is the time during an ongoing
    /// outage, usually `KEEP_OPEN`, which is just below the node's 5 s timeout.
    pub(super) fn keep_open(self, normal: Duration, now: Instant) -> Duration {
        if self.was_within(OUTAGE_GAP, now) { normal } else { normal.min(FIRST_KEEP_OPEN) }
    }

    /// Whether to let go instead of answering `vote` with an error, so that a peer can try it.
    ///
    /// The error is sent if this cosigner has already let go for the same vote, because the peers
    /// have then had their turn. It is also sent if this cosigner has let go for any vote within
    /// the last [`KEEP_OPEN`].
    pub fn replaces_error(self, vote: Vote, now: Instant) -> bool {
        let has_returned = self.0.is_some_and(|(last, _)| last == vote);
        !has_returned && !self.was_within(KEEP_OPEN, now)
    }

    fn was_within(self, period: Duration, now: Instant) -> bool {
        self.0.is_some_and(|(_, at)| now < at + period)
    }
}
