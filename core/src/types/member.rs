//! Members of a cluster, thresholds, incarnations.

use std::collections::BTreeSet;
use std::fmt;

/// Most members a cluster can have.
const MAX_MEMBERS: u16 = 15;

/// A cosigner's number in its cluster, 1 to 15; also its FROST identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct MemberId(u16);

/// How many of how many: `t` of `n`. A value with 2t ≤ n cannot be made (I6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Threshold {
    t: u16,
    n: u16,
}

/// Which beginning of a member's state is meant (I8): a number, and a random id that tells two of the same number
/// apart.
///
/// A start that its boot record proves goes on with the last one, every other start begins a new one. Signing sets
/// name it, so that what was asked of an earlier one is refused. Totally ordered, number first.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Incarnation {
    /// Higher for every later incarnation.
    pub number: u64,
    /// Random, drawn when the incarnation was made.
    pub id: [u8; 16],
}

/// Why a member id was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("member ID {0} is not between 1 and {MAX_MEMBERS}")]
pub struct MemberIdError(pub u64);

/// Why a threshold was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    /// Two disjoint sets of `t` could sign two different blocks.
    #[error(
        "a {t}-of-{n} threshold is unsafe, because two separate groups of {t} could sign two \
         different blocks. Use at least {}-of-{n}",
        n / 2 + 1
    )]
    TwoQuorums {
        /// Shares needed.
        t: u16,
        /// Shares dealt.
        n: u16,
    },
    /// More needed than there are.
    #[error("a threshold of {t} cannot be reached by {n} cosigners")]
    TooHigh {
        /// Shares needed.
        t: u16,
        /// Shares dealt.
        n: u16,
    },
    /// More members than a cluster can have.
    #[error("a cluster can have at most {MAX_MEMBERS} cosigners, not {n}")]
    TooMany {
        /// Shares dealt.
        n: u16,
    },
}

impl MemberId {
    /// The first member; the only one where a node signs alone.
    pub const FIRST: Self = Self(1);

    /// Checks and takes a member id.
    ///
    /// # Errors
    /// [`MemberIdError`] outside 1 to 15.
    pub const fn new(id: u64) -> Result<Self, MemberIdError> {
        if id == 0 || id > MAX_MEMBERS as u64 {
            return Err(MemberIdError(id));
        }
        // In range, checked above.
        Ok(Self(id as u16))
    }

    /// The number.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Threshold {
    /// Checks and takes `t` of `n`.
    ///
    /// # Errors
    /// [`ThresholdError`] if 2t ≤ n, t > n or n > 15.
    pub const fn new(t: u16, n: u16) -> Result<Self, ThresholdError> {
        if n > MAX_MEMBERS {
            return Err(ThresholdError::TooMany { n });
        }
        if t > n {
            return Err(ThresholdError::TooHigh { t, n });
        }
        // I6: without a common member in any two sets of t, the rule of each member is not enough.
        if 2 * t <= n {
            return Err(ThresholdError::TwoQuorums { t, n });
        }
        Ok(Self { t, n })
    }

    /// One of one: a node alone.
    pub const ALONE: Self = Self { t: 1, n: 1 };

    /// More than half of `n`: ⌊n/2⌋+1 (I7).
    ///
    /// # Errors
    /// [`ThresholdError`] without members or with more than 15.
    pub const fn majority(n: u16) -> Result<Self, ThresholdError> {
        Self::new(n / 2 + 1, n)
    }

    /// Shares needed for a signature.
    pub const fn t(self) -> u16 {
        self.t
    }

    /// Shares dealt.
    pub const fn n(self) -> u16 {
        self.n
    }

    /// Answers that include at least one member of every signing set: n − t + 1.
    pub const fn intersecting(self) -> u16 {
        self.n - self.t + 1
    }

    /// How many members must tell a limit of what may be signed for it to count: one more than may lie (2t − n − 1), but never
    /// more than there are where as many as may be down are silent (n − t).
    pub fn limit_tellers(self) -> usize {
        // 2t > n and t ≤ n, as `new` has checked.
        usize::from((2 * self.t - self.n).min(self.intersecting()))
    }

    /// n − t + 1 for the lowest t that any key of so many members may have: enough to meet every signing set of
    /// every key, also of those that a disk has not heard of, or does not know any more.
    #[must_use]
    pub fn in_every_set(members: usize) -> usize {
        let majority = u16::try_from(members).ok().and_then(|n| Self::majority(n).ok());
        // No number is enough without members, or with more than a cluster can have.
        majority.map_or(usize::MAX, |it| it.intersecting().into())
    }
}

/// I1: whether any signing set of `one` and any of `other` have a member in common. Each is who holds shares of a key, and
/// how many of them sign. Then the watermark of that member keeps two contents apart, whichever shares are used.
#[must_use]
pub fn always_meet(
    one: (&BTreeSet<MemberId>, Threshold),
    other: (&BTreeSet<MemberId>, Threshold),
) -> bool {
    let all = one.0.union(other.0).count();
    usize::from(one.1.t).saturating_add(other.1.t.into()) > all
}

/// For sentences: "member 2", "members 1, 2 and 3".
pub fn name_members<'m>(members: impl IntoIterator<Item = &'m MemberId>) -> String {
    let names: Vec<String> = members.into_iter().map(ToString::to_string).collect();
    match names.as_slice() {
        [] => "no cosigner".to_owned(),
        [one] => format!("cosigner {one}"),
        [others @ .., last] => format!("cosigners {} and {last}", others.join(", ")),
    }
}

/// The same with a verb, for one member and for several: "member 2 has", "members 1 and 2 have".
pub fn members_and_verb<'m>(
    members: impl IntoIterator<Item = &'m MemberId>,
    one: &str,
    several: &str,
) -> String {
    let members: Vec<&MemberId> = members.into_iter().collect();
    let verb = if members.len() == 1 { one } else { several };
    format!("{} {verb}", name_members(members))
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-of-{}", self.t, self.n)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.number, hex::encode(self.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_every_threshold_that_two_disjoint_sets_could_reach() {
        for n in 0..=15 {
            for t in 0..=n {
                let made = Threshold::new(t, n);
                if 2 * t > n {
                    assert!(made.is_ok(), "{t} of {n}");
                } else {
                    assert_eq!(made, Err(ThresholdError::TwoQuorums { t, n }));
                }
            }
        }
    }

    #[test]
    fn refuses_more_than_there_are_and_more_than_fifteen() {
        assert_eq!(Threshold::new(4, 3), Err(ThresholdError::TooHigh { t: 4, n: 3 }));
        assert_eq!(Threshold::new(9, 16), Err(ThresholdError::TooMany { n: 16 }));
        assert_eq!(MemberId::new(0), Err(MemberIdError(0)));
        assert_eq!(MemberId::new(16), Err(MemberIdError(16)));
        assert_eq!(MemberId::new(1 << 32), Err(MemberIdError(1 << 32)));
    }

    #[test]
    fn two_generations_always_meet_if_no_two_of_their_signing_sets_are_disjoint() {
        let of = |members: &[u64], t: u16| {
            let members: BTreeSet<MemberId> =
                members.iter().map(|id| MemberId::new(*id).unwrap()).collect();
            let threshold = Threshold::new(t, members.len() as u16).unwrap();
            (members, threshold)
        };
        let lists: [(&[u64], u16); 7] = [
            (&[1, 2, 3], 2),
            (&[1, 2, 3], 3),
            (&[1, 2], 2),
            (&[1, 2, 4], 2),
            (&[1, 2, 3, 4], 3),
            (&[1, 2, 3, 4, 5], 3),
            (&[1, 2, 3, 4, 5], 4),
        ];
        let sets = |(members, threshold): &(BTreeSet<MemberId>, Threshold)| {
            let all: Vec<MemberId> = members.iter().copied().collect();
            let chosen =
                (0_u32..1 << all.len()).filter(|it| it.count_ones() == u32::from(threshold.t));
            let set = |chosen: u32| {
                let is_in = |at: &usize| chosen & (1 << at) != 0;
                (0..all.len()).filter(is_in).map(|at| all[at]).collect()
            };
            chosen.map(set).collect::<Vec<BTreeSet<MemberId>>>()
        };
        for one in lists {
            for other in lists {
                let (one, other) = (of(one.0, one.1), of(other.0, other.1));
                let meet =
                    sets(&one).iter().all(|a| sets(&other).iter().all(|b| !a.is_disjoint(b)));
                assert_eq!(
                    always_meet((&one.0, one.1), (&other.0, other.1)),
                    meet,
                    "{one:?} {other:?}"
                );
            }
        }
    }

    #[test]
    fn orders_incarnations_by_number_before_id() {
        let early = Incarnation { number: 1, id: [9; 16] };
        let late = Incarnation { number: 2, id: [0; 16] };
        assert!(early < late);
        assert!(early < Incarnation { number: 1, id: [10; 16] });
    }
}
