//! Counts the misbehaviour of peers, and logs it at a rate that those peers cannot control.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::{Line, LineLimit, MemberId};
use cosigner_core::watermark::Denial;

use crate::log::{info, warn};
use crate::protocol::{AnswerBody, Failure, Misbehaviour, RawAnswerBody};

/// At most one line is logged per peer and kind in this interval. Further lines are only counted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts by member and kind. The map stays small: members come from the member list, and there are
/// few kinds.
#[derive(Default)]
pub(super) struct Faults {
    by_peer_and_kind: BTreeMap<(MemberId, Misbehaviour), Fault>,
}

struct Fault {
    count: u64,
    lines: LineLimit,
}

impl Faults {
    pub(super) fn record(&mut self, member: MemberId, kind: Misbehaviour, now: Instant) {
        let fresh = || Fault { count: 0, lines: LineLimit::new(1, LOG_INTERVAL) };
        let fault = self.by_peer_and_kind.entry((member, kind)).or_insert_with(fresh);
        fault.count = fault.count.saturating_add(1);
        let suppressed = fault.lines.take_suppressed(now).unwrap_or(0);
        if fault.lines.line(now) == Line::Write {
            log(member, kind, suppressed);
        }
    }

    /// Logs the number of suppressed lines for each peer and kind whose interval has ended.
    pub(super) fn log_suppressed(&mut self, now: Instant) {
        for (&(member, kind), fault) in &mut self.by_peer_and_kind {
            if let Some(suppressed) = fault.lines.take_suppressed(now) {
                log(member, kind, suppressed);
            }
        }
    }

    pub(super) fn counts(&self) -> BTreeMap<(MemberId, Misbehaviour), u64> {
        self.by_peer_and_kind.iter().map(|(&key, fault)| (key, fault.count)).collect()
    }
}

fn log(member: MemberId, kind: Misbehaviour, suppressed: u64) {
    let suppressed = (suppressed > 0).then_some(suppressed);
    let name = kind.name();
    if kind.is_common() {
        info!(%member, kind = name, left_out = suppressed, "cosigner {member}: {kind}");
    } else {
        warn!(%member, kind = name, left_out = suppressed, "cosigner {member} misbehaves: {kind}");
    }
}

/// The misbehaviour of a coordinator that this answer to its request reveals.
pub(super) const fn misbehaviour_from_answer(answer: &AnswerBody) -> Option<Misbehaviour> {
    match answer {
        AnswerBody::Failed(failure) => misbehaviour_from_failure(*failure),
        AnswerBody::Denied(Denial::HeightJump { .. }) => Some(Misbehaviour::HeightJump),
        AnswerBody::Denied(_)
        | AnswerBody::Shares { .. }
        | AnswerBody::BlsShares(_)
        | AnswerBody::Approval(_) => None,
    }
}

/// The misbehaviour of a coordinator that this answer to its raw-bytes request reveals.
pub(super) const fn misbehaviour_from_raw_answer(answer: &RawAnswerBody) -> Option<Misbehaviour> {
    match answer {
        RawAnswerBody::Failed(failure) => misbehaviour_from_failure(*failure),
        RawAnswerBody::Refused(_) => Some(Misbehaviour::ForbiddenBytes),
        RawAnswerBody::Shares(_) | RawAnswerBody::BlsShare(_) => None,
    }
}

/// Failures that an honest coordinator never causes count as misbehaviour. The others have innocent
/// causes: a chain that is being added to one cosigner at a time, a restart that the coordinator
/// has not heard of yet, or this cosigner's own disk.
const fn misbehaviour_from_failure(failure: Failure) -> Option<Misbehaviour> {
    match failure {
        Failure::UnknownNonce => Some(Misbehaviour::UnknownNonce),
        Failure::Malformed => Some(Misbehaviour::InvalidRequest),
        Failure::RefusedExtension => Some(Misbehaviour::ForbiddenBytes),
        Failure::Busy => Some(Misbehaviour::TooManyRequests),
        Failure::OtherIncarnation
        | Failure::SupersededSigner
        | Failure::UnknownKey
        | Failure::OtherSetup
        | Failure::State
        | Failure::UnknownExtension
        | Failure::Fenced => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn repeated_misbehaviour_is_logged_once_every_ten_seconds() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let mut faults = Faults::default();
        let begin = Instant::now();
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());

        tracing::subscriber::with_default(subscriber.with_ansi(false).finish(), || {
            for number in 0..10_000 {
                let now = begin + Duration::from_millis(number);
                faults.record(two, Misbehaviour::WrongShare, now);
            }
            faults.record(one, Misbehaviour::WrongShare, begin);
            faults.record(two, Misbehaviour::MalformedMessage, begin);
            faults.log_suppressed(begin + LOG_INTERVAL);
            faults.log_suppressed(begin + LOG_INTERVAL);
        });

        let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        let of_two: Vec<&str> = text
            .lines()
            .filter(|line| line.contains("cosigner 2") && line.contains("wrong_share"))
            .collect();
        assert_eq!(of_two.len(), 2, "{text}");
        assert!(of_two[0].contains("WARN") && !of_two[0].contains("left_out"), "{text}");
        assert!(of_two[1].contains("left_out=9999"), "{text}");
        assert_eq!(text.lines().count(), 4, "{text}");
        assert_eq!(faults.counts()[&(two, Misbehaviour::WrongShare)], 10_000);
    }
}
