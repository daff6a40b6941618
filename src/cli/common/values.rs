//! Heights, times and signatures, as several commands read or check them.

use std::time::SystemTime;

use crate::types::{Height, MemberId, UnixMillis};

/// Parses a member ID for clap.
pub(in crate::cli) fn member(text: &str) -> Result<MemberId, String> {
    let number: u64 = text.parse().map_err(|_| "expected a member ID, such as 2".to_owned())?;
    MemberId::new(number).map_err(|error| error.to_string())
}

pub(in crate::cli) const STAGED_HINT: &str =
    "nothing is signed until you activate the key with `cosigner begin`";

/// The current wall-clock time.
pub(in crate::cli) fn now() -> UnixMillis {
    SystemTime::now().into()
}

/// Parses a height for clap. Zero is invalid, because `--never-signed` covers that case.
pub(in crate::cli) fn parse_height(text: &str) -> Result<Height, String> {
    match text.parse::<i64>().map(Height::new) {
        Ok(Ok(height)) if height.get() > 0 => Ok(height),
        _ => Err(format!(
            "a height must be a number from 1 to {}, in digits only. If the key has never signed, \
             use --never-signed where the command offers it",
            i64::MAX
        )),
    }
}
