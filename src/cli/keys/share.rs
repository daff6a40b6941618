//! The `share` commands. `export` and `import` move one chain's share between machines, and
//! `combine` reconstructs the whole key.

mod combine;
mod export;
mod horcrux;
mod import;
pub(in crate::cli) mod passphrase;

use cosigner_home::Home;
use cosigner_home::failure::Failure;

use crate::cli::Outcome;
pub(in crate::cli) use passphrase::PassphraseArgs;

/// Import or export a chain's share, or combine shares into the whole key
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner share import --home /var/lib/cosigner cosigner-1.share

Share files are written by `cosigner split-key --members` and `cosigner share export`.")]
pub(in crate::cli) enum ShareCommand {
    Import(import::Args),
    Export(export::Args),
    Combine(combine::Args),
}

pub(in crate::cli) fn run(home: &Home, command: &ShareCommand) -> Result<Outcome, Failure> {
    match command {
        ShareCommand::Import(args) => import::run(home, args),
        ShareCommand::Export(args) => export::run(home, args),
        ShareCommand::Combine(args) => combine::run(args),
    }
}
