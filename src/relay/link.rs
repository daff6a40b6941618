//! What the relay knows about one cosigner's connection.
//!
//! Privval messages have no IDs, but a cosigner answers them in order. Each link therefore queues
//! what it awaits, and a reply belongs to the head of that queue.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::backoff::{Backoff, BackoffPolicy};
use crate::validator::RelaySignal;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A cosigner is unresponsive once a ping has taken this much longer than two round trips.
const PING_TIMEOUT: Duration = Duration::from_millis(250);
/// The round trip that is assumed before the first ping has returned.
const MAX_DISTANCE: Duration = Duration::from_millis(400);
/// A running cosigner answers every request within 4.5 s, or closes the connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(6);
/// How many pings and signatures the estimates are based on.
const MAX_SAMPLES: usize = 9;
/// A new connection replaces the primary only after this many pings.
const MIN_PINGS: usize = 3;

/// How long a cosigner is not chosen after another one had to sign for it. It may answer pings but
/// be unable to sign, and each further try delays a vote.
const DEMOTION: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_millis(200),
    max_delay: Duration::from_secs(30),
    reset_after: Duration::from_secs(60),
};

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
    round_trips: VecDeque<Duration>,
    signing_times: VecDeque<Duration>,
    demotion: Backoff,
}

fn record(samples: &mut VecDeque<Duration>, sample: Duration) {
    samples.truncate(MAX_SAMPLES - 1);
    samples.push_front(sample);
}

impl Link {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            awaited: VecDeque::new(),
            last_ping: now,
            told: None,
            round_trips: VecDeque::new(),
            signing_times: VecDeque::new(),
            demotion: Backoff::default(),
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
            record(&mut self.round_trips, now.saturating_duration_since(sent));
        }
        Some(awaited)
    }

    /// Makes sure that a reply to the request that has just ended can answer no other.
    pub(super) fn end_request(&mut self) {
        let open = self.awaited.iter_mut().filter(|(awaited, _)| *awaited == Awaited::Reply);
        open.for_each(|(awaited, _)| *awaited = Awaited::LateReply);
    }

    pub(super) fn record_signature(&mut self, took: Duration) {
        record(&mut self.signing_times, took);
        self.demotion = Backoff::default();
    }

    /// Expects this cosigner to sign as slowly as the previous primary. Its requests go to the same
    /// coordinator until placement has followed it, and an earlier hedge would take it back there.
    pub(super) fn inherit_signing_times(&mut self, times: VecDeque<Duration>) {
        self.signing_times = times;
    }

    pub(super) fn signing_times(&self) -> VecDeque<Duration> {
        self.signing_times.clone()
    }

    pub(super) fn demote(&mut self, now: Instant) {
        self.demotion.record_failure(DEMOTION, now);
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

    /// Whether the connection is new, or its cosigner has recently failed to sign.
    pub(super) fn is_on_probation(&self, now: Instant) -> bool {
        self.round_trips.len() < MIN_PINGS || self.demotion.is_paused(now)
    }

    /// The shortest recent round trip.
    pub(super) fn distance(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }

    /// The median time of recent signatures.
    pub(super) fn signing_time(&self) -> Option<Duration> {
        let mut times: Vec<Duration> = self.signing_times.iter().copied().collect();
        times.sort_unstable();
        times.get(times.len().saturating_sub(1) / 2).copied()
    }
}
