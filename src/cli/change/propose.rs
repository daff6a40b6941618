//! `propose`.

use super::approve::{Answers, approve};
use super::members;
use crate::cli::certificate::next_or_new;
use crate::cli::failure::Exit;
use crate::cli::leader::member;
use crate::cli::member::{MemberLine, read_lines, text_of};
use crate::cli::{Failure, note, print};
use crate::custody::{Change, Machine, Role};
use crate::fs::remove_secret;
use crate::home::{Home, KnownMembers, MemberChange, NewMember};
use crate::node::{check_change, list_for, roster_of};
use crate::types::{Cluster, MemberId};

/// Propose other members, another threshold, or a new certificate for this member
///
/// Run it on one cosigner, and `cosigner approve` on the others. It asks what `approve` asks. The validator's votes are signed all the
/// while, and nothing is restarted by hand. A new machine gets its line from `cosigner join`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner propose --home /var/lib/cosigner --add '10.0.0.14:2222 sha256:7d2c…' --add '10.0.0.15:2222 sha256:91ab…'
  cosigner propose --remove 4 --remove 5
  cosigner propose --replace '3=10.0.0.13:2222 sha256:03fe…'     member 3 is lost; this machine takes its place
  cosigner propose --threshold 4
  cosigner propose --certificate

Exit codes: 0 proposed; 1 no node runs; 2 it cannot be carried out; 3 a number is wrong, or you said no.",
    group = clap::ArgGroup::new("what").required(true).multiple(true)
)]
pub(in crate::cli) struct Args {
    /// A machine that joins: what `cosigner join` has printed, or a file with it; may be repeated. New member IDs follow the order of the addresses
    #[arg(long, value_name = "LINE|FILE", num_args = 1.., group = "what")]
    add: Vec<String>,
    /// A member that leaves; may be repeated
    #[arg(long, value_name = "ID", value_parser = member, group = "what")]
    remove: Vec<MemberId>,
    /// A machine that takes the place of a lost one; may be repeated
    #[arg(long, value_name = "ID=LINE", value_parser = replacement, group = "what")]
    replace: Vec<(MemberId, String)>,
    /// How many sign together afterwards: more than half [default: as many as now; with other members a bare majority]
    #[arg(long, value_name = "T", group = "what")]
    threshold: Option<u16>,
    /// A new certificate for this member
    #[arg(long, group = "what", conflicts_with_all = ["add", "remove", "replace", "threshold"])]
    certificate: bool,
    #[command(flatten)]
    answers: Answers,
}

fn replacement(text: &str) -> Result<(MemberId, String), String> {
    let (lost, line) =
        text.split_once('=').ok_or("expected ID=LINE, as in '3=10.0.0.13:2222 sha256:…'")?;
    Ok((member(lost)?, line.to_owned()))
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let next_certificate = home.next_certificate_key();
    let creates_certificate = args.certificate && !next_certificate.exists();

    let proposed = propose(home, args);
    // After any other failure, the running cosigner may have taken the approval.
    let is_rejected = proposed.as_ref().is_err_and(|failure| failure.exit != Exit::Failed);
    if creates_certificate && is_rejected {
        remove_secret(&next_certificate)
            .map_err(Failure::could_not("remove", &next_certificate))?;
    }
    proposed
}

fn propose(home: &Home, args: &Args) -> Result<(), Failure> {
    let known = members(home)?;
    home.check_writer().map_err(Failure::refused)?;
    let list = list_for(home, !args.add.is_empty()).map_err(Failure::usage)?;
    let mut machines = joining(&args.add, &list, &known)?;
    for (lost, line) in &args.replace {
        let lines = read_lines(&text_of(std::slice::from_ref(line))?)?;
        machines.extend(lines.iter().map(|line| machine(*lost, Role::Replaces, line)));
    }
    if let Some(own) = known.cluster.members().get(&known.me).filter(|_| args.certificate) {
        let (address, certificate) = (own.address.clone(), next_or_new(home)?.pin());
        machines.push(Machine { member: known.me, role: Role::Renews, address, certificate });
    }
    let (roster, leaving) =
        (roster_of(&list, &known.certificates), args.remove.iter().copied().collect());
    let change =
        Change::new(&list, roster, machines, leaving, args.threshold).map_err(Failure::usage)?;
    check_change(home, known.me, &known.certificates, &change).map_err(Failure::usage)?;
    if change.machines.is_empty() && change.leaving.is_empty() && change.has_its_holders(&list) {
        return Err(Failure::usage("that is as it is now: there is nothing to change"));
    }
    let own =
        change.machine(known.me).map(|it| change.before.number_of(&it.address, it.certificate));
    note(format_args!("You propose this change:"));
    approve(home, &known, change, &args.answers)?;
    match own {
        Some(number) => print(&format!("number  {}\n", number.map_err(Failure::failed)?)),
        None => Ok(()),
    }
}

/// The numbers follow from the lines alone, so that the same command on another member proposes the same.
fn joining(
    given: &[String],
    list: &Cluster,
    known: &KnownMembers,
) -> Result<Vec<Machine>, Failure> {
    if given.is_empty() {
        return Ok(Vec::new());
    }
    let mut lines = read_lines(&text_of(given)?)?;
    lines.sort_by_key(MemberLine::order);
    if let Some((line, member)) =
        lines.iter().find_map(|it| Some((it, list.member_by_pin(it.certificate)?)))
    {
        return Err(Failure::usage(format!(
            "{} is member {member} already. If that was proposed, run `cosigner approve`; if it has no share, `cosigner reshare --add \
             {member}` on every cosigner",
            line.address
        )));
    }
    let new = lines
        .iter()
        .map(|it| NewMember { address: it.address.to_string(), certificate: it.certificate });
    let grown = MemberChange::Add(new.collect())
        .apply(list, &known.certificates, known.me)
        .map_err(Failure::usage)?;
    let numbered = |line: &MemberLine| {
        Some(machine(grown.as_ref()?.member_by_pin(line.certificate)?, Role::Joins, line))
    };
    Ok(lines.iter().filter_map(numbered).collect())
}

fn machine(member: MemberId, role: Role, line: &MemberLine) -> Machine {
    Machine { member, role, address: line.address.to_string(), certificate: line.certificate }
}
