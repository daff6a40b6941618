//! Membership changes: one operator proposes a change, each operator approves it on their own
//! machine, and new machines join.

pub(in crate::cli) mod approve;
pub(in crate::cli) mod invitation;
pub(in crate::cli) mod join;
pub(in crate::cli) mod propose;

use cosigner_home::Home;
use cosigner_home::load::{KnownMembers, known_members};

use crate::cli::Failure;

fn members(home: &Home) -> Result<KnownMembers, Failure> {
    known_members(home)?
        .ok_or_else(|| Failure::usage("this is a standalone signer, so it has no member list"))
}
