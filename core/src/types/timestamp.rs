//! The timestamps in votes, and the wall-clock time that the height-jump rule uses.

use std::time::{SystemTime, UNIX_EPOCH};

/// A `google.protobuf.Timestamp` from CometBFT. It is signed as received, with nanosecond
/// precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp {
    seconds: i64,
    nanos: i32,
}

/// Milliseconds since the Unix epoch on this machine's wall clock. The clock may jump, so no safety
/// rule depends on it alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

/// A time before 1970 counts as 1970.
impl From<SystemTime> for UnixMillis {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Why a timestamp is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimestampError {
    /// gogoproto refuses nanoseconds outside one second.
    #[error("the nanoseconds value {0} is not between 0 and 999999999")]
    Nanos(i32),
    /// gogoproto refuses times outside the years 1 to 9999.
    #[error("the seconds value {0} is outside the years 1 to 9999")]
    Seconds(i64),
}

impl Timestamp {
    /// Go's zero time (year 1), which is the time of a request without a timestamp.
    pub const GO_ZERO: Self = Self { seconds: -62_135_596_800, nanos: 0 };
    /// The first second after year 9999.
    const END_SECONDS: i64 = 253_402_300_800;

    /// Validates a timestamp.
    ///
    /// # Errors
    /// [`TimestampError`] outside the years 1 to 9999, or with nanoseconds outside one second.
    pub const fn new(seconds: i64, nanos: i32) -> Result<Self, TimestampError> {
        if nanos < 0 || nanos > 999_999_999 {
            return Err(TimestampError::Nanos(nanos));
        }
        if seconds < Self::GO_ZERO.seconds || seconds >= Self::END_SECONDS {
            return Err(TimestampError::Seconds(seconds));
        }
        Ok(Self { seconds, nanos })
    }

    /// Whole seconds since the Unix epoch.
    pub const fn seconds(self) -> i64 {
        self.seconds
    }

    /// Nanoseconds within the second.
    pub const fn nanos(self) -> i32 {
        self.nanos
    }

    /// Converts to wall-clock time, rounded down to whole seconds. Returns `None` for times before
    /// 1970, including Go's zero time.
    pub fn unix_millis(self) -> Option<UnixMillis> {
        u64::try_from(self.seconds).ok().map(|seconds| UnixMillis(seconds * 1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_accepts_only_the_range_that_go_can_encode() {
        assert!(Timestamp::new(-62_135_596_800, 0).is_ok());
        assert_eq!(
            Timestamp::new(-62_135_596_801, 0),
            Err(TimestampError::Seconds(-62_135_596_801))
        );
        assert!(Timestamp::new(253_402_300_799, 999_999_999).is_ok());
        assert!(Timestamp::new(253_402_300_800, 0).is_err());
        assert!(Timestamp::new(i64::MAX, 0).is_err());
        assert_eq!(Timestamp::GO_ZERO.unix_millis(), None);
        assert_eq!(Timestamp::new(3, 9).unwrap().unix_millis(), Some(UnixMillis(3000)));
        assert_eq!(Timestamp::new(0, -1), Err(TimestampError::Nanos(-1)));
        assert_eq!(Timestamp::new(0, 1_000_000_000), Err(TimestampError::Nanos(1_000_000_000)));
    }
}
