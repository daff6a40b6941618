//! Changing the members of a cluster: one operator proposes, each approves on his own machine, and new machines join.

pub(super) mod approve;
pub(super) mod invitation;
pub(super) mod join;
pub(super) mod propose;

use super::Failure;
use crate::home::{Home, KnownMembers, known_members};
use crate::node::{ChangeRequest, ControlReply, ControlRequest};

fn members(home: &Home) -> Result<KnownMembers, Failure> {
    known_members(home)?
        .ok_or_else(|| Failure::usage("this is a standalone signer, so it has no member list"))
}

/// Asks the running node.
pub(super) fn ask(home: &Home, request: ChangeRequest) -> Result<ControlReply, Failure> {
    super::running::ask(home, &ControlRequest::Change(request))
}
