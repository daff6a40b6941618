//! Checks that docs/reference/settings.md lists exactly the settings of `cosigner.toml`, with their
//! defaults.
//!
//! The parser is the source of truth: its error for an unknown name lists the known names, and
//! `config show` lists the defaults. The page is written by hand, and a failing test says which row
//! to change.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use cosigner::config::{Overrides, Settings};
use cosigner::home::Home;

use crate::code::root;

const PAGE: &str = "docs/reference/settings.md";

const FILE_KEY_CHAIN: &str = "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\n";
const THRESHOLD_CHAIN: &str = "[[chain]]\nid = \"c\"\nkey = { backend = \"threshold\" }\n";
const KEY: &str = "{ backend = \"file\", path = \"k\" }";

/// Values that are valid only together with another setting.
const DEPENDENT_SETTINGS: [(&str, &str); 2] = [
    ("non_rp_extensions = true", "privval_version = \"v2\""),
    ("chain_check = \"required\"", "rpc = \"http://node\""),
];

/// A table of `cosigner.toml`, and a template for a minimal valid file that contains it.
struct Table {
    /// The page's heading for this table.
    heading: &'static str,
    /// The table's name in `config show`.
    path: &'static str,
    before: &'static str,
    /// The smallest valid set of settings.
    minimal: &'static [(&'static str, &'static str)],
    /// The separator between two settings.
    between: &'static str,
    after: &'static str,
}

const TABLES: [Table; 12] = [
    Table {
        heading: "## `[node]`",
        path: "node",
        before: "[node]\n",
        minimal: &[("id", "1"), ("listen", "\"0.0.0.0:2222\"")],
        between: "\n",
        after: THRESHOLD_CHAIN,
    },
    Table {
        heading: "## `[ops]`",
        path: "ops",
        before: "[ops]\n",
        minimal: &[],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
    Table {
        heading: "## `[log]`",
        path: "log",
        before: "[log]\n",
        minimal: &[],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
    Table {
        heading: "## `[noise]`",
        path: "noise",
        before: "[noise]\n",
        minimal: &[],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
    Table {
        heading: "## `[[chain]]`",
        path: "chain",
        before: "[[chain]]\n",
        minimal: &[("id", "\"c\""), ("key", KEY)],
        between: "\n",
        after: "",
    },
    Table {
        heading: "### `height_jump`",
        path: "chain.height_jump",
        before: "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", path = \"k\" }\nheight_jump = { ",
        minimal: &[],
        between: ", ",
        after: " }",
    },
    Table {
        heading: "### `backend = \"file\"`",
        path: "chain.key",
        before: "[[chain]]\nid = \"c\"\nkey = { backend = \"file\", ",
        minimal: &[("path", "\"k\"")],
        between: ", ",
        after: " }",
    },
    Table {
        heading: "### `backend = \"pkcs11\"`",
        path: "chain.key",
        before: "[[chain]]\nid = \"c\"\nkey = { backend = \"pkcs11\", ",
        minimal: &[
            ("module", "\"m\""),
            ("slot", "0"),
            ("key_label", "\"k\""),
            ("pin_env", "\"PIN\""),
        ],
        between: ", ",
        after: " }",
    },
    Table {
        heading: "### `backend = \"awskms\"`",
        path: "chain.key",
        before: "[[chain]]\nid = \"c\"\nkey = { backend = \"awskms\", ",
        minimal: &[("key_id", "\"k\"")],
        between: ", ",
        after: " }",
    },
    Table {
        heading: "## `[[validator]]`",
        path: "validator",
        before: "[[validator]]\n",
        minimal: &[("chain_id", "\"c\""), ("address", "\"tcp://127.0.0.1:1\"")],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
    Table {
        heading: "## `[service]`",
        path: "service",
        before: "[service]\n",
        minimal: &[("key", "[{ id = \"s\", key = { backend = \"file\", path = \"k\" } }]")],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
    Table {
        heading: "### `[[service.key]]`",
        path: "service.key",
        before: "[[service.key]]\n",
        minimal: &[("id", "\"s\""), ("key", KEY)],
        between: "\n",
        after: FILE_KEY_CHAIN,
    },
];

impl Table {
    /// Builds a complete `cosigner.toml` from the minimal settings, minus `without`, plus the
    /// `extra` line.
    fn text(&self, without: &[&str], extra: Option<&str>) -> String {
        let minimal = self.minimal.iter().filter(|(name, _)| !without.contains(name));
        let minimal = minimal.map(|(name, value)| format!("{name} = {value}"));
        let lines: Vec<String> = minimal.chain(extra.map(str::to_owned)).collect();
        let Self { before, between, after, .. } = self;
        let end = if *between == "\n" { "\n" } else { "" };
        // An inline table does not allow a trailing comma.
        let before = if lines.is_empty() { before.trim_end_matches([',', ' ']) } else { before };
        format!("{before}{}{end}{after}\n", lines.join(between))
    }

    /// The names that the parser accepts in this table.
    fn known(&self) -> BTreeSet<String> {
        let error = parse(&self.text(&[], Some("no_such_name = 1"))).unwrap_err();
        let (_, known) = error
            .split_once("expected ")
            .or_else(|| error.split_once("it takes "))
            .unwrap_or_else(|| panic!("{}: {error}", self.heading));
        let known = known.split("; did you mean").next().unwrap();
        quoted(known).into_iter().map(str::to_owned).collect()
    }
}

/// A row of the page.
struct Row<'p> {
    name: &'p str,
    values: &'p str,
    default: &'p str,
}

fn page() -> String {
    fs::read_to_string(root().join(PAGE)).unwrap()
}

/// The rows of the first table below a heading.
fn rows<'p>(page: &'p str, heading: &str) -> Vec<Row<'p>> {
    let mut lines = page.lines().skip_while(|line| *line != heading);
    assert!(lines.next().is_some(), "{PAGE} has no heading {heading}");
    let lines = lines.take_while(|line| !line.starts_with('#'));
    let rows = lines.filter(|line| line.starts_with("| `"));
    rows.map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let [name, values, default, .., _] = cells[..] else { panic!("{heading}: {line}") };
        Row { name: name.trim_matches('`'), values, default }
    })
    .collect()
}

/// The texts in backticks.
fn quoted(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

fn parse(text: &str) -> Result<String, String> {
    let settings = Settings::parse(text, Path::new("cosigner.toml"), Path::new("/home"));
    settings.map(|settings| format!("{settings:?}")).map_err(|error| error.to_string())
}

#[track_caller]
fn accepted(text: &str) -> String {
    parse(text).unwrap_or_else(|error| panic!("{PAGE}: {error}\n{text}"))
}

#[test]
fn settings_page_lists_exactly_the_accepted_settings() {
    let page = page();
    for table in &TABLES {
        let heading = table.heading;
        let named: Vec<&str> = rows(&page, heading).iter().map(|row| row.name).collect();
        let names: BTreeSet<String> = named.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(names.len(), named.len(), "{PAGE}, {heading}: duplicate setting");
        assert_eq!(
            names,
            table.known(),
            "{PAGE}, {heading}: page (left) and parser (right) differ"
        );
    }

    let error = parse("no_such_name = 1").unwrap_err();
    let (_, tables) = error.split_once("expected ").unwrap();
    for name in quoted(tables.split("; did you mean").next().unwrap()) {
        let found = TABLES.iter().any(|table| table.path == name);
        assert!(found, "there is a table {name}: add it to {PAGE} and to this test");
    }

    let error = parse("[[chain]]\nid = \"c\"\nkey = {}").unwrap_err();
    let (_, backends) = error.split_once("`backend`: ").unwrap();
    for backend in backends.replace(" or ", ", ").split(", ") {
        assert!(page.contains(&format!("\n| `\"{backend}\"` | ")), "{PAGE} has no {backend}");
    }
}

#[test]
fn settings_page_has_correct_defaults_and_required_settings() {
    let page = page();
    for table in &TABLES {
        let baseline = accepted(&table.text(&[], None));
        for Row { name, default, .. } in rows(&page, table.heading) {
            let place = format!("{PAGE}, {}, {name}", table.heading);
            if default.starts_with('`') {
                let text = table.text(&[], Some(&format!("{name} = {}", quoted(default)[0])));
                assert_eq!(accepted(&text), baseline, "{place}: wrong default");
            } else if default.starts_with("required") {
                let without = [quoted(default), vec![name]].concat();
                let text = table.text(&without, None);
                assert!(parse(&text).is_err(), "{place} is not required:\n{text}");
            } else {
                assert_eq!(default, "–", "{place}: a default in backticks, `required` or –");
                assert!(table.minimal.iter().all(|(needed, _)| *needed != name), "{place}");
            }
        }
    }
}

/// The reverse check: catches a default that the page omits.
#[test]
fn settings_page_lists_every_default_that_config_show_prints() {
    let home = tempfile::tempdir().unwrap();
    let text = format!(
        "[node]\nid = 1\nlisten = \"0.0.0.0:2222\"\n{THRESHOLD_CHAIN}[[service.key]]\nid = \"s\"\nkey = {KEY}\n"
    );
    fs::write(home.path().join("cosigner.toml"), text).unwrap();

    let page = page();
    let mut count = 0;
    for setting in Home::new(home.path()).effective_settings(&Overrides::default()).unwrap() {
        // `validator` is shown as an empty list if no node is configured.
        if setting.in_file || setting.key == "validator" {
            continue;
        }

        let key = setting.key.split('.').filter(|part| !part.starts_with('"'));
        let key = key.collect::<Vec<_>>().join(".");
        let (path, name) = key.rsplit_once('.').unwrap();
        let table = TABLES.iter().find(|table| table.path == path).unwrap();
        let rows = rows(&page, table.heading);
        let row = rows.iter().find(|row| row.name == name).unwrap();
        assert!(row.default.starts_with('`'), "{PAGE}: {key} is {} by default", setting.value);
        count += 1;
    }
    assert!(count > 12, "only {count} defaults were checked");
}

#[test]
fn every_value_and_example_on_the_settings_page_is_accepted() {
    let page = page();
    for table in &TABLES {
        for Row { name, values, default } in rows(&page, table.heading) {
            let is_value =
                |text: &&str| text.starts_with(['"', '{']) || ["true", "false"].contains(text);
            for value in quoted(values).into_iter().filter(is_value) {
                let mut line = format!("{name} = {value}");
                if let Some((_, other)) = DEPENDENT_SETTINGS.iter().find(|(with, _)| *with == line)
                {
                    line = format!("{line}{}{other}", table.between);
                }
                let without = [quoted(default), vec![name]].concat();
                accepted(&table.text(&without, Some(&line)));
            }
        }
    }

    let examples: Vec<&str> = page.split("```toml\n").skip(1).collect();
    assert!(examples.len() >= 2, "{}", examples.len());
    for example in examples {
        accepted(example.split("```").next().unwrap());
    }
}

#[test]
fn settings_page_lists_exactly_the_environment_variables() {
    let page = page();
    let mut variables = BTreeSet::new();
    let mut commands = vec![cosigner::cli::program()];
    while let Some(command) = commands.pop() {
        let named = command.get_arguments().filter_map(|flag| flag.get_env()?.to_str());
        variables.extend(named.map(str::to_owned));
        commands.extend(command.get_subcommands().cloned());
    }

    let is_name = |c: char| c.is_ascii_uppercase() || c == '_';
    let words = page.split(|c| !is_name(c)).filter(|word| {
        // The bare prefix stands for all of them.
        word.strip_prefix("COSIGNER_").is_some_and(|name| !name.is_empty())
    });
    assert_eq!(
        words.map(str::to_owned).collect::<BTreeSet<_>>(),
        variables,
        "{PAGE} (left) and the CLI (right) differ"
    );
}
