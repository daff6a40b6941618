//! Member IDs, thresholds and incarnations.
//!
//! A [`Threshold`] always satisfies 2t > n (I6), so any two signing sets have a cosigner in common,
//! whose watermark refuses the second of two conflicting messages. This holds for one generation of
//! shares. Use [`quorums_intersect`] to check it across two generations.

use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of members in a cluster.
const MAX_MEMBERS: u16 = 15;

/// A cosigner's ID in its cluster, from 1 to 15. It is also the cosigner's FROST identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize)]
pub struct MemberId(u16);

/// A t-of-n threshold. A value with 2t ≤ n cannot be constructed (I6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Threshold {
    t: u16,
    n: u16,
}

/// Identifies one lifetime of a cosigner's state (I8). It consists of a number, and a random ID
/// that distinguishes incarnations with the same number.
///
/// A cosigner keeps its incarnation across a restart if its boot record proves that the disk is
/// current. Every other start begins a new incarnation. Signing sets name the incarnation, so that
/// requests to an earlier one are refused. Incarnations are totally ordered, by number first.
///
/// A process is *superseded* once its member has begun a higher incarnation. It may be running on a
/// stale copy of the disk, so peers that have recorded the higher one refuse to sign with it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Incarnation {
    /// Higher for every later incarnation.
    pub number: u64,
    /// A random value, generated when the incarnation was created.
    pub id: [u8; 16],
}

/// A member ID is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("member ID {0} is not between 1 and {MAX_MEMBERS}")]
pub struct MemberIdError(pub u64);

/// Why a threshold is invalid.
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
    /// More shares are needed than were dealt.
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
    /// The first member ID, which is also the ID of a standalone signer.
    pub const FIRST: Self = Self(1);

    /// Validates a member ID.
    ///
    /// # Errors
    /// [`MemberIdError`] outside 1 to 15.
    pub const fn new(id: u64) -> Result<Self, MemberIdError> {
        if id == 0 || id > MAX_MEMBERS as u64 {
            return Err(MemberIdError(id));
        }
        // The range check above ensures that the cast cannot truncate.
        Ok(Self(id as u16))
    }

    /// The number.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Threshold {
    /// Validates a t-of-n threshold.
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
        // I6: each cosigner's watermark prevents a double sign only if any two sets of t overlap.
        if 2 * t <= n {
            return Err(ThresholdError::TwoQuorums { t, n });
        }

        Ok(Self { t, n })
    }

    /// 1-of-1, the threshold of a standalone signer.
    pub const STANDALONE: Self = Self { t: 1, n: 1 };

    /// More than half of `n`: ⌊n/2⌋+1 (I7).
    ///
    /// # Errors
    /// [`ThresholdError`] if `n` is 0 or more than 15.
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

    /// The number of members that is sure to include one from every signing set: n − t + 1.
    pub const fn intersecting(self) -> u16 {
        self.n - self.t + 1
    }

    /// The number of cosigners that must report a signing limit, such as a ceiling, before it
    /// counts.
    ///
    /// This is one more than the 2t − n − 1 cosigners that may be malicious, but at most one more
    /// than the n − t cosigners that may be offline.
    pub fn required_limit_reports(self) -> usize {
        // 2t > n and t ≤ n, as `new` has checked.
        usize::from((2 * self.t - self.n).min(self.intersecting()))
    }

    /// The number of members that is sure to include one from every signing set of every key. That
    /// is n − t + 1 for the lowest t that is valid for this many members. It also covers keys that
    /// the local disk has never recorded or has lost.
    #[must_use]
    pub fn in_every_set(members: usize) -> usize {
        let majority = u16::try_from(members).ok().and_then(|n| Self::majority(n).ok());
        // No number is enough if the member count is invalid.
        majority.map_or(usize::MAX, |threshold| threshold.intersecting().into())
    }
}

/// Whether every signing set of `one` overlaps every signing set of `other` (I1). Each argument
/// gives the holders and the threshold of one generation of a key's shares.
///
/// If they overlap, the common cosigner's watermark prevents a double sign, whichever shares are
/// used.
#[must_use]
pub fn quorums_intersect(
    one: (&BTreeSet<MemberId>, Threshold),
    other: (&BTreeSet<MemberId>, Threshold),
) -> bool {
    let all_holders = one.0.union(other.0).count();
    usize::from(one.1.t).saturating_add(other.1.t.into()) > all_holders
}

/// Lists cosigners for a message: "cosigner 2", or "cosigners 1, 2 and 3".
pub fn name_members<'m>(members: impl IntoIterator<Item = &'m MemberId>) -> String {
    let names: Vec<String> = members.into_iter().map(ToString::to_string).collect();
    match names.as_slice() {
        [] => "no cosigner".to_owned(),
        [one] => format!("cosigner {one}"),
        [others @ .., last] => format!("cosigners {} and {last}", others.join(", ")),
    }
}

/// Like [`name_members`], followed by the singular or plural verb: "cosigner 2 has", or "cosigners
/// 1 and 2 have".
pub fn members_and_verb<'m>(
    members: impl IntoIterator<Item = &'m MemberId>,
    singular: &str,
    plural: &str,
) -> String {
    let members: Vec<&MemberId> = members.into_iter().collect();
    let verb = if members.len() == 1 { singular } else { plural };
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
                let result = Threshold::new(t, n);
                if 2 * t > n {
                    assert!(result.is_ok(), "{t} of {n}");
                } else {
                    assert_eq!(result, Err(ThresholdError::TwoQuorums { t, n }));
                }
            }
        }
    }

    #[test]
    fn oversized_thresholds_and_out_of_range_member_ids_are_rejected() {
        assert_eq!(Threshold::new(4, 3), Err(ThresholdError::TooHigh { t: 4, n: 3 }));
        assert_eq!(Threshold::new(9, 16), Err(ThresholdError::TooMany { n: 16 }));
        assert_eq!(MemberId::new(0), Err(MemberIdError(0)));
        assert_eq!(MemberId::new(16), Err(MemberIdError(16)));
        assert_eq!(MemberId::new(1 << 32), Err(MemberIdError(1 << 32)));
    }

    #[test]
    fn quorums_intersect_matches_an_exhaustive_check() {
        let generation = |members: &[u64], t: u16| {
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
                (0_u32..1 << all.len()).filter(|mask| mask.count_ones() == u32::from(threshold.t));
            let set = |chosen: u32| {
                let is_in = |index: &usize| chosen & (1 << index) != 0;
                (0..all.len()).filter(is_in).map(|index| all[index]).collect()
            };
            chosen.map(set).collect::<Vec<BTreeSet<MemberId>>>()
        };

        for one in lists {
            for other in lists {
                let one = generation(one.0, one.1);
                let other = generation(other.0, other.1);
                let always_overlap =
                    sets(&one).iter().all(|a| sets(&other).iter().all(|b| !a.is_disjoint(b)));
                assert_eq!(
                    quorums_intersect((&one.0, one.1), (&other.0, other.1)),
                    always_overlap,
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
