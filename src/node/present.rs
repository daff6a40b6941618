//! How this member is now, for the other members, and what their answers mean.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost::Message as _;
use tokio::time::timeout;

use super::clock::wall;
use super::explainer::Questions;
use super::status_source::StatusSource;
use crate::history::{History, MemberPart, NewestVotes, Part, Present, Remembered, Vote, strip};
use crate::ops::Status;
use crate::types::{ChainId, MemberId, UnixMillis};

/// A member that asks each second gets only the votes of this time.
pub(super) const RECENT: Duration = Duration::from_secs(10);
/// How old an answer may be: however many members ask, and however often, the signing engine is asked twice a second.
const FRESH: Duration = Duration::from_millis(500);
/// Shorter than the members that ask wait for an answer.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(800);
/// Longest status of another member, in bytes: many times what 100 chains need.
const MOST_STATUS_BYTES: usize = 512 * 1024;

pub(super) async fn answer(mut questions: Questions, source: StatusSource) {
    let mut last: Option<(Instant, Present)> = None;
    while let Some((only_recent, reply)) = questions.recv().await {
        let (at, present) = match last.take().filter(|(at, _)| at.elapsed() < FRESH) {
            Some(last) => last,
            None => {
                let engine = timeout(ENGINE_TIMEOUT, source.engine_status()).await.ok().flatten();
                let status =
                    engine.and_then(|it| serde_json::to_string(&source.assemble(&it)).ok());
                let chains = source.explainer.memory.history().newest();
                (
                    Instant::now(),
                    Present { status: status.unwrap_or_default(), chains, recent_from: 0 },
                )
            }
        };
        let from = UnixMillis(wall().0.saturating_sub(RECENT.as_secs() * 1000));
        let answer = if only_recent {
            present.recent(from).encode_to_vec()
        } else {
            present.encode_to_vec()
        };
        // The member may have stopped waiting.
        let _ = reply.send(answer);
        last = Some((at, present));
    }
}

/// The newest votes of each chain, from this member and from what the others have answered, which may be anything. What they
/// know of the blocks is taken over.
pub(super) fn strips(
    me: MemberId,
    history: &History,
    others: &BTreeMap<MemberId, Result<Present, String>>,
) -> BTreeMap<String, Vec<Vote>> {
    let remembered = |it: NewestVotes| Part::Remembered(Remembered::of(it.events, it.since));
    let votes = |own: NewestVotes| {
        let chain = ChainId::new(&own.chain).ok()?;
        let mut members = vec![MemberPart { member: me.get(), part: remembered(own) }];
        for (member, answer) in others {
            let part = match answer {
                Ok(present) => {
                    let told = present.chains.iter().find(|it| it.chain == chain.as_str());
                    let told = told.cloned().unwrap_or_default();
                    history.change_blocks(&chain, |blocks| blocks.merge(&told.blocks));
                    remembered(told)
                }
                Err(why) => Part::Unreachable { unreachable: why.clone() },
            };
            members.push(MemberPart { member: member.get(), part });
        }
        Some((chain.to_string(), strip(&members, &history.blocks(&chain))))
    };
    history.newest().into_iter().filter_map(votes).collect()
}

pub(super) fn status_of(member: MemberId, status: &str) -> Result<Status, String> {
    if status.is_empty() {
        return Err("its signing engine is not responding, or its release does not report a \
             status"
            .to_owned());
    }
    if status.len() > MOST_STATUS_BYTES {
        return Err("its status is too long".to_owned());
    }
    let status: Status = serde_json::from_str(status)
        .map_err(|why| format!("its release reports its status in an unknown format: {why}"))?;
    // Nobody speaks for another member.
    Ok(Status { node_id: member.get(), ..status })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_member_cannot_tell_leaves_a_gap() {
        let [one, two, three] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        assert!(status_of(two, "").is_err() && status_of(two, "{}").is_err());
        let history = History::new([&ChainId::new("c").unwrap()], UnixMillis(1), &[]);
        let answers = [(two, Ok(Present::default())), (three, Err("no".into()))];
        assert_eq!(strips(one, &history, &answers.into())["c"], []);
    }
}
