//! Waits for a finding on every status output: `/`, `/status`, `/readyz`, `/metrics` and
//! `cosigner status`.
//!
//! In JSON, a finding's code is the field `word`.

mod remedy;

use serde_json::Value;

use super::cli::output_of;
use super::cluster::{Cluster, command};
use super::wait::{self, TIMEOUT};

pub fn get(cluster: &Cluster, id: usize, path: &str) -> String {
    cluster.get(id, path).map(|answer| answer.body).unwrap_or_default()
}

/// Waits until a cosigner shows the finding with this code on every output, and checks that
/// `doctor` reports a problem too. Returns the finding's text and remedy.
pub fn wait_finding(cluster: &Cluster, id: usize, code: &str) -> String {
    let poll = || {
        let status = cluster.try_status(id)?;
        for finding in status["findings"].as_array()? {
            remedy::assert_short(finding["remedy"].as_str().unwrap());
        }
        let finding =
            status["findings"].as_array()?.iter().find(|finding| finding["word"] == code)?;
        let [text, remedy] = ["text", "remedy"].map(|field| finding[field].as_str().unwrap());

        // A symptom is shown without its remedy. `/readyz` lists only causes, and only while the
        // cosigner is ready. Otherwise it lists reason codes.
        let is_cause = finding["caused_by"].is_null();
        let expected = if is_cause { remedy } else { text };
        let readyz = (is_cause && status["ready"] == true).then(|| get(cluster, id, "/readyz"));
        let outputs = [get(cluster, id, "/"), output_of(cluster, id, &["status"])];
        let is_shown = outputs.iter().chain(&readyz).all(|body| body.contains(expected))
            && get(cluster, id, "/metrics").contains(&format!("{{finding=\"{code}\""));
        is_shown.then(|| format!("{text}: {remedy}"))
    };

    let describe_wait = || format!("{code} at member {id}; it says {}", get(cluster, id, "/"));
    let finding = wait::some(TIMEOUT, describe_wait, poll);

    let doctor: Value = serde_json::from_slice(
        &command()
            .args(["doctor", "--json", "--home"])
            .arg(cluster.home(id))
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let is_problem = |finding: &Value| {
        finding["level"] != "ok" && (finding["check"] == "ready" || finding["check"] == "members")
    };
    assert!(doctor["findings"].as_array().unwrap().iter().any(is_problem), "{doctor}");
    finding
}

/// Finds the first `cosigner` command in `text` that starts with `words`, and returns its
/// arguments.
pub fn command_in(text: &str, words: &str) -> Vec<String> {
    let mut commands =
        text.split(['`', '\n']).filter_map(|part| part.trim().strip_prefix("cosigner "));
    let found = commands.find(|arguments| arguments.starts_with(words));
    found.unwrap_or_else(|| panic!("no {words} in {text}")).split(' ').map(str::to_owned).collect()
}
