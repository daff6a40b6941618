//! Who holds the shares of a key, and who does next on the way to other holders. Pure rules.

use std::collections::BTreeSet;

use super::call::Proposal;
use super::error::CustodyError;
use crate::types::{Cluster, ClusterError, ClusterKey, MemberId, Threshold, ThresholdError};

/// The members that have shares, and how many of them sign together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holders {
    pub(super) members: BTreeSet<MemberId>,
    pub(super) threshold: Threshold,
}

/// What an operator wants to change about the shares of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wish {
    /// How many are to sign together; as many as now if absent.
    pub threshold: Option<u16>,
    /// Members that are to have a share, too.
    pub with: BTreeSet<MemberId>,
    /// Members that are to have no share any more.
    pub without: BTreeSet<MemberId>,
}

impl Wish {
    /// Whether others are to have shares than now.
    pub fn changes_holders(&self) -> bool {
        !(self.with.is_empty() && self.without.is_empty())
    }
}

impl Holders {
    pub(super) fn new(members: BTreeSet<MemberId>, t: u16) -> Result<Self, ThresholdError> {
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        Ok(Self { members, threshold: Threshold::new(t, n)? })
    }

    pub(super) fn proposed(proposal: &Proposal) -> Result<Self, CustodyError> {
        Ok(Self::new(proposal.holders.clone(), proposal.threshold)?)
    }

    /// Those of a key that is split.
    pub(super) fn of(key: &ClusterKey) -> Option<Self> {
        let members = key.verifying_shares.keys().copied().collect();
        Some(Self { members, threshold: key.threshold? })
    }

    /// The present holders with those that shall join, and without those that shall leave. Where nothing is said of the
    /// threshold it stays what it is, or a bare majority.
    /// Fails if there can be no such holders, or if it is not clear how many of them sign.
    pub(super) fn wanted(&self, list: &Cluster, wish: &Wish) -> Result<Self, CustodyError> {
        let is_unknown = |member: &&MemberId| !list.members().contains_key(member);
        let unknown: Vec<MemberId> = wish.with.iter().filter(is_unknown).copied().collect();
        if !unknown.is_empty() {
            return Err(CustodyError::Unlisted(unknown));
        }
        // All members approve uses of a whole key, so that members without a share would always be waited for.
        let mut keys = list.keys().values();
        let changes = wish.changes_holders();
        if let Some(whole) = keys.find(|key| changes && key.threshold.is_none()) {
            return Err(ClusterError::WholeKey(whole.chain.clone()).into());
        }
        let members = self.members.union(&wish.with).copied();
        let members: BTreeSet<MemberId> =
            members.filter(|member| !wish.without.contains(member)).collect();
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        let is_bare = self.threshold.t() == majority(self.threshold.n());
        let t = match wish.threshold {
            Some(t) => t,
            None if !changes => self.threshold.t(),
            None if is_bare => majority(n),
            None => return Err(CustodyError::WhichThreshold { now: self.threshold, n }),
        };
        Ok(Self::new(members, t)?)
    }

    /// Who has shares next. Members join one at a time, and the threshold rises with each; then others leave one at a time,
    /// and it stays. But those that are `away` leave first, all at once. Between two of these steps, and in the end, it is
    /// lowered. `None` if there is no safe step: nobody can leave where all must sign.
    ///
    /// So any signing sets of two steps that could follow the same holders have more members in common than may lie (a test
    /// tries all): also shares of a change that was given up can sign nothing beside those of another one.
    ///
    /// Where all must sign, the threshold stays when one joins: the key must not depend on who is new. That is safe only if no
    /// member may lie, because nobody else asks for shares of a change that was given up.
    pub(super) fn next(&self, wanted: &Self, away: &BTreeSet<MemberId>) -> Option<Self> {
        if self.members == wanted.members {
            return Some(wanted.clone());
        }
        let (t, n, mut members) = (self.threshold.t(), self.threshold.n(), self.members.clone());
        let leaving = self.members.difference(&wanted.members);
        let gone: Vec<MemberId> = leaving.clone().filter(|it| away.contains(it)).copied().collect();
        if !gone.is_empty() {
            members.retain(|member| !gone.contains(member));
            return Self::new(members, t).ok();
        }
        if let Some(joining) = wanted.members.difference(&self.members).next() {
            members.insert(*joining);
            return match (t == n, self.may_lie().min(wanted.may_lie())) {
                (false, _) => Self::new(members, t + 1).ok(),
                (true, 0) => Self::new(members, t).ok(),
                (true, _) => None,
            };
        }
        let lowest = (n + wanted.may_lie()) / 2 + 1;
        if t > lowest {
            return Self::new(members, lowest).ok();
        }
        members.remove(leaving.clone().next()?);
        Self::new(members, t).ok()
    }

    /// Whether these steps lead to what is wanted. None of them withstands fewer members that lie than both ends do.
    pub(super) fn has_way(&self, wanted: &Self, away: &BTreeSet<MemberId>) -> bool {
        self.way_to(wanted, away).any(|at| at == *wanted)
    }

    /// These holders, and those of each step.
    pub(super) fn way_to(
        &self,
        wanted: &Self,
        away: &BTreeSet<MemberId>,
    ) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self.clone()), |at| at.next(wanted, away)).take(MOST_STEPS)
    }

    /// How many holders may lie, or have an old disk, without a double sign: 2t > n + f.
    const fn may_lie(&self) -> u16 {
        2 * self.threshold.t() - self.threshold.n() - 1
    }

    /// Whether this may come after `present`, on the way to what is wanted.
    pub(super) fn may_follow(&self, present: &Self, wanted: &Self) -> bool {
        let dropped = present.members.difference(&self.members).copied().collect();
        self == present || present.next(wanted, &dropped).as_ref() == Some(self)
    }
}

/// Of 15 members all may join or leave, with a lower threshold after each.
const MOST_STEPS: usize = 64;

const fn majority(n: u16) -> u16 {
    n / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::always_meet;

    fn ids(members: impl IntoIterator<Item = u64>) -> BTreeSet<MemberId> {
        members.into_iter().map(|id| MemberId::new(id).unwrap()).collect()
    }

    fn holders(members: &[u64], t: u16) -> Holders {
        Holders::new(ids(members.iter().copied()), t).unwrap()
    }

    fn path(from: &Holders, to: &Holders, away: &[u64]) -> Vec<(Vec<u16>, u16)> {
        let away = ids(away.iter().copied());
        let (mut at, mut path) = (from.clone(), Vec::new());
        while at != *to {
            let next = at.next(to, &away).unwrap_or_else(|| panic!("no way from {at:?} to {to:?}"));
            assert!(next.may_follow(&at, to), "{at:?} {next:?}");
            at = next;
            path.push((at.members.iter().map(|id| id.get()).collect(), at.threshold.t()));
            assert!(path.len() < 40);
        }
        path
    }

    #[test]
    fn one_member_after_the_other_joins_and_leaves() {
        let (three, five) = (holders(&[1, 2, 3], 2), holders(&[1, 2, 3, 4, 5], 3));
        let grown = path(&three, &five, &[]);
        let all = vec![1, 2, 3, 4, 5];
        assert_eq!(grown, [(vec![1, 2, 3, 4], 3), (all.clone(), 4), (all, 3)]);
        let shrunk = path(&five, &three, &[]);
        assert_eq!(shrunk, [(vec![1, 2, 3, 5], 3), (vec![1, 2, 3], 3), (vec![1, 2, 3], 2)]);
        // A member that is gone leaves before another one joins.
        let replaced = path(&three, &holders(&[1, 2, 4], 2), &[3]);
        assert_eq!(replaced, [(vec![1, 2], 2), (vec![1, 2, 4], 2)]);
        // Two are gone at once.
        let halved = path(&five, &three, &[4, 5]);
        assert_eq!(halved, [(vec![1, 2, 3], 3), (vec![1, 2, 3], 2)]);
        let moved = path(&three, &holders(&[4, 5, 6], 2), &[]);
        assert_eq!(moved.last(), Some(&(vec![4, 5, 6], 2)));
    }

    /// All thresholds of each of these lists.
    fn lists() -> Vec<Holders> {
        let lists = (2..=6).flat_map(|n| [ids(1..=n), ids(2..=n + 1), ids(3..=n + 2)]);
        let thresholds = |members: BTreeSet<MemberId>| {
            let n = members.len() as u16;
            (majority(n)..=n).map(move |t| Holders::new(members.clone(), t).unwrap())
        };
        lists.flat_map(thresholds).collect()
    }

    #[test]
    fn every_list_leads_to_every_other_one() {
        for from in lists() {
            for to in lists() {
                // Where all must sign, before or after, there may be none.
                if [&from, &to].iter().all(|it| it.threshold.t() < it.threshold.n()) {
                    assert!(from.has_way(&to, &BTreeSet::new()), "{from:?} {to:?}");
                    path(&from, &to, &[]);
                }
            }
        }
    }

    #[test]
    fn the_present_holders_can_sign_without_who_has_joined() {
        for present in lists() {
            for wanted in lists() {
                let Some(next) = present.next(&wanted, &BTreeSet::new()) else { continue };
                let staying = present.members.intersection(&next.members).count();
                assert!(staying >= next.threshold.t().into(), "{present:?} {next:?}");
            }
        }
        let (two, three, four) = (holders(&[1, 2], 2), holders(&[1, 2, 3], 2), [1, 2, 3, 4]);
        assert_eq!(path(&two, &three, &[]), [(vec![1, 2, 3], 2)]);
        assert!(!two.has_way(&holders(&four, 3), &BTreeSet::new()), "one after the other");
        assert!(three.has_way(&holders(&four, 3), &BTreeSet::new()));
    }

    #[test]
    fn whatever_may_follow_the_same_holders_cannot_sign_beside_each_other() {
        for present in lists() {
            // Any of those that shall leave may be said to be away.
            let mut steps = vec![(present.clone(), present.may_lie())];
            for wanted in lists() {
                let leaving: Vec<MemberId> =
                    present.members.difference(&wanted.members).copied().collect();
                for chosen in 0..1_u32 << leaving.len() {
                    let is_away = |(bit, _): &(usize, &MemberId)| chosen & (1 << bit) != 0;
                    let away = leaving.iter().enumerate().filter(is_away).map(|(_, it)| *it);
                    let Some(next) = present.next(&wanted, &away.collect()) else { continue };
                    // Where all must sign, and none may lie.
                    if next.members.len() > present.members.len()
                        && next.threshold.t() == present.threshold.t()
                    {
                        assert_eq!(present.may_lie().min(wanted.may_lie()), 0);
                        continue;
                    }
                    let may_lie = present.may_lie().min(wanted.may_lie());
                    assert!(next.may_lie() >= may_lie, "{present:?}, {next:?}, {wanted:?}");
                    steps.push((next, may_lie));
                }
            }
            for (one, f) in &steps {
                for (other, g) in &steps {
                    let all = one.members.union(&other.members).count();
                    let shared = usize::from(one.threshold.t() + other.threshold.t()) - all;
                    assert!(shared > usize::from(*f.min(g)), "{present:?}: {one:?}, {other:?}");
                    let sets = [one, other].map(|it| (&it.members, it.threshold));
                    assert!(always_meet(sets[0], sets[1]));
                }
            }
        }
    }
}
