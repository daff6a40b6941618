//! Checks the boundaries between the crates, which docs/internals/design.md describes.

use std::collections::BTreeMap;
use std::process::Command;

use support::code::{root, rust_code};

use crate::pages::read;

const BANNED: [&str; 3] = ["TODO", "FIXME", "dbg!"];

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
