//! Sets up a new machine's home directory once the members have approved it.
//!
//! The machine polls the members in its invitation for a [welcome](Welcome). It
//! accepts a member list only if more than half of them report the same one, so a single malicious
//! member cannot substitute its own. The invitation itself is protected only by the verification
//! code that the operators enter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use cosigner_core::fs::replace_private;
use cosigner_core::types::{CertificatePin, Cluster, Member, MemberId, name_members};
use cosigner_engine::custody::{Change, Roster};
use cosigner_engine::protocol::Identity;
use cosigner_home::Home;
use cosigner_home::commands::hooks::{Hooks, Note};
use cosigner_home::commands::provision::{listed_cosigner, remove_pending_identity, write_joining};
use cosigner_home::config::{HostPort, parse_cluster, render_cluster};
use cosigner_home::directory::{Approval, NodeAddresses, write_approval};
use cosigner_home::failure::Failure;

use super::changes::{Welcome, ask_for_welcomes};
use crate::clock;

type Welcomes = BTreeMap<MemberId, Welcome>;

/// How often the members are polled. Each member logs a machine that it refuses.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the command prints why members have not answered.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// How many more polls wait for the remaining members once more than half have answered.
const MAX_POLLS_AFTER_MAJORITY: u32 = 3;

/// A machine that asks to join.
pub struct Candidate<'a> {
    /// The members in its invitation.
    pub roster: &'a Roster,
    /// Their addresses.
    pub addresses: &'a BTreeMap<MemberId, String>,
    /// The machine's own address.
    pub address: &'a HostPort,
    pub certificate: CertificatePin,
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

/// Waits for the members' approval, writes the home directory, and returns the new member's ID.
/// Returns `None`, and writes nothing, once `keeps_waiting` is false.
pub fn join_cluster(
    home: &Home,
    candidate: &Candidate<'_>,
    identity: &Identity,
    keeps_waiting: impl Fn() -> bool,
    hooks: &Hooks,
) -> Result<Option<MemberId>, Failure> {
    let note = hooks.note;
    let Some((admission, welcomes)) = wait_for_members(candidate, identity, keeps_waiting, note)?
    else {
        return Ok(None);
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

    let validators = common_node_addresses(&welcomes, candidate.address, note);
    write_joining(
        home,
        &listed_cosigner(&admission.list, admission.me)?,
        identity,
        &admission.list,
        clock::wall(),
        hooks,
    )?;
    let approval = Approval { change: admission.change, is_before_first_start: true, validators };
    write_approval(home, Some(&approval)).map_err(Failure::could_not("write", &home.state()))?;
    remove_pending_identity(home)?;
    Ok(Some(admission.me))
}

/// Polls until more than half of the members agree. Returns the agreed admission, and the welcomes
/// of those members.
fn wait_for_members(
    candidate: &Candidate<'_>,
    identity: &Identity,
    keeps_waiting: impl Fn() -> bool,
    note: Note,
) -> Result<Option<(Admission, Welcomes)>, Failure> {
    let (list, me) = list_to_dial(candidate)?;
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

        if let Some((admission, agreeing)) = majority_admission(candidate, welcomes) {
            let is_complete = candidate
                .addresses
                .keys()
                .all(|id| agreeing.contains_key(id) || admission.change.is_new(*id));
            if is_complete || polls_after_majority >= MAX_POLLS_AFTER_MAJORITY {
                return Ok(Some((admission, agreeing)));
            }
            polls_after_majority += 1;
        }

        if !keeps_waiting() {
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
    format!("\n  {error}")
}

/// Builds a provisional list of the invitation's members and this machine.
///
/// This machine does not know its member ID yet, so it takes any free one. The members recognise it
/// by its certificate.
fn list_to_dial(candidate: &Candidate<'_>) -> Result<(Cluster, MemberId), Failure> {
    let Candidate { roster, addresses, .. } = candidate;
    let address = candidate.address.to_string();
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
    members.push(Member { id: me, address, certificate: candidate.certificate });
    Ok((Cluster::changed(roster.name, 1, members, Vec::new()).map_err(Failure::usage)?, me))
}

/// Returns the admission that more than half of the members report, with their welcomes. A single
/// malicious member must not be able to supply a list with its own machines.
///
/// Equal lists can have different serials after a restore. The result has their median.
fn majority_admission(
    candidate: &Candidate<'_>,
    welcomes: BTreeMap<MemberId, Welcome>,
) -> Option<(Admission, BTreeMap<MemberId, Welcome>)> {
    let mut groups: Vec<(Admission, BTreeMap<MemberId, Welcome>)> = Vec::new();
    let mut serials = Vec::new();
    for (member, welcome) in welcomes {
        let Some(mut admission) = parse_welcome(candidate, &welcome) else { continue };
        serials.push(Reverse(admission.list.serial()));
        admission.list = admission.list.as_edition(0);
        match groups.iter_mut().find(|(known, _)| *known == admission) {
            Some((_, agreeing)) => drop(agreeing.insert(member, welcome)),
            None => groups.push((admission, BTreeMap::from([(member, welcome)]))),
        }
    }

    let (admission, agreeing) =
        groups.into_iter().find(|(_, agreeing)| agreeing.len() > candidate.addresses.len() / 2)?;
    serials.sort_unstable();
    let Reverse(serial) = *serials.get(serials.len() / 2)?;
    Some((Admission { list: admission.list.as_edition(serial), ..admission }, agreeing))
}

/// Extracts the admission from one member's welcome. Members may know each other by different
/// addresses, so the invitation's addresses are used.
fn parse_welcome(candidate: &Candidate<'_>, welcome: &Welcome) -> Option<Admission> {
    let Welcome { change, list, certificates, .. } = welcome;
    let me =
        change.machines.iter().find(|machine| machine.certificate == candidate.certificate)?.member;
    let new = change.machines.iter().map(|machine| (machine.member, machine.address.clone()));
    let addresses = candidate.addresses.clone().into_iter().chain(new).collect();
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
    note: Note,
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
        note(format_args!(
            "The [[validator]] {address} of chain {chain} was not copied, because it is local to \
             another cosigner or not configured on all cosigners."
        ));
    }
    common
}

#[cfg(test)]
mod tests {
    use cosigner_engine::custody::{Machine, Role};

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
        let roster = Roster { name: three.members_hash(), members };

        let Member { id, address, certificate } = member(4);
        let own = address.parse().unwrap();
        let candidate =
            Candidate { roster: &roster, addresses: &addresses, address: &own, certificate };
        let machines = vec![Machine { member: id, role: Role::Joins, address, certificate }];
        let change = Change::new(&three, roster.clone(), machines, BTreeSet::new(), None).unwrap();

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
            majority_admission(&candidate, welcomes)
                .map(|(admission, _)| admission.list.members().len())
        };

        assert_eq!(
            [accepted_size(&[5]), accepted_size(&[5, 4]), accepted_size(&[5, 4, 4])],
            [None, None, Some(4)]
        );
    }
}
