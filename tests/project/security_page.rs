//! Checks that every test and file named by SECURITY.md and its two test pages exists.

use std::collections::BTreeSet;

use support::code::{root, rust_code};

use crate::pages::{self, read};

const THREATS: &str = "tests/threats.md";

const PAGES: [&str; 2] = [THREATS, "tests/invariants.md"];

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
fn every_file_and_script_that_a_security_page_names_exists() {
    let prefixes = ["src/", "core/", "crates/", "tests/", "scripts/", "docs/"];
    let is_file = |word: &&str| prefixes.iter().any(|prefix| word.starts_with(prefix));

    for name in ["SECURITY.md", THREATS] {
        let text = read(name);
        for file in quoted(&text).into_iter().filter(is_file) {
            // A script may be quoted with its arguments.
            let file = file.split(' ').next().unwrap();
            assert!(root().join(file).exists(), "{name}: there is no {file}");
        }
    }
}

/// Ensures that a newly added threat gets a test. The supply chain has mitigations instead.
#[test]
fn every_threat_has_its_row_with_tests() {
    let text = read(THREATS);
    let (threats, _) = text.split_once("## The supply chain").unwrap();
    let is_row = |line: &&str| line.starts_with("| ") && !line.contains("| what happens |");

    let mut count = 0;
    for line in threats.lines().filter(is_row) {
        let cells: Vec<&str> = line.split('|').collect();
        let [_, threat, _, tests, _] = cells[..] else { panic!("expected three cells: {line}") };
        assert!(quoted(tests).into_iter().any(is_test), "no test is named for:{threat}");
        count += 1;
    }
    assert!(count > 30, "only {count} threats were found");
}
