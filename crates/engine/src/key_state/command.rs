//! The request that a command line sends to its cosigner, and the progress that it gets back.

use std::time::Duration;

use cosigner_core::added_key::KeyOrigin;
use cosigner_core::types::{ChainId, Hrs};
use cosigner_core::watermark::ledger::Occasion;
use serde::{Deserialize, Serialize};

use crate::call;
use crate::call::CallError;
use crate::chain::RpcUrls;
use crate::custody::{Action, ChainAction, LastSigned};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub chain: ChainId,
    pub command: Command,
    pub rpc: Option<RpcChoice>,
    /// The value of `--stopped-at`.
    pub stopped_at: Option<i64>,
    /// The value of `begin --recovery`.
    pub recovery_id: Option<u64>,
    /// The flags of a rename after a cluster recovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<KeyOrigin>,
    /// What is left of `--wait`.
    pub wait: Option<Duration>,
    /// Whether an operator is at a terminal.
    pub is_interactive: bool,
    /// Present if the request is sent again, because the cosigner has restarted.
    pub checkpoint: Option<Checkpoint>,
}
call!(Request: "key_command" => Progress: "progress");

impl Request {
    /// A request from a script, without flags.
    pub const fn new(chain: ChainId, command: Command) -> Self {
        Self {
            chain,
            command,
            rpc: None,
            stopped_at: None,
            recovery_id: None,
            origin: None,
            wait: None,
            is_interactive: false,
            checkpoint: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    Begin(StartingPoint),
    Pause(Option<i64>),
    Resume(SignedSince),
    Export {
        /// With `--json`, nobody sees a warning that the state may be outdated.
        shows_warnings: bool,
    },
    Remove,
    /// Removes the chain wherever that needs no approvals.
    FinishRemoval,
    Rename(ChainId),
    /// Approves what another cosigner's operator has proposed.
    Approve(ChainAction),
}

/// Where `begin` takes the old signer's last signature from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StartingPoint {
    /// The highest state in the old signer's files.
    Files(LastSigned),
    Height {
        height: i64,
        may_be_far_ahead: bool,
    },
    Chain,
    /// The state that another cosigner's operator has approved.
    Proposed(LastSigned),
}

/// What another signer may have signed while the key was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignedSince {
    Nothing,
    UpTo(i64),
    /// The operator did not say, so the height must be read from the chain.
    Unknown,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RpcChoice {
    pub urls: RpcUrls,
    /// Nodes from `--rpc` must answer. Those from the settings may have stopped with another
    /// signer.
    pub is_from_flag: bool,
}

/// What a command must not forget when its cosigner restarts. The command line keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The stops that the command may lift.
    pub(super) occasion: Option<Occasion>,
    /// Whether the key was suspended. `resume` then leaves a pause in place.
    pub(super) was_suspended: bool,
    /// Whether the command may have taken effect.
    pub(super) has_acted: bool,
    /// Whether `approve --withdraw` has run since the command started.
    pub(super) is_cancelled: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// Shows that the cosigner is not frozen.
    Heartbeat,
    Note(String),
    Checkpoint(Checkpoint),
    /// The cosigner is waiting for yes or no.
    Prompt(Prompt),
    /// The last message.
    Finished(Result<Conclusion, CommandFailure>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Prompt {
    Approve(Action),
    Confirm(String),
    /// Does the output file already have this state? It is `None` before the handover.
    HasState(Option<String>),
}

/// The result of a successful command, with the text for the operator.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conclusion {
    Unchanged(String),
    Changed(String),
    Pending(String),
    /// A removal has worked without the offline cosigners. The reloads may wait for their return.
    PartlyRemoved(String),
    /// No cosigner can sign after `last`. `state_file` is `None` if the output file has it already.
    Exported {
        last: Option<Hrs>,
        state_file: Option<String>,
    },
}

/// One variant for each exit code.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandFailure {
    /// A later attempt may succeed.
    Failed(String),
    /// The command is invalid, or does not apply to the key's state.
    Usage(String),
    /// A refusal for safety.
    Refused(String),
}

impl From<CallError> for CommandFailure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Rejected(reason) => Self::Usage(reason),
            error => Self::Failed(error.to_string()),
        }
    }
}
