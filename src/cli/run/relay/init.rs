//! `relay init`: writes or changes a relay's file, and prints the next steps.

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use cosigner_home::config::quoted;
use cosigner_net::node::Address;

use super::{CONFIG_DIRECTORY, config_failure};
use crate::cli::address::chain_id;
use crate::cli::{Failure, Outcome, note};
use crate::fs::shell_quote;
use crate::privval::noise::PeerId;
use crate::relay::{Config, ConfigError, Settings};
use crate::types::ChainId;

const DEFAULT_NODE: &str = "tcp://127.0.0.1:26659";
const DEFAULT_OPS_PORT: u16 = 2224;

/// Write a relay's configuration, and print the settings for the node and the cosigners
///
/// The first run creates the relay's identity, and needs --listen. Later runs keep the identity and
/// every setting that they are not given.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner relay init --chain-id cosmoshub-4 --listen 10.0.0.1:26661
  cosigner relay init --chain-id cosmoshub-4 --signer 12D3KooW…")]
pub(in crate::cli) struct Args {
    /// The node's chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// Listen for the cosigners on this address
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Accept only cosigners with this peer ID, which `cosigner peer-id` prints. The relay cannot
    /// start without it
    #[arg(long, value_name = "PEERID")]
    signer: Option<PeerId>,
    /// Connect to the node at this address, which is its priv_validator_laddr [default:
    /// tcp://127.0.0.1:26659, unless another relay has that]
    #[arg(long, value_name = "ADDRESS")]
    node: Option<Address>,
    /// Serve health checks and metrics on this address [default: 127.0.0.1:2224]
    #[arg(long, value_name = "IP:PORT")]
    ops_listen: Option<SocketAddr>,
    /// Write this file instead of /etc/cosigner-relay/CHAIN.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    let path = args.config.clone().map_or_else(|| default_path(&args.chain_id), Ok)?;
    let stored = match Config::read(&path) {
        Ok(config) => Some(config.settings),
        Err(ConfigError::Missing(_)) => None,
        Err(error) => return Err(config_failure(error)),
    };

    let settings = args.applied_to(stored.clone().map_or_else(|| args.defaults(&path), Ok)?);
    check_neighbours(&path, &settings, stored.is_none() && args.node.is_none())?;
    if stored.is_none_or(|stored| !stored.occupies(settings.listen)) {
        check_port_is_free(settings.listen)?;
    }

    let (config, is_changed) = Config::write(&path, settings).map_err(config_failure)?;
    let result = if is_changed {
        format!("Wrote {}. If the relay is running, restart it.", path.display())
    } else {
        format!("{} is up to date.", path.display())
    };
    Outcome::from_changed(is_changed)
        .report(&format!("{result}\n\n{}", next_steps(args, &path, &config)))
}

impl Args {
    fn defaults(&self, path: &Path) -> Result<Settings, Failure> {
        let listen = self.listen.ok_or_else(|| unknown_relay(path))?;
        Ok(Settings {
            chain: self.chain_id.clone(),
            node: DEFAULT_NODE.parse().map_err(Failure::failed)?,
            listen,
            signer: None,
            ops_listen: (Ipv4Addr::LOCALHOST, DEFAULT_OPS_PORT).into(),
        })
    }

    fn applied_to(&self, base: Settings) -> Settings {
        Settings {
            chain: self.chain_id.clone(),
            node: self.node.clone().unwrap_or(base.node),
            listen: self.listen.unwrap_or(base.listen),
            signer: self.signer.or(base.signer),
            ops_listen: self.ops_listen.unwrap_or(base.ops_listen),
        }
    }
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

/// The other relays whose files are in the same directory.
fn neighbours(path: &Path) -> impl Iterator<Item = (PathBuf, Settings)> {
    let entries = fs::read_dir(path.with_file_name(".")).into_iter().flatten().flatten();
    let files = entries.map(|entry| path.with_file_name(entry.file_name()));
    files
        .filter(move |file| file != path && file.extension() == Some("toml".as_ref()))
        .filter_map(|file| Config::read(&file).ok().map(|config| (file, config.settings)))
}

/// A cosigner's remedies name its current chain ID, which may not be that of the relay's file.
fn unknown_relay(path: &Path) -> Failure {
    let describe = |(file, Settings { chain, listen, .. }): (PathBuf, Settings)| {
        let flags = format!("--chain-id {}{}", shell_quote(chain.as_str()), config_flag(&file));
        format!("\n    {flags}    # listens on {listen}")
    };
    let mut existing: Vec<String> = neighbours(path).map(describe).collect();
    existing.sort();

    let mut text = format!("{} does not exist. To create a relay, pass --listen", path.display());
    if !existing.is_empty() {
        text += ". A relay keeps its chain ID when the chain is renamed. For an existing relay, \
                 repeat the command with its flags:\n";
        text.extend(existing);
    }
    Failure::usage(text)
}

fn config_flag(path: &Path) -> String {
    format!(" --config {}", shell_quote(&path.display().to_string()))
}

/// Refuses a default that leads to another relay's node. An address that the operator has chosen
/// gets only a warning, because the other file may be unused, or meant for another machine.
fn check_neighbours(
    path: &Path,
    settings: &Settings,
    is_default_node: bool,
) -> Result<(), Failure> {
    for (file, other) in neighbours(path) {
        let relay = format!("the relay of chain {} ({})", other.chain, file.display());
        if settings.shares_node_with(&other) {
            let text = format!(
                "{relay} already dials the node at {}. Pass this node's own priv_validator_laddr \
                 with --node, or delete that file if it is unused",
                other.node
            );
            if is_default_node {
                return Err(Failure::usage(text));
            }
            note(format_args!("warning: {text}"));
        }

        for (flag, at) in [("--listen", settings.listen), ("--ops-listen", settings.ops_listen)] {
            if other.occupies(at) {
                note(format_args!("warning: {relay} already listens on {at}. Pass another {flag}"));
            }
        }
    }
    Ok(())
}

/// A relay is restarted until it gets its port. It would take the port of a node at that node's
/// next restart, and the node could then not start.
fn check_port_is_free(listen: SocketAddr) -> Result<(), Failure> {
    match TcpListener::bind(listen) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(Failure::usage(format!(
            "--listen {listen} is in use, possibly by the node. Choose another port"
        ))),
        // The file may be meant for another machine.
        _ => Ok(()),
    }
}

fn next_steps(args: &Args, path: &Path, config: &Config) -> String {
    let Settings { chain, listen, signer, .. } = &config.settings;
    let at = if listen.ip().is_unspecified() {
        note(format_args!(
            "Replace IP below with the address or name at which the cosigners reach this relay."
        ));
        format!("IP:{}", listen.port())
    } else {
        listen.to_string()
    };
    let address = format!("noise://{}@{at}", config.identity.peer_id());

    let config_flag = config_flag(path);
    if signer.is_none() {
        let file = if args.config.is_some() { config_flag.as_str() } else { "" };
        return format!(
            "1. Give the relay's address to the command that adds the key, such as `cosigner \
             split-key`:\n\n    --validator {}\n\n\
             2. Give the cosigners' peer ID to the relay. `split-key` and `cosigner peer-id` print \
             it:\n\n    cosigner relay init --chain-id {}{file} --signer PEERID\n",
            shell_quote(&address),
            shell_quote(chain.as_str())
        );
    }

    let start = match path.file_stem() {
        Some(name) if path.parent() == Some(Path::new(CONFIG_DIRECTORY)) => {
            format!(
                "systemctl enable --now cosigner-relay@{}",
                shell_quote(&name.to_string_lossy())
            )
        }
        _ => format!("cosigner relay start{config_flag}"),
    };
    format!(
        "1. Start the relay:\n\n    {start}\n\n\
         2. Unless the cosigners got this address with --validator, add it to every cosigner.toml,\n   \
         and run `cosigner reload`:\n\n    \
         [[validator]]\n    chain_id = {}\n    address = {}\n\n{}",
        quoted(chain),
        quoted(address),
        node_step(config)
    )
}

fn node_step(config: &Config) -> String {
    let allowlist = match (&config.settings.node, config.identity.ed25519()) {
        (Address::Tcp(_), Some(key)) => format!(
            "\n   On gno.land, that setting is listen_addr, and the node also needs:\n\n    \
             allowed_kms_pubkeys = [\"ed25519:{}\"]\n",
            hex::encode(key.verifying_key())
        ),
        _ => String::new(),
    };
    format!(
        "3. The node needs this in its config.toml. If the key is staged, change nothing there \
         before\n   the cutover, and run `cosigner doctor` on each cosigner now.\n\n    \
         priv_validator_laddr = {}\n{allowlist}",
        quoted(config.node_laddr())
    )
}
