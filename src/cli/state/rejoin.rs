//! `state rejoin`.

use super::{confirm, now};
use crate::cli::Failure;
use crate::cli::provision::write_empty_state;
use crate::home::{Home, identity_of};

const WORD: &str = "rejoin";

/// Create a new state for a cosigner whose state/ is lost; the other cosigners restore its content
///
/// For a lost disk or a replaced machine: put cosigner.toml, cluster.toml and the backup of
/// keys/ into a home without state/, run this command, and start the node. It asks the others what this cosigner has
/// signed, and takes the highest watermark that they know. It signs nothing until enough of them have answered;
/// `/readyz` names those that are missing.
///
/// Stop the old machine for good first. Never do this while the state of another cosigner is lost, too: the
/// others may then not know all that was signed, and the start is blocked or could sign something again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner state rejoin --home /var/lib/cosigner")]
pub(in crate::cli) struct Args {}

pub(super) fn run(home: &Home, _: &Args) -> Result<(), Failure> {
    let path = home.state();
    if path.exists() {
        return Err(Failure::refused(format!(
            "{}: there is a state already. If it is whole and this cosigner's own, start the cosigner: it asks the others \
             by itself. If it cannot be used, move it out of the home first, and never bring it back",
            path.display()
        )));
    }
    let Some((me, certificate)) = identity_of(home)? else {
        return Err(Failure::refused(
            "this node signs alone: no other cosigner knows what it has signed. Make a new home with `cosigner init`, and for \
             --state-height take a height that the chain has not reached",
        ));
    };
    confirm(
        format_args!(
            "Member {me} gets a new, empty state. The other cosigners will tell it at its start what it has signed.\n\
         The old machine and every copy of this home must be stopped for good, and no other cosigner's state may be lost or older.\n\
         Type {WORD} to go on: "
        ),
        WORD,
    )?;
    write_empty_state(home, me, certificate, now())?;
    crate::cli::print(&format!(
        "Member {me} has a new state. Start it: it signs when enough of the others have answered.\n"
    ))
}
