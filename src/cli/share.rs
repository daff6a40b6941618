//! `share export` and `share import`: one chain's share, carried to a member's machine. `share combine`: the whole key.

mod combine;
mod export;
mod horcrux;
mod import;
pub(super) mod passphrase;

use std::io;
use std::path::Path;

use crate::fs::{sync_directory_of, write_new};
use crate::home::Home;
use crate::keystore::ShareFileError;

use super::failure::{Exit, Failure};
pub(super) use passphrase::PassphraseArgs;

/// Import or export a chain's share, or combine shares into the whole key
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "\
Example:
  cosigner share import --home /var/lib/cosigner cosigner-1.share

Share files are written by `cosigner split-key --members` and `cosigner share export`.")]
pub(super) enum ShareCommand {
    Import(import::Args),
    Export(export::Args),
    Combine(combine::Args),
}

pub(super) fn run(home: &Home, command: &ShareCommand) -> Result<(), Failure> {
    match command {
        ShareCommand::Import(args) => import::run(home, args),
        ShareCommand::Export(args) => export::run(home, args),
        ShareCommand::Combine(args) => combine::run(args),
    }
}

/// Of a share's file that cannot be opened or made.
fn refused(path: &Path, why: &ShareFileError) -> Failure {
    let exit = match why {
        ShareFileError::NotOne | ShareFileError::Version | ShareFileError::AsText => Exit::Usage,
        ShareFileError::Randomness(_) | ShareFileError::Derive(_) => Exit::Failed,
        ShareFileError::Damaged
        | ShareFileError::Passphrase
        | ShareFileError::Short(_)
        | ShareFileError::TooLong => Exit::Refused,
    };
    Failure::new(exit, format!("{}: {why}", path.display()))
}

/// Writes a private file durably, and never over another one.
fn write(path: &Path, content: &[u8]) -> Result<(), Failure> {
    write_new(path, content).and_then(|()| sync_directory_of(path)).map_err(|why| {
        match why.kind() {
            io::ErrorKind::AlreadyExists => exists(path),
            _ => Failure::could_not("write", path)(why),
        }
    })
}

fn exists(path: &Path) -> Failure {
    Failure::refused(format!(
        "{} already exists, and secrets are never overwritten. Choose a different --out",
        path.display()
    ))
}
