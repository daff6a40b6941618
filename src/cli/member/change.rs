//! `member add`, `member join` and `member remove`: more or fewer members than the cluster began with.

use super::lines::{MemberLine, read_lines};
use super::replace::{SERVE, list_of_another, place_of};
use super::{described, new_identity, text_of};
use crate::cli::leader::member;
use crate::cli::provision::{next_steps, write_joining};
use crate::cli::running::change_in_node;
use crate::cli::state::now;
use crate::cli::{Failure, print};
use crate::home::{
    Home, HomeError, MemberChange, NewMember, change_member_list, known_members,
    without_ended_whole_keys,
};
use crate::node::ControlRequest;
use crate::types::MemberId;

/// Add members to the list of this one
///
/// Run it on every present member, one after the other, with the same lines, and compare the number that it prints. The node
/// may run, and goes on signing. A new member has no share before `cosigner reshare --add`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member add --home /var/lib/cosigner '10.0.0.14:2222 sha256:7d2c…'

Exit codes: 0 done; 1 the node or the disk failed; 2 bad usage; 3 the home is not fit for it.")]
pub(in crate::cli) struct AddArgs {
    /// The lines that `member new` has printed on the new members; or files with them; or - for standard input
    #[arg(value_name = "LINE|FILE", required = true)]
    lines: Vec<String>,
}

/// Make this machine a member that the others have added
///
/// Run `member new` here first, and `member add` on the others with the line that it prints. Then copy cluster.toml of one of
/// them here, with certificates.toml if it has one.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member join --home /var/lib/cosigner

Exit codes: 0 done; 1 the disk failed; 2 bad usage, or this machine is not in the list; 3 the home belongs to a node already.")]
pub(in crate::cli) struct JoinArgs {}

/// Remove members without shares from the list of this one
///
/// First take their shares away with `cosigner reshare --remove`. Then run this on every member that stays. The node may run,
/// and goes on signing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member remove --home /var/lib/cosigner 4 5

Exit codes: 0 done; 1 the node or the disk failed; 2 bad usage, or a member has a share; 3 the home is not fit for it.")]
pub(in crate::cli) struct RemoveArgs {
    /// The numbers of the members
    #[arg(value_name = "ID", required = true, value_parser = member)]
    members: Vec<MemberId>,
}

pub(super) fn add(home: &Home, args: &AddArgs) -> Result<(), Failure> {
    let mut lines = read_lines(&text_of(&args.lines)?)?;
    // The numbers follow from the lines alone, so that all members make the same list.
    lines.sort_by_key(MemberLine::order);
    let joining = lines
        .iter()
        .map(|line| NewMember { address: line.address.to_string(), certificate: line.certificate });
    let steps = next_steps(&[
        "Do the same on the next member.".to_owned(),
        "When all have them, compare the number, and run `cosigner member join` on the new ones."
            .to_owned(),
    ]);
    print(&(changed(home, &MemberChange::Add(joining.collect()))? + &steps))
}

/// Changes the list, through the node of this home if that runs. Returns the new one in words.
fn changed(home: &Home, change: &MemberChange) -> Result<String, Failure> {
    let known = known_members(home)?.ok_or_else(|| Failure::usage("this node signs alone"))?;
    // Say what cannot be before anything is asked.
    let list = without_ended_whole_keys(home, &home.cluster()?);
    change.apply(&list, &known.certificates, known.me).map_err(Failure::usage)?;
    match home.lock() {
        Ok(lock) => change_member_list(home, &lock, change)?,
        Err(HomeError::InUse { .. }) => {
            change_in_node(home, &ControlRequest::Members(change.clone()))?;
        }
        Err(why) => return Err(Failure::refused(why)),
    }
    described(&home.cluster()?, Some(known.me))
}

pub(super) fn join(home: &Home, _: &JoinArgs) -> Result<(), Failure> {
    let list = list_of_another(home)?;
    let identity = new_identity(home)?.ok_or_else(|| {
        Failure::usage("this home has no identity yet: run `cosigner member new`, and `cosigner member add` on the others")
    })?;
    let me = list.member_by_pin(identity.pin()).ok_or_else(|| {
        Failure::usage(
            "cluster.toml does not have this machine: run `cosigner member add` on the others with the line that `cosigner \
             member new` prints, and copy the file again",
        )
    })?;
    write_joining(home, &place_of(&list, me)?, &identity, &list, now())?;
    super::forget_new_identity(home)?;
    let steps = next_steps(&[
        format!("Run\n  cosigner start --home {}", home.root().display()),
        format!(
            "When all new members run, run `cosigner reshare --add {me}` on every member. The last run gives it a share."
        ),
        SERVE.to_owned(),
    ]);
    print(&(described(&list, Some(me))? + &steps))
}

pub(super) fn remove(home: &Home, args: &RemoveArgs) -> Result<(), Failure> {
    let leaving = args.members.clone();
    let step = "Do the same on the next member that stays. Stop each one that has left for good, and destroy its home.".to_owned();
    print(&(changed(home, &MemberChange::Remove(leaving))? + &next_steps(&[step])))
}
