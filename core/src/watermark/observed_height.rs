//! Limits height jumps by the signatures that a cosigner has observed, including those of its
//! peers.
//!
//! A request may be ahead of the last signature only by the credit that [`JumpLimit`] allows. The
//! double-sign rule measures the jump from the cosigner's own record. This module also measures it
//! from a higher observed signature.

use super::Denial;
use super::rule::{JumpLimit, Record};
use crate::privval::Fields;
use crate::types::{Height, UnixMillis};

/// The highest verified signature of a key that this cosigner has seen, from any signer.
///
/// An empty or old record allows a large jump, while a signature shows the real height of the
/// chain. It can only make the rule stricter, so it needs no trust beyond the signature itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedHeight {
    height: Height,
    at: UnixMillis,
}

impl ObservedHeight {
    /// Takes the height and time of a verified signature over these fields. The time is the
    /// timestamp of the vote, because the signature may be seen much later. A time before 1970
    /// counts as 1970.
    pub fn from_fields(fields: &Fields) -> Self {
        let height = fields.hrs().height;
        let timestamp = fields.timestamp();
        let seconds = u64::try_from(timestamp.seconds()).unwrap_or_default();
        let millis = u64::try_from(timestamp.nanos() / 1_000_000).unwrap_or_default();
        Self { height, at: UnixMillis(seconds.saturating_mul(1000).saturating_add(millis)) }
    }

    /// The observation with the greater height.
    #[must_use]
    pub fn or(self, other: Option<Self>) -> Self {
        other.filter(|other| other.height > self.height).unwrap_or(self)
    }

    /// Checks that `asked` is not too far above the observed height. The allowance is the maximum
    /// credit, plus the heights earned since the observed signature. The check passes if the local
    /// watermark has already reached the observed or the requested height, because the double-sign
    /// rule then decides alone.
    ///
    /// # Errors
    /// [`Denial::HeightJump`].
    pub fn check(
        self,
        recorded: &Record,
        asked: Height,
        now: UnixMillis,
        limit: JumpLimit,
    ) -> Result<(), Denial> {
        let watermark_height = recorded.hrs().map(|hrs| hrs.height);
        if watermark_height >= Some(self.height) || watermark_height >= Some(asked) {
            return Ok(());
        }

        let allowance = limit.most.saturating_add(limit.heights_since(self.at.min(now), now));
        let allowed = self.height.get().saturating_add_unsigned(allowance);
        if asked.get() <= allowed {
            return Ok(());
        }

        // This is at least the observed height, so it is never negative.
        let allowed = Height::new(allowed).unwrap_or(self.height);
        Err(Denial::HeightJump { asked, recorded: self.height, allowed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::privval::{Vote, VoteKind};
    use crate::types::{Round, Timestamp};
    use crate::watermark::{Mark, decide};

    const NOW: UnixMillis = UnixMillis(1_700_000_000_000);

    fn fields(height: i64, seconds_ago: i64) -> Fields {
        Fields::Vote(Vote {
            kind: VoteKind::Prevote,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::new(1_700_000_000 - seconds_ago, 0).unwrap(),
        })
    }

    fn allows(observed_height: ObservedHeight, record: &Record, height: i64) -> bool {
        let limit = JumpLimit::default();
        observed_height.check(record, Height::new(height).unwrap(), NOW, limit).is_ok()
    }

    #[test]
    fn observed_height_limits_the_first_signature() {
        let record = Record::never_signed(NOW);
        let observed_height = ObservedHeight::from_fields(&fields(1000, 60));
        // The limit is 10,000 heights plus 20 per second.
        assert!(allows(observed_height, &record, 1000 + 10_000 + 60 * 20));
        assert!(!allows(observed_height, &record, 1000 + 10_000 + 60 * 20 + 1));
        assert!(!allows(observed_height, &record, i64::MAX));
    }

    #[test]
    fn observed_height_limits_the_jump_from_an_old_record() {
        let yesterday = UnixMillis(NOW.0 - 86_400_000);
        let record = Record::at_mark(Mark::signed(fields(900, 86_400)), yesterday);
        let far = fields(1_000_000, 0);
        let chain = crate::types::ChainId::new("c-1").unwrap();
        assert!(
            decide(&record, &chain, &far, NOW, JumpLimit::default()).is_ok(),
            "the record's age alone allows this jump"
        );

        let observed_height = ObservedHeight::from_fields(&fields(1000, 10));
        assert!(!allows(observed_height, &record, 1_000_000));
        assert!(allows(observed_height, &record, 11_000));

        // An observation as old as the record adds no restriction.
        assert!(allows(ObservedHeight::from_fields(&fields(901, 86_400)), &record, 1_000_000));
    }

    #[test]
    fn observed_height_below_the_watermark_adds_no_limit() {
        let record = Record::at_mark(Mark::signed(fields(2000, 60)), NOW);
        let observed_height = ObservedHeight::from_fields(&fields(1000, 0));
        assert!(allows(observed_height, &record, 2000) && allows(observed_height, &record, 1));
        assert!(allows(observed_height, &record, i64::MAX), "only `decide` limits this jump");
    }

    #[test]
    fn observed_height_limit_counts_fractional_seconds() {
        let record = Record::never_signed(NOW);
        let at = Timestamp::new(1_699_999_999, 900_000_000).unwrap();
        let observed_height = ObservedHeight::from_fields(&fields(1000, 0).with_timestamp(at));
        assert!(allows(observed_height, &record, 11_002), "a tenth of a second ago");
        assert!(!allows(observed_height, &record, 11_003));
    }

    #[test]
    fn observed_height_handles_extreme_timestamps() {
        let record = Record::never_signed(NOW);
        for seconds in [Timestamp::GO_ZERO.seconds(), -1, 0, 253_402_300_799] {
            let at = Timestamp::new(seconds, 999_999_999).unwrap();
            let observed_height = ObservedHeight::from_fields(&fields(5, 0).with_timestamp(at));
            assert!(allows(observed_height, &record, 10_005));
        }
    }

    #[test]
    fn higher_of_two_observed_heights_is_kept() {
        let [low, high] = [5, 6].map(|height| ObservedHeight::from_fields(&fields(height, 0)));
        assert_eq!([low.or(Some(high)), high.or(Some(low)), low.or(None)], [high, high, low]);
    }
}
