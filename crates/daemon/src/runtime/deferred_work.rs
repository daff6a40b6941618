//! Work that waits until the engine is idle: log lines, counters, Raft entries.
//!
//! All of it happens after the reply, and not between a prevote and its precommit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Hrs, MemberId};
use cosigner_engine::history::{History, HistoryEvent};
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::signing::{Conclusion, RawReply, RequestTrace};
use cosigner_monitor::{RequestStats, write_line, write_raw_line};
use tokio::sync::mpsc::UnboundedSender;

use crate::clock::now;
use crate::runtime::event::RaftCommand;

/// After this long without events the engine counts as idle. A precommit follows its prevote
/// sooner.
pub(crate) const IDLE_DELAY: Duration = Duration::from_millis(2);
/// Under load, work is deferred for at most this long.
const MAX_DEFERRAL: Duration = Duration::from_millis(50);
/// At most this many entries are deferred.
const MAX_DEFERRED_ENTRIES: usize = 64;

/// Returns the height, round and step of a chain's newest signature that Raft has replicated.
pub(crate) type NewestSignatureFn = Box<dyn Fn(&ChainId) -> Option<Hrs> + Send>;

pub(crate) struct DeferredWork {
    replies: Vec<(Conclusion, Instant)>,
    raw_replies: Vec<(RawReply, Instant)>,
    coordinated: Vec<RequestTrace>,
    signatures: BTreeMap<ChainId, SettledSignature>,
    oldest_queued_at: Option<Instant>,
    request_stats: RequestStats,
    history: History,
    newest: NewestSignatureFn,
    raft: UnboundedSender<RaftCommand>,
}

impl DeferredWork {
    /// `newest` looks up a chain's newest signature by any cosigner.
    pub(crate) fn new(
        raft: UnboundedSender<RaftCommand>,
        request_stats: RequestStats,
        history: History,
        newest: NewestSignatureFn,
    ) -> Self {
        Self {
            replies: Vec::new(),
            raw_replies: Vec::new(),
            coordinated: Vec::new(),
            signatures: BTreeMap::new(),
            oldest_queued_at: None,
            request_stats,
            history,
            newest,
            raft,
        }
    }

    pub(crate) fn reply(&mut self, reply: Conclusion, answered_at: Instant) {
        self.oldest_queued_at.get_or_insert(answered_at);
        self.replies.push((reply, answered_at));
    }

    pub(crate) fn raw_reply(&mut self, reply: RawReply, answered_at: Instant) {
        self.oldest_queued_at.get_or_insert(answered_at);
        self.raw_replies.push((reply, answered_at));
    }

    pub(crate) fn count(&mut self, coordinated: RequestTrace, now: Instant) {
        self.oldest_queued_at.get_or_insert(now);
        self.coordinated.push(coordinated);
    }

    /// Queues a signature for replication, replacing any earlier one of the same chain.
    pub(crate) fn replicate(&mut self, signature: SettledSignature, now: Instant) {
        self.oldest_queued_at.get_or_insert(now);
        self.signatures.insert(signature.chain.clone(), signature);
    }

    /// Asks Raft to give up leadership. This is not deferred: it costs the engine nothing.
    pub(crate) fn step_down(&self, to: Option<MemberId>) {
        // The receiver is gone in a standalone signer, and during shutdown.
        let _ = self.raft.send(RaftCommand::StepDown(to));
    }

    pub(crate) const fn request_stats(&self) -> &RequestStats {
        &self.request_stats
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.oldest_queued_at.is_none()
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.replies.len() + self.raw_replies.len() + self.coordinated.len() >= MAX_DEFERRED_ENTRIES
            || self.oldest_queued_at.is_some_and(|oldest_queued_at| {
                now.saturating_duration_since(oldest_queued_at) >= MAX_DEFERRAL
            })
    }

    pub(crate) fn flush(&mut self) {
        self.oldest_queued_at = None;
        let now = now();

        for trace in self.coordinated.drain(..) {
            self.request_stats.count_coordinated(&trace);
            self.history.add(&trace.chain, &HistoryEvent::from_coordination(&trace, now));
        }

        for (reply, answered_at) in self.replies.drain(..) {
            self.request_stats.count(&reply, answered_at, &self.newest);
            self.history
                .add(&reply.trace.chain, &HistoryEvent::from_reply(&reply, answered_at, now));
            write_line(&reply, answered_at);
        }

        for (reply, answered_at) in self.raw_replies.drain(..) {
            self.request_stats.count_raw(&reply);
            write_raw_line(&reply, answered_at);
        }

        // Replicate last, because the statistics compare each vote with what peers signed before
        // it.
        for (_, signature) in std::mem::take(&mut self.signatures) {
            // The receiver is gone in a standalone signer, and during shutdown.
            let _ = self.raft.send(RaftCommand::Replicate(signature));
        }
    }
}
