//! What is wrong with members and the links between them.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use crate::ops::status::finding::{LINK_REFUSED, MEMBER_AWAY, WRONG_ADDRESS};
use crate::ops::status::{MemberStatus, PendingAction, RefusalStatus, Status};
use crate::ops::view::View;
use crate::types::{Edition, MemberId, Outdated, Refusal};
use crate::wire_text::Inability;

/// With less room, a cosigner may soon not start again: its start writes tens of MiB at most.
const LITTLE_SPACE: u64 = 100 << 20;
/// Members whose clocks differ by more than this do not agree on how far a height may jump.
const CLOCKS_DIFFER_MS: u64 = 2_000;

pub(super) fn findings(view: &View, own: &Status) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in own.members.iter().filter(|member| member.id != own.node_id) {
        let found =
            link(own, member).into_iter().chain(clock(member)).chain(misbehaves(view, member.id));
        findings.extend(found.map(|finding| finding.of_member(member.id)));
    }
    for status in view.statuses() {
        let found =
            disk_space(own, status).into_iter().chain(raft(status)).chain(identity(own, status));
        findings.extend(found.map(|finding| finding.of_member(status.node_id)));
    }
    findings.extend(unable(view, own));
    findings.extend(apart(view, own));
    findings.extend(outdated(view));
    findings.extend(change(view, own));
    findings.extend(view.statuses().flat_map(pending));
    findings
}

/// What the side says that refuses, and what to do. `peer` at `address` was called by `me`.
pub fn refusal_status(
    me: MemberId,
    peer: MemberId,
    address: &str,
    refusal: Refusal,
) -> RefusalStatus {
    let renew = |member| {
        format!(
            "on member {member}, run `cosigner certificate renew`, and do what it prints. If another machine has taken its place, \
             stop it for good instead"
        )
    };
    let (text, remedy) = match refusal {
        Refusal::OtherMember(owner) => (
            format!("member {owner} answers at {address}, the address of member {peer}"),
            format!(
                "if the homes of members {} and {} are on each other's machines, stop both and swap them. Otherwise give member {me} \
                 the right address: [node] addresses in its cosigner.toml",
                owner.min(peer),
                owner.max(peer)
            ),
        ),
        Refusal::UnknownHere(found) => (
            format!(
                "member {me} refuses member {peer} at {address}, whose certificate it does not know"
            ),
            format!(
                "if `cosigner certificate show` prints it at member {peer}, run `cosigner certificate accept {peer} {found}` on member \
                 {me}. If not, that is another cluster: correct the address"
            ),
        ),
        Refusal::UnknownThere(own) => (
            format!(
                "member {peer} runs, and refuses member {me}: its member list has nobody with this certificate"
            ),
            format!(
                "if member {me} has left the cluster, stop it for good. If it has joined, run `cosigner member add` on member {peer}. \
                 If it was renewed or replaced, run `cosigner certificate accept {me} {own}` on member {peer}"
            ),
        ),
        Refusal::FormerHere(member) => (
            format!(
                "member {me} refuses {address}, which shows the former certificate of member {member}"
            ),
            renew(member),
        ),
        Refusal::FormerThere => (
            format!(
                "member {peer} runs, and refuses member {me}: it shows a former certificate, from before a renewal"
            ),
            renew(me),
        ),
        Refusal::OtherList => (
            format!(
                "member {peer} runs, and refuses member {me}: they have different member lists or protocols"
            ),
            "the log of either says which of the two is out of date".to_owned(),
        ),
    };
    let word =
        if matches!(refusal, Refusal::OtherMember(_)) { WRONG_ADDRESS } else { LINK_REFUSED };
    RefusalStatus { word: word.to_owned(), text, remedy }
}

/// A member that refuses or is refused, or is not there.
fn link(own: &Status, member: &MemberStatus) -> Option<Finding> {
    let MemberStatus { id, address, connected, refusal, .. } = member;
    if let Some(RefusalStatus { word, text, remedy }) = refusal {
        return Some(Finding::warning(word, text, remedy));
    }
    let left = match own.can_lose() {
        None => String::new(),
        Some(0) => ". The others sign; if another one fails, nothing is signed: do not reboot another machine meanwhile".to_owned(),
        Some(spare) => format!(". The others sign; {spare} more may fail"),
    };
    let text = format!("member {id} at {address} is down or cannot be reached");
    let remedy = format!("start it; if it runs, repair the network to it{left}");
    (!connected).then(|| Finding::warning(MEMBER_AWAY, text, remedy))
}

/// Members that are up, and take part in no signature of a chain. Of a chain that is not served here, only the others know that.
fn unable(view: &View, own: &Status) -> Vec<Finding> {
    let mut all: BTreeMap<(u16, &String), &String> = BTreeMap::new();
    for status in view.statuses() {
        let is_news = |chain: &String| {
            status.node_id == own.node_id
                || (!own.chains.is_empty() && own.chains.iter().all(|it| it.id != *chain))
        };
        for member in &status.members {
            let unable = member.unable.iter().filter(|(chain, _)| is_news(chain));
            all.extend(unable.map(|(chain, why)| ((member.id, chain), why)));
        }
    }
    let finding = |((member, chain), why): ((u16, &String), &String)| {
        let Inability { cause, remedy } = Inability::parse(why);
        let remedy = remedy.unwrap_or("read its log");
        let text = format!("chain {chain}: member {member} cannot sign, because {cause}");
        Finding::warning("member_unable", text, remedy).of_chain(chain).of_member(member)
    };
    let is_listed = |((member, _), _): &((u16, &String), &String)| {
        own.members.iter().any(|it| it.id == *member)
    };
    all.into_iter().filter(is_listed).map(finding).collect()
}

fn clock(member: &MemberStatus) -> Option<Finding> {
    let (id, ahead) = (member.id, member.clock_ahead_ms?);
    let side = if ahead > 0 { "ahead of" } else { "behind" };
    let text =
        format!("the clock of member {id} is {} s {side} this one's", ahead.unsigned_abs() / 1000);
    let remedy =
        "run `timedatectl` on both machines, and switch the time service on where it is off";
    (ahead.unsigned_abs() > CLOCKS_DIFFER_MS)
        .then(|| Finding::warning("clock_differs", text, remedy))
}

/// Only the member that coordinates may have seen it.
fn misbehaves(view: &View, id: u16) -> Option<Finding> {
    let (seen_by, what) = view.statuses().find_map(|status| {
        Some((status.node_id, status.members.iter().find(|it| it.id == id)?.misbehaved.as_ref()?))
    })?;
    let text = format!("member {id} misbehaves, says member {seen_by}: {what}");
    let remedy = "stop it, and find the cause: other settings, faulty memory, or a program that is not yours";
    Some(Finding::warning("member_misbehaves", text, remedy))
}

fn disk_space(own: &Status, status: &Status) -> Option<Finding> {
    let free = status.disk_free_bytes.filter(|free| *free < LITTLE_SPACE)?;
    let whose = if own.members.is_empty() {
        "this home".to_owned()
    } else {
        format!("member {}", status.node_id)
    };
    let text = format!("the disk of {whose} has only {} MiB left", free >> 20);
    Some(Finding::warning(
        "disk_space",
        text,
        "make room on it: that cosigner signs on, and may not start again",
    ))
}

/// Each member that has approved a change says what it waits for. One of them is enough.
fn change(view: &View, own: &Status) -> Option<Finding> {
    let said = |status: &Status| Some((status.node_id, status.change.clone()?));
    let (member, change) = said(own).or_else(|| view.statuses().find_map(said))?;
    let text = format!("member {member} has approved a change of members: {}", change.text);
    Some(Finding::warning("change_waits", text, change.remedy))
}

fn pending(status: &Status) -> impl Iterator<Item = Finding> {
    status.pending.iter().map(|PendingAction { chain_id, text, remedy }| {
        let finding = Finding::warning(
            "action_pending",
            format!("member {}: {text}", status.node_id),
            remedy,
        );
        Finding { chain_id: chain_id.clone(), ..finding.of_member(status.node_id) }
    })
}

fn raft(status: &Status) -> Option<Finding> {
    let text =
        format!("Raft has stopped at member {} ({})", status.node_id, status.raft_failed.as_ref()?);
    Some(Finding::warning("raft_stopped", text, "restart it; votes are signed meanwhile"))
}

/// A validator on `noise://` admits one signer.
fn identity(own: &Status, status: &Status) -> Option<Finding> {
    let (id, (ours, theirs)) = (status.node_id, own.peer_id.as_ref().zip(status.peer_id.as_ref())?);
    let mut pinned = own.validators.iter().filter(|it| it.address.starts_with("noise://"));
    let is_shared = pinned.any(|own| status.validators.iter().any(|it| it.address == own.address));
    let text = format!(
        "identity.json of member {id} differs from this one's, and their noise:// validator admits only one of them"
    );
    let remedy = "copy identity.json from the member whose `cosigner peer-id` the validator has to the other, and run `cosigner reload` there";
    (is_shared && ours != theirs).then(|| Finding::warning("identity_differs", text, remedy))
}

/// Pairs of members that are connected to this one, but not to each other, or that cannot call each other.
fn apart(view: &View, own: &Status) -> Vec<Finding> {
    let is_here =
        |id: u16| own.members.iter().any(|it| it.id == id && it.connected && it.refusal.is_none());
    let mut pairs: BTreeMap<(u16, u16), Option<&RefusalStatus>> = BTreeMap::new();
    for status in view.statuses().filter(|it| it.node_id != own.node_id && is_here(it.node_id)) {
        let is_apart =
            |it: &&MemberStatus| it.refusal.is_some() || (!it.connected && it.id != own.node_id);
        for other in status.members.iter().filter(is_apart).filter(|it| is_here(it.id)) {
            let known = pairs
                .entry((status.node_id.min(other.id), status.node_id.max(other.id)))
                .or_default();
            *known = known.or(other.refusal.as_ref());
        }
    }
    let finding = |((one, other), refusal): ((u16, u16), Option<&RefusalStatus>)| {
        let text = format!("members {one} and {other} run, but have no link to each other");
        let (text, remedy) = match refusal {
            Some(refusal) => (&refusal.text, refusal.remedy.as_str()),
            None => (&text, "check the address and the firewall between them; their logs say why"),
        };
        Finding::warning("members_apart", text, remedy).of_member(other)
    };
    pairs.into_iter().map(finding).collect()
}

/// Members whose list is from before others joined or left, such as that of a restored home.
fn outdated(view: &View) -> Vec<Finding> {
    let edition = |status: &Status| {
        let members = status.members.iter().filter_map(|it| MemberId::new(it.id.into()).ok());
        Some(Edition { serial: status.members_edition?, members: members.collect::<BTreeSet<_>>() })
    };
    let answers = view.members.iter().filter_map(|(id, it)| Some((*id, it.as_ref().ok()?)));
    let editions: BTreeMap<MemberId, Edition> =
        answers.filter_map(|(id, status)| Some((id, edition(status)?))).collect();
    let Some(newest) = editions.values().max_by_key(|it| it.serial) else { return Vec::new() };
    let finding = |(member, edition): (&MemberId, &Edition)| {
        let Outdated { since, remedy } = edition.outdated(*member, newest)?;
        let text = format!("member {member} has an earlier list of members: {since}");
        Some(Finding::warning("earlier_list", text, remedy).of_member(member.get()))
    };
    editions.iter().filter_map(finding).collect()
}
