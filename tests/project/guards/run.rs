//! Takes the guards out one by one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::list::{Edit, Guard, Test, guards};
use super::scratch::{Ran, Scratch};

/// Names, or parts of them, of the guards to try; all if it is not set.
const CHOICE: &str = "COSIGNER_GUARDS";

fn by_file<'t>(tests: impl IntoIterator<Item = &'t Test>) -> BTreeMap<&'t str, Vec<&'t Test>> {
    let mut files: BTreeMap<&str, Vec<&Test>> = BTreeMap::new();
    for test in tests {
        files.entry(&test.file).or_default().push(test);
    }
    files
}

fn chosen() -> Vec<Guard> {
    let choice = std::env::var(CHOICE).unwrap_or_default();
    let words: Vec<&str> = choice.split([',', ' ']).filter(|word| !word.is_empty()).collect();
    let mut guards = guards();
    guards.retain(|guard| words.is_empty() || words.iter().any(|word| guard.name.contains(word)));
    assert!(!guards.is_empty(), "no guard has one of {words:?} in its name");
    guards
}

/// With all guards in their places nothing fails, else a failure would say nothing.
fn all_pass(scratch: &Scratch, guards: &[Guard]) {
    let all: BTreeSet<&Test> = guards.iter().flat_map(|guard| &guard.tests).collect();
    for (file, tests) in by_file(all) {
        let Ran { failed, broke } = scratch.run(file, &tests, None);
        assert!(broke.is_none() && failed.is_empty(), "fail with all guards: {failed:?} {broke:?}");
    }
}

/// Who misses the guard; an error names those of its tests that do not.
fn missed_by(scratch: &Scratch, guard: &Guard) -> Result<String, String> {
    let mut told = Vec::new();
    for (file, tests) in by_file(&guard.tests) {
        let Ran { failed, broke } = scratch.run(file, &tests, Some(&guard.name));
        let names: BTreeSet<&str> = tests.iter().map(|test| test.name.as_str()).collect();
        let pass: Vec<&str> =
            names.iter().copied().filter(|name| !failed.contains(*name)).collect();
        let names = Vec::from_iter(names).join(", ");
        match broke {
            Some(how) => told.push(format!("{names} ({how})")),
            None if pass.is_empty() => told.push(names),
            None => return Err(pass.join(", ")),
        }
    }
    Ok(told.join(", "))
}

#[test]
#[ignore = "copies the project; step: guards"]
fn the_copy_has_a_switch_for_every_guard() {
    let scratch = Scratch::copy();
    for guard in guards() {
        let switch = format!("is_out({:?})", guard.name);
        let has_switch = |edit: &Edit| scratch.read(&edit.file).contains(&switch);
        assert!(guard.edits().iter().any(has_switch), "{}", guard.name);
    }
}

#[test]
#[ignore = "needs minutes; step: guards"]
fn every_guard_is_missed_by_its_tests() {
    let guards = chosen();
    let begun = Instant::now();
    println!("building a copy in which guards can be taken out");
    let scratch = Scratch::build(&guards);
    println!("built after {} s; with all guards:", begun.elapsed().as_secs());
    all_pass(&scratch, &guards);
    println!("all tests pass\n");
    let mut survived = 0;
    for guard in &guards {
        let Guard { name, keeps, what, .. } = guard;
        match missed_by(&scratch, guard) {
            Ok(tests) => println!("{keeps:<5} {name:<34} killed by {tests}"),
            Err(pass) => {
                survived += 1;
                println!("{keeps:<5} {name:<34} SURVIVED {pass} ({what})");
            }
        }
    }
    let seconds = begun.elapsed().as_secs();
    println!("\n{} guards taken out, {survived} survived, in {seconds} s", guards.len());
    assert_eq!(survived, 0, "guards survived");
}
