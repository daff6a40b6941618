//! `join`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use super::invitation::{Invitation, text_or_file};
use crate::cli::address::host_port;
use crate::cli::member::{MemberLine, forget_new_identity, make_identity, new_identity, place_of};
use crate::cli::provision::{check_absent, give_to_service, write_joining};
use crate::cli::state::now;
use crate::cli::{Failure, note, print, shown};
use crate::config::{HostPort, parse_cluster, render_cluster};
use crate::custody::Change;
use crate::fs::replace_private;
use crate::home::{Approval, Home, Validators, write_approval};
use crate::node::{Welcome, ask_for_welcomes};
use crate::protocol::Identity;
use crate::types::{CertificatePin, Cluster, Member, MemberId, name_members};

/// How often the members are asked. Each logs a machine that it refuses.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// How often it says why members have not answered.
const EXPLAIN_AGAIN: Duration = Duration::from_secs(60);

/// How often they are asked again for those that are missing, once more than half have answered.
const LAST_CALLS: u32 = 3;

/// Join this machine to a cluster using an invitation
///
/// Prints a join request (`line`) and a verification code (`number`), then waits for approval. Pass
/// the join request to `cosigner propose --add` or `--replace` on one existing cosigner. Every
/// operator who approves must type the verification code, and must read it **from this machine's
/// screen**.
///
/// Once all cosigners have approved, this command creates the home directory with the member list
/// and the certificates. It also copies `identity.json` and the `[[validator]]` addresses, where
/// they are the same on all cosigners. Then start the cosigner. It receives its shares and the
/// chain settings, and starts signing.
///
/// If this command is interrupted, run it again. The join request and the verification code stay
/// the same. When run as root, it makes the user `cosigner` the owner of /var/lib/cosigner.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner join --home /var/lib/cosigner --address 10.0.0.14:2222 cosigner-1-Qm9…

Exit codes: 0 done; 1 disk error; 2 bad usage; 3 the home directory is already set up.")]
pub(in crate::cli) struct Args {
    /// The address at which the other cosigners can reach this machine
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    address: HostPort,
    /// The output of `cosigner invite`, or a file that contains it
    #[arg(value_name = "INVITATION", value_parser = text_or_file)]
    invitation: Invitation,
}

/// What more than half of the members have told.
#[derive(PartialEq)]
struct Told {
    me: MemberId,
    change: Change,
    list: Cluster,
    certificates: String,
}

pub(in crate::cli) fn run(home: &Home, Args { address, invitation }: &Args) -> Result<(), Failure> {
    check_absent([home.cosigner_toml(), home.keys(), home.state()], "--home")?;
    let identity = new_identity(home)?.map_or_else(|| make_identity(home), Ok)?;
    let line = MemberLine { address: address.clone(), certificate: identity.pin() };
    let number = invitation
        .roster
        .number_of(&address.to_string(), line.certificate)
        .map_err(Failure::failed)?;
    print(&format!("line    {line}\nnumber  {number}\n"))?;
    note(format_args!(
        "`line` is the join request, and `number` is the verification code.\n\
         On one existing cosigner, pass the join request to `cosigner propose --add`, or to \
         `--replace` if this machine replaces a lost cosigner.\n\
         Then run `cosigner approve` on the others. Both commands ask for the verification code.\n\
         Waiting for all cosigners to approve…"
    ));
    let (told, welcomes) = wait_for_members(invitation, &line, &identity)?;

    let write = |path: &Path, text: &str| {
        replace_private(path, text.as_bytes()).map_err(Failure::could_not("write", path))
    };
    write(&home.cluster_toml(), &render_cluster(&told.list))?;
    write(&home.certificates_toml(), &told.certificates)?;
    match alike(welcomes.values().map(|it| &it.identity)).and_then(Option::as_ref) {
        Some(identity) => write(&home.identity_json(), &identity.0)?,
        None => note(format_args!(
            "The cosigners do not share an identity.json. If a [[validator]] uses noise://, copy \
             an identity.json into this home directory."
        )),
    }
    let validators = common_validators(&welcomes, address);
    write_joining(home, &place_of(&told.list, told.me)?, &identity, &told.list, now())?;
    let approval = Approval { change: told.change, is_before_first_start: true, validators };
    write_approval(home, Some(&approval)).map_err(Failure::could_not("write", &home.state()))?;
    forget_new_identity(home)?;
    give_to_service(home.root()).map_err(Failure::could_not("change the owner of", home.root()))?;
    print(&format!(
        "This machine is now cosigner {}. Start it to receive its shares: systemctl enable --now \
         cosigner\n\
         Once `cosigner status` shows no pending change, run `cosigner backup` on each cosigner.\n\
         keys/ is not encrypted on this machine, even if it is on the others. To encrypt it, see \
         `cosigner keys encrypt --help`.\n",
        told.me
    ))
}

/// Asks until more than half of the members tell the same. Returns that, and the answers of those who have told it.
fn wait_for_members(
    invitation: &Invitation,
    line: &MemberLine,
    identity: &Identity,
) -> Result<(Told, BTreeMap<MemberId, Welcome>), Failure> {
    let (list, me) = list_to_dial(invitation, line)?;
    let (mut said, mut last_calls) = (BTreeSet::new(), 0);
    let mut explained = Instant::now();
    loop {
        let replies = ask_for_welcomes(&list, me, identity).map_err(Failure::failed)?;
        if explained.elapsed() > EXPLAIN_AGAIN {
            let whys: String = replies
                .iter()
                .filter_map(|(member, reply)| Some(why_waiting(*member, reply.as_ref().err()?)))
                .collect();
            note(format_args!(
                "Waiting for approvals. The cosigners reject connections from this machine until \
                 all of them have approved it.{whys}"
            ));
            explained = Instant::now();
        }
        let welcomes: BTreeMap<MemberId, Welcome> =
            replies.into_iter().filter_map(|(member, it)| Some((member, it.ok()?))).collect();
        let answered: BTreeSet<MemberId> = welcomes.keys().copied().collect();
        if answered != said && !answered.is_empty() {
            note(format_args!("accepted by {}", name_members(&answered)));
            said = answered;
        }
        if let Some((told, by)) = of_a_majority(invitation, line, welcomes) {
            let is_all = invitation
                .addresses
                .keys()
                .all(|it| by.contains_key(it) || told.change.is_new(*it));
            if is_all || last_calls >= LAST_CALLS {
                return Ok((told, by));
            }
            last_calls += 1;
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// A member that has not approved this machine rejects its certificate with a TLS alert.
fn why_waiting(member: MemberId, error: &str) -> String {
    if error.contains("fatal alert") {
        return format!("\n  cosigner {member} is running, but has not accepted this machine yet");
    }
    format!("\n  {}", shown(error))
}

/// The members of the invitation and this machine, which does not know its number yet: the others know it by its certificate.
fn list_to_dial(
    invitation: &Invitation,
    line: &MemberLine,
) -> Result<(Cluster, MemberId), Failure> {
    let (Invitation { roster, addresses }, address) = (invitation, line.address.to_string());
    let all = roster.members.iter().zip(addresses.values());
    let member = |((id, certificate), at): ((&MemberId, &CertificatePin), &String)| Member {
        id: *id,
        address: at.clone(),
        certificate: *certificate,
    };
    // A lost machine may have had this address.
    let mut members: Vec<Member> = all.map(member).filter(|it| it.address != address).collect();
    let mut ids = (1..).map_while(|id| MemberId::new(id).ok());
    let me = ids.find(|id| members.iter().all(|it| it.id != *id));
    let me = me.ok_or_else(|| Failure::usage("a cluster can have at most 15 cosigners"))?;
    members.push(Member { id: me, address, certificate: line.certificate });
    Ok((Cluster::changed(roster.name, 1, members, Vec::new()).map_err(Failure::usage)?, me))
}

/// One member that lies must not give this machine a list with machines of his own.
fn of_a_majority(
    invitation: &Invitation,
    line: &MemberLine,
    welcomes: BTreeMap<MemberId, Welcome>,
) -> Option<(Told, BTreeMap<MemberId, Welcome>)> {
    let mut groups: Vec<(Told, BTreeMap<MemberId, Welcome>)> = Vec::new();
    for (member, welcome) in welcomes {
        let Some(told) = told(invitation, line, &welcome) else { continue };
        match groups.iter_mut().find(|(known, _)| *known == told) {
            Some((_, by)) => drop(by.insert(member, welcome)),
            None => groups.push((told, BTreeMap::from([(member, welcome)]))),
        }
    }
    groups.into_iter().find(|(_, by)| by.len() > invitation.addresses.len() / 2)
}

/// Members may know each other by other addresses: those of the invitation count.
fn told(invitation: &Invitation, line: &MemberLine, welcome: &Welcome) -> Option<Told> {
    let Welcome { change, list, certificates, .. } = welcome;
    let me = change.machines.iter().find(|it| it.certificate == line.certificate)?.member;
    let new = change.machines.iter().map(|it| (it.member, it.address.clone()));
    let addresses = invitation.addresses.clone().into_iter().chain(new).collect();
    let list = parse_cluster(list, Path::new("cluster.toml")).ok()?.moved(&addresses).ok()?;
    Some(Told { me, change: change.clone(), list, certificates: certificates.clone() })
}

fn alike<T: PartialEq>(mut all: impl Iterator<Item = T>) -> Option<T> {
    all.next().filter(|first| all.all(|other| other == *first))
}

/// The validators that all members dial, unless each has its own at that address. Names the others.
fn common_validators(welcomes: &BTreeMap<MemberId, Welcome>, own: &HostPort) -> Validators {
    let is_local =
        |address: &str| match address.rsplit_once(['/', '@']).map(|(_, at)| at.parse::<HostPort>())
        {
            Some(Ok(at)) if !address.starts_with("unix:") => {
                at.loopback().is_some() && own.loopback().is_none()
            }
            _ => true,
        };
    let all: Validators = welcomes.values().flat_map(|it| it.validators.iter().cloned()).collect();
    let (common, others): (Validators, Validators) = all.into_iter().partition(|it| {
        !is_local(&it.1) && welcomes.values().all(|told| told.validators.contains(it))
    });
    for (chain, address) in others {
        let address = shown(&address);
        note(format_args!(
            "The [[validator]] {address} of chain {chain} was not copied, because it is local to \
             another cosigner or not configured on all cosigners."
        ));
    }
    common
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::custody::{Machine, Role, Roster};

    #[test]
    fn a_list_counts_only_if_more_than_half_of_the_members_tell_it() {
        let member = |it: u8| Member {
            id: MemberId::new(it.into()).unwrap(),
            address: format!("10.0.0.{it}:2222"),
            certificate: CertificatePin([it; 32]),
        };
        let three = Cluster::new(1, (1..=3).map(member).collect(), Vec::new()).unwrap();
        let (members, addresses) = three
            .members()
            .values()
            .map(|it| ((it.id, it.certificate), (it.id, it.address.clone())))
            .unzip();
        let invitation =
            Invitation { roster: Roster { name: three.members_hash(), members }, addresses };
        let Member { id, address, certificate } = member(4);
        let line = MemberLine { address: address.parse().unwrap(), certificate };
        let machines = vec![Machine { member: id, role: Role::Joins, address, certificate }];
        let change =
            Change::new(&three, invitation.roster.clone(), machines, BTreeSet::new(), None)
                .unwrap();
        // Each tells a list with so many members.
        let taken = |told: &[u8]| {
            let welcome = |n: &u8| Welcome {
                change: change.clone(),
                list: render_cluster(&three.with_members((1..=*n).map(member).collect()).unwrap()),
                certificates: String::new(),
                validators: Validators::new(),
                identity: None,
            };
            let welcomes = (1..).map(|it| member(it).id).zip(told.iter().map(welcome)).collect();
            of_a_majority(&invitation, &line, welcomes).map(|(told, _)| told.list.members().len())
        };
        assert_eq!([taken(&[5]), taken(&[5, 4]), taken(&[5, 4, 4])], [None, None, Some(4)]);
    }
}
