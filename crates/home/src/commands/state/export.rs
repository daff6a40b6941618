//! `state export`: writes the watermark as a CometBFT state file, and hands the chain over.
//!
//! The next signer starts from the exported state, so an export that is too low can cause a double
//! sign. The command therefore requires a disk that the boot record proves to be current, or that
//! the operator vouches for (I8). It marks the chain as handed over before it releases the file.
//!
//! A single cosigner may have missed signatures while it was offline. The operator must export from
//! the other cosigners too, and use the highest state.
//!
//! A [`SettledSignature`] is one that Raft has replicated to this disk.
//!
//! Invariants I2 and I8 are defined in `docs/internals/design.md`.

use std::collections::BTreeSet;

use cosigner_core::privval::VoteEncoding;
use cosigner_core::types::{ChainId, Hrs, KeyId, MemberId, PublicKey, Threshold};
use cosigner_core::watermark::{KeyState, Mark, Record, Stored, peek};
use cosigner_engine::protocol::SettledSignature;
use cosigner_engine::sign_state::to_cometbft_state;

use super::StoppedHome;
use super::current_disk::open_current;
use super::disk::watermark_failure;
use super::file::MAX_STATE_FILE_BYTES;
use super::replicated::{replicated_signatures, valid_signatures};
use super::select::{check_unambiguous_chain, select_key};
use crate::commands::destination::Destination;
use crate::directory::Home;
use crate::failure::Failure;

/// The result of [`export`].
pub struct Export<'t> {
    pub chain: &'t ChainId,
    /// The record before the handover.
    pub record: Record,
    /// The exported state.
    pub hrs: Option<Hrs>,
    /// Whether the file includes a signature.
    pub is_signed: bool,
    pub cluster: Option<Signers>,
}

/// Hands the chain over, and writes its state to `out`. `warn` is called just before the handover.
pub fn export<'t>(
    stopped: StoppedHome<'t>,
    named: Option<&ChainId>,
    is_never_restored: bool,
    out: &Destination<'_>,
    warn: impl FnOnce(&Home, &ChainId, KeyId),
) -> Result<Export<'t>, Failure> {
    let StoppedHome { home, locked, .. } = stopped;
    let (chain, key) = select_key(locked, named)?;
    let disk = open_current(stopped, chain, is_never_restored)?;

    let stored = peek(&home.watermarks(), chain, &key.id());
    let record = stored.map_err(|error| watermark_failure(home, chain, error))?.record;
    // If the operator means another chain that is further ahead, that chain's next signer would
    // start too low.
    let is_ahead = |other: &Stored| other.record.hrs() > record.hrs();
    check_unambiguous_chain(home, named, chain, is_ahead)?;

    let replicated = replicated_signatures(stopped, chain, key);
    let (hrs, signed) = state_to_export(chain, key, &record, &replicated);
    let pair = signed.map(|settled| (settled.sign_bytes.as_slice(), settled.signature.as_bytes()));
    let text = to_cometbft_state(hrs, pair);
    let cluster = match locked.settings.node {
        Some(_) => signers_of(home, chain)?,
        None => None,
    };

    let was_handed_over = record.state() == KeyState::HandedOver;
    let is_written = has_state(out, was_handed_over.then_some(&text))?;

    // Record the handover first, before another signer can start from the file.
    if !is_written {
        disk.hand_over(key, || warn(home, chain, key.id()))?;
        out.write(text.as_bytes())?;
    }
    Ok(Export { chain, record, hrs, is_signed: signed.is_some(), cluster })
}

/// Whether the output already has the `final_state`, with or without its signature. Fails if it has
/// anything else.
pub fn has_state(out: &Destination<'_>, final_state: Option<&String>) -> Result<bool, Failure> {
    let position = |json: &[u8]| {
        let state: serde_json::Value = serde_json::from_slice(json).ok()?;
        Some(["height", "round", "step"].map(|field| state.get(field).cloned()))
    };
    out.is_written(MAX_STATE_FILE_BYTES, |file| {
        final_state.is_some_and(|wanted| position(file) == position(wanted.as_bytes()))
    })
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
pub struct Signers {
    pub threshold: Threshold,
    pub members: BTreeSet<MemberId>,
    /// The list also has members without a share. They may have received one while this cosigner
    /// was offline.
    pub may_have_changed: bool,
}

impl Signers {
    /// From how many cosigners the operator must export.
    pub fn min_exports(&self) -> usize {
        let n = self.threshold.n();
        // If the cluster tolerates a malicious cosigner, one report of the handover does not count.
        // The operator must then export from all holders.
        if self.threshold.required_limit_reports() > 1 {
            n.into()
        } else {
            Threshold::in_every_set(n.into())
        }
    }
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

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{Fields, Vote, VoteKind};
    use cosigner_core::types::{Algorithm, Height, Round, Signature, Timestamp, UnixMillis};
    use ed25519_dalek::{Signer as _, SigningKey};

    use super::*;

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
        let sign_bytes = cosigner_core::privval::sign_bytes(&chain(), fields);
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
