//! `cutover`: parses the flags. The work is done in [`crate::cutover`].

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::parser::ValueSource;
use clap::{ArgGroup, ArgMatches, value_parser};

use crate::cli::address::chain_id;
use crate::cli::common::script::remaining_wait;
use crate::cli::{Failure, Outcome, PACKAGED_HOME, note};
use crate::cutover::{self, Goal, Node, Program, Report, Request, Signer};
use crate::types::ChainId;

/// Move a validator from its old signer to the cosigners
///
/// Run this on a workstation that can reach all machines with ssh, once the key is staged. It checks
/// the setup, disables the old signer, activates the key from that signer's final state, and waits
/// for a vote. After an error or an interruption, run the same command again.
///
/// It never starts anything that can sign this chain, and deletes no key. A Horcrux with other
/// chains is restarted without this one, one machine at a time. Any other remote signer must serve
/// only this chain.
///
/// HOST is an ssh destination, such as root@10.0.0.1. Relative paths start in that user's home. The
/// nodes and old signers need bash and systemd.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner cutover --chain-id cosmoshub-4 --node root@10.0.0.1 .gaia --node-unit gaiad \\
      --cosigner root@10.0.0.11 --cosigner root@10.0.0.12 --cosigner root@10.0.0.13
  cosigner cutover --chain-id cosmoshub-4 --node root@10.0.0.1 .gaia --from tmkms \\
      --signer root@10.0.0.5 tmkms tmkms/state.json --cosigner root@10.0.0.11

Here --home is the home directory on the cosigners' machines, by default /var/lib/cosigner.
--wait limits the wait for the vote, by default about one minute, or five for a restarted node.

Exit codes: 0 the cosigners have signed a vote, and with `rpc` a block contains it; 1 a check or a
step failed, or no vote came; 2 invalid usage. --check and --abort exit with 0 if they succeed.",
    group = ArgGroup::new("old_signer").required(true).args(["node_unit", "from"])
)]
pub(in crate::cli) struct Args {
    /// The chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// A cosigner; repeat for ALL of them
    #[arg(long = "cosigner", value_name = "HOST", required = true, value_parser = text())]
    cosigners: Vec<String>,
    /// The node, and the directory that contains its config/ and data/. With --from, repeat for each
    /// node of the validator
    #[arg(long = "node", value_names = ["HOST", "DIR"], required = true, value_parser = text())]
    nodes: Vec<String>,
    /// The systemd unit of a node that signs with its own key file. The node is restarted with
    /// priv_validator_laddr set, and with its key moved to DIR/old-signer
    #[arg(long, value_name = "UNIT", conflicts_with = "signers", value_parser = text())]
    node_unit: Option<String>,
    /// Leave the node's key file in place (automatic for Berachain and Story)
    #[arg(long)]
    keep_key: bool,
    /// The node's remote signer
    #[arg(long, value_name = "PROGRAM", requires = "signers")]
    from: Option<Program>,
    /// An old signer, its systemd unit and its state file; repeat for ALL of them, including
    /// standbys. For Horcrux, name CHAIN_priv_validator_state.json
    #[arg(long = "signer", value_names = ["HOST", "UNIT", "FILE"], value_parser = text())]
    signers: Vec<String>,
    /// Run the checks, and change nothing
    #[arg(long)]
    check: bool,
    /// Undo an unfinished cutover whose key is still staged, and print how to start the old signer
    #[arg(long, conflicts_with = "check")]
    abort: bool,
    /// How long the state must stay unchanged after the stop. This adds to the downtime. Use about
    /// two block times [default: 12, or until two blocks lack the validator's vote]
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..))]
    watch: Option<u32>,
    /// The cosigners dial the node itself, whose priv_validator_laddr is or becomes ADDR. That path
    /// cannot be verified in advance
    #[arg(long, value_name = "ADDR", value_parser = text())]
    no_relay: Option<String>,
    /// Run the remote commands with sudo, which must not ask for a password
    #[arg(long)]
    sudo: bool,
}

fn text() -> NonEmptyStringValueParser {
    NonEmptyStringValueParser::new()
}

pub(in crate::cli) fn run(args: Args, matches: &ArgMatches) -> Result<Outcome, Failure> {
    let goal = match (args.check, args.abort) {
        (true, _) => Goal::Check,
        (_, true) => Goal::Abort,
        _ => Goal::CutOver,
    };
    let request = args.into_request(remote_home(matches))?;
    let Report { is_changed, text } =
        cutover::run(&request, goal, note).map_err(Failure::failed)?;
    Outcome::from_changed(is_changed).report(&text)
}

/// `COSIGNER_HOME` describes this machine, so only the flag counts.
fn remote_home(matches: &ArgMatches) -> String {
    let is_flag = matches.value_source("home") == Some(ValueSource::CommandLine);
    let given = matches.get_one::<PathBuf>("home").filter(|_| is_flag);
    given.map_or(PACKAGED_HOME.into(), |home| home.to_string_lossy().into())
}

impl Args {
    fn into_request(self, home: String) -> Result<Request, Failure> {
        let nodes = self.nodes.as_chunks().0.iter().cloned();
        let nodes: Vec<_> = nodes.map(|[host, directory]| Node { host, directory }).collect();
        let named = self.signers.as_chunks().0.iter().cloned();

        // A second node would keep signing with its own key file.
        let signers = match (self.node_unit, nodes.as_slice()) {
            (Some(unit), [node]) => vec![node.as_signer(unit)],
            (None, _) => named.map(|[host, unit, file]| Signer { host, unit, file }).collect(),
            _ => return Err(Failure::usage("--node can be repeated only with --from")),
        };

        Ok(Request {
            chain: self.chain_id,
            cosigners: self.cosigners,
            nodes,
            program: self.from.unwrap_or(Program::Cometbft),
            signers,
            keeps_key: self.keep_key,
            watch_seconds: self.watch,
            direct_laddr: self.no_relay,
            home,
            uses_sudo: self.sudo,
            vote_timeout: remaining_wait(),
        })
    }
}
