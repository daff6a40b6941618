//! `share export`.

use std::path::PathBuf;

use super::horcrux::{self, Program};
use super::{PassphraseArgs, exists, refused, write};
use crate::cli::Failure;
use crate::cli::add_chain::TakenHome;
use crate::cli::address::chain_id;
use crate::cli::state::{hand_over, open_current};
use crate::home::{Home, take_state};
use crate::keystore::{ShareContent, ShareHead, seal_share};
use crate::types::ChainId;
use crate::watermark::peek;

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
    /// The file to write; never overwritten [default with `--to horcrux`: CHAIN_shard.json]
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

pub(super) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let chain = &args.chain_id;
    if args.to.is_none() {
        return export(home, args, chain);
    }
    // Whatever refuses does so before the chain counts as handed over.
    let (taken, out) = prepare(home, args, chain)?;
    taken.list.keys().get(chain).map_or(Ok(()), horcrux::check_numbers)?;
    let held = taken.keystore.keys(&taken.list, [chain])?;
    let held = held.get(chain).ok_or_else(|| no_share(chain, ""))?;
    let (me, record) = (taken.me, peek(&home.watermarks(), chain, &held.public_key.id())?.record);
    drop(taken);
    // Another program signs with it next.
    let taken = take_state(home)?;
    if let Some(key) = taken.keys.get(chain) {
        let disk = open_current(home, &taken, chain, args.disk_is_never_restored)?;
        hand_over(home, disk, chain, key)?;
    }
    horcrux::export(me, chain, held, &record, &out)
}

fn out_of(args: &Args, chain: &ChainId) -> PathBuf {
    args.out.clone().unwrap_or_else(|| format!("{chain}_shard.json").into())
}

fn no_share(chain: &ChainId, why: &str) -> Failure {
    Failure::usage(format!("this home directory has no share to export for chain {chain}{why}"))
}

/// Takes a home that has a share of the chain, and names the file to write.
fn prepare(home: &Home, args: &Args, chain: &ChainId) -> Result<(TakenHome, PathBuf), Failure> {
    let taken = TakenHome::take(home.root())?;
    let listed = taken.list.keys().get(chain);
    let listed =
        listed.ok_or_else(|| no_share(chain, ": cluster.toml does not list this chain"))?;
    if listed.threshold.is_none() {
        return Err(no_share(chain, ": it uses a whole key. See cosigner.toml for its location"));
    }
    if !taken.keystore.has_share(chain)? {
        return Err(no_share(chain, ""));
    }
    let out = out_of(args, chain);
    if out.symlink_metadata().is_ok() {
        return Err(exists(&out));
    }
    Ok((taken, out))
}

fn export(home: &Home, args: &Args, chain: &ChainId) -> Result<(), Failure> {
    let (taken, out) = prepare(home, args, chain)?;
    let no_share = |why| no_share(chain, why);
    let settings = tables_of(&taken, chain).ok_or_else(|| {
        no_share(
            ": cosigner.toml has no [[chain]] table for it. Restore that table first, because it \
             is exported with the share",
        )
    })?;
    let held = taken.keystore.keys(&taken.list, [chain])?;
    let held = held.get(chain).ok_or_else(|| no_share(""))?;
    let passphrase = args.passphrase.choose()?;
    let head = ShareHead {
        member: taken.me,
        members: taken.list.members_hash(),
        serial: taken.list.serial(),
        chain: chain.clone(),
    };
    let content = ShareContent {
        share: held.share.to_bytes(),
        floor: Vec::new(),
        list: taken.list_text.clone(),
        settings,
    };
    let file = seal_share(&head, &content, &passphrase).map_err(|why| refused(&out, &why))?;
    write(&out, &file)?;
    crate::cli::print(&format!(
        "Wrote the share of cosigner {} for chain {chain} to {}.\n\
         On the other machine, stop the cosigner and run:\n    \
         cosigner share import {} --state-height H\n\
         H is a height that the chain has not reached. Only one machine may ever run as \
         cosigner {}.\n",
        taken.me,
        out.display(),
        out.display(),
        taken.me
    ))
}

/// What `cosigner.toml` says about the chain, its validators with it.
fn tables_of(home: &TakenHome, chain: &ChainId) -> Option<String> {
    let mut file: toml::Table = home.settings_text().parse().ok()?;
    let mut of = |table: &str, key: &str| -> Vec<toml::Value> {
        let Some(toml::Value::Array(all)) = file.remove(table) else { return Vec::new() };
        let is_its =
            |one: &toml::Value| one.get(key).and_then(toml::Value::as_str) == Some(chain.as_str());
        all.into_iter().filter(is_its).collect()
    };
    let (chains, validators) = (of("chain", "id"), of("validator", "chain_id"));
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
