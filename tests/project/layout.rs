//! Checks that no test is skipped silently.

use std::fs;

use support::code::{root, rust_code};

/// The directories that Cargo builds as test binaries, and their shared helpers.
const TEST_DIRECTORIES: [&str; 5] =
    ["tests/counts", "tests/processes", "tests/project", "tests/simulation", "tests/support"];

/// Cargo ignores a file that no `mod` line declares.
#[test]
fn every_test_file_is_compiled() {
    let code = rust_code(&TEST_DIRECTORIES);
    for path in code.keys() {
        let (directory, file) = path.rsplit_once('/').unwrap();
        let name = file.trim_end_matches(".rs");
        if ["lib", "main", "mod"].contains(&name) {
            continue;
        }

        let parents =
            [".rs", "/lib.rs", "/main.rs", "/mod.rs"].map(|end| format!("{directory}{end}"));
        let parent = parents.iter().find_map(|parent| code.get(parent)).map(String::as_str);
        // A directory of `tests/processes/` may instead be an inline module of its `main.rs`.
        let topic = || {
            let head = format!("mod {} {{", directory.strip_prefix("tests/processes/")?);
            code["tests/processes/main.rs"].split_once(&head)?.1.split('}').next()
        };
        let declarations = parent.or_else(topic).unwrap_or_default();
        assert!(declarations.contains(&format!("mod {name};")), "{path} needs a `mod {name};`");
    }
}

/// `scripts/test` selects the ignored tests of a step by the end of their reason.
#[test]
fn every_ignored_test_names_a_step() {
    let script = fs::read_to_string(root().join("scripts/test")).unwrap();
    for (path, code) in rust_code(&["src", "core/src", "crates", "tests"]) {
        for line in code.lines().map(str::trim).filter(|line| line.starts_with("#[ignore")) {
            let step = line.strip_suffix("\"]").and_then(|rest| rest.split_once("; step: "));
            assert!(
                step.is_some_and(|(_, step)| script.contains(&format!("\nstep {step} "))),
                "{path}: {line} must end with `; step: NAME`, a step of scripts/test"
            );
        }
    }
}
