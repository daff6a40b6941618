//! `member new` and `member list`: a cluster whose members belong to several people. Each makes its own identity, and
//! the others get to know it by one line. `member add`, `member join`, `member remove` and `member
//! replace` change them later.

mod address;
mod change;
mod drop_key;
mod lines;
mod replace;

use std::io::{self, Read as _};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::Failure;
use super::address::host_port;
use super::provision::{Out, check_alone, cosigners, next_steps, write_file, write_one_member};
use crate::config::{HostPort, Overrides};
use crate::fs::{read_text, remove_secret};
use crate::home::{Home, read_certificate_key};
use crate::ops::GET_KEY;
use crate::protocol::Identity;
use crate::types::{CertificatePin, CheckNumber, Cluster, Member, MemberId, Threshold};
pub(super) use lines::{MemberLine, read_lines};
pub(super) use replace::place_of;

/// Many times what the lines of a cluster have, in bytes.
const LONGEST_INPUT: u64 = 1 << 20;

/// Set up a cluster with several operators, or manage its member list
///
/// To set up a cluster, each operator runs `cosigner member new` and sends the resulting join
/// request to all the others. No operator creates another's identity. Each operator then runs
/// `cosigner member list` with all join requests. Finally, start the cosigners and give the cluster
/// a key.
///
/// To add, remove or replace a cosigner later, use `cosigner propose` and `cosigner approve`. The
/// advanced commands are for cases where `propose` cannot be used, because a remaining cosigner is
/// offline or is running an older release.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner member new --home /var/lib/cosigner --address 10.0.0.11:2222")]
pub(super) enum MemberCommand {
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
pub(super) struct NewArgs {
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
pub(super) struct ListArgs {
    /// The join requests of all cosigners, including this cosigner. Pass them as text, as files, or
    /// as - for standard input
    #[arg(value_name = "LINE|FILE")]
    lines: Vec<String>,
}

pub(super) fn run(home: &Home, command: &MemberCommand) -> Result<(), Failure> {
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

fn new(home: &Home, address: &HostPort) -> Result<(), Failure> {
    check_alone(home)?;
    let identity = match new_identity(home)? {
        Some(identity) => identity,
        None => make_identity(home)?,
    };
    let line = MemberLine { address: address.clone(), certificate: identity.pin() };
    super::print(&format!("{line}\n"))?;
    crate::cli::note(format_args!(
        "Send this join request to all other operators. When you have theirs, run `cosigner member \
         list` with all join requests, including your own."
    ));
    Ok(())
}

pub(super) fn new_identity(home: &Home) -> Result<Option<Identity>, Failure> {
    read_certificate_key(&home.member_key()).map_err(Failure::refused)
}

pub(super) fn make_identity(home: &Home) -> Result<Identity, Failure> {
    let identity = Identity::generate().map_err(Failure::failed)?;
    let out = Out::make(home.root())?;
    write_file(&Home::new(&out.unfinished).member_key(), identity.to_bytes())?;
    out.finish(&["member.key".to_owned()])?;
    Ok(identity)
}

fn list(home: &Home, given: &[String]) -> Result<(), Failure> {
    let lines = if given.is_empty() { Vec::new() } else { read_lines(&text_of(given)?)? };
    let text = match home.cluster_toml().symlink_metadata() {
        Ok(_) => known_list(home, lines)?,
        Err(_) => new_list(home, lines)?,
    };
    super::print(&text)
}

/// The text of all arguments: lines, files with lines, or `-`.
pub(super) fn text_of(given: &[String]) -> Result<String, Failure> {
    let mut text = String::new();
    for one in given {
        let path = Path::new(one);
        if one == "-" {
            let read = io::stdin().take(LONGEST_INPUT).read_to_string(&mut text);
            read.map_err(Failure::could_not("read", Path::new("standard input")))?;
        } else if one.contains(':') && !path.is_file() {
            text.push_str(one);
        } else {
            text.push_str(&read_text(path).map_err(Failure::could_not("read", path))?);
        }
        text.push('\n');
    }
    Ok(text)
}

/// Makes the list and the rest of the home.
fn new_list(home: &Home, mut lines: Vec<MemberLine>) -> Result<String, Failure> {
    let root = home.root().display();
    if lines.is_empty() {
        return Err(Failure::usage(format!(
            "{root}: this home directory has no member list yet. To create one, pass the join \
             requests that `cosigner member new` printed on all cosigners"
        )));
    }
    let Some(identity) = new_identity(home)? else {
        return Err(Failure::usage(format!(
            "{root}: this home directory has no identity yet. Run `cosigner member new`, and send \
             the join request to all other operators"
        )));
    };
    check_alone(home)?;
    check(&lines, identity.pin())?;
    // The numbers follow from the lines alone, so that all members make the same list.
    lines.sort_by_key(MemberLine::order);
    let addresses: Vec<HostPort> = lines.iter().map(|line| line.address.clone()).collect();
    let mut warnings = Vec::new();
    let cosigners = cosigners(&addresses, "both go offline if it fails", &mut warnings)?;
    super::warn(&warnings);
    let members = cosigners.iter().zip(&lines).map(|(it, line)| it.listed(line.certificate));
    let list = Cluster::new(1, members.collect(), Vec::new()).map_err(Failure::usage)?;
    let me = list.member_by_pin(identity.pin());
    if let Some(own) = cosigners.iter().find(|cosigner| Some(cosigner.id) == me) {
        write_one_member(home, own, &identity, &list)?;
    }
    forget_new_identity(home)?;
    let steps = next_steps(&[
        "Compare the verification code (`number`) with all other operators by voice. If it \
         differs, a join request was altered in transit. In that case, do not start any cosigner, \
         and compare the join requests."
            .to_owned(),
        format!("Run\n  cosigner config check --home {root}\n  cosigner start --home {root}"),
        format!("When all cosigners are running, give the cluster a key: {GET_KEY}."),
    ]);
    Ok(described(&list, me)? + &steps)
}

/// Refuses lines that cannot be those of a cluster with this member.
fn check(lines: &[MemberLine], own: CertificatePin) -> Result<(), Failure> {
    let n = u16::try_from(lines.len()).unwrap_or(u16::MAX);
    if n == 1 {
        return Err(Failure::usage("got only one join request. Pass one for every cosigner"));
    }
    Threshold::majority(n).map_err(Failure::usage)?;
    if !lines.iter().any(|line| line.certificate == own) {
        return Err(Failure::usage(format!(
            "this cosigner's join request ({own}) is missing. Add it to the arguments. `cosigner \
             member new --address HOST:PORT` prints it again"
        )));
    }
    let is_here = |line: &&MemberLine| line.address.loopback().is_some();
    match lines.iter().find(is_here) {
        Some(here) if !lines.iter().all(|line| is_here(&line)) => Err(Failure::usage(format!(
            "{} is a loopback address, which the other cosigners cannot reach. On that cosigner, \
             run `cosigner member new` again with a different --address, and send the new join \
             request to all operators",
            here.address
        ))),
        _ => Ok(()),
    }
}

/// Shows the list that a home has. `lines` may be there again, but no others.
fn known_list(home: &Home, mut lines: Vec<MemberLine>) -> Result<String, Failure> {
    let list = home.cluster()?;
    lines.sort_by_key(MemberLine::order);
    let mut listed = lines_of(&list);
    listed.sort_by_key(MemberLine::order);
    if !lines.is_empty() && lines != listed {
        return Err(Failure::refused(format!(
            "{}: this home directory already has a member list, and these join requests do not \
             match it. Run `cosigner member list` without arguments to see it. To set up another \
             cluster, use a different --home",
            home.cluster_toml().display()
        )));
    }
    let me = home.settings(&Overrides::default())?.node.map(|node| node.id);
    // Left by a run that was interrupted: keys/ has it.
    forget_new_identity(home)?;
    described(&list, me)
}

pub(super) fn forget_new_identity(home: &Home) -> Result<(), Failure> {
    let path = home.member_key();
    remove_secret(&path).map(drop).map_err(Failure::could_not("delete", &path))
}

fn lines_of(list: &Cluster) -> Vec<MemberLine> {
    // What a list has as an address is one.
    let line = |member: &Member| {
        Some(MemberLine { address: member.address.parse().ok()?, certificate: member.certificate })
    };
    list.members().values().filter_map(line).collect()
}

/// The members, and the number by which all compare them.
fn described(list: &Cluster, me: Option<MemberId>) -> Result<String, Failure> {
    let mut text = String::new();
    for Member { id, address, certificate } in list.members().values() {
        let this = if me == Some(*id) { "  (this one)" } else { "" };
        text += &format!("member {id:<2} {address}  {certificate}{this}\n");
    }
    for key in list.keys().values() {
        let shares = key.threshold.map(|it| format!("{}-of-{}", it.t(), it.n()));
        text += &format!("key       {}  {}\n", key.chain, shares.as_deref().unwrap_or("whole"));
    }
    Ok(format!("{text}number    {}\n", number_of(list)?))
}

/// The number by which people compare all that a list says.
pub(super) fn number_of(list: &Cluster) -> Result<CheckNumber, Failure> {
    let mut hash = Sha256::new();
    for Member { id, address, certificate } in list.members().values() {
        hash.update(format!("{id} {address} {certificate}\n"));
    }
    for key in list.keys().keys().filter_map(|chain| list.key_hash(chain)) {
        hash.update(key.0);
    }
    CheckNumber::of(&hash.finalize().into()).map_err(Failure::failed)
}
