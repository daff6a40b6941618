//! The safety oracle of the chaos tests: it decides whether a run has double-signed. A cosigner
//! contributes to a signature by releasing a share (a partial signature), or an approval if the key
//! is whole.
//!
//! At the end of a run, it compares the shares and approvals in the cosigners' logs with the
//! signatures that the nodes received and with the watermark files. A disk rollback erases a
//! cosigner's record, so each log is split into eras at the rollbacks. The oracle sees only what
//! was logged, so it also checks that the logs account for every signature, apart from the
//! [`LogGap`] that each kill leaves.
//!
//! A content is what is signed, ignoring the timestamp. It is completed once a quorum has released
//! shares or approvals for it in one signing session. I1 to I3 are invariants in
//! docs/internals/design.md.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cosigner::privval::sign_bytes;
use cosigner::types::{Hrs, Timestamp};
use cosigner::watermark::{self, Mark, Stored};
use sha2::{Digest as _, Sha256};
use support::cluster::Cluster;
use support::double_sign_oracle::{self, ReleasedShare};

use crate::chaos::load::{LoadResults, Position};
use crate::chaos::log_gap::{self, LogGap};

/// For each member ID, the byte offsets in its log at which its disk was rolled back.
type Eras = BTreeMap<usize, Vec<usize>>;

/// The rollbacks and kills of a run, which the oracle needs to interpret the logs.
#[derive(Default)]
pub struct History {
    pub eras: Eras,
    pub log_gaps: Vec<LogGap>,
}

/// What the oracle counted in a safe run.
pub struct Totals {
    /// The logged shares and approvals.
    pub releases: usize,
    /// The signatures that only a [`LogGap`] explains.
    pub unlogged: usize,
}

/// A released share or approval, with the era in which it was released.
pub(super) struct ReleaseInEra {
    pub(super) share: ReleasedShare,
    /// The number of times that the cosigner's disk had been rolled back before.
    pub(super) era: usize,
    pub(super) is_last_era: bool,
}

/// Panics unless every safety property holds.
pub fn assert_safety(cluster: &Cluster, history: &History, results: &LoadResults) -> Totals {
    assert!(results.invalid.is_empty(), "signatures that do not verify: {:#?}", results.invalid);
    let double_signs = results.double_signs();
    assert!(
        double_signs.is_empty(),
        "DOUBLE SIGN: validators got signatures of two contents: {double_signs:#?}"
    );

    let releases = collect_releases(cluster, &history.eras);
    assert_one_content_per_era(&releases);
    let complete = assert_one_complete_content(&releases, cluster.quorum());
    let unlogged =
        assert_signatures_are_logged(results, &releases, &history.log_gaps, cluster.quorum());

    for id in cluster.ids() {
        let own_releases: Vec<&ReleaseInEra> =
            releases.iter().filter(|release| release.share.member == id).collect();
        assert_watermark_covers(cluster, id, &own_releases, &complete);
    }

    Totals { releases: releases.len(), unlogged }
}

fn collect_releases(cluster: &Cluster, eras: &Eras) -> Vec<ReleaseInEra> {
    let mut releases = Vec::new();
    for id in cluster.ids() {
        let log = cluster.log(id);
        let mut rest = log.as_str();
        let rollbacks = eras.get(&id).map(Vec::as_slice).unwrap_or_default();
        let mut begin = 0;

        for (era, end) in rollbacks.iter().chain([&log.len()]).enumerate() {
            let (era_log, after) = rest.split_at(end - begin);
            (rest, begin) = (after, *end);
            let is_last_era = era == rollbacks.len();
            let of_member = |share| ReleaseInEra {
                share: ReleasedShare { member: id, ..share },
                era,
                is_last_era,
            };
            releases.extend(
                double_sign_oracle::collect(&[era_log.to_owned()]).into_iter().map(of_member),
            );
        }
    }

    releases
}

/// Checks I1 within each era: a cosigner releases for only one content at each position.
///
/// A rollback may make a cosigner forget a share, but that share must
/// never complete a second signature, which [`assert_one_complete_content`] checks.
pub(super) fn assert_one_content_per_era(releases: &[ReleaseInEra]) {
    let mut contents: BTreeMap<(usize, usize, &str), BTreeSet<&str>> = BTreeMap::new();
    for release in releases {
        let place = (release.share.member, release.era, release.share.hrs.as_str());
        contents.entry(place).or_default().insert(&release.share.content);
    }

    let violations: Vec<_> = contents.iter().filter(|(_, contents)| contents.len() > 1).collect();
    assert!(violations.is_empty(), "(member, era, h/r/s) with two contents: {violations:#?}");
}

/// The cosigners that released for each position, content, session and signing set.
fn members_by_session(
    releases: &[ReleaseInEra],
) -> BTreeMap<(&str, &str, &str, u64), BTreeSet<usize>> {
    let mut sessions: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
    for ReleaseInEra { share, .. } in releases {
        let session =
            (share.hrs.as_str(), share.content.as_str(), share.session.as_str(), share.set);
        sessions.entry(session).or_default().insert(share.member);
    }
    sessions
}

/// Panics if sessions reached a quorum for two contents at one height, round and step. Returns the
/// completed content at each position.
pub(super) fn assert_one_complete_content(
    releases: &[ReleaseInEra],
    quorum: usize,
) -> BTreeMap<String, String> {
    let mut complete: BTreeMap<String, String> = BTreeMap::new();
    for ((hrs, content, ..), members) in members_by_session(releases) {
        if members.len() < quorum {
            continue;
        }
        let first = complete.entry(hrs.to_owned()).or_insert_with(|| content.to_owned());
        assert_eq!(first, content, "DOUBLE SIGN: two contents were completed at {hrs}");
    }

    complete
}

/// Checks that the logs account for every signature. Otherwise the other checks prove nothing.
/// Returns the number of signatures that only `gaps` explain.
pub(super) fn assert_signatures_are_logged(
    results: &LoadResults,
    releases: &[ReleaseInEra],
    gaps: &[LogGap],
    quorum: usize,
) -> usize {
    let mut sessions_at: BTreeMap<Position, Vec<BTreeSet<usize>>> = BTreeMap::new();
    for ((hrs, ..), members) in members_by_session(releases) {
        sessions_at.entry(parse(hrs)).or_default().push(members);
    }

    let mut unlogged = 0;
    for position in results.contents.keys() {
        // Kills can also have lost all lines of a session.
        let sessions = sessions_at.remove(position).unwrap_or_else(|| vec![BTreeSet::new()]);
        if sessions.iter().any(|members| members.len() >= quorum) {
            continue;
        }

        assert!(
            sessions
                .iter()
                .any(|members| log_gap::may_reach_quorum(members, gaps, *position, quorum)),
            "a signature at {position:?} that no session has completed"
        );
        unlogged += 1;
    }
    unlogged
}

/// Reads the current watermark of a cosigner from its disk.
fn watermark(home: &Path) -> Option<Stored> {
    let watermarks = watermark::list(&home.join("state/watermarks")).ok()?;
    watermarks.into_iter().next()?.ok()
}

/// The position of a cosigner's watermark, which is zero if the cosigner has never signed.
pub fn watermark_position(home: &Path) -> Option<Position> {
    Some(watermark(home)?.record.hrs().map_or((0, 0, 0), position))
}

/// Converts to the tuple by which these tests order requests.
fn position(hrs: Hrs) -> Position {
    (hrs.height.get(), hrs.round.get(), hrs.step.number())
}

/// Checks that a watermark never falls (I2) and is durable before a release (I3). It must cover
/// every release since the last rollback, and every earlier release for a content that was
/// completed.
fn assert_watermark_covers(
    cluster: &Cluster,
    id: usize,
    own_releases: &[&ReleaseInEra],
    complete: &BTreeMap<String, String>,
) {
    let stored =
        watermark(cluster.home(id)).unwrap_or_else(|| panic!("no watermark of member {id}"));
    let mark = stored.record.mark();
    let current = mark.map(Mark::hrs).map(position);

    for release in own_releases {
        let must_be_covered =
            release.is_last_era || complete.get(&release.share.hrs) == Some(&release.share.content);
        let released_at = parse(&release.share.hrs);
        if must_be_covered && current < Some(released_at) {
            panic!("cosigner {id} released {:?} above its watermark {current:?}", release.share);
        }

        // A release at the watermark itself must also match the recorded content.
        if let Some(fields) = mark.and_then(Mark::fields)
            && release.is_last_era
            && current == Some(released_at)
        {
            let bytes = sign_bytes(&stored.chain, &fields.with_timestamp(Timestamp::GO_ZERO));
            let content = hex::encode(Sha256::digest(bytes));
            assert_eq!(release.share.content, content, "member {id} at its watermark {current:?}");
        }
    }
}

/// Parses `height/round/step`.
pub fn parse(hrs: &str) -> Position {
    let mut parts = hrs.split('/');
    let mut next = || parts.next().unwrap();
    (next().parse().unwrap(), next().parse().unwrap(), next().parse().unwrap())
}
