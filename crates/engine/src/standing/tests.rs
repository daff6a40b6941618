//! Tests for the rules and the advice.

use super::StakingRecord::{Missing, RotatedAway, Unavailable, Validator};
use super::StandingState::{Active, Inactive, Jailed, NotRegistered, Rotated, Tombstoned, Unknown};
use super::*;

const HALF: u64 = 500_000_000_000_000_000;
const BONDED: StakingRecord = Validator { is_jailed: false, is_bonded: true };
const UNBONDED: StakingRecord = Validator { is_jailed: false, is_bonded: false };
const JAILED: StakingRecord = Validator { is_jailed: true, is_bonded: false };

/// The standing at height 100 and time 1000, with 20 misses allowed in 40 blocks.
fn standing(signing: Option<SigningRecord>, staking: StakingRecord) -> Standing {
    Standing::new(100, 1000, Allowance::new(40, HALF).unwrap(), signing, staking)
}

fn jailed_until(jailed_until: i64) -> Option<SigningRecord> {
    Some(SigningRecord { jailed_until, ..SigningRecord::default() })
}

#[test]
fn allowance_is_rounded_as_in_the_sdk_and_invalid_values_are_refused() {
    let allowed = |window, min_signed| Allowance::new(window, min_signed).map(|it| it.allowed);
    assert_eq!(allowed(10_000, HALF / 10), Some(9500));
    // 2.5 blocks round down, and 3.5 round up.
    assert_eq!([allowed(5, HALF), allowed(7, HALF), allowed(5, HALF + 1)], [3, 3, 2].map(Some));
    assert_eq!([allowed(u64::MAX, 2 * HALF), allowed(9, 0)], [Some(0), Some(9)]);
    assert_eq!([allowed(0, HALF), allowed(40, 2 * HALF + 1)], [None, None]);
}

#[test]
fn state_follows_from_both_modules() {
    let tombstoned = Some(SigningRecord { is_tombstoned: true, ..SigningRecord::default() });
    for (signing, staking, state) in [
        (None, Missing, NotRegistered),
        (None, RotatedAway, Rotated),
        (None, UNBONDED, Inactive),
        (None, JAILED, Jailed),
        (None, Unavailable, Unknown),
        (jailed_until(900), BONDED, Active),
        (jailed_until(900), UNBONDED, Inactive),
        (jailed_until(900), JAILED, Jailed),
        (jailed_until(900), Missing, Unknown),
        (jailed_until(900), Unavailable, Unknown),
        (jailed_until(1100), Unavailable, Jailed),
        (tombstoned, JAILED, Tombstoned),
        (tombstoned, Missing, Tombstoned),
        (tombstoned, Unavailable, Tombstoned),
    ] {
        let found = standing(signing, staking);
        assert_eq!(found.state, state, "{signing:?} {staking:?}");
        assert_eq!(serde_json::to_value(state).unwrap(), state.code());

        let advice = format!("{:?}", found.exclusion("c", 1000));
        assert_eq!(advice.contains("unjail"), state == Jailed, "{advice}");
    }
}

#[test]
fn jail_advice_depends_on_the_jail_time() {
    let advice = |until| standing(jailed_until(until), JAILED).exclusion("c", 1000).unwrap();
    assert_eq!(advice(1200).text, "the validator is jailed until 1970-01-01 00:20:00 UTC");
    assert!(advice(900).text.contains("its jail time ended"));
    assert!(advice(0).remedy.contains("self-delegation"));
    assert!(advice(i64::MAX).remedy.contains("unjail"));
}

#[test]
fn warning_starts_at_half_of_the_allowance() {
    let missed = |missed_blocks, staking| {
        standing(Some(SigningRecord { missed_blocks, ..SigningRecord::default() }), staking)
    };
    assert_eq!(missed(16, BONDED).to_string(), "active, missed 16 of 20 allowed in 40 blocks");
    let warns = |standing: Standing| standing.jail_warning("c").is_some();
    assert_eq!([9, 10, u64::MAX].map(|count| warns(missed(count, BONDED))), [false, true, true]);
    assert!(!warns(missed(16, UNBONDED)), "no vote is due");
    assert!(!warns(Standing { allowed_missed_blocks: 0, ..missed(0, BONDED) }));
    assert!(!warns(Standing { allowed_missed_blocks: 40, ..missed(40, BONDED) }), "it never jails");
}

#[test]
fn misses_count_within_the_window_and_since_the_last_bonding() {
    let first_counted = |start_height, staking| {
        let found = standing(Some(SigningRecord { start_height, ..Default::default() }), staking);
        (1..).find(|height| found.counts_height(*height)).unwrap()
    };
    assert_eq!([0, 90, i64::MAX].map(|start| first_counted(start, BONDED)), [61, 90, 100]);
    assert_eq!(first_counted(0, JAILED), 101);
}

#[test]
fn report_of_a_newer_release_is_read() {
    let newer: Standing = serde_json::from_str(r#"{"state":"banned","reason":1}"#).unwrap();
    assert_eq!(newer.state, Unknown);
}
