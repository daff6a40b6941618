//! The `give_up_after` setting.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::ValueError;

/// The longest finite value. For anything longer, the operator sets "never".
const MAX_GIVE_UP_AFTER: Duration = Duration::from_secs(3600);

/// How long a chain's requests may keep failing before the node gets an immediate error reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GiveUp {
    /// Give up after this long without a successful request.
    After(Duration),
    /// Never give up. A node does not retry a refused vote, so a chain that needs the vote would
    /// halt.
    #[default]
    Never,
}

impl fmt::Display for GiveUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never => f.write_str("never"),
            Self::After(after) if after.subsec_millis() == 0 => write!(f, "{}s", after.as_secs()),
            Self::After(after) => write!(f, "{}ms", after.as_millis()),
        }
    }
}

impl FromStr for GiveUp {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text == "never" {
            return Ok(Self::Never);
        }

        let invalid_format = || {
            ValueError::new(format!(
                "{text:?} is not a duration; use a value such as \"3s\", \"1500ms\", \"1m\" or \
                 \"never\""
            ))
        };

        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at_checked(digits).ok_or_else(invalid_format)?;
        let number: u64 = number.parse().map_err(|_| invalid_format())?;
        let millis = match unit {
            "ms" => 1,
            "s" => 1000,
            "m" => 60_000,
            _ => return Err(invalid_format()),
        };

        let after = Duration::from_millis(number.saturating_mul(millis));
        if after.is_zero() || after > MAX_GIVE_UP_AFTER {
            return Err(ValueError::new(format!(
                "{text:?} is not between 1ms and 1h; for no limit, use \"never\""
            )));
        }

        Ok(Self::After(after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_parses_units_and_never() {
        assert_eq!("3s".parse(), Ok(GiveUp::After(Duration::from_secs(3))));
        assert_eq!("1500ms".parse(), Ok(GiveUp::After(Duration::from_millis(1500))));
        assert_eq!("2m".parse(), Ok(GiveUp::After(Duration::from_secs(120))));
        assert_eq!("never".parse(), Ok(GiveUp::Never));
        for text in ["3s", "1500ms", "3600s", "never"] {
            assert_eq!(text.parse::<GiveUp>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn malformed_or_out_of_range_duration_is_refused() {
        for text in ["", "3", "s", "-3s", "3 s", "3h", "three", "é"] {
            let error = text.parse::<GiveUp>().unwrap_err().to_string();
            assert!(error.starts_with(&format!("{text:?} is not a duration")), "{error}");
        }

        for text in ["0s", "61m", "18446744073709551615m"] {
            let error = text.parse::<GiveUp>().unwrap_err().to_string();
            assert!(error.starts_with(&format!("{text:?} is not between 1ms and 1h")), "{error}");
        }
    }
}
