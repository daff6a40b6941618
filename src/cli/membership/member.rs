//! The `member` commands. `member new` and `member list` set up a cluster with several operators:
//! each creates its own identity, and sends a join request to the others. The submodules have the
//! commands that change the member list later.

mod address;
mod change;
mod drop_key;
mod join_request;
mod replace;

use std::io::{self, Read as _};
use std::path::Path;

use cosigner_home::Home;
use cosigner_home::commands::provision::{
    check_home_unused, cosigners, create_pending_identity, read_pending_identity,
    remove_pending_identity, write_one_member,
};
use cosigner_home::config::{HostPort, Overrides};
use cosigner_monitor::NO_KEY_REMEDY;
use sha2::{Digest as _, Sha256};

use crate::cli::address::host_port;
use crate::cli::common::files::read_text;
use crate::cli::common::hooks::HOOKS;
use crate::cli::provision::{next_steps, start_step};
use crate::cli::{Failure, Outcome};
use crate::types::{CertificatePin, Cluster, Member, MemberId, Threshold, VerificationCode};
#[cfg(fuzzing)]
pub use join_request::fuzz_join_requests;
pub(in crate::cli) use join_request::{JoinRequest, parse_join_requests};

/// The most that is read from standard input. The join requests of a cluster are far smaller.
const MAX_INPUT_BYTES: u64 = 1 << 20;

/// Set up a cluster with several operators, or manage its member list
///
/// To set up a cluster, each operator runs `cosigner member new` and sends the resulting join
/// request to all the others. No operator creates another's identity. Each operator then runs
/// `cosigner member list` with all join requests. Finally, start the cosigners and give the cluster
/// a key.
///
/// To add, remove or replace a cosigner later, use `cosigner propose` and `cosigner approve`. The
/// low-level commands are for cases where `propose` cannot be used, because a remaining cosigner is
/// offline.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner member new --home /var/lib/cosigner --address 10.0.0.11:2222")]
pub(in crate::cli) enum MemberCommand {
    New(NewArgs),
    List(ListArgs),
    Add(change::AddArgs),
    Join(change::JoinArgs),
    Remove(change::RemoveArgs),
    Replace(replace::Args),
    Address(address::Args),
    DropKey(drop_key::Args),
}

/// Create a new cosigner's identity and print its join request
///
/// Send the join request to all other operators. It contains no secrets. Running this command again
/// keeps the identity, even with a different address.
///
/// To join an existing cluster, use `cosigner join` instead.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner member new --home /var/lib/cosigner --address 10.0.0.11:2222

Exit codes: 0 done; 1 disk error; 2 bad usage; 3 the home directory is already set up.")]
pub(in crate::cli) struct NewArgs {
    /// The address at which the other cosigners can reach this cosigner
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    address: HostPort,
}

/// Show the member list, or create it from the join requests
///
/// Without arguments, shows the member list of this home directory.
///
/// To create the list, run this on every cosigner with the same join requests, in any order. Then
/// compare the verification code (`number`) with the other operators by voice. The codes differ if
/// a join request was altered in transit.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner member list --home /var/lib/cosigner lines.txt
  cosigner member list '10.0.0.11:2222 sha256:7d2c…' '10.0.0.12:2222 sha256:91ab…' '10.0.0.13:2222 sha256:03fe…'
  cosigner member list

Exit codes: 0 done; 1 disk error; 2 the join requests do not form a cluster that includes this
cosigner; 3 the home directory already has a different member list.")]
pub(in crate::cli) struct ListArgs {
    /// The join requests of all cosigners, including this cosigner. Pass them as text, as files, or
    /// as - for standard input
    #[arg(value_name = "LINE|FILE")]
    lines: Vec<String>,
}

pub(in crate::cli) fn run(home: &Home, command: &MemberCommand) -> Result<Outcome, Failure> {
    match command {
        MemberCommand::New(args) => new(home, &args.address),
        MemberCommand::List(args) => list(home, &args.lines),
        MemberCommand::Add(args) => change::add(home, args),
        MemberCommand::Join(args) => change::join(home, args),
        MemberCommand::Remove(args) => change::remove(home, args),
        MemberCommand::Replace(args) => replace::run(home, args),
        MemberCommand::Address(args) => address::run(home, args),
        MemberCommand::DropKey(args) => drop_key::run(home, args),
    }
}

fn new(home: &Home, address: &HostPort) -> Result<Outcome, Failure> {
    if let Some(own) = own_entry(home).filter(|own| own.address == address.to_string()) {
        let request = JoinRequest { address: address.clone(), certificate: own.certificate };
        crate::cli::note(format_args!("This home directory is already cosigner {}.", own.id));
        return Outcome::Unchanged.report(&format!("{request}\n"));
    }

    check_home_unused(home)?;
    let (outcome, identity) = match read_pending_identity(home)? {
        Some(identity) => (Outcome::Unchanged, identity),
        None => (Outcome::Changed, create_pending_identity(home, HOOKS)?),
    };

    let request = JoinRequest { address: address.clone(), certificate: identity.pin() };
    crate::cli::print(&format!("{request}\n"))?;
    crate::cli::note(format_args!(
        "Send this join request to all other operators. When you have theirs, run `cosigner member \
         list` with all join requests, including your own."
    ));
    Ok(outcome)
}

/// This cosigner's entry in the member list, if its home directory is complete.
pub(in crate::cli) fn own_entry(home: &Home) -> Option<Member> {
    let me = home.settings(&Overrides::default()).ok()?.node?.id;
    home.cluster().ok()?.members().get(&me).cloned()
}

fn list(home: &Home, arguments: &[String]) -> Result<Outcome, Failure> {
    let requests = if arguments.is_empty() {
        Vec::new()
    } else {
        parse_join_requests(&read_arguments(arguments)?)?
    };
    match home.cluster_toml().symlink_metadata() {
        Ok(_) => Outcome::Unchanged.report(&show_existing_list(home, requests)?),
        Err(_) => Outcome::Changed.report(&create_list(home, requests)?),
    }
}

/// Concatenates the arguments. Each is a join request, a file of join requests, or `-` for standard
/// input.
pub(in crate::cli) fn read_arguments(arguments: &[String]) -> Result<String, Failure> {
    let mut text = String::new();
    for argument in arguments {
        let path = Path::new(argument);
        if argument == "-" {
            let read = io::stdin().take(MAX_INPUT_BYTES).read_to_string(&mut text);
            read.map_err(Failure::could_not("read", Path::new("standard input")))?;
        } else if argument.contains(':') && !path.is_file() {
            text.push_str(argument);
        } else {
            text.push_str(&read_text(path).map_err(Failure::could_not("read", path))?);
        }
        text.push('\n');
    }
    Ok(text)
}

/// Creates the member list and the rest of the home directory.
fn create_list(home: &Home, mut requests: Vec<JoinRequest>) -> Result<String, Failure> {
    let root = home.root().display();
    if requests.is_empty() {
        return Err(Failure::usage(format!(
            "{root}: this home directory has no member list yet. To create one, pass the join \
             requests that `cosigner member new` printed on all cosigners"
        )));
    }
    let Some(identity) = read_pending_identity(home)? else {
        return Err(Failure::usage(format!(
            "{root}: this home directory has no identity yet. Run `cosigner member new`, and send \
             the join request to all other operators"
        )));
    };
    check_home_unused(home)?;
    check_join_requests(&requests, identity.pin())?;

    // Sort the join requests, so that every cosigner assigns the same member IDs.
    requests.sort_by_key(JoinRequest::sort_key);
    let addresses: Vec<HostPort> = requests.iter().map(|request| request.address.clone()).collect();
    let mut warnings = Vec::new();
    let cosigners = cosigners(&addresses, "both go offline if it fails", &mut warnings)?;
    crate::cli::warn(&warnings);
    let members = cosigners
        .iter()
        .zip(&requests)
        .map(|(cosigner, request)| cosigner.listed(request.certificate));
    let list = Cluster::new(1, members.collect(), Vec::new()).map_err(Failure::usage)?;

    let me = list.member_by_pin(identity.pin());
    if let Some(own) = cosigners.iter().find(|cosigner| Some(cosigner.id) == me) {
        write_one_member(home, own, &identity, &list, HOOKS)?;
    }
    remove_pending_identity(home)?;

    let steps = next_steps(&[
        "Compare the verification code (`number`) with all other operators by voice. If it \
         differs, a join request was altered in transit. In that case, do not start any cosigner, \
         and compare the join requests."
            .to_owned(),
        start_step(home.root()),
        format!("When all cosigners are running, give the cluster a key: {NO_KEY_REMEDY}."),
    ]);
    Ok(describe_list(&list, me)? + &steps)
}

/// Refuses join requests that cannot form a cluster that includes this cosigner.
fn check_join_requests(requests: &[JoinRequest], own: CertificatePin) -> Result<(), Failure> {
    let n = u16::try_from(requests.len()).unwrap_or(u16::MAX);
    if n == 1 {
        return Err(Failure::usage("got only one join request. Pass one for every cosigner"));
    }
    Threshold::majority(n).map_err(Failure::usage)?;

    if !requests.iter().any(|request| request.certificate == own) {
        return Err(Failure::usage(format!(
            "this cosigner's join request ({own}) is missing. Add it to the arguments. `cosigner \
             member new --address HOST:PORT` prints it again"
        )));
    }

    let is_loopback = |request: &&JoinRequest| request.address.loopback().is_some();
    match requests.iter().find(is_loopback) {
        Some(loopback) if !requests.iter().all(|request| is_loopback(&request)) => {
            Err(Failure::usage(format!(
                "{} is a loopback address, which the other cosigners cannot reach. On that cosigner, \
             run `cosigner member new` again with a different --address, and send the new join \
             request to all operators",
                loopback.address
            )))
        }
        _ => Ok(()),
    }
}

/// Describes the existing member list. If join requests are given, they must match it.
fn show_existing_list(home: &Home, mut requests: Vec<JoinRequest>) -> Result<String, Failure> {
    let list = home.cluster()?;
    requests.sort_by_key(JoinRequest::sort_key);
    let mut listed = join_requests_of(&list);
    listed.sort_by_key(JoinRequest::sort_key);
    if !requests.is_empty() && requests != listed {
        return Err(Failure::refused(format!(
            "{}: this home directory already has a member list, and these join requests do not \
             match it. Run `cosigner member list` without arguments to see it. To set up another \
             cluster, use a different --home",
            home.cluster_toml().display()
        )));
    }

    let me = home.settings(&Overrides::default())?.node.map(|node| node.id);
    // An interrupted run may have left `member.key` behind. The identity is in keys/ by now.
    remove_pending_identity(home)?;
    describe_list(&list, me)
}

fn join_requests_of(list: &Cluster) -> Vec<JoinRequest> {
    // The addresses in a member list are always valid, so no member is skipped.
    let request = |member: &Member| {
        Some(JoinRequest { address: member.address.parse().ok()?, certificate: member.certificate })
    };
    list.members().values().filter_map(request).collect()
}

/// Describes the members, the keys and the verification code of a member list.
fn describe_list(list: &Cluster, me: Option<MemberId>) -> Result<String, Failure> {
    let mut text = String::new();
    for Member { id, address, certificate } in list.members().values() {
        let marker = if me == Some(*id) { "  (this cosigner)" } else { "" };
        text += &format!("member {id:<2} {address}  {certificate}{marker}\n");
    }
    for key in list.keys().values() {
        let shares =
            key.threshold.map(|threshold| format!("{}-of-{}", threshold.t(), threshold.n()));
        text += &format!("key       {}  {}\n", key.chain, shares.as_deref().unwrap_or("whole"));
    }
    Ok(format!("{text}number    {}\n", list_verification_code(list)?))
}

/// Computes the verification code, with which operators compare their members and keys.
pub(in crate::cli) fn list_verification_code(list: &Cluster) -> Result<VerificationCode, Failure> {
    let mut hash = Sha256::new();
    for Member { id, address, certificate } in list.members().values() {
        hash.update(format!("{id} {address} {certificate}\n"));
    }
    for key in list.keys().keys().filter_map(|chain| list.key_hash(chain)) {
        hash.update(key.0);
    }
    VerificationCode::from_hash(&hash.finalize().into()).map_err(Failure::failed)
}
