//! Generates the tables of docs/reference/codes.md from the doc comments of the enums' variants.
//! Links in those comments are relative to the page.

use std::fmt::Write as _;

use cosigner_engine::protocol::Misbehaviour;
use cosigner_monitor::Code;

use crate::monitoring_files::ALERTS;
use crate::pages::{assert_sections_are_current, quoted, read};

/// The exit codes that are not a command's failure, and therefore not in `Exit`.
const EXIT_SUCCESS: &str = "The command succeeded, [its goal already held](../scripts.md), or the \
    cosigner stopped after SIGTERM, SIGINT or `cosigner drain`.";
const EXIT_NO_CREDENTIAL: &str = "systemd could not load a credential, such as the secret of the \
    [encrypted keys](../operation.md#encrypt-the-keys).";

/// One variant of an enum, as the source code declares it.
struct Variant {
    identifier: String,
    /// Its discriminant if it has one, and otherwise its name in JSON.
    code: String,
    /// The paragraphs of its doc comment, each on one line.
    paragraphs: Vec<String>,
}

impl Variant {
    fn meaning(&self) -> String {
        self.paragraphs.join(" ")
    }

    /// The rest of the paragraph that starts with `label`.
    fn labelled(&self, label: &str) -> Option<String> {
        self.paragraphs.iter().find_map(|text| Some(text.strip_prefix(label)?.to_owned()))
    }
}

#[test]
fn codes_page_matches_the_enums() {
    let sections = [
        ("`Code`", findings()),
        ("`VoteVerdict`", verdicts()),
        ("`Check`", doctor_checks()),
        ("`Misbehaviour`", misbehaviours()),
        ("`Exit`", exit_codes()),
    ];
    assert_sections_are_current("docs/reference/codes.md", &sections);
}

/// One row for each code, with its meaning, its remedy and the alerts that it raises.
fn findings() -> String {
    let rules = read(ALERTS);
    let mut table = String::from("| Code | Meaning | Remedy | Alert |\n|---|---|---|---|\n");
    for variant in variants("crates/monitor/src/status/codes.rs", "Code") {
        let Variant { code, paragraphs, .. } = &variant;
        let remedy = variant.labelled("Remedy: ").unwrap_or_else(|| panic!("{code} has no remedy"));

        let link = |name: &String| {
            let short = name.trim_start_matches("Cosigner");
            format!("[{short}](../alerts.md#{})", name.to_lowercase())
        };
        let links: Vec<String> = alerts(&variant, &rules).iter().map(link).collect();
        let alerts = if links.is_empty() { "–".to_owned() } else { links.join(", ") };
        writeln!(table, "| `{code}` | {} | {remedy} | {alerts} |", paragraphs[0]).unwrap();
    }
    table
}

/// The alerts that a code raises. Asserts that its `Alert:` paragraph agrees with the rules.
fn alerts(variant: &Variant, rules: &str) -> Vec<String> {
    let code = &variant.code;
    let own = variant.labelled("Alert: ");

    let mut names: Vec<String> = own.iter().flat_map(|it| quoted(it)).map(str::to_owned).collect();
    for name in &names {
        assert!(rules.contains(&format!("- alert: {name}\n")), "{code}: {ALERTS} has no {name}");
    }

    if Code::REASONS.iter().any(|reason| reason.to_string() == *code) {
        names.push("CosignerNotReady".to_owned());
    } else if is_excluded_from_catch_all(rules, code) {
        assert!(own.is_some(), "CosignerFinding leaves out {code}, so it needs `Alert:`");
    } else {
        assert!(own.is_none(), "{code} raises CosignerFinding, so it needs no `Alert:`");
        names.push("CosignerFinding".to_owned());
    }
    names
}

fn is_excluded_from_catch_all(rules: &str, code: &str) -> bool {
    let (_, rest) = rules.split_once("cosigner_finding{finding!~\"").unwrap();
    let (patterns, _) = rest.split_once('"').unwrap();
    patterns.split('|').any(|pattern| match pattern.strip_suffix(".*") {
        Some(prefix) => code.starts_with(prefix),
        None => pattern == code,
    })
}

fn verdicts() -> String {
    let verdicts = variants("crates/engine/src/history/verdict.rs", "VoteVerdict");
    let row = |verdict: &Variant| (quote(&verdict.code.replace('_', " ")), verdict.meaning());
    table("Verdict", "Meaning", verdicts.iter().map(row))
}

fn doctor_checks() -> String {
    let checks = variants("src/doctor/check.rs", "Check");
    table("Check", "Subject", checks.iter().map(|check| (quote(&check.code), check.meaning())))
}

fn misbehaviours() -> String {
    let row = |variant: Variant| {
        let kind = Misbehaviour::ALL.iter().find(|kind| format!("{kind:?}") == variant.identifier);
        let kind = kind.unwrap_or_else(|| panic!("{} is not in `ALL`", variant.identifier));
        (quote(&kind.name()), variant.meaning())
    };
    let kinds = variants("crates/engine/src/protocol/misbehaviour.rs", "Misbehaviour");
    table("Kind", "What was observed", kinds.into_iter().map(row))
}

fn exit_codes() -> String {
    let failures = variants("crates/home/src/failure.rs", "Exit");
    let mut rows = vec![("0".to_owned(), EXIT_SUCCESS.to_owned())];
    rows.extend(failures.iter().map(|exit| (exit.code.clone(), exit.meaning())));
    rows.push(("243".to_owned(), EXIT_NO_CREDENTIAL.to_owned()));
    table("Code", "Meaning", rows)
}

fn quote(code: &impl ToString) -> String {
    format!("`{}`", code.to_string())
}

fn table(left: &str, right: &str, rows: impl IntoIterator<Item = (String, String)>) -> String {
    let mut table = format!("| {left} | {right} |\n|---|---|\n");
    for (code, meaning) in rows {
        writeln!(table, "| {code} | {meaning} |").unwrap();
    }
    table
}

/// Reads an enum whose variants have no fields, and asserts that each has a doc comment.
fn variants(path: &str, name: &str) -> Vec<Variant> {
    let source = read(path);
    let (_, body) = source.split_once(&format!("enum {name} {{\n")).expect(name);

    let mut variants = Vec::new();
    let mut comment = Vec::new();
    let mut renamed = None;
    for line in body.lines().map(str::trim).take_while(|line| *line != "}") {
        if let Some(text) = line.strip_prefix("///") {
            comment.push(text.trim());
        } else if let Some(rest) = line.strip_prefix("#[serde(rename = \"") {
            renamed = rest.strip_suffix("\")]");
        } else if !line.is_empty() && !line.starts_with("//") {
            let declaration = line.trim_end_matches(',');
            let (identifier, code) = match declaration.split_once(" = ") {
                Some((identifier, number)) => (identifier, Some(number)),
                None => (declaration, renamed.take()),
            };
            assert!(!comment.is_empty(), "{path}: {identifier} needs a doc comment");

            variants.push(Variant {
                identifier: identifier.to_owned(),
                code: code.map_or_else(|| snake_case(identifier), str::to_owned),
                paragraphs: comment.split(|line| line.is_empty()).map(|it| it.join(" ")).collect(),
            });
            comment.clear();
        }
    }
    variants
}

fn snake_case(identifier: &str) -> String {
    let mut name = String::new();
    for letter in identifier.chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
