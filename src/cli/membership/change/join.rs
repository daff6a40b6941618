//! `join`: sets up a new machine's home directory once the members have approved it.
//!
//! The machine polls the members in its invitation for a [welcome](cosigner_daemon::Welcome). It
//! accepts a member list only if more than half of them report the same one, so a single malicious
//! member cannot substitute its own. The invitation itself is protected only by the verification
//! code that the operators enter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use cosigner_daemon::{Welcome, ask_for_welcomes};
use cosigner_engine::custody::Change;
use cosigner_engine::protocol::Identity;
use cosigner_home::config::{HostPort, parse_cluster, render_cluster};
use cosigner_home::{Approval, Home, NodeAddresses, write_approval};

use super::invitation::{Invitation, text_or_file};
use crate::cli::address::host_port;
use crate::cli::common::script::keeps_waiting;
use crate::cli::common::values::now;
use crate::cli::membership::member::{
    JoinRequest, create_pending_identity, listed_cosigner, read_pending_identity,
    remove_pending_identity,
};
use crate::cli::provision::{check_absent, give_to_service, write_joining};
use crate::cli::{Failure, Outcome, note, print, replace_control_chars};
use crate::fs::replace_private;
use crate::types::{CertificatePin, Cluster, Member, MemberId, name_members};

type Welcomes = BTreeMap<MemberId, Welcome>;

/// How often the members are polled. Each member logs a machine that it refuses.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the command prints why members have not answered.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// How many more polls wait for the remaining members once more than half have answered.
const MAX_POLLS_AFTER_MAJORITY: u32 = 3;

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

/// The part of a member's answer (`Welcome`) on which more than half of the members must agree:
/// this machine's member ID, the approved change, the member list and the certificates.
#[derive(PartialEq)]
struct Admission {
    me: MemberId,
    change: Change,
    list: Cluster,
    certificates: String,
}

pub(in crate::cli) fn run(
    home: &Home,
    Args { address, invitation }: &Args,
) -> Result<Outcome, Failure> {
    // This machine has joined if its home directory belongs to this cluster and its certificate is
    // not in the invitation. If the invitation lists it, this is an existing member's home
    // directory, such as that of the machine that is being replaced.
    let has_joined = cosigner_home::known_members(home).ok().flatten().is_some_and(|known| {
        let is_new = |own| !invitation.roster.members.values().any(|listed| *listed == own);
        known.cluster.members_hash() == invitation.roster.name
            && known.certificates.current(known.me).is_some_and(is_new)
    });
    if has_joined {
        return Outcome::Unchanged.report("This machine has already joined the cluster.\n");
    }
    check_absent([home.cosigner_toml(), home.keys(), home.state()], "--home")?;

    let identity =
        read_pending_identity(home)?.map_or_else(|| create_pending_identity(home), Ok)?;
    let request = JoinRequest { address: address.clone(), certificate: identity.pin() };
    let code = invitation
        .roster
        .verification_code(&address.to_string(), request.certificate)
        .map_err(Failure::failed)?;

    print(&format!("line    {request}\nnumber  {code}\n"))?;
    note(format_args!(
        "`line` is the join request, and `number` is the verification code.\n\
         On one existing cosigner, pass the join request to `cosigner propose --add`, or to \
         `--replace` if this machine replaces a lost cosigner.\n\
         Then run `cosigner approve` on the others. Both commands ask for the verification code.\n\
         Waiting for all cosigners to approve…"
    ));

    let Some((admission, welcomes)) = wait_for_members(invitation, &request, &identity)? else {
        return Outcome::Pending.report("Run the same command again to keep waiting.\n");
    };

    let write = |path: &Path, text: &str| {
        replace_private(path, text.as_bytes()).map_err(Failure::could_not("write", path))
    };
    write(&home.cluster_toml(), &render_cluster(&admission.list))?;
    write(&home.certificates_toml(), &admission.certificates)?;
    match unanimous(welcomes.values().map(|welcome| &welcome.identity)).and_then(Option::as_ref) {
        Some(identity) => write(&home.identity_json(), &identity.0)?,
        None => note(format_args!(
            "The cosigners do not share an identity.json. If a [[validator]] uses noise://, copy \
             an identity.json into this home directory."
        )),
    }

    let validators = common_node_addresses(&welcomes, address);
    write_joining(
        home,
        &listed_cosigner(&admission.list, admission.me)?,
        &identity,
        &admission.list,
        now(),
    )?;
    let approval = Approval { change: admission.change, is_before_first_start: true, validators };
    write_approval(home, Some(&approval)).map_err(Failure::could_not("write", &home.state()))?;
    remove_pending_identity(home)?;
    give_to_service(home.root()).map_err(Failure::could_not("change the owner of", home.root()))?;

    Outcome::Changed.report(&format!(
        "This machine is now cosigner {}. Start it to receive its shares: systemctl enable --now \
         cosigner\n\
         Once `cosigner status` shows no pending change, run `cosigner backup` on each cosigner.\n\
         keys/ is not encrypted on this machine, even if it is on the others. To encrypt it, see \
         `cosigner keys encrypt --help`.\n",
        admission.me
    ))
}

/// Polls until more than half of the members agree. Returns the agreed admission, and the welcomes
/// of those members.
fn wait_for_members(
    invitation: &Invitation,
    request: &JoinRequest,
    identity: &Identity,
) -> Result<Option<(Admission, Welcomes)>, Failure> {
    let (list, me) = list_to_dial(invitation, request)?;
    let mut reported_members = BTreeSet::new();
    let mut polls_after_majority = 0;
    let mut last_progress = Instant::now();

    loop {
        let replies = ask_for_welcomes(&list, me, identity).map_err(Failure::failed)?;
        if last_progress.elapsed() > PROGRESS_INTERVAL {
            let reasons: String = replies
                .iter()
                .filter_map(|(member, reply)| Some(waiting_reason(*member, reply.as_ref().err()?)))
                .collect();
            note(format_args!(
                "Waiting for approvals. The cosigners reject connections from this machine until \
                 all of them have approved it.{reasons}"
            ));
            last_progress = Instant::now();
        }

        let welcomes: BTreeMap<MemberId, Welcome> =
            replies.into_iter().filter_map(|(member, reply)| Some((member, reply.ok()?))).collect();
        let accepting_members: BTreeSet<MemberId> = welcomes.keys().copied().collect();
        if accepting_members != reported_members && !accepting_members.is_empty() {
            note(format_args!("accepted by {}", name_members(&accepting_members)));
            reported_members = accepting_members;
        }

        if let Some((admission, agreeing)) = majority_admission(invitation, request, welcomes) {
            let is_complete = invitation
                .addresses
                .keys()
                .all(|id| agreeing.contains_key(id) || admission.change.is_new(*id));
            if is_complete || polls_after_majority >= MAX_POLLS_AFTER_MAJORITY {
                return Ok(Some((admission, agreeing)));
            }
            polls_after_majority += 1;
        }

        if !keeps_waiting(true) {
            return Ok(None);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// A member that has not approved this machine rejects its certificate with a TLS alert.
fn waiting_reason(member: MemberId, error: &str) -> String {
    if error.contains("fatal alert") {
        return format!("\n  cosigner {member} is running, but has not accepted this machine yet");
    }
    format!("\n  {}", replace_control_chars(error))
}

/// Builds a provisional list of the invitation's members and this machine.
///
/// This machine does not know its member ID yet, so it takes any free one. The members recognise it
/// by its certificate.
fn list_to_dial(
    invitation: &Invitation,
    request: &JoinRequest,
) -> Result<(Cluster, MemberId), Failure> {
    let Invitation { roster, addresses } = invitation;
    let address = request.address.to_string();
    let all = roster.members.iter().zip(addresses.values());
    let member = |((id, certificate), member_address): ((&MemberId, &CertificatePin), &String)| {
        Member { id: *id, address: member_address.clone(), certificate: *certificate }
    };

    // Skip a member with the same address: it may be a lost machine that is being replaced.
    let mut members: Vec<Member> =
        all.map(member).filter(|listed| listed.address != address).collect();

    let mut ids = (1..).map_while(|id| MemberId::new(id).ok());
    let me = ids.find(|id| members.iter().all(|listed| listed.id != *id));
    let me = me.ok_or_else(|| Failure::usage("a cluster can have at most 15 cosigners"))?;
    members.push(Member { id: me, address, certificate: request.certificate });
    Ok((Cluster::changed(roster.name, 1, members, Vec::new()).map_err(Failure::usage)?, me))
}

/// Returns the admission that more than half of the members report, with their welcomes. A single
/// malicious member must not be able to supply a list with its own machines.
///
/// Equal lists can have different serials after a restore. The result has their median.
fn majority_admission(
    invitation: &Invitation,
    request: &JoinRequest,
    welcomes: BTreeMap<MemberId, Welcome>,
) -> Option<(Admission, BTreeMap<MemberId, Welcome>)> {
    let mut groups: Vec<(Admission, BTreeMap<MemberId, Welcome>)> = Vec::new();
    let mut serials = Vec::new();
    for (member, welcome) in welcomes {
        let Some(mut admission) = parse_welcome(invitation, request, &welcome) else { continue };
        serials.push(Reverse(admission.list.serial()));
        admission.list = admission.list.as_edition(0);
        match groups.iter_mut().find(|(known, _)| *known == admission) {
            Some((_, agreeing)) => drop(agreeing.insert(member, welcome)),
            None => groups.push((admission, BTreeMap::from([(member, welcome)]))),
        }
    }

    let (admission, agreeing) =
        groups.into_iter().find(|(_, agreeing)| agreeing.len() > invitation.addresses.len() / 2)?;
    serials.sort_unstable();
    let Reverse(serial) = *serials.get(serials.len() / 2)?;
    Some((Admission { list: admission.list.as_edition(serial), ..admission }, agreeing))
}

/// Extracts the admission from one member's welcome. Members may know each other by different
/// addresses, so the invitation's addresses are used.
fn parse_welcome(
    invitation: &Invitation,
    request: &JoinRequest,
    welcome: &Welcome,
) -> Option<Admission> {
    let Welcome { change, list, certificates, .. } = welcome;
    let me =
        change.machines.iter().find(|machine| machine.certificate == request.certificate)?.member;
    let new = change.machines.iter().map(|machine| (machine.member, machine.address.clone()));
    let addresses = invitation.addresses.clone().into_iter().chain(new).collect();
    let list = parse_cluster(list, Path::new("cluster.toml")).ok()?.moved(&addresses).ok()?;
    Some(Admission { me, change: change.clone(), list, certificates: certificates.clone() })
}

/// Returns the first item if all items are equal.
fn unanimous<T: PartialEq>(mut all: impl Iterator<Item = T>) -> Option<T> {
    all.next().filter(|first| all.all(|other| other == *first))
}

/// Returns the node addresses that all members dial. Local addresses, such as a Unix socket, are
/// excluded, because they lead to a different node on each machine. Prints the excluded addresses.
fn common_node_addresses(
    welcomes: &BTreeMap<MemberId, Welcome>,
    own_address: &HostPort,
) -> NodeAddresses {
    let is_local = |address: &str| match address
        .rsplit_once(['/', '@'])
        .map(|(_, endpoint)| endpoint.parse::<HostPort>())
    {
        Some(Ok(endpoint)) if !address.starts_with("unix:") => {
            endpoint.loopback().is_some() && own_address.loopback().is_none()
        }
        _ => true,
    };

    let all: NodeAddresses =
        welcomes.values().flat_map(|welcome| welcome.validators.iter().cloned()).collect();
    let (common, others): (NodeAddresses, NodeAddresses) = all.into_iter().partition(|validator| {
        !is_local(&validator.1)
            && welcomes.values().all(|welcome| welcome.validators.contains(validator))
    });

    for (chain, address) in others {
        let address = replace_control_chars(&address);
        note(format_args!(
            "The [[validator]] {address} of chain {chain} was not copied, because it is local to \
             another cosigner or not configured on all cosigners."
        ));
    }
    common
}

#[cfg(test)]
mod tests {
    use cosigner_engine::custody::{Machine, Role, Roster};

    use super::*;

    #[test]
    fn join_accepts_a_member_list_only_from_a_majority() {
        let member = |id: u8| Member {
            id: MemberId::new(id.into()).unwrap(),
            address: format!("10.0.0.{id}:2222"),
            certificate: CertificatePin([id; 32]),
        };
        let three = Cluster::new(1, (1..=3).map(member).collect(), Vec::new()).unwrap();
        let (members, addresses) = three
            .members()
            .values()
            .map(|listed| ((listed.id, listed.certificate), (listed.id, listed.address.clone())))
            .unzip();
        let invitation =
            Invitation { roster: Roster { name: three.members_hash(), members }, addresses };

        let Member { id, address, certificate } = member(4);
        let request = JoinRequest { address: address.parse().unwrap(), certificate };
        let machines = vec![Machine { member: id, role: Role::Joins, address, certificate }];
        let change =
            Change::new(&three, invitation.roster.clone(), machines, BTreeSet::new(), None)
                .unwrap();

        // Each entry of `sizes` is one member's welcome, whose list has that many members.
        let accepted_size = |sizes: &[u8]| {
            let welcome = |n: &u8| Welcome {
                change: change.clone(),
                list: render_cluster(&three.with_members((1..=*n).map(member).collect()).unwrap()),
                certificates: String::new(),
                validators: NodeAddresses::new(),
                identity: None,
            };
            let welcomes =
                (1..).map(|index| member(index).id).zip(sizes.iter().map(welcome)).collect();
            majority_admission(&invitation, &request, welcomes)
                .map(|(admission, _)| admission.list.members().len())
        };

        assert_eq!(
            [accepted_size(&[5]), accepted_size(&[5, 4]), accepted_size(&[5, 4, 4])],
            [None, None, Some(4)]
        );
    }
}
