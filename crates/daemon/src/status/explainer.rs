//! Asks all cosigners for their history of a range of heights, or for their current status.

use std::sync::Arc;
use std::time::Duration;

use cosigner_core::types::{ChainId, MemberId};
use cosigner_engine::history::{
    CONTEXT_HEIGHTS, Explanation, History, HistoryEvent, HistoryQuery, HistoryResponse, LiveReport,
    MemberHistory, MissedVotes, RecordedEvents, explain, missed,
};
use cosigner_net::peer::{RaftCallError, RaftChannels, count_fields};
use futures_util::future::join_all;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// How long a peer may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits concurrent reads of the history. A read costs CPU time, and takes a lock that the signing
/// thread needs.
const MAX_READERS: usize = 2;

/// Limits the memory that a peer's answer takes. This many fields are enough for 10 000 votes.
const MAX_FIELDS: usize = 300_000;

/// How many levels of nested messages are counted in a history answer.
const HISTORY_DEPTH: u32 = 3;

/// Serves this cosigner's history and current status to peers and operators.
#[derive(Clone)]
pub(crate) struct HistoryResponder {
    history: History,
    read_permits: Arc<Semaphore>,
    background: Handle,
    status_requests: mpsc::Sender<(bool, oneshot::Sender<Vec<u8>>)>,
}

impl HistoryResponder {
    /// Also returns the queue of status requests, which the caller must serve.
    pub(crate) fn new(history: History, background: Handle) -> (Self, StatusRequests) {
        let (status_requests, queue) = mpsc::channel(1);
        let read_permits = Arc::new(Semaphore::new(MAX_READERS));
        (Self { history, read_permits, background, status_requests }, queue)
    }

    /// Returns the current status as an encoded [`LiveReport`]. Empty during startup and shutdown.
    pub(crate) async fn live_report(&self, only_recent: bool) -> Vec<u8> {
        let (reply, report) = oneshot::channel();
        if self.status_requests.send((only_recent, reply)).await.is_err() {
            return Vec::new();
        }
        report.await.unwrap_or_default()
    }

    pub(crate) const fn history(&self) -> &History {
        &self.history
    }

    pub(crate) async fn answer(&self, question: HistoryQuery) -> RecordedEvents {
        let Ok(permit) = Arc::clone(&self.read_permits).acquire_owned().await else {
            return RecordedEvents::default();
        };

        let history = self.history.clone();
        let read_task = self.background.spawn_blocking(move || {
            let recorded_events = history.answer(&question);
            // Hold the permit until the read ends, even if the caller has disconnected.
            drop(permit);
            recorded_events
        });
        read_task.await.unwrap_or_default()
    }
}

#[derive(Clone)]
pub(crate) struct Explainer {
    pub(crate) me: MemberId,
    pub(crate) memory: HistoryResponder,
    /// The channels to the peers. `None` for a standalone signer.
    pub(crate) others: Option<RaftChannels>,
}

impl Explainer {
    pub(crate) async fn explain(
        &self,
        chain: &ChainId,
        height: i64,
        round: Option<i32>,
    ) -> Explanation {
        let from = height.saturating_sub(CONTEXT_HEIGHTS);
        let to = height.saturating_add(CONTEXT_HEIGHTS);
        let (mut members, details) =
            tokio::join!(self.summaries(chain), self.ask(chain, from, to, false));
        for details in details {
            if let Some(summary) = members.iter_mut().find(|known| known.member == details.member) {
                summary.add_details(&(from..=to), details.part);
            }
        }
        explain(chain.to_string(), height, round, members, &self.memory.history.blocks(chain))
    }

    pub(crate) async fn missed(&self, chain: &ChainId) -> MissedVotes {
        missed(&self.summaries(chain).await, &self.memory.history.blocks(chain))
    }

    async fn summaries(&self, chain: &ChainId) -> Vec<MemberHistory> {
        self.ask(chain, 0, i64::MAX, true).await
    }

    async fn ask(
        &self,
        chain: &ChainId,
        from: i64,
        to: i64,
        only_precommits: bool,
    ) -> Vec<MemberHistory> {
        let chain = chain.to_string();
        let question = HistoryQuery { chain, from, to, only_precommits, ..HistoryQuery::default() };
        let own = HistoryResponse::Remembered(self.memory.answer(question.clone()).await);
        let own = MemberHistory { member: self.me.get(), part: own };

        let part = |(member, answer): (MemberId, Result<Vec<u8>, _>)| {
            let part = match answer {
                Ok(answer) => decode_answer(&answer, from, to),
                Err(error) => unreachable(&error),
            };
            MemberHistory { member: member.get(), part }
        };

        let mut members: Vec<MemberHistory> =
            self.ask_others(&question).await.into_iter().map(part).collect();
        members.push(own);
        members.sort_by_key(|member| member.member);
        members
    }

    /// Fetches a peer's current status. Given its `earlier` answer, asks only for recent votes.
    pub(crate) async fn fetch_live_report(
        channels: &RaftChannels,
        to: MemberId,
        earlier: Option<LiveReport>,
    ) -> Result<LiveReport, RaftCallError> {
        // A peer that was still starting has reported no votes yet.
        let earlier = earlier.filter(|earlier| !earlier.status.is_empty());
        let mut report = Self::fetch_report(channels, to, earlier.is_some()).await?;
        report.complete(earlier.unwrap_or_default());
        Ok(report)
    }

    pub(crate) async fn fetch_report(
        channels: &RaftChannels,
        to: MemberId,
        only_recent: bool,
    ) -> Result<LiveReport, RaftCallError> {
        let question = HistoryQuery { present: true, only_recent, ..HistoryQuery::default() };
        let answer = channels.history(to, question.encode_to_vec(), PEER_TIMEOUT).await?;

        // Events are nested one level deeper here than in a history answer.
        let report =
            Some(answer).filter(|answer| count_fields(answer, HISTORY_DEPTH + 1) <= MAX_FIELDS);
        let report = report.and_then(|answer| LiveReport::decode(answer.as_slice()).ok());
        let reason = "its answer is too long or malformed".to_owned();
        report.ok_or(RaftCallError::Refused { to, reason })
    }

    async fn ask_others(
        &self,
        question: &HistoryQuery,
    ) -> Vec<(MemberId, Result<Vec<u8>, RaftCallError>)> {
        let Some(channels) = &self.others else { return Vec::new() };
        let ask = |member: MemberId| {
            let question = question.encode_to_vec();
            async move { (member, channels.history(member, question, PEER_TIMEOUT).await) }
        };
        join_all(channels.others().into_iter().map(ask)).await
    }
}

/// Decodes and sanitises a peer's answer, which is untrusted.
fn decode_answer(answer: &[u8], from: i64, to: i64) -> HistoryResponse {
    if count_fields(answer, HISTORY_DEPTH) > MAX_FIELDS {
        return unreachable(&"its answer is too long");
    }

    match RecordedEvents::decode(answer) {
        Ok(mut answer) => {
            answer.events.retain(|event| (from..=to).contains(&event.height));
            answer.events.iter_mut().for_each(HistoryEvent::sanitize);
            HistoryResponse::Remembered(answer)
        }
        Err(error) => unreachable(&error),
    }
}

/// For tests/fuzz: decodes a peer's history of the heights `from` to `to`.
#[cfg(fuzzing)]
pub fn fuzz_history_answer(answer: &[u8], from: i64, to: i64) -> HistoryResponse {
    decode_answer(answer, from, to)
}

fn unreachable(reason: &dyn std::fmt::Display) -> HistoryResponse {
    HistoryResponse::Unreachable { unreachable: reason.to_string() }
}

/// The peers' status requests, each with a flag for whether only recent votes are wanted. The
/// answer is a [`LiveReport`], which the receiver encodes so that the signing thread does not have
/// to.
pub(crate) type StatusRequests = mpsc::Receiver<(bool, oneshot::Sender<Vec<u8>>)>;
