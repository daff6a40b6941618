//! Checks the code against the tables of modules and invariants in docs/internals/design.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use crate::code::{root, rust_code};
use crate::pages::{quoted, read};

const DESIGN: &str = "docs/internals/design.md";

/// The source directories of the crates, in the order of their tables of modules.
const CRATES: [&str; 2] = ["core/src/", "src/"];

/// The core's modules that the `cosigner` crate re-exports under the same name.
const REEXPORTED: [&str; 8] =
    ["types", "access", "fs", "privval", "frost", "bls", "key_share", "watermark"];

/// Packages that the core must not depend on, even transitively.
const FORBIDDEN_CORE_DEPENDENCIES: [&str; 8] =
    ["tokio", "mio", "socket2", "tonic", "openraft", "sled", "rustls", "aws-config"];

/// Modules that receive the time and their messages as input, and do no I/O themselves.
const WITHOUT_IO: [&str; 14] = [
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
    "key_state",
];
const IO_MARKERS: [&str; 6] =
    ["tokio", "std::fs", "std::net", "std::thread", "Instant::now", "SystemTime::now"];

const BANNED: [&str; 3] = ["TODO", "FIXME", "dbg!"];

/// One source file of the product, without its tests.
struct Source {
    path: String,
    text: String,
}

/// A top-level module of a crate.
struct Module {
    name: String,
    /// The modules that this module uses. All of them must be listed above it.
    uses: Vec<String>,
}

/// The rows of each table on the design page that has this header and three columns.
fn design_tables(header: &str) -> Vec<Vec<[String; 3]>> {
    let parse_row = |line: &str| match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
        ["", first, second, third, ""] => [first, second, third].map(str::to_owned),
        _ => panic!("{DESIGN}: expected three cells in {line}"),
    };

    let page = read(DESIGN);
    let tables = page.split("\n\n").filter(|paragraph| paragraph.starts_with(header));
    tables.map(|table| table.lines().skip(2).map(parse_row).collect()).collect()
}

/// Each crate's source directory, and its modules as the design page lists them.
fn crates() -> Vec<(&'static str, Vec<Module>)> {
    let tables = design_tables("| module | holds | uses |");
    assert_eq!(tables.len(), CRATES.len(), "{DESIGN} needs a table of modules for each crate");

    let parse_module = |[name, _, uses]: [String; 3]| Module {
        name: name.trim_matches('`').to_owned(),
        uses: uses.split(", ").filter(|used| *used != "–").map(str::to_owned).collect(),
    };
    let modules = tables.into_iter().map(|rows| rows.into_iter().map(parse_module).collect());
    CRATES.into_iter().zip(modules).collect()
}

/// Every file of the product, found by following non-test `mod` declarations from the crate roots.
fn sources() -> Vec<Source> {
    let mut sources = Vec::new();
    let mut pending =
        Vec::from(["src/lib.rs", "src/main.rs", "core/src/lib.rs"].map(PathBuf::from));
    while let Some(path) = pending.pop() {
        let text = without_tests(&read(path.to_str().unwrap()));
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
    for (directory, modules) in crates() {
        let lib = read(&format!("{directory}lib.rs"));
        let declared = lib.lines().filter_map(|line| {
            line.trim_start_matches("pub ").strip_prefix("mod ")?.strip_suffix(';')
        });
        let listed: BTreeSet<&str> = modules.iter().map(|module| module.name.as_str()).collect();
        assert_eq!(declared.collect::<BTreeSet<&str>>(), listed, "{directory} and {DESIGN} differ");

        let mut above = BTreeSet::new();
        for Module { name, uses } in &modules {
            for used in uses {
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
    for (directory, modules) in crates() {
        let found = edges(directory);
        for Module { name, uses } in &modules {
            let found = found.get(name).cloned().unwrap_or_default();
            for (used, file) in found.iter().filter(|(used, _)| !uses.contains(used)) {
                let _ =
                    writeln!(problems, "{file}: {name} uses {used}, which {DESIGN} does not allow");
            }
            for used in uses.iter().filter(|used| !found.contains_key(*used)) {
                let _ =
                    writeln!(problems, "{DESIGN} says that {name} uses {used}, and it does not");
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
    assert!(!read("core/Cargo.toml").contains("[features]"), "the core must have no features");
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
            // Locks and `select!` need no runtime.
            let code = without_comments(&source.text)
                .replace("tokio::sync::", "")
                .replace("tokio::select!", "");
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

/// The files that the design page lists for each invariant, by its tag.
fn invariants() -> BTreeMap<String, Vec<String>> {
    let mut invariants = BTreeMap::new();
    for [tag, _, files] in design_tables("| | invariant | code |").into_iter().flatten() {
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
    for source in sources() {
        let comments = source.text.lines().filter_map(|line| line.split_once("//"));
        for tag in comments.flat_map(|(_, comment)| tags(comment)) {
            assert!(rows.contains_key(&tag), "{}: {DESIGN} has no row of {tag}", source.path);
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
    let manifest: toml::Table = toml::from_str(&read("Cargo.toml")).unwrap();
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
