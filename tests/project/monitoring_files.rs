//! Generates the table of metrics, and checks `deploy/monitoring` against the exported metrics and
//! the page about alerts. `tests/processes/ops/monitoring.rs` uses a real Prometheus.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use cosigner_monitor::{Metric, descriptions};
use serde_json::Value;

use crate::pages::{assert_sections_are_current, read};

pub const ALERTS: &str = "deploy/monitoring/alerts.yml";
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

#[test]
fn each_alert_has_a_command_and_links_to_its_section() {
    let rules = read(ALERTS);
    let mut alert_names = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let runbook = format!(" runbook: {PAGE}#{}\n", name.to_lowercase());
        assert!(rule.contains(" command: ") && rule.contains(&runbook), "{rule}");
        alert_names.insert(name);
    }

    let page = read(PAGE);
    let section_names = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(alert_names, section_names);
}
