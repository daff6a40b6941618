//! `share export`: writes this cosigner's share to an encrypted file, or as a Horcrux shard.
//!
//! An export to Horcrux also hands over the chain: this cosigner durably stops signing for it.

use std::path::{Path, PathBuf};

use cosigner_home::keystore::{
    MAX_SHARE_FILE_BYTES, ShareContent, ShareHead, open_share, seal_share,
};
use cosigner_home::{Home, lock_state};

use super::horcrux::{self, Program};
use super::{PassphraseArgs, share_file_failure};
use crate::cli::address::chain_id;
use crate::cli::common::files::Output;
use crate::cli::keys::add_chain::LockedHome;
use crate::cli::state::{hand_over, open_current};
use crate::cli::{Failure, Outcome};
use crate::types::ChainId;
use crate::watermark::{KeyState, peek};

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

    // Check the share and the output path first, so that a refusal does not hand the chain over.
    let locked = prepare(home, chain)?;
    locked.list.keys().get(chain).map_or(Ok(()), horcrux::check_compatible)?;
    let held_share = locked.keystore.keys(&locked.list, [chain])?;
    let held_share = held_share.get(chain).ok_or_else(|| no_share(chain, ""))?;
    let me = locked.me;
    let record = peek(&home.watermarks(), chain, &held_share.public_key.id())?.record;
    drop(locked);

    let shard = horcrux::shard_file(me, held_share);
    let is_handed_over = record.state() == KeyState::HandedOver;
    if out.is_written(shard.len(), |file| is_handed_over && file == shard.as_slice())? {
        return Outcome::Unchanged
            .report(&horcrux::export_report(me, chain, held_share, &record, &path));
    }

    // Horcrux signs with this share next, so record the handover before the shard is written.
    let locked = lock_state(home)?;
    if let Some(key) = locked.keys.get(chain) {
        let disk = open_current(home, &locked, chain, args.disk_is_never_restored)?;
        hand_over(home, disk, chain, key)?;
    }

    out.write(&shard)?;
    out.print(&horcrux::export_report(me, chain, held_share, &record, &path))?;
    Ok(Outcome::Changed)
}

fn no_share(chain: &ChainId, detail: &str) -> Failure {
    Failure::usage(format!("this home directory has no share to export for chain {chain}{detail}"))
}

/// Locks the home directory and checks that it has a share for the chain.
fn prepare(home: &Home, chain: &ChainId) -> Result<LockedHome, Failure> {
    let locked = LockedHome::lock(home.root())?;
    let cluster_key = locked.list.keys().get(chain);
    let cluster_key =
        cluster_key.ok_or_else(|| no_share(chain, ": cluster.toml does not list this chain"))?;
    if cluster_key.threshold.is_none() {
        return Err(no_share(chain, ": it uses a whole key. See cosigner.toml for its location"));
    }
    if !locked.keystore.has_share(chain)? {
        return Err(no_share(chain, ""));
    }
    Ok(locked)
}

fn export_encrypted(
    home: &Home,
    args: &Args,
    out: &Path,
    output: &Output<'_>,
) -> Result<Outcome, Failure> {
    let chain = &args.chain_id;
    let locked = prepare(home, chain)?;
    let no_share = |detail| no_share(chain, detail);
    let settings = chain_tables(&locked, chain).ok_or_else(|| {
        no_share(
            ": cosigner.toml has no [[chain]] table for it. Restore that table first, because it \
             is exported with the share",
        )
    })?;
    let held_share = locked.keystore.keys(&locked.list, [chain])?;
    let held_share = held_share.get(chain).ok_or_else(|| no_share(""))?;

    let passphrase = args.passphrase.read_new()?;
    let head = ShareHead {
        member: locked.me,
        members: locked.list.members_hash(),
        serial: locked.list.serial(),
        chain: chain.clone(),
    };
    let content = ShareContent {
        share: held_share.share.to_bytes(),
        floor: Vec::new(),
        list: locked.list_text.clone(),
        settings,
    };
    let is_current = |file: &[u8]| {
        open_share(file, &passphrase).is_ok_and(|(found, stored)| {
            found == head
                && stored.iter().all(|stored| {
                    stored.share == content.share && stored.settings == content.settings
                })
        })
    };
    if output.is_written(MAX_SHARE_FILE_BYTES, is_current)? {
        return Outcome::Unchanged.report(&format!("{} already has this share.\n", out.display()));
    }
    let file = seal_share(&head, &[content], &passphrase)
        .map_err(|error| share_file_failure(out, &error))?;
    output.write(&file)?;

    output.print(&format!(
        "Wrote the share of cosigner {} for chain {chain} to {}.\n\
         On the other machine, stop the cosigner and run:\n    \
         cosigner share import {} --state-height H\n\
         H is a height that the chain has not reached. Only one machine may ever run as \
         cosigner {}.\n",
        locked.me,
        out.display(),
        out.display(),
        locked.me
    ))?;
    Ok(Outcome::Changed)
}

/// Returns the chain's `[[chain]]` and `[[validator]]` tables from `cosigner.toml`.
fn chain_tables(home: &LockedHome, chain: &ChainId) -> Option<String> {
    let mut file: toml::Table = home.settings_text().parse().ok()?;
    let mut take_tables = |table: &str, key: &str| -> Vec<toml::Value> {
        let Some(toml::Value::Array(all)) = file.remove(table) else { return Vec::new() };
        let is_for_chain = |entry: &toml::Value| {
            entry.get(key).and_then(toml::Value::as_str) == Some(chain.as_str())
        };
        all.into_iter().filter(is_for_chain).collect()
    };

    let chains = take_tables("chain", "id");
    let validators = take_tables("validator", "chain_id");
    if chains.is_empty() {
        return None;
    }

    let mut tables = toml::Table::new();
    tables.insert("chain".to_owned(), chains.into());
    if !validators.is_empty() {
        tables.insert("validator".to_owned(), validators.into());
    }
    toml::to_string(&tables).ok()
}
