//! What the operator should do after an error.

use super::request::{Program, Request};

/// How far the cutover is known to have come.
#[derive(Clone, Debug)]
pub(super) enum Advice {
    Unchanged,
    /// The marker exists, and the key is not known to be active.
    Unfinished,
    /// Only an abort of this request helps.
    Abort(Box<Request>),
    Active,
}

impl Advice {
    pub(super) fn text(&self, request: &Request) -> String {
        const UNFINISHED: &str = "The cutover is unfinished, and the validator may be missing \
            blocks. DO NOT START the old signer.";
        const AGAIN: &str = "Fix the error and run the same command again";

        match self {
            Self::Unchanged => {
                "This run has changed nothing. Fix the error and run the command again.".into()
            }
            Self::Unfinished => format!("{UNFINISHED}\n{AGAIN}, or add --abort to give up."),
            Self::Abort(started) => {
                format!("{UNFINISHED}\nAbort it with:\n  {} --abort", started.command())
            }
            Self::Active if request.program == Program::Cometbft => format!(
                "The key is ACTIVE on the cosigners. The node must never run without \
                 priv_validator_laddr.\n{AGAIN}."
            ),
            Self::Active => format!(
                "The key is ACTIVE on the cosigners. If an old signer can still sign this chain, \
                 stop it NOW, permanently.\n{AGAIN}."
            ),
        }
    }
}
