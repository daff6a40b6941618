//! `propose`: builds a membership change, threshold change or certificate rotation, and approves it
//! on this cosigner.

use cosigner_daemon::{check_change, list_for, roster_of};
use cosigner_engine::custody::{Change, Machine, Role};
use cosigner_home::Home;
use cosigner_home::commands::rotation::next_or_new;
use cosigner_home::commands::{MemberChange, NewMember};
use cosigner_home::directory::read_approval;
use cosigner_home::failure::Exit;
use cosigner_home::load::KnownMembers;

use super::approve::{Answers, approve, wait_until_complete};
use super::members;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::common::values::member;
use crate::cli::membership::member::{JoinRequest, parse_join_requests, read_arguments};
use crate::cli::{Failure, Outcome, note};
use crate::fs::remove_secret;
use crate::types::{Cluster, MemberId};

/// Propose a membership change, threshold or certificate rotation
///
/// Run this on one cosigner, then run `cosigner approve` on the others. Both commands ask for the
/// same confirmation. Signing continues throughout, and no manual restart is needed. All remaining
/// cosigners must be online and on a current release.
///
/// To add or replace a cosigner, first run `cosigner invite` here and `cosigner join` on the new
/// machine. `cosigner join` prints the join request (`line`) to pass to --add or --replace.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner propose --home /var/lib/cosigner --add '10.0.0.14:2222 sha256:7d2c…' --add '10.0.0.15:2222 sha256:91ab…'
  cosigner propose --remove 4 --remove 5
  cosigner propose --replace '3=10.0.0.13:2222 sha256:03fe…'     replace the lost cosigner 3
  cosigner propose --threshold 4
  cosigner propose --certificate

Exit codes: 0 proposed; 1 the cosigner is not running; 2 the change is not possible;
3 a verification code is wrong, or you answered no.",
    group = clap::ArgGroup::new("what").required(true).multiple(true)
)]
pub(in crate::cli) struct Args {
    /// Add a cosigner, given its join request or a file that contains it; may be repeated. New
    /// member IDs are assigned in address order
    #[arg(long, value_name = "LINE|FILE", num_args = 1.., group = "what")]
    add: Vec<String>,
    /// Remove the cosigner with this member ID; may be repeated
    #[arg(long, value_name = "ID", value_parser = member, group = "what")]
    remove: Vec<MemberId>,
    /// Replace a lost cosigner, given its member ID and the new machine's join request; may be
    /// repeated
    #[arg(long, value_name = "ID=LINE", value_parser = parse_replacement, group = "what")]
    replace: Vec<(MemberId, String)>,
    /// Set the threshold, which must be more than half of the cosigners [default: unchanged, or the
    /// smallest majority after adding or removing cosigners]
    #[arg(long, value_name = "T", group = "what")]
    threshold: Option<u16>,
    /// Rotate this cosigner's certificate
    #[arg(long, group = "what", conflicts_with_all = ["add", "remove", "replace", "threshold"])]
    certificate: bool,
    #[command(flatten)]
    answers: Answers,
}

fn parse_replacement(text: &str) -> Result<(MemberId, String), String> {
    let (lost, request) =
        text.split_once('=').ok_or("expected ID=LINE, as in '3=10.0.0.13:2222 sha256:…'")?;
    Ok((member(lost)?, request.to_owned()))
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let next_certificate = home.next_certificate_key();
    let creates_certificate = args.certificate && !next_certificate.exists();

    let result = propose(home, args);
    // Delete the new certificate only after a definite rejection. After any other failure, the
    // running cosigner may have recorded the approval.
    let is_rejected = result.as_ref().is_err_and(|failure| failure.exit != Exit::Failed);
    if creates_certificate && is_rejected {
        remove_secret(&next_certificate)
            .map_err(Failure::could_not("remove", &next_certificate))?;
    }
    result
}

fn propose(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let known = members(home)?;
    home.check_writer().map_err(Failure::refused)?;
    let list = list_for(home, !args.add.is_empty()).map_err(Failure::usage)?;

    let additions = if args.add.is_empty() {
        Vec::new()
    } else {
        parse_join_requests(&read_arguments(&args.add)?)?
    };
    let mut machines = Vec::new();
    for (lost, request) in &args.replace {
        let requests = parse_join_requests(&read_arguments(std::slice::from_ref(request))?)?;
        machines.extend(requests.iter().map(|request| machine(*lost, Role::Replaces, request)));
    }

    let is_listed = |request: &JoinRequest| list.member_by_pin(request.certificate);
    match read_approval(home).map(|approval| approval.change) {
        None if !args.certificate && is_reached(args, &additions, &machines, &known) => {
            return Outcome::Unchanged
                .report("nothing to change: the cluster already matches this proposal\n");
        }
        // The change has begun, so the same one cannot be built from the current list.
        Some(change)
            if !additions.is_empty()
                && additions.iter().all(|request| {
                    is_listed(request).is_some_and(|member| change.is_new(member))
                }) =>
        {
            return wait_until_complete(home, &change)?.report("this change is already approved\n");
        }
        _ => {}
    }

    machines.splice(..0, joining_machines(additions, &list, &known)?);
    if args.certificate
        && let Some(own) = known.cluster.members().get(&known.me)
    {
        let address = own.address.clone();
        let certificate = next_or_new(home)?.pin();
        machines.push(Machine { member: known.me, role: Role::Renews, address, certificate });
    }

    let roster = roster_of(&list, &known.certificates);
    let leaving = args.remove.iter().copied().collect();
    let change =
        Change::new(&list, roster, machines, leaving, args.threshold).map_err(Failure::usage)?;
    check_change(home, known.me, &known.certificates, &change).map_err(Failure::usage)?;
    if change.machines.is_empty() && change.leaving.is_empty() && change.has_its_holders(&list) {
        return Err(Failure::usage("nothing to change: the cluster already matches this proposal"));
    }

    if !args.certificate {
        KeyUses::from_home(home).warn_of_old_shares(&list, None);
    }
    note(format_args!("You are proposing this change:"));
    approve(home, &known, change, &args.answers)
}

/// Whether the cluster already has the members and the threshold that the flags ask for.
fn is_reached(
    args: &Args,
    additions: &[JoinRequest],
    replacements: &[Machine],
    KnownMembers { cluster, certificates, .. }: &KnownMembers,
) -> bool {
    let signers = cluster.signers();
    let has_joined = |request: &JoinRequest| {
        cluster.member_by_pin(request.certificate).is_some_and(|member| signers.contains(&member))
    };
    let mut thresholds = cluster.keys().values().filter_map(|key| key.threshold);

    additions.iter().all(has_joined)
        && replacements.iter().all(|new| certificates.current(new.member) == Some(new.certificate))
        && args.remove.iter().all(|member| !cluster.members().contains_key(member))
        && args.threshold.is_none_or(|wanted| thresholds.all(|threshold| threshold.t() == wanted))
}

/// Assigns member IDs to the joining machines. The join requests are sorted first, so that the same
/// command on another member proposes the same change.
fn joining_machines(
    mut requests: Vec<JoinRequest>,
    list: &Cluster,
    known: &KnownMembers,
) -> Result<Vec<Machine>, Failure> {
    if requests.is_empty() {
        return Ok(Vec::new());
    }

    requests.sort_by_key(JoinRequest::sort_key);
    if let Some((request, member)) = requests
        .iter()
        .find_map(|request| Some((request, list.member_by_pin(request.certificate)?)))
    {
        return Err(Failure::usage(format!(
            "{} is already cosigner {member}. If its addition is still pending, approve it. If it \
             has no share, run `cosigner reshare --add {member}` on every cosigner. See \
             docs/membership.md#approve-a-change",
            request.address
        )));
    }

    let new = requests.iter().map(|request| NewMember {
        address: request.address.to_string(),
        certificate: request.certificate,
    });
    let extended_list = MemberChange::Add(new.collect())
        .apply(list, &known.certificates, known.me)
        .map_err(Failure::usage)?;

    let with_member_id = |request: &JoinRequest| {
        Some(machine(
            extended_list.as_ref()?.member_by_pin(request.certificate)?,
            Role::Joins,
            request,
        ))
    };
    Ok(requests.iter().filter_map(with_member_id).collect())
}

fn machine(member: MemberId, role: Role, request: &JoinRequest) -> Machine {
    Machine { member, role, address: request.address.to_string(), certificate: request.certificate }
}
