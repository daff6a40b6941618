//! `restore`: recreates a home directory from a backup.
//!
//! The command cannot verify that the previous machine is permanently stopped, so the operator must
//! confirm that.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use cosigner_daemon::{BackupRecord, ask_statuses};
use cosigner_home::Home;
use cosigner_home::commands::backup::{OpenedBackup, external_requirements, invalid_backup};
use cosigner_home::commands::provision::check_home_unused;
use cosigner_home::commands::rotation::current_identity;
use cosigner_home::config::{CosignerSettings, Overrides};
use cosigner_home::keystore::{BackupFileError, KDF_MEMORY_KIB, MAX_BACKUP_BYTES};
use cosigner_home::load::known_members;
use cosigner_monitor::{Inventory, InventoryChanges};
use zeroize::Zeroizing;

use crate::cli::address::chain_id;
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::values::parse_height;
use crate::cli::keys::share::passphrase::PassphraseArgs;
use crate::cli::provision::give_to_service;
use crate::cli::run::supervisor::start_command;
use crate::cli::state::confirm;
use crate::cli::{Failure, Outcome, note};
use crate::fs::{read_up_to, shell_quote};
use crate::types::{ChainId, Height, KeyId, MemberId, Refusal, members_and_verb, text_of};
use crate::watermark::Record;

const CONFIRMATION_WORD: &str = "restore";

/// Room for the lines that precede a backup on standard input.
const MAX_PREAMBLE_BYTES: usize = 2048;

/// Restore a home directory from a backup
///
/// Make sure first that the previous machine can never start again. The home directory must not
/// contain settings, keys or state.
///
/// A cosigner in a cluster gets an empty signing state and recovers it from its peers when it
/// starts. If several cosigners have lost their state, run `cosigner state recover-cluster` first.
/// This command asks the peers whether the backup is obsolete, and prints the next steps if it is.
///
/// A standalone signer has no peers to recover from. For each chain, set --state-height to a height
/// that the chain has not reached, or use --state-later.
///
/// If FILE is `-`, standard input must contain a line with the word `restore` as your confirmation,
/// a line with the passphrase (unless you use --passphrase-file), and then the backup.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner restore --home /var/lib/cosigner cosigner-1.backup
  cosigner restore --home /var/lib/cosigner signer.backup --state-height 21000010
  cosigner restore --home /var/lib/cosigner signer.backup --state-height cosmoshub-4=21000010 --state-later

Exit codes: 0 restored; 1 disk error; 2 wrong file or passphrase, or a height is missing; 3 the home
directory is in use, or you did not confirm. With codes 2 and 3, nothing is written.")]
pub(in crate::cli) struct Args {
    /// Read this file, written by `cosigner backup`, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Sign nothing at or below this height (standalone signer only). Give one per chain, and use a
    /// height that the chain has not reached
    #[arg(long = "state-height", value_name = "[CHAIN=]H", value_parser = chain_height)]
    state_heights: Vec<(Option<ChainId>, Height)>,
    /// Stage keys that have no --state-height until `cosigner begin` (standalone signer only). Use
    /// this if another signer is now signing for the chain
    #[arg(long)]
    state_later: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

fn chain_height(text: &str) -> Result<(Option<ChainId>, Height), String> {
    match text.rsplit_once('=') {
        Some((chain, height)) => {
            Ok((Some(chain_id(chain).map_err(|error| error.to_string())?), parse_height(height)?))
        }
        None => Ok((None, parse_height(text)?)),
    }
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    check_home_unused(home)?;
    let is_piped = args.file == Path::new("-");
    let backup = if is_piped { read_piped(args)? } else { read_file(args)? };
    let restore = backup.plan(&args.state_heights, args.state_later, home.now())?;

    let question = if restore.is_standalone() {
        "This restore can cause a DOUBLE SIGN unless both of these are true:\n  - The previous \
         machine is permanently stopped.\n  - Every other signer of a chain that you gave a \
         --state-height is permanently stopped."
    } else {
        "This restore can cause a DOUBLE SIGN unless both of these are true:\n  - The previous \
         machine is permanently stopped.\n  - No other cosigner's state is lost or rolled back, \
         or you will run `cosigner state recover-cluster` next."
    };
    let ask = || {
        if is_piped {
            note(format_args!("{question}\nYou confirmed both on standard input."));
            Ok(())
        } else {
            confirm(
                format_args!("{question}\nAre both true? Type {CONFIRMATION_WORD} to confirm: "),
                CONFIRMATION_WORD,
            )
        }
    };
    restore.write(home, ask, (BackupRecord::FILE_NAME, BackupRecord::write), HOOKS)?;

    let settings = home.settings(&Overrides::default())?;
    for requirement in external_requirements(home, &settings) {
        note(format_args!("The settings also need {requirement}"));
    }

    let next_step = match &settings.node {
        Some(node) => next_step_of_member(home, node, &restore.record().inventory),
        None => next_step_of_standalone(restore.watermarks()),
    };
    give_to_service(home.root()).map_err(Failure::could_not("change the owner of", home.root()))?;
    Outcome::Changed.report(&next_step)
}

fn read_file(args: &Args) -> Result<OpenedBackup<BackupRecord>, Failure> {
    let source = args.file.display().to_string();
    let backup = read_all(&source, File::open(&args.file), MAX_BACKUP_BYTES)?;
    OpenedBackup::decrypt(&source, &backup, KDF_MEMORY_KIB, || args.passphrase.read_existing())
}

/// Reads the confirmation, the passphrase and the backup from standard input, which is the only
/// stream that `kubectl exec` passes in. The backup's checksum detects truncated input.
fn read_piped(args: &Args) -> Result<OpenedBackup<BackupRecord>, Failure> {
    const SOURCE: &str = "standard input";
    // `Stdin` would keep a copy of the passphrase in its buffer.
    let stdin = io::stdin().as_fd().try_clone_to_owned().map(File::from);
    let input = read_all(SOURCE, stdin, MAX_PREAMBLE_BYTES + MAX_BACKUP_BYTES)?;

    let Some((CONFIRMATION_WORD, rest)) = split_line(&input) else {
        return Err(Failure::refused(format!(
            "the first line of {SOURCE} was not `{CONFIRMATION_WORD}`. See `cosigner restore \
             --help`. Nothing was written"
        )));
    };
    if args.passphrase.has_file() {
        return OpenedBackup::decrypt(SOURCE, rest, KDF_MEMORY_KIB, || {
            args.passphrase.read_existing()
        });
    }

    let (passphrase, backup) = split_line(rest)
        .ok_or_else(|| invalid_backup(SOURCE, "the second line must be the passphrase"))?;
    OpenedBackup::decrypt(SOURCE, backup, KDF_MEMORY_KIB, || {
        Ok(Zeroizing::new(passphrase.to_owned()))
    })
}

/// Returns the first line as text, and the bytes that follow it.
fn split_line(input: &[u8]) -> Option<(&str, &[u8])> {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    Some((text_of(parts.next()?).ok()?.trim_end_matches('\r'), parts.next()?))
}

fn read_all(
    source: &str,
    file: io::Result<File>,
    limit: usize,
) -> Result<Zeroizing<Vec<u8>>, Failure> {
    file.and_then(|file| read_up_to(file, limit))
        .map_err(|error| invalid_backup(source, error))?
        .ok_or_else(|| invalid_backup(source, BackupFileError::NotABackup))
}

fn next_step_of_standalone(watermarks: &[(ChainId, KeyId, Record)]) -> String {
    let line = |(chain, _, record): &(ChainId, KeyId, Record)| match record.hrs() {
        Some(hrs) if !record.is_staged() => {
            format!("chain {chain}: heights above {} will be signed\n", hrs.height)
        }
        _ => format!(
            "chain {chain}: staged; activate it with `cosigner begin --chain-id {quoted_chain} \
             --from-chain`\n",
            quoted_chain = shell_quote(&chain)
        ),
    };

    let lines: String = watermarks.iter().map(line).collect();
    format!(
        "{lines}Restored. The backup does not include ceilings, or chains that were added after it \
         was made.\n\
         Start the cosigner: {}\n",
        start_command()
    )
}

fn next_step_of_member(home: &Home, node: &CosignerSettings, inventory: &Inventory) -> String {
    let me = node.id;
    let comparison = compare_with_peers(home, node, inventory);

    // A peer that is offline or recovering may have been lost too.
    let doubt = match &comparison {
        Ok((_, doubtful)) if doubtful.is_empty() => None,
        Ok((_, doubtful)) => {
            Some(format!("{} unreachable or recovering. ", members_and_verb(doubtful, "is", "are")))
        }
        Err(_) => Some(String::new()),
    };
    let next = doubt.map_or_else(
        || "To continue,".to_owned(),
        |doubt| {
            format!(
                "WARNING: {doubt}If several cosigners were lost, start none of them, and see \
                 docs/recovery.md#recover-the-cluster.\n\
                 If no other cosigner was lost,"
            )
        },
    );
    let start =
        format!("{next} start it to recover its state from its peers: {}\n", start_command());

    match comparison.map(|(age, _)| age) {
        Ok(BackupAge::Current) => {
            format!("Cosigner {me} is restored, and the backup is current.\n{start}")
        }
        Ok(BackupAge::HasRemovedChains(chains)) => {
            chains.iter().fold(format!("Cosigner {me} is restored.\n{start}"), |text, chain| {
                format!(
                    "{text}The other cosigners no longer serve chain {chain}. After the start, run \
                     `cosigner chain remove --chain-id {quoted_chain}` here.\n",
                    quoted_chain = shell_quote(&chain)
                )
            })
        }
        Ok(BackupAge::Obsolete(changes)) => format!(
            "WARNING: cosigner {me} is restored, but the backup is OBSOLETE. Since it was made, \
             {changes}.\n\
             {next} {}.\n",
            changes.remedy(me.get())
        ),
        Err(Failure { message, .. }) => format!(
            "Cosigner {me} is restored. Could not check whether the backup is current: {message}.\n\
             {start}"
        ),
    }
}

enum BackupAge {
    Current,
    /// The backup works, but its settings have chains that no peer serves.
    HasRemovedChains(Vec<ChainId>),
    Obsolete(InventoryChanges),
}

/// Asks the peers what has changed in the cluster since the backup was made. Also returns the peers
/// that have not shown that they have their state.
fn compare_with_peers(
    home: &Home,
    node: &CosignerSettings,
    inventory: &Inventory,
) -> Result<(BackupAge, Vec<MemberId>), Failure> {
    let known = known_members(home)?
        .ok_or_else(|| Failure::failed("the home directory has no member list"))?;
    let identity = current_identity(home, node)?;

    let answers = ask_statuses(&known, &identity).map_err(Failure::failed)?;

    let mut members = answers.iter().flatten().flat_map(|status| &status.members);
    if members.any(|member| member.id == node.id.get() && member.connected) {
        note(format_args!(
            "WARNING: cosigner {} is still running elsewhere. Stop that instance permanently \
             before you start the restored cosigner.",
            node.id
        ));
    }

    let peers: Vec<&Inventory> =
        answers.iter().flatten().filter_map(|status| status.inventory.as_ref()).collect();
    // The peers refuse a certificate that has since been rotated, or that belongs to a replaced or
    // removed member.
    let is_refused = answers
        .iter()
        .any(|answer| matches!(answer, Err(Some(Refusal::FormerThere | Refusal::UnknownThere(_)))));
    let age = match peers.iter().find_map(|peer| peer.changes_since(inventory)) {
        Some(changes) => Ok(BackupAge::Obsolete(changes)),
        None if is_refused => Ok(BackupAge::Obsolete(InventoryChanges {
            certificates: true,
            ..InventoryChanges::default()
        })),
        None if peers.is_empty() => Err(Failure::failed(
            "the other cosigners are unreachable, are running an older release, or have new \
             certificates from a cluster recovery",
        )),
        None => {
            let chains = home.settings(&Overrides::default())?.chains.into_iter();
            let is_removed = |id: &ChainId| {
                answers.iter().flatten().all(|status| status.chain(id.as_str()).is_none())
            };
            let removed: Vec<ChainId> = chains.map(|chain| chain.id).filter(is_removed).collect();
            Ok(if removed.is_empty() {
                BackupAge::Current
            } else {
                BackupAge::HasRemovedChains(removed)
            })
        }
    }?;

    let has_state = |member: MemberId| {
        let mut statuses = answers.iter().flatten();
        statuses.any(|status| status.node_id == member.get() && status.recovery.is_none())
    };
    let others = known.cluster.members().keys().copied().filter(|member| *member != node.id);
    Ok((age, others.filter(|member| !has_state(*member)).collect()))
}
