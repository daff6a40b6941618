//! Checks the code against the crates and invariants in docs/internals/design.md.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use support::code::{PRODUCT, root, rust_code};

use crate::pages::{quoted, read};

const DESIGN: &str = "docs/internals/design.md";

const BANNED: [&str; 3] = ["TODO", "FIXME", "dbg!"];

/// The rows of the table on the design page that has this header and `N` columns.
fn design_table<const N: usize>(header: &str) -> Vec<[String; N]> {
    let parse_row = |line: &str| {
        let cells: Vec<String> =
            line.trim_matches('|').split('|').map(|cell| cell.trim().into()).collect();
        cells.try_into().unwrap_or_else(|_| panic!("{DESIGN}: expected {N} cells in {line}"))
    };

    let page = read(DESIGN);
    let table = page.split("\n\n").find(|paragraph| paragraph.starts_with(header)).unwrap();
    table.lines().skip(2).map(parse_row).collect()
}

/// The packages that a crate needs, even transitively, and their features.
fn dependencies(package: &str) -> BTreeMap<String, String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--edges", "normal", "--prefix", "none"]);
    cargo.args(["--format", "{lib} {f}", "--package", package]);
    let output = cargo.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).unwrap();
    let rows = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once(' '));
    rows.map(|(name, features)| (name.to_owned(), features.to_owned())).collect()
}

#[track_caller]
fn assert_independent(package: &str, forbidden: &[&str]) {
    let used = dependencies(package);
    assert!(used.contains_key("curve25519_dalek"), "{used:?}");
    assert_eq!(forbidden.iter().find(|name| used.contains_key(**name)), None, "{package}");
}

#[test]
fn the_core_needs_no_runtime_socket_or_database_and_has_no_features() {
    let forbidden =
        ["tokio", "mio", "socket2", "tonic", "openraft", "sled", "rustls", "aws_config"];
    assert_independent("cosigner-core", &forbidden);
    // A feature could expose the constructor of a write receipt.
    assert!(!read("core/Cargo.toml").contains("[features]"), "the core must have no features");
}

#[test]
fn the_engine_needs_no_runtime_socket_or_database() {
    assert_independent("cosigner-engine", &["mio", "socket2", "openraft", "sled"]);
    assert_eq!(dependencies("cosigner-engine")["tokio"], "default,macros,sync,tokio-macros");
}

#[test]
fn network_and_monitoring_cannot_open_keys() {
    for package in ["cosigner-net", "cosigner-monitor"] {
        assert_independent(package, &["cosigner_home", "sled", "cryptoki", "aws_sdk_kms"]);
    }
}

/// Cargo orders crates but not modules, so the paragraphs of `lib.rs` define the layers.
#[test]
fn no_import_runs_upwards_in_the_home_crate() {
    let lib = read("crates/home/src/lib.rs");
    let layers = lib.split("\n\n").filter(|paragraph| paragraph.starts_with("// "));
    let mut layer_of = BTreeMap::from([("starts", 0)]);
    for (layer, paragraph) in layers.enumerate() {
        let modules = paragraph.lines().filter_map(|line| line.split_once("mod "));
        layer_of.extend(modules.map(|(_, name)| (name.trim_end_matches(';'), layer)));
    }
    assert!(layer_of["directory"] < layer_of["rollback"], "{layer_of:?}");

    for (path, text) in rust_code(&["crates/home/src"]) {
        let module = path["crates/home/src/".len()..].split(['/', '.']).next().unwrap();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        for import in code.flat_map(|line| line.split("crate::").skip(1)) {
            let imported = import.split([':', ';', ')']).next().unwrap();
            let is_below = layer_of.get(imported).is_some_and(|layer| *layer <= layer_of[module]);
            assert!(is_below, "{path} imports crate::{import}");
        }
    }
}

/// The engine and the core's decisions receive the time and their messages as input. Cargo cannot
/// hide the standard library from them.
#[test]
fn decisions_use_no_clock_or_io() {
    const WITH_FILES: [&str; 3] = ["core/src/access", "core/src/fs", "core/src/watermark"];
    const MARKERS: [&str; 6] =
        ["tokio", "std::fs", "std::net", "std::thread", "Instant::now", "SystemTime::now"];

    for (path, text) in rust_code(&["core/src", "crates/engine/src"]) {
        if path.contains("tests") || WITH_FILES.iter().any(|module| path.starts_with(module)) {
            continue;
        }
        let product = text.split("\nmod tests {").next().unwrap();
        // Locks and `select!` need no runtime.
        let product = product.replace("tokio::sync::", "").replace("tokio::select!", "");
        assert_eq!(MARKERS.iter().find(|marker| product.contains(**marker)), None, "{path}");
    }
}

/// The files that the design page lists for each invariant, by its tag.
fn invariants() -> BTreeMap<String, Vec<String>> {
    let mut invariants = BTreeMap::new();
    for [tag, _, files] in design_table("| | invariant | code |") {
        let earlier = invariants.insert(tag.clone(), quoted(&files).map(str::to_owned).collect());
        assert!(earlier.is_none(), "{DESIGN} has two rows of {tag}");
    }
    invariants
}

/// The tags `I1` to `I8` that occur in `text` as whole words.
fn tags(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let is_tag = |word: &&str| matches!(word.as_bytes(), [b'I', b'1'..=b'8']);
    words.filter(is_tag).map(str::to_owned).collect()
}

#[test]
fn every_invariant_tag_in_a_comment_is_documented() {
    let rows = invariants();
    for (path, text) in rust_code(&PRODUCT) {
        let comments = text.lines().filter_map(|line| line.split_once("//"));
        for tag in comments.flat_map(|(_, comment)| tags(comment)) {
            assert!(rows.contains_key(&tag), "{path}: {DESIGN} has no row of {tag}");
        }
    }
}

#[test]
fn every_invariant_names_files_that_mention_it() {
    let invariants = invariants();
    assert_eq!(invariants.len(), 8, "{DESIGN} must list I1 to I8");

    for (tag, files) in invariants {
        assert!(!files.is_empty(), "{tag}: no code is listed");
        for file in files {
            assert!(tags(&read(&file)).contains(&tag), "{tag}: {file} does not mention it");
        }
    }
}

/// No source file contains one of the [`BANNED`] markers of unfinished work.
#[test]
fn sources_contain_no_unfinished_work_markers() {
    for (path, text) in rust_code(&["src", "core/src", "crates", "tests"]) {
        if path == "tests/project/architecture.rs" {
            continue;
        }
        for word in BANNED {
            assert!(!text.contains(word), "{path}: {word}");
        }
    }
}

#[test]
fn unsafe_code_is_forbidden() {
    let manifest: toml::Table = toml::from_str(&read("Cargo.toml")).unwrap();
    assert_eq!(manifest["workspace"]["lints"]["rust"]["unsafe_code"].as_str(), Some("forbid"));
}
