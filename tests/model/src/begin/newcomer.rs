//! A new machine that joins, or replaces a dead cosigner, while the key is staged.
//!
//! It starts without a state, may run state recovery any number of times, and merges the records of
//! all remaining holders when it gets its share. Every other step can happen in between.

use cosigner_core::types::Threshold;
use cosigner_core::watermark::KeyEvent;

use super::state::{Member, Newcomer, State};
use super::steps::{Step, push_unique};
use super::{Begin, Condition, Fault};
use crate::key::{Key, apply, peer_reports_of, reports};

impl Begin {
    pub(super) fn has_newcomer(&self) -> bool {
        matches!(self.fault, Some(Fault::MemberReplacedInSteps | Fault::MemberJoinsInSteps))
    }

    /// Offers the new machine's steps. It can merge the holders' records only while no cosigner has
    /// a state recovery pending.
    pub(super) fn newcomer_steps(&self, state: &State, steps: &mut Vec<Step>) {
        let is_proven = state.members.iter().all(|member| member.is_state_current);
        let merged = |own: Option<Key>, holders: Vec<&Member>, has_share| {
            let records = holders.into_iter().filter_map(|holder| holder.record);
            let records: Vec<_> = records.map(Key::record).collect();
            let threshold = self.threshold_in(state);
            let event = KeyEvent::JoinHolders {
                records: &records,
                threshold,
                min_generation: 0,
                has_share,
            };
            apply(own, event).filter(|_| is_proven)
        };

        if let Some(index) = state.members.iter().position(|member| member.is_new) {
            let settled = merged(state.members[index].record, state.others(index).collect(), true);
            steps.extend(settled.map(|key| Step::Settle(index, key)));
        }

        let Some(Newcomer { member, .. }) = state.newcomer else { return };
        let needed = Threshold::in_every_set(self.size(state));
        for keys in self.possible_reports(state.members.iter(), needed) {
            let answers = peer_reports_of(&keys);
            let event = KeyEvent::RecoverUnserved(reports(&answers, self.threshold_in(state)));
            push_unique(steps, Step::NewcomerRecovers(apply(member.record, event).unwrap()));
        }

        if let Some(key) = merged(member.record, state.members.iter().collect(), false) {
            let stays_staged = self.enforces(Condition::NewMachineStaysStaged);
            steps.push(Step::NewcomerGetsShare(if stays_staged {
                key
            } else {
                key.without_limits()
            }));
        }
    }
}

impl State {
    pub(super) fn add_newcomer(&mut self, dead: Option<usize>) {
        let dead = dead.map(|index| self.members.remove(index));
        let member = Member {
            record: None,
            has_released: dead.is_some_and(|dead| dead.has_released),
            is_new: true,
            ..Member::new(dead.is_none_or(|dead| dead.is_careless), Key::NEW)
        };
        self.newcomer = Some(Newcomer { member, is_replacement: dead.is_some() });
        self.fault_injected = true;
    }

    pub(super) fn admit_newcomer(&mut self, record: Key) {
        let Some(Newcomer { member, is_replacement }) = self.newcomer.take() else { return };
        self.members.push(Member { record: Some(record), ..member });
        self.threshold += usize::from(!is_replacement);
    }
}
