//! Remembers the actions that have completed without this cosigner's approval, so that a script's
//! `approve --yes` succeeds on the cosigners beyond the threshold. This module does no I/O.
//!
//! Nothing here approves or changes anything. The actions are inferred from this cosigner's own key
//! states, which needs nothing from the peers. An action therefore dates from when this cosigner
//! has learnt of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use cosigner_core::types::{ChainId, MemberId};
use cosigner_core::watermark::KeyState;
use serde::{Deserialize, Serialize};

use super::{APPROVAL_TIMEOUT, ChainAction, HolderReport, HolderReports};

/// A cosigner that rejoins the majority learns of earlier actions within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// What an action achieves for its chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    Active,
    /// Has the ceiling, which an approval may leave open.
    Paused(Option<i64>),
    Resumed,
    Exported,
    Removed,
    Renamed(ChainId),
}

impl Goal {
    fn from_change(before: KeyState, after: KeyState) -> Option<Self> {
        match (before, after) {
            _ if before == after => None,
            (_, KeyState::HandedOver) => Some(Self::Exported),
            (KeyState::Staged | KeyState::LeftOut | KeyState::HandedOver, _) => {
                after.is_active().then_some(Self::Active)
            }
            // Lifting a suspension needs no approvals.
            (KeyState::Suspended(_), _) | (_, KeyState::Suspended(_) | KeyState::Staged) => None,
            (_, KeyState::ActiveUpTo(ceiling)) => Some(Self::Paused(Some(ceiling.get()))),
            (_, KeyState::Active) => Some(Self::Resumed),
            (_, KeyState::LeftOut) => Some(Self::Removed),
        }
    }

    /// Whether the reports show the goal, on cosigner `me` too. A script may start another signer
    /// after a pause or export, so those need what their own commands need to succeed (I2).
    pub fn is_shown_by(&self, holders: &HolderReports, me: MemberId) -> bool {
        let has_quorum = |matches: &dyn Fn(&HolderReport) -> bool| {
            let members = holders.members(matches);
            members.contains(&me) && members.len() >= holders.threshold.into()
        };
        match *self {
            Self::Active => has_quorum(&HolderReport::is_active),
            Self::Resumed => has_quorum(&HolderReport::is_unlimited),
            Self::Paused(Some(ceiling)) => {
                let is_overrun = holders.highest().is_some_and(|hrs| hrs.height.get() > ceiling);
                has_quorum(&|report| report.holds_ceiling(ceiling)) && !is_overrun
            }
            Self::Exported => {
                holders.final_state().is_ok_and(|last| holders.seen_after(last).is_none())
            }
            Self::Paused(None) | Self::Removed | Self::Renamed(_) => false,
        }
    }
}

impl From<ChainAction> for Goal {
    fn from(action: ChainAction) -> Self {
        match action {
            ChainAction::Pause(ceiling) => Self::Paused(ceiling),
            ChainAction::Resume(_) => Self::Resumed,
            ChainAction::Export => Self::Exported,
            ChainAction::Remove => Self::Removed,
        }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Active => f.write_str("activated"),
            Self::Paused(Some(ceiling)) => write!(f, "paused at height {ceiling}"),
            Self::Paused(None) => f.write_str("paused"),
            Self::Resumed => f.write_str("resumed"),
            Self::Exported => f.write_str("handed over"),
            Self::Removed => f.write_str("removed"),
            Self::Renamed(to) => write!(f, "renamed to {to}"),
        }
    }
}

/// An action that has completed without this cosigner's approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedAction {
    pub chain: ChainId,
    pub goal: Goal,
    /// The peers that have been online since, and so may have proposed a later action.
    pub possible_proposers: BTreeSet<MemberId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Approved,
    CompletedWithApproval,
    CompletedWithoutApproval,
}

struct Entry {
    goal: Goal,
    stage: Stage,
    expiry: Instant,
    possible_proposers: BTreeSet<MemberId>,
}

/// The last action on each chain.
#[derive(Default)]
pub struct Completions {
    states: BTreeMap<ChainId, KeyState>,
    last: BTreeMap<ChainId, Entry>,
    online: BTreeSet<MemberId>,
    /// The peers that have not connected since this cosigner was last cut off, and when that ended.
    unseen: BTreeSet<MemberId>,
    rejoined_at: Option<Instant>,
}

impl Completions {
    /// Call this after [`Self::observe`], because those changes may predate the connections.
    pub fn observe_peers(
        &mut self,
        connected: BTreeSet<MemberId>,
        peers: &[MemberId],
        now: Instant,
    ) {
        self.last.values_mut().for_each(|entry| entry.possible_proposers.extend(&connected));

        // A cosigner outside the majority cannot tell which peers are online.
        let is_cut_off = connected.len() < peers.len().div_ceil(2);
        if is_cut_off {
            (self.unseen, self.rejoined_at) = (peers.iter().copied().collect(), None);
        } else {
            self.unseen.retain(|peer| !connected.contains(peer));
            self.rejoined_at.get_or_insert(now);
        }
        self.online = connected;
    }

    pub fn observe(&mut self, chain: &ChainId, state: KeyState, now: Instant) {
        let before = self.states.insert(chain.clone(), state);
        if let Some(goal) = before.and_then(|before| Goal::from_change(before, state)) {
            self.complete(chain, goal, now);
        }
    }

    pub fn approve(&mut self, chain: &ChainId, goal: Goal, now: Instant) {
        self.insert(chain, goal, Stage::Approved, now);
    }

    pub fn withdraw(&mut self) {
        self.last.retain(|_, entry| entry.stage != Stage::Approved);
    }

    pub fn complete(&mut self, chain: &ChainId, goal: Goal, now: Instant) {
        // The approval of an activation does not expire.
        let last =
            self.last.get(chain).filter(|last| now < last.expiry || last.goal == Goal::Active);
        let stage = match last.filter(|last| discriminant(&last.goal) == discriminant(&goal)) {
            Some(Entry { stage: Stage::Approved, .. }) => Stage::CompletedWithApproval,
            // A removal stops the key first, and edits the settings later.
            Some(_) if goal == Goal::Removed => return,
            _ => Stage::CompletedWithoutApproval,
        };
        self.insert(chain, goal, stage, now);
    }

    fn insert(&mut self, chain: &ChainId, goal: Goal, stage: Stage, now: Instant) {
        let may_be_old = self.rejoined_at.is_none_or(|at| now < at + CATCH_UP_TIMEOUT);
        let unseen = self.unseen.iter().filter(|_| may_be_old);
        let possible_proposers = self.online.iter().chain(unseen).copied().collect();
        let expiry = now + APPROVAL_TIMEOUT;
        self.last.insert(chain.clone(), Entry { goal, stage, expiry, possible_proposers });
    }

    /// The last action, if it has just completed without this cosigner's approval. Without a chain,
    /// that must be an activation, because a bare `--yes` approves no `chain` command.
    pub fn missed(&self, chain: Option<&ChainId>, now: Instant) -> Option<MissedAction> {
        let selected = self.last.iter().filter(|(id, _)| chain.is_none_or(|chain| chain == *id));
        let (id, last) = selected.max_by_key(|(_, entry)| entry.expiry)?;
        let is_approvable = chain.is_some() || last.goal == Goal::Active;
        last.missed(id, now).filter(|_| is_approvable)
    }

    /// The missed actions, each with the time that it has left.
    pub fn remaining(&self, now: Instant) -> Vec<(MissedAction, Duration)> {
        let remaining = |(id, last): (_, &Entry)| Some((last.missed(id, now)?, last.expiry - now));
        self.last.iter().filter_map(remaining).collect()
    }

    pub fn restore(&mut self, missed: Vec<(MissedAction, Duration)>, now: Instant) {
        for (MissedAction { chain, goal, possible_proposers }, left) in missed {
            let (stage, expiry) =
                (Stage::CompletedWithoutApproval, now + left.min(APPROVAL_TIMEOUT));
            self.last.insert(chain, Entry { goal, stage, expiry, possible_proposers });
        }
    }
}

impl Entry {
    fn missed(&self, chain: &ChainId, now: Instant) -> Option<MissedAction> {
        let is_missed = self.stage == Stage::CompletedWithoutApproval && now < self.expiry;
        is_missed.then(|| MissedAction {
            chain: chain.clone(),
            goal: self.goal.clone(),
            possible_proposers: self.possible_proposers.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::Height;
    use cosigner_core::watermark::KeyState::{Active, HandedOver, LeftOut, Staged, Suspended};

    use super::*;
    use crate::custody::HolderState;
    use crate::custody::chain_action::tests::{report, two_of_three};

    const SECOND: Duration = Duration::from_secs(1);

    fn chain(name: &str) -> ChainId {
        ChainId::new(name).unwrap()
    }

    fn paused(ceiling: i64) -> KeyState {
        KeyState::ActiveUpTo(Height::new(ceiling).unwrap())
    }

    fn observed(states: &[KeyState], now: Instant) -> Completions {
        let mut completions = Completions::default();
        states.iter().for_each(|state| completions.observe(&chain("a"), *state, now));
        completions
    }

    fn missed(completions: &Completions, now: Instant) -> Option<Goal> {
        completions.missed(Some(&chain("a")), now).map(|action| action.goal)
    }

    #[test]
    fn last_change_of_the_key_state_names_the_missed_action() {
        let now = Instant::now();
        for (states, goal) in [
            (&[Active, Active][..], None),
            (&[Staged, LeftOut], None),
            (&[Active, Suspended(Height::FIRST), Active], None),
            (&[Staged, LeftOut, Active], Some(Goal::Active)),
            (&[HandedOver, paused(9)], Some(Goal::Active)),
            (&[Staged, Active, paused(9), paused(7)], Some(Goal::Paused(Some(7)))),
            (&[paused(9), Active], Some(Goal::Resumed)),
            (&[paused(9), HandedOver], Some(Goal::Exported)),
            (&[Active, LeftOut], Some(Goal::Removed)),
        ] {
            assert_eq!(missed(&observed(states, now), now), goal, "{states:?}");
        }
    }

    #[test]
    fn missed_action_expires_after_ten_minutes_even_across_a_reload() {
        let now = Instant::now();
        let reloaded_at = now + APPROVAL_TIMEOUT / 2;
        let mut next = Completions::default();
        next.restore(observed(&[Staged, Active], now).remaining(reloaded_at), reloaded_at);

        assert_eq!(missed(&next, now + (APPROVAL_TIMEOUT - SECOND)), Some(Goal::Active));
        assert_eq!(missed(&next, now + APPROVAL_TIMEOUT), None);
    }

    #[test]
    fn only_peers_that_were_online_since_the_action_may_have_proposed_another() {
        let now = Instant::now();
        let peers =
            |ids: &[u64]| BTreeSet::from_iter(ids.iter().map(|id| MemberId::new(*id).unwrap()));
        let all = Vec::from_iter(peers(&[2, 3, 4, 5]));
        let proposers = |connected_before: &[u64], delay: Duration| {
            let mut completions = observed(&[Active], now);
            completions.observe_peers(peers(&[]), &all, now);
            completions.observe_peers(peers(connected_before), &all, now);
            completions.observe(&chain("a"), paused(9), now + delay);
            completions.observe_peers(peers(&[2, 4]), &all, now);

            let mut reloaded = Completions::default();
            reloaded.restore(completions.remaining(now), now);
            reloaded.observe_peers(peers(&[]), &all, now);
            reloaded.missed(Some(&chain("a")), now).unwrap().possible_proposers
        };

        assert_eq!(proposers(&[2, 3], CATCH_UP_TIMEOUT), peers(&[2, 3, 4]));
        assert_eq!(proposers(&[2, 3], Duration::ZERO), peers(&[2, 3, 4, 5]));
        assert_eq!(proposers(&[2], CATCH_UP_TIMEOUT), peers(&[2, 3, 4, 5]));
    }

    #[test]
    fn action_that_this_cosigner_approved_is_not_missed() {
        let (now, a) = (Instant::now(), chain("a"));
        let mut completions = observed(&[Active], now);
        completions.approve(&a, Goal::Paused(None), now);
        completions.observe(&a, paused(9), now);
        assert_eq!(missed(&completions, now), None);

        completions.approve(&a, Goal::Resumed, now);
        completions.withdraw();
        completions.observe(&a, Active, now);
        assert_eq!(missed(&completions, now), Some(Goal::Resumed));

        completions.approve(&a, Goal::Removed, now);
        completions.observe(&a, LeftOut, now);
        completions.complete(&a, Goal::Removed, now);
        assert_eq!(missed(&completions, now), None);
    }

    #[test]
    fn bare_yes_misses_only_an_activation_that_no_chain_command_has_followed() {
        let now = Instant::now();
        let mut completions = observed(&[Staged, Active], now);
        assert_eq!(completions.missed(None, now).unwrap().chain, chain("a"));

        completions.complete(&chain("b"), Goal::Exported, now + SECOND);
        assert_eq!(completions.missed(None, now + SECOND), None);
        assert_eq!(missed(&completions, now + SECOND), Some(Goal::Active));
    }

    #[test]
    fn goal_holds_only_while_the_holders_show_it() {
        let holds = |goal: &Goal, reports: [&HolderReport; 3]| {
            let holders = two_of_three(reports.map(|report| Some(report.clone())));
            goal.is_shown_by(&holders, MemberId::new(1).unwrap())
        };
        let [active, suspended, exported] =
            &[HolderState::Active, HolderState::Suspended, HolderState::HandedOver]
                .map(|state| report(state, 5));
        let paused = &HolderReport { ceiling: Some(9), ..active.clone() };
        let resuming = &HolderReport { is_resuming: true, ..paused.clone() };
        let overrun = &report(HolderState::Active, 10);
        let taken_over = &HolderReport { seen: overrun.watermark, ..exported.clone() };

        let pause = Goal::Paused(Some(9));
        for (goal, reports, expected) in [
            (&Goal::Active, [active, paused, suspended], true),
            (&Goal::Active, [suspended, active, active], false),
            (&Goal::Resumed, [active, active, paused], true),
            (&Goal::Resumed, [active, paused, paused], false),
            (&pause, [paused, paused, active], true),
            (&pause, [paused, resuming, active], false),
            (&pause, [paused, paused, overrun], false),
            (&Goal::Exported, [exported, exported, exported], true),
            (&Goal::Exported, [exported, exported, active], false),
            (&Goal::Exported, [exported, exported, taken_over], false),
        ] {
            assert_eq!(holds(goal, reports), expected, "{goal}: {reports:?}");
        }
    }
}
