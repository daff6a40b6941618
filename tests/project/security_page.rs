//! Checks that every test and file named by SECURITY.md and its two test pages exists.

use std::collections::BTreeSet;

use support::code::{root, rust_code};

use crate::pages::{self, read};

const PAGES: [&str; 2] = ["tests/threats.md", "tests/invariants.md"];

/// The texts in backticks that do not span lines.
fn quoted(text: &str) -> BTreeSet<&str> {
    text.lines().flat_map(pages::quoted).collect()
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
    let code: String = rust_code(&["src", "core/src", "crates", "tests"]).into_values().collect();
    for name in PAGES {
        let text = read(name);
        let tests: Vec<&str> = quoted(&text).into_iter().filter(|word| is_test(word)).collect();
        assert!(tests.len() > 20, "{name} names too few tests");
        for test in tests {
            assert!(code.contains(&format!("fn {test}(")), "{name}: there is no test {test}");
        }
    }
}

#[test]
fn every_file_and_script_that_the_security_page_names_exists() {
    let text = read("SECURITY.md");
    let prefixes = ["src/", "core/", "crates/", "tests/", "scripts/", "docs/"];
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
fn every_invariant_has_its_row_with_code() {
    let promises = read("SECURITY.md");
    for number in 1..=8 {
        let tag = format!("| I{number} |");
        let [_, _, _, files, _] = row(&promises, &tag)[..] else { panic!("{tag}") };
        assert!(!quoted(files).is_empty(), "{tag}");
        for file in quoted(files) {
            assert!(root().join(file).exists(), "{tag}: there is no {file}");
        }
    }
}

/// Ensures that a newly added threat gets a test.
#[test]
fn every_threat_has_its_row_with_tests() {
    let threats = read("SECURITY.md");
    let tests = read("tests/threats.md");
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
