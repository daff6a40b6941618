//! Findings about a chain's recent votes and requests.

use cosigner_core::fs::shell_quote;
use cosigner_engine::history::Vote;

use super::standing::not_in_set;
use super::{Code, Finding};
use crate::status::{ChainStatus, DenialCode, VoteOutcome};
use crate::view::View;

/// After this long without a vote, the chain or its node has stopped. The alert
/// `CosignerVotesStopped` uses the same limit.
const MAX_QUIET_TIMEOUT_MS: u64 = 120_000;
/// If the block interval is known, the timeout is five intervals, but at least this long and at
/// most `MAX_QUIET_TIMEOUT_MS`.
const MIN_QUIET_TIMEOUT_MS: u64 = 10_000;
/// The number of votes needed to estimate the block interval.
const MIN_VOTES_FOR_INTERVAL: usize = 20;
/// How long a chain's last signed, failed or denied request counts as recent. Denied requests do
/// not appear among the recent votes, so they need their own time window.
const RECENT_REQUEST_SECS: u64 = 120;
/// Every mainnet validator misses a vote now and then, so a warning needs this many. This many in a
/// row mean that the validator is not voting.
pub(super) const MIN_MISSED_VOTES: usize = 3;
/// The alert `CosignerVotesMissed` uses the same limit.
const MAX_MISSED_PERCENT: usize = 5;

pub(super) fn findings(view: &View, chain: &ChainStatus) -> Vec<Finding> {
    let id = chain.id.as_str();
    let votes = view.votes.get(id).map_or(&[][..], Vec::as_slice);

    let silence = not_in_set(view, id, votes).or_else(|| stopped(view, chain, votes));
    let found = [silence, missed(view, chain, votes), height_jump(view, id)];
    found.into_iter().flatten().chain(watermark_ahead(view, chain)).collect()
}

/// `at` is the time of a request, in seconds since the Unix epoch.
const fn is_recent(view: &View, at: u64) -> bool {
    at.saturating_add(RECENT_REQUEST_SECS) > view.now.0 / 1000
}

fn stopped(view: &View, own: &ChainStatus, votes: &[Vote]) -> Option<Finding> {
    let chain = own.id.as_str();
    let request_times: Vec<u64> = votes.iter().filter_map(|vote| vote.at).collect();
    // After a restart there may be no recorded vote. Measure from when a node last connected.
    let connected = || {
        let since = view.nodes(chain).filter_map(|(_, node)| node.since);
        Some(since.max()?.saturating_mul(1000))
    };
    let quiet = view.now.0.saturating_sub(request_times.iter().copied().max().or_else(connected)?);

    let mut intervals: Vec<u64> = request_times
        .iter()
        .zip(request_times.iter().skip(1))
        .map(|(a, b)| b.saturating_sub(*a))
        .collect();
    intervals.sort_unstable();
    // Use the 90th percentile rather than the median, because a chain without empty blocks often
    // has long pauses.
    let usual = intervals
        .get(intervals.len() * 9 / 10)
        .filter(|_| request_times.len() >= MIN_VOTES_FOR_INTERVAL);
    let limit = usual.map_or(u64::MAX, |usual| usual.saturating_mul(5));

    let time = if quiet < 120_000 {
        format!("{} s", quiet / 1000)
    } else {
        format!("{} min", quiet / 60_000)
    };
    let text = format!("no node has requested a vote for {time}");
    // The last blocks before a halt are compared a moment after the last request.
    let is_chain_moving = own.latest_blocks.as_ref().is_some_and(|blocks| {
        !blocks.is_from_history && blocks.age_seconds.saturating_mul(2000) < quiet
    });
    let remedy = if is_chain_moving {
        "check the node's log, because the chain is making blocks. The node may be offline, \
         catching up, or connected to another signer"
    } else {
        "check the node's log. The chain may have halted, the node may be offline or catching up, \
         or the validator may be jailed"
    };

    // Votes have not stopped if a node is retrying a failed request, because it requests no other
    // vote meanwhile. Nor have they if it is being denied below a raised watermark, because such
    // requests do not appear among the recent votes.
    let is_waiting = |(_, status): (u16, &ChainStatus)| {
        let denied = status.last_denied.as_ref().filter(|last| is_ahead(status, last.height));
        let last = status.last_failed.as_ref().map(|last| last.at).max(denied.map(|last| last.at));
        last.is_some_and(|at| {
            at.saturating_mul(1000) > view.now.0.saturating_sub(MIN_QUIET_TIMEOUT_MS)
        })
    };

    let has_stopped = quiet > limit.clamp(MIN_QUIET_TIMEOUT_MS, MAX_QUIET_TIMEOUT_MS)
        && !view.chain_statuses(chain).any(is_waiting);
    let finding = Finding::warning(Code::VotesStopped, text, remedy).problem_if(true);
    has_stopped.then(|| finding.with_summary("no node is requesting votes"))
}

/// Reports missed votes: a problem while they are still being missed, and otherwise a warning if
/// there were more than a few. It leaves out the votes that the chain no longer counts.
fn missed(view: &View, chain: &ChainStatus, votes: &[Vote]) -> Option<Finding> {
    let standing = view.standing(&chain.id);
    let is_counted = |vote: &&Vote| standing.is_none_or(|it| it.counts_height(vote.height));
    let known: Vec<&Vote> =
        votes.iter().filter(|vote| vote.is_known()).filter(is_counted).collect();
    let last = known.iter().rfind(|vote| vote.missed)?;
    let missed = known.iter().filter(|vote| vote.missed).count();

    // Count the streak both up to the last compared block and up to the newest vote. A newer vote
    // looks fine once it is signed, but may still turn out to be missing from its block.
    let in_a_row = |up_to: Option<i64>| {
        let settled = known.iter().rev().filter(|vote| Some(vote.height) <= up_to);
        settled.take_while(|vote| vote.missed).count()
    };
    let streak = in_a_row(chain.compared_height).max(in_a_row(Some(i64::MAX)));
    // A node requests no other vote while it is retrying a failed one.
    let has_failed = last.at.is_some() && last.took_us.is_none() && last.verdict.is_failure();
    let is_frequent = missed >= MIN_MISSED_VOTES && missed * 100 > known.len() * MAX_MISSED_PERCENT;
    let is_ongoing = streak >= MIN_MISSED_VOTES
        || (has_failed && known.last() == Some(last))
        || (is_frequent && chain.outcome == Some(VoteOutcome::NotVoting));

    let text = format!("{missed} of the last {} votes were missed", known.len());
    let summary = if is_ongoing { "votes are being missed" } else { "votes were missed" };
    let remedy = format!(
        "run `cosigner explain {} --chain-id {}` to see why the most recent one was missed",
        last.height,
        shell_quote(&chain.id)
    );
    let finding = Finding::warning(Code::VotesMissed, text, remedy).with_summary(summary);
    (is_ongoing || is_frequent).then(|| finding.problem_if(is_ongoing))
}

/// A denied height jump stops signing but does not appear among the recent votes.
fn height_jump(view: &View, chain: &str) -> Option<Finding> {
    let all = view.chain_statuses(chain).map(|(_, status)| status);
    let signed = all.clone().filter_map(|status| Some(status.last_signed.as_ref()?.at)).max();
    let mut denials = all.filter_map(|status| status.last_denied.as_ref());
    let is_current = |at: u64| Some(at) > signed && is_recent(view, at);
    let denied =
        denials.find(|denial| denial.reason == DenialCode::HeightJump && is_current(denial.at))?;

    let text = format!("height {} was denied because it is too far ahead", denied.height);
    let remedy = format!(
        "check the clocks. If the chain really is at that height, stop each cosigner and run \
         `cosigner state raise --chain-id {chain} --height H` on it, where H is a height that the \
         chain has not reached yet",
        chain = shell_quote(&chain)
    );
    let finding = Finding::warning(Code::HeightJump, text, remedy).problem_if(true);
    Some(finding.with_summary("a height was denied because it is too far ahead"))
}

/// Whether the watermark was raised above `height`.
fn is_ahead(chain: &ChainStatus, height: i64) -> bool {
    chain.watermark.is_some_and(|mark| mark.is_raised() && mark.height > height)
}

/// Returns the highest height that a node has recently requested, and the members whose watermark
/// was raised above it.
pub(super) fn members_ahead(view: &View, chain: &str) -> Option<(i64, Vec<u16>)> {
    let requests = view.chain_statuses(chain).flat_map(|(_, status)| {
        let signed = status.last_signed.as_ref().map(|last| (last.height, last.at));
        let failed = status.last_failed.as_ref().map(|last| (last.height, last.at));
        [signed, failed, status.last_denied.as_ref().map(|last| (last.height, last.at))]
    });
    let recent = requests.flatten().filter(|(_, at)| is_recent(view, *at));
    let (height, _) = recent.max()?;

    let ahead = view.chain_statuses(chain).filter(|(_, status)| is_ahead(status, height));
    Some((height, ahead.map(|(member, _)| member).collect()))
}

fn watermark_ahead(view: &View, own: &ChainStatus) -> Vec<Finding> {
    let Some((height, ahead)) = members_ahead(view, &own.id) else { return Vec::new() };

    let finding = |(member, chain): (u16, &ChainStatus)| {
        if !ahead.contains(&member) {
            return None;
        }

        let mark = chain.watermark?.height;
        let text = format!(
            "the chain is at height {height}, but cosigner {member} signs nothing up to its \
             watermark at height {mark}"
        );
        let remedy = "wait for the chain to pass it, because a watermark is never lowered. If a \
                      testnet was restarted from genesis, see \
                      `cosigner state reset --help`";
        let finding = Finding::warning(Code::WatermarkAhead, text, remedy)
            .with_member(member)
            .with_summary(format!("the watermark of cosigner {member} is ahead of the chain"));
        Some(finding.problem_if(own.able.len() < own.threshold.into()))
    };

    view.chain_statuses(&own.id).filter_map(finding).collect()
}
