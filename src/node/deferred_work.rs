//! Work that waits until the engine is idle: log lines, counters, Raft entries.
//!
//! All of it happens after the reply, and not between a prevote and its precommit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;

use super::clock::now;
use super::event::RaftCommand;
use crate::history::{Event, History};
use crate::ops::{RequestStats, write_line, write_raw_line};
use crate::raft::Settled;
use crate::signing::{Conclusion, RawReply, RequestTrace};
use crate::types::{ChainId, Hrs};

/// After this long without events the engine counts as idle. A precommit follows its prevote
/// sooner.
pub(super) const QUIET: Duration = Duration::from_millis(2);
/// Under load, work is deferred for at most this long.
const LONGEST: Duration = Duration::from_millis(50);
/// At most this many entries are deferred.
const MOST: usize = 64;

/// The height, round and step of the newest signature of a chain that Raft has replicated.
pub(super) type Newest = Box<dyn Fn(&ChainId) -> Option<Hrs> + Send>;

pub(super) struct DeferredWork {
    replies: Vec<(Conclusion, Instant)>,
    raw_replies: Vec<(RawReply, Instant)>,
    coordinated: Vec<RequestTrace>,
    settled: BTreeMap<ChainId, Settled>,
    since: Option<Instant>,
    request_stats: RequestStats,
    history: History,
    newest: Newest,
    raft: UnboundedSender<RaftCommand>,
}

impl DeferredWork {
    /// `newest` has the newest signature of a chain that any member has made.
    pub(super) fn new(
        raft: UnboundedSender<RaftCommand>,
        request_stats: RequestStats,
        history: History,
        newest: Newest,
    ) -> Self {
        Self {
            replies: Vec::new(),
            raw_replies: Vec::new(),
            coordinated: Vec::new(),
            settled: BTreeMap::new(),
            since: None,
            request_stats,
            history,
            newest,
            raft,
        }
    }

    pub(super) fn reply(&mut self, reply: Conclusion, answered: Instant) {
        self.since.get_or_insert(answered);
        self.replies.push((reply, answered));
    }

    pub(super) fn raw_reply(&mut self, reply: RawReply, answered: Instant) {
        self.since.get_or_insert(answered);
        self.raw_replies.push((reply, answered));
    }

    pub(super) fn count(&mut self, coordinated: RequestTrace, now: Instant) {
        self.since.get_or_insert(now);
        self.coordinated.push(coordinated);
    }

    /// The newest signature of each chain wins.
    pub(super) fn settle(&mut self, settled: Settled, now: Instant) {
        self.since.get_or_insert(now);
        self.settled.insert(settled.chain.clone(), settled);
    }

    /// Asks Raft to give up leadership. This is not deferred: it costs the engine nothing.
    pub(super) fn step_down(&self) {
        // The receiver is gone if this node signs alone or stops.
        let _ = self.raft.send(RaftCommand::StepDown);
    }

    pub(super) const fn request_stats(&self) -> &RequestStats {
        &self.request_stats
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.since.is_none()
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.replies.len() + self.raw_replies.len() + self.coordinated.len() >= MOST
            || self.since.is_some_and(|since| now.saturating_duration_since(since) >= LONGEST)
    }

    pub(super) fn flush(&mut self) {
        self.since = None;
        let now = now();
        for trace in self.coordinated.drain(..) {
            self.request_stats.count_coordinated(&trace);
            self.history.add(&trace.chain, &Event::of_coordination(&trace, now));
        }
        for (reply, answered) in self.replies.drain(..) {
            self.request_stats.count(&reply, answered, &self.newest);
            self.history.add(&reply.trace.chain, &Event::of_reply(&reply, answered, now));
            write_line(&reply, answered);
        }
        for (reply, answered) in self.raw_replies.drain(..) {
            self.request_stats.count_raw(&reply);
            write_raw_line(&reply, answered);
        }
        // Last: the counts compare each vote with what others have signed before it.
        for (_, settled) in std::mem::take(&mut self.settled) {
            // The receiver is gone if this node signs alone or stops.
            let _ = self.raft.send(RaftCommand::Settle(settled));
        }
    }
}
