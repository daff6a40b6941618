//! The shares of a BLS signature: all members are asked at once, and the first t right ones are added up.

use std::collections::BTreeSet;

use crate::bls::SignatureShare;
use crate::signing::task::Given;
use crate::types::MemberId;

/// What those have answered that were asked in one session. Shares of different sessions would add up, but never do here: each member
/// has checked the incarnations of all that were asked with it (I8).
pub(crate) struct FirstShares {
    pub(crate) asked: BTreeSet<MemberId>,
    /// Those that have refused, are gone, or have given a wrong share.
    lost: BTreeSet<MemberId>,
    given: Given,
    /// A sum is being made beside the engine.
    is_adding: bool,
}

impl FirstShares {
    pub(crate) fn of(asked: BTreeSet<MemberId>) -> Self {
        Self { asked, lost: BTreeSet::new(), given: Given::new(), is_adding: false }
    }

    /// Those that may still answer.
    pub(crate) fn late(&self) -> BTreeSet<MemberId> {
        let silent = self.asked.difference(&self.lost);
        silent.filter(|member| !self.given.contains_key(member)).copied().collect()
    }

    pub(crate) fn is_live(&self, needed: u16) -> bool {
        self.given.len().saturating_add(self.late().len()) >= usize::from(needed)
    }

    pub(crate) const fn is_adding(&self) -> bool {
        self.is_adding
    }

    /// Only a member's first answer counts.
    pub(crate) fn take(&mut self, member: MemberId, shares: Vec<SignatureShare>) {
        if self.late().contains(&member) {
            self.given.insert(member, shares);
        }
    }

    /// A member will not answer any more. What it has given stays.
    pub(crate) fn lose(&mut self, member: MemberId) {
        self.lost.insert(member);
    }

    /// The shares to add up now, if there are enough.
    pub(crate) fn begin_sum(&mut self, needed: u16) -> Option<Given> {
        let first: Given = self.given.clone().into_iter().take(needed.into()).collect();
        let is_due = !self.is_adding && first.len() == usize::from(needed);
        self.is_adding |= is_due;
        is_due.then_some(first)
    }

    /// The sum was wrong because of these.
    pub(crate) fn drop_shares(&mut self, culprits: &BTreeSet<MemberId>) {
        self.given.retain(|member, _| !culprits.contains(member));
        self.lost.extend(culprits);
        self.is_adding = false;
    }
}
