//! The oracle of the double-sign tests: what each cosigner released, according to its own log.
//!
//! A cosigner logs a line with the target `cosigner::gave` before a share or approval leaves the
//! process. So these lines show every release, except the last ones of a process that was killed
//! with lines still queued. The cosigners must run with [`LOG_LEVEL`], or the oracle sees nothing.
//!
//! Invariant I1 (docs/internals/design.md) allows one content at each height, round and step.
//! Contents are compared by their signed fields, without the timestamp.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The log filter that makes cosigners log what they release.
pub const LOG_LEVEL: &str = "info,cosigner::gave=debug";

/// One signature share or approval that a cosigner released.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReleasedShare {
    /// The member ID, starting at 1.
    pub member: usize,
    pub chain: String,
    /// `height/round/step`.
    pub hrs: String,
    /// Hash of the fields without the timestamp, in hex.
    pub content: String,
    /// The signing session, in hex.
    pub session: String,
    /// The signing set within the session.
    pub set: u64,
    /// `proposal`, `prevote` or `precommit`.
    pub kind: String,
}

/// Extracts all releases from `logs`, which must be in the order of the member IDs.
pub fn collect(logs: &[String]) -> Vec<ReleasedShare> {
    let parse_log = |(index, log): (usize, &String)| -> Vec<ReleasedShare> {
        log.lines().filter_map(|line| parse(index + 1, line)).collect()
    };
    logs.iter().enumerate().flat_map(parse_log).collect()
}

/// Returns `None` for other log targets and for raw bytes. Panics if a release line is malformed.
pub fn parse(member: usize, line: &str) -> Option<ReleasedShare> {
    if !line.contains("cosigner::gave") {
        return None;
    }

    // A process that was killed in mid-write leaves half a line in front of its successor's first
    // line.
    let last_entry =
        line.rfind("{\"timestamp\"").and_then(|start| line.get(start..)).unwrap_or(line);
    let value: Value = serde_json::from_str(last_entry).unwrap_or_else(|error| {
        panic!("member {member} logged a line that is not JSON: {error}: {line}")
    });
    let field = |name: &str| value["fields"].get(name).or_else(|| value.get(name));
    let text = |name: &str| -> String {
        let found = field(name).and_then(Value::as_str);
        found.unwrap_or_else(|| panic!("no text {name} in {line}")).to_owned()
    };

    if field("kind").and_then(Value::as_str) == Some("raw") {
        // Raw bytes have no height, round and step, so they cannot conflict.
        return None;
    }

    let number = field("set").and_then(|set| set.as_u64().or_else(|| set.as_str()?.parse().ok()));
    Some(ReleasedShare {
        member,
        chain: text("chain"),
        hrs: text("hrs"),
        content: text("content"),
        session: text("session"),
        set: number.unwrap_or_else(|| panic!("no number set in {line}")),
        kind: text("kind"),
    })
}

/// I1: asserts that no cosigner released shares for two contents at one height, round and step.
pub fn assert_one_content_per_member(releases: &[ReleasedShare]) {
    let mut contents: BTreeMap<(usize, &str, &str), BTreeSet<&str>> = BTreeMap::new();
    for release in releases {
        let key = (release.member, release.chain.as_str(), release.hrs.as_str());
        contents.entry(key).or_default().insert(&release.content);
    }

    let conflicts: Vec<_> = contents.iter().filter(|(_, contents)| contents.len() > 1).collect();
    assert!(conflicts.is_empty(), "(member, chain, h/r/s) with two contents: {conflicts:#?}");
}

/// Asserts that at most one content per height, round and step got shares from `threshold`
/// cosigners. This check does not rely on each cosigner obeying I1.
pub fn assert_one_complete_content(releases: &[ReleasedShare], threshold: usize) {
    let mut signers: BTreeMap<(&str, &str), BTreeMap<&str, BTreeSet<usize>>> = BTreeMap::new();
    for release in releases {
        let contents = signers.entry((&release.chain, &release.hrs)).or_default();
        contents.entry(&release.content).or_default().insert(release.member);
    }

    for (position, contents) in signers {
        let complete = contents.values().filter(|members| members.len() >= threshold).count();
        assert!(complete <= 1, "{complete} contents were completed at {position:?}: {contents:#?}");
    }
}

/// The cosigners that released a share or approval at this height, round and step.
pub fn signers_at(releases: &[ReleasedShare], hrs: &str) -> BTreeSet<usize> {
    releases.iter().filter(|release| release.hrs == hrs).map(|release| release.member).collect()
}
