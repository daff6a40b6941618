//! A request to a key's thread, and the reasons for its failure.

use std::time::Instant;

use tokio::sync::oneshot;

use super::directory::Trouble;

#[derive(Debug)]
pub(super) struct Job {
    pub(super) payload: Vec<u8>,
    /// The caller stops waiting at this time.
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Vec<u8>, Failure>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The key cannot be used, because of its backend or because a chain uses it.
    Key(Trouble),
    /// The payload is longer than this key can sign.
    TooLong {
        limit: usize,
    },
    Payload(String),
}
