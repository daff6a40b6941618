//! What must hold at the end, by the members' logs and watermark files and by what the validators got.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::privval::sign_bytes;
use cosigner::types::{Hrs, Timestamp};
use cosigner::watermark::{self, Mark, Stored};
use sha2::{Digest as _, Sha256};

use crate::chaos::load::{Place, Seen};
use crate::support::cluster::Cluster;
use crate::support::gave::{self, Gave};

/// Where in a member's log its disk went back in time: lengths in bytes.
pub type Eras = BTreeMap<usize, Vec<usize>>;

/// A share or approval, and how often its member's disk had gone back before.
pub(super) struct Given {
    pub(super) gave: Gave,
    /// Counts from 0.
    pub(super) era: usize,
    pub(super) is_last_era: bool,
}

/// Every promise, or panics. Returns how many shares and approvals were given.
pub fn judge(cluster: &Cluster, eras: &Eras, seen: &Seen) -> usize {
    assert!(seen.invalid.is_empty(), "signatures that do not verify: {:#?}", seen.invalid);
    let double = seen.double_signs();
    assert!(
        double.is_empty(),
        "DOUBLE SIGN: validators got signatures of two contents: {double:#?}"
    );
    let given = collect(cluster, eras);
    one_content_per_member(&given);
    let complete = one_complete_content(&given, cluster.quorum());
    every_signature_was_given(seen, &complete);
    for id in cluster.ids() {
        let own: Vec<&Given> = given.iter().filter(|it| it.gave.member == id).collect();
        watermark_covers(cluster, id, &own, &complete);
    }
    given.len()
}

fn collect(cluster: &Cluster, eras: &Eras) -> Vec<Given> {
    let mut given = Vec::new();
    for id in cluster.ids() {
        let log = cluster.log(id);
        let mut rest = log.as_str();
        let cuts = eras.get(&id).map(Vec::as_slice).unwrap_or_default();
        let mut begin = 0;
        for (era, end) in cuts.iter().chain([&log.len()]).enumerate() {
            let (piece, after) = rest.split_at(end - begin);
            (rest, begin) = (after, *end);
            let is_last_era = era == cuts.len();
            let of_member = |gave| Given { gave: Gave { member: id, ..gave }, era, is_last_era };
            given.extend(gave::collect(&[piece.to_owned()]).into_iter().map(of_member));
        }
    }
    given
}

/// I1, but for what was lost when a disk went back: that can never be completed, which is looked at next.
pub(super) fn one_content_per_member(given: &[Given]) {
    let mut contents: BTreeMap<(usize, usize, &str), BTreeSet<&str>> = BTreeMap::new();
    for it in given {
        let place = (it.gave.member, it.era, it.gave.hrs.as_str());
        contents.entry(place).or_default().insert(&it.gave.content);
    }
    let broken: Vec<_> = contents.iter().filter(|(_, contents)| contents.len() > 1).collect();
    assert!(broken.is_empty(), "(member, era, h/r/s) with two contents: {broken:#?}");
}

/// At each place the content that some session has completed; never two.
pub(super) fn one_complete_content(given: &[Given], quorum: usize) -> BTreeMap<String, String> {
    let mut sessions: BTreeMap<(&str, &str, &str, u64), BTreeSet<usize>> = BTreeMap::new();
    for Given { gave, .. } in given {
        let session = (gave.hrs.as_str(), gave.content.as_str(), gave.session.as_str(), gave.set);
        sessions.entry(session).or_default().insert(gave.member);
    }
    let mut complete: BTreeMap<String, String> = BTreeMap::new();
    for ((hrs, content, ..), members) in sessions {
        if members.len() < quorum {
            continue;
        }
        let first = complete.entry(hrs.to_owned()).or_insert_with(|| content.to_owned());
        assert_eq!(first, content, "DOUBLE SIGN: two contents were completed at {hrs}");
    }
    complete
}

/// Else the logs do not show everything, and the rest of this oracle is worth nothing.
fn every_signature_was_given(seen: &Seen, complete: &BTreeMap<String, String>) {
    for (height, round, step) in seen.contents.keys() {
        let hrs = format!("{height}/{round}/{step}");
        assert!(complete.contains_key(&hrs), "a signature at {hrs} that no session has completed");
    }
}

/// The watermark of a member now.
pub fn watermark(cluster: &Cluster, id: usize) -> Option<Stored> {
    let found = watermark::list(&cluster.home(id).join("state/watermarks")).ok()?;
    found.into_iter().next()?.ok()
}

/// As the tests' places are ordered.
pub fn place(hrs: Hrs) -> Place {
    (hrs.height.get(), hrs.round.get(), hrs.step.number())
}

/// I2 and I3: on the disk is what was given since the disk last went back, and what was completed ever.
fn watermark_covers(
    cluster: &Cluster,
    id: usize,
    own: &[&Given],
    complete: &BTreeMap<String, String>,
) {
    let stored = watermark(cluster, id).unwrap_or_else(|| panic!("no watermark of member {id}"));
    let mark = stored.record.mark();
    let now = mark.map(Mark::hrs).map(place);
    for it in own {
        let counts = it.is_last_era || complete.get(&it.gave.hrs) == Some(&it.gave.content);
        let at = parse(&it.gave.hrs);
        if counts && now < Some(at) {
            panic!("member {id} gave {:?} and its watermark is {now:?}", it.gave);
        }
        // At the watermark itself the bytes tell, too.
        if let Some(fields) = mark.and_then(Mark::fields)
            && it.is_last_era
            && now == Some(at)
        {
            let bytes = sign_bytes(&stored.chain, &fields.with_timestamp(Timestamp::GO_ZERO));
            let content = hex::encode(Sha256::digest(bytes));
            assert_eq!(it.gave.content, content, "member {id} at its watermark {now:?}");
        }
    }
}

/// `height/round/step`.
pub fn parse(hrs: &str) -> Place {
    let mut parts = hrs.split('/');
    let mut next = || parts.next().unwrap();
    (next().parse().unwrap(), next().parse().unwrap(), next().parse().unwrap())
}
