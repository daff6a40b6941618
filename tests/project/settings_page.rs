//! Generates the tables of docs/reference/settings.md from the descriptors of the settings, and
//! checks the documented defaults, values and examples against the parser.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use cosigner_home::config::{ReferenceRow, Settings, reference_tables};
use serde_json::{Map, Value};

use crate::pages::{assert_sections_are_current, quoted, read};

const PAGE: &str = "docs/reference/settings.md";

/// A valid file with every table. Its first chain has the settings that others depend on.
const SAMPLE: &str = r#"
node = { id = 1, listen = "0.0.0.0:2222" }
ops = {}
log = {}
noise = {}
chain = [
    { id = "a", key = { backend = "threshold" }, privval_version = "v2", rpc = "http://node" },
    { id = "b", key = { backend = "file", path = "k" }, height_jump = {} },
    { id = "c", key = { backend = "pkcs11", module = "m", slot = 0, key_label = "k", pin = "1" } },
    { id = "d", key = { backend = "awskms", key_id = "k" } },
    { id = "e", key = { backend = "vault", url = "https://v", key_name = "k", token_file = "t" } },
]
validator = [{ chain_id = "b", address = "tcp://127.0.0.1:1" }]
service = { key = [{ id = "s", key = { backend = "file", path = "k" } }] }
"#;

/// Parses the sample after a change to one of its tables.
fn parse_changed(
    table: &str,
    change: impl FnOnce(&mut Map<String, Value>),
) -> Result<String, String> {
    let pointer = match table {
        "chain" | "validator" => format!("/{table}/0"),
        "chain.height_jump" => "/chain/1/height_jump".to_owned(),
        "file" => "/chain/1/key".to_owned(),
        "pkcs11" => "/chain/2/key".to_owned(),
        "awskms" => "/chain/3/key".to_owned(),
        "vault" => "/chain/4/key".to_owned(),
        "service.key" => "/service/key/0".to_owned(),
        _ => format!("/{table}"),
    };

    let mut file: Value = toml::from_str(SAMPLE).unwrap();
    change(file.pointer_mut(&pointer).unwrap().as_object_mut().unwrap());
    parse(&toml::to_string(&file).unwrap())
}

fn parse_with(table: &str, name: &str, value: &str) -> Result<String, String> {
    let setting: Map<String, Value> = toml::from_str(&format!("{name} = {value}")).unwrap();
    parse_changed(table, |table| table.extend(setting))
}

fn parse(text: &str) -> Result<String, String> {
    let settings = Settings::parse(text, Path::new("cosigner.toml"), Path::new("/home"));
    settings.map(|settings| format!("{settings:?}")).map_err(|error| error.to_string())
}

fn markdown(rows: &[ReferenceRow]) -> String {
    let mut table =
        String::from("| setting | value | default | description |\n|---|---|---|---|\n");
    for ReferenceRow { name, values, default, description } in rows {
        writeln!(table, "| `{name}` | {values} | {default} | {description} |").unwrap();
    }
    table
}

#[test]
fn settings_page_matches_the_descriptors() {
    let tables = reference_tables();
    let with_settings = tables.iter().filter(|(_, rows)| !rows.is_empty());
    let sections: Vec<_> = with_settings.map(|(name, rows)| (*name, markdown(rows))).collect();
    assert_sections_are_current(PAGE, &sections);

    // The parser's error lists the top-level tables.
    let error = parse("no_such_name = 1").unwrap_err();
    for name in quoted(error.split_once("expected ").unwrap().1) {
        assert!(tables.iter().any(|(table, _)| *table == name), "no reference table for {name}");
    }

    let error = parse("[[chain]]\nid = \"c\"\nkey = {}").unwrap_err();
    for backend in error.split_once("`backend`: ").unwrap().1.replace(" or ", ", ").split(", ") {
        assert!(read(PAGE).contains(&format!("\n| `\"{backend}\"` | ")), "{PAGE} has no {backend}");
    }
}

#[test]
fn settings_page_has_correct_defaults_and_required_settings() {
    for (table, rows) in reference_tables() {
        for ReferenceRow { name, default, .. } in rows {
            // The names in backticks are the alternatives to a required setting.
            let omitted: Vec<&str> = quoted(&default).chain([name]).collect();
            let without = parse_changed(table, |table| {
                table.retain(|key, _| !omitted.contains(&key.as_str()))
            });

            assert_eq!(without.is_err(), default.starts_with("required"), "{table}.{name}");
            if default.starts_with('`') {
                assert_eq!(parse_with(table, name, omitted[0]), without, "{table}.{name}");
            }
        }
    }
}

#[test]
fn every_value_and_example_on_the_settings_page_is_accepted() {
    let is_value = |text: &&str| text.starts_with(['"', '{']) || ["true", "false"].contains(text);
    for (table, rows) in reference_tables() {
        for ReferenceRow { name, values, .. } in rows {
            assert!(!values.is_empty(), "{table}.{name} does not describe its values");
            for value in quoted(values).filter(is_value) {
                parse_with(table, name, value).unwrap();
            }
        }
    }

    let page = read(PAGE);
    let examples: Vec<&str> = page.split("```toml\n").skip(1).collect();
    assert!(examples.len() >= 2, "{}", examples.len());
    for example in examples {
        parse(example.split("```").next().unwrap()).unwrap();
    }
}

#[test]
fn settings_page_lists_exactly_the_environment_variables() {
    let page = read(PAGE);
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
