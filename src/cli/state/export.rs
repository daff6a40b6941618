//! `state export`: writes the watermark as a CometBFT state file, and hands the chain over.
//!
//! The next signer starts from the exported state, so an export that is too low can cause a double
//! sign. The command therefore requires a disk that the [boot record](crate::watermark::BootRecord)
//! proves to be current, or that the operator vouches for (I8). It marks the chain as handed over
//! before it releases the file.
//!
//! A single cosigner may have missed signatures while it was offline. The operator must export from
//! the other cosigners too, and use the highest state.
//!
//! A [`SettledSignature`] is one that Raft has replicated to this disk.
//!
//! Invariants I2 and I8 are defined in `docs/internals/design.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use cosigner_engine::protocol::SettledSignature;
use cosigner_home::keystore::StoredKeys;
use cosigner_home::rollback::{DiskVerdict, StoppedDisk};
use cosigner_home::{Home, LoadError, LockedState, lock_state};

use super::history_check::check_export;
use super::import::MAX_STATE_FILE_BYTES;
use super::replicated::{replicated_signatures, valid_signatures};
use super::{check_unambiguous_chain, describe_hrs, now, open_disk, select_key, watermark_failure};
use crate::cli::address::chain_id;
use crate::cli::common::files::Output;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::{Failure, Outcome};
use crate::privval::VoteEncoding;
use crate::types::{ChainId, ClusterKey, Hrs, MemberId, PublicKey, Threshold, name_members};
use crate::watermark::{
    KeyEvent, KeyState, Mark, Record, Refusal, Stored, is_floor, peek, to_cometbft_state,
    transition,
};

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
    let (chain, key) = select_key(&locked, args.chain_id.as_ref())?;
    let disk = open_current(home, &locked, chain, args.disk_is_never_restored)?;

    let stored = peek(&home.watermarks(), chain, &key.id());
    let record = stored.map_err(|error| watermark_failure(home, chain, error))?.record;
    // If the operator means another chain that is further ahead, that chain's next signer would
    // start too low.
    let is_ahead = |other: &Stored| other.record.hrs() > record.hrs();
    check_unambiguous_chain(home, args.chain_id.as_ref(), chain, is_ahead)?;

    let replicated = replicated_signatures(&locked, chain, key);
    let (hrs, signed) = state_to_export(chain, key, &record, &replicated);
    let pair = signed.map(|settled| (settled.sign_bytes.as_slice(), settled.signature.as_bytes()));
    let text = to_cometbft_state(hrs, pair);
    let cluster = match locked.settings.node {
        Some(_) => signers_of(home, chain)?,
        None => None,
    };

    let was_handed_over = record.state() == KeyState::HandedOver;
    let is_written = has_state(&out, was_handed_over.then_some(&text))?;

    // Record the handover first, before another signer can start from the file.
    if !is_written {
        hand_over(home, disk, chain, key)?;
        out.write(text.as_bytes())?;
    }

    let notes = export_notes(chain, &record, hrs, signed.is_some(), cluster);
    crate::cli::note(format_args!("{}", notes.trim_end()));
    Ok(Outcome::from_changed(!was_handed_over || matches!(out, Output::New(_))))
}

/// Whether the output already has the `final_state`, with or without its signature. Fails if it has
/// anything else.
pub(in crate::cli) fn has_state(
    out: &Output<'_>,
    final_state: Option<&String>,
) -> Result<bool, Failure> {
    let position = |json: &[u8]| {
        let state: serde_json::Value = serde_json::from_slice(json).ok()?;
        Some(["height", "round", "step"].map(|field| state.get(field).cloned()))
    };
    out.is_written(MAX_STATE_FILE_BYTES, |file| {
        final_state.is_some_and(|wanted| position(file) == position(wanted.as_bytes()))
    })
}

/// Marks the chain as handed over. The cosigner then signs nothing for it until the operator takes
/// it back with the next signer's state.
pub(in crate::cli) fn hand_over(
    home: &Home,
    disk: StoppedDisk<'_>,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<(), Failure> {
    let dir = home.watermarks();
    let file_error = |error| watermark_failure(home, chain, error);
    let stored = peek(&dir, chain, &key.id()).map_err(file_error)?;
    let next = match transition(Some(&stored.record), KeyEvent::HandOver, now()) {
        Err(Refusal::Staged) => {
            return Err(Failure::refused(format!(
                "chain {chain}: the key is still staged, so this cosigner does not know what it \
                 has signed. Use the state of the signer that was used last. If the key is active \
                 on other cosigners, export from them"
            )));
        }
        next => next?,
    };

    KeyUses::from_home(home).warn_of_export(chain, key.id());
    Ok(disk.hand_over(chain, &key.id(), &next)?)
}

/// Opens a disk that is proven to be current, or that is merely unverified and that the operator
/// vouches for. An export from a stale disk, or below another signer's vote, would make the next
/// signer start too low.
pub(in crate::cli) fn open_current<'t>(
    home: &'t Home,
    locked: &'t LockedState,
    chain: &ChainId,
    is_never_restored: bool,
) -> Result<StoppedDisk<'t>, Failure> {
    locked
        .keys
        .get(chain)
        .map_or(Ok(()), |key| super::check_not_recovered(home, chain, &key.id()))?;
    let disk = open_disk(home, locked)?;
    super::warn_of_confirmers(locked);
    let is_standalone = locked.state.is_none();
    if is_standalone {
        disk.check_standalone()?;
    } else {
        check_settled(home, chain)?;
        check_holder(home, locked, chain)?;
        check_generation(home, chain)?;
    }
    check_export(home, locked, chain)?;

    let reason = match disk.verdict() {
        verdict if verdict.proves(chain) => return Ok(disk),
        DiskVerdict::RolledBack(evidence) => format!("this disk was rolled back: {evidence}"),
        DiskVerdict::Lost => {
            "this cosigner's state was lost and has not been recovered yet".to_owned()
        }
        _ if is_never_restored => return Ok(disk),
        _ if is_standalone => return Err(unverified_standalone_failure(chain)),
        _ => "this disk is unverified and may have been restored or copied".to_owned(),
    };
    Err(Failure::refused(format!(
        "chain {chain}: {reason}. A stale export can make the new signer double-sign. Run this \
         cosigner together with its peers until `cosigner status` shows it as ready. Then stop ALL \
         cosigners, export from each again, and discard the earlier exports. If the other \
         cosigners are lost, skip the export and give the new signer a height that the chain has \
         not reached (--state-height). Only if the disk is merely unverified and was never \
         restored, copied or rolled back, add --disk-is-never-restored"
    )))
}

/// Refuses a cosigner without a share of a split key, because only holders learn of signatures.
fn check_holder(home: &Home, locked: &LockedState, chain: &ChainId) -> Result<(), Failure> {
    let cluster = home.cluster()?;
    let cluster_key =
        cluster.keys().get(chain).filter(|cluster_key| cluster_key.threshold.is_some());
    let me = locked.settings.node.as_ref().map(|node| node.id);

    match cluster_key.zip(me) {
        Some((cluster_key, me)) if !cluster_key.verifying_shares.contains_key(&me) => {
            let holders = name_members(cluster_key.verifying_shares.keys());
            Err(Failure::refused(format!(
                "chain {chain}: this cosigner has no share of the key, so it does not know what \
                 was signed. Export from {holders}"
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses a cosigner that has heard of a newer share generation than its own, because it does not
/// learn what is signed with those shares.
fn check_generation(home: &Home, chain: &ChainId) -> Result<(), Failure> {
    let is_outdated = |key: &ClusterKey| {
        let stored = peek(&home.watermarks(), chain, &key.public_key.id());
        stored.is_ok_and(|stored| key.generation < stored.record.min_generation())
    };
    if !home.cluster()?.keys().get(chain).is_some_and(is_outdated) {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "chain {chain}: other cosigners have a newer share generation, and this cosigner does not \
         know what they signed with it. Export from those cosigners"
    )))
}

/// Refuses while the share holders are changing, because the cosigner may not know yet what the
/// previous holders have signed.
fn check_settled(home: &Home, chain: &ChainId) -> Result<(), Failure> {
    let is_split = |key: &ClusterKey| key.threshold.is_some();
    if !home.cluster()?.keys().get(chain).is_some_and(is_split) {
        return Ok(());
    }
    if !StoredKeys::open(&home.keys())
        .and_then(|keys| keys.is_unsettled(chain))
        .map_err(LoadError::from)?
    {
        return Ok(());
    }

    Err(Failure::refused(format!(
        "chain {chain}: a change of the key's share holders is unfinished, so this cosigner may \
         not know what the previous holders signed. Start this cosigner and finish the change \
         before you export. If you began the change with `cosigner reshare`, repeat that command. \
         If the other cosigners are lost, skip the export and give the new signer a height that \
         the chain has not reached (--state-height)"
    )))
}

/// The refusal for a standalone signer whose disk is unverified, because it has not started since
/// the machine booted.
fn unverified_standalone_failure(chain: &ChainId) -> Failure {
    Failure::refused(format!(
        "chain {chain}: this disk has not been verified since the machine booted. If it was \
         restored or copied, it is missing signatures and the new signer could double-sign. Skip \
         the export and give the new signer a height that the chain has not reached \
         (--state-height). Only if this disk was never restored, copied or rolled back, add \
         --disk-is-never-restored"
    ))
}

/// Chooses the height, round and step to export, with the matching signature if it is known.
///
/// This is normally the watermark. A valid signature above the watermark proves that the key has
/// signed there, so it takes precedence (I2).
fn state_to_export<'s>(
    chain: &ChainId,
    key: &PublicKey,
    record: &Record,
    replicated: &'s [SettledSignature],
) -> (Option<Hrs>, Option<&'s SettledSignature>) {
    let verified = valid_signatures(key, replicated);
    let newest = verified.clone().max_by_key(|(hrs, _)| *hrs);
    if let Some((hrs, settled)) = newest.filter(|(hrs, _)| Some(*hrs) > record.hrs()) {
        return (Some(hrs), Some(settled));
    }

    let matches_watermark = |settled: &&SettledSignature| {
        let Some(fields) = record.mark().and_then(Mark::fields) else { return false };
        let mut encodings = VoteEncoding::ALL.iter();
        encodings.any(|encoding| encoding.sign_bytes(chain, fields) == settled.sign_bytes)
    };
    (record.hrs(), verified.map(|(_, settled)| settled).find(matches_watermark))
}

/// The cosigners that can sign for a chain, according to the local member list.
struct Signers {
    threshold: Threshold,
    members: BTreeSet<MemberId>,
    /// The list also has members without a share. They may have received one while this cosigner
    /// was offline.
    may_have_changed: bool,
}

/// Returns the share holders of a split key, or all members with a majority threshold for a whole
/// key.
fn signers_of(home: &Home, chain: &ChainId) -> Result<Option<Signers>, Failure> {
    let cluster = home.cluster()?;
    let all: BTreeSet<MemberId> = cluster.members().keys().copied().collect();

    let split = cluster
        .keys()
        .get(chain)
        .and_then(|key| Some((key.threshold?, key.verifying_shares.keys().copied().collect())));
    let whole = || Some((Threshold::majority(u16::try_from(all.len()).ok()?).ok()?, all.clone()));

    let signers =
        |(threshold, members)| Signers { may_have_changed: members != all, threshold, members };
    Ok(split.or_else(whole).map(signers))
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
fn export_notes(
    chain: &ChainId,
    record: &Record,
    hrs: Option<Hrs>,
    is_signed: bool,
    cluster: Option<Signers>,
) -> String {
    let mut text = format!("chain {chain}: {}\n", describe_hrs(hrs));
    text.push_str(stale_export_warning(record));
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

    if let Some(Signers { threshold, members, may_have_changed }) = cluster {
        let t = threshold.t();
        let n = threshold.n();
        // If the cluster tolerates a malicious cosigner, one report of the handover does not count.
        // The operator must then export from all holders.
        let min_exports = if threshold.required_limit_reports() > 1 {
            n.into()
        } else {
            Threshold::in_every_set(n.into())
        };
        let from = if may_have_changed {
            "from every cosigner in the member list, because the share holders may have \
                     changed"
                .to_owned()
        } else {
            format!("from every cosigner (at least {min_exports} of {})", name_members(&members))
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

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer as _, SigningKey};

    use super::*;
    use crate::privval::{Fields, Vote, VoteKind};
    use crate::types::{Algorithm, Height, Round, Signature, Timestamp, UnixMillis};

    fn chain() -> ChainId {
        ChainId::new("test-chain-1").unwrap()
    }

    fn signer() -> SigningKey {
        SigningKey::from_bytes(&[3; 32])
    }

    fn key() -> PublicKey {
        PublicKey::ed25519(signer().verifying_key().to_bytes())
    }

    fn prevote(height: i64, seconds: i64) -> Fields {
        Fields::Vote(Vote {
            kind: VoteKind::Prevote,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::new(seconds, 0).unwrap(),
        })
    }

    fn record(fields: Fields) -> Record {
        Record::at_mark(Mark::signed(fields), UnixMillis(0))
    }

    fn settled(fields: &Fields) -> SettledSignature {
        let sign_bytes = crate::privval::sign_bytes(&chain(), fields);
        let signature = Signature::new(Algorithm::Ed25519, signer().sign(&sign_bytes).to_bytes());
        SettledSignature { chain: chain(), key: key().id(), sign_bytes, signature }
    }

    fn forged(fields: &Fields) -> SettledSignature {
        SettledSignature {
            signature: Signature::new(Algorithm::Ed25519, [7; 64]),
            ..settled(fields)
        }
    }

    fn export(record: &Record, replicated: &[SettledSignature]) -> (i64, Option<SettledSignature>) {
        let (hrs, signed) = state_to_export(&chain(), &key(), record, replicated);
        (hrs.unwrap().height.get(), signed.cloned())
    }

    #[test]
    fn export_includes_only_a_valid_signature_over_the_recorded_bytes() {
        let own = prevote(5, 1);
        let older = settled(&prevote(4, 1));
        let matching = settled(&own);
        let signatures = [older.clone(), forged(&own), matching.clone()];

        assert_eq!(export(&record(own.clone()), &signatures), (5, Some(matching.clone())));
        for other in [forged(&own), settled(&prevote(5, 2)), older] {
            assert_eq!(export(&record(own.clone()), &[other]), (5, None));
        }
        assert_eq!(
            export(&Record::floor(Height::new(5).unwrap(), UnixMillis(0)), &[matching]),
            (5, None)
        );
    }

    #[test]
    fn export_prefers_a_valid_signature_above_the_watermark() {
        let above = settled(&prevote(7, 1));
        let below = settled(&prevote(6, 1));
        let signatures = [below, above.clone(), forged(&prevote(9, 1))];
        assert_eq!(export(&record(prevote(5, 1)), &signatures), (7, Some(above.clone())));
        assert_eq!(
            export(&Record::never_signed(UnixMillis(0)), &signatures),
            (7, Some(above.clone()))
        );
        assert_eq!(export(&record(prevote(5, 1)), &[forged(&prevote(9, 1))]), (5, None));
    }
}
