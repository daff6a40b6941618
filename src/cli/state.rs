//! The `state` commands, which show or change watermarks. This file has `state show`, `state init`
//! and the shared text. All decisions are made in [`cosigner_home::commands::state`].

mod ceiling;
mod export;
mod import;
mod raise;
mod recover_cluster;
mod rejoin;
mod reset;
mod trust_disk;

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::io::{self, BufRead as _, Read as _, Write as _};

use cosigner_daemon::commands::{recovery_hint, stopped_home};
use cosigner_home::Home;
use cosigner_home::commands::state::{HANDED_OVER_HINT, Init, describe_hrs, describe_mark};
use cosigner_home::config::{ChainSettings, ConfigError, Overrides};
use cosigner_home::load::{LoadError, LockedState, consensus_keys, lock_state};
use cosigner_home::rollback::record_rollback;
use cosigner_monitor::key_state_code;

use crate::cli::address::chain_id;
use crate::cli::common::network;
use crate::cli::common::values::{STAGED_HINT, now, parse_height};
use crate::cli::{Failure, Outcome, note};
use crate::types::{ChainId, Height, KeyId, PublicKey};
use crate::watermark::{self, FileError, KeyState, Mark, Record, Stored};

pub(in crate::cli) use export::stale_export_warning;
pub(in crate::cli) use import::{Program, read_state_file, state_files};

/// Show or change the watermark (last sign state)
///
/// The watermark is the highest height, round and step that this cosigner has agreed to sign. It
/// prevents double signing. Stop the cosigner before you run any of these commands except `show`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner state show --home /var/lib/cosigner")]
pub(in crate::cli) enum StateCommand {
    Show(ShowArgs),
    Init(InitArgs),
    Import(import::Args),
    Export(export::Args),
    Raise(raise::Args),
    Ceiling(ceiling::Args),
    Reset(reset::Args),
    TrustDisk(trust_disk::Args),
    Rejoin(rejoin::Args),
    RecoverCluster(recover_cluster::Args),
}

/// Show all watermarks in the home directory
///
/// This command changes nothing, and works while the cosigner is running.
///
/// `21000008/0/3` is height/round/step. Step 1 is a proposal, 2 a prevote and 3 a precommit.
/// `21000000/max` covers every round of that height. "signed content unknown" means that the
/// cosigner never signs that step again, not even to repeat the same vote.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner state show --home /var/lib/cosigner
  cosigner state show --json")]
pub(in crate::cli) struct ShowArgs {
    /// Print JSON, with one object per chain and key
    #[arg(long)]
    json: bool,
}

/// Create a missing watermark
///
/// The cosigner never replaces a missing watermark with an empty one, so you must give the height.
/// With --height H, it never signs at or below H. Choose a height that the chain has not reached, a
/// few blocks above the latest block, because the key may already have signed at the next height.
///
/// Permanently stop every other signer for this chain first. The cosigner starts signing as soon
/// as the chain passes H.
///
/// This command never overwrites an existing watermark.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "\
Examples:
  cosigner state init --home /var/lib/cosigner --chain-id cosmoshub-4 --height 21000000
  cosigner state init --chain-id devnet-1 --never-signed

Stop the cosigner first.",
    group = clap::ArgGroup::new("floor").required(true)
)]
pub(in crate::cli) struct InitArgs {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Sign nothing at or below this height, in any round
    #[arg(long, value_name = "H", group = "floor", value_parser = parse_height)]
    height: Option<Height>,
    /// Declare that this key has never signed for this chain, on any signer
    #[arg(long, group = "floor")]
    never_signed: bool,
}

pub(in crate::cli) fn run(home: &Home, command: &StateCommand) -> Result<Outcome, Failure> {
    let is_rolled_back = record_rollback(home);
    match command {
        StateCommand::Show(args) => {
            show(home, args.json, is_rolled_back).map(crate::cli::read_only)
        }
        StateCommand::Init(args) => init(home, args),
        StateCommand::Import(args) => import::run(home, args),
        StateCommand::Export(args) => export::run(home, args),
        StateCommand::Raise(args) => raise::run(home, args),
        StateCommand::Ceiling(args) => ceiling::run(home, args),
        StateCommand::Reset(args) => reset::run(home, args),
        StateCommand::TrustDisk(args) => trust_disk::run(home, args),
        StateCommand::Rejoin(args) => rejoin::run(home, args),
        StateCommand::RecoverCluster(args) => recover_cluster::run(home, args),
    }
}

fn show(home: &Home, json: bool, is_rolled_back: bool) -> Result<(), Failure> {
    // An operator might start another signer based on this output, so warn if it is stale.
    if is_rolled_back {
        note(format_args!(
            "WARNING: this disk was rolled back, so the state below is stale. This cosigner may \
             have been activated or may have signed since. Do not start another signer from this \
             state. Run `cosigner doctor` for the next steps."
        ));
    }

    let keys: BTreeMap<KeyId, PublicKey> = match consensus_keys(home) {
        // The last chain was removed, but the operator still needs to see whether it is handed
        // over.
        Err(LoadError::Config(ConfigError::NoChain { .. })) if home.watermarks().is_dir() => {
            BTreeMap::new()
        }
        keys => keys?.into_values().map(|key| (key.id(), key)).collect(),
    };
    let watermarks = watermark::list(&home.watermarks())?;

    if json {
        // A home whose last chain was removed has no valid settings, but still has watermarks.
        let settings = home.settings(&Overrides::default());
        let chains = settings.map(|settings| settings.chains).unwrap_or_default();
        let watermarks: Vec<_> =
            watermarks.iter().map(|entry| as_json(entry, &keys, &chains)).collect();
        let text = serde_json::Value::from(watermarks);
        crate::cli::print(&format!("{text:#}\n"))?;
    } else if watermarks.is_empty() {
        crate::cli::print("no watermarks\n")?;
    } else {
        let text: String = watermarks.iter().flatten().map(as_text).collect();
        crate::cli::print(&text)?;
    }

    // The readable watermarks were printed above. Any unreadable one still fails the command.
    let unusable: Vec<String> =
        watermarks.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    let subject = match unusable.len() {
        0 => return Ok(()),
        1 => "a watermark".to_owned(),
        several => format!("{several} watermarks"),
    };
    Err(Failure::refused(format!("{subject} cannot be used:\n{}", unusable.join("\n"))))
}

fn as_json(
    entry: &Result<Stored, FileError>,
    keys: &BTreeMap<KeyId, PublicKey>,
    chains: &[ChainSettings],
) -> serde_json::Value {
    let stored = match entry {
        Ok(stored) => stored,
        Err(error) => {
            return serde_json::json!({
                "file": error.path.display().to_string(),
                "error": error.fault.to_string(),
            });
        }
    };

    let mark = stored.record.mark();
    let settings = chains.iter().find(|chain| chain.id == stored.chain);
    let encoding = settings.map(|chain| chain.vote_encoding).unwrap_or_default();
    let sign_bytes =
        mark.and_then(Mark::fields).map(|fields| encoding.sign_bytes(&stored.chain, fields));

    serde_json::json!({
        "chain_id": stored.chain.as_str(),
        "key_id": stored.key.to_string(),
        "address": keys.get(&stored.key).map(|key| hex::encode_upper(key.address())),
        "watermark": mark.map(|mark| serde_json::json!({
            "height": mark.hrs().height.get(),
            "round": mark.hrs().round.get(),
            "step": mark.hrs().step.number(),
        })),
        "signbytes": sign_bytes.map(hex::encode_upper),
        "key_state": key_state_code(&stored.record),
        "ceiling": stored.record.ceiling().map(Height::get),
        "writes": stored.seq,
        "at_unix_ms": stored.record.at().0,
    })
}

fn as_text(stored: &Stored) -> String {
    let Stored { chain, key, record, .. } = stored;
    let mut lines = vec![format!("chain {chain}, key {key}")];
    match record.state() {
        KeyState::Staged => lines.push(format!("staged: {STAGED_HINT}")),
        KeyState::LeftOut | KeyState::HandedOver => {
            let hint = record.recovery_stop().map(|stop| recovery_hint(chain, stop));
            let hint = hint.unwrap_or_else(|| HANDED_OVER_HINT.to_owned());
            lines.extend([describe_mark(record.mark()), hint]);
        }
        suspended @ KeyState::Suspended(_) => {
            lines.extend([describe_mark(record.mark()), format!("{suspended}: {SUSPENDED_HINT}")]);
        }
        active => lines.extend([describe_mark(record.mark()), active.to_string()]),
    }

    if let Some(ceiling) = record.configured_ceiling() {
        lines.push(format!("ceiling {ceiling}, nothing above this height is signed"));
    }
    lines.join("\n  ") + "\n"
}

/// Returns `text` for a cosigner in a cluster, and an empty string for a standalone signer.
fn if_in_cluster<'t>(locked: &LockedState, text: &'t str) -> &'t str {
    if locked.settings.node.is_some() { text } else { "" }
}

/// Printed after a command activates a key that another signer may have used.
pub(in crate::cli) const TAKEN_BACK_WARNING: &str = "WARNING: this chain was handed over, staged or suspended, and \
     is now active. If another signer is still running, starting this cosigner can cause a \
     DOUBLE SIGN. In that case, remove the chain from cosigner.toml and start the cosigner once \
     without it, even if no chain is left.";

/// Printed after a watermark is created or repaired. The lost one may have recorded a handover.
const OTHER_SIGNER_WARNING: &str = "WARNING: this watermark has no record of any other signer. If \
     another signer has taken over this chain or has not stopped yet, starting this cosigner can \
     cause a DOUBLE SIGN. In that case, remove the chain from cosigner.toml and start the cosigner \
     once without it, even if no chain is left.";

const SUSPENDED_HINT: &str =
    "that block has a vote that the cosigners have no record of. See `cosigner resume --help`";

/// Printed after a command has written a watermark of a cosigner in a cluster.
const STATE_RECOVERY_NOTE: &str = "At its next start, this cosigner runs state recovery, as after a reboot. \
     Enough other cosigners must be online then.\n";

fn init(home: &Home, args: &InitArgs) -> Result<Outcome, Failure> {
    let locked = lock_state(home)?;
    let stopped = stopped_home(home, &locked, note);
    let Init { chain, record, is_changed } =
        cosigner_home::commands::state::init(stopped, args.chain_id.as_ref(), args.height)?;
    if !is_changed {
        return unchanged_watermark(chain, &record);
    }

    // This is how a standalone signer gets a chain that was added to its settings by hand.
    network::warn_of_limits(chain);
    crate::cli::warn(&network::setting_warnings(&locked.settings.chains));

    let outcome = match args.height {
        Some(height) => format!("this cosigner will sign nothing at or below height {height}"),
        None => "marked as never signed, so this cosigner may sign at any height".to_owned(),
    };
    let ceiling_note = if locked.state.is_none() { SET_CEILING_NOTE } else { "" };
    Outcome::Changed
        .report(&format!("chain {chain}: {outcome}\n{OTHER_SIGNER_WARNING}\n{ceiling_note}"))
}

fn unchanged_watermark(chain: &ChainId, record: &Record) -> Result<Outcome, Failure> {
    let watermark = describe_hrs(record.hrs());
    Outcome::Unchanged.report(&format!("chain {chain}: {watermark}. Nothing was changed\n"))
}

/// Printed for a standalone signer, which has no peers from which to recover a lost ceiling.
const SET_CEILING_NOTE: &str = "If another signer is due to take over at a set height, set the \
     ceiling (again) with `cosigner state ceiling --height N`.\n";

/// The most that `confirm` reads from standard input. No chain ID is longer.
const MAX_ANSWER_BYTES: u64 = 256;

/// Prints a prompt to standard error, and fails unless the next line of standard input equals
/// `expected`. It also fails if the prompt cannot be printed.
pub(in crate::cli) fn confirm(prompt: Arguments<'_>, expected: &str) -> Result<(), Failure> {
    io::stderr().write_fmt(prompt).map_err(|error| {
        Failure::failed(format!("cannot write to standard error: {error}. Nothing was changed"))
    })?;

    let mut answer = Vec::new();
    let mut input = io::stdin().lock().take(MAX_ANSWER_BYTES);
    input.read_until(b'\n', &mut answer).map_err(|error| {
        Failure::failed(format!("cannot read standard input: {error}. Nothing was changed"))
    })?;

    let typed = answer.strip_suffix(b"\n").unwrap_or(&answer);
    if typed.strip_suffix(b"\r").unwrap_or(typed) == expected.as_bytes() {
        Ok(())
    } else {
        // If there was no answer, the cursor is still on the prompt's line.
        note(format_args!(""));
        Err(Failure::refused(format!("the answer was not `{expected}`. Nothing was changed")))
    }
}
