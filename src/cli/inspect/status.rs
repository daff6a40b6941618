//! `status`: fetches the running cosigner's status and formats it for a terminal.

use std::fmt::{self, Display, Formatter};
use std::io::{self, Write as _};
use std::time::Duration;

use cosigner_core::types::{MemberId, name_members};
use cosigner_engine::code::join;
use cosigner_home::Home;
use cosigner_monitor::{
    ChainStatus, ConnectionStatus, FindingGroup, KeyFaultStatus, LastDenied, LastFailed, Level,
    ServiceKeyStatus, ServiceStatus, Status, group, group_for_chain, headline,
};

use crate::cli::Failure;
use crate::cli::address::chain_id;
use crate::cli::common::chain_table::ChainTable;
use crate::cli::common::running::{RunningArgs, StatusClient};
use crate::cli::common::values::now;
use crate::types::ChainId;

/// With more chains, only their overview is shown.
const MAX_DETAILED_CHAINS: usize = 3;

/// How often `--watch` refreshes.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Show the status of this cosigner and its cluster
///
/// Shows the cosigners, the leader, findings, pending actions and the chains. Chains with problems
/// come first. Queries the running cosigner at its [ops] listen address.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner status --home /var/lib/cosigner
  cosigner status --chain-id cosmoshub-4
  cosigner status --watch
  cosigner status --json")]
pub(in crate::cli) struct Args {
    /// Print the raw JSON from /status
    #[arg(long)]
    json: bool,
    /// Show details for this chain only [default: all chains, if there are at most three]
    #[arg(long, value_name = "CHAIN", value_parser = chain_id, conflicts_with = "json")]
    chain_id: Option<ChainId>,
    /// Refresh the output every second
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    #[command(flatten)]
    running: RunningArgs,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let running = StatusClient::new(home, &args.running)?;
    loop {
        let text = if args.json {
            format!("{}\n", running.status_json()?)
        } else {
            render_screen(&running.status()?, args.chain_id.as_ref())?
        };

        let clear = if args.watch { "\x1b[2J\x1b[H" } else { "" };
        let shown = format!("{clear}{}", crate::cli::replace_control_chars(&text));
        let mut out = io::stdout().lock();
        out.write_all(shown.as_bytes())
            .and_then(|()| out.flush())
            .map_err(crate::cli::stdout_failure)?;

        if !args.watch {
            return Ok(());
        }
        std::thread::sleep(WATCH_INTERVAL);
    }
}

fn render_screen(status: &Status, chain: Option<&ChainId>) -> Result<String, Failure> {
    let is_served = |id: &ChainId| status.chain(id.as_str()).is_some();
    match chain {
        Some(id) if !is_served(id) => Err(Failure::usage(format!(
            "this cosigner does not serve chain {id}. Run `cosigner chain list` to see its chains"
        ))),
        _ => Ok(Screen { status, chain }.to_string()),
    }
}

/// The status as text: this cosigner, the members, the chains and their nodes.
struct Screen<'s> {
    status: &'s Status,
    /// The chain whose details were requested.
    chain: Option<&'s ChainId>,
}

impl Screen<'_> {
    fn is_detailed(&self, chain: &str) -> bool {
        let are_few = self.status.overview.len() <= MAX_DETAILED_CHAINS;
        self.chain.map_or(are_few, |requested| requested.as_str() == chain)
    }

    fn write_findings(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let groups = match self.chain {
            Some(chain) => group_for_chain(&self.status.findings, chain.as_str()),
            None => group(&self.status.findings),
        };
        for group @ FindingGroup { cause, .. } in &groups {
            let level = if cause.level == Level::Problem { "PROBLEM" } else { "WARNING" };
            let age = cause.age(now().0 / 1000);
            write!(out, "\n{level}  {cause} ({age})\n{}", group.symptom_lines())?;
        }

        // The second line of the screen lists the codes of why the cosigner is not ready. Explain
        // each one that has more text than its code, unless it was printed as a cause above.
        let lines = self.status.not_ready_lines.iter();
        let lines = lines.filter(|line| line.text != line.code.to_string());
        let mut lines =
            lines.filter(|line| groups.iter().all(|group| group.cause.code != line.code));
        lines.try_for_each(|line| writeln!(out, "\nNOT READY  {}", line.text))
    }
}

impl Display for Screen<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let status = self.status;
        if status.removed {
            return status.findings.iter().try_for_each(|finding| writeln!(out, "{finding}"));
        }

        writeln!(out, "{}", headline(&status.findings, &status.overview))?;
        let ready = if status.ready { "ready".to_owned() } else { join(&status.not_ready, " ") };
        let Status { version, node_id, role, .. } = status;
        if status.members.is_empty() {
            writeln!(out, "cosigner {version}  standalone  {ready}")?;
        } else {
            writeln!(out, "cosigner {version}  member {node_id} ({role})  {ready}")?;
            write_member_table(status, out)?;
        }

        self.write_findings(out)?;

        if status.overview.len() > 1 && self.chain.is_none() {
            write!(out, "\n{}", ChainTable(&status.overview))?;
        }
        let mut detailed = status.chains.iter().filter(|chain| self.is_detailed(&chain.id));
        detailed.try_for_each(|chain| write_chain(status.node_id, chain, out))?;

        if let Some(service) = &status.service {
            write_service(service, out)?;
        }

        let nodes = status.validators.iter().filter(|node| self.is_detailed(&node.chain_id));
        for ConnectionStatus { chain_id, address, state, .. } in nodes {
            writeln!(out, "\nvalidator {address}  {chain_id}  {state}")?;
        }
        Ok(())
    }
}

fn write_chain(me: u16, chain: &ChainStatus, out: &mut Formatter<'_>) -> fmt::Result {
    let ChainStatus { id, backend, threshold, members, counts, address, valcons, .. } = chain;
    write!(out, "\n{id}  {backend}, {threshold}-of-{members}  {}", chain.describe_state())?;
    match chain.watermark {
        _ if chain.is_staged() => {}
        Some(mark) => write!(out, "  watermark {}/{}/{}", mark.height, mark.round, mark.step)?,
        None => write!(out, "  watermark never signed")?,
    }

    writeln!(out, "\n  address {address}  {valcons}")?;
    if chain.serving.iter().any(|id| *id != me) {
        let members = chain.serving.iter().filter_map(|id| MemberId::new((*id).into()).ok());
        writeln!(out, "  node connected to {}", name_members(&Vec::from_iter(members)))?;
    }

    let scope = if *members > 1 { "requests to this cosigner: " } else { "" };
    write!(out, "  {scope}signed {}  ", counts.signed)?;
    write!(
        out,
        "repeated {}  denied {}  failed {}",
        counts.repeated, counts.denied, counts.failed
    )?;
    if let Some(nonces) = chain.nonces_ready {
        write!(out, "  nonces ready {nonces}")?;
    }
    writeln!(out)?;

    if let Some(standing) = &chain.standing {
        writeln!(out, "  standing {standing}")?;
    }
    if let Some(height) = chain.compared_height {
        writeln!(out, "  blocks compared up to {height}")?;
    }
    if let Some(LastDenied { reason, text, height, round, step, at }) = &chain.last_denied {
        let ago = seconds_since(*at);
        writeln!(out, "  last denied {height}/{round}/{step} {ago} s ago ({reason}): {text}")?;
    }
    if let Some(LastFailed { text, height, round, step, at }) = &chain.last_failed {
        let ago = seconds_since(*at);
        writeln!(out, "  last failed {height}/{round}/{step} {ago} s ago: {text}")?;
    }
    write_key_fault(chain.key_fault.as_ref(), out)
}

fn write_key_fault(fault: Option<&KeyFaultStatus>, out: &mut Formatter<'_>) -> fmt::Result {
    fault.map_or(Ok(()), |fault| {
        writeln!(out, "  KEY UNAVAILABLE ({}): {}", fault.cause, fault.text)
    })
}

fn write_service(service: &ServiceStatus, out: &mut Formatter<'_>) -> fmt::Result {
    let tls = if service.tls { "TLS" } else { "no TLS" };
    writeln!(out, "\nservice on {}, {tls}", service.listen)?;
    for ServiceKeyStatus { id, backend, scheme, counts, key_fault, .. } in &service.keys {
        let signed = counts.signed;
        let failed = counts.failed;
        writeln!(out, "  key {id}  {backend}, {scheme}  signed {signed}  failed {failed}")?;
        write_key_fault(key_fault.as_ref(), out)?;
    }
    Ok(())
}

fn write_member_table(status: &Status, out: &mut Formatter<'_>) -> fmt::Result {
    let or = |number: Option<String>, none: &str| number.unwrap_or_else(|| none.to_owned());
    let leader = or(status.leader_id.map(|leader| leader.to_string()), "none");
    let margin = status.margin().map(|margin| format!("  {margin}")).unwrap_or_default();
    writeln!(out, "leader {leader}  term {}{margin}\n", status.term)?;

    writeln!(out, "{:<8}{:<28}{:<12}{:>9}", "MEMBER", "ADDRESS", "LINK", "RTT ms")?;
    for member in &status.members {
        let link = match (member.id == status.node_id, member.connected) {
            (true, _) => "local",
            (false, true) if member.proven == Some(false) => "recovering",
            (false, true) => "up",
            (false, false) if member.refusal.is_some() => "refused",
            (false, false) => "down",
        };
        let rtt = or(member.rtt_ms.map(|rtt| format!("{rtt:.2}")), "-");
        let id = member.id;
        let address = &member.address;
        writeln!(out, "{id:<8}{address:<28}{link:<12}{rtt:>9}")?;
    }
    Ok(())
}

fn seconds_since(at: u64) -> u64 {
    (now().0 / 1000).saturating_sub(at)
}
