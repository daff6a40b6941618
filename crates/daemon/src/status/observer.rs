//! Polls the peers for their status once a second.
//!
//! Everything that shows findings reads these cached results. It therefore uses the same data, and
//! never waits for a peer.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cosigner_core::types::{MemberId, Refusal};
use cosigner_engine::history::LiveReport;
use cosigner_engine::protocol::Misbehaviour;
use cosigner_monitor::Status;
use cosigner_net::peer::RaftCallError;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::missed_renames::missed_renames;
use crate::runtime::event::EngineStatus;
use crate::status::explainer::Explainer;
use crate::status::own_report::OwnReportCache;
use crate::status::peer_status::parse_status;
use crate::status::responder::{RECENT_VOTES_WINDOW, combine_recent_votes};
use crate::status::source::{Observed, StatusSource};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a peer is reported as misbehaving after its last fault.
const MISBEHAVIOUR_RETENTION: Duration = Duration::from_secs(600);

pub(crate) struct Observer {
    source: StatusSource,
    own_report: OwnReportCache,
    observed: watch::Sender<Observed>,
    /// Each peer's last answer, and when it was requested.
    answers: BTreeMap<MemberId, (Instant, LiveReport)>,
    /// The engine's fault counters at the last poll.
    faults: BTreeMap<(MemberId, Misbehaviour), u64>,
}

impl Observer {
    pub(crate) fn new(
        source: StatusSource,
        own_report: OwnReportCache,
        observed: watch::Sender<Observed>,
    ) -> Self {
        Self { source, own_report, observed, answers: BTreeMap::new(), faults: BTreeMap::new() }
    }

    /// Polls until the signing engine has stopped.
    pub(crate) async fn run(mut self) {
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let source = self.source.clone();

        loop {
            // A poll lasts seconds if a peer has vanished, so the first connection interrupts it.
            tokio::select! {
                biased;
                () = first_connection(&source) => {
                    self.poll_peers().await;
                    self.observed.send_modify(|observed| observed.has_asked_peers = true);
                }
                () = ticker.tick().then(|_| self.poll_peers()) => {}
            }

            let Some(own) = self.own_report.get(&source).await else { return };
            self.note_faults(&own.faults);
            self.publish_view(own.status.clone());
        }
    }

    /// Shows the cluster to everything that follows it over time. The peers' statuses move into the
    /// view and back, because copying them would cost more than the diagnosis.
    fn publish_view(&self, own: Status) {
        let StatusSource { me, chains, standings, explainer, .. } = &self.source;
        self.observed.send_modify(|observed| {
            observed.block_clock.update(explainer.memory.history(), chains.keys());

            let mut members = std::mem::take(&mut observed.others);
            members.insert(*me, Ok(own));
            let mut view = observed.diagnose(*me, members);

            observed.timeline.update(&view);
            chains.values().for_each(|facts| facts.watched.observe(&view));
            standings.observe(&view);
            self.source.keepers.reloader.paths.observe(&view);
            let missed = missed_renames(&view);
            if !missed.is_empty() {
                let keys = Arc::clone(&self.source.keepers.keys);
                tokio::spawn(async move { keys.catch_up(missed).await });
            }

            view.members.remove(me);
            observed.others = view.members;
        });
    }

    async fn poll_peers(&mut self) {
        let explainer = &self.source.explainer;
        let asked_at = Instant::now();
        let mut earlier = std::mem::take(&mut self.answers);
        earlier.retain(|_, (at, _)| at.elapsed() < RECENT_VOTES_WINDOW / 2);

        let others = explainer
            .others
            .iter()
            .flat_map(|channels| channels.others().into_iter().map(move |id| (channels, id)));
        let calls = others.map(|(channels, member)| {
            let earlier = earlier.remove(&member).map(|(_, report)| report);
            async move {
                let answer = Explainer::fetch_live_report(channels, member, earlier).await;
                let refusal = match &answer {
                    Err(RaftCallError::OtherList { .. }) => Some(Refusal::OtherList),
                    Err(RaftCallError::Unreachable { .. } | RaftCallError::Deadline { .. }) => {
                        channels.refusal(member).await
                    }
                    _ => None,
                };
                (member, answer.map_err(|error| error.to_string()), refusal)
            }
        });

        let mut answers = BTreeMap::new();
        let mut refusals = BTreeMap::new();
        for (member, answer, refusal) in join_all(calls).await {
            answers.insert(member, answer);
            refusals.extend(refusal.map(|refusal| (member, refusal)));
        }

        // Reading the votes of many chains takes milliseconds, which would delay Raft on this
        // runtime.
        let me = self.source.me;
        let history = explainer.memory.history().clone();
        let parse_task = spawn_blocking(move || {
            let status = |(member, answer): (&MemberId, &Result<LiveReport, String>)| {
                (
                    *member,
                    answer
                        .as_ref()
                        .map_err(String::clone)
                        .and_then(|report| parse_status(*member, &report.status)),
                )
            };
            (
                answers.iter().map(status).collect(),
                Arc::new(combine_recent_votes(me, &history, &answers)),
                answers,
            )
        });
        let Ok((others, votes, answers)) = parse_task.await else { return };

        self.answers = answers
            .into_iter()
            .filter_map(|(id, answer)| Some((id, (asked_at, answer.ok()?))))
            .collect();
        self.observed.send_modify(|observed| {
            observed.others = others;
            observed.votes = votes;
            observed.refusals = refusals;
        });
    }

    /// Records the peers whose fault counters have changed. Ignores faults that a merely slow or
    /// misconfigured peer also causes.
    fn note_faults(&mut self, faults: &BTreeMap<(MemberId, Misbehaviour), u64>) {
        let new = faults.iter().filter(|(key, count)| self.faults.get(key) != Some(count));
        let new =
            new.filter(|((_, kind), _)| !kind.is_common() && *kind != Misbehaviour::NotReading);

        self.observed.send_modify(|observed| {
            observed.misbehaved.retain(|_, (_, at)| at.elapsed() < MISBEHAVIOUR_RETENTION);
            observed
                .misbehaved
                .extend(new.map(|(&(member, kind), _)| (member, (kind, Instant::now()))));
        });
        self.faults.clone_from(faults);
    }
}

/// Resolves as soon as the first peer is connected, and never again once `has_asked_peers` is set.
/// This cosigner is not ready until it has asked its peers, so it should not wait for the next
/// regular poll.
async fn first_connection(source: &StatusSource) {
    if source.cluster.is_none() || source.observed.borrow().has_asked_peers {
        return pending().await;
    }
    let is_alone = |engine: EngineStatus| engine.snapshot.reachable.is_empty();
    while source.engine_status().await.is_some_and(is_alone) {
        sleep(CONNECTION_CHECK_INTERVAL).await;
    }
}
