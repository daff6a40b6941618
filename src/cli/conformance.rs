//! `conformance`.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};

use super::failure::Exit;
use super::{Failure, note, print};
use crate::conformance::{self, CHAIN_PREFIX, Plan, Report, Verdict};
use crate::types::ChainId;

/// Test any signer: play a validator's node, and ask for what must be signed and what must not
///
/// It asks for votes in conflict. Use a throwaway key, never that of a validator. Give the signer the chain id cosigner-conformance-1 and a
/// state in which nothing is signed, let it dial --listen, and run this. A signer with another key than --key is asked for nothing but its
/// public key, and the run ends unless a first prevote is signed for that chain id. Heights stay below 1000.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner conformance --listen tcp://127.0.0.1:36659 --key 5F0A91C2D3B4A5968778695A4B3C2D1E0F102132
  cosigner conformance --listen unix:///tmp/test.sock --key \"$ADDRESS\" --restart 'systemctl restart my-signer' --json

Exit codes: 0 all passed; 1 a rule is broken, or no signer came; 2 bad usage; 3 another key, or the first prevote is not signed; 4 none is
broken, but some were not asked.")]
pub(super) struct Args {
    /// Where the signer dials: tcp://HOST:PORT or unix://PATH. Twice, for a signer that serves two nodes
    #[arg(long, value_name = "ADDRESS", required = true, value_parser = listen)]
    listen: Vec<String>,
    /// The address of the throwaway key: 40 hexadecimal digits, as in priv_validator_key.json, or bech32
    #[arg(long, value_name = "ADDRESS", value_parser = key_address)]
    key: [u8; 20],
    /// The chain id is cosigner-conformance- and this
    #[arg(long, value_name = "SUFFIX", default_value = "1", value_parser = chain)]
    suffix: ChainId,
    /// A shell command that kills the signer, starts it again, and returns. Without it, you are asked to, on a terminal
    #[arg(long, value_name = "COMMAND")]
    restart: Option<String>,
    /// Print JSON instead of the table
    #[arg(long)]
    json: bool,
}

fn listen(text: &str) -> Result<String, String> {
    match text.split_once("://") {
        Some(("unix", path)) if Path::new(path).symlink_metadata().is_ok() => {
            Err("that path exists. If no node listens there, remove it".to_owned())
        }
        Some(("tcp" | "unix", rest)) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("write tcp://HOST:PORT or unix://PATH".to_owned()),
    }
}

fn key_address(text: &str) -> Result<[u8; 20], &'static str> {
    let bytes =
        hex::decode(text).ok().or_else(|| bech32::decode(text).ok().map(|(_, bytes)| bytes));
    bytes
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or("that is no address: take `address` of priv_validator_key.json")
}

fn chain(suffix: &str) -> Result<ChainId, String> {
    ChainId::typed(&format!("{CHAIN_PREFIX}{suffix}")).map_err(|why| why.to_string())
}

pub(super) fn run(args: &Args) -> Result<(), Failure> {
    if args.listen.len() > 2 {
        return Err(Failure::usage("give --listen once or twice"));
    }
    let restart = || args.restart.as_deref().map_or_else(restart_by_hand, restart_by);
    let can_restart = args.restart.is_some() || io::stdin().is_terminal();
    let plan = Plan {
        listen: &args.listen,
        key: args.key,
        chain: args.suffix.clone(),
        restart: can_restart.then_some(&restart),
        say: &|text| note(format_args!("{text}")),
    };
    let report = conformance::run(&plan);
    for path in args.listen.iter().filter_map(|address| address.strip_prefix("unix://")) {
        // If it stays, the next run says so.
        drop(std::fs::remove_file(path));
    }
    let report = report.map_err(Failure::failed)?;
    print(&match args.json {
        true => serde_json::to_string_pretty(&report).map_err(Failure::failed)? + "\n",
        false => report.to_string(),
    })?;
    exit(&report)
}

fn exit(report: &Report) -> Result<(), Failure> {
    let names = |verdict| {
        let lines = report.rules.iter().filter(|line| line.verdict == verdict);
        lines.map(|line| line.rule).collect::<Vec<_>>().join(", ")
    };
    match (names(Verdict::Failed), names(Verdict::NotAsked)) {
        (failed, _) if report.was_refused => Err(Failure::refused(format!(
            "the run has ended at the rule {failed}: this may be a signer in use"
        ))),
        (failed, _) if !failed.is_empty() => Err(Failure::failed(format!("failed: {failed}"))),
        (_, left) if !left.is_empty() => {
            Err(Failure::new(Exit::NotAsked, format!("nothing has failed, but not asked: {left}")))
        }
        _ => Ok(()),
    }
}

fn restart_by(command: &str) -> Result<(), String> {
    // Standard output is for the report alone.
    match Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("--restart has ended with {status}")),
        Err(why) => Err(format!("--restart cannot be run: {why}")),
    }
}

fn restart_by_hand() -> Result<(), String> {
    note(format_args!(
        "Kill the signer (-9), start it again, and press Enter. Ctrl-D leaves this out."
    ));
    match io::stdin().read_line(&mut String::new()) {
        Ok(1..) => Ok(()),
        _ => Err("it was left out".to_owned()),
    }
}
