//! `doctor`: checks the host, the configuration and the cluster, and prints the findings.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use cosigner_daemon::changes_since_backup;
use cosigner_engine::VERSION;
use cosigner_engine::chain::{RpcUrl, RpcUrls};
use cosigner_engine::standing::Standing;
use cosigner_home::Home;
use cosigner_home::commands::key_health::check_keys;
use cosigner_home::config::{
    ChainCheck, ChainSettings, NetworkWarning, Overrides, Settings, network_warnings,
};
use cosigner_home::failure::{Exit, Failure};
use cosigner_home::identities::read_noise_identity;
use cosigner_home::load::{LoadError, Loaded, LoadedWatermark, check_without_lock};
use cosigner_home::rollback::BootRecordPlaces;
use cosigner_monitor::{Code, Status};
use cosigner_net::rpc::block_on;
use futures_util::future::join_all;
use serde_json::json;

use super::preflight::{
    Checked, Port, REPLACE_CERTIFICATE, check_ports, check_service_user, check_start,
    service_expiry,
};
use crate::cli::common::rpc::UrlParser;
use crate::cli::common::running::{RunningArgs, StatusClient};
use crate::cli::common::values::now;
use crate::doctor::{
    Check, Finding, Level, StagedNode, check_disk, check_machine, check_staged_key, check_standing,
    check_status, compare_with_chain, lock_holder, reach_members, reach_nodes, read_standing,
    unreadable_standing,
};
use crate::types::{ChainId, PublicKey};
use crate::watermark::{self, KeyState};

/// Check the host, configuration and cluster for problems
///
/// Run it before going live and whenever something looks wrong. It lists problems first, and says
/// how to fix each finding. If the cosigner is running, its status is included.
///
/// Checks the home directory (like `cosigner config check`), the other cosigners and their
/// certificates, clocks, versions, disk write latency, file system, free space, swap and core
/// dumps. For a staged key, it checks the relay's identities and chain, and displaces no signer.
/// With an RPC, it compares the watermark with the chain.
///
/// It signs nothing, and writes only a small temporary file in state/.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner doctor --home /var/lib/cosigner
  cosigner doctor --rpc http://10.0.0.1:26657
  cosigner doctor --json

Exit codes:
  0  no problems (there may be warnings)
  1  problems were found
  2  invalid usage or configuration
  3  the cosigner would refuse to start, for safety")]
pub(in crate::cli) struct Args {
    /// Compare the watermark with the chain at this CometBFT RPC (repeatable) [default: `rpc` in
    /// cosigner.toml]
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    rpc: Vec<RpcUrl>,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    running: RunningArgs,
}

/// The findings, and the exit code to use if any of them is a problem.
struct Report {
    findings: Vec<Finding>,
    exit: Exit,
    /// By chain ID.
    standings: BTreeMap<String, Standing>,
    /// The status of the running cosigner.
    running: Option<Status>,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let mut report = Report {
        findings: Vec::new(),
        exit: Exit::Failed,
        standings: BTreeMap::new(),
        running: None,
    };
    let mut cosigner_pid = None;
    if let Err(failure) = check_service_user(home) {
        report.add_start_failure(Check::Home, failure);
    }
    match check_start(home, &Overrides::default()) {
        Ok(Checked::Stopped(loaded)) => {
            let keys = loaded.chains.values();
            let keys: Vec<_> =
                keys.map(|chain| (chain.settings.clone(), chain.public_key.clone())).collect();
            report.check_stopped(*loaded);
            report.read_standings(&keys, &args.rpc);
        }
        Ok(Checked::InUse(lock)) => {
            cosigner_pid = lock_holder(&lock);
            report.check_running(home, &args.running);
        }
        Err(failure) => {
            report.add_start_failure(Check::Home, failure);
            // A cosigner may still be running with the files that it loaded at startup.
            if let Ok(status) = status(home, &args.running) {
                report.add_status(&status);
            }
        }
    }

    let settings = home.settings(&Overrides::default()).ok();
    report.findings.extend(check_machine(cosigner_pid));
    if home.state().is_dir() {
        let setting =
            settings.as_ref().and_then(|settings| settings.node.as_ref()?.witness_dir.as_deref());
        let places = BootRecordPlaces::locate(home, setting);
        report.findings.extend(check_disk(&home.state(), places.all().next()));
    }

    if let Some(settings) = &settings {
        let expiry = service_expiry(settings);
        report
            .findings
            .extend(expiry.map(|text| Finding::warning(Check::Home, text, REPLACE_CERTIFICATE)));
        for NetworkWarning { text, remedy } in settings.chains.iter().flat_map(network_warnings) {
            report.findings.push(Finding::warning(Check::Network, text, remedy));
        }

        let unprotected = settings
            .chains
            .iter()
            .filter(|chain| chain.rpc.is_none() && chain.chain_check != ChainCheck::Off);
        report.findings.extend(unprotected.map(|chain| {
            let text = format!(
                "chain {} has no `rpc`, so this cosigner cannot detect another \
                                signer that uses the same key",
                chain.id
            );
            Finding::warning(
                Check::Chain,
                text,
                "set `rpc` in the [[chain]] section on every cosigner. \
                See docs/chain-check.md",
            )
        }));

        // The check of the home directory has reported an unusable identity.
        let identity = read_noise_identity(&settings.noise_identity, home.root()).ok();
        report.findings.extend(reach_nodes(
            &staged_nodes(home, settings),
            identity.as_ref(),
            report.running.as_ref(),
        ));

        report.check_staged_keys(home, settings, &args.rpc);

        let chains = &settings.chains;
        let watermarks = home.watermarks();
        let configured =
            chains.iter().filter_map(|chain| chain.rpc.as_ref()).flat_map(RpcUrls::iter);
        let rpcs = args.rpc.iter().chain(configured.filter(|_| args.rpc.is_empty()));
        let tombstoned = report.standings.iter().filter(|(_, standing)| standing.is_tombstoned());
        let tombstoned: Vec<&str> = tombstoned.map(|(chain, _)| chain.as_str()).collect();
        let compared =
            rpcs.map(|rpc| compare_with_chain(rpc, chains, &tombstoned, &watermarks, now()));
        report.findings.extend(compared.flatten());
    }

    report.finish(args.json)
}

/// Returns the nodes of staged keys. A cosigner does not dial them, so nothing else would reveal a
/// wrong address.
fn staged_nodes<'s>(home: &Home, settings: &'s Settings) -> Vec<StagedNode<'s>> {
    let stored: Vec<_> =
        watermark::list(&home.watermarks()).into_iter().flatten().flatten().collect();
    let is_removed = |id: &ChainId| settings.chains.iter().all(|chain| chain.id != *id);

    let nodes = settings.validators.iter().filter_map(|node| {
        let mut staged = stored.iter().filter(|it| it.record.state() == KeyState::Staged);
        let key = staged.find(|it| it.chain == node.chain)?.key;
        let same_key = stored.iter().filter(|it| it.key == key).map(|it| it.chain.clone());
        let own = settings.chains.iter().find(|chain| chain.id == node.chain)?;
        let previous_ids = same_key.filter(|id| is_removed(id) && own.may_be_new_id()).collect();
        Some(StagedNode { settings: node, previous_ids })
    });
    nodes.collect()
}

/// The `given` URLs, or else those of the chain.
fn rpcs_of(chain: &ChainSettings, given: &[RpcUrl]) -> impl Iterator<Item = RpcUrls> {
    let configured = chain.rpc.clone().filter(|_| given.is_empty());
    given.iter().cloned().map(RpcUrls::from).chain(configured)
}

fn status(home: &Home, args: &RunningArgs) -> Result<Status, Failure> {
    StatusClient::new(home, args)?.status()
}

impl Report {
    /// Records a failure that would prevent a start. The highest exit code wins.
    fn add_start_failure(&mut self, check: Check, failure: Failure) {
        if failure.exit as u8 > self.exit as u8 {
            self.exit = failure.exit;
        }
        let remedy = "fix this, then run `cosigner doctor` again";
        self.findings.push(Finding::problem(check, failure.message, remedy));
    }

    fn add_status(&mut self, status: &Status) {
        self.findings.extend(check_status(status, VERSION));
        self.running = Some(status.clone());

        for chain in &status.chains {
            let Some(standing) = chain.standing else { continue };
            let is_reported = status.findings.iter().any(|finding| {
                matches!(finding.code, Code::Tombstoned | Code::NotInSet | Code::JailNear)
                    && finding.chain_id.as_ref() == Some(&chain.id)
            });
            self.findings
                .extend((!is_reported).then(|| check_standing(&chain.id, &standing, now())));
            self.standings.insert(chain.id.clone(), standing);
        }
    }

    /// Asks the chains of a stopped cosigner.
    fn read_standings(&mut self, keys: &[(ChainSettings, PublicKey)], given: &[RpcUrl]) {
        let readings = keys.iter().map(|(chain, key)| async move {
            (&chain.id, read_standing(rpcs_of(chain, given), &chain.id, key).await)
        });

        // If no runtime can be started, `compare_with_chain` reports that.
        for (id, reading) in block_on(join_all(readings)).unwrap_or_default() {
            match reading {
                Ok(Some(standing)) => {
                    self.findings.push(check_standing(id.as_str(), &standing, now()));
                    self.standings.insert(id.to_string(), standing);
                }
                Ok(None) => {}
                Err(error) => self.findings.push(unreadable_standing(id, &error)),
            }
        }
    }

    /// Looks for each staged key in its validator set, unless its absence was already reported.
    fn check_staged_keys(&mut self, home: &Home, settings: &Settings, given: &[RpcUrl]) {
        // The check of the home directory has reported an unreadable member list.
        let list = home.cluster().ok();
        let checks = settings.chains.iter().filter_map(|chain| {
            let listed = || list.as_ref()?.keys().get(&chain.id).map(|key| &key.public_key);
            let key = listed().or(chain.public_key.as_ref())?;
            let stored = watermark::peek(&home.watermarks(), &chain.id, &key.id()).ok()?;
            (stored.record.is_staged() && !self.has_reported_absence(chain.id.as_str()))
                .then(|| check_staged_key(rpcs_of(chain, given), &chain.id, key))
        });

        let findings = block_on(join_all(checks)).unwrap_or_default();
        self.findings.extend(findings.into_iter().flatten());
    }

    fn has_reported_absence(&self, chain: &str) -> bool {
        let mut findings = self.running.iter().flat_map(|status| &status.findings);
        self.standings.get(chain).is_some_and(Standing::is_excluded)
            || findings.any(|it| it.code == Code::NotInSet && it.chain_id.as_deref() == Some(chain))
    }

    /// Checks a stopped cosigner. The lock is released before the peers are contacted, so that a
    /// start does not have to wait.
    fn check_stopped(&mut self, mut loaded: Loaded) {
        for (owner, key) in check_keys(&mut loaded) {
            match key {
                None => self
                    .findings
                    .push(Finding::ok(Check::Key, format!("{owner}: the key can be used"))),
                Some(key) => self.add_start_failure(Check::Key, key.failure(&owner)),
            }
        }
        self.findings.extend(check_ports(&loaded).into_iter().map(port_finding));

        let Loaded { home, membership, chains, service, lock, .. } = loaded;

        // A running cosigner reports this itself.
        self.findings.extend(changes_since_backup(&home).map(|changes| {
            let remedy = "run `cosigner backup --out FILE`, then destroy the older backups";
            Finding::warning(Check::Home, format!("the last backup is obsolete: {changes}"), remedy)
        }));
        let text = "cosigner.toml, cluster.toml, permissions, keys and state are valid";
        self.findings.push(Finding::ok(Check::Home, text));

        for (chain, opened) in &chains {
            if !matches!(opened.watermark, LoadedWatermark::Intact(_)) {
                self.findings.push(Finding::warning(
                    Check::Home,
                    format!(
                        "chain {chain}: the watermark is damaged or missing, and will be \
                             recovered from the other cosigners at startup"
                    ),
                    "start this cosigner only while enough other cosigners are online. See \
                     docs/recovery.md",
                ));
            }
        }
        drop((chains, service));

        let Some(membership) = membership else { return };
        let cluster = membership.cluster;
        let me = membership.me;
        let certificates = membership.certificates;
        let identity = membership.rotated.unwrap_or(membership.identity);
        drop((membership.state, lock));
        self.findings.extend(reach_members(&cluster, me, &identity, &certificates));
    }

    /// Checks a home directory that another process has locked. That is either a running cosigner
    /// or a short-lived command.
    fn check_running(&mut self, home: &Home, args: &RunningArgs) {
        let settings = home.settings(&Overrides::default()).map_err(LoadError::from);
        match settings.and_then(|settings| check_without_lock(home, &settings)).map(drop) {
            Ok(()) => {
                let text = "cosigner.toml, cluster.toml and permissions are valid for the next \
                            start";
                self.findings.push(Finding::ok(Check::Home, text));
            }
            Err(error) => self.add_start_failure(Check::Home, error.into()),
        }

        match status(home, args) {
            Ok(status) => self.add_status(&status),
            Err(failure) => self.findings.push(Finding::problem(
                Check::Status,
                format!(
                    "a process is using this home directory, but its status is unavailable: {}",
                    failure.message
                ),
                "pass the running cosigner's [ops] listen address with --ops-listen. If the \
                 cosigner is hanging, check its log and restart it",
            )),
        }
    }

    fn finish(mut self, as_json: bool) -> Result<(), Failure> {
        self.findings.sort_by_key(|finding| finding.level);
        let count = |level| self.findings.iter().filter(|finding| finding.level == level).count();
        let problems = count(Level::Problem);
        let warnings = count(Level::Warning);

        let text = if as_json {
            let Self { findings, .. } = &self;
            format!(
                "{:#}\n",
                json!({ "problems": problems, "warnings": warnings, "findings": findings })
            )
        } else {
            format_findings(&self.findings)
        };
        crate::cli::print(&text)?;

        match problems {
            0 => Ok(()),
            1 => Err(Failure::new(self.exit, "1 problem was found")),
            _ => Err(Failure::new(self.exit, format!("{problems} problems were found"))),
        }
    }
}

fn port_finding(port: Port) -> Finding {
    match port {
        Port::Free(text) => Finding::ok(Check::Ports, text),
        Port::Unassigned(text) => Finding::warning(
            Check::Ports,
            text,
            "ignore this if the address will be assigned later. Otherwise correct it in \
             cosigner.toml",
        ),
        Port::Unusable(error) => Finding::problem(
            Check::Ports,
            error.to_string(),
            "stop the process that is using the address (possibly another cosigner), or change the \
             address in cosigner.toml",
        ),
    }
}

/// Formats each finding as one line, with its remedy on the next.
fn format_findings(findings: &[Finding]) -> String {
    let mut text = String::new();
    for Finding { level, text: found, remedy, .. } in findings {
        let level = match level {
            Level::Problem => "problem",
            Level::Warning => "warning",
            Level::Ok => "ok",
        };
        // Writing to a String does not fail.
        let _ = writeln!(text, "{level:<9}{found}");
        if let Some(remedy) = remedy {
            let _ = writeln!(text, "{:<9}{remedy}", "");
        }
    }
    text
}
