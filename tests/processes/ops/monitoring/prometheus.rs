//! A Prometheus of its own, on loopback, that looks much more often than one in service.

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::process::{Process, tail};
use crate::support::wait::TIMEOUT;
use crate::support::{http, wait};

/// What the cosigners are scraped as.
pub const JOB: &str = "cosigner";

/// Asks the cosigners every half second, and checks the rules as often.
pub struct Prometheus {
    /// Before the directory, so that the process is gone when its files are removed.
    _process: Process,
    address: SocketAddr,
    _directory: TempDir,
}

impl Prometheus {
    pub fn start(rules: &str, cosigners: &[SocketAddr]) -> Self {
        let directory = tempfile::Builder::new().prefix("cosigner-test.").tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let targets: Vec<_> = cosigners.iter().map(|it| format!("\"{it}\"")).collect();
        let config = format!(
            "global: {{ scrape_interval: 500ms, scrape_timeout: 500ms, evaluation_interval: 500ms }}\n\
             rule_files: [alerts.yml]\n\
             scrape_configs:\n  - job_name: {JOB}\n    static_configs: [{{ targets: [{}] }}]\n",
            targets.join(", ")
        );
        fs::write(path("prometheus.yml"), config).unwrap();
        fs::write(path("alerts.yml"), rules).unwrap();
        let mut command = Command::new("prometheus");
        command.arg("--web.listen-address=127.0.0.1:0");
        command.arg("--config.file").arg(path("prometheus.yml"));
        command.arg("--storage.tsdb.path").arg(path("data"));
        let mut process = Process::start(command, &path("log"));
        let log = process.log().to_owned();
        let look = || {
            assert!(process.ended().is_none(), "{}", tail(&log, 20));
            let said = fs::read_to_string(&log).unwrap();
            let (_, after) = said.split_once("msg=\"Listening on\" address=")?;
            after.lines().next()?.parse().ok()
        };
        let address = wait::some(TIMEOUT, || tail(&log, 20), look);
        let made = Self { _process: process, address, _directory: directory };
        // What a cosigner has counted before its first scrape is no increase.
        let all_up = format!("sum(up) == {}", cosigners.len());
        let is_scraped = || made.query(&all_up).is_ok_and(|found| !found.is_empty());
        wait::until(TIMEOUT, || "a scrape of each cosigner".into(), is_scraped);
        made
    }

    /// The `data` of an answer, or what is wrong with the question.
    fn get(&self, path: &str) -> Result<Value, String> {
        let answer = || http::get(self.address, path).ok();
        let answer = wait::some(TIMEOUT, || format!("an answer to {path}"), answer);
        let mut body: Value = serde_json::from_str(&answer.body).map_err(|it| it.to_string())?;
        if answer.status == 200 { Ok(body["data"].take()) } else { Err(body["error"].to_string()) }
    }

    /// The series that an expression comes to now, as Prometheus writes them; none of a plain number.
    pub fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let mut data = self.get(&format!("/api/v1/query?query={}", encoded(expression)))?;
        Ok(if data["resultType"] == "vector" { array(data["result"].take()) } else { Vec::new() })
    }

    /// The labels of all series that a selector finds.
    pub fn series(&self, selector: &str) -> Result<Vec<Value>, String> {
        self.get(&format!("/api/v1/series?match[]={}", encoded(selector))).map(array)
    }

    /// All alerting rules, as they were read.
    pub fn rules(&self) -> Vec<Value> {
        let mut data = self.get("/api/v1/rules?type=alert").unwrap();
        let groups = array(data["groups"].take()).into_iter();
        groups.flat_map(|mut group| array(group["rules"].take())).collect()
    }

    /// The alerts that fire now.
    pub fn firing(&self) -> Vec<Value> {
        let mut data = self.get("/api/v1/alerts").unwrap();
        let alerts = array(data["alerts"].take()).into_iter();
        alerts.filter(|alert| alert["state"] == "firing").collect()
    }
}

fn array(value: Value) -> Vec<Value> {
    if let Value::Array(values) = value { values } else { panic!("{value}") }
}

/// As a part of an address: every byte by its number.
fn encoded(text: &str) -> String {
    text.bytes().fold(String::new(), |mut out, byte| {
        write!(out, "%{byte:02x}").unwrap();
        out
    })
}
