//! Limits how often a member may open a stream.
//!
//! For each new stream this member sends its hello, asks for watermarks and prepares nonces. A
//! member that reconnects as fast as it can would keep it from signing.

use std::time::{Duration, Instant};

use crate::backoff::{Backoff, Pauses};

/// Least time between two streams of one member. An honest member never redials sooner: see `dial`.
const EVERY: Duration = Duration::from_millis(100);
/// The wait after a stream that ended with a malformed message.
const AFTER_MALFORMED: Pauses = Pauses {
    first: Duration::from_millis(100),
    longest: Duration::from_millis(25_600),
    forgiven_after: Duration::from_secs(600),
};
/// A stream that would have to wait longer is refused.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// Refusals of a member are reported at most once in this time.
const REPORT_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// It may begin after this time.
    After(Duration),
    Refused {
        report: bool,
    },
}

/// Decides when the next stream of one member may begin.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReconnectBackoff {
    next: Option<Instant>,
    malformed: Backoff,
    last_report: Option<Instant>,
}

impl ReconnectBackoff {
    /// Admits or refuses a stream that a member opens now.
    pub(super) fn admit(&mut self, now: Instant) -> Admission {
        let wait = self.wait(now);
        if wait > LONGEST_WAIT {
            let last_report =
                self.last_report.map(|last_report| now.saturating_duration_since(last_report));
            let report = last_report.is_none_or(|since| since >= REPORT_EVERY);
            self.last_report = if report { Some(now) } else { self.last_report };
            return Admission::Refused { report };
        }
        self.next = Some(now + wait + EVERY);
        Admission::After(wait)
    }

    /// A stream of this member has ended with a malformed message.
    pub(super) fn sent_malformed(&mut self, now: Instant) {
        self.next = self.next.max(Some(self.malformed.pause(AFTER_MALFORMED, now)));
    }

    /// How long until a stream may begin.
    pub(super) fn wait(&self, now: Instant) -> Duration {
        self.next.map(|next| next.saturating_duration_since(now)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_begin_ten_times_a_second_at_most_and_a_crowd_is_turned_away() {
        let (start, mut reconnect_backoff) = (Instant::now(), ReconnectBackoff::default());
        assert_eq!(reconnect_backoff.admit(start), Admission::After(Duration::ZERO));
        assert_eq!(reconnect_backoff.admit(start), Admission::After(EVERY));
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
            reconnect_backoff.admit(start + LONGEST_WAIT * 2),
            Admission::After(Duration::ZERO)
        );
    }

    #[test]
    fn who_sends_nonsense_again_and_again_waits_for_longer_until_it_is_forgiven() {
        let (mut now, mut reconnect_backoff) = (Instant::now(), ReconnectBackoff::default());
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
        now += last + AFTER_MALFORMED.forgiven_after;
        reconnect_backoff.sent_malformed(now);
        assert_eq!(reconnect_backoff.wait(now), AFTER_MALFORMED.first);
    }
}
