//! Decides whether the cluster has stopped a chain on purpose, because its key is staged, paused,
//! handed over, suspended or recovered, or the chain was removed. Reports such chains as findings.
//!
//! Another signer may be using such a key. This module therefore also adds a warning to any advice
//! to start a cosigner or a node, if following it could cause a double sign.

use std::collections::BTreeSet;

use cosigner_core::fs::shell_quote;
use cosigner_core::types::Threshold;
use cosigner_core::watermark::KeyState;

use super::{Code, Finding, Stop};
use crate::status::finding::name_chains;
use crate::status::{ChainStatus, DenialCode, Status, VoteOutcome};
use crate::view::View;
use crate::{RECOVERED_KEY, recovery_advice};

/// What the cosigners that responded know about one chain.
pub(super) struct ChainSurvey<'v> {
    /// The cosigners that serve the chain. A recovering cosigner's state may be stale, so it counts
    /// only if there is no other.
    servers: Vec<(u16, &'v ChainStatus)>,
    /// How many holders are known not to serve the chain.
    unserved: usize,
    /// The highest height that the chain is known to have reached.
    height: Option<i64>,
}

impl<'v> ChainSurvey<'v> {
    pub(super) fn new(view: &'v View, id: &'v str) -> Self {
        let current = || view.statuses().filter(|status| status.recovery.is_none());
        let mut servers: Vec<_> =
            current().filter_map(|status| Some((status.node_id, status.chain(id)?))).collect();
        if servers.is_empty() {
            servers.extend(view.chain_statuses(id));
        }

        let heights = servers.iter().flat_map(|(_, chain)| {
            let denied = chain.last_denied.as_ref();
            let denied = denied.filter(|denied| denied.reason == DenialCode::CeilingReached);
            let signed = chain.watermark.map(|mark| mark.height);
            [signed, chain.compared_height, denied.map(|denied| denied.height)]
        });
        let mut reports = Self { height: heights.flatten().max(), servers, unserved: 0 };

        let lacks_chain = |status: &&Status| status.chain(id).is_none();
        let unserved = current().filter(lacks_chain).filter(|it| reports.is_holder(it.node_id));
        reports.unserved = unserved.count();
        reports
    }

    pub(super) fn is_holder(&self, member: u16) -> bool {
        self.servers.iter().any(|(_, chain)| chain.holders.contains(&member))
    }

    /// Why one cosigner does not sign, whatever its peers do.
    pub(super) fn local_stop(&self, chain: &ChainStatus) -> Option<Stop> {
        match chain.state() {
            _ if chain.recovery.is_some() => Some(Stop::Recovered),
            KeyState::Active => None,
            KeyState::ActiveUpTo(last) => (self.height >= Some(last.get())).then_some(Stop::Paused),
            KeyState::Staged => Some(Stop::Staged),
            KeyState::LeftOut | KeyState::HandedOver => Some(Stop::HandedOver),
            KeyState::Suspended(_) => Some(Stop::Suspended),
        }
    }

    fn local_stops(&self) -> impl Iterator<Item = Stop> {
        self.servers.iter().filter_map(|(_, chain)| self.local_stop(chain))
    }

    /// Whether the holders still reach the threshold without `count` of them.
    pub(super) fn can_sign_without(&self, count: usize) -> bool {
        let mut chains = self.servers.iter().map(|(_, chain)| chain);
        chains.any(|chain| chain.holders.len().saturating_sub(count) >= chain.threshold.into())
    }

    /// Whether the holders that serve the chain, together with the offline ones, reach the
    /// threshold. Otherwise the chain is being added or removed.
    pub(super) fn is_served(&self) -> bool {
        self.unserved == 0 || self.can_sign_without(self.unserved)
    }

    /// Whether the holders that have not stopped, including the offline ones, could sign.
    fn others_could_sign(&self) -> bool {
        self.can_sign_without(self.unserved + self.local_stops().count())
    }

    /// Why the cluster does not sign. `None` if the others can do without those that have stopped.
    pub(super) fn stop(&self) -> Option<Stop> {
        let stop = self.local_stops().max()?;
        if !self.is_served() && self.servers.iter().all(|(_, chain)| !chain.state().is_active()) {
            return Some(Stop::Removed);
        }

        let is_unanimous = self.local_stops().count() == self.servers.len();
        let is_unapproved = stop == Stop::Paused && !self.is_pause_approved();
        let stop = if is_unapproved { Stop::UnapprovedPause } else { stop };
        (is_unanimous || !self.others_could_sign()).then_some(stop)
    }

    /// Whether the cosigners that do not show the approval are too few to have lifted the pause,
    /// with any threshold.
    fn is_pause_approved(&self) -> bool {
        let chains = self.servers.iter().map(|(_, chain)| chain);
        let members = chains.clone().map(|chain| chain.holders.len()).max().unwrap_or(0);
        let approved = chains.filter(|it| it.pause_approved && self.local_stop(it).is_some());
        approved.count() >= Threshold::in_every_set(members)
    }
}

/// The chains that any cosigner serves.
pub(super) fn all_chains(view: &View) -> BTreeSet<&str> {
    view.statuses().flat_map(|status| &status.chains).map(|chain| chain.id.as_str()).collect()
}

pub(super) fn findings(view: &View) -> Vec<Finding> {
    let of_chain = |id| {
        let found: Vec<Finding> = match view.chain_statuses(id).next() {
            Some((_, ChainStatus { stopped: Some(Stop::Removed), .. })) => {
                view.chain_statuses(id).map(|(member, chain)| leftover(chain, member)).collect()
            }
            Some((_, chain)) => stopped(view, chain).into_iter().collect(),
            None => Vec::new(),
        };
        found.into_iter().map(move |finding| finding.with_chain(id))
    };
    all_chains(view).into_iter().flat_map(of_chain).collect()
}

/// A cosigner has a chain that the others lack, for example after a restore.
fn leftover(chain: &ChainStatus, member: u16) -> Finding {
    let text = format!("cosigner {member} has this chain in its settings, but the others do not");
    let remedy = format!(
        "if the chain was removed, run `cosigner chain remove --chain-id {chain}` on cosigner \
         {member}. If you are adding or restoring it, continue on the other cosigners",
        chain = shell_quote(&chain.id)
    );
    let is_needed = matches!(chain.outcome, Some(VoteOutcome::NotVoting | VoteOutcome::Unseen));
    Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member).problem_if(is_needed)
}

/// Reports a staged, paused, recovered or handed-over key. `chain_check` reports a suspension.
fn stopped(view: &View, chain: &ChainStatus) -> Option<Finding> {
    let id = &chain.id;
    let all = || view.chain_statuses(id).map(|(_, chain)| chain);
    let place = place_of_command(view);
    let has_rpc = all().all(|chain| chain.rpc.is_some());
    let unwatched = if all().all(|chain| chain.rpc.is_none()) {
        ". Without `rpc`, its validator cannot be watched"
    } else {
        ""
    };

    Some(match chain.stopped.as_ref()? {
        Stop::Staged if chain.is_staged_at_genesis() => Finding::warning(
            Code::KeyStaged,
            format!(
                "the key is staged for a new chain ID, and signs nothing until `cosigner begin` \
                 activates it{unwatched}"
            ),
            format!(
                "when the old chain has halted, remove its ID. If no other signer has used the key \
                 on the new chain, run `cosigner begin --chain-id {id} --state-height 0`{place}. \
                 See docs/chains.md#change-the-chain-id",
                id = shell_quote(&id)
            ),
        ),
        Stop::Staged => Finding::warning(
            Code::KeyStaged,
            format!(
                "the key is staged and signs nothing until `cosigner begin` activates it{unwatched}"
            ),
            "run `cosigner cutover` as the manual shows, also to finish an interrupted cutover. If \
             you cut over by hand, first stop the old signer permanently. See docs/migrate.md#the-cutover",
        ),
        Stop::Paused => {
            let ceiling = all().filter_map(|chain| chain.ceiling).min()?;
            let text = format!("signing is paused at height {ceiling} (ceiling_reached)");
            Finding::warning(Code::CeilingReached, text, resume_advice(id, has_rpc, place))
                .with_summary("signing is paused (ceiling_reached)")
        }
        Stop::UnapprovedPause => {
            let ceiling = all().filter_map(|chain| chain.ceiling).min()?;
            let text = format!(
                "signing has stopped at a ceiling of {ceiling}, which may have been lifted or \
                 lacks the approval of a threshold of operators (ceiling_reached)"
            );
            // An earlier release stores no approval.
            let versions: BTreeSet<_> = view.statuses().map(|status| &status.version).collect();
            let upgrade = if versions.len() > 1 { "finish the upgrade, then " } else { "" };
            let remedy = format!(
                "if the pause is intended, {upgrade}run `cosigner chain pause --chain-id \
                 {}`{place}. Otherwise stop every other signer for this chain, and resume it. See \
                 docs/chains.md#pause-a-chain",
                shell_quote(&id)
            );
            let finding = Finding::warning(Code::CeilingReached, text, remedy).problem_if(true);
            finding.with_summary("signing has stopped at an unapproved ceiling (ceiling_reached)")
        }
        Stop::HandedOver => {
            let text =
                format!("the key was handed over to another signer (ceiling_reached){unwatched}");
            let (state, note) = if has_rpc {
                ("--from-chain", "")
            } else {
                ("--state-height H", ", where H is a height that the chain has not reached yet")
            };
            let quoted = shell_quote(&id);
            let remedy = if all().any(|chain| chain.outcome == Some(VoteOutcome::NotVoting)) {
                format!(
                    "connect the node to the next signer, or remove the chain if it has ended. To \
                     sign here again instead, permanently stop any other signer, then run \
                     `cosigner begin --chain-id {quoted} {state}`{place}{note}"
                )
            } else {
                format!(
                    "if the key has moved permanently, run `cosigner chain remove --chain-id \
                     {quoted}`. To sign here again, permanently stop any other signer, and cut \
                     over. See docs/migrate.md#the-cutover-by-hand"
                )
            };
            Finding::warning(Code::CeilingReached, text, remedy)
        }
        Stop::Recovered => {
            let advice = recovery_advice(id, all().find_map(|chain| chain.recovery)?);
            Finding::warning(Code::KeyRecovered, RECOVERED_KEY, advice).problem_if(true)
        }
        Stop::Suspended | Stop::Removed | Stop::Other(_) => return None,
    })
}

/// Where to run a command that needs a threshold of operators.
fn place_of_command(view: &View) -> &'static str {
    if view.members.len() == 1 { "" } else { " on each cosigner" }
}

fn resume_advice(chain: &str, has_rpc: bool, place: &str) -> String {
    let (precondition, flag) = if has_rpc {
        ("first stop every other signer for this chain", "")
    } else {
        (
            "make sure that no other signer has used the key since the pause, or is set up to",
            " --no-other-signer",
        )
    };
    format!(
        "to resume, {precondition}. Then run `cosigner resume --chain-id {chain}{flag}`{place}",
        chain = shell_quote(&chain)
    )
}

/// Who has probably made a vote that too few cosigners have answered for. This only chooses the
/// advice. The cosigners withhold their shares until the vote is explained, whoever made it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LikelySigner {
    /// A cosigner has signed at that height, or above it.
    Cluster,
    /// The cosigners that do not respond are enough to sign, and may only be cut off.
    MissingPeers,
    Unknown,
}

/// The highest unexplained vote of a chain.
pub(super) fn unexplained_vote(view: &View, id: &str) -> Option<(i64, LikelySigner)> {
    let all = || view.chain_statuses(id).map(|(_, chain)| chain);
    let height = all().filter_map(|chain| chain.chain_check.unexplained_height).max()?;

    // A raised watermark says nothing about who has signed.
    let marks = all().filter_map(|chain| chain.watermark);
    let mut signed = marks.filter(|mark| !mark.is_raised());
    let signer = if signed.any(|mark| mark.height >= height) {
        LikelySigner::Cluster
    } else if ChainSurvey::new(view, id).can_sign_without(all().count()) {
        LikelySigner::MissingPeers
    } else {
        LikelySigner::Unknown
    };
    Some((height, signer))
}

fn has_proven_foreign_vote(view: &View, id: &str) -> bool {
    view.chain_statuses(id).any(|(_, ChainStatus { chain_check: check, .. })| {
        check.foreign_height.or(check.evidence_height).is_some()
    })
}

/// Whether the chain check suspects another signer.
pub(super) fn is_contested(view: &View, id: &str) -> bool {
    has_proven_foreign_vote(view, id)
        || unexplained_vote(view, id).is_some_and(|(_, signer)| signer != LikelySigner::Cluster)
}

/// Puts a precondition before advice to start a cosigner, if that cosigner could then sign while
/// another signer has a key. An offline cosigner may have missed a pause, handover or suspension.
pub(super) fn before_starting_a_cosigner(view: &View, advice: &str) -> String {
    let may_have_missed_stop = |id: &str| {
        let reports = ChainSurvey::new(view, id);
        reports.local_stops().any(|stop| stop != Stop::Staged) && reports.others_could_sign()
    };
    let mut at_risk = all_chains(view);
    at_risk.retain(|id| may_have_missed_stop(id) || is_contested(view, id));

    // A cosigner cannot tell whether it is cut off, or its peers have stopped. The operator can.
    let may_be_partition = |id: &&str| {
        matches!(unexplained_vote(view, id), Some((_, LikelySigner::MissingPeers)))
            && !may_have_missed_stop(id)
            && !has_proven_foreign_vote(view, id)
    };
    let guarded = with_precondition(at_risk.iter().copied(), advice);
    if at_risk.is_empty() || !at_risk.iter().all(may_be_partition) {
        return guarded;
    }
    format!("if the missing cosigners are signing, just repair the network; otherwise {guarded}")
}

pub(super) const NODE_ADVICE: &str = "if the node is running, check the network connection to it; \
    otherwise make sure that its priv_validator_laddr is set, so that it cannot sign with a key \
    file, and start it";

/// The advice for the unreachable nodes of `chains`.
pub(super) fn node_advice<'c>(view: &View, chains: impl Iterator<Item = &'c str>) -> String {
    before_connecting(view, chains, NODE_ADVICE)
}

/// Puts a precondition before advice that connects a node, if another signer is suspected.
pub(super) fn before_connecting<'c>(
    view: &View,
    chains: impl Iterator<Item = &'c str>,
    advice: &str,
) -> String {
    with_precondition(chains.filter(|id| is_contested(view, id)), advice)
}

fn with_precondition<'c>(chains: impl Iterator<Item = &'c str>, advice: &str) -> String {
    match chains.collect::<Vec<_>>().as_slice() {
        [] => advice.to_owned(),
        chains => format!(
            "FIRST make sure that no other signer is using the key of {}, and only then: {advice}",
            name_chains(chains)
        ),
    }
}
