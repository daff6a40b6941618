//! Limits how often a peer may open a stream.
//!
//! For each new stream, a cosigner sends its hello, asks for watermarks and prepares nonces. A peer
//! that reconnects as fast as it can would keep the cosigner from signing.

use std::time::{Duration, Instant};

use cosigner_engine::backoff::{Backoff, BackoffPolicy};

/// The minimum time between two streams of one peer. An honest peer never redials sooner: see
/// `dial`.
const MIN_STREAM_INTERVAL: Duration = Duration::from_millis(100);
/// The backoff after a stream that ended with a malformed message.
const MALFORMED_BACKOFF: BackoffPolicy = BackoffPolicy {
    initial_delay: Duration::from_millis(100),
    max_delay: Duration::from_millis(25_600),
    reset_after: Duration::from_secs(600),
};
/// A stream that would have to wait longer is refused.
const MAX_ADMISSION_DELAY: Duration = Duration::from_secs(2);

/// A peer's refused streams are reported at most once per interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The stream may start after this delay.
    After(Duration),
    Refused {
        report: bool,
    },
}

/// Decides when the next stream of one peer may start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReconnectBackoff {
    next: Option<Instant>,
    malformed: Backoff,
    last_report: Option<Instant>,
}

impl ReconnectBackoff {
    /// Admits or refuses a stream that the peer is opening.
    pub(super) fn admit(&mut self, now: Instant) -> Admission {
        let wait = self.wait(now);
        if wait > MAX_ADMISSION_DELAY {
            let report = self
                .last_report
                .is_none_or(|at| now.saturating_duration_since(at) >= REPORT_INTERVAL);
            if report {
                self.last_report = Some(now);
            }
            return Admission::Refused { report };
        }

        self.next = Some(now + wait + MIN_STREAM_INTERVAL);
        Admission::After(wait)
    }

    /// Records that a stream of this peer ended with a malformed message.
    pub(super) fn sent_malformed(&mut self, now: Instant) {
        self.next = self.next.max(Some(self.malformed.record_failure(MALFORMED_BACKOFF, now)));
    }

    /// The time until the next stream may start.
    pub(super) fn wait(&self, now: Instant) -> Duration {
        self.next.map(|next| next.saturating_duration_since(now)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_streams_are_rate_limited_and_the_excess_is_refused() {
        let start = Instant::now();
        let mut reconnect_backoff = ReconnectBackoff::default();
        assert_eq!(reconnect_backoff.admit(start), Admission::After(Duration::ZERO));
        assert_eq!(reconnect_backoff.admit(start), Admission::After(MIN_STREAM_INTERVAL));

        let admissions: Vec<Admission> =
            (0..1000).map(|_| reconnect_backoff.admit(start)).collect();
        let admitted =
            admissions.iter().filter(|admission| matches!(admission, Admission::After(_))).count();
        let reported = admissions
            .iter()
            .filter(|admission| **admission == Admission::Refused { report: true })
            .count();
        assert!(admitted < 25, "{admitted}");
        assert_eq!(reported, 1);

        assert_eq!(
            reconnect_backoff.admit(start + MAX_ADMISSION_DELAY * 2),
            Admission::After(Duration::ZERO)
        );
    }

    #[test]
    fn malformed_message_backoff_grows_to_a_cap_and_resets() {
        let mut now = Instant::now();
        let mut reconnect_backoff = ReconnectBackoff::default();
        let mut last = Duration::ZERO;

        for _ in 0..=8 {
            reconnect_backoff.sent_malformed(now);
            let wait = reconnect_backoff.wait(now);
            assert!(wait > last);
            last = wait;
            now += wait;
            assert_eq!(reconnect_backoff.wait(now), Duration::ZERO);
        }

        reconnect_backoff.sent_malformed(now);
        assert_eq!(reconnect_backoff.wait(now), last, "not for ever longer");
        assert_eq!(reconnect_backoff.admit(now), Admission::Refused { report: true });

        now += last + MALFORMED_BACKOFF.reset_after;
        reconnect_backoff.sent_malformed(now);
        assert_eq!(reconnect_backoff.wait(now), MALFORMED_BACKOFF.initial_delay);
    }
}
