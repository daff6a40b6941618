//! Enforces the architecture: which module may use which, and that every invariant is documented
//! with code and tests that exist.
//!
//! The tables in this file are authoritative. docs/internals/design.md must show the same ones.
//!
//! The *invariants* are the safety promises on that page, tagged I1 to I8. A *guard* is a check in
//! the code that enforces one, listed in `tests/guards/guards.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::code::{root, rust_code};

/// A top-level module of a crate. The tables list modules in dependency order.
struct Module {
    name: &'static str,
    holds: &'static str,
    /// The modules that this module uses. All of them must be listed above it.
    uses: &'static [&'static str],
}

/// The modules of `core/src/`.
const CORE: [Module; 18] = [
    Module {
        name: "types",
        holds: "chain ID, height, round, step, member, threshold and incarnation",
        uses: &[],
    },
    Module { name: "access", holds: "permission checks for secret files", uses: &[] },
    Module { name: "fs", holds: "atomic, crash-safe file writes", uses: &["types"] },
    Module {
        name: "privval",
        holds: "parsing of node requests, canonical sign bytes and raw-bytes checks",
        uses: &["types"],
    },
    Module {
        name: "frost",
        holds: "FROST (RFC 9591) for Ed25519, and share dealing in any group",
        uses: &["types"],
    },
    Module {
        name: "bls",
        holds: "BLS12-381 signature shares and their aggregation",
        uses: &["types", "frost"],
    },
    Module {
        name: "key_share",
        holds: "splitting and combining keys",
        uses: &["types", "frost", "bls"],
    },
    Module {
        name: "watermark",
        holds: "the double-sign rule, the watermark file and the boot record",
        uses: &["access", "fs", "types", "privval"],
    },
    Module { name: "added_key", holds: "the rule for adding a key", uses: &["types", "watermark"] },
    Module {
        name: "protocol",
        holds: "signing requests and responses between cosigners",
        uses: &["types", "privval", "frost", "bls", "watermark"],
    },
    Module {
        name: "key",
        holds: "one cosigner's view of a chain's key",
        uses: &["types", "privval", "frost", "bls", "key_share"],
    },
    Module {
        name: "verified",
        holds: "verified signatures",
        uses: &["types", "privval", "frost", "key"],
    },
    Module {
        name: "approvals",
        holds: "approvals for a whole key",
        uses: &["types", "privval", "protocol"],
    },
    Module {
        name: "state_current",
        holds: "the verdict on a disk",
        uses: &["types", "watermark", "protocol", "key"],
    },
    Module {
        name: "provenance",
        holds: "the test for foreign votes",
        uses: &["types", "privval", "watermark"],
    },
    Module {
        name: "participant",
        holds: "one cosigner's part in a signature",
        uses: &[
            "types",
            "privval",
            "frost",
            "bls",
            "watermark",
            "protocol",
            "key",
            "verified",
            "approvals",
            "state_current",
            "provenance",
        ],
    },
    Module {
        name: "recovery",
        holds: "the decisions of state recovery",
        uses: &["types", "watermark", "protocol", "state_current", "participant"],
    },
    Module {
        name: "deprecated",
        holds: "methods under the names that earlier releases gave them",
        uses: &["types", "privval", "frost", "watermark"],
    },
];

/// The modules of `src/`. Each may also use the core and the modules that re-export it.
const BINARY: [Module; 29] = [
    Module { name: "code", holds: "enums with released names", uses: &[] },
    Module { name: "backoff", holds: "exponential backoff", uses: &[] },
    Module { name: "wire_text", holds: "fixed strings that other releases parse", uses: &[] },
    Module {
        name: "call",
        holds: "typed calls between cosigners and on the control socket",
        uses: &["wire_text"],
    },
    Module {
        name: "privval",
        holds: "node transports: framing, SecretConnection and Noise",
        uses: &[],
    },
    Module {
        name: "watermark",
        holds: "import and export of other signers' state files",
        uses: &[],
    },
    Module { name: "store", holds: "durable storage in sled", uses: &[] },
    Module { name: "keystore", holds: "the identity and shares at rest", uses: &["store"] },
    Module {
        name: "raft",
        holds: "leader election and replication with openraft",
        uses: &["store"],
    },
    Module { name: "protocol", holds: "all messages between cosigners", uses: &[] },
    Module {
        name: "peer",
        holds: "TLS connections with pinned certificates",
        uses: &["backoff", "protocol"],
    },
    Module {
        name: "custody",
        holds: "DKG, resharing, membership changes and key activation",
        uses: &["wire_text", "call"],
    },
    Module {
        name: "backend",
        holds: "whole keys in files, PKCS#11 and AWS KMS",
        uses: &["backoff"],
    },
    Module {
        name: "signing",
        holds: "the signing engine, without I/O or clocks",
        uses: &["backoff", "wire_text", "raft", "protocol", "backend"],
    },
    Module { name: "validator", holds: "the connection to a node", uses: &["protocol", "signing"] },
    Module {
        name: "service",
        holds: "the gRPC signer service",
        uses: &["protocol", "peer", "backend"],
    },
    Module {
        name: "history",
        holds: "recent votes, and why they were late or missed",
        uses: &["code", "signing"],
    },
    Module {
        name: "standing",
        holds: "a validator's standing with the staking and slashing modules",
        uses: &["code"],
    },
    Module {
        name: "rpc",
        holds: "the client for a chain's RPC",
        uses: &["backoff", "history", "standing"],
    },
    Module {
        name: "ops",
        holds: "findings, the status page, metrics and logs",
        uses: &["code", "wire_text", "signing", "history", "standing"],
    },
    Module {
        name: "relay",
        holds: "the relay between a node and all cosigners",
        uses: &["backoff", "backend", "signing", "validator", "ops"],
    },
    Module { name: "localnet", holds: "the demo cluster", uses: &["rpc", "ops"] },
    Module {
        name: "conformance",
        holds: "the conformance test for remote signers",
        uses: &["localnet"],
    },
    Module {
        name: "config",
        holds: "cosigner.toml and cluster.toml",
        uses: &["backend", "validator", "service", "rpc"],
    },
    Module {
        name: "home",
        holds: "the home directory and its lock",
        uses: &["store", "keystore", "protocol", "custody", "backend", "service", "config"],
    },
    Module {
        name: "rollback",
        holds: "rollback detection",
        uses: &["store", "history", "config", "home"],
    },
    Module {
        name: "node",
        holds: "the running process: sockets, files, clocks and threads",
        uses: &[
            "code",
            "backoff",
            "call",
            "store",
            "keystore",
            "raft",
            "protocol",
            "peer",
            "custody",
            "backend",
            "signing",
            "history",
            "validator",
            "service",
            "standing",
            "rpc",
            "ops",
            "config",
            "home",
            "rollback",
        ],
    },
    Module {
        name: "doctor",
        holds: "read-only diagnostics",
        uses: &["code", "protocol", "peer", "validator", "standing", "rpc", "ops", "config"],
    },
    Module {
        name: "cli",
        holds: "the commands",
        uses: &[
            "code",
            "call",
            "store",
            "keystore",
            "raft",
            "protocol",
            "custody",
            "backend",
            "validator",
            "service",
            "standing",
            "rpc",
            "ops",
            "relay",
            "localnet",
            "conformance",
            "config",
            "home",
            "rollback",
            "node",
            "doctor",
            "history",
        ],
    },
];

const CRATES: [(&str, &[Module]); 2] = [("core/src/", &CORE), ("src/", &BINARY)];

/// The core's modules that the `cosigner` crate re-exports under the same name.
const REEXPORTED: [&str; 8] =
    ["types", "access", "fs", "privval", "frost", "bls", "key_share", "watermark"];

/// Packages that the core must not depend on, even transitively.
const FORBIDDEN_CORE_DEPENDENCIES: [&str; 8] =
    ["tokio", "mio", "socket2", "tonic", "openraft", "sled", "rustls", "aws-config"];

/// Modules that receive the time and their messages as input, and do no I/O themselves.
const WITHOUT_IO: [&str; 13] = [
    "types",
    "provenance",
    "frost",
    "protocol",
    "key",
    "verified",
    "approvals",
    "state_current",
    "participant",
    "recovery",
    "custody",
    "signing",
    "standing",
];
const IO_MARKERS: [&str; 6] =
    ["tokio", "std::fs", "std::net", "std::thread", "Instant::now", "SystemTime::now"];

const BANNED: [&str; 3] = ["TODO", "FIXME", "dbg!"];

/// One source file of the product, without its tests.
struct Source {
    path: String,
    text: String,
}

/// The page that lists the modules, and each invariant with its promise and code.
const DESIGN: &str = "docs/internals/design.md";

/// The page that lists each invariant with its tests and guards.
const TESTS: &str = "tests/invariants.md";

fn page(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap()
}

/// Every file of the product, found by following non-test `mod` declarations from the crate roots.
fn sources() -> Vec<Source> {
    let mut sources = Vec::new();
    let mut pending =
        Vec::from(["src/lib.rs", "src/main.rs", "core/src/lib.rs"].map(PathBuf::from));
    while let Some(path) = pending.pop() {
        let text = fs::read_to_string(root().join(&path)).unwrap();
        let text = without_tests(&text);
        let directory = match path.file_stem().unwrap().to_str().unwrap() {
            "lib" | "main" => path.parent().unwrap().to_owned(),
            stem => path.with_file_name(stem),
        };

        for line in text.lines() {
            let visible = line.strip_prefix("pub").and_then(|rest| rest.split_once(' '));
            let declared = visible.map_or(line, |(_, rest)| rest).strip_prefix("mod ");
            // Generated code is declared with braces.
            if let Some(name) = declared.and_then(|rest| rest.strip_suffix(';')) {
                pending.push(directory.join(format!("{name}.rs")));
            }
        }
        sources.push(Source { path: path.to_str().unwrap().to_owned(), text });
    }

    assert!(sources.len() > 50, "too few source files were found");
    sources
}

/// Removes the items marked `#[cfg(test)]`. It relies on rustfmt: an item ends at the first closing
/// bracket with the item's own indentation.
fn without_tests(text: &str) -> String {
    let mut kept = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.trim() != "#[cfg(test)]" {
            kept.push_str(line);
            kept.push('\n');
            continue;
        }

        let indent = &line[..line.len() - line.trim_start().len()];
        let ends = [format!("{indent}}}"), format!("{indent}}};"), format!("{indent}];")];
        let mut item = lines.next().unwrap();
        while item.trim_start().starts_with("#[") {
            item = lines.next().unwrap();
        }
        if !item.ends_with(';') && !item.ends_with('}') {
            lines.by_ref().find(|line| ends.iter().any(|end| end == line)).unwrap();
        }
    }
    kept
}

/// Removes the lines that contain only a comment.
fn without_comments(text: &str) -> String {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.flat_map(|line| [line, "\n"]).collect()
}

/// `src/peer/wire.rs` is in module `peer`; `lib.rs` and `main.rs` are in none.
fn module_of(path: &str) -> Option<&str> {
    let name = path.split_once("src/")?.1.split(['/', '.']).next()?;
    (name != "lib" && name != "main").then_some(name)
}

/// The names that follow `crate::`, also in `crate::{a, b::{c, d}}`.
fn modules_used(code: &str) -> BTreeSet<String> {
    let name = |text: &str| -> String {
        text.trim_start().chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
    };

    let mut used = BTreeSet::new();
    for (position, prefix) in code.match_indices("crate::") {
        let rest = &code[position + prefix.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            used.insert(name(rest));
            continue;
        };

        let mut depth = 0;
        let mut start = 0;
        for (index, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' if depth == 0 => {
                    used.insert(name(&group[start..index]));
                    start = index + 1;
                }
                '}' => {
                    used.insert(name(&group[start..index]));
                    break;
                }
                _ => {}
            }
        }
    }

    used.remove("");
    used
}

/// Maps each module to the modules that it uses, each with one file in which it does so.
fn edges(directory: &str) -> BTreeMap<String, BTreeMap<String, String>> {
    let mut edges: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for source in sources().into_iter().filter(|source| source.path.starts_with(directory)) {
        let Some(module) = module_of(&source.path) else { continue };
        for used in modules_used(&without_comments(&source.text)) {
            if used != module && !(directory == "src/" && REEXPORTED.contains(&used.as_str())) {
                edges.entry(module.to_owned()).or_default().insert(used, source.path.clone());
            }
        }
    }
    edges
}

#[test]
fn every_module_is_listed_and_depends_only_on_earlier_ones() {
    for (directory, modules) in CRATES {
        let lib = page(&format!("{directory}lib.rs"));
        let declared = lib.lines().filter_map(|line| {
            line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';')
        });
        let listed: BTreeSet<&str> = modules.iter().map(|module| module.name).collect();
        assert_eq!(declared.collect::<BTreeSet<&str>>(), listed);

        let mut above = BTreeSet::new();
        for Module { name, uses, .. } in modules {
            for used in *uses {
                assert!(
                    above.contains(used),
                    "{name} may not use {used}: it must be listed earlier"
                );
            }
            above.insert(name);
        }
    }
}

#[test]
fn module_dependencies_match_the_table() {
    let mut problems = String::new();
    for (directory, modules) in CRATES {
        let found = edges(directory);
        for Module { name, uses, .. } in modules {
            let found = found.get(*name).cloned().unwrap_or_default();
            for (used, file) in found.iter().filter(|(used, _)| !uses.contains(&used.as_str())) {
                let _ = writeln!(
                    problems,
                    "{file}: {name} uses {used}, which the table does not allow"
                );
            }
            for used in uses.iter().filter(|used| !found.contains_key(**used)) {
                let _ =
                    writeln!(problems, "the table says that {name} uses {used}, and it does not");
            }
        }
    }
    assert!(problems.is_empty(), "\n{problems}");
}

#[test]
fn the_core_needs_no_runtime_socket_or_database_and_has_no_features() {
    let tree = ["tree", "--locked", "--offline", "--package", "cosigner-core", "--prefix", "none"];
    let tree = Command::new(env!("CARGO")).args(tree).current_dir(root()).output().unwrap();
    let tree = String::from_utf8(tree.stdout).unwrap();

    let packages: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(packages.contains("curve25519-dalek"), "{tree}");
    assert_eq!(FORBIDDEN_CORE_DEPENDENCIES.iter().find(|name| packages.contains(**name)), None);
    // A feature could expose the constructor of a write receipt.
    assert!(!page("core/Cargo.toml").contains("[features]"), "the core must have no features");
}

/// `core/README.md` lists each guard of the core next to its file, and names no unknown file or
/// guard.
#[test]
fn core_readme_lists_each_guard_with_its_file() {
    let sources = sources();
    let core: BTreeSet<&str> =
        sources.iter().filter_map(|source| source.path.strip_prefix("core/src/")).collect();

    // The table rows have three cells: files, what they decide, and guards.
    let readme = page("core/README.md");
    let quoted =
        |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let row = |line: &str| match line.split('|').collect::<Vec<_>>()[..] {
        ["", files, _, guards, ""] => Some((quoted(files), quoted(guards))),
        _ => None,
    };
    let (_, tables) = readme.split_once("\n## Read first").unwrap();
    let rows: Vec<_> = tables.lines().filter_map(row).collect();

    let guards = crate::guards::guards();
    for guard in &guards {
        let Some(file) = guard.file.strip_prefix("core/src/") else { continue };
        let is_named = rows.iter().any(|(files, guards)| {
            files.iter().any(|listed| listed == file) && guards.contains(&guard.name)
        });
        assert!(is_named, "core/README.md has no row with {file} and {}", guard.name);
    }

    for (files, named) in &rows {
        assert_eq!(files.iter().find(|file| !core.contains(file.as_str())), None);
        assert_eq!(
            named.iter().find(|name| !guards.iter().any(|guard| guard.name == **name)),
            None
        );
    }
}

/// A path that leaves a top-level module must use `crate::`, which the dependency scan can see.
#[test]
fn super_stays_inside_its_module() {
    for source in sources() {
        let depth = source.path.trim_start_matches("core/").matches('/').count();
        let escape = "super::".repeat(depth);
        let code = without_comments(&source.text);
        assert!(
            !code.contains(&escape),
            "{}: {escape} leaves its module, write crate::",
            source.path
        );
    }
}

/// The modules in [`WITHOUT_IO`] use no clock, file, socket or thread.
#[test]
fn decision_modules_use_no_clock_or_io() {
    for source in sources() {
        if module_of(&source.path).is_some_and(|module| WITHOUT_IO.contains(&module)) {
            let code = without_comments(&source.text);
            for word in IO_MARKERS {
                assert!(
                    !code.contains(word),
                    "{}: {word} is not allowed in this module",
                    source.path
                );
            }
        }
    }
}

#[test]
fn the_design_page_shows_the_same_modules() {
    for (_, modules) in CRATES {
        let mut table = String::from("| module | holds | uses |\n|---|---|---|\n");
        for Module { name, holds, uses } in modules {
            let uses = if uses.is_empty() { "–".to_owned() } else { uses.join(", ") };
            let _ = writeln!(table, "| `{name}` | {holds} | {uses} |");
        }
        assert!(
            page(DESIGN).contains(&table),
            "{DESIGN} does not have this table; paste it:\n\n{table}"
        );
    }
}

/// The code and tests that the two pages list for one invariant.
struct Invariant {
    code: Vec<String>,
    tests: Vec<String>,
}

/// The table rows of a page that begin with a tag such as `| I1 |`: the other two cells, by tag.
fn rows(name: &str) -> BTreeMap<String, [String; 2]> {
    let mut rows = BTreeMap::new();
    for line in page(name).lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        if let ["", tag, second, third, ""] = cells[..]
            && tags(tag).len() == 1
        {
            let row = [second.to_owned(), third.to_owned()];
            assert!(rows.insert(tag.to_owned(), row).is_none(), "{name} has two rows of {tag}");
        }
    }
    rows
}

fn invariants() -> BTreeMap<String, Invariant> {
    let quoted = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    let design = rows(DESIGN);
    let tested = rows(TESTS);
    assert!(design.keys().eq(tested.keys()), "{DESIGN} and {TESTS} have different invariants");
    let both = design.into_iter().zip(tested.into_values());
    both.map(|((tag, [_, code]), [tests, _])| {
        (tag, Invariant { code: quoted(&code), tests: quoted(&tests) })
    })
    .collect()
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
    for source in sources() {
        let comments = source.text.lines().filter_map(|line| line.split_once("//"));
        for tag in comments.flat_map(|(_, comment)| tags(comment)) {
            assert!(rows.contains_key(&tag), "{}: {DESIGN} has no row of {tag}", source.path);
        }
    }
}

#[test]
fn every_invariant_names_code_and_tests_that_exist() {
    let code = rust_code(&["src", "core/src", "tests"]);
    let rows = invariants();
    assert!(!rows.is_empty(), "{DESIGN} has no table of invariants");

    for (tag, row) in rows {
        assert!(!row.code.is_empty() && !row.tests.is_empty(), "{tag}: code or tests are missing");
        for file in &row.code {
            let text = code.get(file).unwrap_or_else(|| panic!("{tag}: there is no {file}"));
            assert!(tags(text).contains(&tag), "{tag}: {file} does not mention it");
        }
        for test in &row.tests {
            let exists = if test.ends_with(".rs") {
                // A file name stands for its `compile_fail` doc tests.
                code.get(test).is_some_and(|text| text.contains("```compile_fail"))
            } else {
                code.values().any(|text| text.contains(&format!("fn {test}(")))
            };
            assert!(exists, "{tag}: there is no test {test}");
        }
    }
}

/// The name of the type, if `line` starts an inherent `impl`.
fn type_of_impl(line: &str) -> Option<&str> {
    let mut rest = line.strip_prefix("impl")?;
    if rest.starts_with('<') {
        rest = rest.split_once("> ")?.1;
    }
    let head = rest.trim_start().split([' ', '<', '{']).next()?;
    (!line.contains(" for ")).then(|| head.rsplit("::").next()).flatten()
}

/// Keeps a type's methods near its declaration, where readers expect them.
#[test]
fn the_methods_of_a_type_are_in_its_file_or_in_the_folder_of_that_file() {
    let sources = sources();
    let texts: BTreeMap<&str, &str> =
        sources.iter().map(|source| (source.path.as_str(), source.text.as_str())).collect();

    let mut problems = String::new();
    // The deprecated methods of all types are kept together, out of the way of readers.
    for (path, text) in texts.iter().filter(|(path, _)| **path != "core/src/deprecated.rs") {
        let folder = path.rsplit_once('/').map(|(folder, _)| format!("{folder}.rs"));
        let parent = folder.as_deref().and_then(|folder| texts.get(folder)).copied();
        for name in text.lines().filter_map(type_of_impl) {
            let declares = |text: &str| {
                ["struct", "enum"].iter().any(|kind| {
                    text.lines().any(|line| {
                        let rest = line.split_once(&format!("{kind} {name}")).map(|(_, rest)| rest);
                        rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric()))
                    })
                })
            };
            let inner = format!("{}/", path.trim_end_matches(".rs"));
            let mut children = texts.iter().filter(|(path, _)| path.starts_with(&inner));
            if !declares(text)
                && !parent.is_some_and(declares)
                && !children.any(|(_, text)| declares(text))
            {
                let _ =
                    writeln!(problems, "{path}: methods of {name}, which is declared elsewhere");
            }
        }
    }
    assert!(problems.is_empty(), "\n{problems}");
}

/// No source file contains one of the [`BANNED`] markers of unfinished work.
#[test]
fn sources_contain_no_unfinished_work_markers() {
    for (path, text) in rust_code(&["src", "core/src", "tests"]) {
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
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = toml::from_str(&manifest).unwrap();
    assert_eq!(manifest["workspace"]["lints"]["rust"]["unsafe_code"].as_str(), Some("forbid"));
}

/// Tests the text scanners that the other tests in this file rely on.
#[test]
fn source_scanners_parse_sample_code_correctly() {
    let code =
        "use crate::a::{b, c};\nuse crate::{\n    d::{e, f},\n    g,\n};\nlet x = crate::h::i();";
    let used: Vec<String> = modules_used(code).into_iter().collect();
    assert_eq!(used, ["a", "d", "g", "h"]);

    let text = "a\n#[cfg(test)]\nmod x;\nb\n    #[cfg(test)]\n    #[rustfmt::skip]\n    fn c() {\n        d\n    }\ne\n#[cfg(test)]\nmod tests {\n    f\n}\n";
    assert_eq!(without_tests(text), "a\nb\ne\n");

    assert_eq!(module_of("src/peer/wire/decode.rs"), Some("peer"));
    assert_eq!(module_of("src/lib.rs"), None);
    assert_eq!(
        tags("I1 and I9, xI2, I3: (I4)").into_iter().collect::<Vec<_>>(),
        ["I1", "I3", "I4"]
    );
}
