//! `init`: creates home directories that sign with a whole key, or a cluster that has no key yet.
//!
//! All checks run, and the backend is asked for the public key, before the first write.

mod key;
mod plan;
mod report;

use std::path::{Path, PathBuf};

use cosigner_home::Home;
use cosigner_home::commands::add_chain::{LockedHome, add_to_all};
use cosigner_home::commands::provision::{
    NewCluster, check_home_unused, check_out, cosigners, has_homes, relative_to_home,
    write_cluster_without_key, write_standalone_home,
};
use cosigner_home::commands::share::RunningMember;
use cosigner_home::config::{HostPort, PublicKeyText};
use cosigner_monitor::NO_KEY_REMEDY;

use crate::cli::address::host_port;
use crate::cli::common::files::{become_owner, check_directory};
use crate::cli::common::hooks::HOOKS;
use crate::cli::keys::live_import::submit;
use crate::cli::keys::origin::OriginArgs;
use crate::cli::provision::{
    ChainArgs, already_set_up, are_all_local, begin_step, copy_step, key_heading, member_lines,
    next_steps, restart_step, start_all_step, start_lines, stop_step,
};
use crate::cli::{Failure, Outcome};
use crate::types::Threshold;
use key::Paths;

/// Set up a signer with a whole key, or a cluster without a key
///
/// Without --cosigner, this creates the home directory of a standalone signer at --home. With two
/// or more --cosigner flags, it creates one home directory per cosigner under --out. The cosigners
/// share one key, and each needs access to it. They use the key only after a majority has agreed.
/// If the leader fails, another cosigner takes over.
///
/// An attacker who compromises any one cosigner can use a whole key. A split key is safer: see
/// `cosigner split-key`.
///
/// --join adds the key to an existing cluster, for another chain.
///
/// --members-only creates a cluster without a key. Its cosigners run and elect a leader, but sign
/// nothing until you add a key. If different people operate the cosigners, use `cosigner member
/// new` instead.
///
/// The public key is read from the backend and stored in the home directory. No other key is ever
/// used. Existing files are never overwritten.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner init --home /var/lib/cosigner --chain-id cosmoshub-4 \\
      --backend file --path /var/lib/cosigner/priv_validator_key.json \\
      --state-file priv_validator_state.json --validator tcp://10.0.0.1:26659

  cosigner init --home /var/lib/cosigner --chain-id cosmoshub-4 \\
      --backend pkcs11 --module /usr/lib/softhsm/libsofthsm2.so \\
      --token-label comet --key-label validator --pin-env PIN \\
      --state-height 21000000 --validator tcp://10.0.0.1:26659

  cosigner init --chain-id cosmoshub-4 \\
      --backend awskms --key-id alias/validator --region us-east-1 \\
      --cosigner 10.0.0.11:2222 --cosigner 10.0.0.12:2222 --cosigner 10.0.0.13:2222 \\
      --state-file priv_validator_state.json --validator tcp://10.0.0.1:26659

  cosigner init --members-only \\
      --cosigner 10.0.0.11:2222 --cosigner 10.0.0.12:2222 --cosigner 10.0.0.13:2222

Never pass --never-signed for a key that another signer has used (tmkms, Horcrux, another
cosigner). Use --state-later instead. Then stop the old signer permanently, and pass its final
state to `cosigner begin`. For the steps for each signer, see docs/migrate.md.

With --cosigner, the home directories are created under --out, and --home is ignored.

There is no --pin flag, because the PIN would appear in the shell history and the process list.

Exit codes: 0 done; 1 the key is unreachable, or a disk error; 2 bad usage; 3 a home directory
already exists, or the key does not match --public-key.")]
#[command(mut_group("origin", |group| group.requires("join").conflicts_with_all(["cosigners", "members_only", "out"])))]
pub(in crate::cli) struct Args {
    // These flags and the key flags are present unless --members-only is given.
    #[command(flatten)]
    chain: Option<ChainArgs>,
    /// Accept only this public key (base64, as the chain shows it). With this flag, the key does
    /// not need to be reachable yet
    #[arg(long, value_name = "BASE64")]
    public_key: Option<PublicKeyText>,
    /// Add a cosigner at the address where the others can reach it; repeat for 2 to 15 cosigners.
    /// Omit for a standalone signer
    #[arg(long = "cosigner", value_name = "HOST:PORT", value_parser = host_port, conflicts_with = "join")]
    cosigners: Vec<HostPort>,
    /// Create a cluster without a key, and add the key later
    #[arg(long, group = "floor", conflicts_with_all = NOT_FOR_MEMBERS_ONLY)]
    members_only: bool,
    /// Add the chain to an existing cluster. Pass the home directory of a running cosigner and
    /// repeat on every cosigner, or pass those of all stopped cosigners at once. After a failure,
    /// run the same command again
    #[arg(long, value_name = "HOME", num_args = 1.., conflicts_with = "out")]
    join: Vec<PathBuf>,
    #[command(flatten)]
    origin: OriginArgs,
    /// Write the cluster's home directories to this directory [default: shares]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    // This must come last, because its help heading applies to all following flags.
    #[command(flatten)]
    key: Option<key::KeyArgs>,
}

/// The clap IDs of the flags and groups that conflict with `--members-only`. The conflict also
/// exempts them from being required.
const NOT_FOR_MEMBERS_ONLY: [&str; 6] =
    ["chain_id", "backend", "ChainArgs", "KeyArgs", "public_key", "join"];

/// The flags about the key.
#[derive(Clone, Copy)]
struct KeyRequest<'a> {
    chain: &'a ChainArgs,
    key: &'a key::KeyArgs,
    public_key: Option<&'a PublicKeyText>,
}

/// Runs `init`. `home` is called only if the command needs a home directory.
pub(in crate::cli) fn run(
    home: impl FnOnce() -> Result<Home, Failure>,
    args: &Args,
    matches: &clap::ArgMatches,
) -> Result<Outcome, Failure> {
    check_directory(args.out())?;
    let (Some(chain), Some(key)) = (&args.chain, &args.key) else {
        return members_only(args);
    };
    let request = KeyRequest { chain, key, public_key: args.public_key.as_ref() };
    if let Some(first) = args.join.first() {
        become_owner(&Home::new(first), matches)?;
    }
    chain.check(&args.join)?;

    if !args.join.is_empty() {
        join(args, request)
    } else if args.cosigners.is_empty() {
        init_standalone(args, request, &home()?)
    } else {
        cluster(args, request)
    }
}

/// Creates a standalone signer.
fn init_standalone(args: &Args, request: KeyRequest<'_>, home: &Home) -> Result<Outcome, Failure> {
    if args.out.is_some() {
        return Err(Failure::usage(
            "--out is only for a cluster and needs --cosigner. For a standalone signer, use --home",
        ));
    }

    let mut warnings = Vec::new();
    let source = request.key.source(Paths::Absolute).map(|source| relative_to_home(home, &source));
    let opened = source.and_then(|source| Ok((request.new_key(&source, &mut warnings)?, source)));
    if opened.as_ref().is_ok_and(|(key, _)| key.is_served_by(home, None)) {
        return already_set_up(home.root());
    }
    check_home_unused(home)?;
    let (key, source) = opened?;
    crate::cli::warn(&warnings);

    let signer = write_standalone_home(home, &key, HOOKS)?;
    Outcome::Changed.report(&report::standalone(&key, &source, home, &signer))
}

/// Creates a cluster whose members share one whole key.
fn cluster(args: &Args, request: KeyRequest<'_>) -> Result<Outcome, Failure> {
    let source = request.key.source(Paths::AsGiven)?;
    let mut warnings = Vec::new();
    let approvals = args.majority()?;
    let cosigners = cosigners(&args.cosigners, "both go offline if it fails", &mut warnings)?;
    let out = args.out();

    let key = request.new_key(&source, &mut warnings);
    if key.as_ref().is_ok_and(|key| has_homes(out, &cosigners, |home| key.is_served_by(home, None)))
    {
        return already_set_up(out);
    }
    check_out(out)?;
    let key = key?;
    crate::cli::warn(&warnings);

    let cluster = NewCluster { out, cosigners, key };
    let written = cluster.write(cluster.key.as_whole(), HOOKS)?;
    Outcome::Changed.report(&report::cluster(&cluster, &source, approvals, &written))
}

impl Args {
    /// Returns the majority threshold of the `--cosigner` flags. Refuses too few or too many
    /// cosigners.
    fn majority(&self) -> Result<Threshold, Failure> {
        let n = self.cosigners.len();
        if n == 0 {
            return Err(Failure::usage(
                "--members-only needs one --cosigner HOST:PORT for each cosigner",
            ));
        }
        if n == 1 {
            return Err(Failure::usage(
                "a cluster needs at least two --cosigner flags. For a standalone signer, omit the \
                 flag. Three cosigners keep signing with one offline, and five with two offline. \
                 An even number tolerates no more failures than the odd number below it",
            ));
        }

        Threshold::majority(u16::try_from(n).unwrap_or(u16::MAX))
            .map_err(|error| Failure::usage(format!("{n} --cosigner flags: {error}")))
    }

    fn out(&self) -> &Path {
        self.out.as_deref().unwrap_or(Path::new("shares"))
    }
}

/// `init --join`: adds a whole key to an existing cluster.
fn join(args: &Args, request: KeyRequest<'_>) -> Result<Outcome, Failure> {
    if let [home] = args.join.as_slice() {
        let home = Home::new(home);
        if let Some(running) = RunningMember::from_home(&home)? {
            return join_running(&home, &running, request, args.origin);
        }
    }

    let mut warnings = Vec::new();
    let source = request.key.source(Paths::AsGiven)?;
    let homes = LockedHome::lock_all(&args.join)?;
    let key = request.new_key(&source, &mut warnings)?;
    if let Some(first) = args.join.first()
        && args.join.iter().all(|home| key.is_served_by(&Home::new(home), None))
    {
        return already_set_up(first);
    }

    let whole = || Ok(key.as_whole());
    let home_lines = add_to_all(&homes, &key, None, args.origin.get(), &warnings, whole, HOOKS)?;

    let steps = next_steps(&[
        stop_step(&key, "Permanently stop every other signer for this chain.".to_owned()),
        "Make sure that every cosigner can access the key. If the key file's path is relative, \
         copy the file into each home directory."
            .to_owned(),
        restart_step(&args.join),
        begin_step(&key).to_owned(),
    ]);
    let heading = key_heading(&key, true);
    Outcome::Changed.report(&format!("{heading}{home_lines}{steps}Other chains are unchanged.\n"))
}

fn join_running(
    home: &Home,
    running: &RunningMember<'_>,
    request: KeyRequest<'_>,
    origin: OriginArgs,
) -> Result<Outcome, Failure> {
    let mut warnings = Vec::new();
    let key = request
        .new_key(&relative_to_home(home, &request.key.source(Paths::Absolute)?), &mut warnings)?;
    crate::cli::warn(&warnings);

    let outcome = submit(running, vec![running.whole_key(&key)], origin.get())?.0;
    let next_step = if outcome == Outcome::Pending {
        "Run the same command on the other cosigners. Until all have run it, this cosigner holds \
         the new chain only in memory.\n"
    } else {
        "All cosigners have the key. If they were given different states, the highest one applies.\n"
    };
    outcome.report(&(key_heading(&key, true) + next_step))
}

/// `init --members-only`: creates a cluster that has no key yet.
fn members_only(args: &Args) -> Result<Outcome, Failure> {
    args.majority()?;
    let mut warnings = Vec::new();
    let cosigners = cosigners(&args.cosigners, "both go offline if it fails", &mut warnings)?;
    let out = args.out();
    if has_homes(out, &cosigners, |_| true) {
        return already_set_up(out);
    }
    check_out(out)?;
    crate::cli::warn(&warnings);

    let list = write_cluster_without_key(out, &cosigners, HOOKS)?;

    let get_key = format!("Once all cosigners are running, add a key: {NO_KEY_REMEDY}.");
    let steps = if are_all_local(&cosigners) {
        let start = start_lines(out, &cosigners);
        next_steps(&[format!("Start each cosigner in its own terminal:\n{start}"), get_key])
    } else {
        next_steps(&[copy_step(out, &cosigners, report::NO_SECOND_COPY), start_all_step(), get_key])
    };

    Outcome::Changed.report(&format!(
        "{}The cluster has no key yet, and signs nothing until you add one.\n{steps}",
        member_lines(out, &list)
    ))
}
