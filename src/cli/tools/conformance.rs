//! `conformance`: tests any remote signer by acting as its node.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::{Command, Stdio};

use cosigner_home::failure::Exit;

use crate::cli::{Failure, note, print};
use crate::conformance::{self, CHAIN_PREFIX, Plan, Report, RuleVerdict};
use crate::types::ChainId;

/// Test any remote signer by acting as its node
///
/// Sends requests that the signer must sign and requests that it must refuse, including conflicting
/// votes. Use a throwaway key, never a real validator's key.
///
/// Configure the signer with the chain ID cosigner-conformance-1 and an empty state, point it at
/// the --listen address, and run this command. If the signer's key does not match --key, only its
/// public key is requested. The run also stops unless the signer signs a first prevote for that
/// chain ID. All heights are below 1000.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner conformance --listen tcp://127.0.0.1:36659 --key 5F0A91C2D3B4A5968778695A4B3C2D1E0F102132
  cosigner conformance --listen unix:///tmp/test.sock --key \"$ADDRESS\" --restart 'systemctl restart my-signer' --json

With --json, each entry of `rules` has the fields `rule`, `verdict` (passed, failed or not_asked),
`seen`, `why` and `source`. A signer for chains without vote extensions may fail the extension rules.
A pass is not a proof: the attempts can miss a race, and `kill` does not simulate a power cut.

Exit codes: 0 all rules passed; 1 a rule failed, or no signer connected; 2 bad usage; 3 the key
does not match, or the first prevote was not signed; 4 no rule failed, but some were not tested.")]
pub(in crate::cli) struct Args {
    /// Listen for the signer on tcp://HOST:PORT or unix://PATH. Pass it twice for a signer that
    /// serves two nodes
    #[arg(long, value_name = "ADDRESS", required = true, value_parser = listen)]
    listen: Vec<String>,
    /// Expect the throwaway key with this address: 40 hexadecimal digits, as in
    /// priv_validator_key.json, or bech32
    #[arg(long, value_name = "ADDRESS", value_parser = key_address)]
    key: [u8; 20],
    /// Use the chain ID cosigner-conformance-SUFFIX
    #[arg(long, value_name = "SUFFIX", default_value = "1", value_parser = chain)]
    suffix: ChainId,
    /// Run this shell command to kill and restart the signer; the command must then return. Without
    /// it, you are prompted to restart the signer if you are on a terminal
    #[arg(long, value_name = "COMMAND")]
    restart: Option<String>,
    /// Print JSON instead of the table
    #[arg(long)]
    json: bool,
}

fn listen(text: &str) -> Result<String, String> {
    match text.split_once("://") {
        Some(("unix", path)) if Path::new(path).symlink_metadata().is_ok() => {
            Err("the path already exists. Remove it if no node is listening on it".to_owned())
        }
        Some(("tcp" | "unix", rest)) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("expected tcp://HOST:PORT or unix://PATH".to_owned()),
    }
}

fn key_address(text: &str) -> Result<[u8; 20], &'static str> {
    let bytes =
        hex::decode(text).ok().or_else(|| bech32::decode(text).ok().map(|(_, bytes)| bytes));
    bytes
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or("not a valid address. Use the `address` field of priv_validator_key.json")
}

fn chain(suffix: &str) -> Result<ChainId, String> {
    ChainId::typed(&format!("{CHAIN_PREFIX}{suffix}")).map_err(|error| error.to_string())
}

pub(in crate::cli) fn run(args: &Args) -> Result<(), Failure> {
    if args.listen.len() > 2 {
        return Err(Failure::usage("--listen can be given at most twice"));
    }

    let restart = || args.restart.as_deref().map_or_else(restart_manually, restart_with_command);
    let can_restart = args.restart.is_some() || io::stdin().is_terminal();
    let plan = Plan {
        listen: &args.listen,
        key: args.key,
        chain: args.suffix.clone(),
        restart: can_restart.then_some(&restart),
        on_progress: &|text| note(format_args!("{text}")),
    };

    let report = conformance::run(&plan);
    for path in args.listen.iter().filter_map(|address| address.strip_prefix("unix://")) {
        // Ignore errors. The next run reports a leftover socket.
        drop(std::fs::remove_file(path));
    }

    let report = report.map_err(Failure::failed)?;
    print(&if args.json {
        serde_json::to_string_pretty(&report).map_err(Failure::failed)? + "\n"
    } else {
        report.to_string()
    })?;
    report_to_result(&report)
}

fn report_to_result(report: &Report) -> Result<(), Failure> {
    let names = |verdict| {
        let lines = report.rules.iter().filter(|line| line.verdict == verdict);
        lines.map(|line| line.rule).collect::<Vec<_>>().join(", ")
    };

    match (names(RuleVerdict::Failed), names(RuleVerdict::NotAsked)) {
        (failed, _) if report.was_refused => Err(Failure::refused(format!(
            "the run was aborted at rule {failed}, because this may be a production signer"
        ))),
        (failed, _) if !failed.is_empty() => Err(Failure::failed(format!("failed: {failed}"))),
        (_, untested) if !untested.is_empty() => {
            Err(Failure::new(Exit::NotTested, format!("no rule failed; not tested: {untested}")))
        }
        _ => Ok(()),
    }
}

fn restart_with_command(command: &str) -> Result<(), String> {
    // Redirect the command's output, because standard output is reserved for the report.
    match Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the --restart command failed with {status}")),
        Err(error) => Err(format!("could not run the --restart command: {error}")),
    }
}

fn restart_manually() -> Result<(), String> {
    note(format_args!(
        "Kill the signer with `kill -9`, restart it, and press Enter. Press Ctrl-D to skip."
    ));
    match io::stdin().read_line(&mut String::new()) {
        Ok(1..) => Ok(()),
        _ => Err("the restart was skipped".to_owned()),
    }
}
