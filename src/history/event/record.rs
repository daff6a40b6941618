//! Turns what the signing engine and the watermark's writer report into events.

use std::time::{Duration, Instant};

use super::{Answered, Coordinated, Event, LONGEST_TEXT, MemberAnswer, What, Written};
use crate::signing::{Conclusion, RequestTrace, Verdict};
use crate::types::{Hrs, UnixMillis, printable};

/// The same moment on both clocks. Durations come from the monotonic one, times of day from the other.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The monotonic clock.
    pub instant: Instant,
    pub wall: UnixMillis,
}

impl Now {
    fn time_of(self, then: Instant) -> u64 {
        let ago = self.instant.saturating_duration_since(then).as_millis();
        self.wall.0.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX))
    }
}

impl Event {
    fn new(hrs: Hrs, at: u64, what: What) -> Self {
        Self {
            height: hrs.height.get(),
            round: hrs.round.get(),
            step: hrs.step.number().into(),
            at,
            what: Some(what),
        }
    }

    /// The answer to a validator of this node, given at `answered`.
    pub fn of_reply(reply: &Conclusion, answered: Instant, now: Now) -> Self {
        let trace = &reply.trace;
        let (outcome, reason, why) = match &reply.verdict {
            Verdict::Signed(_) | Verdict::Repeated(_) => (reply.verdict.word(), "", String::new()),
            Verdict::Denied(denial) => ("denied", denial.reason(), denial.to_string()),
            Verdict::NotNow(why) => ("failed", reply.cause.word(), why.clone()),
            Verdict::GivenUp(why) => ("given_up", reply.cause.word(), why.clone()),
        };
        let what = What::Answered(Answered {
            outcome: outcome.to_owned(),
            reason: reason.to_owned(),
            why: printable(&why, LONGEST_TEXT),
            took_us: micros(answered.saturating_duration_since(trace.received)),
            coordinator: reply.coordinator.get().into(),
            nil: trace.is_nil(),
            no_prevote: false,
        });
        Self::new(trace.hrs, now.time_of(trace.received), what)
    }

    /// A request that this member has coordinated.
    pub fn of_coordination(trace: &RequestTrace, now: Now) -> Self {
        let since = |from: Instant, to: Instant| micros(to.saturating_duration_since(from));
        let answers = trace.answers.iter().map(|answer| MemberAnswer {
            member: answer.member.get().into(),
            after_us: answer.at.map(|at| since(trace.ordered.unwrap_or(trace.received), at)),
            refused: answer.refused.to_owned(),
        });
        let what = What::Coordinated(Coordinated {
            asked_after_us: trace.ordered.map(|ordered| since(trace.received, ordered)),
            signed_after_us: trace.ordered.zip(trace.settled).map(|(from, to)| since(from, to)),
            signers: trace.signers.iter().map(|signer| signer.get().into()).collect(),
            answers: answers.collect(),
        });
        Self::new(trace.hrs, now.time_of(trace.received), what)
    }

    /// A write of the watermark that has just ended.
    pub fn of_write(hrs: Hrs, took: Duration, now: Now) -> Self {
        let began = now.time_of(now.instant.checked_sub(took).unwrap_or(now.instant));
        Self::new(hrs, began, What::Written(Written { took_us: micros(took) }))
    }
}

fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}
