//! `relay`: sets up and runs a relay beside a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::{Failure, note};
use crate::config::{LogFormat, LogLevel};
use crate::fs::shell_quote;
use crate::node::survive_hangup;
use crate::privval::noise::PeerId;
use crate::relay::{self, Config, ConfigError, Settings};
use crate::types::ChainId;
use crate::validator::Address;

/// Where `cosigner-relay@.service` expects the configuration files.
const CONFIG_DIRECTORY: &str = "/etc/cosigner-relay";

/// Connect a node to all cosigners at once, so that a failed cosigner costs no block
///
/// A relay runs on the node's machine. It has no key share, no signing state and no home directory.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner relay init --chain-id cosmoshub-4 --listen 10.0.0.1:26659 --signer 12D3KooW…")]
pub(in crate::cli) enum RelayCommand {
    Init(Box<InitArgs>),
    Start(StartArgs),
}

/// Write a relay's configuration, and print the settings for the node and the cosigners
///
/// The first run creates the relay's identity. Later runs keep it, and replace the other settings.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner relay init --chain-id cosmoshub-4 --listen 10.0.0.1:26659 --signer 12D3KooW…")]
pub(in crate::cli) struct InitArgs {
    /// The node's chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// Listen for the cosigners on this address
    #[arg(long, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Accept only cosigners with this peer ID, which `cosigner peer-id` prints
    #[arg(long, value_name = "PEERID")]
    signer: PeerId,
    /// Connect to the node at this address, which is its priv_validator_laddr
    #[arg(long, value_name = "ADDRESS", default_value = "tcp://127.0.0.1:26659")]
    node: Address,
    /// Serve health checks and metrics on this address
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:2224")]
    ops_listen: SocketAddr,
    /// Write this file instead of /etc/cosigner-relay/CHAIN.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Run a relay until SIGTERM or SIGINT
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  cosigner relay start --config /etc/cosigner-relay/cosmoshub-4.toml"
)]
pub(in crate::cli) struct StartArgs {
    /// Read the file that `cosigner relay init` wrote
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Set the log level: error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    log_level: LogLevel,
    /// Set the log format: text or json
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    log_format: LogFormat,
}

pub(in crate::cli) fn run(command: RelayCommand) -> Result<Outcome, Failure> {
    match command {
        RelayCommand::Init(args) => init(*args),
        RelayCommand::Start(args) => start(&args).map(crate::cli::read_only),
    }
}

fn config_failure(error: ConfigError) -> Failure {
    match error {
        ConfigError::Write(..) | ConfigError::Identity(_) => Failure::failed(error),
        _ => Failure::usage(error),
    }
}

fn start(args: &StartArgs) -> Result<(), Failure> {
    survive_hangup();
    let config = Config::read(&args.config).map_err(config_failure)?;
    super::start::start_log(&args.log_level, args.log_format)?;
    relay::run(config).map_err(Failure::failed)
}

fn init(args: InitArgs) -> Result<Outcome, Failure> {
    let InitArgs { chain_id: chain, listen, signer, node, ops_listen, config } = args;
    let (path, start_command) = match config {
        Some(path) => {
            let file = shell_quote(&path.display().to_string());
            (path, format!("cosigner relay start --config {file}"))
        }
        None => (default_path(&chain)?, format!("systemctl enable --now cosigner-relay@{chain}")),
    };

    let settings = Settings { chain, node, listen, signer, ops_listen };
    let (config, is_changed) = Config::write(&path, settings).map_err(config_failure)?;
    let Settings { chain, node, .. } = &config.settings;
    let peer_id = config.identity.peer_id();

    let path = path.display();
    let result = if is_changed {
        format!("Wrote {path}. If the relay is running, restart it.")
    } else {
        format!("{path} is up to date.")
    };
    let node_setting = match node {
        Address::Noise { at, .. } => format!("noise://{peer_id}@{at}"),
        other => other.to_string(),
    };
    let at = if listen.ip().is_unspecified() {
        note(format_args!(
            "Replace IP below with the address at which the cosigners reach this relay."
        ));
        format!("IP:{}", listen.port())
    } else {
        listen.to_string()
    };

    Outcome::from_changed(is_changed).report(&format!(
        "{result}\n\n\
         1. Start the relay:\n\n    {start_command}\n\n\
         2. Use this node section in every cosigner.toml, and run `cosigner reload`:\n\n    \
         [[validator]]\n    chain_id = \"{chain}\"\n    address = \"noise://{peer_id}@{at}\"\n\n\
         3. Set this in the node's config.toml, and restart the node:\n\n    \
         priv_validator_laddr = \"{node_setting}\"\n"
    ))
}

/// The chain ID becomes the name of a file and of a systemd instance.
fn default_path(chain: &ChainId) -> Result<PathBuf, Failure> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !chain.as_str().chars().all(is_plain) {
        return Err(Failure::usage(format!(
            "chain ID {chain} cannot name a systemd instance. Pass --config {CONFIG_DIRECTORY}/NAME.toml"
        )));
    }
    Ok(Path::new(CONFIG_DIRECTORY).join(format!("{chain}.toml")))
}
