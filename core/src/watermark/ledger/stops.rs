//! The stops of one kind, and the rules by which they and their liftings spread.
//!
//! A cosigner numbers a new stop above every approval that it knows of. Any t approvers include
//! one of any t cosigners that hold such a stop, so no earlier approvals can add up to lift it.

use serde::{Deserialize, Serialize};

/// More stops than this are held only if a ceiling is raised repeatedly on too few cosigners.
const MAX_HELD: usize = 3;

/// How far one peer can advance a number. A malicious peer could otherwise use up the numbers.
/// It leaves room for the times that `legacy` uses as numbers.
const MAX_NUMBER_GAP: u64 = 1 << 44;

/// A stop that is not known to be lifted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stop<L> {
    /// The position among the stops of its kind, from 1.
    pub number: u64,
    /// What the stop forbids. A lower level is stricter.
    pub level: L,
}

/// One cosigner's stops of one kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stops<L> {
    /// The stops in force, by number. Each is laxer than the one before, or it would replace it.
    pub held: Vec<Stop<L>>,
    /// This cosigner agrees to lift the stops up to this number. It is never below `lifted`.
    pub approved: u64,
    /// The highest number that any cosigner is known to have approved. A new stop is above it.
    pub contested: u64,
    /// A threshold of cosigners have agreed to lift the stops up to this number.
    pub lifted: u64,
    /// The latest stop was imposed here, and its number is unconfirmed. This cosigner may have
    /// missed the lifting of an earlier stop with the same number.
    pub is_provisional: bool,
    /// The provisional stop has replaced none that peers may rely on.
    pub is_withdrawable: bool,
    /// The state comes from version 0.3.0, and its numbers mean nothing yet.
    pub is_legacy: bool,
    /// The date of the stop that `approved` names. Only the translation for that version reads it.
    pub approved_date: u64,
}

/// How many cosigners it takes to establish each fact.
#[derive(Clone, Copy)]
pub(super) struct Quorums {
    /// The peers that must report a stop.
    pub(super) reports: usize,
    /// The cosigners that must approve a lifting: the threshold.
    pub(super) approvals: usize,
    /// The peers that must report that a threshold has approved.
    pub(super) witnesses: usize,
    /// The peers that must hold a pause's approval, so that the others are too few to have lifted it.
    pub(super) holders: u16,
    /// All peers.
    pub(super) peers: usize,
}

/// The highest value that at least `count` of the values reach.
pub(super) fn reached_by<T: Ord>(count: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.into_iter().nth_back(count.saturating_sub(1))
}

impl<L: Ord> Stop<L> {
    fn implies(&self, other: &Self) -> bool {
        self.number >= other.number && self.level <= other.level
    }
}

impl<L> Default for Stops<L> {
    fn default() -> Self {
        Self {
            held: Vec::new(),
            approved: 0,
            contested: 0,
            lifted: 0,
            is_provisional: false,
            is_withdrawable: false,
            is_legacy: false,
            approved_date: 0,
        }
    }
}

impl<L: Copy + Ord> Stops<L> {
    /// Whether some cosigner has agreed to lift a stop that is still in force.
    pub fn is_lifting(&self) -> bool {
        self.held.iter().any(|stop| stop.number <= self.contested)
    }

    /// Whether too few peers are known to have joined this cosigner's approval.
    pub const fn is_undecided(&self) -> bool {
        self.approved > self.lifted
    }

    pub(super) const fn is_bounded(&self) -> bool {
        self.held.len() <= MAX_HELD
    }

    pub(super) fn strictest(&self) -> Option<L> {
        self.held.iter().map(|stop| stop.level).min()
    }

    pub(super) fn latest(&self) -> Option<u64> {
        self.held.iter().map(|stop| stop.number).max()
    }

    /// The number of the stop in force, or of the next one if its lifting has an approval.
    pub(super) fn next_number(&self) -> u64 {
        self.contested.saturating_add(1).max(self.latest().unwrap_or(0))
    }

    /// Limits a number that only one peer has reported.
    pub(super) fn plausible(&self, number: u64) -> u64 {
        number.min(self.lifted.saturating_add(MAX_NUMBER_GAP))
    }

    fn holds(&self, stop: &Stop<L>) -> bool {
        self.held.iter().any(|held| held.implies(stop))
    }

    pub(super) fn insert(&mut self, stop: Stop<L>) {
        if stop.number <= self.lifted || self.holds(&stop) {
            return;
        }
        self.held.retain(|held| !stop.implies(held));
        self.held.push(stop);
        self.held.sort_unstable();

        // Join the two oldest into one that is as late and as strict as both.
        if let (false, &[first, second, ..]) = (self.is_bounded(), self.held.as_slice()) {
            self.insert(Stop { number: second.number, level: first.level });
        }
    }

    /// Imposes a stop on the local operator's command. A repeat keeps its number, unless a
    /// cosigner has agreed to lift it in between.
    pub(in crate::watermark) fn impose(&mut self, level: L) {
        self.is_provisional = true;
        if !self.holds(&Stop { number: self.contested.saturating_add(1), level }) {
            self.impose_above(0, level);
        }
    }

    /// Imposes a stop with a new number, which is also above `number`.
    pub(super) fn impose_above(&mut self, number: u64, level: L) {
        let highest = self.contested.max(self.latest().unwrap_or(0)).max(number);
        self.is_provisional = true;
        self.is_withdrawable |= self.held.is_empty();
        self.insert(Stop { number: highest.saturating_add(1), level });
    }

    /// Takes the latest number under which a peer holds a stop, so that one lifting covers both.
    /// A single report counts, so the caller needs the approval of t operators for that stop. A
    /// malicious peer could otherwise outrun every lifting.
    pub(in crate::watermark) fn align_number(&mut self, level: L, peers: &[Self]) {
        let held = peers.iter().filter(|peer| !peer.is_legacy).flat_map(|peer| &peer.held);
        let latest = held.filter(|stop| stop.level == level).map(|stop| stop.number).max();
        if let Some(number) = latest.filter(|_| !self.is_legacy) {
            self.insert(Stop { number: self.plausible(number), level });
        }
    }

    /// Agrees to lift the stops up to a number. They stay until a threshold has agreed, unless they
    /// may be known only here. Such a stop must not spread after its withdrawal.
    pub(super) fn approve(&mut self, through: u64) {
        if self.is_withdrawable {
            self.remove_through(through);
        }
        if !self.is_legacy {
            self.approved = self.approved.max(through);
            self.contested = self.contested.max(through);
        }
    }

    pub(in crate::watermark) fn remove_through(&mut self, number: u64) {
        self.held.retain(|stop| stop.number > number);
        self.is_provisional &= !self.held.is_empty();
        self.is_withdrawable &= self.is_provisional;
    }

    /// The strictest stop whose lifting this cosigner has not approved. A stopped cosigner shows
    /// this level, until its next merge counts the approvals.
    pub(super) fn strictest_unapproved(&self) -> Option<L> {
        self.held.iter().filter(|stop| stop.number > self.approved).map(|stop| stop.level).min()
    }

    /// Makes `level` the strictest one, on the local operator's command.
    pub(super) fn follow(&mut self, level: Option<L>) {
        if level == self.strictest() || level == self.strictest_unapproved() {
            return;
        }
        if is_laxer(level, self.strictest_unapproved()) {
            self.approve(self.latest().unwrap_or(0));
        }
        level.into_iter().for_each(|level| self.impose(level));
    }

    /// Adopts the liftings and stops that enough of `peers` report.
    pub(super) fn merge(&mut self, peers: &[Self], quorums: Quorums) {
        let approvals = peers.iter().chain([&*self]).map(|stops| stops.approved);
        let approved = reached_by(quorums.approvals, approvals);
        let witnessed = reached_by(quorums.witnesses, peers.iter().map(|peer| peer.lifted));
        let lifted = approved.max(witnessed).unwrap_or(0).max(self.lifted);

        let contested = peers.iter().map(|peer| self.plausible(peer.contested));
        self.contested = contested.fold(self.contested.max(lifted), u64::max);

        // Peers may hold the same stop under different numbers, so try each number with each level.
        let reported = || peers.iter().flat_map(|peer| &peer.held);
        for number in reported().map(|stop| stop.number).filter(|number| *number > lifted) {
            for stop in reported().map(|stop| Stop { number, ..*stop }) {
                if peers.iter().filter(|peer| peer.holds(&stop)).count() >= quorums.reports {
                    self.insert(stop);
                }
            }
        }

        // If a provisional number was too low, some peer holds the stop under the right one.
        let have_all_answered = peers.len() >= quorums.peers;
        let holders = peers.iter().filter(|peer| peer.latest() >= self.latest()).count() + 1;
        self.is_provisional &= !have_all_answered && holders < quorums.approvals;
        if !self.is_provisional || self.latest() > Some(lifted) {
            self.lifted = lifted;
            self.approved = self.approved.max(lifted);
            self.remove_through(lifted);
        }

        self.is_withdrawable &= self.is_provisional && reported().next().is_none();

        // Peers cannot approve lifting a stop that none of them holds.
        if have_all_answered && reported().all(|stop| stop.number > self.approved) {
            self.remove_through(self.approved);
        }
    }
}

/// Compares two levels, where `None` stands for no stop.
pub(super) fn is_laxer<L: Ord>(level: Option<L>, than: Option<L>) -> bool {
    than.is_some_and(|than| level.is_none_or(|level| level > than))
}
