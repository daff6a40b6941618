//! The calls between the keepers. Their JSON is a released format.

use std::time::Duration;

use cosigner_core::types::{ChainId, Height};
use cosigner_core::watermark::Record;
use serde::{Deserialize, Serialize};

use super::VoteEvidence;
use crate::custody::{BeginReply, ChainProposal, FirstUse, HolderReport, Rename, RenameReport};
use crate::peer_call;

/// How long a peer may take to answer from memory.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a cosigner may take to report its state, which it must first write to disk.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer, because a cosigner collects the reports of all holders before it applies a proposal.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// A cosigner collects all reports, and then makes several synchronous writes.
const ADD_TIMEOUT: Duration = Duration::from_secs(8);

/// Asks a peer how far it has come with activating a chain's key.
#[derive(Serialize, Deserialize)]
pub struct ReportActivation(pub(super) ChainId);
peer_call!(ReportActivation: "report_activation" => BeginReply, PEER_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct ReportKey(pub(super) ChainId);
peer_call!(ReportKey: "report_key" => HolderReport, REPORT_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct OpenProposals;
peer_call!(OpenProposals: "open_proposals" => Vec<ChainProposal>, REPORT_TIMEOUT);

/// Carries the default ceiling for a pause without a height, so that all holders set the same
/// ceiling.
#[derive(Serialize, Deserialize)]
pub struct ApplyProposal(pub(super) ChainProposal, pub(super) i64);
peer_call!(ApplyProposal: "apply_proposal" => bool, APPLY_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct RemoveHere(pub(super) ChainId);
peer_call!(RemoveHere: "remove_chain" => Result<(), String>, APPLY_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct StoreFirstUse(pub(super) ChainId, pub(super) FirstUse);
peer_call!(StoreFirstUse: "store_first_use" => bool, REPORT_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct ReportRename(pub(super) Rename);
peer_call!(ReportRename: "report_rename" => RenameReport, REPORT_TIMEOUT);

#[derive(Serialize, Deserialize)]
pub struct OpenRenames;
peer_call!(OpenRenames: "open_renames" => Vec<Rename>, REPORT_TIMEOUT);

/// Asks the receiver to add the new ID, if it finds the rename agreed.
#[derive(Serialize, Deserialize)]
pub struct ApplyRename(pub(super) Rename);
peer_call!(ApplyRename: "apply_rename" => bool, ADD_TIMEOUT);

/// Lifts a suspension above this height, if one is given, and reports the state of the key.
#[derive(Serialize, Deserialize)]
pub struct ResumeKey(pub(super) ChainId, pub(super) Option<i64>);
peer_call!(ResumeKey: "resume" => KeyReport: "key", REPORT_TIMEOUT);

/// The state of a chain's key on one cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    pub is_active: bool,
    pub suspended_at: Option<i64>,
    /// The height of its watermark.
    pub height: Option<i64>,
    /// The height of the highest vote that is not known to be the cosigners' own.
    #[serde(default)]
    pub seen_height: Option<i64>,
    /// The height of a double sign for which a block has evidence.
    #[serde(default)]
    pub double_sign_height: Option<i64>,
}

impl KeyReport {
    pub fn new(record: &Record, seen: &VoteEvidence) -> Self {
        Self {
            is_active: record.state().is_active(),
            suspended_at: record.suspended_at().map(Height::get),
            height: record.hrs().map(|hrs| hrs.height.get()),
            seen_height: seen.highest.map(|hrs| hrs.height.get()),
            double_sign_height: seen.double_sign_height.map(Height::get),
        }
    }
}
