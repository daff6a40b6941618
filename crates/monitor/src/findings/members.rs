//! Findings about cosigners and the connections between them.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::{Edition, MemberId, Outdated, Refusal};
use cosigner_engine::wire_text::Inability;

use super::stops::before_starting_a_cosigner;
use super::{Code, Finding, Stop};
use crate::status::{MemberStatus, PendingAction, RefusalStatus, Status};
use crate::view::View;

/// With less free space, a cosigner may soon fail to restart. Startup writes at most tens of MiB.
const LOW_DISK_SPACE_BYTES: u64 = 100 << 20;
/// Cosigners whose clocks differ by more than this disagree on the permitted height jump.
const MAX_CLOCK_SKEW_MS: u64 = 2_000;

pub(super) fn findings(view: &View, own: &Status) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in own.members.iter().filter(|member| member.id != own.node_id) {
        let found = link(view, own, member)
            .into_iter()
            .chain(clock(member))
            .chain(misbehaves(view, member.id));
        findings.extend(found.map(|finding| finding.with_member(member.id)));
    }

    for status in view.statuses() {
        let found =
            disk_space(own, status).into_iter().chain(raft(status)).chain(identity(own, status));
        findings.extend(found.map(|finding| finding.with_member(status.node_id)));
    }

    findings.extend(no_leader(view));
    findings.extend(unable(view, own));
    findings.extend(disconnected_pairs(view, own));
    findings.extend(outdated(view));
    findings.extend(change(view, own));
    findings.extend(view.statuses().flat_map(pending));
    findings
}

/// Describes which side rejected a call from `me` to `peer` at `address`, and the remedy. In the
/// variant names, `Here` means that `me` rejected it, and `There` that `peer` did.
pub fn refusal_status(
    me: MemberId,
    peer: MemberId,
    address: &str,
    refusal: Refusal,
) -> RefusalStatus {
    let rotation_remedy = |member| {
        format!(
            "on cosigner {member}, run `cosigner certificate renew` and follow its instructions. \
             If that machine has been replaced, or has missed a cluster recovery, stop its cosigner \
             permanently instead"
        )
    };

    let (text, remedy) = match refusal {
        Refusal::OtherMember(owner) => (
            format!(
                "cosigner {owner} is responding at {address}, which is the address of cosigner \
                     {peer}"
            ),
            format!(
                "if the home directories of cosigners {} and {} are on each other's machines, stop \
                 both cosigners and swap the directories. Otherwise correct [node] addresses in \
                 the cosigner.toml of cosigner {me}",
                owner.min(peer),
                owner.max(peer)
            ),
        ),
        Refusal::UnknownHere(found) => (
            format!(
                "cosigner {me} is rejecting cosigner {peer} at {address} because its certificate \
                 is unknown"
            ),
            format!(
                "if cosigner {peer} itself shows that fingerprint, run `cosigner certificate accept \
                 {peer} {found}` on cosigner {me}, and otherwise correct the address. If cosigner \
                 {me} has missed a cluster recovery, accept nothing, and stop it permanently. See \
                 docs/membership.md#replace-a-cosigner"
            ),
        ),
        Refusal::UnknownThere(own) => (
            format!(
                "cosigner {peer} is running but is rejecting cosigner {me}, whose certificate is \
                 not in its member list"
            ),
            format!(
                "if cosigner {me} has left the cluster, stop it permanently. If it was replaced or \
                 its certificate was rotated, run `cosigner certificate accept {me} {own}` on \
                 cosigner {peer}, and if it has recently joined, add it there. See \
                 docs/membership.md#add-a-cosigner"
            ),
        ),
        Refusal::FormerHere(member) => (
            format!(
                "cosigner {me} is rejecting {address}, which presents a previous certificate of \
                 cosigner {member}"
            ),
            rotation_remedy(member),
        ),
        Refusal::FormerThere => (
            format!(
                "cosigner {peer} is running but is rejecting cosigner {me}, which presents a \
                 certificate from before a rotation"
            ),
            rotation_remedy(me),
        ),
        Refusal::OtherList => (
            format!(
                "cosigner {peer} is running but is rejecting cosigner {me} because they have \
                 different member lists or protocols"
            ),
            "check the log of either cosigner to see which one is out of date".to_owned(),
        ),
    };

    let code = if matches!(refusal, Refusal::OtherMember(_)) {
        Code::WrongAddress
    } else {
        Code::LinkRefused
    };
    RefusalStatus { word: code, text, remedy }
}

/// Reports a peer that is offline, or whose connection either side is rejecting.
fn link(view: &View, own: &Status, member: &MemberStatus) -> Option<Finding> {
    let MemberStatus { id, address, connected, refusal, .. } = member;
    if let Some(RefusalStatus { word, text, remedy }) = refusal {
        return Some(Finding::warning(word.clone(), text, remedy));
    }

    if *connected {
        return None;
    }

    let outlook = match own.spare_cosigners() {
        None => "If several machines are lost, start none from a backup, but recover the cluster"
            .to_owned(),
        Some(0) => {
            "One more failure will stop signing, so do not reboot another machine".to_owned()
        }
        Some(spare) => {
            format!("The others are still signing, and the cluster can lose {spare} more")
        }
    };
    let section = own.spare_cosigners().map_or("recover-the-cluster", |_| "restore-a-cosigner");
    let has_left = view.statuses().any(|peer| {
        peer.member_list_version > own.member_list_version
            && peer.members.iter().all(|listed| listed.id != *id)
    });
    let remedy = if has_left {
        "do not start it, because it has left the cluster".to_owned()
    } else {
        let advice = format!(
            "start it, or check the network if it is already running. {outlook}. See \
             docs/recovery.md#{section}"
        );
        before_starting_a_cosigner(view, &advice)
    };

    let text = format!("cosigner {id} at {address} is offline or unreachable");
    Some(Finding::warning(Code::MemberAway, text, remedy))
}

/// Reports members that are online but cannot sign for a chain. For chains that this cosigner does
/// not serve, the information comes from the peers.
fn unable(view: &View, own: &Status) -> Vec<Finding> {
    let mut all: BTreeMap<(u16, &String), &String> = BTreeMap::new();
    for status in view.statuses() {
        let is_relevant = |chain: &String| {
            status.node_id == own.node_id
                || (!own.chains.is_empty() && own.chains.iter().all(|served| served.id != *chain))
        };
        for member in &status.members {
            let unable = member.unable.iter().filter(|(chain, _)| is_relevant(chain));
            all.extend(unable.map(|(chain, reason)| ((member.id, chain), reason)));
        }
    }

    let finding = |((member, chain), reason): ((u16, &String), &String)| {
        let Inability { cause, remedy } = Inability::parse(reason);
        let remedy = remedy.unwrap_or("check its log");
        let text = format!("cosigner {member} cannot sign, because {cause}");
        Finding::warning(Code::MemberUnable, text, remedy).with_chain(chain).with_member(member)
    };
    let is_needed = |((member, chain), _): &((u16, &String), &String)| {
        own.members.iter().any(|listed| listed.id == *member)
            && view.chain_statuses(chain).all(|(_, status)| status.stopped != Some(Stop::Removed))
    };

    all.into_iter().filter(is_needed).map(finding).collect()
}

fn clock(member: &MemberStatus) -> Option<Finding> {
    let id = member.id;
    let ahead = member.clock_ahead_ms?;

    let side = if ahead > 0 { "ahead of" } else { "behind" };
    let text = format!(
        "the clock of cosigner {id} is {} s {side} the local clock",
        ahead.unsigned_abs() / 1000
    );
    let remedy =
        "run `timedatectl` on both machines, and enable time synchronization where it is off";
    (ahead.unsigned_abs() > MAX_CLOCK_SKEW_MS)
        .then(|| Finding::warning(Code::ClockDiffers, text, remedy))
}

/// Searches every status, because only the coordinator may have seen the misbehaviour.
fn misbehaves(view: &View, id: u16) -> Option<Finding> {
    let (seen_by, description) = view.statuses().find_map(|status| {
        Some((
            status.node_id,
            status.members.iter().find(|member| member.id == id)?.misbehaved.as_ref()?,
        ))
    })?;
    let text = format!("cosigner {id} misbehaves, according to cosigner {seen_by}: {description}");
    let remedy = "stop it and find the cause, such as different settings, faulty memory or a \
                  tampered binary";
    Some(Finding::warning(Code::MemberMisbehaves, text, remedy))
}

fn disk_space(own: &Status, status: &Status) -> Option<Finding> {
    let free = status.disk_free_bytes.filter(|free| *free < LOW_DISK_SPACE_BYTES)?;

    let owner = if own.members.is_empty() {
        "this cosigner".to_owned()
    } else {
        format!("cosigner {}", status.node_id)
    };
    let text = format!("the disk of {owner} has only {} MiB free", free >> 20);
    Some(Finding::warning(
        Code::DiskSpace,
        text,
        "free up disk space. The cosigner keeps signing, but it may fail to restart",
    ))
}

/// Every cosigner that has approved a membership change reports what it is waiting for. One report
/// is enough.
fn change(view: &View, own: &Status) -> Option<Finding> {
    let report = |status: &Status| Some((status.node_id, status.change.clone()?));
    let (member, change) = report(own).or_else(|| view.statuses().find_map(report))?;
    let text = format!("cosigner {member} has approved a membership change: {}", change.text);
    Some(Finding::warning(Code::ChangeWaits, text, change.remedy))
}

fn pending(status: &Status) -> impl Iterator<Item = Finding> {
    status.pending.iter().map(|PendingAction { chain_id, text, remedy }| {
        let finding = Finding::warning(
            Code::ActionPending,
            format!("cosigner {}: {text}", status.node_id),
            remedy,
        );
        let summary = format!("cosigner {} has an unfinished action", status.node_id);
        let summary = chain_id.is_some().then_some(summary);
        Finding { chain_id: chain_id.clone(), summary, ..finding.with_member(status.node_id) }
    })
}

fn raft(status: &Status) -> Option<Finding> {
    let text = format!(
        "Raft has stopped on cosigner {} ({})",
        status.node_id,
        status.raft_failed.as_ref()?
    );
    Some(Finding::warning(
        Code::RaftStopped,
        text,
        "restart that cosigner. Signing continues in the \
        meantime",
    ))
}

/// Reports cosigners that can sign but know of no leader. A cosigner that cannot sign reports
/// `no_quorum` or `state_fenced` as a reason code instead, and `raft_stopped` has its own finding.
fn no_leader(view: &View) -> Vec<Finding> {
    let lacks_leader = |status: &&Status| {
        status.leader_id.is_none()
            && status.recovery.is_none()
            && status.cannot_sign.is_none()
            && status.raft_failed.is_none()
    };
    let remedy = "signing continues without a leader. If this lasts more than a few seconds, check \
                  the logs of all cosigners";

    if view.statuses().all(|status| lacks_leader(&status)) {
        return vec![Finding::warning(Code::NoQuorum, "the cluster has no leader", remedy)];
    }
    let finding = |status: &Status| {
        let text = format!("cosigner {} does not know of a leader", status.node_id);
        Finding::warning(Code::NoQuorum, text, remedy).with_member(status.node_id)
    };
    view.statuses().filter(lacks_leader).map(finding).collect()
}

/// A `noise://` node accepts only one signer identity, so cosigners that share it need the same
/// one.
fn identity(own: &Status, status: &Status) -> Option<Finding> {
    let id = status.node_id;
    let (ours, theirs) = own.peer_id.as_ref().zip(status.peer_id.as_ref())?;
    let mut pinned = own.validators.iter().filter(|node| node.address.starts_with("noise://"));
    let is_shared =
        pinned.any(|local| status.validators.iter().any(|node| node.address == local.address));

    let text = format!(
        "identity.json of cosigner {id} differs from the local one, but their noise:// node \
         accepts only one identity"
    );
    let remedy = "use `cosigner peer-id` to find the cosigner whose peer ID the node expects. Copy \
                  its identity.json to the other cosigner, and reload that one";
    (is_shared && ours != theirs).then(|| Finding::warning(Code::IdentityDiffers, text, remedy))
}

/// Reports pairs of peers that are connected to this cosigner but not to each other, and pairs in
/// which one side is rejecting the other.
fn disconnected_pairs(view: &View, own: &Status) -> Vec<Finding> {
    let is_connected = |id: u16| {
        own.members
            .iter()
            .any(|member| member.id == id && member.connected && member.refusal.is_none())
    };

    let mut pairs: BTreeMap<(u16, u16), Option<&RefusalStatus>> = BTreeMap::new();
    for status in view
        .statuses()
        .filter(|status| status.node_id != own.node_id && is_connected(status.node_id))
    {
        let is_disconnected = |peer: &&MemberStatus| {
            peer.refusal.is_some() || (!peer.connected && peer.id != own.node_id)
        };
        for other in
            status.members.iter().filter(is_disconnected).filter(|peer| is_connected(peer.id))
        {
            let known = pairs
                .entry((status.node_id.min(other.id), status.node_id.max(other.id)))
                .or_default();
            *known = known.or(other.refusal.as_ref());
        }
    }

    let finding = |((one, other), refusal): ((u16, u16), Option<&RefusalStatus>)| {
        let text = format!(
            "cosigners {one} and {other} are running but are not connected to each \
                            other"
        );
        let (text, remedy) = match refusal {
            Some(refusal) => (&refusal.text, refusal.remedy.as_str()),
            None => (
                &text,
                "check their addresses and the firewall between them. Their logs show \
                             the cause",
            ),
        };
        Finding::warning(Code::MembersApart, text, remedy).with_member(other)
    };

    pairs.into_iter().map(finding).collect()
}

/// Reports cosigners whose member list predates a membership change, for example after a restore.
/// An `Edition` is a member list with its version number (`serial`).
fn outdated(view: &View) -> Vec<Finding> {
    let edition = |status: &Status| {
        let members =
            status.members.iter().filter_map(|member| MemberId::new(member.id.into()).ok());
        Some(Edition {
            serial: status.member_list_version?,
            members: members.collect::<BTreeSet<_>>(),
        })
    };
    let statuses =
        view.members.iter().filter_map(|(id, response)| Some((*id, response.as_ref().ok()?)));
    let editions: BTreeMap<MemberId, Edition> =
        statuses.filter_map(|(id, status)| Some((id, edition(status)?))).collect();
    let Some(newest) = editions.values().max_by_key(|edition| edition.serial) else {
        return Vec::new();
    };

    let finding = |(member, edition): (&MemberId, &Edition)| {
        let Outdated { since, remedy } = edition.outdated(*member, newest)?;
        let text = format!("cosigner {member} has an outdated member list: {since}");
        Some(Finding::warning(Code::EarlierList, text, remedy).with_member(member.get()))
    };
    editions.iter().filter_map(finding).collect()
}
