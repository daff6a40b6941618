//! Checks that the modules in `src/node/` and `src/cli/` import only from lower layers, so that
//! they have no import cycles.

use crate::code::rust_code;

/// The entries of each directory. An entry may use only those before it.
const LAYERS: [(&str, &[&str]); 2] = [
    (
        "node",
        &[
            "clock",
            "error",
            "listen",
            "runtime",
            "cluster_recovery",
            "control",
            "service",
            "chain_check",
            "chains",
            "lifecycle",
            "shares",
            "key_state",
            "membership",
            "keepers",
            "status",
            "server",
            "signals",
            "start",
        ],
    ),
    (
        "cli",
        &[
            "common",
            "help",
            "address",
            "provision",
            "state",
            "run",
            "inspect",
            "chains",
            "membership",
            "keys",
            "setup",
            "tools",
        ],
    ),
];

/// The first segment of each path that follows `prefix`, also within braces.
fn first_segments<'t>(text: &'t str, prefix: &str) -> Vec<&'t str> {
    let first_word = |path: &'t str| {
        path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap()
    };

    let mut segments = Vec::new();
    for rest in text.split(prefix).skip(1) {
        match rest.strip_prefix('{') {
            Some(list) => {
                segments.extend(list.split(';').next().unwrap().split(',').map(first_word))
            }
            None => segments.push(first_word(rest)),
        }
    }
    segments
}

#[test]
fn each_part_uses_only_the_layers_below_it() {
    let sources = rust_code(&["src"]);

    let mut imports = 0;
    for (directory, layers) in LAYERS {
        let position = |name: &str| layers.iter().position(|layer| *layer == name);
        for (path, text) in &sources {
            let Some(inner) = path.strip_prefix(&format!("src/{directory}/")) else { continue };
            let entry = inner.split(['/', '.']).next().unwrap();
            let own = position(entry).unwrap_or_else(|| panic!("add {entry} to the layers"));

            let relative = format!("use {}", "super::".repeat(inner.split('/').count()));
            for prefix in [format!("crate::{directory}::"), format!("\n{relative}")] {
                for used in first_segments(text, &prefix).into_iter().filter_map(position) {
                    assert!(used <= own, "{path} uses {}, which is above it", layers[used]);
                    imports += 1;
                }
            }
        }
    }
    assert!(imports > 200, "only {imports} imports were found");
}
