//! The rules for changing who holds the shares of a key. This module does no I/O.
//!
//! Two generations of shares can sign at the same time during a change. [`Holders::next`] therefore
//! splits a change into steps whose signing sets overlap in more cosigners than may be malicious.
//! If there is no such step, the change is refused.

use std::collections::BTreeSet;

use cosigner_core::types::{
    Cluster, ClusterError, ClusterKey, MemberId, Threshold, ThresholdError,
};

use super::call::Proposal;
use super::error::CustodyError;

/// The members that hold shares, and their threshold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holders {
    pub(super) members: BTreeSet<MemberId>,
    pub(super) threshold: Threshold,
}

/// The changes that an operator requests for the shares of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReshareRequest {
    /// The new threshold. `None` keeps the current one, or keeps a bare majority if the holders
    /// change.
    pub threshold: Option<u16>,
    /// The members that get a share.
    pub add: BTreeSet<MemberId>,
    /// The members that lose their share.
    pub remove: BTreeSet<MemberId>,
}

impl ReshareRequest {
    pub fn changes_holders(&self) -> bool {
        !(self.add.is_empty() && self.remove.is_empty())
    }
}

impl Holders {
    pub(super) fn new(members: BTreeSet<MemberId>, t: u16) -> Result<Self, ThresholdError> {
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);
        Ok(Self { members, threshold: Threshold::new(t, n)? })
    }

    pub(super) fn from_proposal(proposal: &Proposal) -> Result<Self, CustodyError> {
        Ok(Self::new(proposal.holders.clone(), proposal.threshold)?)
    }

    /// Returns `None` for a whole key.
    pub(super) fn from_key(key: &ClusterKey) -> Option<Self> {
        let members = key.verifying_shares.keys().copied().collect();
        Some(Self { members, threshold: key.threshold? })
    }

    /// The holders that result from applying `request`. Without an explicit threshold, the
    /// threshold stays if the holders do, and a bare majority stays a bare majority.
    ///
    /// Fails if the result is invalid, or if the threshold is ambiguous.
    pub(super) fn wanted(
        &self,
        list: &Cluster,
        request: &ReshareRequest,
    ) -> Result<Self, CustodyError> {
        let is_unknown = |member: &&MemberId| !list.members().contains_key(member);
        let unknown: Vec<MemberId> = request.add.iter().filter(is_unknown).copied().collect();
        if !unknown.is_empty() {
            return Err(CustodyError::Unlisted(unknown));
        }

        // All members approve each use of a whole key, so signing would always wait for members
        // that have no share.
        let mut keys = list.keys().values();
        let changes_holders = request.changes_holders();
        if let Some(whole) = keys.find(|key| changes_holders && key.threshold.is_none()) {
            return Err(ClusterError::WholeKey(whole.chain.clone()).into());
        }

        let members = self.members.union(&request.add).copied();
        let members: BTreeSet<MemberId> =
            members.filter(|member| !request.remove.contains(member)).collect();
        let n = u16::try_from(members.len()).unwrap_or(u16::MAX);

        let is_bare_majority = self.threshold.t() == majority(self.threshold.n());
        let t = match request.threshold {
            Some(t) => t,
            None if !changes_holders => self.threshold.t(),
            None if is_bare_majority => majority(n),
            None => return Err(CustodyError::AmbiguousThreshold { now: self.threshold, n }),
        };
        Ok(Self::new(members, t)?)
    }

    /// The next step towards `wanted`, or `None` if there is no safe step. For example, no member
    /// can leave an n-of-n key.
    ///
    /// Members join one at a time, and the threshold rises with each. Other members then leave one
    /// at a time, and the threshold stays. The exception is that `offline` members leave first, all
    /// at once. The threshold is lowered in separate steps, between removals and at the end.
    ///
    /// As a result, the signing sets of any two steps that could follow the same holders overlap in
    /// more members than may be malicious (a test tries all combinations). Even the shares of an
    /// abandoned change therefore cannot sign in conflict with those of another change.
    ///
    /// For an n-of-n key, the threshold stays when a member joins, because the key must not depend
    /// on the new member. That is safe only if no malicious member is tolerated, because only a
    /// malicious member would request signatures from the shares of an abandoned change.
    pub(super) fn next(&self, wanted: &Self, offline: &BTreeSet<MemberId>) -> Option<Self> {
        if self.members == wanted.members {
            return Some(wanted.clone());
        }

        let t = self.threshold.t();
        let n = self.threshold.n();
        let mut members = self.members.clone();
        let leaving = self.members.difference(&wanted.members);

        let offline_leavers: Vec<MemberId> =
            leaving.clone().filter(|id| offline.contains(id)).copied().collect();
        if !offline_leavers.is_empty() {
            members.retain(|member| !offline_leavers.contains(member));
            return Self::new(members, t).ok();
        }

        if let Some(joining) = wanted.members.difference(&self.members).next() {
            members.insert(*joining);
            // The two values are whether the key is n-of-n, and how many malicious members both the
            // current and the wanted holders tolerate.
            return match (t == n, self.max_faulty().min(wanted.max_faulty())) {
                (false, _) => Self::new(members, t + 1).ok(),
                (true, 0) => Self::new(members, t).ok(),
                (true, _) => None,
            };
        }

        // The smallest t with 2t > n + f, where f is what `wanted` tolerates.
        let min_threshold = (n + wanted.max_faulty()) / 2 + 1;
        if t > min_threshold {
            return Self::new(members, min_threshold).ok();
        }

        members.remove(leaving.clone().next()?);
        Self::new(members, t).ok()
    }

    /// Whether the steps reach `wanted`. Every step tolerates at least as many malicious members as
    /// `self` or `wanted`, whichever tolerates fewer.
    pub(super) fn can_reach(&self, wanted: &Self, offline: &BTreeSet<MemberId>) -> bool {
        self.steps_to(wanted, offline).any(|step| step == *wanted)
    }

    /// These holders, followed by the holders after each step.
    pub(super) fn steps_to(
        &self,
        wanted: &Self,
        offline: &BTreeSet<MemberId>,
    ) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self.clone()), |step| step.next(wanted, offline)).take(MAX_STEPS)
    }

    /// How many holders may be malicious or rolled back without a double sign: the largest f with
    /// 2t > n + f.
    const fn max_faulty(&self) -> u16 {
        2 * self.threshold.t() - self.threshold.n() - 1
    }

    /// Whether `self` equals `current`, or is a valid next step from `current` towards `wanted`.
    pub(super) fn may_follow(&self, current: &Self, wanted: &Self) -> bool {
        // Treat the members that this step drops as offline, because only offline members may leave
        // several at once.
        let dropped = current.members.difference(&self.members).copied().collect();
        self == current || current.next(wanted, &dropped).as_ref() == Some(self)
    }
}

/// Enough for all of 15 members to join or leave, with a threshold change after each.
const MAX_STEPS: usize = 64;

const fn majority(n: u16) -> u16 {
    n / 2 + 1
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::quorums_intersect;

    use super::*;

    fn ids(members: impl IntoIterator<Item = u64>) -> BTreeSet<MemberId> {
        members.into_iter().map(|id| MemberId::new(id).unwrap()).collect()
    }

    fn holders(members: &[u64], t: u16) -> Holders {
        Holders::new(ids(members.iter().copied()), t).unwrap()
    }

    fn path(from: &Holders, to: &Holders, offline: &[u64]) -> Vec<(Vec<u16>, u16)> {
        let offline = ids(offline.iter().copied());
        let mut at = from.clone();
        let mut path = Vec::new();

        while at != *to {
            let next = at
                .next(to, &offline)
                .unwrap_or_else(|| panic!("no safe step from {at:?} to {to:?}"));
            assert!(next.may_follow(&at, to), "{at:?} {next:?}");
            at = next;
            path.push((at.members.iter().map(|id| id.get()).collect(), at.threshold.t()));
            assert!(path.len() < 40);
        }

        path
    }

    #[test]
    fn holder_changes_proceed_through_safe_intermediate_steps() {
        let three = holders(&[1, 2, 3], 2);
        let five = holders(&[1, 2, 3, 4, 5], 3);

        let grown = path(&three, &five, &[]);
        let all = vec![1, 2, 3, 4, 5];
        assert_eq!(grown, [(vec![1, 2, 3, 4], 3), (all.clone(), 4), (all, 3)]);

        let shrunk = path(&five, &three, &[]);
        assert_eq!(shrunk, [(vec![1, 2, 3, 5], 3), (vec![1, 2, 3], 3), (vec![1, 2, 3], 2)]);

        // A lost member leaves before another one joins.
        let replaced = path(&three, &holders(&[1, 2, 4], 2), &[3]);
        assert_eq!(replaced, [(vec![1, 2], 2), (vec![1, 2, 4], 2)]);

        // Two members are lost at once.
        let halved = path(&five, &three, &[4, 5]);
        assert_eq!(halved, [(vec![1, 2, 3], 3), (vec![1, 2, 3], 2)]);

        let moved = path(&three, &holders(&[4, 5, 6], 2), &[]);
        assert_eq!(moved.last(), Some(&(vec![4, 5, 6], 2)));
    }

    /// Several overlapping member lists, each with every valid threshold.
    fn lists() -> Vec<Holders> {
        let lists = (2..=6).flat_map(|n| [ids(1..=n), ids(2..=n + 1), ids(3..=n + 2)]);
        let thresholds = |members: BTreeSet<MemberId>| {
            let n = members.len() as u16;
            (majority(n)..=n).map(move |t| Holders::new(members.clone(), t).unwrap())
        };
        lists.flat_map(thresholds).collect()
    }

    #[test]
    fn all_holder_lists_except_n_of_n_are_mutually_reachable() {
        for from in lists() {
            for to in lists() {
                // There may be no path from or to an n-of-n key.
                if [&from, &to].iter().all(|end| end.threshold.t() < end.threshold.n()) {
                    assert!(from.can_reach(&to, &BTreeSet::new()), "{from:?} {to:?}");
                    path(&from, &to, &[]);
                }
            }
        }
    }

    #[test]
    fn existing_holders_can_sign_without_a_new_member() {
        for present in lists() {
            for wanted in lists() {
                let Some(next) = present.next(&wanted, &BTreeSet::new()) else { continue };
                let staying = present.members.intersection(&next.members).count();
                assert!(staying >= next.threshold.t().into(), "{present:?} {next:?}");
            }
        }

        let two = holders(&[1, 2], 2);
        let three = holders(&[1, 2, 3], 2);
        let four = [1, 2, 3, 4];
        assert_eq!(path(&two, &three, &[]), [(vec![1, 2, 3], 2)]);
        assert!(
            !two.can_reach(&holders(&four, 3), &BTreeSet::new()),
            "2-of-2 must grow in separate changes"
        );
        assert!(three.can_reach(&holders(&four, 3), &BTreeSet::new()));
    }

    #[test]
    fn possible_successor_holder_lists_have_intersecting_quorums() {
        for present in lists() {
            // Any subset of the leaving members may be claimed to be offline.
            let mut steps = vec![(present.clone(), present.max_faulty())];
            for wanted in lists() {
                let leaving: Vec<MemberId> =
                    present.members.difference(&wanted.members).copied().collect();
                for offline_mask in 0..1_u32 << leaving.len() {
                    let is_offline = |(bit, _): &(usize, &MemberId)| offline_mask & (1 << bit) != 0;
                    let offline_members =
                        leaving.iter().enumerate().filter(is_offline).map(|(_, member)| *member);
                    let Some(next) = present.next(&wanted, &offline_members.collect()) else {
                        continue;
                    };
                    // The exception for n-of-n keys, which tolerate no malicious member.
                    if next.members.len() > present.members.len()
                        && next.threshold.t() == present.threshold.t()
                    {
                        assert_eq!(present.max_faulty().min(wanted.max_faulty()), 0);
                        continue;
                    }
                    let max_faulty = present.max_faulty().min(wanted.max_faulty());
                    assert!(next.max_faulty() >= max_faulty, "{present:?}, {next:?}, {wanted:?}");
                    steps.push((next, max_faulty));
                }
            }

            for (one, f) in &steps {
                for (other, g) in &steps {
                    let all = one.members.union(&other.members).count();
                    let shared = usize::from(one.threshold.t() + other.threshold.t()) - all;
                    assert!(shared > usize::from(*f.min(g)), "{present:?}: {one:?}, {other:?}");
                    let sets = [one, other].map(|step| (&step.members, step.threshold));
                    assert!(quorums_intersect(sets[0], sets[1]));
                }
            }
        }
    }
}
