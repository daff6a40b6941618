//! Findings about a chain: its nodes, votes and blocks, and its settings on each cosigner.
//!
//! `validators` lists a cosigner's connections to CometBFT nodes. A *ceiling* is the highest height
//! that may be signed. A block is *compared* once it has been searched for the validator's vote. A
//! *forgotten* vote has no available record, and does not count as missed.

use super::{Code, Finding};
use crate::history::{Vote, VoteVerdict};
use crate::ops::status::{
    ChainStatus, DenialCode, MisplacedStatus, NodeState, RawRefusal, Status, ValidatorStatus,
};
use crate::ops::view::View;
use crate::types::Round;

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
/// When this many of the newest compared blocks all lack the vote, the validator is not voting.
const ABSENT_IN_A_ROW: usize = 3;

pub(super) fn findings(view: &View, own: &Status, chain: &ChainStatus) -> Vec<Finding> {
    let id = chain.id.as_str();
    let votes = view.votes.get(id).map_or(&[][..], Vec::as_slice);

    let mut findings = validators(view, own, id);
    findings.extend(view.statuses().filter_map(|status| misplaced(status, id)));
    findings.extend(not_in_set(id, votes).or_else(|| stopped(view, id, votes)));
    findings.extend(missed(chain, votes, own.chains.len() > 1));
    findings.extend(staged(own, chain));
    findings.extend(height_jump(view, id));
    findings.extend(watermark_ahead(view, chain));
    findings.extend(rpc_failing(view, id));
    findings
        .extend(view.chain_statuses(id).filter_map(|(member, status)| raw_refused(member, status)));
    findings.extend(
        view.chain_statuses(id).filter_map(|(member, other)| ceiling(chain, member, other)),
    );
    findings.extend(
        view.chain_statuses(id).filter_map(|(member, other)| settings(chain, member, other)),
    );

    findings.into_iter().map(|finding| finding.with_chain(id)).collect()
}

/// Reports a key that has not been activated yet. If no other key is active, the cosigner is not
/// ready, and `ceiling_reached` reports the key instead.
fn staged(own: &Status, chain: &ChainStatus) -> Option<Finding> {
    let id = &chain.id;
    let text = format!(
        "chain {id}: the key is staged and signs nothing until `cosigner begin` \
                        activates it"
    );
    let remedy = format!(
        "stop the old signer permanently, then run `cosigner begin --chain-id {id}` with its final \
         state on one cosigner and `cosigner approve` on the others"
    );
    (chain.is_staged() && own.has_active_key())
        .then(|| Finding::warning(Code::KeyStaged, text, remedy))
}

/// Reports a node's connection that `status` would hand over if that were safe.
fn misplaced(status: &Status, chain: &str) -> Option<Finding> {
    let mut nodes = status.validators.iter().filter(|node| node.chain_id == chain);
    let (address, misplaced) = nodes.find_map(|node| Some((&node.address, node.misplaced?)))?;
    let MisplacedStatus { successor, vote_ms, successor_vote_ms, blocked_by, is_unreported } =
        misplaced;

    let holder = status.node_id;
    let gain = if successor_vote_ms < vote_ms {
        format!("votes would take about {successor_vote_ms} ms instead of {vote_ms} ms")
    } else {
        format!("fewer of the chain's nodes would depend on cosigner {holder}")
    };
    let text = format!(
        "chain {chain}: the node at {address} is using cosigner {holder}. With cosigner \
         {successor}, {gain}"
    );

    let remedy = if is_unreported {
        format!(
            "start or upgrade cosigner {blocked_by}. Until then, a dead connection in the node's \
             backlog cannot be ruled out, and a handover could stall the node for 5 s"
        )
    } else {
        format!(
            "restart the node when convenient. Cosigner {blocked_by} may have left a dead connection \
             in its backlog, so a handover could stall the node for 5 s"
        )
    };
    Some(Finding::warning(Code::Placement, text, remedy).with_member(holder))
}

/// Reports a chain whose node is unreachable from all or some cosigners. A cosigner that reaches no
/// node at all is covered by `no_validator` instead.
fn validators(view: &View, own: &Status, chain: &str) -> Vec<Finding> {
    let is_reachable = |node: &ValidatorStatus| node.state != NodeState::Dialling;
    let serves_chain = |node: &&ValidatorStatus| node.chain_id == chain;
    let all = view.statuses().flat_map(|status| &status.validators);
    let unreachable = |prefix: String, validator: &ValidatorStatus| {
        let text =
            format!("{prefix}chain {chain}: the node at {} is unreachable", validator.address);
        Finding::warning(
            Code::ValidatorAway,
            text,
            "start the node, or check the network connection to it",
        )
    };

    if !all.clone().filter(serves_chain).any(is_reachable) {
        let reaches_no_node = |status: &Status| status.not_ready.contains(&Code::NoValidator);
        // The node may be configured on a cosigner that is not responding.
        let all_responded = own.members.len() <= view.statuses().count();
        let finding = match all.clone().find(serves_chain) {
            _ if view.statuses().all(reaches_no_node) => None,
            Some(validator) => Some(unreachable(String::new(), validator)),
            None if view.chain_statuses(chain).any(|(_, status)| status.is_staged()) => None,
            None if all_responded && all.count() > 0 => Some(Finding::warning(
                Code::ValidatorAway,
                format!("chain {chain}: no cosigner has a [[validator]] section for this chain"),
                "add one to cosigner.toml and run `cosigner reload`",
            )),
            None => None,
        };
        return finding.map(|finding| finding.problem_if(true)).into_iter().collect();
    }

    let member_finding = |status: &Status| {
        let mut nodes = status.validators.iter().filter(serves_chain);
        let is_unreachable =
            !nodes.clone().any(is_reachable) && status.validators.iter().any(is_reachable);
        let finding = unreachable(format!("cosigner {}: ", status.node_id), nodes.next()?);
        is_unreachable.then(|| finding.with_member(status.node_id))
    };
    view.statuses().filter_map(member_finding).collect()
}

fn not_in_set(chain: &str, votes: &[Vote]) -> Option<Finding> {
    let last = votes.last().filter(|vote| vote.verdict == VoteVerdict::NotInSet)?;
    let text = format!(
        "chain {chain}: the validator is not in the validator set at height {}",
        last.height
    );
    let remedy = "unjail it if it is jailed, or increase its stake if it is not bonded. If it \
                  should be in the set, compare the output of `cosigner address` with the \
                  validator's key on the chain";
    Some(Finding::warning(Code::NotInSet, text, remedy).problem_if(true))
}

fn stopped(view: &View, chain: &str, votes: &[Vote]) -> Option<Finding> {
    let request_times: Vec<u64> = votes.iter().filter_map(|vote| vote.at).collect();
    // After a restart there may be no recorded vote. Measure from when a node last connected.
    let connected = || {
        let all = view.statuses().flat_map(|status| &status.validators);
        let since = all.filter(|node| node.chain_id == chain).filter_map(|node| node.since);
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
    let text = format!("chain {chain}: no node has requested a vote for {time}");
    let remedy = "check the node's log. The chain may have halted, the node may be offline or \
                  catching up, or the validator may be jailed";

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
    has_stopped.then(|| Finding::warning(Code::VotesStopped, text, remedy).problem_if(true))
}

/// Reports missed votes: a problem while they are still being missed, and a warning afterwards.
fn missed(status: &ChainStatus, votes: &[Vote], has_other_chains: bool) -> Option<Finding> {
    let chain = &status.id;
    let missed: Vec<i64> =
        votes.iter().filter(|vote| vote.missed).map(|vote| vote.height).collect();
    let last = missed.last()?;

    let text =
        format!("chain {chain}: {} of the last {} votes were missed", missed.len(), votes.len());
    let chain_flag = if has_other_chains { format!(" --chain-id {chain}") } else { String::new() };
    let remedy = format!(
        "run `cosigner explain {last}{chain_flag}` to see why the most recent one was \
                          missed"
    );

    // The newest votes may be signed while their blocks are still to come.
    let newest = votes
        .iter()
        .rev()
        .take(3)
        .find(|vote| vote.missed || vote.verdict != VoteVerdict::Forgotten);
    let is_ongoing =
        newest.is_some_and(|vote| vote.missed) || is_absent_from_newest_blocks(status, votes);
    Some(Finding::warning(Code::VotesMissed, text, remedy).problem_if(is_ongoing))
}

/// Whether the newest blocks that were compared all lack the vote, though it may have been signed.
fn is_absent_from_newest_blocks(status: &ChainStatus, votes: &[Vote]) -> bool {
    let compared = votes.iter().rev().filter(|vote| Some(vote.height) <= status.compared_height);
    compared.take_while(|vote| vote.missed).count() >= ABSENT_IN_A_ROW
}

pub(super) fn raw_refused(member: u16, status: &ChainStatus) -> Option<Finding> {
    let RawRefusal { form, text } = status.raw_refusal.as_ref()?;
    let text = format!(
        "chain {}: cosigner {member} refused a request for raw bytes, so proposals may be lost \
         ({text})",
        status.id
    );

    let remedy = if !status.state().is_active() {
        format!(
            "the key is {} on that cosigner, so it signs nothing. Run `cosigner state show` to see \
             how to activate it",
            status.state()
        )
    } else if status.settings.get("raw_bytes") == Some(&format!("\"{form}\"")) {
        format!(
            "check that every cosigner has raw_bytes = \"{form}\". See docs/reference/raw-bytes.md \
             for the requests that are refused even then"
        )
    } else {
        format!(
            "if the chain needs these signatures, set raw_bytes = \"{form}\" in its [[chain]] \
             section on every cosigner and run `cosigner reload`"
        )
    };

    Some(Finding::warning(Code::RawBytesRefused, text, remedy).with_member(member))
}

/// A denied height jump stops signing but does not appear among the recent votes.
fn height_jump(view: &View, chain: &str) -> Option<Finding> {
    let all = view.chain_statuses(chain).map(|(_, status)| status);
    let signed = all.clone().filter_map(|status| Some(status.last_signed.as_ref()?.at)).max();
    let mut denials = all.filter_map(|status| status.last_denied.as_ref());
    let is_current =
        |at: u64| Some(at) > signed && at.saturating_add(RECENT_REQUEST_SECS) > view.now.0 / 1000;
    let denied =
        denials.find(|denial| denial.reason == DenialCode::HeightJump && is_current(denial.at))?;

    let text =
        format!("chain {chain}: height {} was denied because it is too far ahead", denied.height);
    let remedy = format!(
        "check the clocks. If the chain really is at that height, stop each cosigner and run \
         `cosigner state raise --chain-id {chain} --height H` on it, where H is a height that the \
         chain has not reached yet"
    );
    Some(Finding::warning(Code::HeightJump, text, remedy).problem_if(true))
}

/// Whether the watermark was raised above `height`. Only commands such as `state raise` leave a
/// watermark at the maximum round.
fn is_ahead(chain: &ChainStatus, height: i64) -> bool {
    chain.watermark.is_some_and(|mark| mark.round == Round::MAX.get() && mark.height > height)
}

/// Returns the highest height that a node has recently requested, and the members whose watermark
/// was raised above it.
pub(super) fn members_ahead(view: &View, chain: &str) -> Option<(i64, Vec<u16>)> {
    let requests = view.chain_statuses(chain).flat_map(|(_, status)| {
        let signed = status.last_signed.as_ref().map(|last| (last.height, last.at));
        let failed = status.last_failed.as_ref().map(|last| (last.height, last.at));
        [signed, failed, status.last_denied.as_ref().map(|last| (last.height, last.at))]
    });
    let recent = requests
        .flatten()
        .filter(|(_, at)| at.saturating_add(RECENT_REQUEST_SECS) > view.now.0 / 1000);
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
            "chain {} is at height {height}, but cosigner {member} signs nothing up to its \
             watermark at height {mark}",
            own.id
        );
        let remedy = "if the watermark was raised on purpose, wait for the chain to pass it. A \
                      watermark is never lowered. If a testnet was restarted from genesis, see \
                      `cosigner state reset --help`";
        let finding = Finding::warning(Code::WatermarkAhead, text, remedy).with_member(member);
        Some(finding.problem_if(own.able.len() < own.threshold.into()))
    };

    view.chain_statuses(&own.id).filter_map(finding).collect()
}

/// Reports differing ceilings. An inactive key has its own finding.
fn ceiling(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let describe =
        |chain: &ChainStatus| chain.ceiling.map_or("none".to_owned(), |height| height.to_string());
    let text = format!(
        "chain {}: cosigner {member} has a different ceiling ({} there, {} here)",
        own.id,
        describe(other),
        describe(own)
    );
    let remedy = "set the same ceiling on all cosigners, or clear it on all. See `cosigner state \
                  ceiling --help`";

    (own.ceiling != other.ceiling && own.state().is_active() && other.state().is_active())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}

/// Reports the RPC only if it is failing for every cosigner that has `rpc` set.
fn rpc_failing(view: &View, chain: &str) -> Option<Finding> {
    let all = view.chain_statuses(chain).filter_map(|(_, status)| status.rpc.as_ref());
    let failures: Vec<_> =
        all.map(|rpc| Some((&rpc.url, rpc.silent.as_ref()?))).collect::<Option<_>>()?;
    let (url, reason) = failures.first()?;

    let text = format!(
        "chain {chain}: votes are not being compared with blocks, because requests to {url} are \
         failing ({reason})"
    );
    let remedy = "start that node, make its RPC reachable from the cosigners, or correct `rpc` in \
                  cosigner.toml";
    Some(Finding::warning(Code::RpcSilent, text, remedy))
}

fn settings(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let differs = |(name, ours): (&String, &String)| {
        let theirs = other.settings.get(name).filter(|theirs| *theirs != ours)?;
        Some(format!("{name} = {theirs} there, {ours} here"))
    };
    let differences: Vec<String> = own.settings.iter().filter_map(differs).collect();

    let text = format!(
        "chain {}: cosigner {member} has different settings ({})",
        own.id,
        differences.join("; ")
    );
    let remedy = "use the same [[chain]] settings in every cosigner.toml, and run `cosigner \
                  reload` on each cosigner that you change";
    (!differences.is_empty())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}
