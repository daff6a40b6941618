//! Membership changes: one operator proposes a change, each operator approves it on their own
//! machine, and new machines join.

pub(in crate::cli) mod approve;
pub(in crate::cli) mod invitation;
pub(in crate::cli) mod join;
pub(in crate::cli) mod propose;

use crate::cli::Failure;
use crate::home::{Home, KnownMembers, known_members};
use crate::node::{ChangeRequest, ControlReply, ControlRequest};

fn members(home: &Home) -> Result<KnownMembers, Failure> {
    known_members(home)?
        .ok_or_else(|| Failure::usage("this is a standalone signer, so it has no member list"))
}

/// Sends a request to the running cosigner.
pub(in crate::cli) fn ask(home: &Home, request: ChangeRequest) -> Result<ControlReply, Failure> {
    crate::cli::common::running::ask(home, &ControlRequest::Change(request))
}
