//! Describes watermarks, in refusals and in the results of commands.

use cosigner_core::types::Hrs;
use cosigner_core::watermark::{Mark, is_floor};

pub const HANDED_OVER_HINT: &str = "handed over to another signer. Nothing is signed. To take \
     it back, permanently stop that signer first, then pass its final state to `cosigner begin`";

/// Describes a watermark for the operator, and notes if its signed content is unknown.
pub fn describe_mark(mark: Option<&Mark>) -> String {
    let text = describe_hrs(mark.map(Mark::hrs));
    match mark {
        Some(mark) if mark.fields().is_none() && !is_floor(mark.hrs()) => {
            format!("{text}, signed content unknown")
        }
        _ => text,
    }
}

/// Describes the height, round and step of a watermark for the operator.
pub fn describe_hrs(hrs: Option<Hrs>) -> String {
    match hrs {
        None => "never signed".to_owned(),
        Some(hrs) if is_floor(hrs) => {
            format!("watermark {}/max, nothing at or below this height is signed", hrs.height)
        }
        Some(hrs) => format!("watermark {hrs}"),
    }
}
