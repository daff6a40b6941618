//! What is wrong with a chain: its validators, its votes, its blocks, and its settings on the members.

use super::{Finding, NotReady};
use crate::history::Vote;
use crate::ops::status::{ChainStatus, RawRefusal, Status, ValidatorStatus};
use crate::ops::view::View;
use crate::types::Round;

/// A chain without a vote for this long has stopped, or its node has. As in the alert `CosignerVotesStopped`.
const LONGEST_QUIET_MS: u64 = 120_000;
/// Where its pace is known, five heights are enough, but no less than this.
const SHORTEST_QUIET_MS: u64 = 10_000;
/// So many votes tell the pace of a chain.
const PACE_VOTES: usize = 20;
/// A request that is in no strip of votes counts for so long, in seconds.
const DENIED_FOR: u64 = 120;
/// When this many of the newest compared blocks all lack the vote, the validator is not voting.
const ABSENT_IN_A_ROW: usize = 3;

pub(super) fn findings(view: &View, own: &Status, chain: &ChainStatus) -> Vec<Finding> {
    let id = chain.id.as_str();
    let votes = view.votes.get(id).map_or(&[][..], Vec::as_slice);
    let mut findings = validators(view, own, id);
    findings.extend(not_in_set(id, votes).or_else(|| stopped(view, id, votes)));
    findings.extend(missed(chain, votes, own.chains.len() > 1));
    findings.extend(staged(own, chain));
    findings.extend(height_jump(view, id));
    findings.extend(watermark_ahead(view, chain));
    findings.extend(rpc_silent(view, id));
    findings.extend(view.of_chain(id).filter_map(|(member, status)| raw_refused(member, status)));
    findings.extend(view.of_chain(id).filter_map(|(member, other)| ceiling(chain, member, other)));
    findings.extend(view.of_chain(id).filter_map(|(member, other)| settings(chain, member, other)));
    findings.into_iter().map(|finding| finding.of_chain(id)).collect()
}

/// If no other key is active, the cosigner is not ready, and `ceiling_reached` reports this.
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
    (chain.awaits_begin() && own.has_active_key())
        .then(|| Finding::warning("key_staged", text, remedy))
}

/// A chain without a validator, for all members or for some. Where a member has none at all, `no_validator` says so.
fn validators(view: &View, own: &Status, chain: &str) -> Vec<Finding> {
    let is_there = |it: &ValidatorStatus| it.state != "dialling";
    let is_ours = |it: &&ValidatorStatus| it.chain_id == chain;
    let all = view.statuses().flat_map(|status| &status.validators);
    let away = |whose: String, validator: &ValidatorStatus| {
        let text =
            format!("{whose}chain {chain}: the node at {} is unreachable", validator.address);
        Finding::warning(
            "validator_away",
            text,
            "start the node, or check the network connection to it",
        )
    };
    if !all.clone().filter(is_ours).any(is_there) {
        let has_none =
            |it: &Status| it.not_ready.iter().any(|it| it == NotReady::NoValidator.word());
        // A member that gives no answer may have it.
        let all_answer = own.members.len() <= view.statuses().count();
        let finding = match all.clone().find(is_ours) {
            _ if view.statuses().all(has_none) => None,
            Some(validator) => Some(away(String::new(), validator)),
            None if view.of_chain(chain).any(|(_, it)| it.awaits_begin()) => None,
            None if all_answer && all.count() > 0 => Some(Finding::warning(
                "validator_away",
                format!("chain {chain}: no cosigner has a [[validator]] section for this chain"),
                "add one to cosigner.toml and run `cosigner reload`",
            )),
            None => None,
        };
        return finding.map(|finding| finding.problem_if(true)).into_iter().collect();
    }
    let of_member = |status: &Status| {
        let mut ours = status.validators.iter().filter(is_ours);
        let is_away = !ours.clone().any(is_there) && status.validators.iter().any(is_there);
        let finding = away(format!("cosigner {}: ", status.node_id), ours.next()?);
        is_away.then(|| finding.of_member(status.node_id))
    };
    view.statuses().filter_map(of_member).collect()
}

fn not_in_set(chain: &str, votes: &[Vote]) -> Option<Finding> {
    let last = votes.last().filter(|vote| vote.verdict == "not_in_set")?;
    let text = format!(
        "chain {chain}: the validator is not in the validator set at height {}",
        last.height
    );
    let remedy = "unjail it if it is jailed, or increase its stake if it is not bonded. If it \
                  should be in the set, compare the output of `cosigner address` with the \
                  validator's key on the chain";
    Some(Finding::warning("not_in_set", text, remedy).problem_if(true))
}

fn stopped(view: &View, chain: &str, votes: &[Vote]) -> Option<Finding> {
    let asked: Vec<u64> = votes.iter().filter_map(|vote| vote.at).collect();
    // After a restart no vote may be known, but since when a validator could ask for one.
    let connected = || {
        let all = view.statuses().flat_map(|status| &status.validators);
        let since = all.filter(|it| it.chain_id == chain).filter_map(|it| it.since);
        Some(since.max()?.saturating_mul(1000))
    };
    let quiet = view.now.0.saturating_sub(asked.iter().copied().max().or_else(connected)?);
    let mut apart: Vec<u64> =
        asked.iter().zip(asked.iter().skip(1)).map(|(a, b)| b.saturating_sub(*a)).collect();
    apart.sort_unstable();
    // Not the median: a chain that makes no empty blocks has long pauses often.
    let usual = apart.get(apart.len() * 9 / 10).filter(|_| asked.len() >= PACE_VOTES);
    let limit = usual.map_or(u64::MAX, |usual| usual.saturating_mul(5));
    let time = if quiet < 120_000 {
        format!("{} s", quiet / 1000)
    } else {
        format!("{} min", quiet / 60_000)
    };
    let text = format!("chain {chain}: no node has requested a vote for {time}");
    let remedy = "check the node's log. The chain may have halted, the node may be offline or \
                  catching up, or the validator may be jailed";
    // One that waits for a vote asks for no other, and one that is below a raised watermark is in no strip of votes.
    let is_waiting = |(_, it): (u16, &ChainStatus)| {
        let denied = it.last_denied.as_ref().filter(|last| is_ahead(it, last.height));
        let last = it.last_failed.as_ref().map(|last| last.at).max(denied.map(|last| last.at));
        last.is_some_and(|at| {
            at.saturating_mul(1000) > view.now.0.saturating_sub(SHORTEST_QUIET_MS)
        })
    };
    let has_stopped = quiet > limit.clamp(SHORTEST_QUIET_MS, LONGEST_QUIET_MS)
        && !view.of_chain(chain).any(is_waiting);
    has_stopped.then(|| Finding::warning("votes_stopped", text, remedy).problem_if(true))
}

fn missed(status: &ChainStatus, votes: &[Vote], has_others: bool) -> Option<Finding> {
    let chain = &status.id;
    let missed: Vec<i64> =
        votes.iter().filter(|vote| vote.missed).map(|vote| vote.height).collect();
    let last = missed.last()?;
    let text =
        format!("chain {chain}: {} of the last {} votes were missed", missed.len(), votes.len());
    let which = if has_others { format!(" --chain-id {chain}") } else { String::new() };
    let remedy = format!(
        "run `cosigner explain {last}{which}` to see why the most recent one was \
                          missed"
    );
    // The newest votes may be signed, and their blocks still to come.
    let newest = votes.iter().rev().take(3).find(|vote| vote.missed || vote.verdict != "forgotten");
    let is_ongoing =
        newest.is_some_and(|vote| vote.missed) || is_absent_from_newest_blocks(status, votes);
    Some(Finding::warning("votes_missed", text, remedy).problem_if(is_ongoing))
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
    Some(Finding::warning("raw_bytes_refused", text, remedy).of_member(member))
}

/// Such a height is in no strip of votes, and nothing is signed.
fn height_jump(view: &View, chain: &str) -> Option<Finding> {
    let all = view.of_chain(chain).map(|(_, it)| it);
    let signed = all.clone().filter_map(|it| Some(it.last_signed.as_ref()?.at)).max();
    let mut denials = all.filter_map(|it| it.last_denied.as_ref());
    let is_now = |at: u64| Some(at) > signed && at.saturating_add(DENIED_FOR) > view.now.0 / 1000;
    let denied = denials.find(|it| it.reason == "height_jump" && is_now(it.at))?;
    let text =
        format!("chain {chain}: height {} was denied because it is too far ahead", denied.height);
    let remedy = format!(
        "check the clocks. If the chain really is at that height, stop each cosigner and run \
         `cosigner state raise --chain-id {chain} --height H` on it, where H is a height that the \
         chain has not reached yet"
    );
    Some(Finding::warning("height_jump", text, remedy).problem_if(true))
}

/// Whether a watermark was raised above a height: only `state raise` and its like leave it at the last round.
fn is_ahead(chain: &ChainStatus, height: i64) -> bool {
    chain.watermark.is_some_and(|mark| mark.round == Round::MAX.get() && mark.height > height)
}

/// The highest height that a validator has asked for lately, and the members that sign nothing there.
pub(super) fn members_ahead(view: &View, chain: &str) -> Option<(i64, Vec<u16>)> {
    let asked = view.of_chain(chain).flat_map(|(_, it)| {
        let signed = it.last_signed.as_ref().map(|last| (last.height, last.at));
        let failed = it.last_failed.as_ref().map(|last| (last.height, last.at));
        [signed, failed, it.last_denied.as_ref().map(|last| (last.height, last.at))]
    });
    let lately =
        asked.flatten().filter(|(_, at)| at.saturating_add(DENIED_FOR) > view.now.0 / 1000);
    let (height, _) = lately.max()?;
    let ahead = view.of_chain(chain).filter(|(_, it)| is_ahead(it, height));
    Some((height, ahead.map(|(member, _)| member).collect()))
}

fn watermark_ahead(view: &View, own: &ChainStatus) -> Vec<Finding> {
    let Some((height, ahead)) = members_ahead(view, &own.id) else { return Vec::new() };
    let finding = |(member, chain): (u16, &ChainStatus)| {
        let mark = chain.watermark.filter(|_| ahead.contains(&member))?.height;
        let text = format!(
            "chain {} is at height {height}, but cosigner {member} signs nothing up to its \
             watermark at height {mark}",
            own.id
        );
        let remedy = "if the watermark was raised on purpose, wait for the chain to pass it. A \
                      watermark is never lowered. If a testnet was restarted from genesis, see \
                      `cosigner state reset --help`";
        let finding = Finding::warning("watermark_ahead", text, remedy).of_member(member);
        Some(finding.problem_if(own.able.len() < own.threshold.into()))
    };
    view.of_chain(&own.id).filter_map(finding).collect()
}

/// A chain that was handed over has a finding of its own.
fn ceiling(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let words = |chain: &ChainStatus| chain.ceiling.map_or("none".to_owned(), |it| it.to_string());
    let text = format!(
        "chain {}: cosigner {member} has a different ceiling ({} there, {} here)",
        own.id,
        words(other),
        words(own)
    );
    let remedy = "set the same ceiling on all cosigners, or clear it on all. See `cosigner state \
                  ceiling --help`";
    (own.ceiling != other.ceiling && own.state().is_active() && other.state().is_active())
        .then(|| Finding::warning("settings_differ", text, remedy).of_member(member))
}

/// Each member that has `rpc` has asked in vain.
fn rpc_silent(view: &View, chain: &str) -> Option<Finding> {
    let all = view.of_chain(chain).filter_map(|(_, it)| it.rpc.as_ref());
    let silent: Vec<_> =
        all.map(|rpc| Some((&rpc.url, rpc.silent.as_ref()?))).collect::<Option<_>>()?;
    let (url, why) = silent.first()?;
    let text = format!(
        "chain {chain}: votes are not being compared with blocks, because requests to {url} are \
         failing ({why})"
    );
    let remedy = "start that node, make its RPC reachable from the cosigners, or correct `rpc` in \
                  cosigner.toml";
    Some(Finding::warning("rpc_silent", text, remedy))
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
        .then(|| Finding::warning("settings_differ", text, remedy).of_member(member))
}
