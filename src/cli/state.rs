//! `state show`, `state init`, and the other commands on watermarks, a file each.

mod ceiling;
mod export;
mod import;
mod raise;
mod rejoin;
mod remembered;
mod reset;
mod state_path;
mod trust_disk;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::io::{self, BufRead as _, Read as _, Write as _};
use std::time::SystemTime;

use super::Failure;
use super::address::{chain_id, unknown_chain, which_chain};
use crate::config::{ChainSettings, ConfigError, Overrides};
use crate::home::{Home, LoadError, TakenState, consensus_keys, take_state};
use crate::rollback::{StoppedDisk, record_rollback};
use crate::types::{ChainId, Height, Hrs, KeyId, PublicKey, Signature, UnixMillis, Verifier};
use crate::watermark::{self, Fault, FileError, KeyState, Mark, Record, Stored, is_floor, peek};

pub(super) use export::{hand_over, open_current, signed_elsewhere};
pub(super) use import::{Program, read_state_file};
pub(super) use state_path::check_chain;

/// Show or change the watermark (last sign state)
///
/// The watermark is the highest height, round and step that this cosigner has agreed to sign. It
/// prevents double signing. Stop the cosigner before you run any of these commands except `show`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner state show --home /var/lib/cosigner")]
pub(super) enum StateCommand {
    Show(ShowArgs),
    Init(InitArgs),
    Import(import::Args),
    Export(export::Args),
    Raise(raise::Args),
    Ceiling(ceiling::Args),
    Reset(reset::Args),
    TrustDisk(trust_disk::Args),
    Rejoin(rejoin::Args),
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
pub(super) struct ShowArgs {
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
/// Permanently stop every other signer of the key first. The cosigner starts signing as soon as the
/// chain passes H.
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
pub(super) struct InitArgs {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Sign nothing at or below this height, in any round
    #[arg(long, value_name = "H", group = "floor", value_parser = height)]
    height: Option<Height>,
    /// Declare that this key has never signed for this chain, on any signer
    #[arg(long, group = "floor")]
    never_signed: bool,
}

pub(super) fn run(home: &Home, command: &StateCommand) -> Result<(), Failure> {
    let is_older = record_rollback(home);
    match command {
        StateCommand::Show(args) => show(home, args.json, is_older),
        StateCommand::Init(args) => init(home, args),
        StateCommand::Import(args) => import::run(home, args),
        StateCommand::Export(args) => export::run(home, args),
        StateCommand::Raise(args) => raise::run(home, args),
        StateCommand::Ceiling(args) => ceiling::run(home, args),
        StateCommand::Reset(args) => reset::run(home, args),
        StateCommand::TrustDisk(args) => trust_disk::run(home, args),
        StateCommand::Rejoin(args) => rejoin::run(home, args),
    }
}

fn show(home: &Home, json: bool, is_older: bool) -> Result<(), Failure> {
    // Whoever reads that a key waits, or how far it has signed, may start another signer on it.
    if is_older {
        super::note(format_args!(
            "WARNING: this disk was rolled back, so the state below is stale. This cosigner may \
             have been activated or may have signed since. Do not start another signer from this \
             state. Run `cosigner doctor` for the next steps."
        ));
    }
    let keys: BTreeMap<KeyId, PublicKey> = match consensus_keys(home) {
        // Its last chain was taken out: whether that is handed over has to be seen.
        Err(LoadError::Config(ConfigError::NoChain { .. })) if home.watermarks().is_dir() => {
            BTreeMap::new()
        }
        keys => keys?.into_values().map(|key| (key.id(), key)).collect(),
    };
    let found = watermark::list(&home.watermarks())?;
    if json {
        // A home whose last chain was removed has no valid settings, but still has watermarks.
        let settings = home.settings(&Overrides::default());
        let chains = settings.map(|settings| settings.chains).unwrap_or_default();
        let found: Vec<_> = found.iter().map(|one| as_json(one, &keys, &chains)).collect();
        let text = serde_json::Value::from(found);
        super::print(&format!("{text:#}\n"))?;
    } else if found.is_empty() {
        super::print("no watermarks\n")?;
    } else {
        let text: String = found.iter().flatten().map(as_text).collect();
        super::print(&text)?;
    }
    // What can be read was shown; what cannot still is a failure.
    let unusable: Vec<String> =
        found.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    let which = match unusable.len() {
        0 => return Ok(()),
        1 => "a watermark".to_owned(),
        several => format!("{several} watermarks"),
    };
    Err(Failure::refused(format!("{which} cannot be used:\n{}", unusable.join("\n"))))
}

fn as_json(
    one: &Result<Stored, FileError>,
    keys: &BTreeMap<KeyId, PublicKey>,
    chains: &[ChainSettings],
) -> serde_json::Value {
    let stored = match one {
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
        "key_state": stored.record.state().code(),
        "ceiling": stored.record.ceiling().map(Height::get),
        "writes": stored.seq,
        "at_unix_ms": stored.record.at().0,
    })
}

fn as_text(stored: &Stored) -> String {
    let Stored { chain, key, record, .. } = stored;
    let mut lines = vec![format!("chain {chain}, key {key}")];
    match record.state() {
        KeyState::Staged => lines.push(format!("staged: {AWAITS_BEGIN}")),
        KeyState::LeftOut | KeyState::HandedOver => {
            lines.extend([described(record.mark()), HANDED_OVER.to_owned()]);
        }
        suspended @ KeyState::Suspended(_) => {
            lines.extend([described(record.mark()), format!("{suspended}: {SUSPENDED}")]);
        }
        active => lines.extend([described(record.mark()), active.to_string()]),
    }
    if let Some(ceiling) = record.set_ceiling() {
        lines.push(format!("ceiling {ceiling}, nothing above this height is signed"));
    }
    lines.join("\n  ") + "\n"
}

/// A watermark for people, and whether its content is known.
pub(super) fn described(mark: Option<&Mark>) -> String {
    let text = words(mark.map(Mark::hrs));
    match mark {
        Some(mark) if mark.fields().is_none() && !is_floor(mark.hrs()) => {
            format!("{text}, signed content unknown")
        }
        _ => text,
    }
}

/// A watermark for people.
pub(super) fn words(hrs: Option<Hrs>) -> String {
    match hrs {
        None => "never signed".to_owned(),
        Some(hrs) if is_floor(hrs) => {
            format!("watermark {}/max, nothing at or below this height is signed", hrs.height)
        }
        Some(hrs) => format!("watermark {hrs}"),
    }
}

/// The chain that was named; else the only one that is served, or that there is.
fn key_of<'c>(
    taken: &'c TakenState,
    named: Option<&ChainId>,
) -> Result<(&'c ChainId, &'c PublicKey), Failure> {
    let keys = &taken.keys;
    let only = match (taken.settings.chains.as_slice(), keys.len()) {
        ([served], _) => Some(&served.id),
        (_, 1) => keys.keys().next(),
        _ => None,
    };
    let chain = named.or(only).ok_or_else(|| which_chain(keys.keys()))?;
    keys.get_key_value(chain).ok_or_else(|| {
        let mut unknown = unknown_chain(chain, keys.keys());
        if taken.state.is_none() {
            unknown.message.push_str(
                ". If the chain was removed, first add its [[chain]] table back to cosigner.toml",
            );
        }
        unknown
    })
}

/// Refuses the `chain` that [`key_of`] has chosen, if none was named and the home has the watermark of another one for which that
/// `would_harm`: the operator may mean the chain that he has taken out.
pub(super) fn check_meant(
    home: &Home,
    named: Option<&ChainId>,
    chain: &ChainId,
    would_harm: impl Fn(&Stored) -> bool,
) -> Result<(), Failure> {
    let all: Vec<Stored> = watermark::list(&home.watermarks())?.into_iter().flatten().collect();
    if named.is_none() && all.iter().any(|other| other.chain != *chain && would_harm(other)) {
        let chains: BTreeSet<&ChainId> = all.iter().map(|it| &it.chain).collect();
        return Err(which_chain(chains.into_iter()));
    }
    Ok(())
}

/// A watermark file that cannot be used, with the command that mends it.
fn refused(home: &Home, chain: &ChainId, source: FileError) -> Failure {
    let (chain, home) = (chain.clone(), home.root().to_owned());
    LoadError::Watermark { chain, home, source: Box::new(source) }.into()
}

/// Whether a signature is one of this key. A key that cannot be one has made none.
pub(super) fn verifies(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    let signature = Signature::new(key.algorithm(), signature);
    Verifier::new(key).is_ok_and(|verifier| verifier.accepts(message, &signature))
}

/// What to do at the other cosigners of a cluster, if there are any.
fn if_member<'t>(taken: &TakenState, text: &'t str) -> &'t str {
    if taken.settings.node.is_some() { text } else { "" }
}

/// What is said of a chain that another signer may have signed for since.
pub(super) const TAKEN_BACK: &str = "WARNING: this chain was handed over, staged or suspended, and \
     is now active. If another signer is still running, starting this cosigner can cause a \
     DOUBLE SIGN. In that case, remove the chain from cosigner.toml and start the cosigner once \
     without it, even if no chain is left.";

/// What is said of a watermark that is made in the place of one that may have known of another signer.
const MAY_BE_ELSEWHERE: &str = "WARNING: this watermark has no record of any other signer. If \
     another signer has taken over this chain or has not stopped yet, starting this cosigner can \
     cause a DOUBLE SIGN. In that case, remove the chain from cosigner.toml and start the cosigner \
     once without it, even if no chain is left.";

pub(super) const AWAITS_BEGIN: &str =
    "nothing is signed until you activate the key with `cosigner begin`";

const SUSPENDED: &str =
    "that block has a vote that the cosigners have no record of. See `cosigner resume --help`";

const HANDED_OVER: &str = "handed over to another signer. Nothing is signed. To take it back, \
     permanently stop that signer first, then pass its final state to `cosigner begin`";

/// What comes after a command that has written a member's watermark.
const ASKS_NEXT: &str = "At its next start, this cosigner runs state recovery, as after a reboot. \
     Enough other cosigners must be online then.\n";

/// Opens the disk for a command that writes to it, and warns if a boot record is out of its reach.
pub(super) fn open_disk<'t>(
    home: &'t Home,
    taken: &'t TakenState,
) -> Result<StoppedDisk<'t>, Failure> {
    let disk = StoppedDisk::open(home, taken)?;
    if disk.misses_boot_record() {
        crate::cli::note(format_args!("{WITNESS_IS_ELSEWHERE}"));
    }
    Ok(disk)
}

const WITNESS_IS_ELSEWHERE: &str = "cosigner: cannot find the boot record of this cosigner's last \
     start. If the cosigner runs in a container with a mount for the boot record, give this \
     command the same mount and RUNTIME_DIRECTORY. Otherwise a disk image taken before this \
     command is accepted as current until the machine reboots.";

fn init(home: &Home, args: &InitArgs) -> Result<(), Failure> {
    let taken = take_state(home)?;
    let (chain, key) = key_of(&taken, args.chain_id.as_ref())?;
    let record = match args.height {
        Some(height) => Record::floor(height, now()),
        None => Record::never_signed(now()),
    };
    let disk = open_disk(home, &taken)?;
    // An existing watermark has a refusal of its own.
    if peek(&home.watermarks(), chain, &key.id())
        .is_err_and(|it| matches!(it.fault, Fault::Missing))
    {
        remembered::check_written(home, &taken, (chain, &key.id()), record.hrs())?;
    }
    disk.init(chain, &key.id(), &record)?;
    // This is how a standalone signer gets a chain that was added to its settings by hand.
    super::network::warn_of_limits(chain);
    super::warn(&super::network::setting_warnings(&taken.settings.chains));
    let at = match args.height {
        Some(height) => format!("this cosigner will sign nothing at or below height {height}"),
        None => "marked as never signed, so this cosigner may sign at any height".to_owned(),
    };
    let ceiling = if taken.state.is_none() { SET_CEILING_AGAIN } else { "" };
    super::print(&format!("chain {chain}: {at}\n{MAY_BE_ELSEWHERE}\n{ceiling}"))
}

/// Of a watermark that a node alone has made anew.
const SET_CEILING_AGAIN: &str = "If another signer is due to take over at a set height, set the \
     ceiling (again) with `cosigner state ceiling --height N`.\n";

/// This machine's wall clock.
pub(super) fn now() -> UnixMillis {
    SystemTime::now().into()
}

/// For clap: a height, from 1; "nothing signed yet" has a flag of its own.
pub(super) fn height(text: &str) -> Result<Height, String> {
    match text.parse::<i64>().map(Height::new) {
        Ok(Ok(height)) if height.get() > 0 => Ok(height),
        _ => Err(format!(
            "a height must be a number from 1 to {}, in digits only. If the key has never signed, \
             use --never-signed where the command offers it",
            i64::MAX
        )),
    }
}

/// What is read of an answer; no chain id is longer.
const LONGEST_ANSWER_BYTES: u64 = 256;

/// Says what will happen, and reads a line of standard input, which must be the word. Nothing happens if nobody can read that.
pub(in crate::cli) fn confirm(what: Arguments<'_>, expected: &str) -> Result<(), Failure> {
    io::stderr().write_fmt(what).map_err(|why| {
        Failure::failed(format!("cannot write to standard error: {why}. Nothing was changed"))
    })?;
    let mut answer = Vec::new();
    let mut input = io::stdin().lock().take(LONGEST_ANSWER_BYTES);
    input.read_until(b'\n', &mut answer).map_err(|why| {
        Failure::failed(format!("cannot read standard input: {why}. Nothing was changed"))
    })?;
    let typed = answer.strip_suffix(b"\n").unwrap_or(&answer);
    if typed.strip_suffix(b"\r").unwrap_or(typed) == expected.as_bytes() {
        Ok(())
    } else {
        // Without an answer, the prompt's line has not ended.
        crate::cli::note(format_args!(""));
        Err(Failure::refused(format!("the answer was not `{expected}`. Nothing was changed")))
    }
}
