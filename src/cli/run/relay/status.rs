//! `status` and `doctor` on a machine that has relays and no cosigner.
//!
//! A relay's file gives its addresses, and its metrics say what is connected. The relay cannot tell
//! whether the key is staged, so only a cosigner can judge a relay that no cosigner uses.

use std::fmt::{self, Display, Formatter};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use clap::ArgMatches;
use cosigner_home::Home;
use cosigner_net::rpc::get_local;
use serde::Serialize;
use serde_json::json;

use super::CONFIG_DIRECTORY;
use crate::cli::{Failure, print, stdout_failure};
use crate::doctor::{Check, Finding, Level};
use crate::fs::shell_quote;
use crate::relay::{Config, Settings};
use crate::types::ChainId;

/// How often `--watch` refreshes.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration files of this machine's relays.
pub(in crate::cli) struct Relays(Vec<PathBuf>);

impl Relays {
    /// Returns `None` if the command is about a cosigner, or if the machine has no relay.
    pub(in crate::cli) fn instead_of(
        default_home: &Home,
        matches: &ArgMatches,
    ) -> Result<Option<Self>, Failure> {
        let has_no_cosigner = matches!(default_home.cosigner_toml().try_exists(), Ok(false));
        if !has_no_cosigner || matches.contains_id("ops_listen") {
            return Ok(None);
        }

        let entries = match fs::read_dir(CONFIG_DIRECTORY) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(Failure::usage(format!(
                    "this machine has no cosigner, and the relays in {CONFIG_DIRECTORY} cannot be \
                     read: {error}. Run the command as root"
                )));
            }
        };
        let mut files: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        files.retain(|file| file.extension() == Some("toml".as_ref()));
        files.sort();
        Ok((!files.is_empty()).then_some(Self(files)))
    }

    /// Like a cosigner's status, this fails only if there is no answer.
    pub(in crate::cli) fn status(&self, matches: &ArgMatches) -> Result<(), Failure> {
        let chain = matches.get_one("chain_id");
        while matches.get_flag("watch") {
            // `print` would remove the escape sequence that clears the screen.
            io::stdout().write_all(b"\x1b[2J\x1b[H").map_err(stdout_failure)?;
            print(&self.inspect(chain)?.to_string())?;
            thread::sleep(WATCH_INTERVAL);
        }

        let report = self.inspect(chain)?;
        report.print(matches)?;
        if report.relays.iter().all(|relay| relay.connections.is_none()) {
            return Err(Failure::failed("no relay has answered"));
        }
        Ok(())
    }

    pub(in crate::cli) fn doctor(&self, matches: &ArgMatches) -> Result<(), Failure> {
        let report = self.inspect(None)?;
        report.print(matches)?;
        match report.count(Level::Problem) {
            0 => Ok(()),
            1 => Err(Failure::failed("1 problem was found")),
            problems => Err(Failure::failed(format!("{problems} problems were found"))),
        }
    }

    fn inspect(&self, chain: Option<&ChainId>) -> Result<Report, Failure> {
        let mut report = Report::default();
        for file in &self.0 {
            match Config::read(file) {
                Ok(config) if chain.is_some_and(|chain| *chain != config.settings.chain) => {}
                Ok(config) => report.add(file, &config),
                // One unusable file must not hide the other relays.
                Err(error) => report.findings.push(Finding::problem(
                    Check::Home,
                    error.to_string(),
                    "correct the file, or delete it if it is unused (docs/relay.md)",
                )),
            }
        }

        match chain {
            Some(chain) if report.findings.is_empty() && report.relays.is_empty() => {
                Err(Failure::usage(format!("this machine has no relay for chain {chain}")))
            }
            _ => Ok(report),
        }
    }
}

#[derive(Default)]
struct Report {
    relays: Vec<RelayStatus>,
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct RelayStatus {
    chain_id: String,
    address: String,
    node: String,
    /// `None` if the relay has not answered.
    connections: Option<Connections>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Connections {
    node: bool,
    cosigners: u64,
}

impl Connections {
    /// Returns `None` for the metrics of anything but a relay of `chain`.
    fn from_metrics(metrics: &str, chain: &str) -> Option<Self> {
        let gauge = |name: &str| {
            let series = format!("cosigner_relay_{name}{{chain_id=\"{chain}\"}} ");
            metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
        };
        Some(Self { node: gauge("node_connected")? > 0, cosigners: gauge("cosigners_connected")? })
    }
}

impl Report {
    fn add(&mut self, file: &Path, Config { settings, identity }: &Config) {
        let metrics = get_local(settings.ops_listen, "/metrics").unwrap_or_default();
        let connections = Connections::from_metrics(&metrics, settings.chain.as_str());

        self.findings.extend(finding(file, settings, connections));
        self.relays.push(RelayStatus {
            chain_id: settings.chain.to_string(),
            address: format!("noise://{}@{}", identity.peer_id(), settings.listen),
            node: settings.node.to_string(),
            connections,
        });
    }

    fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }

    fn print(&self, matches: &ArgMatches) -> Result<(), Failure> {
        if !matches.get_flag("json") {
            return print(&self.to_string());
        }
        let json = json!({
            "relays": self.relays,
            "problems": self.count(Level::Problem),
            "warnings": self.count(Level::Warning),
            "findings": self.findings,
        });
        print(&format!("{json:#}\n"))
    }
}

fn finding(file: &Path, settings: &Settings, connections: Option<Connections>) -> Option<Finding> {
    let Settings { chain, node, ops_listen, signer, .. } = settings;
    let relay = format!("the relay of chain {chain}");

    Some(match connections {
        None if signer.is_none() => Finding::problem(
            Check::Home,
            format!("{relay} cannot start without the cosigners' peer ID"),
            format!(
                "run `cosigner relay init --chain-id {} --config {} --signer PEERID` \
                 (docs/setup.md#6-start-the-relay)",
                shell_quote(chain),
                shell_quote(&file.display())
            ),
        ),
        None => Finding::problem(
            Check::Status,
            format!("{relay} is not running, or cannot listen on {ops_listen} (--ops-listen)"),
            format!(
                "run `systemctl enable --now cosigner-relay@{}`. If it is already running, see its \
                 log",
                shell_quote(&file.file_stem().unwrap_or_default().display())
            ),
        ),
        Some(Connections { cosigners: 0, .. }) => Finding::warning(
            Check::Members,
            format!("no cosigner is connected to {relay}, so it signs nothing"),
            "this is normal while the key is staged. Otherwise run `cosigner status` on a cosigner",
        ),
        Some(Connections { node: false, .. }) => Finding::problem(
            Check::SignerPort,
            format!("{relay} is not connected to its node at {node}"),
            "make sure that the node's priv_validator_laddr is that address, so that it cannot sign \
             with a key file. Then start the node",
        ),
        Some(_) => return None,
    })
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        writeln!(out, "This machine has no cosigner home, so only its relays are checked\n")?;
        for RelayStatus { chain_id, address, node, connections } in &self.relays {
            let state = if connections.is_some() { "running" } else { "no answer" };
            writeln!(out, "relay {chain_id}  {state}\n  address    {address}")?;
            match connections {
                Some(Connections { node: is_connected, cosigners }) => {
                    let state = if *is_connected { "connected" } else { "not connected" };
                    writeln!(out, "  node       {node}  {state}")?;
                    writeln!(out, "  cosigners  {cosigners} connected")?;
                }
                None => writeln!(out, "  node       {node}")?,
            }
        }

        for Finding { level, text, remedy, .. } in &self.findings {
            let level = if *level == Level::Problem { "PROBLEM" } else { "WARNING" };
            writeln!(out, "\n{level}  {text}: {}", remedy.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_another_relay_on_the_same_port_do_not_count() {
        let metrics = "cosigner_relay_node_connected{chain_id=\"a-1\"} 1\n\
                       cosigner_relay_cosigners_connected{chain_id=\"a-1\"} 3\n";
        let expected = Connections { node: true, cosigners: 3 };
        assert_eq!(Connections::from_metrics(metrics, "a-1"), Some(expected));
        assert_eq!(Connections::from_metrics(metrics, "a"), None);
    }
}
