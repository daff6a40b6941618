//! Asks the other members each second how they are, so that all that shows findings has the same to go by, and waits for nobody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use super::explainer::Explainer;
use super::present::{RECENT, status_of, strips};
use super::status_source::{Observed, StatusSource};
use crate::history::Present;
use crate::peer::RaftCallError;
use crate::protocol::Misbehaviour;
use crate::types::{MemberId, Refusal};

const EVERY: Duration = Duration::from_secs(1);
/// How long a member counts as misbehaving after it has.
const MISBEHAVES_FOR: Duration = Duration::from_secs(600);

pub(super) struct Observer {
    source: StatusSource,
    observed: watch::Sender<Observed>,
    /// The last answer of each member, and when it was asked for.
    answers: BTreeMap<MemberId, (Instant, Present)>,
    faults: BTreeMap<(MemberId, Misbehaviour), u64>,
}

impl Observer {
    pub(super) fn new(source: StatusSource, observed: watch::Sender<Observed>) -> Self {
        let (answers, faults) = Default::default();
        Self { source, observed, answers, faults }
    }

    /// Until the signing engine has ended.
    pub(super) async fn run(mut self) {
        let mut due = interval(EVERY);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            due.tick().await;
            self.ask_others().await;
            let Some(engine) = self.source.engine_status().await else { return };
            self.note_faults(&engine.snapshot.faults);
            let view = self.source.view_of(Some(&engine));
            self.observed.send_modify(|observed| observed.timeline.note(&view));
            view.own()
                .into_iter()
                .for_each(|own| self.source.keepers.reloader.note_failing_keys(own));
            self.source.chains.values().for_each(|facts| facts.watched.take_turn(&view));
        }
    }

    async fn ask_others(&mut self) {
        let (explainer, asked) = (&self.source.explainer, Instant::now());
        let mut earlier = std::mem::take(&mut self.answers);
        earlier.retain(|_, (at, _)| at.elapsed() < RECENT / 2);
        let others =
            explainer.others.iter().flat_map(|it| it.others().into_iter().map(move |id| (it, id)));
        let all = others.map(|(channels, member)| {
            let earlier = earlier.remove(&member).map(|(_, present)| present);
            async move {
                let answer = Explainer::present_of(channels, member, earlier).await;
                let refusal = match &answer {
                    Err(RaftCallError::OtherList { .. }) => Some(Refusal::OtherList),
                    Err(RaftCallError::Unreachable { .. } | RaftCallError::Deadline { .. }) => {
                        channels.refusal(member).await
                    }
                    _ => None,
                };
                (member, answer.map_err(|why| why.to_string()), refusal)
            }
        });
        let (mut answers, mut refusals) = (BTreeMap::new(), BTreeMap::new());
        for (member, answer, refusal) in join_all(all).await {
            answers.insert(member, answer);
            refusals.extend(refusal.map(|refusal| (member, refusal)));
        }
        // Reading the votes of many chains takes milliseconds, which Raft would wait for here.
        let (me, history) = (self.source.me, explainer.memory.history().clone());
        let read = spawn_blocking(move || {
            let status = |(member, answer): (&MemberId, &Result<Present, String>)| {
                (
                    *member,
                    answer
                        .as_ref()
                        .map_err(String::clone)
                        .and_then(|it| status_of(*member, &it.status)),
                )
            };
            (
                answers.iter().map(status).collect(),
                Arc::new(strips(me, &history, &answers)),
                answers,
            )
        });
        let Ok((others, votes, answers)) = read.await else { return };
        self.answers =
            answers.into_iter().filter_map(|(id, it)| Some((id, (asked, it.ok()?)))).collect();
        self.observed
            .send_modify(|it| (it.others, it.votes, it.refusals) = (others, votes, refusals));
    }

    fn note_faults(&mut self, faults: &BTreeMap<(MemberId, Misbehaviour), u64>) {
        let new = faults.iter().filter(|(of, count)| self.faults.get(of) != Some(count));
        let new =
            new.filter(|((_, kind), _)| !kind.is_common() && *kind != Misbehaviour::NotReading);
        self.observed.send_modify(|observed| {
            observed.misbehaved.retain(|_, (_, at)| at.elapsed() < MISBEHAVES_FOR);
            observed
                .misbehaved
                .extend(new.map(|(&(member, kind), _)| (member, (kind, Instant::now()))));
        });
        self.faults.clone_from(faults);
    }
}
