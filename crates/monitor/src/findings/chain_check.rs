//! Findings about the chain check, which searches a chain for votes that another signer has made
//! with the validator's key: what it has detected, and where it could miss such a vote.
//! `cosigner_daemon::chain_check` describes the check.

use cosigner_core::fs::shell_quote;
use cosigner_core::types::{MemberId, name_members};

use super::stops::{LikelySigner, unexplained_vote};
use super::{Code, Finding};
use crate::status::{ChainStatus, CheckMode};
use crate::view::View;

/// A larger backlog delays the count of missed votes noticeably.
const MAX_BACKLOG_BLOCKS: u64 = 50;

const FIND_THE_SIGNER: &str = "find the other signer for this chain and stop it permanently (if \
    there is none, the cosigners' state was rolled back)";
const SEE_SUSPENSION: &str = "See docs/chain-check.md#when-a-key-is-suspended";

pub(super) fn findings(view: &View, own: &ChainStatus) -> Vec<Finding> {
    let chain = own.id.as_str();
    let foreign = suspended(view, chain).or_else(|| foreign(view, chain));
    let found = [
        foreign.or_else(|| unexplained(view, own)).or_else(|| unconfirmed(view, chain)),
        evidence(view, chain),
        held(view, chain),
        unverified(view, chain),
    ];
    // The RPC of a renamed key serves the old chain until the new one starts.
    let of_rpc = (!own.is_staged_at_genesis())
        .then(|| [blind(view, own), backlog(view, chain), rpc_failing(view, chain)]);
    let unchecked =
        view.chain_statuses(chain).filter_map(|(member, status)| unchecked(member, status));
    found.into_iter().chain(of_rpc.into_iter().flatten()).flatten().chain(unchecked).collect()
}

/// The highest height that any cosigner reports.
fn highest(view: &View, chain: &str, height: impl Fn(&ChainStatus) -> Option<i64>) -> Option<i64> {
    view.chain_statuses(chain).filter_map(|(_, status)| height(status)).max()
}

fn suspended(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.suspended_height)?;
    let members =
        view.chain_statuses(chain).filter(|(_, status)| status.suspended_height.is_some());
    let members: Vec<MemberId> =
        members.filter_map(|(id, _)| MemberId::new(id.into()).ok()).collect();

    let place = match view.members.len() {
        1 => String::new(),
        _ => format!(" on {}", name_members(&members)),
    };
    let latest = highest(view, chain, |status| status.chain_check.seen_height)
        .filter(|latest| *latest > height)
        .map(|latest| format!(". The latest such vote is in block {latest}"))
        .unwrap_or_default();
    let text = format!(
        "the key is suspended{place}, because block {height} contains a vote by \
         this key that the cosigners have no record of{latest}"
    );

    // The evidence survives a restart, whereas the standing needs a working RPC.
    let remedy = match highest(view, chain, |status| status.chain_check.evidence_height) {
        None => format!(
            "{FIND_THE_SIGNER}. Then run `cosigner resume --chain-id {chain}`. {SEE_SUSPENSION}",
            chain = shell_quote(&chain)
        ),
        Some(_) => format!(
            "{FIND_THE_SIGNER}. The double sign has probably tombstoned the validator, so leave the \
             key suspended. {SEE_SUSPENSION}"
        ),
    };
    Some(
        Finding::warning(Code::KeySuspended, text, remedy)
            .with_summary(
                "the key is suspended, because of a vote that the cosigners have no record of",
            )
            .problem_if(true),
    )
}

fn foreign(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.chain_check.foreign_height)?;
    let text = format!(
        "block {height} contains a vote by this key that the cosigners have no \
         record of, and the key is not suspended"
    );
    let remedy = format!("stop the validator's node now. Then {FIND_THE_SIGNER}. {SEE_SUSPENSION}");
    Some(
        Finding::warning(Code::ForeignVote, text, remedy)
            .with_summary("a block contains a vote that the cosigners have no record of")
            .problem_if(true),
    )
}

/// With a quorum, the answers normally arrive within a round trip, and settle who signed the vote.
/// A peer that lacks a quorum reports its unexplained votes itself.
fn unexplained(view: &View, own: &ChainStatus) -> Option<Finding> {
    let chain = own.id.as_str();
    let (height, signer) = unexplained_vote(view, chain)?;
    let is_overdue = view.chain_statuses(chain).any(|(_, it)| it.chain_check.is_answer_overdue);
    if own.able.len() >= own.threshold.into() && !is_overdue {
        return None;
    }

    let text = format!(
        "block {height} contains a vote by this key, and too few cosigners have \
         answered whether they signed it"
    );
    let cut_off = format!(
        "if the missing cosigners are signing, the vote is probably theirs, so repair the \
         network. Otherwise make sure that no other signer is using the key of chain \
         {chain} before you start them"
    );

    // Each remedy has its own summary, so that merging chains cannot hide the strictest one.
    let (summary, remedy) = match signer {
        LikelySigner::Cluster => (
            "too few cosigners have confirmed a vote at a height that the cluster has signed",
            "the cluster has signed up to that height, so this clears when the missing cosigners \
             are back",
        ),
        LikelySigner::MissingPeers => {
            ("the missing cosigners have not answered whether they signed a vote", cut_off.as_str())
        }
        LikelySigner::Unknown => (
            "too few cosigners have answered whether they signed a vote",
            "stop any other signer for this chain before you start or reconnect the missing \
             cosigners. Signing continues if the vote is theirs, and the key is suspended if it \
             is not",
        ),
    };
    let finding = Finding::warning(Code::VoteUnexplained, text, remedy).with_summary(summary);
    Some(finding.problem_if(signer != LikelySigner::Cluster))
}

fn unconfirmed(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.chain_check.unconfirmed_height)?;
    let text = format!(
        "the cosigners cannot confirm that they signed the vote in block {height}, \
         and are signing only above it"
    );
    let remedy = format!(
        "this is normal after several cosigners have crashed or been upgraded, and clears after \
         ten minutes. Otherwise run `cosigner explain {height} --chain-id {}`",
        shell_quote(chain)
    );
    Some(
        Finding::warning(Code::VoteUnconfirmed, text, remedy)
            .with_summary("the cosigners cannot confirm that they signed a vote"),
    )
}

fn unverified(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.chain_check.unverified_height)?;
    let text = format!(
        "block {height} lists a vote from this validator that no cosigner signed. \
         It has no signature that can be verified, so the key is not suspended"
    );
    let remedy = "make sure that no other signer uses this key. If there is none, check `rpc` and \
                  `vote_encoding` in cosigner.toml";
    Some(
        Finding::warning(Code::VoteUnverified, text, remedy)
            .with_summary("a block lists a vote that no cosigner signed"),
    )
}

/// Reports that another signer would currently go unnoticed.
fn blind(view: &View, own: &ChainStatus) -> Option<Finding> {
    const CHECK_THE_RPC: &str = "check the node behind `rpc` and any proxy or cache in front of \
                                 it, or add another URL to `rpc` in cosigner.toml";

    let chain = own.id.as_str();
    view.chain_statuses(chain).find(|(_, status)| status.checks_blocks())?;
    // Judging a vote takes answers from a threshold of cosigners. A suspended cosigner cannot sign,
    // but still answers.
    let is_suspended = |(member, status): &(u16, &ChainStatus)| {
        !own.able.contains(member) && status.suspended_height.is_some()
    };
    let suspended = view.chain_statuses(chain).filter(is_suspended).count();
    let judges = own.able.len() + suspended;

    let (reason, remedy) = if let Some(height) =
        highest(view, chain, |status| status.chain_check.stalled_height)
    {
        (
            format!("it has read no block above height {height} while the chain is moving"),
            CHECK_THE_RPC,
        )
    } else if let Some(height) =
        highest(view, chain, |status| status.chain_check.unread_evidence_height)
    {
        (
            format!("block {height} has evidence of a double sign, which cannot be read"),
            CHECK_THE_RPC,
        )
    } else if judges < own.threshold.into() {
        let reason =
            format!("{judges} of the required {} cosigners can judge a vote", own.threshold);
        (
            reason,
            "make sure that no other signer uses this key, then bring the other cosigners online",
        )
    } else {
        let height = highest(view, chain, |status| status.chain_check.unread_height)?;
        (format!("the commit of block {height} cannot be read"), CHECK_THE_RPC)
    };

    let text = format!("the chain check could miss another signer, because {reason}");
    Some(
        Finding::warning(Code::ChainCheckBlind, text, remedy)
            .with_summary("the chain check could miss another signer"),
    )
}

fn evidence(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.chain_check.evidence_height)?;
    let text = format!("a block contains evidence that this key double-signed at height {height}");
    let remedy = "stop every signer for this chain, keep their logs and state, and check \
                  whether the validator was slashed";
    Some(
        Finding::warning(Code::DoubleSignEvidence, text, remedy)
            .with_summary("a block contains evidence that the key double-signed")
            .problem_if(true),
    )
}

/// Reports a held height until its block has been checked or a watermark has passed it.
fn held(view: &View, chain: &str) -> Option<Finding> {
    let height = highest(view, chain, |status| status.chain_check.held_height)?;
    let has_block = highest(view, chain, |status| status.compared_height) >= Some(height);
    let is_passed = highest(view, chain, |status| Some(status.watermark?.height)) > Some(height);

    let text = format!(
        "height {height} is not being signed, because the RPC shows a vote by this \
         key at that height that the cosigners have no record of"
    );

    let remedy = "make sure that no other signer is running. Signing continues at the next height. \
                  See docs/chain-halts.md#a-height-is-held-back";
    (!has_block && !is_passed).then(|| {
        Finding::warning(Code::HeightHeld, text, remedy)
            .with_summary("a height is not being signed, because the RPC shows an unknown vote")
            .problem_if(true)
    })
}

/// Reports the RPC only if it is failing for every cosigner that has `rpc` set.
fn rpc_failing(view: &View, chain: &str) -> Option<Finding> {
    let all = view.chain_statuses(chain).filter_map(|(_, status)| status.rpc.as_ref());
    let failures: Vec<_> =
        all.map(|rpc| Some((&rpc.url, rpc.silent.as_ref()?))).collect::<Option<_>>()?;
    let (url, reason) = failures.first()?;

    let text = format!(
        "votes are not being compared with blocks, because requests to {url} are \
         failing ({reason})"
    );
    let remedy = "make that RPC reachable from the cosigners, or correct `rpc` in cosigner.toml";
    Some(
        Finding::warning(Code::RpcSilent, text, remedy)
            .with_summary("votes are not being compared with blocks, because the RPC is failing"),
    )
}

fn backlog(view: &View, chain: &str) -> Option<Finding> {
    let caller = view.rpc_caller(chain)?;
    let (_, status) = view.chain_statuses(chain).find(|(member, _)| *member == caller)?;
    let rpc = status.rpc.as_ref().filter(|rpc| rpc.backlog > MAX_BACKLOG_BLOCKS)?;

    let text = format!("{} blocks have not been fetched from {} yet", rpc.backlog, rpc.url);
    let remedy = "wait if the backlog is shrinking. Otherwise set `rpc` to a closer node, or to \
                  one without a rate limit";
    Some(
        Finding::warning(Code::RpcBehind, text, remedy)
            .with_summary("many blocks have not been fetched yet"),
    )
}

/// Reports an active key for which the check before the first signature has not succeeded.
/// `is_waiting` means that vote requests are blocked until it does.
fn unchecked(member: u16, status: &ChainStatus) -> Option<Finding> {
    if !status.state().is_active() {
        return None;
    }

    let check = &status.chain_check;
    let reason = check.unchecked.as_ref()?;
    let is_required = status.chain_check_mode() == Some(CheckMode::Required);

    // Until a node asks for a vote, its RPC may simply not have started.
    let effect = match (check.is_waiting, is_required) {
        (false, _) => "is signing without having checked for another signer",
        (true, true) => "is not signing until it has checked for another signer",
        (true, false) => return None,
    };

    let text = format!("cosigner {member} {effect} ({reason})");
    let remedy = "make the RPC reachable from the cosigners, or correct `rpc` in cosigner.toml \
                  and run `cosigner reload`";
    Some(
        Finding::warning(Code::ChainUnchecked, text, remedy)
            .with_summary(format!("cosigner {member} {effect}"))
            .problem_if(check.is_waiting)
            .with_member(member),
    )
}
