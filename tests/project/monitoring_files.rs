//! Generates the table of metrics, and checks `deploy/monitoring` against the exported metrics and
//! the page about alerts. `tests/processes/ops/monitoring.rs` uses a real Prometheus.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use cosigner_monitor::{Metric, descriptions};
use serde_json::Value;

use crate::pages::{assert_sections_are_current, read};

const ALERTS: &str = "deploy/monitoring/alerts.yml";
const PAGE: &str = "docs/alerts.md";
const METRICS_PAGE: &str = "docs/reference/metrics.md";

#[test]
fn metrics_page_lists_the_exported_metrics() {
    let mut table = String::from("| metric | type | labels | what it says |\n|---|---|---|---|\n");
    for &Metric { name, kind, labels, help, .. } in descriptions() {
        let kind = kind.as_str();
        let total = if kind == "counter" { "_total" } else { "" };
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        let labels = if labels.is_empty() { "–".to_owned() } else { labels.join(", ") };
        writeln!(table, "| `{name}{total}` | {kind} | {labels} | {help} |").unwrap();
    }
    assert_sections_are_current(METRICS_PAGE, &[("crates/monitor/src/metrics/table.rs", table)]);
}

#[test]
fn dashboard_alerts_and_examples_name_only_exported_metrics() {
    let metric_names: BTreeSet<&str> =
        descriptions().map(|metric| metric.name.trim_start_matches("cosigner_")).collect();
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';

    for path in [ALERTS, "deploy/monitoring/dashboard.json", METRICS_PAGE] {
        let text = read(path);
        let words = text.split(|c| !is_name(c)).filter_map(|word| word.strip_prefix("cosigner_"));
        for name in words {
            let base = ["_total", "_bucket"].iter().find_map(|end| name.strip_suffix(end));
            assert!(
                metric_names.contains(base.unwrap_or(name)),
                "{path}: no metric is cosigner_{name}"
            );
        }
    }
}

/// The dashboard's panels fit the grid, have unique IDs and do not overlap.
#[test]
fn dashboard_panels_have_unique_ids_and_do_not_overlap() {
    let dashboard: Value = serde_json::from_str(&read("deploy/monitoring/dashboard.json")).unwrap();
    let mut occupied_cells = BTreeSet::new();
    let mut ids = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        let [x, y, w, h] =
            ["x", "y", "w", "h"].map(|field| panel["gridPos"][field].as_u64().unwrap());
        let title = &panel["title"];
        assert!(x + w <= 24 && ids.insert(panel["id"].as_u64().unwrap()), "{title}");
        for cell in (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y))) {
            assert!(occupied_cells.insert(cell), "{title} covers another panel");
        }
    }
}

/// The name, command and runbook link of each alert rule.
fn alerts() -> Vec<[String; 3]> {
    let text = read(ALERTS);
    let rules = text.split("- alert: ").skip(1);
    let parse_rule = |rule: &str| {
        let value = |key: &str| {
            let found = rule.lines().find_map(|line| line.trim_start().strip_prefix(key));
            found.unwrap_or_else(|| panic!("no {key} in {rule}")).to_owned()
        };
        [rule.lines().next().unwrap().to_owned(), value("command: "), value("runbook: ")]
    };
    rules.map(parse_rule).collect()
}

/// A section without a command of its own uses the last command of the introduction.
#[test]
fn each_alert_has_a_section_that_begins_with_its_command() {
    let page = read(PAGE);
    let (introduction, _) = page.split_once("\n### ").unwrap();
    let common = introduction.rsplit_once("```sh\n").and_then(|(_, block)| block.lines().next());
    let sections: Vec<&str> = page.split("\n### ").skip(1).collect();

    let alerts = alerts();
    for [name, command, runbook] in &alerts {
        assert_eq!(*runbook, format!("{PAGE}#{}", name.to_lowercase()));
        let has_name = |candidate: &&&str| candidate.lines().next() == Some(name);
        let section =
            sections.iter().find(has_name).unwrap_or_else(|| panic!("{PAGE} lacks {name}"));
        let mut lines = section.lines().skip(1);
        let first = lines.find(|line| !line.is_empty() && !line.starts_with("<!--"));
        let shown = if first == Some("```sh") { lines.next() } else { common };
        // The manual leaves out the default home directory.
        assert_eq!(shown, Some(command.trim_end_matches(" --home /var/lib/cosigner")), "{name}");
    }

    let alert_names: BTreeSet<&str> = alerts.iter().map(|[name, ..]| name.as_str()).collect();
    let section_names = sections.iter().filter_map(|section| section.lines().next()).collect();
    assert_eq!(alert_names, section_names);
}
