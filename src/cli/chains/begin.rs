//! `begin`: activates a staged or handed-over key. Also prints the result of `approve --withdraw`.

use std::path::PathBuf;

use cosigner_engine::chain::RpcUrl;
use cosigner_engine::custody::AbortCheck;
use cosigner_home::Home;
use cosigner_home::commands::state::{Begin, BeginFrom, chosen_key};

use crate::cli::address::chain_id;
use crate::cli::chains::request::{Client, RepeatArgs};
use crate::cli::common::rpc::{UrlParser, chosen_rpc};
use crate::cli::common::values::parse_height;
use crate::cli::state::{Program, state_files};
use crate::cli::{Failure, Outcome};
use crate::cutover::MAY_ABORT;
use crate::types::{ChainId, Height, members_and_verb};

/// Activate a staged key using the old signer's final state
///
/// A key that was set up with --state-later is staged: it signs nothing until you activate it. Stop
/// and disable the old signer first, then copy its state file and run this command on one cosigner.
/// Run `cosigner approve` on other cosigners until the approvals reach the threshold. The remaining
/// cosigners activate the key automatically.
///
/// With --rpc, or with `rpc` in the `[[chain]]` table of cosigner.toml, the state is checked
/// against the chain. It is rejected if a block or the open height has a later vote from this
/// validator. It is also rejected if it is more than 1000 blocks old, or older than the node's
/// oldest block. --state-height is rejected if that height already has a block or is more than 1000
/// blocks ahead.
///
/// An RPC error also rejects the state. However, if all RPCs in cosigner.toml are unreachable, the
/// command only warns. The cosigner keeps checking until the key is active, and withdraws
/// its approval if it finds a later vote.
///
/// This command also reactivates a chain that was handed over. If you find a later state after
/// activation, run this command with it on every cosigner to raise their watermarks.
///
/// A cosigner does not connect to the nodes of a staged key, unless it has served the chain before
/// or a state has been lost.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner begin --home /var/lib/cosigner --state-file priv_validator_state.json --rpc http://10.0.0.2:26657
  ssh 10.0.0.1 cat .gaia/data/priv_validator_state.json | cosigner begin --state-file -
  cosigner begin --from tmkms --state-file cosmoshub-4-consensus.json
  cosigner begin --state-height 21000010
  cosigner begin --chain-id juno-2 --state-height 0
  cosigner begin --from-chain --rpc http://10.0.0.2:26657
  cosigner begin --recovery 482913577 --from-chain

`cosigner state import --help` lists the state files of each signer.
An approval is lost when the cosigner restarts.

Exit codes: 0 approved or already active; 1 the cosigner is not running, or the RPC failed; 2 a file is invalid, or
the cosigners rejected the state; 3 the chain contradicts the state, you answered no, or other
cosigners have already activated the key from an earlier state.",
    group = clap::ArgGroup::new("state").required(true)
)]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// The old signer's state file, copied after it stopped, or - for standard input. If it ran on
    /// several machines, pass all their files in one command. The highest state is used
    #[arg(long = "state-file", value_name = "FILE", num_args = 1.., group = "state")]
    state_files: Vec<PathBuf>,
    /// The signer that wrote the state files
    #[arg(long, value_name = "PROGRAM", default_value = "cometbft")]
    from: Program,
    /// Instead of a state file, sign only above this height, which the chain must not have reached
    /// yet. For a renamed chain, 0 means that the key has never signed on it
    #[arg(long, value_name = "H", group = "state", value_parser = parse_state_height)]
    state_height: Option<Height>,
    /// Instead of a state file, wait for five consecutive new blocks without a vote from this
    /// validator, then sign above the open height
    #[arg(long, group = "state")]
    from_chain: bool,
    /// RPC URL of a running node of the chain; may be repeated [default: `rpc` in cosigner.toml]
    #[arg(long, value_name = "URL", value_parser = UrlParser)]
    rpc: Vec<RpcUrl>,
    /// Accept a --state-height that is more than 1000 blocks ahead of the chain
    #[arg(long, requires = "state_height")]
    far_ahead: bool,
    /// Do not check the state against the chain. Use this only if no RPC is available and you are
    /// sure that the state is final
    #[arg(long, conflicts_with_all = ["rpc", "from_chain"])]
    skip_chain_check: bool,
    /// Activate a key after `cosigner state recover-cluster`, which has printed this ID. Run the
    /// same command on a threshold of cosigners
    #[arg(long, value_name = "ID", conflicts_with_all = ["state_files", "stopped_at"])]
    recovery: Option<u64>,
    #[command(flatten)]
    repeat: RepeatArgs,
}

/// Unlike other heights, this may be 0.
fn parse_state_height(text: &str) -> Result<Height, String> {
    if text == "0" { Ok(Height::GENESIS) } else { parse_height(text) }
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, key) = chosen_key(home, args.chain_id.as_ref())?;
    let rpc = chosen_rpc(home, &chain, &args.rpc)?;
    let stopped_at = args.repeat.stopped_at(!args.from_chain)?;

    let from = match args.state_height {
        Some(height) => BeginFrom::Height { height, may_be_far_ahead: args.far_ahead },
        None if args.from_chain => BeginFrom::Chain,
        None => BeginFrom::Files(state_files(&args.state_files, args.from)),
    };
    let begin = Begin {
        chain,
        key,
        from,
        rpc,
        skips_chain_check: args.skip_chain_check,
        stopped_at,
        recovery_id: args.recovery,
    };
    Client::new(home).run(begin.into_request(home)?)
}

/// Returns a line that says whether the old signer of a chain may be started again.
pub(in crate::cli) fn describe_abort(chain: &ChainId, check: &AbortCheck) -> String {
    let AbortCheck { active, approving, unresponsive, signed } = check;
    if check.is_safe() {
        return format!("chain {chain} {MAY_ABORT}\n");
    }

    let mut reasons = Vec::new();
    if !active.is_empty() {
        reasons.push(format!(
            "It is too late to abort: {} already activated the key.",
            members_and_verb(active, "has", "have")
        ));
    } else if let Some(signed) = signed {
        let height = signed.height;
        reasons.push(format!(
            "The cosigners may have signed at height {height} or later, so no signer may continue \
             from an earlier state."
        ));
    }

    if active.is_empty() && !approving.is_empty() {
        let subject = members_and_verb(approving, "has", "have");
        reasons.push(format!(
            "The key can still be activated, because {subject} a pending approval. Run `cosigner \
             approve --withdraw` there too."
        ));
    }

    if active.is_empty() && !unresponsive.is_empty() {
        let subject = members_and_verb(unresponsive, "is", "are");
        reasons.push(format!(
            "The key may already be active, because {subject} not responding for this chain. Run this \
             command again when all cosigners are online. Alternatively, stop and disable all \
             cosigners, and check on each that `cosigner state show` reports the key as staged."
        ));
    }

    format!("chain {chain}: DO NOT START its old signer. {}\n", reasons.join(" "))
}
