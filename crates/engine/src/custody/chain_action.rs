//! The rules for pausing, resuming, exporting and removing a chain: who must approve, and when
//! another signer may start. This module does no I/O: `key_state` queries the peers.
//!
//! A cosigner executes a proposal once it has itself heard from a threshold of holders that their
//! operators approve it. That many holders could already stop the chain or sign without it.
//! Approvals are kept only in memory and expire, so a stale one cannot reappear.
//!
//! Invariant I2 is defined in `docs/internals/design.md`.

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, Hrs, MemberId, Threshold, name_members};
use cosigner_core::watermark::ledger::{HandoverPosition, Occasion};
use cosigner_core::watermark::{KeyState, Record};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::FirstUse;

/// How long an approval waits for those of other operators.
pub const APPROVAL_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an approval still counts after it was executed here, so that slower peers see it.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainAction {
    /// Sign nothing above this height. The default is the height after the current one.
    Pause(Option<i64>),
    /// Remove the ceiling, and sign nothing at or below this height. Without a height, the
    /// operators assert that no other signer has signed.
    Resume(Option<i64>),
    /// Hand the key over to another signer.
    Export,
    /// Remove the chain from `cosigner.toml`.
    Remove,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainProposal {
    /// An ID that differs from the IDs of executed proposals, so that an approval never counts
    /// twice. See [`HolderReports::proposal`].
    pub id: u64,
    pub chain: ChainId,
    pub action: ChainAction,
}

impl ChainProposal {
    pub fn is_same_action(&self, other: &Self) -> bool {
        self.chain == other.chain && self.action == other.action
    }
}

/// The proposals that the local operator has approved, and those that this process has executed.
#[derive(Default)]
pub struct ChainApprovals {
    /// At most one for each chain.
    approved: BTreeMap<ChainId, Approval>,
    applied: BTreeMap<ChainId, ChainProposal>,
    /// The chains whose removal was agreed, with the time at which the agreement expires.
    removable: BTreeMap<ChainId, Instant>,
}

struct Approval {
    proposal: ChainProposal,
    /// The stops that the operator has seen.
    occasion: Occasion,
    expiry: Instant,
}

impl ChainApprovals {
    pub fn approve(&mut self, proposal: ChainProposal, occasion: Occasion, now: Instant) {
        let is_applied = self.applied(&proposal.chain) == Some(&proposal);
        let lifetime = if is_applied { GRACE_PERIOD } else { APPROVAL_TIMEOUT };
        self.approved.insert(
            proposal.chain.clone(),
            Approval { proposal, occasion, expiry: now + lifetime },
        );
    }

    pub fn approved(&self, chain: &ChainId, now: Instant) -> Option<&ChainProposal> {
        self.approved.get(chain).filter(|own| now < own.expiry).map(|own| &own.proposal)
    }

    /// Drops an approval to resume a chain if its key has been stopped again since.
    pub fn drop_if_outdated(&mut self, chain: &ChainId, record: &Record) {
        let is_outdated = |own: &Approval| {
            matches!(own.proposal.action, ChainAction::Resume(_))
                && !own.occasion.permits_resume(record)
        };
        if self.approved.get(chain).is_some_and(is_outdated) {
            self.approved.remove(chain);
        }
    }

    /// The last proposal that was executed for a chain.
    pub fn applied(&self, chain: &ChainId) -> Option<&ChainProposal> {
        self.applied.get(chain)
    }

    /// The approvals that are waiting for other operators.
    pub fn open(&self, now: Instant) -> Vec<ChainProposal> {
        let approved = self.approved.keys().filter_map(|chain| self.approved(chain, now));
        approved
            .filter(|proposal| self.applied(&proposal.chain) != Some(proposal))
            .cloned()
            .collect()
    }

    /// Withdraws the open approvals, and returns them.
    pub fn withdraw(&mut self, now: Instant) -> Vec<ChainProposal> {
        let open = self.open(now);
        self.approved.retain(|_, own| !open.contains(&own.proposal));
        open
    }

    /// Drops the open approval for a chain if its action would change nothing, so that the approval
    /// cannot count later.
    pub fn drop_if_reached(&mut self, chain: &ChainId, holders: &HolderReports, now: Instant) {
        let is_needless =
            |open: &ChainProposal| open.chain == *chain && holders.has_reached(open.action);
        if self.open(now).iter().any(is_needless) {
            self.approved.remove(chain);
        }
    }

    /// Returns whether to execute a proposal now, given the holders' approvals, and records it as
    /// executed. A repeated call returns `false`, except for a pause: cosigners that complete it at
    /// the same moment may choose different ceilings, and all holders must end with the lowest.
    pub fn take(
        &mut self,
        proposal: &ChainProposal,
        holders: &HolderReports,
        now: Instant,
    ) -> bool {
        if !holders.is_agreed(proposal) {
            return false;
        }
        if self.applied(&proposal.chain) == Some(proposal) {
            return proposal.action == ChainAction::Pause(None);
        }

        self.applied.insert(proposal.chain.clone(), proposal.clone());
        self.removable.remove(&proposal.chain);
        if proposal.action == ChainAction::Remove {
            self.removable.insert(proposal.chain.clone(), now + GRACE_PERIOD);
        }

        // Drop any approval of another proposal, because it was given for the previous state.
        if let Some(own) =
            self.approved.remove(&proposal.chain).filter(|own| own.proposal == *proposal)
        {
            self.approved
                .insert(proposal.chain.clone(), Approval { expiry: now + GRACE_PERIOD, ..own });
        }
        true
    }

    pub fn is_removal_agreed(&self, chain: &ChainId, now: Instant) -> bool {
        self.removable.get(chain).is_some_and(|expiry| now < *expiry)
    }

    /// Whether the removal of a chain has just been agreed. The agreement is valid for one attempt.
    pub fn take_removal(&mut self, chain: &ChainId, now: Instant) -> bool {
        self.removable.remove(chain).is_some_and(|expiry| now < expiry)
    }
}

/// [`KeyState`] without its heights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HolderState {
    /// The key is waiting for the old signer's final state.
    Staged,
    Active,
    /// The key is inactive because its chain was removed from `cosigner.toml`.
    LeftOut,
    /// The key was released to another signer.
    HandedOver,
    /// The chain has a vote from the key that the cosigners have no record of.
    Suspended,
    /// A cluster recovery has stopped the key, so its watermark may be missing signatures.
    Recovered,
}

impl From<KeyState> for HolderState {
    fn from(state: KeyState) -> Self {
        match state {
            KeyState::Staged => Self::Staged,
            KeyState::Active | KeyState::ActiveUpTo(_) => Self::Active,
            KeyState::LeftOut => Self::LeftOut,
            KeyState::HandedOver => Self::HandedOver,
            KeyState::Suspended(_) => Self::Suspended,
        }
    }
}

/// The state of a chain's key on one cosigner. A cosigner reports only a durable state, from a disk
/// that is known to be current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderReport {
    pub state: HolderState,
    pub ceiling: Option<i64>,
    pub watermark: Option<Hrs>,
    /// The highest verified vote that is not known to be the cosigners' own.
    #[serde(default)]
    pub seen: Option<Hrs>,
    /// The hash of the members and the key in its share generation, or `None` while the holders are
    /// changing.
    pub setup: Option<[u8; 32]>,
    /// Its operator has approved a `begin`, so the key can become active by itself.
    pub may_begin: bool,
    pub approved: Option<ChainProposal>,
    /// The ID of the last proposal that it has executed.
    pub applied: Option<u64>,
    // Earlier releases do not report the following.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended_at: Option<i64>,
    /// When its key was last handed over or activated.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub handover_epoch: u64,
    /// See [`HandoverPosition::rank`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover_rank: Option<u64>,
    /// The commands that were first used before one of its current stops.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first_uses: Vec<FirstUse>,
    /// It has stored an approval to remove its ceiling, which takes effect with those of its peers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resuming: bool,
    /// The same for an activation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_activating: bool,
    /// Its ceiling is not known to come from a threshold of operators.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pause_unapproved: bool,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl HolderReport {
    pub const fn handover(&self) -> HandoverPosition {
        HandoverPosition { rank: self.handover_rank, epoch: self.handover_epoch }
    }

    pub fn is_active(&self) -> bool {
        self.state == HolderState::Active
    }

    /// Whether the key is active without a ceiling.
    pub fn is_unlimited(&self) -> bool {
        self.is_active() && self.ceiling.is_none()
    }

    /// Whether it has this ceiling, and has not agreed to remove it.
    pub fn holds_ceiling(&self, ceiling: i64) -> bool {
        self.ceiling == Some(ceiling) && !self.is_resuming
    }

    pub fn is_paused(&self) -> bool {
        self.is_active() && self.ceiling.is_some()
    }
}

/// The state of a chain's key on all its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderReports {
    pub threshold: u16,
    /// `None` for a holder that has not answered.
    pub holders: Vec<(MemberId, Option<HolderReport>)>,
}

/// Why the state of a chain cannot be exported yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    #[error(
        "no answer from {}. All cosigners must be online, serve the chain, have completed state \
         recovery, and run this release. If a cosigner is lost, replace it first, or stop all \
         cosigners and use `cosigner state export`",
        name_members(.0)
    )]
    Unreachable(Vec<MemberId>),
    #[error("the key's shares are changing or differ between the cosigners. See `cosigner status`")]
    SharesChanging,
    #[error("the key is staged on {}. Use the state of the signer that ran last", name_members(.0))]
    Staged(Vec<MemberId>),
    #[error(
        "the key is suspended on {} because another signer has a later state. Use that signer's \
         state", name_members(.0))]
    Suspended(Vec<MemberId>),
    #[error(
        "`cosigner begin` is approved on {}, so the key can still become active. Run `cosigner approve --withdraw` there",
        name_members(.0)
    )]
    MayBegin(Vec<MemberId>),
    #[error(
        "a cluster recovery has stopped the key on {}, so its last signature is unknown. Activate \
         the key first, as `cosigner status` shows", name_members(.0))]
    Recovered(Vec<MemberId>),
    #[error("{} can still sign", name_members(.0))]
    NotHandedOver(Vec<MemberId>),
}

impl HolderReports {
    pub fn reports(&self) -> impl Iterator<Item = &HolderReport> + Clone {
        self.holders.iter().filter_map(|(_, report)| report.as_ref())
    }

    /// The holders that have answered, and whose report matches.
    pub fn members(&self, matches: impl Fn(&HolderReport) -> bool) -> Vec<MemberId> {
        let matching =
            self.holders.iter().filter(|(_, report)| report.as_ref().is_some_and(&matches));
        matching.map(|(member, _)| *member).collect()
    }

    pub fn unreachable(&self) -> Vec<MemberId> {
        self.holders
            .iter()
            .filter(|(_, report)| report.is_none())
            .map(|(member, _)| *member)
            .collect()
    }

    /// The proposal for an action. Cosigners that propose it at the same moment get the same one,
    /// because its ID follows from the action and from the proposals that were executed last.
    pub fn proposal(&self, chain: &ChainId, action: ChainAction) -> ChainProposal {
        let executed: BTreeSet<u64> = self.reports().filter_map(|report| report.applied).collect();
        let hash =
            Sha256::digest(serde_json::to_vec(&(chain, action, executed)).unwrap_or_default());
        let id = hash.first_chunk().copied().map_or(0, u64::from_be_bytes);
        let new = ChainProposal { id, chain: chain.clone(), action };

        // Join an unfinished proposal of the same action if there is one. Its ID may differ, for
        // example because an earlier release chose it.
        let approved = self.reports().filter_map(|report| report.approved.as_ref());
        let unfinished = approved.filter(|it| it.is_same_action(&new) && !self.is_finished(it));
        unfinished.min_by_key(|known| known.id).cloned().unwrap_or(new)
    }

    /// A holder that has restarted forgets what it has executed, and `begin` is not a proposal. An
    /// export is therefore also finished once a holder that has executed it is active again.
    fn is_finished(&self, proposal: &ChainProposal) -> bool {
        let is_lifted = self.reports().any(|it| it.applied == Some(proposal.id) && it.is_active());
        self.have_all_applied(proposal) || (proposal.action == ChainAction::Export && is_lifted)
    }

    /// Whether the key is active on a threshold of holders, with or without a ceiling.
    pub fn has_active_quorum(&self) -> bool {
        self.members(HolderReport::is_active).len() >= self.threshold.into()
    }

    /// Whether one holder's stop spreads to the others, because they tolerate no malicious one.
    pub fn is_one_report_enough(&self) -> bool {
        let n = u16::try_from(self.holders.len()).ok();
        let threshold = n.and_then(|n| Threshold::new(self.threshold, n).ok());
        threshold.is_none_or(|threshold| threshold.required_limit_reports() == 1)
    }

    pub fn have_all_applied(&self, proposal: &ChainProposal) -> bool {
        self.reports().all(|report| report.applied == Some(proposal.id))
    }

    /// The ceiling of a pause without a height. It allows one more height, which may begin before
    /// all holders have the ceiling, but never exceeds an existing ceiling.
    pub fn default_ceiling(&self) -> i64 {
        let next = self.highest().map_or(0, |hrs| hrs.height.get()).saturating_add(1);
        self.reports().filter_map(|report| report.ceiling).fold(next, i64::min)
    }

    /// Whether the action would change nothing on the holders that have answered.
    pub fn has_reached(&self, action: ChainAction) -> bool {
        match action {
            ChainAction::Pause(height) => {
                let ceiling = height.unwrap_or_else(|| self.default_ceiling());
                self.reports().all(|it| it.holds_ceiling(ceiling) && !it.is_pause_unapproved)
            }
            ChainAction::Resume(_) => !self.reports().any(HolderReport::is_paused),
            ChainAction::Export => self.final_state().is_ok(),
            // A removal shows in `cosigner.toml`, which the reports do not cover.
            ChainAction::Remove => false,
        }
    }

    pub fn approvers(&self, proposal: &ChainProposal) -> Vec<MemberId> {
        self.members(|report| report.approved.as_ref() == Some(proposal))
    }

    pub fn is_agreed(&self, proposal: &ChainProposal) -> bool {
        self.approvers(proposal).len() >= self.threshold.into()
    }

    /// Whether the command that approved the resume `own` on `me` may approve again. `executed` is
    /// the last proposal that `me` has executed since. Another resume drops the approval, although it
    /// may have reached too few cosigners to take effect. An approval that was withdrawn, replaced or
    /// dropped for any other reason, such as a pause, must stay so.
    pub fn may_repeat_resume(
        &self,
        me: MemberId,
        own: &ChainProposal,
        executed: Option<&ChainProposal>,
    ) -> bool {
        let is_resume = |it: &ChainProposal| matches!(it.action, ChainAction::Resume(_));
        let is_displaced = executed.is_some_and(|it| is_resume(it) && it != own);
        self.members(|report| report.approved.as_ref().map_or(is_displaced, is_resume))
            .contains(&me)
    }

    /// Whether peers have approved the action of `own`, under an ID that `me` has not. The ID changes
    /// with each executed proposal, so simultaneous commands can get different ones.
    pub fn is_waiting_for(&self, me: MemberId, own: &ChainProposal) -> bool {
        let approvers = self.approvers(&self.proposal(&own.chain, own.action));
        !approvers.is_empty() && !approvers.contains(&me)
    }

    /// The highest watermark. Staged keys are skipped, because their watermark is not a signature.
    pub fn highest(&self) -> Option<Hrs> {
        let signers = self.reports().filter(|report| report.state != HolderState::Staged);
        signers.filter_map(|report| report.watermark).max()
    }

    /// The highest vote after `last` that a holder has seen on the chain, and that is not known to
    /// be the cosigners' own.
    pub fn seen_after(&self, last: Option<Hrs>) -> Option<Hrs> {
        self.reports().filter_map(|report| report.seen).max().filter(|seen| Some(*seen) > last)
    }

    /// Checks that these holders together know everything that the key has signed here.
    pub fn check_complete(&self) -> Result<(), ExportError> {
        refuse_if_any(self.unreachable(), ExportError::Unreachable)?;

        let first = self.reports().next().and_then(|report| report.setup);
        if first.is_none() || self.reports().any(|report| report.setup != first) {
            return Err(ExportError::SharesChanging);
        }

        refuse_if_any(self.members(|report| report.may_begin), ExportError::MayBegin)?;
        let recovered = self.members(|report| report.state == HolderState::Recovered);
        refuse_if_any(recovered, ExportError::Recovered)?;
        refuse_if_any(
            self.members(|report| report.state == HolderState::Staged),
            ExportError::Staged,
        )?;
        refuse_if_any(
            self.members(|report| report.state == HolderState::Suspended),
            ExportError::Suspended,
        )
    }

    /// The state from which the next signer may continue. It exists only when no holder can sign
    /// any more (I2).
    pub fn final_state(&self) -> Result<Option<Hrs>, ExportError> {
        self.check_complete()?;
        let can_sign =
            self.members(|report| report.state != HolderState::HandedOver || report.is_activating);
        refuse_if_any(can_sign, ExportError::NotHandedOver)?;
        Ok(self.highest())
    }
}

fn refuse_if_any(
    members: Vec<MemberId>,
    error: fn(Vec<MemberId>) -> ExportError,
) -> Result<(), ExportError> {
    if members.is_empty() { Ok(()) } else { Err(error(members)) }
}
