//! The reasons for which the double-sign rule denies a request.

use crate::types::{Height, Hrs, Round, Step};

/// Why the rule denies a request. Each reason carries both sides of the comparison. The texts match
/// CometBFT's `privval/file.go` wherever it has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// Something was signed at a greater height.
    #[error("height regression. Got {asked}, last height {recorded}")]
    HeightRegression {
        /// The requested height.
        asked: Height,
        /// Height of the watermark.
        recorded: Height,
    },
    /// Something was signed in a greater round of this height.
    #[error("round regression at height {height}. Got {asked}, last round {recorded}")]
    RoundRegression {
        /// The height of both the request and the watermark.
        height: Height,
        /// The requested round.
        asked: Round,
        /// Round of the watermark.
        recorded: Round,
    },
    /// Something was signed at a greater step of this round.
    #[error("step regression at height {height} round {round}. Got {asked}, last step {recorded}")]
    StepRegression {
        /// The height of both the request and the watermark.
        height: Height,
        /// The round of both the request and the watermark.
        round: Round,
        /// The requested step.
        asked: Step,
        /// Step of the watermark.
        recorded: Step,
    },
    /// Something else was signed at exactly this height, round and step.
    #[error("conflicting data")]
    ConflictingData {
        /// Height, round and step of both the request and the watermark.
        hrs: Hrs,
        /// The recorded content, as sign bytes in the standard encoding.
        recorded: Vec<u8>,
    },
    /// Something was signed at exactly this height, round and step, but its content is unknown.
    #[error(
        "already signed by the previous signer or before this watermark was created \
         (no SignBytes found)"
    )]
    BytesUnknown {
        /// The height, round and step.
        hrs: Hrs,
    },
    /// The height is further ahead than time since the last signature allows.
    #[error(
        "height {asked} is too far ahead of {recorded} (currently allowed: up to {allowed}). If \
         the chain really is at that height, stop the cosigner and run \
         `cosigner state raise --height H`"
    )]
    HeightJump {
        /// The requested height.
        asked: Height,
        /// Height of the watermark.
        recorded: Height,
        /// The greatest height that is allowed now.
        allowed: Height,
    },
    /// The height is above the operator's ceiling, or the key is inactive because another signer
    /// may be using it.
    #[error("{}", above_ceiling(*asked, *ceiling))]
    CeilingReached {
        /// The requested height.
        asked: Height,
        /// The ceiling.
        ceiling: Height,
    },
    /// Too many different vote extensions were requested at one height and round.
    #[error("more than {limit} different vote extensions at {hrs}")]
    TooManyExtensions {
        /// The height, round and step.
        hrs: Hrs,
        /// The maximum number of different extensions.
        limit: u32,
    },
}

/// Explains a ceiling denial. An inactive key has an effective ceiling of height 1.
fn above_ceiling(asked: Height, ceiling: Height) -> String {
    const ADVICE: &str = "`cosigner status` shows how to continue";
    if ceiling == Height::FIRST {
        return format!(
            "the key is staged, suspended or was handed over to another signer, so later \
             signatures are unknown (ceiling_reached). {ADVICE}"
        );
    }

    format!("signing is paused, and height {asked} is above the ceiling {ceiling}. {ADVICE}")
}

impl Denial {
    /// The names of all reasons.
    pub const REASONS: [&'static str; 8] = [
        "height_regression",
        "round_regression",
        "step_regression",
        "conflicting_data",
        "bytes_unknown",
        "height_jump",
        "ceiling_reached",
        "too_many_extensions",
    ];

    /// Whether the node merely requested a step that is already past. This is normal after a node
    /// restart and needs no action.
    pub const fn is_common(&self) -> bool {
        matches!(
            self,
            Self::HeightRegression { .. }
                | Self::RoundRegression { .. }
                | Self::StepRegression { .. }
                | Self::BytesUnknown { .. }
        )
    }

    /// The name in the logs and the status.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::HeightRegression { .. } => "height_regression",
            Self::RoundRegression { .. } => "round_regression",
            Self::StepRegression { .. } => "step_regression",
            Self::ConflictingData { .. } => "conflicting_data",
            Self::BytesUnknown { .. } => "bytes_unknown",
            Self::HeightJump { .. } => "height_jump",
            Self::CeilingReached { .. } => "ceiling_reached",
            Self::TooManyExtensions { .. } => "too_many_extensions",
        }
    }
}
