//! Asks all members what they remember of some heights, or how they are now.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::history::{
    BEFORE, Event, Explanation, History, MemberPart, Missed, Part, Present, Question, Remembered,
    explain, missed,
};
use crate::peer::{RaftCallError, RaftChannels, fields};
use crate::types::{ChainId, MemberId};

/// How long a member may take to answer.
const DEADLINE: Duration = Duration::from_secs(1);

/// How many read the history at the same time. Reading takes time of a CPU, and a lock that the signing thread needs.
const READERS: usize = 2;

/// Most fields in the answer of a member: what 10 000 votes need, and a limit on the memory that an answer takes.
const MOST_FIELDS: usize = 300_000;

/// The history of this node and how it is now, for other members and for operators.
#[derive(Clone)]
pub(super) struct Memory {
    history: History,
    turns: Arc<Semaphore>,
    background: Handle,
    present: mpsc::Sender<(bool, oneshot::Sender<Vec<u8>>)>,
}

impl Memory {
    /// Whoever knows how this node is answers the questions.
    pub(super) fn new(history: History, background: Handle) -> (Self, Questions) {
        let (present, questions) = mpsc::channel(1);
        let turns = Arc::new(Semaphore::new(READERS));
        (Self { history, turns, background, present }, questions)
    }

    /// How this node is now: a [`Present`]. Empty while it starts or stops.
    pub(super) async fn present(&self, only_recent: bool) -> Vec<u8> {
        let (reply, present) = oneshot::channel();
        if self.present.send((only_recent, reply)).await.is_err() {
            return Vec::new();
        }
        present.await.unwrap_or_default()
    }

    pub(super) const fn history(&self) -> &History {
        &self.history
    }

    pub(super) async fn answer(&self, question: Question) -> Remembered {
        let Ok(turn) = Arc::clone(&self.turns).acquire_owned().await else {
            return Remembered::default();
        };
        let history = self.history.clone();
        let answered = self.background.spawn_blocking(move || {
            let remembered = history.answer(&question);
            // Also a caller that has gone away has used its turn until now.
            drop(turn);
            remembered
        });
        answered.await.unwrap_or_default()
    }
}

#[derive(Clone)]
pub(super) struct Explainer {
    pub(super) me: MemberId,
    pub(super) memory: Memory,
    /// The way to the other members; `None` for a node alone.
    pub(super) others: Option<RaftChannels>,
}

impl Explainer {
    pub(super) async fn explain(
        &self,
        chain: &ChainId,
        height: i64,
        round: Option<i32>,
    ) -> Explanation {
        let (from, to) = (height.saturating_sub(BEFORE), height.saturating_add(BEFORE));
        let members = self.ask(chain, from, to, false).await;
        explain(chain.to_string(), height, round, members, &self.memory.history.blocks(chain))
    }

    pub(super) async fn missed(&self, chain: &ChainId) -> Missed {
        missed(&self.ask(chain, 0, i64::MAX, true).await, &self.memory.history.blocks(chain))
    }

    async fn ask(
        &self,
        chain: &ChainId,
        from: i64,
        to: i64,
        only_precommits: bool,
    ) -> Vec<MemberPart> {
        let chain = chain.to_string();
        let question = Question { chain, from, to, only_precommits, ..Question::default() };
        let own = Part::Remembered(self.memory.answer(question.clone()).await);
        let own = MemberPart { member: self.me.get(), part: own };
        let part = |(member, answer): (MemberId, Result<Vec<u8>, _>)| {
            let part = match answer {
                Ok(answer) => received(&answer, from, to),
                Err(why) => unreachable(&why),
            };
            MemberPart { member: member.get(), part }
        };
        let mut members: Vec<MemberPart> =
            self.ask_others(&question).await.into_iter().map(part).collect();
        members.push(own);
        members.sort_by_key(|member| member.member);
        members
    }

    /// How another member is now. With its `earlier` answer, it is asked only for recent votes.
    pub(super) async fn present_of(
        channels: &RaftChannels,
        to: MemberId,
        earlier: Option<Present>,
    ) -> Result<Present, RaftCallError> {
        // A member that starts has told no votes yet.
        let earlier = earlier.filter(|earlier| !earlier.status.is_empty());
        let question =
            Question { present: true, only_recent: earlier.is_some(), ..Question::default() };
        let answer = channels.remembered(to, question.encode_to_vec(), DEADLINE).await?;
        // Its events are a level deeper than those of a history.
        let present = Some(answer).filter(|answer| fields(answer, 4) <= MOST_FIELDS);
        let present = present.and_then(|answer| Present::decode(answer.as_slice()).ok());
        let reason = "its answer is too long or malformed".to_owned();
        let mut present = present.ok_or(RaftCallError::Refused { to, reason })?;
        present.complete(earlier.unwrap_or_default());
        Ok(present)
    }

    async fn ask_others(
        &self,
        question: &Question,
    ) -> Vec<(MemberId, Result<Vec<u8>, RaftCallError>)> {
        let Some(channels) = &self.others else { return Vec::new() };
        let ask = |member: MemberId| {
            let question = question.encode_to_vec();
            async move { (member, channels.remembered(member, question, DEADLINE).await) }
        };
        join_all(channels.others().into_iter().map(ask)).await
    }
}

/// Takes the answer of another member, which may say anything.
fn received(answer: &[u8], from: i64, to: i64) -> Part {
    if fields(answer, 3) > MOST_FIELDS {
        return unreachable(&"its answer is too long");
    }
    match Remembered::decode(answer) {
        Ok(mut answer) => {
            answer.events.retain(|event| (from..=to).contains(&event.height));
            answer.events.iter_mut().for_each(Event::clean);
            Part::Remembered(answer)
        }
        Err(why) => unreachable(&why),
    }
}

fn unreachable(why: &dyn std::fmt::Display) -> Part {
    Part::Unreachable { unreachable: why.to_string() }
}

/// Questions of the other members, and whether they want only recent votes. The answer is a [`Present`], encoded here and not by
/// the signing thread.
pub(super) type Questions = mpsc::Receiver<(bool, oneshot::Sender<Vec<u8>>)>;
