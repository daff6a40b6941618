//! Waits for a finding on every surface that shows findings.

use serde_json::Value;

use super::cli::said;
use super::cluster::{Cluster, command};
use super::wait::{self, TIMEOUT};

pub fn get(cluster: &Cluster, id: usize, path: &str) -> String {
    cluster.get(id, path).map(|answer| answer.body).unwrap_or_default()
}

/// Waits until a member has a finding, and shows it on all surfaces. Returns its text and its remedy.
pub fn found(cluster: &Cluster, id: usize, word: &str) -> String {
    let look = || {
        let status = cluster.try_status(id)?;
        let finding = status["findings"].as_array()?.iter().find(|it| it["word"] == word)?;
        let [text, remedy] = ["text", "remedy"].map(|field| finding[field].as_str().unwrap());
        // A member that is not ready has only its reasons in /readyz.
        let readyz = (status["ready"] == true).then(|| get(cluster, id, "/readyz"));
        let surfaces = [get(cluster, id, "/"), said(cluster, id, &["status"])];
        let is_shown = surfaces.iter().chain(&readyz).all(|it| it.contains(remedy))
            && get(cluster, id, "/metrics").contains(&format!("{{finding=\"{word}\""));
        is_shown.then(|| format!("{text}: {remedy}"))
    };
    let what = || format!("{word} at member {id}; it says {}", get(cluster, id, "/"));
    let finding = wait::some(TIMEOUT, what, look);
    let doctor: Value = serde_json::from_slice(
        &command()
            .args(["doctor", "--json", "--home"])
            .arg(cluster.home(id))
            .output()
            .unwrap()
            .stdout,
    )
    .unwrap();
    let is_ill =
        |it: &Value| it["level"] != "ok" && (it["check"] == "ready" || it["check"] == "members");
    assert!(doctor["findings"].as_array().unwrap().iter().any(is_ill), "{doctor}");
    finding
}
