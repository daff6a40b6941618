//! Answers the peers' requests for this cosigner's current status, and interprets their answers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId, UnixMillis};
use cosigner_engine::history::{
    History, HistoryResponse, LiveReport, MemberHistory, NewestVotes, RecordedEvents, Vote,
    recent_votes,
};
use prost::Message as _;
use tokio::time::timeout;

use crate::clock::wall;
use crate::status::explainer::StatusRequests;
use crate::status::own_report::{MAX_REPORT_AGE, OwnReportCache};
use crate::status::source::StatusSource;

/// A peer that polls every second gets only the votes of this period.
pub(crate) const RECENT_VOTES_WINDOW: Duration = Duration::from_secs(10);
/// Shorter than the time that a peer waits for the answer.
const ENGINE_TIMEOUT: Duration = Duration::from_millis(800);

/// Answers the peers' status requests until the channel closes.
pub(crate) async fn answer(
    mut requests: StatusRequests,
    source: StatusSource,
    own_report: OwnReportCache,
) {
    let mut cached: Option<(Instant, LiveReport)> = None;
    while let Some((only_recent, reply)) = requests.recv().await {
        let (at, report) = match cached.take().filter(|(at, _)| at.elapsed() < MAX_REPORT_AGE) {
            Some(cached) => cached,
            None => {
                let own = timeout(ENGINE_TIMEOUT, own_report.get(&source)).await.ok().flatten();
                let status = own.as_ref().and_then(|own| serde_json::to_string(&own.status).ok());
                let chains = source.explainer.memory.history().newest();
                (
                    own.map_or_else(Instant::now, |own| own.made_at),
                    LiveReport { status: status.unwrap_or_default(), chains, recent_from: 0 },
                )
            }
        };

        let from = UnixMillis(wall().0.saturating_sub(RECENT_VOTES_WINDOW.as_secs() * 1000));
        let answer =
            if only_recent { report.recent(from).encode_to_vec() } else { report.encode_to_vec() };

        // The peer may have stopped waiting.
        let _ = reply.send(answer);
        cached = Some((at, report));
    }
}

/// Combines the newest votes of each chain from this cosigner and its peers, whose answers are
/// untrusted. Also merges what the peers know about blocks into `history`.
pub(crate) fn combine_recent_votes(
    me: MemberId,
    history: &History,
    others: &BTreeMap<MemberId, Result<LiveReport, String>>,
) -> BTreeMap<String, Vec<Vote>> {
    let to_response = |newest: NewestVotes| {
        HistoryResponse::Remembered(RecordedEvents::new(newest.events, newest.since))
    };
    let votes = |own: NewestVotes| {
        let chain = ChainId::new(&own.chain).ok()?;
        let mut members = vec![MemberHistory { member: me.get(), part: to_response(own) }];
        for (member, answer) in others {
            let part = match answer {
                Ok(report) => {
                    let reported =
                        report.chains.iter().find(|newest| newest.chain == chain.as_str());
                    let reported = reported.cloned().unwrap_or_default();
                    history.update_blocks(&chain, |blocks| blocks.merge(&reported.blocks));
                    to_response(reported)
                }
                Err(reason) => HistoryResponse::Unreachable { unreachable: reason.clone() },
            };
            members.push(MemberHistory { member: member.get(), part });
        }
        Some((chain.to_string(), recent_votes(&members, &history.blocks(&chain))))
    };

    history.newest().into_iter().filter_map(votes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::peer_status::parse_status;

    #[test]
    fn missing_peer_status_adds_nothing_to_the_history_strip() {
        let [one, two, three] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        assert!(parse_status(two, "").is_err() && parse_status(two, "{}").is_err());
        let history = History::new([&ChainId::new("c").unwrap()], UnixMillis(1), &[]);
        let answers = [(two, Ok(LiveReport::default())), (three, Err("no".into()))];
        assert_eq!(combine_recent_votes(one, &history, &answers.into())["c"], []);
    }
}
