//! Checks how the validator's standing changes the findings.

use cosigner_engine::standing::{Standing, StandingState};

use super::*;
use crate::status::ChainStatus;

/// The standing at height 30, with 20 misses allowed in 40 blocks.
fn standing(state: StandingState) -> Standing {
    let limits = Standing { allowed_missed_blocks: 20, window: 40, ..Standing::default() };
    Standing { state, height: 30, missed_blocks: Some(0), ..limits }
}

/// Only the second cosigner has read the standing of chain c.
fn reported(standing: Standing) -> impl FnOnce(&mut Vec<Status>) {
    move |all| all[1].chains[0].standing = Some(standing)
}

fn outside_the_set() -> Vec<Vote> {
    vec![vote(30, "not_in_set")]
}

#[test]
fn not_in_set_has_one_remedy_for_each_standing() {
    for (state, remedy) in [
        (StandingState::Jailed, "unjail it"),
        (StandingState::Inactive, "increase its stake"),
        (StandingState::NotRegistered, "register it"),
        (StandingState::Rotated, "retire this one"),
        (StandingState::Active, "`cosigner address --chain-id c`"),
        (StandingState::Unknown, "`cosigner address --chain-id c`"),
    ] {
        let expected = ["Problem not_in_set", "not in the validator set at height 30", remedy];
        assert_findings(reported(standing(state)), outside_the_set(), &[&expected]);
        assert_findings(reported(standing(state)), vec![vote(31, "signed")], &[]);
    }
}

#[test]
fn misses_from_before_an_unjail_are_not_reported() {
    let verdict = |height| if height < 24 { "absent" } else { "signed" };
    let votes = || (1..=30).map(|height| vote(height, verdict(height))).collect();
    let active = standing(StandingState::Active);

    let near = Standing { missed_blocks: Some(16), ..active };
    let expected = [&["Warning jail_near", "16 of 20 allowed"][..], &["Warning votes_missed"]];
    assert_findings(reported(near), votes(), &expected);
    assert_findings(reported(Standing { start_height: Some(25), ..active }), votes(), &[]);
}

#[test]
fn tombstone_replaces_all_advice_to_sign_again_and_leaves_readiness_alone() {
    let stops: [fn(&mut ChainStatus); 4] = [
        |_| {},
        |chain| chain.suspended_height = Some(9),
        |chain| (chain.ceiling, chain.compared_height) = (Some(9), Some(30)),
        |chain| chain.chain_check.evidence_height = Some(9),
    ];
    for stop in stops {
        let mut all = healthy();
        all.iter_mut().for_each(|status| stop(&mut status.chains[0]));
        let before = view(all.clone(), outside_the_set());
        reported(standing(StandingState::Tombstoned))(&mut all);
        let after = view(all, outside_the_set());

        let text = render_findings(&after).concat();
        assert!(!text.contains("unjail") && !text.contains("resume"), "{text}");
        let causes: Vec<_> = group(&after.findings).into_iter().map(|it| it.cause.code).collect();
        assert_eq!(causes, [Code::Tombstoned]);
        assert_eq!(after.findings.len(), before.findings.len() + 1, "no finding is hidden");
        assert!(after.statuses().map(readyz).eq(before.statuses().map(readyz)));
        assert!(after.into_status().unwrap().chains[0].standing.unwrap().is_tombstoned());
    }
}

#[test]
fn evidence_alone_withholds_the_advice_to_resume() {
    let mut all = healthy();
    for status in &mut all {
        status.chains[0].suspended_height = Some(9);
        status.chains[0].chain_check.evidence_height = Some(9);
    }
    let text = render_findings(&view(all, vec![])).concat();
    assert!(text.contains("key_suspended") && !text.contains("resume"), "{text}");
}

#[test]
fn blocks_outrank_the_staking_record() {
    use StandingState::{Active, Inactive, Jailed, NotRegistered, Rotated, Unknown};

    for state in [Active, Inactive, Jailed, NotRegistered, Rotated, Unknown] {
        let near = || reported(Standing { missed_blocks: Some(16), ..standing(state) });
        let absent = (20..=30).map(|height| vote(height, "absent"));
        let votes = absent.chain([vote(31, "forgotten")]).collect();
        assert_findings(near(), votes, &[&["Problem votes_missed"], &["Warning jail_near"]]);
        assert_findings(near(), outside_the_set(), &[&["Problem not_in_set"]]);
    }

    let tombstoned = reported(standing(StandingState::Tombstoned));
    assert_findings(tombstoned, vec![vote(30, "signed")], &[&["Problem tombstoned"]]);
}

#[test]
fn standing_is_unreadable_only_if_no_cosigner_reads_it() {
    let fail = |all: &mut Vec<Status>| all[2].chains[0].standing_error = Some("HTTP 403".into());
    assert_one_finding(fail, &["Warning standing_unreadable", "HTTP 403"]);

    let covered = |all: &mut Vec<Status>| {
        fail(all);
        reported(standing(StandingState::Active))(all);
    };
    assert_findings(covered, vec![], &[]);
}
