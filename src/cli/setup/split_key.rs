//! `split-key`: splits a validator's key into the home directories of a new cluster, or adds it as
//! another chain to an existing cluster.
//!
//! All input is checked and every signing set is tested before anything is written. New files get
//! their final names only at the end, and are removed after a failure.

mod members;
mod report;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::ArgGroup;
use cosigner_home::Home;
use cosigner_home::commands::add_chain::{LockedHome, add_to_all};
use cosigner_home::commands::provision::{KeyToSplit, NewCluster, check_out, cosigners, has_homes};
use cosigner_home::config::{HostPort, KeySource};

use crate::cli::address::host_port;
use crate::cli::common::files::check_directory;
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::network::{delete_key_file_step, key_file_at_cutover};
use crate::cli::keys::origin::OriginArgs;
use crate::cli::keys::share::PassphraseArgs;
use crate::cli::provision::{
    ChainArgs, already_set_up, begin_step, key_heading, next_steps, read_key_list, restart_step,
    stop_step,
};
use crate::cli::{Failure, Outcome, note};
use crate::types::{MemberId, Threshold};
use report::tolerance;

/// Split a validator's key among cosigners
///
/// Reads CometBFT's priv_validator_key.json and writes OUT/cosigner-1 … OUT/cosigner-n. Each is a
/// complete home directory, ready to copy to its machine and start. Any T of the n cosigners can
/// sign, and T-1 of them learn nothing about the key. Every set of T shares is tested before
/// anything is written. Existing files are never overwritten.
///
/// To add a chain to an existing cluster, use --members. It writes one passphrase-encrypted file
/// per cosigner, which you load with `cosigner share import` while the cosigner is running. If all
/// cosigners are stopped and their home directories are on this machine, --join updates those
/// directly.
///
/// Run this command on an offline machine, or on the node's machine. With --state-later, the old
/// signer keeps signing while you set up the cosigners. Stop it before you activate the key with
/// `cosigner begin`.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("among").required(true), after_help = "\
Examples:
  cosigner split-key --key-file priv_validator_key.json --chain-id cosmoshub-4 --threshold 2 \\
      --cosigner 10.0.0.11:2222 --cosigner 10.0.0.12:2222 --cosigner 10.0.0.13:2222 \\
      --state-file priv_validator_state.json --validator tcp://10.0.0.1:26659

  cosigner split-key --key-file priv_validator_key.json --chain-id osmosis-1 --threshold 2 \\
      --members cluster.toml --out osmosis --state-file priv_validator_state.json \\
      --validator tcp://10.0.0.4:26659

  cosigner split-key --key-file priv_validator_key.json --chain-id osmosis-1 --threshold 2 \\
      --join home-1 home-2 home-3 --never-signed

  cosigner split-key --keys keys.toml --threshold 2 --members cluster.toml

keys.toml has one table for each key. A key is staged, unless its table has never_signed = true:
  [[chain]]
  id = \"osmosis-1\"
  key_file = \"osmosis_key.json\"
  validators = [\"tcp://10.0.0.4:26659\"]
  rpc = [\"http://10.0.0.6:26657\"]
  bech32_prefix = \"osmo\"

A 2-of-3 cluster keeps signing with any one cosigner offline, and 3-of-5 with any two. The
threshold must be more than half: with 2-of-4, two separate pairs could sign different blocks.")]
#[command(mut_group("origin", |group| group.conflicts_with_all(["cosigners", "members"])))]
pub(in crate::cli) struct Args {
    /// Read the key from this priv_validator_key.json or tmkms softsign key file
    #[arg(long, value_name = "FILE", required_unless_present = "keys")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    chain: Option<ChainArgs>,
    /// With --members, split all keys that this file lists, in place of the flags for one key
    #[arg(
        long,
        value_name = "KEYS_TOML",
        group = "floor",
        conflicts_with_all = ["key_file", "chain_id", "bech32_prefix", "validators", "rpc", "cosigners", "join"]
    )]
    keys: Option<PathBuf>,
    /// Require T cosigners for a signature; must be more than half
    #[arg(long, value_name = "T")]
    threshold: u16,
    /// Add a cosigner at the address where the others can reach it; repeat for 2 to 15 cosigners
    #[arg(
        long = "cosigner",
        value_name = "HOST:PORT",
        value_parser = host_port,
        group = "among",
        conflicts_with_all = ["join", "members"]
    )]
    cosigners: Vec<HostPort>,
    /// Add the chain to the home directories of all cosigners of a stopped cluster. After a
    /// failure, run the same command again to continue. Deprecated: use --members
    #[arg(long, value_name = "HOME", num_args = 1.., group = "among", conflicts_with_all = ["members", "out"])]
    join: Vec<PathBuf>,
    #[command(flatten)]
    origin: OriginArgs,
    /// Split the key for the existing cluster that this cluster.toml describes. Writes
    /// OUT/cosigner-1.share … for `cosigner share import`
    #[arg(long, value_name = "CLUSTER_TOML", group = "among")]
    members: Option<PathBuf>,
    /// Write the home directories (with --members, the share files) to this directory
    #[arg(long, value_name = "DIR", default_value = "shares")]
    out: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(in crate::cli) fn run(args: &Args) -> Result<Outcome, Failure> {
    check_directory(&args.out)?;
    let listed = args.keys.as_deref().map(read_key_list).transpose()?.unwrap_or_default();
    let from_flags = args.chain.as_ref().zip(args.key_file.as_ref());
    let sources = listed.iter().map(|(chain, file)| (chain, file)).chain(from_flags);
    let sources: Vec<KeyInput<'_>> =
        sources.map(|(chain, file)| KeyInput { chain, file }).collect();
    sources.iter().try_for_each(|source| source.chain.check(&args.join))?;
    if sources.iter().any(|source| source.chain.options.may_have_rpc_secret()) {
        crate::cli::warn(&[RPC_SECRET_WARNING.to_owned()]);
    }

    match (&args.members, sources.as_slice()) {
        (Some(list), sources) => members::run(args, sources, list),
        (None, &[source]) if args.join.is_empty() => new_homes(args, source),
        (None, &[source]) => join(args, source),
        (None, _) => Err(Failure::usage("--keys needs --members")),
    }
}

const RPC_SECRET_WARNING: &str = "every cosigner gets the whole RPC URL, including any password or \
    API key. If they have different operators, omit it, and let each set `rpc`";

/// A key file, and the options of its chain.
#[derive(Clone, Copy)]
struct KeyInput<'a> {
    chain: &'a ChainArgs,
    file: &'a Path,
}

fn new_homes(args: &Args, source: KeyInput<'_>) -> Result<Outcome, Failure> {
    let mut warnings = Vec::new();
    let n = args.cosigners.len();
    let threshold = checked_threshold(args, n, &format!("with {n} cosigner(s)"))?;
    if n == 1 {
        return Err(Failure::usage(
            "a single cosigner would hold the whole key. Pass --cosigner at least twice, or three \
             times to survive the loss of one cosigner. For a standalone signer with a whole key, \
             use `cosigner init`",
        ));
    }

    let shared_machine_risk = "an attacker who compromises it gets both shares";
    let cosigners = cosigners(&args.cosigners, shared_machine_risk, &mut warnings)?;
    let opened = read_key(source, &mut warnings);
    if let Ok(key) = opened.as_ref().map(KeyToSplit::key)
        && has_homes(&args.out, &cosigners, |home| key.is_served_by(home, Some(threshold)))
    {
        return already_set_up(&args.out);
    }
    check_out(&args.out)?;
    let whole = opened?;
    crate::cli::warn(&warnings);

    let members = cosigners.iter().map(|cosigner| cosigner.id).collect();
    let dealt = whole.split(threshold, &members, note)?;
    let cluster = NewCluster { out: &args.out, cosigners, key: whole.key().clone() };
    let written = cluster.write(dealt, HOOKS)?;
    Outcome::Changed.report(&report::report(&cluster, threshold, &written))
}

/// Runs `split-key --join`, which adds a chain to all home directories of a stopped cluster.
fn join(args: &Args, source: KeyInput<'_>) -> Result<Outcome, Failure> {
    let mut warnings = Vec::new();
    let whole = read_key(source, &mut warnings)?;
    let key = whole.key();
    let homes = LockedHome::lock_all(&args.join)?;
    let members: BTreeSet<MemberId> = homes
        .first()
        .map(|home| home.list().members().keys().copied().collect())
        .unwrap_or_default();
    let n = members.len();
    let threshold = checked_threshold(args, n, &format!("in a cluster of {n} cosigners"))?;
    if let Some(first) = args.join.first()
        && args.join.iter().all(|home| key.is_served_by(&Home::new(home), Some(threshold)))
    {
        return already_set_up(first);
    }

    let deal = || whole.split(threshold, &members, note);
    let home_lines =
        add_to_all(&homes, key, Some(threshold), args.origin.get(), &warnings, deal, HOOKS)?;

    let signed = match key.record().mark() {
        Some(_) => "It must not have signed anything above the state that you provided.",
        None => "It must not have signed anything for this chain.",
    };
    let validators = match source.chain.options.validators.as_slice() {
        [] => "Add a [[validator]] table to each cosigner.toml, as the comment in that file shows.",
        _ => "The [[validator]] tables are at the end of each cosigner.toml.",
    };
    let steps = next_steps(&[
        stop_step(key, format!("Stop the node or signer that has used this key. {signed}")),
        validators.to_owned(),
        restart_step(&args.join),
        format!(
            "{}{}Set priv_validator_laddr in the node's config.toml, and start the node.",
            begin_step(key),
            key_file_at_cutover(&[&source.chain.chain_id])
        ),
        delete_key_file_step(&[&source.chain.chain_id]),
    ]);

    Outcome::Changed.report(&format!(
        "{}threshold   {}\n\
         {home_lines}{steps}Other chains are unchanged. Run `cosigner backup` for each home \
         directory.\n",
        key_heading(key, true),
        tolerance(threshold)
    ))
}

/// Validates `--threshold` for `n` cosigners. `among` describes them in the error message.
fn checked_threshold(args: &Args, n: usize, among: &str) -> Result<Threshold, Failure> {
    let t = args.threshold;
    Threshold::new(t, u16::try_from(n).unwrap_or(u16::MAX))
        .map_err(|error| Failure::usage(format!("--threshold {t} {among}: {error}")))
}

fn read_key(source: KeyInput<'_>, warnings: &mut Vec<String>) -> Result<KeyToSplit, Failure> {
    KeyToSplit::read(source.file, warnings, |key| source.chain.new_key(key, KeySource::Threshold))
}
