//! What the relay knows about one cosigner's connection.
//!
//! Privval messages have no IDs, but a cosigner answers them in order. Each link therefore queues
//! what it awaits, and a reply belongs to the head of that queue.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use cosigner_engine::signing::{MEASURING_INTERVAL, RoundTrips, RouteReport};
use cosigner_net::node::RelaySignal;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A cosigner is unresponsive once a ping has taken this much longer than two round trips.
const PING_TIMEOUT: Duration = Duration::from_millis(250);
/// The round trip that is assumed before the first ping has returned.
const MAX_DISTANCE: Duration = Duration::from_millis(400);
/// A running cosigner answers every request within 4.5 s, or closes the connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Pong,
    /// The reply to the node's open request.
    Reply,
    /// The reply to a request that has ended. It is discarded.
    LateReply,
}

#[derive(Debug)]
pub(super) struct Link {
    awaited: VecDeque<(Awaited, Instant)>,
    last_ping: Instant,
    /// The last signal that the cosigner was sent. `None` means that the relay has since sent it a
    /// request or a plain ping, which tells it that the relay is using it.
    pub(super) told: Option<RelaySignal>,
    /// From its latest pong. A cosigner without a share sends none.
    pub(super) route: Option<RouteReport>,
    /// The other cosigners were told that it is late, and it has sent nothing since.
    pub(super) is_reported_late: bool,
    round_trips: RoundTrips,
    /// When it was last asked as a spare.
    spare_at: Option<Instant>,
    /// When its reply is due, while it has an open request as a spare.
    spare_due: Option<Instant>,
}

impl Link {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            awaited: VecDeque::new(),
            last_ping: now,
            told: None,
            route: None,
            is_reported_late: false,
            round_trips: RoundTrips::default(),
            spare_at: None,
            spare_due: None,
        }
    }

    pub(super) fn record_sent(&mut self, awaited: Awaited, now: Instant) {
        self.awaited.push_back((awaited, now));
        // Requests do not postpone pings, because only pings measure the distance.
        if awaited == Awaited::Pong {
            self.last_ping = now;
        }
    }

    /// Returns what a message that has just arrived answers, or `None` if nothing was awaited.
    pub(super) fn record_received(&mut self, now: Instant) -> Option<Awaited> {
        let (awaited, sent) = self.awaited.pop_front()?;
        if awaited == Awaited::Pong {
            self.round_trips.record(now.saturating_duration_since(sent));
        } else {
            self.spare_due = None;
        }
        self.is_reported_late = false;
        Some(awaited)
    }

    /// Makes sure that a reply to the request that has just ended can answer no other.
    pub(super) fn end_request(&mut self) {
        let open = self.awaited.iter_mut().filter(|(awaited, _)| *awaited == Awaited::Reply);
        open.for_each(|(awaited, _)| *awaited = Awaited::LateReply);
    }

    pub(super) fn may_be_spare(&self, now: Instant) -> bool {
        self.spare_at.is_none_or(|at| now >= at + MEASURING_INTERVAL)
    }

    pub(super) const fn record_spare(&mut self, due: Instant, now: Instant) {
        (self.spare_at, self.spare_due) = (Some(now), Some(due));
    }

    /// Whether the cosigner has an open request as a spare, and is not late with it.
    pub(super) fn is_timely_spare(&self, now: Instant) -> bool {
        self.spare_due.is_some_and(|due| now < due)
    }

    pub(super) fn awaits(&self, what: Awaited) -> bool {
        self.awaited.iter().any(|(awaited, _)| *awaited == what)
    }

    /// Whether the cosigner is still working on a request.
    pub(super) fn is_busy(&self) -> bool {
        self.awaits(Awaited::Reply) || self.awaits(Awaited::LateReply)
    }

    pub(super) fn is_responsive(&self, now: Instant) -> bool {
        let timeout = PING_TIMEOUT + self.distance().unwrap_or(MAX_DISTANCE) * 2;
        !self
            .awaited
            .iter()
            .any(|(awaited, sent)| *awaited == Awaited::Pong && now >= *sent + timeout)
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        self.awaited.front().is_some_and(|(_, sent)| now >= *sent + SILENCE_TIMEOUT)
    }

    pub(super) fn is_ping_due(&self, now: Instant) -> bool {
        self.awaited.is_empty() && now >= self.last_ping + PING_INTERVAL
    }

    /// `None` until the first ping has returned.
    pub(super) fn distance(&self) -> Option<Duration> {
        self.round_trips.shortest()
    }

    /// The distance for comparing cosigners, which jitter does not change.
    pub(super) fn steady_distance(&self) -> Option<Duration> {
        self.round_trips.settled_distance().or_else(|| self.distance())
    }
}
