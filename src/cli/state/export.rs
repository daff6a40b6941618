//! `state export`: the arguments, the output and the notes. [`export`] decides and writes.

use std::path::PathBuf;

use cosigner_daemon::commands::stopped_home;
use cosigner_home::Home;
use cosigner_home::commands::state::{Export, Signers, describe_hrs, export};
use cosigner_home::load::lock_state;

use crate::cli::address::chain_id;
use crate::cli::common::files::Output;
use crate::cli::common::hooks::HOOKS;
use crate::cli::{Failure, Outcome, note};
use crate::types::{ChainId, name_members};
use crate::watermark::{KeyState, Record, is_floor};

/// Export the watermark as CometBFT's `priv_validator_state.json`
///
/// Use the file to go back to a node that signs locally, or to migrate to another signer that reads
/// this format. It includes the last sign bytes only if this cosigner also has their signature.
/// Read the notes on standard error. For running cosigners, use `cosigner chain export` instead.
///
/// In a cluster, export from every cosigner and use the file with the highest height, round and
/// step. A single cosigner may have been offline while the others signed.
///
/// The export marks the chain as handed over, and this cosigner stops signing for it. To take the
/// chain back, permanently stop every signer that received the file. Then record what was signed
/// since with `cosigner state import` or `cosigner state raise`. If nothing was, import the
/// exported file.
///
/// A restored or copied disk is missing signatures, so the export is refused unless the disk is
/// proven to be current. After a reboot, for example, start the cosigner once so that it runs state
/// recovery. Then stop all cosigners and export from each again. Discard the files exported before
/// that start. If the other cosigners are lost, skip the export and give the new signer a height
/// that the chain has not reached (`--state-height`).
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner state export --home /var/lib/cosigner --chain-id cosmoshub-4 --out priv_validator_state.json

Stop all cosigners first, and keep them stopped. If an exported cosigner starts again, it can hand
the chain over on all of them. A node that used a remote signer has a state file at height 0.
Replace it with the exported file BEFORE you put the key file back.")]
pub(in crate::cli) struct Args {
    /// Select the chain (optional if the home directory has only one)
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Write to this new file (permissions 0600) instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Export from an unverified disk. Use only if it was never restored, copied or rolled back
    #[arg(long)]
    disk_is_never_restored: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let out = Output::new(args.out.as_deref())?;
    let locked = lock_state(home)?;
    let stopped = stopped_home(home, &locked, note);

    let exported = export(
        stopped,
        args.chain_id.as_ref(),
        args.disk_is_never_restored,
        &out.destination(),
        HOOKS.warn_of_export,
    )?;
    let was_handed_over = exported.record.state() == KeyState::HandedOver;

    let notes = export_notes(exported);
    note(format_args!("{}", notes.trim_end()));
    Ok(Outcome::from_changed(!was_handed_over || matches!(out, Output::New(_))))
}

/// Returns a warning for the export if another signer may have signed since this record, and
/// otherwise an empty string.
pub(in crate::cli) const fn stale_export_warning(record: &Record) -> &'static str {
    match record.ceiling() {
        Some(_) => {
            "WARNING: this chain was already handed over, or has a ceiling. If another signer has \
             signed since, do NOT use this export. Use that signer's state, or a height that the \
             chain has not reached.\n"
        }
        None => "",
    }
}

/// Explains what the exported file contains and what the operator must do next.
fn export_notes(Export { chain, record, hrs, is_signed, cluster }: Export<'_>) -> String {
    let mut text = format!("chain {chain}: {}\n", describe_hrs(hrs));
    text.push_str(stale_export_warning(&record));
    if hrs > record.hrs() {
        text.push_str(
            "The export uses a signature replicated from the other cosigners, because this \
             cosigner's own watermark is lower.\n",
        );
    }

    text.push_str(match (hrs, is_signed) {
        (None, _) => "The key has never signed, so the file is the same as for a new validator.\n",
        (Some(_), true) => "The file includes the last signature and its sign bytes.\n",
        (Some(hrs), false) if is_floor(hrs) => {
            "Round 2147483647 and step 3 make CometBFT refuse everything at or below this height. \
             It signs again from the next height.\n"
        }
        (Some(_), false) => {
            "The file has no sign bytes, because this cosigner does not have their signature. \
             CometBFT will refuse to sign this exact step again (\"no SignBytes found\") and \
             continue from the next step.\n"
        }
    });

    if let Some(signers) = cluster {
        let Signers { threshold, ref members, may_have_changed } = signers;
        let t = threshold.t();
        let n = threshold.n();
        let min_exports = signers.min_exports();
        let from = if may_have_changed {
            "from every cosigner in the member list, because the share holders may have \
                     changed"
                .to_owned()
        } else {
            format!("from every cosigner (at least {min_exports} of {})", name_members(members))
        };
        text.push_str(&format!(
            "Any {t} of {n} cosigners can sign, so this cosigner may not have the last signature. \
             Export {from}. Use the file with the highest height, round and step. If the exports \
             list different cosigners, export from every cosigner that any of them lists. A \
             cosigner that you do not export from must NEVER start again.\n"
        ));
    }

    text.push_str(
        "Keep this cosigner stopped. The new signer will not know about anything signed after this \
         export. The chain is now handed over, so this cosigner signs nothing for it until you \
         take it back with `cosigner begin`, `cosigner state import` or `cosigner state raise`.\n",
    );
    text
}
