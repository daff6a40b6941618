//! `member replace`.

use super::{make_identity, new_identity};
use crate::cli::leader::member;
use crate::cli::provision::{Cosigner, check_absent, cosigners, next_steps, write_joining};
use crate::cli::state::{confirm, now};
use crate::cli::{Failure, print};
use crate::config::HostPort;
use crate::home::Home;
use crate::types::{Cluster, MemberId, name_members};

const WORD: &str = "replace";

/// Set up this machine to replace a lost cosigner that has no backup
///
/// Prefer `cosigner invite`, `cosigner join` and `cosigner propose --replace`. Use this command
/// only if a remaining cosigner is offline or is running an older release. If you have a backup,
/// use `cosigner restore` instead, or `cosigner state rejoin` for a copy of keys/.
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

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (root, me) = (home.root().display(), args.member);
    let cluster = list_of_another(home)?;
    let lost = place_of(&cluster, me)?;
    confirm(
        format_args!(
            "This machine will become cosigner {me}, with a new identity and no share. The \
             previous cosigner {me} must be stopped and must never run again.\n\
             Type {WORD} to continue: "
        ),
        WORD,
    )?;
    let identity = match new_identity(home)? {
        Some(identity) => identity,
        None => make_identity(home)?,
    };
    write_joining(home, &lost, &identity, &cluster, now())?;
    super::forget_new_identity(home)?;
    let (pin, address) = (identity.pin(), &lost.address);
    let others = name_members(cluster.members().keys().filter(|member| **member != me));
    let steps = next_steps(&[
        format!("On {others}, run\n  cosigner certificate accept {me} {pin}"),
        format!(
            "The other cosigners expect cosigner {me} at {address}. If this machine has a \
             different address, set `addresses` under [node] in their cosigner.toml, and run \
             `cosigner reload` there."
        ),
        format!("Start this cosigner: cosigner start --home {root}"),
        "When `cosigner status` shows this cosigner as up, run `cosigner reshare` on another \
         cosigner. That gives this cosigner a share of each split key."
            .to_owned(),
        SERVE.to_owned(),
    ]);
    print(&format!("This machine is now cosigner {me}.\n{steps}"))
}

/// What is left when a member has got its share.
pub(super) const SERVE: &str = "Add a [[validator]] table for each [[chain]] in this cosigner's \
    cosigner.toml, and run `cosigner reload`. Then run `cosigner backup` on each cosigner.";

/// The member list in a home that has nothing else of a node.
pub(super) fn list_of_another(home: &Home) -> Result<Cluster, Failure> {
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

pub(in crate::cli) fn place_of(cluster: &Cluster, member: MemberId) -> Result<Cosigner, Failure> {
    let addresses = cluster.members().values().map(|member| member.address.parse::<HostPort>());
    let addresses: Vec<HostPort> = addresses.collect::<Result<_, _>>().map_err(Failure::usage)?;
    // Which of them share a machine was said when they were made.
    let places = cosigners(&addresses, "", &mut Vec::new())?;
    let place = places.into_iter().zip(cluster.members().keys()).find(|(_, id)| **id == member);
    let (place, _) = place.ok_or_else(|| {
        let known = name_members(cluster.members().keys());
        Failure::usage(format!("cluster.toml has no cosigner {member}, only {known}"))
    })?;
    Ok(Cosigner { id: member, ..place })
}
