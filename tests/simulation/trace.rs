//! The human-readable trace of a schedule, which is recorded only when it will be printed.

use std::cell::RefCell;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::rc::Rc;

use cosigner_engine::protocol::{AnswerBody, Message, PeerKnowledge, RecoveryBody};

use super::plan::Micros;

/// The number of final events that a failure report shows.
const TAIL_LINES: usize = 80;

/// A shared handle, so that the trace survives a panic in the schedule. The default records
/// nothing.
#[derive(Clone, Default)]
pub struct Trace(Option<Rc<RefCell<Vec<String>>>>);

impl Trace {
    /// Creates a trace that records events.
    pub fn enabled() -> Self {
        Self(Some(Rc::default()))
    }

    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Appends a line. `pid` 0 marks an event that belongs to no process.
    pub fn log(&self, now: Micros, pid: u64, describe: impl FnOnce() -> String) {
        let Some(lines) = &self.0 else { return };
        let process = if pid == 0 { String::new() } else { format!("p{pid}") };
        let seconds = now as f64 / 1e6;
        lines.borrow_mut().push(format!("{seconds:10.6} {process:>4} {}", describe()));
    }

    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.as_ref().unwrap().borrow().hash(&mut hasher);
        hasher.finish()
    }

    pub fn full_text(&self) -> String {
        self.0.as_ref().map(|lines| lines.borrow().join("\n")).unwrap_or_default()
    }

    /// The last events, preceded by the plan and all earlier starts, faults and events that mention
    /// `hrs`.
    pub fn excerpt(&self, hrs: Option<&str>) -> String {
        let Some(lines) = &self.0 else { return String::new() };
        let lines = lines.borrow();
        let end = lines.len().saturating_sub(TAIL_LINES);

        let is_relevant = |line: &str| {
            let mentions_hrs = hrs.is_some_and(|hrs| line.contains(hrs));
            mentions_hrs
                || line.contains("Plan {")
                || line.contains("begins")
                || line.contains("fault:")
                || line.contains("is rolled back")
        };

        let before = lines[..end].iter().filter(|line| is_relevant(line)).cloned();
        let shown: Vec<String> = before.chain(lines[end..].iter().cloned()).collect();
        shown.join("\n")
    }
}

/// Summarises a message for the trace.
pub fn summarize(message: &Message) -> String {
    match message {
        Message::ShareRequest(request) => {
            let sets: Vec<u32> = request.sets.iter().map(|set| set.id).collect();
            let block =
                request.fields.block_id().and_then(|block| block.hash).map_or(0, |hash| hash[0]);
            let hrs = request.fields.hrs();
            let session = hex::encode(request.session.0);
            format!("share request for {hrs} block {block}, sets {sets:?} in {session}")
        }
        Message::ApprovalRequest(request) => {
            let block =
                request.fields.block_id().and_then(|block| block.hash).map_or(0, |hash| hash[0]);
            format!(
                "approval {} block {block}, {}?",
                request.fields.hrs(),
                hex::encode(request.session.0)
            )
        }
        Message::Answer(answer) => {
            let body = match &answer.body {
                AnswerBody::Shares(shares) => format!("{} shares", shares.len()),
                AnswerBody::BlsShares(shares) => format!("{} BLS shares", shares.len()),
                AnswerBody::Approval(_) => "an approval".to_owned(),
                AnswerBody::Denied(reason) => format!("denied: {reason}"),
                AnswerBody::Failed(reason) => format!("failed: {reason:?}"),
            };
            format!("{body} for {:?} in {}", answer.sets, hex::encode(answer.session.0))
        }
        Message::Commitments(list) => format!("{} commitments", list.len()),
        Message::Forward(forward) => {
            format!(
                "forwarded ({:?}) {}, deputy {}",
                forward.id,
                forward.fields.hrs(),
                forward.deputy
            )
        }
        Message::Forwarded(forwarded) => format!("answer to {:?}", forwarded.id),
        Message::Watermark(report) => {
            format!("watermark {:?}", report.fields.as_ref().map(|fields| fields.hrs().to_string()))
        }
        Message::AskRecovery(signed_incarnation) => {
            format!("state recovery of {}?", signed_incarnation.incarnation())
        }
        Message::RecoveryAnswer(answer) => match &answer.body {
            RecoveryBody::Refused(signed_incarnation) => {
                format!("state recovery refused: {} is known", signed_incarnation.incarnation())
            }
            RecoveryBody::Given(PeerKnowledge { incarnation, watermarks, .. }) => {
                let marks = watermarks
                    .iter()
                    .map(|known| known.mark.as_ref().map(|mark| mark.hrs().to_string()));
                format!("state recovery answered as {incarnation}: {:?}", marks.collect::<Vec<_>>())
            }
        },
        Message::Standing(standing) => {
            format!(
                "status: incarnation {}, state current {}",
                standing.incarnation, standing.state_current
            )
        }
        Message::Superseded(signed_incarnation) => {
            format!(
                "member {} is now {}",
                signed_incarnation.member(),
                signed_incarnation.incarnation()
            )
        }
        Message::AskWatermark { .. } => "watermark?".to_owned(),
        Message::RawShareRequest(_) => "share request for raw bytes".to_owned(),
        Message::RawAnswer(_) => "answer about raw bytes".to_owned(),
        Message::NeedCommitments(count) => format!("needs {count} commitments"),
        Message::KeyStates(keys) => format!("{keys:?}"),
        Message::Placement(report) => format!("{report:?}"),
        Message::Ping(number) => format!("ping {number}"),
        Message::Pong(number) => format!("pong {number}"),
    }
}
