//! Checks that every test, file and guard named by SECURITY.md and its two test pages exists.
//!
//! A *guard* is a safety check listed in `tests/guards/guards.toml`. Its `keeps` field names what
//! it protects: an invariant (I1 to I8), or another property, listed in the row "around them".

use std::collections::BTreeSet;
use std::fs;

use crate::code::{root, rust_code};

const PAGES: [&str; 2] = ["tests/threats.md", "tests/invariants.md"];

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

/// The texts in backticks that do not span lines.
fn quoted(text: &str) -> BTreeSet<&str> {
    text.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).collect()
}

/// Whether `word` looks like a test name. On these pages, only tests have snake-case names of four
/// or more words, apart from the two excluded prefixes.
fn is_test(word: &str) -> bool {
    let is_word = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    word.split('_').count() >= 4
        && word.split('_').all(is_word)
        && !["cosigner_", "priv_validator_"].iter().any(|other| word.starts_with(other))
}

#[test]
fn every_test_that_a_page_names_exists() {
    let code: String = rust_code(&["src", "core/src", "tests"]).into_values().collect();
    for name in PAGES {
        let text = page(name);
        let tests: Vec<&str> = quoted(&text).into_iter().filter(|word| is_test(word)).collect();
        assert!(tests.len() > 20, "{name} names too few tests");
        for test in tests {
            assert!(code.contains(&format!("fn {test}(")), "{name}: there is no test {test}");
        }
    }
}

#[test]
fn every_file_and_script_that_the_security_page_names_exists() {
    let text = page("SECURITY.md");
    let prefixes = ["src/", "core/", "tests/", "scripts/", "docs/"];
    let files = quoted(&text);
    let files: Vec<_> = files
        .iter()
        .filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix)))
        .collect();
    assert!(files.len() > 15);
    for file in files {
        // A script may be quoted with its arguments.
        let file = file.split(' ').next().unwrap();
        assert!(root().join(file).exists(), "there is no {file}");
    }
}

/// The cells of the table row that starts with `prefix`.
fn row<'p>(text: &'p str, prefix: &str) -> Vec<&'p str> {
    let row = text.lines().find(|line| line.starts_with(prefix));
    row.unwrap_or_else(|| panic!("no row begins with {prefix:?}")).split('|').collect()
}

#[test]
fn every_invariant_has_its_row_with_code_tests_and_guards() {
    let promises = page("SECURITY.md");
    let tests = page("tests/invariants.md");
    for number in 1..=8 {
        let tag = format!("| I{number} |");
        let [_, _, _, files, _] = row(&promises, &tag)[..] else { panic!("{tag}") };
        assert!(!quoted(files).is_empty(), "{tag}");
        for file in quoted(files) {
            assert!(root().join(file).exists(), "{tag}: there is no {file}");
        }

        let [_, _, tests, guards, _] = row(&tests, &tag)[..] else { panic!("{tag}") };
        assert!(quoted(tests).into_iter().filter(|word| is_test(word)).count() >= 3, "{tag}");
        assert!(quoted(guards).len() >= 3, "{tag}: guards");
    }
}

/// Ensures that a newly added threat gets a test.
#[test]
fn every_threat_has_its_row_with_tests() {
    let threats = page("SECURITY.md");
    let tests = page("tests/threats.md");
    let threats = threats.split("## Threats").nth(1).unwrap();
    let threats = threats.split("### The supply chain").next().unwrap();
    let is_row = |line: &&str| line.starts_with("| ") && !line.contains("| what happens |");

    let mut count = 0;
    for line in threats.lines().filter(is_row) {
        let threat = line.split('|').nth(1).unwrap();
        let [_, _, named, _] = row(&tests, &format!("|{threat}|"))[..] else { panic!("{threat}") };
        assert!(quoted(named).into_iter().any(is_test), "{threat}");
        count += 1;
    }
    assert!(count > 30, "only {count} threats were found");
}

/// `tests/invariants.md` lists exactly the guards of `guards.toml`, each under its own invariant.
#[test]
fn invariants_page_lists_every_guard_under_its_invariant() {
    let guards: toml::Table = toml::from_str(&page("tests/guards/guards.toml")).unwrap();
    let text = page("tests/invariants.md");
    let mut listed = BTreeSet::new();
    for row in text.lines().filter(|line| line.starts_with("| I") || line.starts_with("| around")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, tag, _, named, _] = cells[..] else { panic!("{row}") };
        listed.extend(quoted(named).into_iter().map(|name| (tag, name)));
    }

    let guards = guards["guard"].as_array().unwrap().iter().map(|guard| {
        let keeps = guard["keeps"].as_str().unwrap();
        let is_invariant = matches!(keeps.as_bytes(), [b'I', b'1'..=b'8']);
        (if is_invariant { keeps } else { "around them" }, guard["name"].as_str().unwrap())
    });
    assert_eq!(listed, guards.collect());
}
