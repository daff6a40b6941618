//! Disables the guards one at a time, and checks that their tests fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::list::{Edit, Guard, Test, guards};
use super::scratch::{Scratch, TestRun};

/// The variable that selects guards by name or part of a name. If it is unset, all guards are
/// tried.
const FILTER_VARIABLE: &str = "COSIGNER_GUARDS";

/// The limit on the run with all guards enabled, which has dozens of tests from one file.
const BASELINE_TIMEOUT: Duration = Duration::from_mins(20);

/// Tests that hang without their guard count as failed. To tell slow tests from hung ones, the
/// timeout is this multiple of the time that their file took with all guards enabled.
const MAX_SLOWDOWN: u32 = 4;
const MIN_HANG_TIMEOUT: Duration = Duration::from_mins(2);

/// For each file, the time after which its tests are considered to hang.
type HangTimeouts<'g> = BTreeMap<&'g str, Duration>;

fn by_file<'t>(tests: impl IntoIterator<Item = &'t Test>) -> BTreeMap<&'t str, Vec<&'t Test>> {
    let mut files: BTreeMap<&str, Vec<&Test>> = BTreeMap::new();
    for test in tests {
        files.entry(&test.file).or_default().push(test);
    }
    files
}

fn selected_guards() -> Vec<Guard> {
    let filter = std::env::var(FILTER_VARIABLE).unwrap_or_default();
    let words: Vec<&str> = filter.split([',', ' ']).filter(|word| !word.is_empty()).collect();
    let mut guards = guards();
    guards.retain(|guard| words.is_empty() || words.iter().any(|word| guard.name.contains(word)));
    assert!(!guards.is_empty(), "no guard has one of {words:?} in its name");
    guards
}

/// Asserts that the tests pass with all guards enabled. Otherwise, a failure would prove nothing.
/// Derives the hang timeouts from how long they take.
fn run_baseline<'g>(scratch: &Scratch, guards: &'g [Guard]) -> HangTimeouts<'g> {
    let all: BTreeSet<&Test> = guards.iter().flat_map(|guard| &guard.tests).collect();
    let mut timeouts = HangTimeouts::new();
    for (file, tests) in by_file(all) {
        let started_at = Instant::now();
        let TestRun { failed, aborted } = scratch.run(file, &tests, None, BASELINE_TIMEOUT);
        assert!(
            aborted.is_none() && failed.is_empty(),
            "tests fail with all guards enabled: {failed:?} {aborted:?}"
        );
        timeouts.insert(file, MIN_HANG_TIMEOUT.max(started_at.elapsed() * MAX_SLOWDOWN));
    }
    timeouts
}

/// Runs a guard's tests with the guard disabled. Returns the tests that detect this, or, as the
/// error, those that still pass.
fn run_without_guard(
    scratch: &Scratch,
    guard: &Guard,
    timeouts: &HangTimeouts,
) -> Result<String, String> {
    let mut detected_by = Vec::new();
    for (file, tests) in by_file(&guard.tests) {
        let TestRun { failed, aborted } =
            scratch.run(file, &tests, Some(&guard.name), timeouts[file]);
        let names: BTreeSet<&str> = tests.iter().map(|test| test.name.as_str()).collect();
        let passing: Vec<&str> =
            names.iter().copied().filter(|name| !failed.contains(*name)).collect();
        let names = Vec::from_iter(names).join(", ");

        match aborted {
            Some(reason) => detected_by.push(format!("{names} ({reason})")),
            None if passing.is_empty() => detected_by.push(names),
            None => return Err(passing.join(", ")),
        }
    }
    Ok(detected_by.join(", "))
}

#[test]
#[ignore = "copies the project; step: guards"]
fn the_copy_has_a_switch_for_every_guard() {
    let scratch = Scratch::copy();
    for guard in guards() {
        let switch = format!("is_guard_disabled({:?})", guard.name);
        let has_switch = |edit: &Edit| scratch.read(&edit.file).contains(&switch);
        assert!(guard.edits().iter().any(has_switch), "{}", guard.name);
    }
}

/// Every test that is listed for a guard fails when that guard is disabled.
#[test]
#[ignore = "needs minutes; step: guards"]
fn disabling_any_guard_fails_its_tests() {
    let guards = selected_guards();
    let started_at = Instant::now();
    println!("building a copy in which guards can be taken out");
    let scratch = Scratch::build(&guards);

    println!("built after {} s; with all guards:", started_at.elapsed().as_secs());
    let timeouts = run_baseline(&scratch, &guards);
    println!("all tests pass\n");

    let mut survived = 0;
    for guard in &guards {
        let Guard { name, keeps, what, .. } = guard;
        match run_without_guard(&scratch, guard, &timeouts) {
            Ok(tests) => println!("{keeps:<5} {name:<34} killed by {tests}"),
            Err(passing) => {
                survived += 1;
                println!("{keeps:<5} {name:<34} SURVIVED {passing} ({what})");
            }
        }
    }

    let seconds = started_at.elapsed().as_secs();
    println!("\n{} guards taken out, {survived} survived, in {seconds} s", guards.len());
    assert_eq!(survived, 0, "guards survived");
}
