//! Checks the code against the modules that docs/internals/audit.md lists.

use std::collections::{BTreeMap, BTreeSet};

use support::code::{PRODUCT, rust_code};

use crate::guards::guards;
use crate::pages::{quoted, read};

const AUDIT: &str = "docs/internals/audit.md";

const MAX_AUDITED_LINES: usize = 50_000;

/// These deny the lint that lists the secret types, so such a name means something else there.
const WITHOUT_SECRETS: [&str; 2] = ["src/", "crates/monitor/"];

/// A row of the page.
struct Subject {
    name: String,
    stated_lines: usize,
    /// Its files, without those of earlier rows.
    files: Vec<String>,
}

/// The lines of each product file, without tests, comments and blanks.
fn product_code() -> BTreeMap<String, Vec<String>> {
    let is_test =
        |name: &str| ["tests", "tests_support", "_walks"].iter().any(|end| name.ends_with(end));
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//");

    let mut files = rust_code(&PRODUCT);
    files.retain(|path, _| !path.trim_end_matches(".rs").split('/').any(is_test));
    let lines = |text: &str| {
        let product = text.split("mod tests {").next().unwrap();
        product.lines().map(str::trim).filter(is_code).map(str::to_owned).collect()
    };
    files.into_iter().map(|(path, text)| (path, lines(&text))).collect()
}

fn subjects(code: &BTreeMap<String, Vec<String>>) -> Vec<Subject> {
    let mut seen = BTreeSet::new();
    let mut subjects = Vec::new();

    for row in read(AUDIT).lines().filter(|line| line.contains("| **")) {
        let [name, lines, modules] =
            row.trim_matches(['|', ' ']).split(" | ").collect::<Vec<_>>()[..]
        else {
            panic!("{AUDIT}: expected three cells in {row}")
        };

        let mut files = Vec::new();
        for group in modules.split("<br>") {
            let package = group.trim_start_matches('*').split(':').next().unwrap();
            let parent = match package {
                "cosigner" => String::new(),
                "core" => "core/".to_owned(),
                _ => format!("crates/{package}/"),
            };
            for module in quoted(group) {
                let path = format!("{parent}src/{module}");
                let root_file = path.strip_suffix('/').map(|module| format!("{module}.rs"));
                let is_listed =
                    |file: &&String| file.starts_with(&path) || Some(*file) == root_file.as_ref();

                assert!(code.keys().any(|file| is_listed(&file)), "{AUDIT}: {path} does not exist");
                files.extend(
                    code.keys().filter(is_listed).filter(|file| seen.insert(*file)).cloned(),
                );
            }
        }

        let stated_lines = lines.replace(',', "").parse().unwrap();
        subjects.push(Subject { name: name.to_owned(), stated_lines, files });
    }
    subjects
}

fn audited_files(code: &BTreeMap<String, Vec<String>>) -> BTreeSet<String> {
    subjects(code).into_iter().flat_map(|subject| subject.files).collect()
}

#[test]
fn every_guard_lies_in_an_audited_module() {
    let audited = audited_files(&product_code());
    for guard in guards() {
        for edit in guard.edits() {
            assert!(audited.contains(&edit.file), "{AUDIT} lacks {} of {}", edit.file, guard.name);
        }
    }
}

#[test]
fn only_audited_modules_name_a_secret_type_or_an_exit() {
    let lints: toml::Table = toml::from_str(&read("clippy.toml")).unwrap();
    let paths = lints["disallowed-types"].as_array().unwrap().iter();
    let types: BTreeSet<&str> =
        paths.map(|path| path.as_str().unwrap().rsplit("::").next().unwrap()).collect();
    assert!(types.contains("KeyShare"), "{types:?}");

    let code = product_code();
    let audited = audited_files(&code);
    for (path, lines) in code.iter().filter(|(path, _)| !audited.contains(*path)) {
        let may_name_secrets = !WITHOUT_SECRETS.iter().any(|start| path.starts_with(start));
        for line in lines {
            let mut words = line.split(|c: char| !c.is_ascii_alphanumeric());
            let names_secret = may_name_secrets && words.any(|word| types.contains(word));
            let is_exit = line.contains("secret exit") || line.contains("receipt source");
            assert!(!names_secret && !is_exit, "{AUDIT} lacks {path}, which has: {line}");
        }
    }
}

#[test]
fn the_audit_has_about_its_stated_size() {
    let code = product_code();
    let mut total = 0;
    for Subject { name, stated_lines, files } in subjects(&code) {
        let lines: usize = files.iter().map(|file| code[file].len()).sum();
        assert!(lines.abs_diff(stated_lines) <= stated_lines / 5, "{name} has {lines} lines");
        total += lines;
    }
    assert!(total <= MAX_AUDITED_LINES, "the audit has {total} lines");
}
