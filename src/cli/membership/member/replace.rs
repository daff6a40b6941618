//! `member replace`: sets up this machine to replace a lost cosigner that has no backup.

use cosigner_home::Home;
use cosigner_home::commands::provision::{
    check_absent, create_pending_identity, listed_cosigner, read_pending_identity,
    remove_pending_identity, write_joining,
};

use crate::cli::common::hooks::HOOKS;
use crate::cli::common::values::{member, now};
use crate::cli::provision::{next_steps, start_step};
use crate::cli::state::confirm;
use crate::cli::{Failure, Outcome};
use crate::types::{Cluster, MemberId, name_members};

const CONFIRMATION_WORD: &str = "replace";

/// Set up this machine to replace a lost cosigner that has no backup
///
/// Prefer `cosigner invite`, `cosigner join` and `cosigner propose --replace`. Use this command
/// only if a remaining cosigner is offline. If you have a backup, use `cosigner restore` instead,
/// or `cosigner state rejoin` for a copy of keys/.
///
/// If the lost cosigner is still running, stop and disable it first. Copy cluster.toml from another
/// cosigner into an empty home directory, along with certificates.toml if it exists. This command
/// then creates a new identity, which you accept with one command on each of the other cosigners.
/// The state is recovered from them.
///
/// Finally, run `cosigner reshare` on another cosigner to give all cosigners new shares. Signing
/// continues throughout.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member replace 3 --home /var/lib/cosigner

Exit codes: 0 done; 1 disk error; 2 bad usage, or no member list; 3 the home directory is already
set up.")]
pub(in crate::cli) struct Args {
    /// Member ID of the lost cosigner
    #[arg(value_name = "ID", value_parser = member)]
    member: MemberId,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let me = args.member;
    let cluster = read_copied_list(home)?;
    let lost = listed_cosigner(&cluster, me)?;

    confirm(
        format_args!(
            "This machine will become cosigner {me}, with a new identity and no share. The \
             previous cosigner {me} must be stopped and must never run again.\n\
             Type {CONFIRMATION_WORD} to continue: "
        ),
        CONFIRMATION_WORD,
    )?;

    let identity = match read_pending_identity(home)? {
        Some(identity) => identity,
        None => create_pending_identity(home, HOOKS)?,
    };
    write_joining(home, &lost, &identity, &cluster, now(), HOOKS)?;
    remove_pending_identity(home)?;

    let pin = identity.pin();
    let address = &lost.address;
    let others = name_members(cluster.members().keys().filter(|member| **member != me));
    let steps = next_steps(&[
        format!("On {others}, run\n  cosigner certificate accept {me} {pin}"),
        format!(
            "The other cosigners expect cosigner {me} at {address}. If this machine has a \
             different address, set `addresses` under [node] in their cosigner.toml, and run \
             `cosigner reload` there."
        ),
        start_step(home.root()),
        "When `cosigner status` shows this cosigner as up, run `cosigner reshare` on another \
         cosigner. That gives this cosigner a share of each split key."
            .to_owned(),
        CONNECT_NODES_STEP.to_owned(),
    ]);
    Outcome::Changed.report(&format!("This machine is now cosigner {me}.\n{steps}"))
}

/// The operator's last step after a new cosigner has received its share.
pub(super) const CONNECT_NODES_STEP: &str = "Add a [[validator]] table for each [[chain]] in this cosigner's \
    cosigner.toml, and run `cosigner reload`. Then run `cosigner backup` on each cosigner.";

/// Reads the member list that was copied from another cosigner. Fails if the home directory already
/// has settings, keys or state.
pub(super) fn read_copied_list(home: &Home) -> Result<Cluster, Failure> {
    check_absent([home.cosigner_toml(), home.keys(), home.state()], "--home")?;
    if !home.cluster_toml().exists() {
        return Err(Failure::usage(format!(
            "{} has no cluster.toml. Copy it from another cosigner, along with certificates.toml \
             if it exists",
            home.root().display()
        )));
    }
    Ok(home.cluster()?)
}
