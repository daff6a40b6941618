//! `member add`, `member join` and `member remove`: change the member list on one cosigner at a
//! time.

use cosigner_daemon::control::ChangeMembers;
use cosigner_home::Home;
use cosigner_home::commands::provision::{
    listed_cosigner, read_pending_identity, remove_pending_identity, write_joining,
};
use cosigner_home::commands::{
    MemberChange, NewMember, change_member_list, without_ended_whole_keys,
};
use cosigner_home::directory::HomeError;
use cosigner_home::load::known_members;

use super::join_request::{JoinRequest, parse_join_requests};
use super::replace::{CONNECT_NODES_STEP, read_copied_list};
use super::{describe_list, read_arguments};
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::running::request_change;
use crate::cli::common::values::{member, now};
use crate::cli::provision::{next_steps, start_step};
use crate::cli::{Failure, Outcome};
use crate::types::MemberId;

/// Add cosigners to this cosigner's member list
///
/// Prefer `cosigner invite`, `cosigner join` and `cosigner propose --add`. Use this command only if
/// an existing cosigner is offline.
///
/// Run it on every existing cosigner, one at a time, with the same join requests. Then compare the
/// verification code (`number`). A running cosigner keeps signing. A new cosigner has no share
/// until you run `cosigner reshare --add`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member add --home /var/lib/cosigner '10.0.0.14:2222 sha256:7d2c…'

Exit codes: 0 done; 1 cosigner or disk error; 2 bad usage; 3 the home directory is not usable.")]
pub(in crate::cli) struct AddArgs {
    /// The join requests that `cosigner member new` printed on the new cosigners. Pass them as
    /// text, as files, or as - for standard input
    #[arg(value_name = "LINE|FILE", required = true)]
    lines: Vec<String>,
}

/// Set up this machine as a cosigner that was added with `member add`
///
/// Prefer `cosigner join` and `cosigner propose --add`. Use this command only to continue after
/// `cosigner member add`.
///
/// First run `cosigner member new` here, and pass its join request to `cosigner member add` on the
/// other cosigners. Then copy cluster.toml from one of them into this home directory, along with
/// certificates.toml if it exists.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member join --home /var/lib/cosigner

Exit codes: 0 done; 1 disk error; 2 bad usage, or this machine is not in the member list; 3 the home
directory is already set up.")]
pub(in crate::cli) struct JoinArgs {}

/// Remove cosigners without shares from this cosigner's member list
///
/// Prefer `cosigner propose --remove`. Use this command only if a remaining cosigner is offline, or
/// to finish a removal that was started with `cosigner reshare --remove`.
///
/// First revoke the shares with `cosigner reshare --remove`. Then run this command on every
/// remaining cosigner. A running cosigner keeps signing.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member remove --home /var/lib/cosigner 4 5

Exit codes: 0 done; 1 cosigner or disk error; 2 bad usage, or a cosigner to remove still has a
share; 3 the home directory is not usable.")]
pub(in crate::cli) struct RemoveArgs {
    /// Member IDs of the cosigners to remove
    #[arg(value_name = "ID", required = true, value_parser = member)]
    members: Vec<MemberId>,
}

pub(super) fn add(home: &Home, args: &AddArgs) -> Result<Outcome, Failure> {
    let mut requests = parse_join_requests(&read_arguments(&args.lines)?)?;
    // Sort the join requests, so that every cosigner assigns the same member IDs.
    requests.sort_by_key(JoinRequest::sort_key);
    let joining = requests.iter().map(|request| NewMember {
        address: request.address.to_string(),
        certificate: request.certificate,
    });

    let steps = next_steps(&[
        "Run the same command on the next existing cosigner.".to_owned(),
        "When all existing cosigners are updated, compare the verification code (`number`). Then \
         run `cosigner member join` on each new cosigner."
            .to_owned(),
    ]);
    apply_change(home, &MemberChange::Add(joining.collect()), &steps)
}

/// Changes the member list, through the cosigner if it is running. Prints the new list, followed by
/// `steps`.
fn apply_change(home: &Home, change: &MemberChange, steps: &str) -> Result<Outcome, Failure> {
    let known = known_members(home)?
        .ok_or_else(|| Failure::usage("this is a standalone signer, so it has no member list"))?;

    // Reject an invalid change before locking the home directory or contacting the cosigner.
    let list = without_ended_whole_keys(home, &home.cluster()?);
    let next = change.apply(&list, &known.certificates, known.me).map_err(Failure::usage)?;

    match home.lock() {
        Ok(lock) => change_member_list(home, &lock, change)?,
        Err(HomeError::InUse { .. }) => {
            request_change(home, &ChangeMembers(change.clone()))?;
        }
        Err(error) => return Err(Failure::refused(error)),
    }

    let list = describe_list(&home.cluster()?, Some(known.me))?;
    Outcome::from_changed(next.is_some()).report(&(list + steps))
}

pub(super) fn join(home: &Home, _: &JoinArgs) -> Result<Outcome, Failure> {
    if let Some(own) = super::own_entry(home) {
        return Outcome::Unchanged.report(&describe_list(&home.cluster()?, Some(own.id))?);
    }

    let list = read_copied_list(home)?;
    let identity = read_pending_identity(home)?.ok_or_else(|| {
        Failure::usage(
            "this home directory has no identity yet. Run `cosigner member new` here, then \
             add its join request to the member list on the other cosigners",
        )
    })?;
    let me = list.member_by_pin(identity.pin()).ok_or_else(|| {
        Failure::usage(
            "cluster.toml does not list this machine. Pass its join request to `cosigner member \
             add` on the other cosigners, then copy cluster.toml again",
        )
    })?;

    write_joining(home, &listed_cosigner(&list, me)?, &identity, &list, now(), HOOKS)?;
    remove_pending_identity(home)?;

    let steps = next_steps(&[
        start_step(home.root()),
        format!(
            "When all new cosigners are running, run `cosigner reshare --add {me}` on every \
             cosigner. This cosigner receives its share after the last run."
        ),
        CONNECT_NODES_STEP.to_owned(),
    ]);
    Outcome::Changed.report(&(describe_list(&list, Some(me))? + &steps))
}

pub(super) fn remove(home: &Home, args: &RemoveArgs) -> Result<Outcome, Failure> {
    let leaving = args.members.clone();
    let step = "Run the same command on the next remaining cosigner. Stop and disable each \
                removed cosigner, and destroy its home directory."
        .to_owned();
    apply_change(home, &MemberChange::Remove(leaving), &next_steps(&[step]))
}
