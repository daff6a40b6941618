//! `relay`: sets up and runs a relay beside a node.

mod answer_key;
mod init;
mod status;

use std::env;
use std::path::{Path, PathBuf};

use cosigner_daemon::survive_hangup;
use cosigner_home::config::{LogFormat, LogLevel};

use crate::cli::{Failure, Outcome};
use crate::relay::{self, Config, ConfigError, RelayError};
pub(in crate::cli) use status::Relays;

/// Where `cosigner-relay@.service` expects the configuration files.
const CONFIG_DIRECTORY: &str = "/etc/cosigner-relay";

/// Connect a node to all cosigners at once
///
/// A relay runs on the node's machine. It has no key share, no signing state and no home directory.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner relay init --chain-id cosmoshub-4 --listen 10.0.0.1:26661 --signer 12D3KooW…")]
pub(in crate::cli) enum RelayCommand {
    Init(Box<init::Args>),
    Start(StartArgs),
    AnswerKey(answer_key::Args),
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
        RelayCommand::Init(args) => init::run(&args),
        RelayCommand::AnswerKey(args) => answer_key::run(args).map(crate::cli::read_only),
        RelayCommand::Start(args) => start(&args).map(crate::cli::read_only),
    }
}

fn config_failure(error: ConfigError) -> Failure {
    match error {
        ConfigError::Write(..) | ConfigError::Identity(_) => Failure::failed(error),
        _ => Failure::usage(error),
    }
}

/// systemd sets the variable, and lists several directories as in `PATH`.
fn state_directory(config: &Path) -> PathBuf {
    let listed = env::var_os("STATE_DIRECTORY").filter(|list| !list.is_empty());
    let first = listed.and_then(|list| env::split_paths(&list).next());
    first.unwrap_or_else(|| config.with_file_name("."))
}

fn start(args: &StartArgs) -> Result<(), Failure> {
    survive_hangup();
    let config = Config::read(&args.config).map_err(config_failure)?;
    super::start::start_log(&args.log_level, args.log_format)?;
    relay::run(config, &state_directory(&args.config)).map_err(|error| match error {
        RelayError::NoSigner => Failure::usage(error),
        _ => Failure::failed(error),
    })
}
