//! Logs each step of a vote, to see where its time goes. Off by default; `--log-level
//! info,cosigner::steps=trace` turns it on.

use cosigner_engine::log::trace;
use cosigner_engine::protocol::Message;

pub(crate) fn reached(step: &'static str) {
    trace!(target: "cosigner::steps", step);
}

pub(crate) fn sent(message: &Message) {
    if let Some([sent, _]) = names(message) {
        reached(sent);
    }
}

pub(crate) fn received(message: &Message) {
    if let Some([_, received]) = names(message) {
        reached(received);
    }
}

/// The names of the steps in which a message is sent and received.
const fn names(message: &Message) -> Option<[&'static str; 2]> {
    Some(match message {
        Message::Forward(_) => ["request forwarded", "request received"],
        Message::ShareRequest(_) | Message::ApprovalRequest(_) => ["order sent", "order received"],
        Message::Answer(_) => ["answer sent", "answer received"],
        Message::Forwarded(_) => ["reply sent", "reply received"],
        _ => return None,
    })
}
