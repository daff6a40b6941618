//! What happened, in words: kept where somebody will read it.

use std::cell::RefCell;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};
use std::rc::Rc;

use cosigner::protocol::{AnswerBody, Message, RecoveryBody};

use super::plan::Micros;

/// Events before the end that a failure shows.
const SHOWN: usize = 80;

/// Shared, so that it is there when what it tells of has panicked.
#[derive(Clone, Default)]
pub struct Story(Option<Rc<RefCell<Vec<String>>>>);

impl Story {
    /// One that is kept.
    pub fn told() -> Self {
        Self(Some(Rc::default()))
    }

    pub fn is_told(&self) -> bool {
        self.0.is_some()
    }

    /// `pid` 0 is nobody.
    pub fn tell(&self, now: Micros, pid: u64, what: impl FnOnce() -> String) {
        let Some(lines) = &self.0 else { return };
        let who = if pid == 0 { String::new() } else { format!("p{pid}") };
        let seconds = now as f64 / 1e6;
        lines.borrow_mut().push(format!("{seconds:10.6} {who:>4} {}", what()));
    }

    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.as_ref().unwrap().borrow().hash(&mut hasher);
        hasher.finish()
    }

    pub fn whole(&self) -> String {
        self.0.as_ref().map(|lines| lines.borrow().join("\n")).unwrap_or_default()
    }

    /// The end, everything about one height, round and step, and who is who.
    pub fn essence(&self, hrs: Option<&str>) -> String {
        let Some(lines) = &self.0 else { return String::new() };
        let lines = lines.borrow();
        let end = lines.len().saturating_sub(SHOWN);
        let about = |line: &str| {
            let of_place = hrs.is_some_and(|hrs| line.contains(hrs));
            of_place
                || line.contains("begins")
                || line.contains("trouble")
                || line.contains("goes back")
        };
        let before = lines[..end].iter().filter(|line| about(line)).cloned();
        let shown: Vec<String> = before.chain(lines[end..].iter().cloned()).collect();
        shown.join("\n")
    }
}

/// A message in a few words.
pub fn brief(message: &Message) -> String {
    match message {
        Message::ShareRequest(order) => {
            let sets: Vec<u32> = order.sets.iter().map(|set| set.id).collect();
            let block = order.fields.block_id().and_then(|block| block.hash).map_or(0, |it| it[0]);
            let (hrs, session) = (order.fields.hrs(), hex::encode(order.session.0));
            format!("order of {hrs} block {block}, sets {sets:?} in {session}")
        }
        Message::ApprovalRequest(ask) => {
            let block = ask.fields.block_id().and_then(|block| block.hash).map_or(0, |it| it[0]);
            format!("approval {} block {block}, {}?", ask.fields.hrs(), hex::encode(ask.session.0))
        }
        Message::Answer(answer) => {
            let what = match &answer.body {
                AnswerBody::Shares(shares) => format!("{} shares", shares.len()),
                AnswerBody::BlsShares(shares) => format!("{} BLS shares", shares.len()),
                AnswerBody::Approval(_) => "an approval".to_owned(),
                AnswerBody::Denied(why) => format!("denied: {why}"),
                AnswerBody::Failed(why) => format!("failed: {why:?}"),
            };
            format!("{what} for {:?} in {}", answer.sets, hex::encode(answer.session.0))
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
            format!("watermark {:?}", report.fields.as_ref().map(|it| it.hrs().to_string()))
        }
        Message::AskRecovery(signed_incarnation) => {
            format!("fence of {}?", signed_incarnation.incarnation())
        }
        Message::RecoveryAnswer(answer) => match &answer.body {
            RecoveryBody::Refused(signed_incarnation) => {
                format!("fence refused: {} is known", signed_incarnation.incarnation())
            }
            RecoveryBody::Given { incarnation, watermarks, .. } => {
                let marks =
                    watermarks.iter().map(|it| it.mark.as_ref().map(|it| it.hrs().to_string()));
                format!("fence answered as {incarnation}: {:?}", marks.collect::<Vec<_>>())
            }
        },
        Message::Standing(standing) => {
            format!("stands as {}, proven {}", standing.incarnation, standing.state_current)
        }
        Message::Superseded(signed_incarnation) => {
            format!(
                "member {} is now {}",
                signed_incarnation.member(),
                signed_incarnation.incarnation()
            )
        }
        Message::AskWatermark { .. } => "watermark?".to_owned(),
        Message::RawShareRequest(_) => "order of raw bytes".to_owned(),
        Message::RawAnswer(_) => "answer about raw bytes".to_owned(),
        Message::NeedCommitments(count) => format!("needs {count} commitments"),
        Message::Ping(number) => format!("ping {number}"),
        Message::Pong(number) => format!("pong {number}"),
    }
}
