//! Changing the members of a cluster: one operator proposes, each approves on his own machine, and new machines join.

pub(super) mod approve;
pub(super) mod invitation;
pub(super) mod join;
pub(super) mod propose;

use super::Failure;
use super::running::no_reply;
use crate::home::{Home, KnownMembers, known_members};
use crate::node::{ChangeRequest, ControlReply, ControlRequest, ask_node};

fn members(home: &Home) -> Result<KnownMembers, Failure> {
    known_members(home)?
        .ok_or_else(|| Failure::usage("this node signs alone: it has no other members"))
}

/// Asks the running node.
pub(super) fn ask(home: &Home, request: ChangeRequest) -> Result<ControlReply, Failure> {
    let reply = ask_node(home, &ControlRequest::Change(request));
    match reply.map_err(|why| no_reply(home, &why, "Its log shows what it does"))? {
        ControlReply::Unfit { why } if why.starts_with("malformed request") => {
            Err(Failure::failed(
                "the running node is of an earlier release, which does not know this: restart it",
            ))
        }
        ControlReply::Unfit { why } => Err(Failure::usage(why)),
        ControlReply::Failed { why } => Err(Failure::failed(why)),
        reply => Ok(reply),
    }
}
