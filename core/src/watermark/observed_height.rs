//! Limits how far ahead a height may be by the signatures of other members.

use super::Denial;
use super::rule::{JumpLimit, Record};
use crate::privval::Fields;
use crate::types::{Height, UnixMillis};

/// The highest verified signature of a key that this member has seen, whoever made it.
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
    pub fn of(fields: &Fields) -> Self {
        let (height, timestamp) = (fields.hrs().height, fields.timestamp());
        let seconds = u64::try_from(timestamp.seconds()).unwrap_or_default();
        let millis = u64::try_from(timestamp.nanos() / 1_000_000).unwrap_or_default();
        Self { height, at: UnixMillis(seconds.saturating_mul(1000).saturating_add(millis)) }
    }

    /// The higher of two.
    #[must_use]
    pub fn or(self, other: Option<Self>) -> Self {
        other.filter(|other| other.height > self.height).unwrap_or(self)
    }

    /// Checks a height as if the observed signature were this key's last one here, with the full
    /// credit.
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
        let own = recorded.hrs().map(|hrs| hrs.height);
        if own >= Some(self.height) || own >= Some(asked) {
            return Ok(());
        }
        let available = limit.most.saturating_add(limit.heights_since(self.at.min(now), now));
        let allowed = self.height.get().saturating_add_unsigned(available);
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
    fn a_key_that_never_signed_here_goes_no_further_than_others_could_have() {
        let record = Record::never_signed(NOW);
        let observed_height = ObservedHeight::of(&fields(1000, 60));
        // 10 000 heights, and 20 a second.
        assert!(allows(observed_height, &record, 1000 + 10_000 + 60 * 20));
        assert!(!allows(observed_height, &record, 1000 + 10_000 + 60 * 20 + 1));
        assert!(!allows(observed_height, &record, i64::MAX));
    }

    #[test]
    fn a_record_that_is_old_goes_no_further_than_others_could_have() {
        let day = UnixMillis(NOW.0 - 86_400_000);
        let record = Record::at_mark(Mark::signed(fields(900, 86_400)), day);
        let far = fields(1_000_000, 0);
        let chain = crate::types::ChainId::new("c-1").unwrap();
        assert!(
            decide(&record, &chain, &far, NOW, JumpLimit::default()).is_ok(),
            "by its own time"
        );
        let observed_height = ObservedHeight::of(&fields(1000, 10));
        assert!(!allows(observed_height, &record, 1_000_000));
        assert!(allows(observed_height, &record, 11_000));
        // One as old as the record says nothing that the record does not.
        assert!(allows(ObservedHeight::of(&fields(901, 86_400)), &record, 1_000_000));
    }

    #[test]
    fn what_the_own_record_is_above_or_at_is_left_to_the_rule() {
        let record = Record::at_mark(Mark::signed(fields(2000, 60)), NOW);
        let observed_height = ObservedHeight::of(&fields(1000, 0));
        assert!(allows(observed_height, &record, 2000) && allows(observed_height, &record, 1));
        assert!(allows(observed_height, &record, i64::MAX), "the rule denies it by its own credit");
    }

    #[test]
    fn a_part_of_a_second_counts_as_such() {
        let record = Record::never_signed(NOW);
        let at = Timestamp::new(1_699_999_999, 900_000_000).unwrap();
        let observed_height = ObservedHeight::of(&fields(1000, 0).with_timestamp(at));
        assert!(allows(observed_height, &record, 11_002), "a tenth of a second ago");
        assert!(!allows(observed_height, &record, 11_003));
    }

    #[test]
    fn timestamps_of_any_year_are_no_harm() {
        let record = Record::never_signed(NOW);
        for seconds in [Timestamp::GO_ZERO.seconds(), -1, 0, 253_402_300_799] {
            let at = Timestamp::new(seconds, 999_999_999).unwrap();
            let observed_height = ObservedHeight::of(&fields(5, 0).with_timestamp(at));
            assert!(allows(observed_height, &record, 10_005));
        }
    }

    #[test]
    fn the_higher_of_two_counts() {
        let [low, high] = [5, 6].map(|height| ObservedHeight::of(&fields(height, 0)));
        assert_eq!([low.or(Some(high)), high.or(Some(low)), low.or(None)], [high, high, low]);
    }
}
