//! `chain export`: hands a key over and writes its final state for the next signer.
//!
//! The state file is written only when every share holder reports the handover, and it covers the
//! highest of their watermarks. If the chain was already paused or handed over, another signer may
//! have signed since. Only the chain can reveal that, so the command also prints a warning.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::proposal::{APPLY_TIMEOUT, Approved, LastSignature, confirm_own, reports};
use super::remove::{is_configured, remove_on_all};
use super::search::vote_after;
use crate::cli::Outcome;
use crate::cli::address::chain_id;
use crate::cli::chains::begin::chosen_key;
use crate::cli::common::files::Output;
use crate::cli::common::rpc::ChainRpc;
use crate::cli::common::script::{POLL_INTERVAL, is_json};
use crate::cli::common::values::{is_valid_signature, now};
use crate::cli::state::{describe_hrs, has_state};
use crate::cli::{Failure, note};
use crate::custody::{ChainAction, ExportError, HolderReport, HolderReports, HolderState};
use crate::fs::shell_quote;
use crate::home::Home;
use crate::privval::VoteEncoding;
use crate::types::{ChainId, Hrs, PublicKey};
use crate::watermark::to_cometbft_state;

/// How long after a handover an export still counts as part of the same run.
const SIMULTANEOUS_EXPORT_WINDOW: Duration = Duration::from_secs(60);

/// Stop signing for a chain and export its final state for the next signer
///
/// Waits for the approvals, hands the key over on every cosigner, and writes their highest state as
/// a CometBFT `priv_validator_state.json`. All cosigners must be online. The file is written only
/// when no cosigner can sign any more, so the next signer may start as soon as this command
/// succeeds. If the command is interrupted, run it again.
///
/// Always write to a new file, never over a node's state file. To reactivate the chain on these
/// cosigners, use `cosigner begin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner chain export --chain-id cosmoshub-4 --remove > state.json

Exit codes: 0 the next signer may start; 1 a cosigner is not responding, or approvals are missing;
3 these cosigners do not have the final state, the file has other content, or you answered no.")]
pub(in crate::cli) struct Args {
    /// Chain ID; optional if the home directory has only one chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// Write to this new file (permissions 0600) instead of standard output (-)
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Also remove the chain from all cosigners, as `cosigner chain remove` does
    #[arg(long)]
    remove: bool,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let (chain, key) = chosen_key(home, args.chain_id.as_ref())?;
    let out = Output::new(args.out.as_deref())?;

    let (mut holders, mut last_signed) = complete_reports(home, &chain)?;
    let was_signing = holders.reports().any(HolderReport::is_unlimited);
    // The text of the state file, if all cosigners had handed the key over before this run.
    let earlier =
        holders.final_state().ok().map(|hrs| state_file(&chain, &key, hrs, &last_signed).1);
    let is_written = has_state(&out, earlier.as_ref())?;

    if !is_written && (!is_configured(home, &chain)? || (is_json() && earlier.is_some())) {
        check_just_handed_over(&chain, &holders)?;
    }

    // No new approval is needed if an earlier run has completed the handover.
    if earlier.is_none() {
        confirm_own(home, &chain, ChainAction::Export)?;
        let mut approved = Approved::new(home, &chain, ChainAction::Export)?;
        if approved.wait()? == Outcome::Pending {
            out.print(&format!(
                "{}DO NOT START another signer. Run this command again to export the state\n",
                approved.waiting_message()
            ))?;
            return Ok(Outcome::Pending);
        }
        (holders, last_signed) = (approved.holders, approved.last_signed);
    }

    let highest = holders.final_state().map_err(|error| export_failure(&chain, &error))?;
    let (hrs, text) = state_file(&chain, &key, highest, &last_signed);
    if let Some(vote) = holders.seen_after(hrs) {
        return Err(later_vote_failure(&chain, vote));
    }
    if !was_signing {
        check_no_later_vote(&chain, hrs, ChainRpc::find(home, &chain, &key, &[])?.as_ref())?;
    }

    if !is_written {
        out.write(text.as_bytes())?;
    }
    note(format_args!("chain {chain} is handed over on all cosigners, at {}.", describe_hrs(hrs)));

    // The state file is valid even if the removal fails, so a failure is only a warning.
    if args.remove && (!is_written || is_configured(home, &chain)?) {
        match remove_on_all(home, &chain) {
            Ok(removed) => note(format_args!("{}", removed.trim_end())),
            Err(Failure { message, .. }) => note(format_args!("WARNING: {message}")),
        }
    }

    // A script installs the state on a change, so only a newly written state counts as one.
    if is_written {
        note(format_args!("The file already has this state. Never copy it over a later one."));
        return Ok(Outcome::Unchanged);
    }
    if args.remove {
        note(format_args!("The next signer may start now, with this state file."));
    } else {
        note(format_args!(
            "The next signer may start now, with this state file. If it is a remote signer, first \
             run `cosigner chain remove --chain-id {chain}`. Until then, these cosigners compete \
             with it for the connection to the node.",
            chain = shell_quote(&chain)
        ));
    }
    Ok(Outcome::Changed)
}

/// Refuses to export the state of an earlier handover, because the next signer may have signed
/// since. It is called where a warning is not enough: with `--json`, because a script reads no
/// warnings, and for a removed chain, which has no RPC to check.
fn check_just_handed_over(chain: &ChainId, holders: &HolderReports) -> Result<(), Failure> {
    let age =
        |report: &HolderReport| Duration::from_millis(now().0.abs_diff(report.handover_epoch));
    if holders.reports().any(|report| age(report) < SIMULTANEOUS_EXPORT_WINDOW) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "chain {chain} was already exported, so its state here may be outdated. Use the \
         state of the signer that ran last. If none has run, use the first export, or run `cosigner \
         state export` on the stopped cosigners"
    )))
}

/// Refuses the export if the chain shows a later vote. Another signer may have used the key since
/// it was paused or handed over, and that signer's state is then the final one.
fn check_no_later_vote(
    chain: &ChainId,
    exported: Option<Hrs>,
    rpc: Option<&ChainRpc>,
) -> Result<(), Failure> {
    if let Some(vote) = vote_after(rpc, exported)? {
        return Err(later_vote_failure(chain, vote));
    }

    note(format_args!(
        "WARNING: the chain was already paused or handed over. If another signer has signed since \
         then, use that signer's state instead of this file."
    ));
    Ok(())
}

fn later_vote_failure(chain: &ChainId, vote: Hrs) -> Failure {
    Failure::refused(format!(
        "chain {chain} is handed over, but its state was not exported, because another signer has \
         since voted at {vote}. Use that signer's state"
    ))
}

/// Fetches the reports. After a handover, it waits for cosigners that are restarting, because the same
/// command on another cosigner may have removed the chain already.
fn complete_reports(
    home: &Home,
    chain: &ChainId,
) -> Result<(HolderReports, LastSignature), Failure> {
    let started = Instant::now();
    loop {
        let (holders, last_signed) = reports(home, chain)?;
        let is_handed_over =
            holders.reports().all(|report| report.state == HolderState::HandedOver);
        match holders.check_complete() {
            Err(ExportError::Unreachable(_))
                if is_handed_over && started.elapsed() < APPLY_TIMEOUT =>
            {
                std::thread::sleep(POLL_INTERVAL);
            }
            Err(error) => return Err(export_failure(chain, &error)),
            Ok(()) => return Ok((holders, last_signed)),
        }
    }
}

/// Returns the exported position and the text of the state file.
///
/// The last signature is included if it is valid and not below any watermark. It lets the node
/// repeat its last vote.
fn state_file(
    chain: &ChainId,
    key: &PublicKey,
    highest: Option<Hrs>,
    last_signed: &LastSignature,
) -> (Option<Hrs>, String) {
    let signed = last_signed.as_ref().and_then(|(sign_bytes, signature)| {
        let (signed_chain, fields) = VoteEncoding::parse_any(&sign_bytes.0).ok()?;
        let is_last = signed_chain == *chain && Some(fields.hrs()) >= highest;
        let pair = (sign_bytes.0.as_slice(), signature.0.as_slice());
        (is_last && is_valid_signature(key, pair.0, pair.1)).then_some((fields.hrs(), pair))
    });

    let hrs = signed.map(|(hrs, _)| hrs).or(highest);
    (hrs, to_cometbft_state(hrs, signed.map(|(_, pair)| pair)))
}

fn export_failure(chain: &ChainId, error: &ExportError) -> Failure {
    let message =
        format!("chain {chain} was not exported, so DO NOT START another signer: {error}");
    match error {
        ExportError::Staged(_) | ExportError::Suspended(_) | ExportError::MayBegin(_) => {
            Failure::refused(message)
        }
        ExportError::NotHandedOver(_) => {
            Failure::failed(format!("{message}. Run `cosigner chain export` again"))
        }
        ExportError::Unreachable(_) | ExportError::SharesChanging => Failure::failed(message),
    }
}

/// Prints the result of an export for `cosigner approve`.
pub(super) fn conclude(chain: &ChainId, holders: &HolderReports) -> Result<String, Failure> {
    holders.final_state().map_err(|error| export_failure(chain, &error))?;
    Ok(format!(
        "chain {chain} is handed over on all cosigners. The waiting `cosigner chain export` now \
         writes the state file\n"
    ))
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};

    use super::*;
    use crate::custody::Bytes;
    use crate::privval::{Fields, Vote, VoteKind, sign_bytes};
    use crate::types::{Height, Round, Timestamp};

    #[test]
    fn a_replicated_signature_is_exported_only_if_it_verifies_and_no_watermark_is_higher() {
        let chain = ChainId::new("c").unwrap();
        let signer = SigningKey::from_bytes(&[3; 32]);
        let key = PublicKey::ed25519(signer.verifying_key().to_bytes());
        let vote = |height| {
            let height = Height::new(height).unwrap();
            let round = Round::new(0).unwrap();
            Fields::Vote(Vote {
                kind: VoteKind::Prevote,
                height,
                round,
                block_id: None,
                timestamp: Timestamp::GO_ZERO,
            })
        };
        let export = |signed_height, by: &SigningKey| {
            let bytes = sign_bytes(&chain, &vote(signed_height));
            let signature = Bytes(by.sign(&bytes).to_bytes().to_vec());
            let (hrs, text) =
                state_file(&chain, &key, Some(vote(5).hrs()), &Some((Bytes(bytes), signature)));
            (hrs.unwrap().height.get(), text.contains("signature"))
        };

        assert_eq!(
            [4, 5, 6].map(|height| export(height, &signer)),
            [(5, false), (5, true), (6, true)]
        );
        assert_eq!(export(6, &SigningKey::from_bytes(&[4; 32])), (5, false));
    }
}
