//! `split-key`: a validator's key becomes n homes, or one more chain of n homes that are there.
//!
//! Everything is checked and every signing set tried out before a byte is written; what is written
//! gets its names at the end, or is removed again.

mod members;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;

use clap::ArgGroup;
use getrandom::SysRng;
use zeroize::Zeroizing;

use super::Failure;
use super::address::host_port;
use super::network::keep_key_file_step;
use super::provision::{ChainArgs, NewCluster, NewKey, check_out, cosigners};
use super::share::PassphraseArgs;
use crate::access::exposed;
use crate::backend::KeyFile;
use crate::cli::add_chain::{TakenHome, add_to_all};
use crate::cli::provision::{begin_step, key_heading, next_steps, on_each_machine, stop_step};
use crate::config::{HostPort, KeySource};
use crate::key_share::{KeyShare, split};
use crate::types::{ClusterKey, MemberId, Threshold};
use report::tolerance;

/// Split a validator's key among cosigners
///
/// Reads CometBFT's priv_validator_key.json and writes OUT/cosigner-1 … OUT/cosigner-n, each a
/// complete home, ready to copy to its machine and start. Any T of the n cosigners can sign; T-1 of them
/// learn nothing about the key. Every set of T is tested before anything is written. Existing files are
/// never overwritten.
///
/// --members splits the key of another chain among the members of an existing cluster: it writes a file for each, encrypted with a
/// passphrase, for `cosigner share import` beside its running node. --join writes into their homes instead, if all of them are
/// stopped and on this machine.
///
/// Run it on a machine without a network, or on the validator. With --state-later the old signer goes on while the
/// cosigners are set up, until `cosigner begin`.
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

2-of-3 continues to sign while any one cosigner is down, 3-of-5 while any two are.
More than half is always needed: with 2 of 4, two separate pairs could sign two different blocks.")]
pub(super) struct Args {
    /// The validator's priv_validator_key.json, or a tmkms softsign key
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    #[command(flatten)]
    chain: ChainArgs,
    /// How many cosigners sign together; more than half
    #[arg(long, value_name = "T")]
    threshold: u16,
    /// A cosigner, as the others reach it; once for each, 2 to 15
    #[arg(
        long = "cosigner",
        value_name = "HOST:PORT",
        value_parser = host_port,
        group = "among",
        conflicts_with_all = ["join", "members"]
    )]
    cosigners: Vec<HostPort>,
    /// The homes of all members of an existing cluster, stopped: adds the chain to them. After a failure run
    /// the same command again: it continues where it stopped
    #[arg(long, value_name = "HOME", num_args = 1.., group = "among", conflicts_with_all = ["members", "out"])]
    join: Vec<PathBuf>,
    /// cluster.toml of a cluster whose homes are on other machines: writes OUT/cosigner-1.share … for
    /// `cosigner share import` there
    #[arg(long, value_name = "CLUSTER_TOML", group = "among")]
    members: Option<PathBuf>,
    /// Where the homes, or with --members the shares' files, are written
    #[arg(long, value_name = "DIR", default_value = "shares")]
    out: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(super) fn run(args: &Args) -> Result<(), Failure> {
    args.chain.check()?;
    let report = match &args.members {
        Some(list) => members::run(args, list)?,
        None if args.join.is_empty() => new_homes(args)?,
        None => join(args)?,
    };
    super::print(&report)
}

fn new_homes(args: &Args) -> Result<String, Failure> {
    let mut warnings = Vec::new();
    let n = args.cosigners.len();
    let threshold = threshold(args, n, &format!("with {n} times --cosigner"))?;
    if n == 1 {
        return Err(Failure::usage(
            "one --cosigner would hold the whole key; name at least two, three for a key that survives the loss of one. \
             A node that signs alone with a whole key is made by `cosigner init`",
        ));
    }
    let both = "whoever breaks in there has both shares";
    let cosigners = cosigners(&args.cosigners, both, &mut warnings)?;
    check_out(&args.out)?;
    let (key, seed) = read_key(args, &mut warnings)?;
    super::warn(&warnings);
    let members = cosigners.iter().map(|cosigner| cosigner.id).collect();
    let (listed, shares) = deal_and_prove(&key, &seed, threshold, &members)?;
    let cluster = NewCluster { out: &args.out, cosigners, key };
    let written = cluster.write(listed, &shares)?;
    Ok(report::report(&cluster, threshold, &written))
}

/// Splits the key among these members, and has every set of them that can sign try it. Gives the key as the member list
/// has it, and each member's share.
fn deal_and_prove(
    key: &NewKey<'_>,
    seed: &[u8; 32],
    threshold: Threshold,
    members: &BTreeSet<MemberId>,
) -> Result<(ClusterKey, BTreeMap<MemberId, KeyShare>), Failure> {
    let mut err = io::stderr().lock();
    let mut shown = 0;
    // Progress that cannot be shown is no reason to stop.
    let shares =
        split(key.public_key.algorithm(), seed, (threshold, members), &mut SysRng, |done, all| {
            let percent = (done * 100).checked_div(all).unwrap_or(100);
            if done == all || percent >= shown + 10 {
                shown = percent;
                let _ = writeln!(err, "tried out {done} of {all} sets of cosigners: each can sign");
            }
        });
    let (public_key, shares) = shares.map_err(Failure::failed)?;
    let verifying_shares = shares.iter().map(|(id, share)| (*id, share.public().clone())).collect();
    let listed =
        ClusterKey { public_key, threshold: Some(threshold), verifying_shares, ..key.listed() };
    Ok((listed, shares))
}

/// `split-key --join`: one more chain in the homes of a cluster, all at hand.
fn join(args: &Args) -> Result<String, Failure> {
    let mut warnings = Vec::new();
    let (key, seed) = read_key(args, &mut warnings)?;
    let homes = TakenHome::take_all(&args.join)?;
    let members: BTreeSet<MemberId> =
        homes.first().map(|home| home.list.members().keys().copied().collect()).unwrap_or_default();
    let n = members.len();
    let threshold = threshold(args, n, &format!("in a cluster of {n} members"))?;
    let deal = || deal_and_prove(&key, &seed, threshold, &members);
    let home_lines = add_to_all(&homes, &key, Some(threshold), &warnings, deal)?;
    let signed = match key.record.mark() {
        Some(_) => "It must not sign from the moment its state file was taken on.",
        None => "It must not have signed anything for this chain.",
    };
    let validators = match args.chain.validators.as_slice() {
        [] => "Add a [[validator]] to the cosigner.toml of each, see the comment there.",
        _ => "The validators are at the end of each cosigner.toml.",
    };
    let steps = next_steps(&[
        stop_step(&key, format!("Stop the validator that has used this key. {signed}")),
        validators.to_owned(),
        on_each_machine("--home HOME"),
        format!(
            "{}Set priv_validator_laddr in the validator's config.toml, and start it.",
            begin_step(&key)
        ),
        keep_key_file_step(&args.chain.chain_id).unwrap_or_else(|| {
            "Keep one copy of the key file offline, and remove it from the validator and from here."
                .to_owned()
        }),
    ]);
    Ok(format!(
        "{}threshold   {}\n{home_lines}{steps}\
         The other chains of these homes are as before. Run `cosigner backup` for each home.\n",
        key_heading(&key, true),
        tolerance(threshold)
    ))
}

/// No key file is as long as this, in bytes.
const LONGEST_FILE: usize = 64 << 10;

/// `--threshold` among `n` cosigners; `among` says in a message which.
fn threshold(args: &Args, n: usize, among: &str) -> Result<Threshold, Failure> {
    let t = args.threshold;
    Threshold::new(t, u16::try_from(n).unwrap_or(u16::MAX))
        .map_err(|why| Failure::usage(format!("--threshold {t} {among}: {why}")))
}

fn read_key<'a>(
    args: &'a Args,
    warnings: &mut Vec<String>,
) -> Result<(NewKey<'a>, Zeroizing<[u8; 32]>), Failure> {
    let shown = args.key_file.display();
    let failed =
        |why: io::Error| Failure::usage(format!("--key-file {shown}: cannot be read: {why}"));
    let file = fs::File::open(&args.key_file).map_err(failed)?;
    if let Some(mode) = exposed(&file).map_err(failed)? {
        warnings.push(format!(
            "{shown} has mode {mode:04o}: others on this machine may have read the key"
        ));
    }
    // With more capacity than can be read: growing would leave copies behind.
    let mut content = Zeroizing::new(Vec::with_capacity(LONGEST_FILE + 1));
    // A file that is longer is cut off, and will not parse.
    file.take(LONGEST_FILE as u64).read_to_end(&mut content).map_err(failed)?;
    let KeyFile { seed, public_key } = KeyFile::parse(&content)
        .map_err(|why| Failure::usage(format!("--key-file {shown}: {why}")))?;
    Ok((args.chain.begin(public_key, KeySource::Threshold)?, seed))
}
