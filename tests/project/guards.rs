//! Mutation tests for the guards, the conditions that enforce the invariants.
//!
//! `tests/guards/guards.toml` lists each guard with its code, the replacement that disables it, and
//! the tests that must then fail. The fast tests in this file check that the list matches the code.
//! `scripts/guards` disables each guard and runs its tests, which takes minutes.

pub mod list;
pub mod run;
pub mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

pub use crate::guards::list::guards;
use crate::guards::list::{Edit, Test};
use crate::guards::scratch::{apply_edits, edits_by_file};
use crate::pages::read;
use support::code::{root, rust_code};

/// The code of each guard occurs exactly once in the file that the list names.
#[test]
fn every_guard_occurs_exactly_once_in_its_listed_file() {
    let mut problems = String::new();
    for guard in guards() {
        for Edit { file, old, .. } in guard.edits() {
            let text = fs::read_to_string(root().join(&file)).unwrap_or_default();
            let occurrences = text.matches(&old).count();
            if occurrences != 1 {
                let _ = writeln!(
                    problems,
                    "{}: `old` occurs {occurrences} times in {file}",
                    guard.name
                );
            }
        }
    }
    assert!(problems.is_empty(), "tests/guards/guards.toml is not up to date:\n{problems}");
}

/// The mutation tests wrap each guard in an `if` that can disable it. Wrapping only part of an
/// expression or statement is usually a syntax error, which rustfmt finds without a build.
#[test]
fn every_file_parses_with_a_switch_around_its_guards() {
    for (file, edits) in edits_by_file(&guards()) {
        let code = apply_edits(read(&file), &edits);
        let mut rustfmt = Command::new("rustfmt")
            .args(["--edition", "2024"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("this test needs rustfmt");
        rustfmt.stdin.take().unwrap().write_all(code.as_bytes()).unwrap();

        let output = rustfmt.wait_with_output().unwrap();
        assert!(
            output.status.success(),
            "{file}: `old` and `new` must be whole expressions or statements\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// Every test that the list expects to fail without a guard exists.
#[test]
fn every_test_listed_for_a_guard_exists() {
    let mut code: BTreeMap<String, String> = BTreeMap::new();
    let mut text_of = |file: &str| {
        let read_sources = || match file {
            "lib" => rust_code(&support::code::PRODUCT).into_values().collect(),
            "simulation" => read("tests/simulation/main.rs"),
            name => {
                let mut files = rust_code(&["tests/processes"]);
                files.retain(|path, _| path.ends_with(&format!("/{name}.rs")));
                files.into_values().collect()
            }
        };
        code.entry(file.to_owned()).or_insert_with(read_sources).clone()
    };

    for guard in guards() {
        assert!(!guard.tests.is_empty(), "{}: no test", guard.name);
        for Test { file, name } in &guard.tests {
            let exists = text_of(file).contains(&format!("fn {name}("));
            assert!(exists, "{}: there is no test {name} in {file}", guard.name);
        }
    }
}

#[test]
fn every_invariant_has_guards_and_guard_names_are_unique() {
    let guards = guards();
    let names: BTreeSet<&str> = guards.iter().map(|guard| guard.name.as_str()).collect();
    assert_eq!(names.len(), guards.len(), "duplicate guard name");

    for number in 1..=8 {
        let tag = format!("I{number}");
        let own: Vec<_> = guards.iter().filter(|guard| guard.keeps == tag).collect();
        let tests: BTreeSet<&Test> = own.iter().flat_map(|guard| &guard.tests).collect();
        assert!(own.len() >= 3 && tests.len() >= 3, "{tag} has too few guards or tests");
    }
}
