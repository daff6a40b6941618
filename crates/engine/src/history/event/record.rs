//! Builds events from the reports of the signing engine and the watermark writer.

use std::time::{Duration, Instant};

use cosigner_core::types::{Hrs, UnixMillis, printable};

use super::{
    CoordinationEvent, EventKind, HistoryEvent, MAX_TEXT_BYTES, MemberAnswer, ReplyEvent,
    WriteEvent,
};
use crate::signing::{Conclusion, RequestTrace, SignVerdict};

/// One moment on both clocks: the monotonic clock for durations, and the wall clock for timestamps.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The monotonic clock.
    pub instant: Instant,
    pub wall: UnixMillis,
}

impl ClockReading {
    fn to_unix_millis(self, then: Instant) -> u64 {
        let ago = self.instant.saturating_duration_since(then).as_millis();
        self.wall.0.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX))
    }
}

impl HistoryEvent {
    fn new(hrs: Hrs, at: u64, what: EventKind) -> Self {
        Self {
            height: hrs.height.get(),
            round: hrs.round.get(),
            step: hrs.step.number().into(),
            at,
            what: Some(what),
        }
    }

    /// Records a reply to one of this cosigner's nodes, sent at `answered`.
    pub fn from_reply(reply: &Conclusion, answered: Instant, now: ClockReading) -> Self {
        let trace = &reply.trace;
        let (outcome, reason, explanation) = match &reply.verdict {
            SignVerdict::Signed(_) | SignVerdict::Repeated(_) => {
                (reply.verdict.name(), "", String::new())
            }
            SignVerdict::Denied(denial) => ("denied", denial.reason(), denial.to_string()),
            SignVerdict::NotNow(explanation) => ("failed", reply.cause.code(), explanation.clone()),
            SignVerdict::GivenUp(explanation) => {
                ("given_up", reply.cause.code(), explanation.clone())
            }
        };

        let what = EventKind::Answered(ReplyEvent {
            outcome: outcome.to_owned(),
            reason: reason.to_owned(),
            why: printable(&explanation, MAX_TEXT_BYTES),
            took_us: micros(answered.saturating_duration_since(trace.received)),
            coordinator: reply.coordinator.get().into(),
            nil: trace.is_nil(),
            no_prevote: false,
        });
        Self::new(trace.hrs, now.to_unix_millis(trace.received), what)
    }

    /// Records a request that this cosigner coordinated.
    pub fn from_coordination(trace: &RequestTrace, now: ClockReading) -> Self {
        let since = |from: Instant, to: Instant| micros(to.saturating_duration_since(from));
        let answers = trace.answers.iter().map(|answer| MemberAnswer {
            member: answer.member.get().into(),
            after_us: answer.at.map(|at| since(trace.ordered.unwrap_or(trace.received), at)),
            refused: answer.refused.to_owned(),
        });

        let what = EventKind::Coordinated(CoordinationEvent {
            asked_after_us: trace.ordered.map(|ordered| since(trace.received, ordered)),
            signed_after_us: trace.ordered.zip(trace.settled).map(|(from, to)| since(from, to)),
            signers: trace.signers.iter().map(|signer| signer.get().into()).collect(),
            answers: answers.collect(),
        });
        Self::new(trace.hrs, now.to_unix_millis(trace.received), what)
    }

    /// Records a watermark write that has just finished.
    pub fn from_write(hrs: Hrs, took: Duration, now: ClockReading) -> Self {
        let began = now.to_unix_millis(now.instant.checked_sub(took).unwrap_or(now.instant));
        Self::new(hrs, began, EventKind::Written(WriteEvent { took_us: micros(took) }))
    }
}

fn micros(duration: Duration) -> u32 {
    u32::try_from(duration.as_micros()).unwrap_or(u32::MAX)
}
