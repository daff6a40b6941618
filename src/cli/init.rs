//! `init`: homes that sign with a whole key, where that is, or the members of a cluster that has no key yet.
//!
//! Everything is checked, and the key's backend asked for its public key, before a byte is written.

mod key;
mod plan;
mod report;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Failure;
use super::address::host_port;
use super::bring_key::{NewChainKey, RunningMember};
use super::provision::{
    ChainArgs, NewCluster, begin_step, check_alone, check_out, cosigners, stop_step, write_alone,
};
use crate::cli::add_chain::{TakenHome, add_to_all};
use crate::cli::provision::{
    are_here, key_heading, member_lines, next_steps, on_each_machine, start_lines, write_members,
};
use crate::config::{HostPort, PublicKeyText};
use crate::custody::Past;
use crate::home::Home;
use crate::node::Shard;
use crate::ops::GET_KEY;
use crate::types::Threshold;
use key::Paths;

/// Make a home that signs with a whole key: a key file, a PKCS#11 token or AWS KMS; or members without a key
///
/// Without --cosigner, one home is made at --home, for a node that signs alone. With two or more, a
/// home for each is made under --out, for a cluster that shares the one key, which every node must reach:
/// the key is used only after more than half of the cosigners have agreed, and if the leader dies,
/// another one takes over.
///
/// Every node has the whole key, or can use it: so can whoever breaks into one of them. A split key is
/// safer; `cosigner split-key` splits a key file.
///
/// With --join the key signs for another chain of an existing cluster.
///
/// With --members-only, members of a cluster that has no key yet are made: they run and elect a leader, and sign
/// nothing until the cluster gets a key. If the members belong to several people, use `cosigner member new` instead.
///
/// The key's backend is asked for the public key, which is written to the home; no other key is ever used.
/// Existing files are never overwritten.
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

Never give --never-signed for a key that another signer has used (tmkms, Horcrux, another cosigner). Give
--state-later, and its state to `cosigner begin` when it has stopped for good. Step by step for each program:
docs/migrate.md

With --cosigner the homes are under --out, and --home is not used.

There is no --pin: the PIN would be in the shell's history and in the list of processes.
Exit codes: 0 done; 1 the key cannot be reached, or the disk failed; 2 bad usage; 3 a home exists
already, or the key is not the one that was named.")]
pub(super) struct Args {
    // These and the key's flags are there unless --members-only is.
    #[command(flatten)]
    chain: Option<ChainArgs>,
    /// The validator's public key in base64, as the chain shows it: any other key is refused, and the
    /// key need not be reachable now
    #[arg(long, value_name = "BASE64")]
    public_key: Option<PublicKeyText>,
    /// A cosigner, as the others reach it; once for each, 2 to 15. Without it the node signs alone
    #[arg(long = "cosigner", value_name = "HOST:PORT", value_parser = host_port, conflicts_with = "join")]
    cosigners: Vec<HostPort>,
    /// Make the members of a cluster without a key, which it gets later
    #[arg(long, group = "floor", conflicts_with_all = NOT_FOR_MEMBERS_ONLY)]
    members_only: bool,
    /// The home of a member that runs: adds the chain, once this was run on every member. Or the homes of all members, stopped.
    /// After a failure run the same command again
    #[arg(long, value_name = "HOME", num_args = 1.., conflicts_with = "out")]
    join: Vec<PathBuf>,
    /// Where the homes of a cluster are written [default: shares]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    // Last: its heading goes on to the end.
    #[command(flatten)]
    key: Option<key::KeyArgs>,
}

/// Flags about a key, by their names here. Those that are required are not where one of these stands in for them.
const NOT_FOR_MEMBERS_ONLY: [&str; 6] =
    ["chain_id", "backend", "ChainArgs", "KeyArgs", "public_key", "join"];

/// The flags about the key.
#[derive(Clone, Copy)]
struct KeyRequest<'a> {
    chain: &'a ChainArgs,
    key: &'a key::KeyArgs,
    public_key: Option<&'a PublicKeyText>,
}

/// `home` is asked for only if it is needed.
pub(super) fn run(
    home: impl FnOnce() -> Result<Home, Failure>,
    args: &Args,
) -> Result<(), Failure> {
    let (Some(chain), Some(key)) = (&args.chain, &args.key) else {
        return super::print(&members_only(args)?);
    };
    let request = KeyRequest { chain, key, public_key: args.public_key.as_ref() };
    chain.check()?;
    let report = if !args.join.is_empty() {
        join(args, request)?
    } else if args.cosigners.is_empty() {
        alone(args, request, &home()?)?
    } else {
        cluster(args, request)?
    };
    super::print(&report)
}

/// A node that signs alone.
fn alone(args: &Args, request: KeyRequest<'_>, home: &Home) -> Result<String, Failure> {
    if args.out.is_some() {
        return Err(Failure::usage(
            "--out is for the homes of a cluster, with --cosigner; a node alone is made at --home",
        ));
    }
    check_alone(home)?;
    let source = plan::inside(home, &request.key.source(Paths::Absolute)?);
    let mut warnings = Vec::new();
    let key = request.new_key(&source, &mut warnings)?;
    super::warn(&warnings);
    let signer = write_alone(home, &key)?;
    Ok(report::alone(&key, &source, home, &signer))
}

/// The members of a cluster around one key.
fn cluster(args: &Args, request: KeyRequest<'_>) -> Result<String, Failure> {
    let source = request.key.source(Paths::AsGiven)?;
    let mut warnings = Vec::new();
    let approvals = args.majority()?;
    let cosigners = cosigners(&args.cosigners, "both go down with it", &mut warnings)?;
    let out = args.out();
    check_out(out)?;
    let key = request.new_key(&source, &mut warnings)?;
    super::warn(&warnings);
    let cluster = NewCluster { out, cosigners, key };
    let written = cluster.write(cluster.key.listed(), &BTreeMap::new())?;
    Ok(report::cluster(&cluster, &source, approvals, &written))
}

impl Args {
    /// More than half of the cosigners; refuses too few and too many.
    fn majority(&self) -> Result<Threshold, Failure> {
        let n = self.cosigners.len();
        if n == 0 {
            return Err(Failure::usage(
                "--members-only needs --cosigner HOST:PORT for each member",
            ));
        }
        if n == 1 {
            return Err(Failure::usage(
                "one --cosigner is not a cluster. For a node that signs alone leave it out; for a cluster name two or more: \
                 three go on signing while any one is down, five while any two are; an even number survives no more \
                 than the odd one below it",
            ));
        }
        Threshold::majority(u16::try_from(n).unwrap_or(u16::MAX))
            .map_err(|why| Failure::usage(format!("{n} times --cosigner: {why}")))
    }

    fn out(&self) -> &Path {
        self.out.as_deref().unwrap_or(Path::new("shares"))
    }
}

/// `init --join`: one more whole key in a cluster.
fn join(args: &Args, request: KeyRequest<'_>) -> Result<String, Failure> {
    if let [home] = args.join.as_slice() {
        let home = Home::new(home);
        if let Some(running) = RunningMember::of(&home)? {
            return join_running(&home, &running, request);
        }
    }
    let mut warnings = Vec::new();
    let source = request.key.source(Paths::AsGiven)?;
    let homes = TakenHome::take_all(&args.join)?;
    let key = request.new_key(&source, &mut warnings)?;
    let whole = || Ok((key.listed(), BTreeMap::new()));
    let home_lines = add_to_all(&homes, &key, None, &warnings, whole)?;
    let steps = next_steps(&[
        stop_step(&key, "Stop whatever has signed with this key until now, for good.".to_owned()),
        "See that every node reaches the key: a key file with a relative path belongs into each home."
            .to_owned(),
        on_each_machine("--home HOME"),
        begin_step(&key).to_owned(),
    ]);
    let heading = key_heading(&key, true);
    Ok(format!("{heading}{home_lines}{steps}The other chains of these homes are as before.\n"))
}

fn join_running(
    home: &Home,
    running: &RunningMember<'_>,
    request: KeyRequest<'_>,
) -> Result<String, Failure> {
    let mut warnings = Vec::new();
    let key = request
        .new_key(&plan::inside(home, &request.key.source(Paths::Absolute)?), &mut warnings)?;
    super::warn(&warnings);
    let (chain, public_key, tables) =
        (&key.args.chain_id, &key.public_key, key.settings().render());
    let shard = Shard::whole(chain, running.known.me, public_key, Past::of(&key.record));
    let new = NewChainKey { chain, public_key, first: Some(&key.record), tables: Some(&tables) };
    let next = match running.bring(&new, shard)? {
        Some(_) => "All members have the key. Where their states differ, the highest counts.\n",
        None => {
            "This node keeps that in memory until all members have named the key: run the same command on the others.\n"
        }
    };
    Ok(key_heading(&key, true) + next)
}

/// `init --members-only`: the members of a cluster that has no key yet.
fn members_only(args: &Args) -> Result<String, Failure> {
    args.majority()?;
    let mut warnings = Vec::new();
    let cosigners = cosigners(&args.cosigners, "both go down with it", &mut warnings)?;
    let out = args.out();
    check_out(out)?;
    crate::cli::warn(&warnings);
    let (list, _) = write_members(out, &cosigners, None)?;
    let get_key = format!("When all run, give the cluster a key: {GET_KEY}.");
    let steps = if are_here(&cosigners) {
        let start = start_lines(out, &cosigners);
        next_steps(&[format!("Start each in a terminal of its own:\n{start}"), get_key])
    } else {
        let (first, out) = (out.join("cosigner-1"), out.display());
        next_steps(&[
            format!(
                "Copy each directory whole to its own machine, for example\n  \
                 scp -rp {} HOST:/var/lib/cosigner\n\
                 Then delete {out}/cosigner-* here: no home may run twice.",
                first.display()
            ),
            on_each_machine("--home /var/lib/cosigner"),
            get_key,
        ])
    };
    Ok(format!(
        "{}These members have no key yet, and sign nothing until they get one.\n{steps}",
        member_lines(out, &list)
    ))
}
