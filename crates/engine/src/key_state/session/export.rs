//! `chain export`: hands a key over and returns its final state for the next signer.
//!
//! The state file is returned only when every share holder reports the handover, and it covers the
//! highest of their watermarks. If the chain was already paused or handed over, another signer may
//! have signed since. Only the chain can reveal that, so the command also prints a warning.

use std::time::Duration;

use cosigner_core::privval::VoteEncoding;
use cosigner_core::types::{ChainId, Hrs, PublicKey, Signature, Verifier};

use super::proposal::APPLY_TIMEOUT;
use super::{POLL_INTERVAL, Result, Session};
use crate::custody::{Bytes, ChainAction, ExportError, HolderReport, HolderReports, HolderState};
use crate::key_state::CommandFailure::{self, Failed, Refused};
use crate::key_state::Conclusion::{self, Pending};
use crate::key_state::{Prompt, not_served};
use crate::sign_state::to_cometbft_state;

/// How long after a handover an export still counts as part of the same run.
const SIMULTANEOUS_EXPORT_WINDOW: Duration = Duration::from_secs(60);

impl Session<'_> {
    pub(super) async fn export(&self, shows_warnings: bool) -> Result<Conclusion> {
        let chain = self.chain;
        let mut holders = self.complete_reports().await?;
        let key = self.keeper.public_key(chain).await.ok_or_else(|| not_served(chain))?;
        let state_at = |hrs| state_file(chain, &key, hrs, &self.keeper.last_signature(chain));

        let was_signing = holders.reports().any(HolderReport::is_unlimited);
        // The text of the state file, if all cosigners had handed the key over before this run.
        let earlier = holders.final_state().ok().map(|hrs| state_at(hrs).1);
        let was_handed_over = earlier.is_some();
        let is_written = self.ask(Prompt::HasState(earlier)).await?;

        let is_removed = !self.keeper.host.is_configured(chain).await;
        if !is_written && (is_removed || (was_handed_over && !shows_warnings)) {
            self.check_just_handed_over(&holders)?;
        }

        if !was_handed_over {
            self.confirm_action(ChainAction::Export).await?;
            let mut approved = self.approve(ChainAction::Export, None).await?;
            if !approved.wait().await? {
                return Ok(Pending(format!(
                    "{}DO NOT START another signer. Run this command again to export the state\n",
                    approved.waiting_message()
                )));
            }
            holders = approved.holders;
        }

        let highest = holders.final_state().map_err(|error| export_failure(chain, &error))?;
        let (last, text) = state_at(highest);
        if let Some(vote) = holders.seen_after(last) {
            return Err(later_vote_failure(chain, vote));
        }
        if !was_signing {
            self.check_no_later_vote(last, is_removed).await?;
        }
        Ok(Conclusion::Exported { last, state_file: (!is_written).then_some(text) })
    }

    pub(super) async fn approve_export(&self) -> Result<Conclusion> {
        self.confirm_action(ChainAction::Export).await?;
        let approved = self.approve(ChainAction::Export, None).await?;
        approved.conclude(|holders| conclude(self.chain, holders)).await
    }

    /// Refuses to export the state of an earlier handover, because the next signer may have signed
    /// since. It is called where a warning is not enough: with `--json`, because a script reads no
    /// warnings, and for a removed chain, which has no RPC to check.
    fn check_just_handed_over(&self, holders: &HolderReports) -> Result<()> {
        let (chain, now) = (self.chain, self.keeper.host.wall());
        let age =
            |report: &HolderReport| Duration::from_millis(now.0.abs_diff(report.handover_epoch));
        if holders.reports().any(|report| age(report) < SIMULTANEOUS_EXPORT_WINDOW) {
            return Ok(());
        }
        Err(Refused(format!(
            "chain {chain} was already exported, so its state here may be outdated. Use the state \
             of the signer that ran last. If none has run, use the first export, or run `cosigner \
             state export` on the stopped cosigners"
        )))
    }

    /// Refuses the export if the chain shows a later vote. Another signer may have used the key
    /// since it was paused or handed over, and that signer's state is then the final one.
    async fn check_no_later_vote(&self, exported: Option<Hrs>, is_removed: bool) -> Result<()> {
        if !is_removed && let Some(vote) = self.vote_after(exported).await? {
            return Err(later_vote_failure(self.chain, vote));
        }

        self.note("WARNING: the chain was already paused or handed over. If another signer has signed since \
         then, use that signer's state instead of this file.");
        Ok(())
    }

    /// Fetches the reports. After a handover or a restart, it waits for cosigners that are
    /// restarting, because the same command on another cosigner may have removed the chain already.
    async fn complete_reports(&self) -> Result<HolderReports> {
        let started = self.now();
        loop {
            let holders = self.holders().await?;
            let is_handed_over =
                holders.reports().all(|report| report.state == HolderState::HandedOver);
            match holders.check_complete() {
                Err(ExportError::Unreachable(_))
                    if (is_handed_over || self.request.checkpoint.is_some())
                        && self.keeper.elapsed(started) < APPLY_TIMEOUT =>
                {
                    self.sleep(POLL_INTERVAL).await?;
                }
                Err(error) => return Err(export_failure(self.chain, &error)),
                Ok(()) => return Ok(holders),
            }
        }
    }
}

fn later_vote_failure(chain: &ChainId, vote: Hrs) -> CommandFailure {
    Refused(format!(
        "chain {chain} is handed over, but its state was not exported, because another signer has \
         since voted at {vote}. Use that signer's state"
    ))
}

/// Returns the exported position and the text of the state file.
///
/// The last signature is included if it is valid and not below any watermark. It lets the node
/// repeat its last vote.
fn state_file(
    chain: &ChainId,
    key: &PublicKey,
    highest: Option<Hrs>,
    last_signed: &Option<(Bytes, Bytes)>,
) -> (Option<Hrs>, String) {
    let signed = last_signed.as_ref().and_then(|(sign_bytes, signature)| {
        let (signed_chain, fields) = VoteEncoding::parse_any(&sign_bytes.0).ok()?;
        let is_last = signed_chain == *chain && Some(fields.hrs()) >= highest;
        let pair = (sign_bytes.0.as_slice(), signature.0.as_slice());
        let signature = Signature::new(key.algorithm(), pair.1);
        (is_last && Verifier::new(key).ok()?.accepts(pair.0, &signature))
            .then_some((fields.hrs(), pair))
    });

    let hrs = signed.map(|(hrs, _)| hrs).or(highest);
    (hrs, to_cometbft_state(hrs, signed.map(|(_, pair)| pair)))
}

fn export_failure(chain: &ChainId, error: &ExportError) -> CommandFailure {
    let message =
        format!("chain {chain} was not exported, so DO NOT START another signer: {error}");
    match error {
        ExportError::Staged(_)
        | ExportError::Suspended(_)
        | ExportError::MayBegin(_)
        | ExportError::Recovered(_) => Refused(message),
        ExportError::NotHandedOver(_) => {
            Failed(format!("{message}. Run `cosigner chain export` again"))
        }
        ExportError::Unreachable(_) | ExportError::SharesChanging => Failed(message),
    }
}

/// The result of an export for `cosigner approve`.
fn conclude(chain: &ChainId, holders: &HolderReports) -> Result<String> {
    holders.final_state().map_err(|error| export_failure(chain, &error))?;
    Ok(format!(
        "chain {chain} is handed over on all cosigners. The waiting `cosigner chain export` now \
         writes the state file\n"
    ))
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{Fields, Vote, VoteKind, sign_bytes};
    use cosigner_core::types::{Height, Round, Timestamp};
    use ed25519_dalek::{Signer as _, SigningKey};

    use super::*;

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
