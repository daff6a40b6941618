//! The guards of the invariants: `tests/guards/guards.toml` lists each with the code that it is, what
//! the code is without it, and the tests that fail then.
//!
//! Here: that the list is true of the code as it stands, which costs nothing. That each guard is missed when it
//! is taken out takes minutes: `scripts/guards`.

pub mod list;
pub mod run;
pub mod scratch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;

use crate::code::{root, rust_code};
pub use crate::guards::list::guards;
use crate::guards::list::{Edit, Test};

/// Fewer, and somebody has taken guards off the list.
const LEAST: usize = 90;

#[test]
fn every_guard_stands_exactly_once_where_the_list_says() {
    let mut wrong = String::new();
    for guard in guards() {
        for Edit { file, old, .. } in guard.edits() {
            let text = fs::read_to_string(root().join(&file)).unwrap_or_default();
            let found = text.matches(&old).count();
            if found != 1 {
                let _ = writeln!(wrong, "{}: `old` stands {found} times in {file}", guard.name);
            }
        }
    }
    assert!(wrong.is_empty(), "tests/guards/guards.toml is not up to date:\n{wrong}");
}

#[test]
fn every_test_that_misses_a_guard_exists() {
    let mut code: BTreeMap<String, String> = BTreeMap::new();
    let mut text_of = |file: &str| {
        let all = || match file {
            "lib" => rust_code(&["src", "core/src"]).into_values().collect(),
            name => {
                let mut files = rust_code(&["tests/processes"]);
                files.retain(|path, _| path.ends_with(&format!("/{name}.rs")));
                files.into_values().collect()
            }
        };
        code.entry(file.to_owned()).or_insert_with(all).clone()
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
fn every_invariant_has_guards_and_no_name_is_there_twice() {
    let guards = guards();
    let names: BTreeSet<&str> = guards.iter().map(|guard| guard.name.as_str()).collect();
    assert_eq!(names.len(), guards.len(), "a name is there twice");
    assert!(guards.len() >= LEAST, "{} guards, at least {LEAST} were there", guards.len());
    for number in 1..=8 {
        let tag = format!("I{number}");
        assert!(guards.iter().any(|guard| guard.keeps == tag), "{tag} has no guard");
    }
}
