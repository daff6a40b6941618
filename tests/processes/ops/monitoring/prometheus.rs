//! A private Prometheus on loopback.

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use support::process::{Process, tail};
use support::wait::TIMEOUT;
use support::{http, wait};

/// The job name under which the cosigners are scraped.
pub const JOB: &str = "cosigner";

pub struct Prometheus {
    /// Declared before the directory, so that the process is gone when its files are removed.
    _process: Process,
    address: SocketAddr,
    _directory: TempDir,
}

impl Prometheus {
    /// Scrapes one cluster every half second.
    pub fn start(rules: &str, cosigners: &[SocketAddr]) -> Self {
        Self::with_jobs(rules, &[(JOB.to_owned(), cosigners.to_vec())], "500ms")
    }

    /// Scrapes each cluster under its own job name.
    pub fn with_jobs(rules: &str, jobs: &[(String, Vec<SocketAddr>)], interval: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("cosigner-test.").tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let to_config = |(name, targets): &(String, Vec<SocketAddr>)| json!({ "job_name": name, "static_configs": [{ "targets": targets }] });
        let config = json!({
            "global": { "scrape_interval": interval, "scrape_timeout": interval },
            "rule_files": ["alerts.yml"],
            "scrape_configs": jobs.iter().map(to_config).collect::<Vec<_>>(),
        });
        fs::write(path("prometheus.yml"), config.to_string()).unwrap();
        fs::write(path("alerts.yml"), rules).unwrap();

        let mut command = Command::new("prometheus");
        command.arg("--web.listen-address=127.0.0.1:0");
        command.arg("--config.file").arg(path("prometheus.yml"));
        command.arg("--storage.tsdb.path").arg(path("data"));
        let mut process = Process::start(command, &path("log"));

        let log = process.log().to_owned();
        let find_address = || {
            assert!(process.ended().is_none(), "{}", tail(&log, 20));
            let log_text = fs::read_to_string(&log).unwrap();
            let (_, after) = log_text.split_once("msg=\"Listening on\" address=")?;
            after.lines().next()?.parse().ok()
        };
        let address = wait::some(TIMEOUT, || tail(&log, 20), find_address);
        let prometheus = Self { _process: process, address, _directory: directory };

        // Anything that a cosigner counts before its first scrape does not show as an increase.
        let all_up = format!("sum(up) == {}", jobs.iter().flat_map(|(_, all)| all).count());
        let is_scraped = || prometheus.query(&all_up).is_ok_and(|found| !found.is_empty());
        wait::until(TIMEOUT, || "a scrape of each cosigner".into(), is_scraped);
        prometheus
    }

    /// Returns the `data` of an API response, or the error.
    fn get(&self, path: &str) -> Result<Value, String> {
        let answer = || http::get(self.address, path).ok();
        let answer = wait::some(TIMEOUT, || format!("an answer to {path}"), answer);
        let mut body: Value =
            serde_json::from_str(&answer.body).map_err(|error| error.to_string())?;
        if answer.status == 200 { Ok(body["data"].take()) } else { Err(body["error"].to_string()) }
    }

    /// Evaluates an expression now, and returns its series. A scalar result has none.
    pub fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let mut data = self.get(&format!("/api/v1/query?query={}", percent_encode(expression)))?;
        Ok(if data["resultType"] == "vector" { array(data["result"].take()) } else { Vec::new() })
    }

    /// The labels of all series that a selector finds.
    pub fn series(&self, selector: &str) -> Result<Vec<Value>, String> {
        self.get(&format!("/api/v1/series?match[]={}", percent_encode(selector))).map(array)
    }

    /// All alerting rules, as Prometheus has loaded them.
    pub fn rules(&self) -> Vec<Value> {
        let mut data = self.get("/api/v1/rules?type=alert").unwrap();
        let groups = array(data["groups"].take()).into_iter();
        groups.flat_map(|mut group| array(group["rules"].take())).collect()
    }

    /// The alerts that are currently firing.
    pub fn firing(&self) -> Vec<Value> {
        let mut data = self.get("/api/v1/alerts").unwrap();
        let alerts = array(data["alerts"].take()).into_iter();
        alerts.filter(|alert| alert["state"] == "firing").collect()
    }
}

fn array(value: Value) -> Vec<Value> {
    if let Value::Array(values) = value { values } else { panic!("{value}") }
}

/// Percent-encodes every byte, for use in a URL.
fn percent_encode(text: &str) -> String {
    text.bytes().fold(String::new(), |mut out, byte| {
        write!(out, "%{byte:02x}").unwrap();
        out
    })
}
