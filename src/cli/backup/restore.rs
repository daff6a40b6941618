//! `restore`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::{Manifest, is_restorable, left_out};
use crate::cli::address::chain_id;
use crate::cli::provision::{
    Out, check_absent, check_alone, give_to_service, write_empty_state, write_file,
    write_standalone_state,
};
use crate::cli::share::passphrase::PassphraseArgs;
use crate::cli::state::{confirm, height, now};
use crate::cli::{Failure, note, print};
use crate::config::{NodeSettings, Overrides};
use crate::fs::read_up_to;
use crate::home::{Home, known_members, open_keys, read_certificate_key};
use crate::keystore::{
    BackupEntry, BackupFileError, EntryKind, MAX_BACKUP_BYTES, SealedBackup, StoredKeys,
};
use crate::node::{BackupRecord, ask_statuses};
use crate::ops::{Inventory, InventoryChanges};
use crate::protocol::Identity;
use crate::types::{ChainId, Height, KeyId, Refusal};
use crate::watermark::Record;

const WORD: &str = "restore";

/// Make a home from a file of `cosigner backup`
///
/// The home must have no settings, keys or state. Make sure first that the previous machine can never start again.
///
/// A member of a cluster gets an empty signing state, and recovers it from the other cosigners at its start. Restore one cosigner at a
/// time. This command asks the others whether the backup is obsolete, and says what to do if it is.
///
/// A standalone signer has nobody to ask. Give each chain a height that it has not reached, or --state-later.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner restore --home /var/lib/cosigner cosigner-1.backup
  cosigner restore --home /var/lib/cosigner signer.backup --state-height 21000010
  cosigner restore --home /var/lib/cosigner signer.backup --state-height cosmoshub-4=21000010 --state-later

Exit codes: 0 restored; 1 the disk failed; 2 the file or the passphrase is wrong, or a height is missing; 3 the home is in use, or you
said no. With 2 and 3, nothing is written.")]
pub(in crate::cli) struct Args {
    /// The file that `cosigner backup` has written
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// For a standalone signer: sign nothing at or below this height, which the chain has not reached; once for each chain
    #[arg(long = "state-height", value_name = "[CHAIN=]H", value_parser = chain_height)]
    state_heights: Vec<(Option<ChainId>, Height)>,
    /// For a standalone signer: stage the keys without a height until `cosigner begin`. Use it for a chain that another signer has now
    #[arg(long)]
    state_later: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

fn chain_height(text: &str) -> Result<(Option<ChainId>, Height), String> {
    match text.rsplit_once('=') {
        Some((chain, at)) => {
            Ok((Some(chain_id(chain).map_err(|error| error.to_string())?), height(at)?))
        }
        None => Ok((None, height(text)?)),
    }
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    check_alone(home)?;
    let (manifest, entries) = read(args)?;
    let watermarks = match &manifest.standalone_keys {
        Some(keys) => first_watermarks(keys, args)?,
        None if args.state_later || !args.state_heights.is_empty() => {
            return Err(Failure::usage(
                "this is the backup of a cluster member, which recovers its state from the others: give no height",
            ));
        }
        None => Vec::new(),
    };

    let question = match manifest.standalone_keys {
        Some(_) => {
            "The previous machine, and every other signer of a chain that gets a height, must be stopped permanently."
        }
        None => {
            "The previous machine must be stopped permanently, and no other cosigner's state may be lost or restored."
        }
    };
    confirm(format_args!("{question}\nType {WORD} to continue: "), WORD)?;
    write_home(home, &manifest.record, &entries, &watermarks)?;

    let settings = home.settings(&Overrides::default())?;
    left_out(home, &settings)
        .iter()
        .for_each(|what| note(format_args!("The settings also need {what}")));
    let next = match &settings.node {
        Some(node) => next_step_of_member(home, node, &manifest.record.inventory),
        None => next_step_of_standalone(&watermarks),
    };
    give_to_service(home.root()).map_err(Failure::could_not("change the owner of", home.root()))?;
    print(&next)
}

fn read(args: &Args) -> Result<(Manifest, Vec<BackupEntry>), Failure> {
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::usage(format!("{}: {error}. Nothing was written", args.file.display()))
    };
    let file = File::open(&args.file).and_then(|file| read_up_to(file, MAX_BACKUP_BYTES));
    let file = file
        .map_err(|error| invalid(&error))?
        .ok_or_else(|| invalid(&BackupFileError::NotABackup))?;

    let sealed = SealedBackup::parse(&file).map_err(|error| invalid(&error))?;
    let entries = sealed.open(&args.passphrase.recall()?).map_err(|error| invalid(&error))?;

    let manifest = entries.iter().find(|entry| entry.kind == EntryKind::Manifest);
    let manifest = manifest.and_then(|entry| serde_json::from_slice(&entry.value).ok());
    match manifest.filter(|_| files(&entries).all(|(name, _)| is_restorable(name))) {
        Some(manifest) => Ok((manifest, entries)),
        None => Err(invalid(&BackupFileError::Damaged)),
    }
}

fn files(entries: &[BackupEntry]) -> impl Iterator<Item = (&Path, &[u8])> {
    let files = entries.iter().filter(|entry| entry.kind == EntryKind::File);
    files.map(|entry| (Path::new(OsStr::from_bytes(&entry.name)), entry.value.as_slice()))
}

/// No chain of a standalone signer starts without the operator's word on its state (I2).
fn first_watermarks(
    keys: &BTreeMap<ChainId, [u8; 32]>,
    args: &Args,
) -> Result<Vec<(ChainId, KeyId, Record)>, Failure> {
    let names = || keys.keys().map(ChainId::as_str).collect::<Vec<_>>().join(", ");
    let only = keys.keys().next().filter(|_| keys.len() == 1);

    let mut heights = BTreeMap::new();
    for (chain, height) in &args.state_heights {
        let chain = chain.as_ref().or(only).filter(|chain| keys.contains_key(*chain));
        let chain = chain.ok_or_else(|| {
            Failure::usage(format!("give --state-height CHAIN=H for these chains: {}", names()))
        })?;
        if heights.insert(chain, *height).is_some() {
            return Err(Failure::usage(format!("--state-height is given twice for chain {chain}")));
        }
    }

    let watermark = |(chain, key): (&ChainId, &[u8; 32])| {
        let record = match heights.get(chain) {
            Some(height) => Record::floor(*height, now()),
            None if args.state_later => Record::before_begin(now()),
            None => {
                return Err(Failure::usage(format!(
                    "a backup has no signing state. Give --state-height {chain}=H with a height that the chain has not reached, or \
                     --state-later. Nothing was written"
                )));
            }
        };
        Ok((chain.clone(), KeyId::from_bytes(*key), record))
    };
    keys.iter().map(watermark).collect()
}

/// Writes all of the home, or nothing.
fn write_home(
    home: &Home,
    record: &BackupRecord,
    entries: &[BackupEntry],
    watermarks: &[(ChainId, KeyId, Record)],
) -> Result<(), Failure> {
    let out = Out::make(home.root())?;
    let unfinished = Home::new(&out.unfinished);
    let mut names = BTreeSet::from(["state".to_owned(), BackupRecord::FILE_NAME.to_owned()]);

    for (name, content) in files(entries) {
        let path = unfinished.root().join(name);
        path.parent()
            .map_or(Ok(()), fs::create_dir_all)
            .map_err(Failure::could_not("make the directory of", &path))?;
        write_file(&path, content)?;
        names.extend(name.iter().next().map(|first| first.to_string_lossy().into_owned()));
    }
    record.write(&unfinished).map_err(Failure::could_not("write to", unfinished.root()))?;

    match unfinished.settings(&Overrides::default())?.node {
        Some(node) => {
            let listed =
                unfinished.cluster()?.members().get(&node.id).map(|member| member.certificate);
            let certificate = listed.ok_or_else(|| {
                Failure::usage(format!("the backup's cluster.toml has no member {}", node.id))
            })?;
            StoredKeys::restore(&unfinished.keys(), entries).map_err(Failure::failed)?;
            write_empty_state(&unfinished, node.id, certificate, now())?;
            names.insert("keys".to_owned());
        }
        None => write_standalone_state(&unfinished, watermarks)?,
    }

    check_absent(names.iter().map(|name| home.root().join(name)), "--home")?;
    // The settings last: with them the home is whole.
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|name| name == "cosigner.toml");
    out.finish(&names)
}

fn next_step_of_standalone(watermarks: &[(ChainId, KeyId, Record)]) -> String {
    let line = |(chain, _, record): &(ChainId, KeyId, Record)| match record
        .hrs()
        .filter(|_| !record.awaits_begin())
    {
        Some(hrs) => format!("chain {chain}: heights above {} will be signed\n", hrs.height),
        None => format!(
            "chain {chain}: staged; activate it with `cosigner begin --chain-id {chain} --from-chain`\n"
        ),
    };
    let lines: String = watermarks.iter().map(line).collect();
    format!(
        "{lines}Restored. A backup has no ceiling, and no chain that was added after it. Start the cosigner: systemctl enable --now cosigner\n"
    )
}

fn next_step_of_member(home: &Home, node: &NodeSettings, inventory: &Inventory) -> String {
    const START: &str =
        "Start it, and it recovers its state from the others: systemctl enable --now cosigner";
    let me = node.id;
    match compare_with_peers(home, node, inventory) {
        Ok(None) => format!("Member {me} is restored, and the backup is current. {START}\n"),
        Ok(Some(changes)) => format!(
            "WARNING: member {me} is restored, but the backup is OBSOLETE: since it was made, {changes}.\nTo continue, {}.\n",
            changes.way_forward(me.get())
        ),
        Err(Failure { message, .. }) => format!(
            "Member {me} is restored. Whether the backup is current is not known: {message}.\n{START}\nThen check `cosigner status`.\n"
        ),
    }
}

/// What has changed in the cluster since the backup, as the other cosigners report it.
fn compare_with_peers(
    home: &Home,
    node: &NodeSettings,
    inventory: &Inventory,
) -> Result<Option<InventoryChanges>, Failure> {
    let known = known_members(home)?.ok_or_else(|| Failure::failed("it has no member list"))?;
    let identity = match read_certificate_key(&home.certificate_key()).map_err(Failure::failed)? {
        Some(renewed) => renewed,
        None => {
            let saved = open_keys(home, node)?.identity().map_err(Failure::failed)?;
            Identity::from_bytes(&saved).map_err(Failure::failed)?
        }
    };
    let answers = ask_statuses(&known, &identity).map_err(Failure::failed)?;

    let mut members = answers.iter().flatten().flat_map(|status| &status.members);
    if members.any(|member| member.id == node.id.get() && member.connected) {
        note(format_args!(
            "WARNING: member {} is still running elsewhere. Stop it permanently before you start this one",
            node.id
        ));
    }

    let peers: Vec<&Inventory> =
        answers.iter().flatten().filter_map(|status| status.inventory.as_ref()).collect();
    // The others refuse a certificate that was rotated since, and that of a member that was replaced or removed.
    let is_refused = answers
        .iter()
        .any(|answer| matches!(answer, Err(Some(Refusal::FormerThere | Refusal::UnknownThere(_)))));
    match peers.iter().find_map(|peer| peer.changes_since(inventory)) {
        Some(changes) => Ok(Some(changes)),
        None if is_refused => {
            Ok(Some(InventoryChanges { certificates: true, ..InventoryChanges::default() }))
        }
        None if peers.is_empty() => {
            Err(Failure::failed("no other cosigner of this release answers"))
        }
        None => Ok(None),
    }
}
