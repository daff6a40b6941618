//! `share export`: writes this cosigner's share to an encrypted file, or as a Horcrux shard.
//!
//! An export to Horcrux also hands over the chain: this cosigner durably stops signing for it.

use std::path::{Path, PathBuf};

use cosigner_home::Home;
use cosigner_home::commands::share::{export_shard, export_share};

use super::PassphraseArgs;
use super::horcrux::{self, Program};
use crate::cli::address::chain_id;
use crate::cli::common::files::Output;
use crate::cli::common::hooks::HOOKS;
use crate::cli::{Failure, Outcome};
use crate::fs::shell_quote;
use crate::types::ChainId;

/// Export this cosigner's share of a key to a passphrase-protected file
///
/// Use this to move a share to another machine of the same cosigner. The destination must have this
/// cosigner's identity in keys/. The file does not contain the watermark, because an outdated
/// watermark must never be restored.
///
/// To migrate to Horcrux, run this with `--to horcrux` on every cosigner. It writes an unencrypted
/// Horcrux shard and marks the chain as handed over, as `cosigner state export` does.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner share export --home /var/lib/cosigner --chain-id osmosis-1 --out osmosis-1.share
  cosigner share export --home /var/lib/cosigner --chain-id osmosis-1 --to horcrux

Stop the cosigner first. Anyone who has the file and its passphrase has the share.")]
pub(in crate::cli) struct Args {
    /// Chain ID
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// The file to write, or - for standard output; never overwritten [default with `--to horcrux`: CHAIN_shard.json]
    #[arg(long, value_name = "FILE", required_unless_present = "to")]
    out: Option<PathBuf>,
    /// Write the share in another signer's format
    #[arg(long, value_name = "PROGRAM")]
    to: Option<Program>,
    /// With `--to`, confirm that this disk was never restored, copied or rolled back, if nothing
    /// proves that it is current
    #[arg(long, requires = "to")]
    disk_is_never_restored: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let chain = &args.chain_id;
    let path = args.out.clone().unwrap_or_else(|| format!("{chain}_shard.json").into());
    let out = Output::for_secret(&path)?;
    if args.to.is_none() {
        return export_encrypted(home, args, &path, &out);
    }

    let export = export_shard(home, chain, &out.destination(), args.disk_is_never_restored, HOOKS)?;

    let report = horcrux::export_report(chain, &export, &path);
    if !export.is_new {
        return Outcome::Unchanged.report(&report);
    }
    out.print(&report)?;
    Ok(Outcome::Changed)
}

fn export_encrypted(
    home: &Home,
    args: &Args,
    out: &Path,
    output: &Output<'_>,
) -> Result<Outcome, Failure> {
    let chain = &args.chain_id;
    let passphrase = || args.passphrase.read_new();
    let Some(me) = export_share(home, chain, (out, &output.destination()), &passphrase)? else {
        return Outcome::Unchanged.report(&format!("{} already has this share.\n", out.display()));
    };

    output.print(&format!(
        "Wrote the share of cosigner {me} for chain {chain} to {out}.\n\
         On the other machine, stop the cosigner and run:\n    \
         cosigner share import {} --state-height H\n\
         H is a height that the chain has not reached. Only one machine may ever run as \
         cosigner {me}.\n",
        shell_quote(&out.display()),
        out = out.display()
    ))?;
    Ok(Outcome::Changed)
}
