//! Texts that one process writes and another one interprets.
//!
//! Earlier releases sent some facts only as English text, and they still look for that exact text
//! in what this release sends. The strings in this module are therefore part of the protocol:
//! **rewording one breaks rolling upgrades**. No other module may branch on the text of a message
//! that `cosigner` wrote; it converts the text here, on receipt.

use cosigner_core::types::MemberId;

/// Starts a cosigner's answer to a call that it cannot parse.
const UNKNOWN_CALL: &str = "it does not know this step";

/// Starts the control socket's answer to a request that it cannot parse.
const UNKNOWN_CONTROL_REQUEST: &str = "malformed request";

/// Ends a cosigner's refusal of a reshare that its operator has not approved yet.
pub const AWAITS_OPERATOR: &str = "waits for its own operator: run the same command on it, too";

/// Precedes the member ID in a mismatch that another cosigner has observed.
const OBSERVED_BY: &str = ", says member ";

/// Separates the cause from the remedy in the reason why a cosigner cannot sign.
const BEFORE_REMEDY: &str = ": ";

/// Begins the reason for which a cosigner refuses a node of another chain.
const OTHER_CHAIN: &str = "this signer is configured for chain ";

/// Each begins the denial of a request at or below the watermark.
const WATERMARK_DENIALS: [&str; 5] = [
    "height regression",
    "round regression",
    "step regression",
    "conflicting data",
    "already signed",
];

/// Why another process refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The process runs an earlier release, which does not have this request.
    UnknownRequest,
    /// The cosigner's own operator has yet to approve the reshare.
    AwaitsOperator,
    /// The process understood the request. Its text is only for display.
    Rejected,
}

impl Refusal {
    /// Classifies another cosigner's refusal of a call.
    pub fn from_peer(text: &str) -> Self {
        if text.starts_with(UNKNOWN_CALL) {
            Self::UnknownRequest
        } else if text.ends_with(AWAITS_OPERATOR) {
            Self::AwaitsOperator
        } else {
            Self::Rejected
        }
    }

    /// Classifies a refusal that arrived on the control socket.
    pub fn from_control_socket(text: &str) -> Self {
        if text.starts_with(UNKNOWN_CONTROL_REQUEST) {
            Self::UnknownRequest
        } else {
            Self::Rejected
        }
    }
}

/// The refusal of a peer's call that could not be parsed.
pub fn unknown_call() -> String {
    UNKNOWN_CALL.to_owned()
}

/// The refusal of a control request that could not be parsed.
pub fn unknown_control_request() -> String {
    UNKNOWN_CONTROL_REQUEST.to_owned()
}

/// The refusal of a node's request for chain `asked`, on a connection for chain `ours`.
pub fn other_chain(ours: &str, asked: &str) -> String {
    format!("{OTHER_CHAIN}{ours}, not {asked:?}")
}

/// Whether an error reply to a node has the reason [`other_chain`], after CometBFT's usual prefix.
pub fn is_other_chain(description: &str) -> bool {
    description.split_once(": ").is_some_and(|(_, reason)| reason.starts_with(OTHER_CHAIN))
}

/// Whether an error reply to a node says that a watermark rules out the request.
pub fn is_watermark_denial(description: &str) -> bool {
    let reason = description.split_once(": ").map_or("", |(_, reason)| reason);
    WATERMARK_DENIALS.iter().any(|start| reason.starts_with(start))
}

/// A mismatch between a node and the settings, as it is passed on from the cosigner that observed
/// it.
pub fn observed_by(mismatch: &str, observer: MemberId) -> String {
    format!("{mismatch}{OBSERVED_BY}{observer}")
}

/// Removes what [`observed_by`] added, so that all cosigners' reports of one mismatch are equal.
pub fn without_observer(text: &str) -> &str {
    text.rsplit_once(OBSERVED_BY).map_or(text, |(mismatch, _)| mismatch)
}

/// Why a running cosigner cannot sign for a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inability<'a> {
    /// Completes the sentence "it cannot sign, because …".
    pub cause: &'a str,
    pub remedy: Option<&'a str>,
}

impl<'a> Inability<'a> {
    /// Reads `CAUSE: REMEDY`, or a cause alone.
    pub fn parse(text: &'a str) -> Self {
        match text.split_once(BEFORE_REMEDY) {
            Some((cause, remedy)) => Self { cause, remedy: Some(remedy) },
            None => Self { cause: text, remedy: None },
        }
    }
}

/// The literals here are what released binaries write and look for. Do not update them to match a
/// change above.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_at_or_below_the_watermark_are_recognised() {
        use cosigner_core::types::{Height, Hrs, Round, Step};
        use cosigner_core::watermark::Denial;

        let (height, round, step) = (Height::new(5).unwrap(), Round::MAX, Step::Prevote);
        let hrs = Hrs { height, round, step };
        for denial in [
            Denial::HeightRegression { asked: height, recorded: height },
            Denial::RoundRegression { height, asked: round, recorded: round },
            Denial::StepRegression { height, round, asked: step, recorded: step },
            Denial::ConflictingData { hrs, recorded: Vec::new() },
            Denial::BytesUnknown { hrs },
        ] {
            assert!(is_watermark_denial(&format!("error signing vote: {denial}")), "{denial}");
        }
        assert!(!is_watermark_denial("error signing vote: no quorum"));
    }

    #[test]
    fn an_unknown_call_is_written_and_read_as_earlier_releases_do() {
        let released = "it does not know this step: unknown variant `x`";

        assert_eq!(unknown_call(), "it does not know this step");
        assert_eq!(Refusal::from_peer(released), Refusal::UnknownRequest);
    }

    #[test]
    fn an_unknown_control_request_is_written_and_read_as_earlier_releases_do() {
        let released = "malformed request: unknown variant `x`";

        assert_eq!(unknown_control_request(), "malformed request");
        assert_eq!(Refusal::from_control_socket(released), Refusal::UnknownRequest);
    }

    #[test]
    fn a_missing_approval_is_read_as_earlier_releases_write_it() {
        let released = "waits for its own operator: run the same command on it, too";

        assert_eq!(AWAITS_OPERATOR, released);
        assert_eq!(Refusal::from_peer(released), Refusal::AwaitsOperator);
    }

    #[test]
    fn a_refusal_that_only_quotes_these_texts_is_a_rejection() {
        let quoting = "chain a-1: it does not know this step: malformed request";

        assert_eq!(Refusal::from_peer(quoting), Refusal::Rejected);
        assert_eq!(Refusal::from_control_socket(quoting), Refusal::Rejected);
    }

    #[test]
    fn the_observer_of_a_mismatch_is_written_and_read_as_earlier_releases_do() {
        let released = "it asks for x, says member 2";

        assert_eq!(observed_by("it asks for x", MemberId::new(2).unwrap()), released);
        assert_eq!(without_observer(released), "it asks for x");
        assert_eq!(without_observer("it asks for x"), "it asks for x");
    }

    #[test]
    fn another_chain_is_written_and_read_as_earlier_releases_do() {
        let released = "this signer is configured for chain a, not \"b\"";

        assert_eq!(other_chain("a", "b"), released);
        assert!(is_other_chain(&format!("error signing vote: {released}")));
        assert!(!is_other_chain("error signing vote: conflicting data"));
    }

    #[test]
    fn an_inability_is_split_at_its_first_colon() {
        let with_remedy = Inability { cause: "its disk is full", remedy: Some("run this: df") };
        let without = Inability { cause: "its disk is full", remedy: None };

        assert_eq!(Inability::parse("its disk is full: run this: df"), with_remedy);
        assert_eq!(Inability::parse("its disk is full"), without);
    }
}
