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

/// Make this machine a member whose own machine is lost, and for whose keys/ there is no backup
///
/// Put the cluster.toml of another cosigner into a home with nothing else, and its certificates.toml if it has one. This
/// command makes the rest: an identity that the others accept after one command on each, and a state that they restore.
/// Then `cosigner reshare`, on another cosigner, gives this one a share with all others; no vote waits for any of it.
///
/// Stop the lost machine for good first, if it still runs. With a backup of keys/, use `cosigner state rejoin` instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member replace 3 --home /var/lib/cosigner

Exit codes: 0 done; 1 the disk failed; 2 bad usage, or no member list; 3 the home belongs to a node already.")]
pub(in crate::cli) struct Args {
    /// The number of the lost member
    #[arg(value_name = "ID", value_parser = member)]
    member: MemberId,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let (root, me) = (home.root().display(), args.member);
    let cluster = list_of_another(home)?;
    let lost = place_of(&cluster, me)?;
    confirm(
        format_args!(
            "This machine becomes member {me}, with a new identity and without a share. The machine that was member {me} must be \
         stopped for good.\nType {WORD} to go on: "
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
            "The others look for member {me} at {address}. If this machine has another address, set `addresses` of [node] in \
             their cosigner.toml, and run `cosigner reload` there."
        ),
        format!("Start this one: cosigner start --home {root}"),
        "When `cosigner status` shows it as up, run `cosigner reshare` on another cosigner. It gives this one a share of each \
         split key."
            .to_owned(),
        SERVE.to_owned(),
    ]);
    print(&format!("This is member {me} now.\n{steps}"))
}

/// What is left when a member has got its share.
pub(super) const SERVE: &str = "Add the validators to cosigner.toml here, where each [[chain]] is now, run `cosigner reload`, and run `cosigner backup` on each cosigner.";

/// The member list in a home that has nothing else of a node.
pub(super) fn list_of_another(home: &Home) -> Result<Cluster, Failure> {
    check_absent([home.cosigner_toml(), home.keys(), home.state()], "--home")?;
    if !home.cluster_toml().exists() {
        return Err(Failure::usage(format!(
            "{} has no cluster.toml: copy it from another cosigner, with certificates.toml if there is one",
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
        Failure::usage(format!("there is no member {member} in cluster.toml, only {known}"))
    })?;
    Ok(Cosigner { id: member, ..place })
}
