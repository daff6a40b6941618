//! Misbehaviour of other members. It is counted, and logged at a rate that those members do not
//! control.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::protocol::{AnswerBody, Failure, Misbehaviour, RawAnswerBody};
use crate::types::{Line, LineLimit, MemberId};
use crate::watermark::Denial;

/// One line for each member and kind is logged in this time. The others are counted.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Counts by member and kind. The map stays small: members come from the member list, and there are
/// few kinds.
#[derive(Default)]
pub(super) struct Faults {
    of: BTreeMap<(MemberId, Misbehaviour), Fault>,
}

struct Fault {
    count: u64,
    lines: LineLimit,
}

impl Faults {
    pub(super) fn note(&mut self, member: MemberId, kind: Misbehaviour, now: Instant) {
        let fresh = || Fault { count: 0, lines: LineLimit::new(1, LOG_EVERY) };
        let fault = self.of.entry((member, kind)).or_insert_with(fresh);
        fault.count = fault.count.saturating_add(1);
        let left_out = fault.lines.told(now).unwrap_or(0);
        if fault.lines.line(now) == Line::Write {
            log(member, kind, left_out);
        }
    }

    /// Logs how many lines were left out, if no further line of the kind reports it.
    pub(super) fn log_left_out(&mut self, now: Instant) {
        for (&(member, kind), fault) in &mut self.of {
            if let Some(left_out) = fault.lines.told(now) {
                log(member, kind, left_out);
            }
        }
    }

    pub(super) fn counts(&self) -> BTreeMap<(MemberId, Misbehaviour), u64> {
        self.of.iter().map(|(&of, fault)| (of, fault.count)).collect()
    }
}

fn log(member: MemberId, kind: Misbehaviour, left_out: u64) {
    let left_out = (left_out > 0).then_some(left_out);
    let name = kind.name();
    if kind.is_common() {
        info!(%member, kind = name, left_out, "cosigner {member}: {kind}");
    } else {
        warn!(%member, kind = name, left_out, "cosigner {member} misbehaves: {kind}");
    }
}

/// The misbehaviour of a coordinator that this answer to its request reveals.
pub(super) const fn of_answer(answer: &AnswerBody) -> Option<Misbehaviour> {
    match answer {
        AnswerBody::Failed(failure) => of_failure(*failure),
        AnswerBody::Denied(Denial::HeightJump { .. }) => Some(Misbehaviour::HeightJump),
        AnswerBody::Denied(_)
        | AnswerBody::Shares { .. }
        | AnswerBody::BlsShares(_)
        | AnswerBody::Approval(_) => None,
    }
}

/// The same for an answer about raw bytes.
pub(super) const fn of_raw_answer(answer: &RawAnswerBody) -> Option<Misbehaviour> {
    match answer {
        RawAnswerBody::Failed(failure) => of_failure(*failure),
        RawAnswerBody::Refused(_) => Some(Misbehaviour::ForbiddenBytes),
        RawAnswerBody::Shares(_) | RawAnswerBody::BlsShare(_) => None,
    }
}

/// Failures that an honest coordinator never causes count as misbehaviour. The others have honest
/// reasons: a chain that is added member by member, a restart that the coordinator has not heard of
/// yet, or the disk of this member.
const fn of_failure(failure: Failure) -> Option<Misbehaviour> {
    match failure {
        Failure::UnknownNonce => Some(Misbehaviour::UnknownNonce),
        Failure::Malformed => Some(Misbehaviour::WrongOrder),
        Failure::RefusedExtension => Some(Misbehaviour::ForbiddenBytes),
        Failure::Busy => Some(Misbehaviour::TooMuch),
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
    fn a_member_that_misbehaves_ten_thousand_times_writes_a_line_in_ten_seconds() {
        let lines = Lines::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
        let (mut faults, begin) = (Faults::default(), Instant::now());
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        tracing::subscriber::with_default(subscriber.with_ansi(false).finish(), || {
            for number in 0..10_000 {
                let now = begin + Duration::from_millis(number);
                faults.note(two, Misbehaviour::WrongShare, now);
            }
            faults.note(one, Misbehaviour::WrongShare, begin);
            faults.note(two, Misbehaviour::MalformedMessage, begin);
            faults.log_left_out(begin + LOG_EVERY);
            faults.log_left_out(begin + LOG_EVERY);
        });
        let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        let of_two: Vec<&str> = text
            .lines()
            .filter(|it| it.contains("cosigner 2") && it.contains("wrong_share"))
            .collect();
        assert_eq!(of_two.len(), 2, "{text}");
        assert!(of_two[0].contains("WARN") && !of_two[0].contains("left_out"), "{text}");
        assert!(of_two[1].contains("left_out=9999"), "{text}");
        assert_eq!(text.lines().count(), 4, "{text}");
        assert_eq!(faults.counts()[&(two, Misbehaviour::WrongShare)], 10_000);
    }
}
