//! Converts incarnations and the messages of state recovery.
//!
//! Every received incarnation is verified against the members' certificates here, so no other
//! module ever holds an incarnation that its member has not signed (I8).

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::protocol::Predecessor;
use cosigner_core::recovery::{IncarnationLog, IncarnationLogs, entries};
use cosigner_core::types::{CertificatePin, ChainId, Height, Incarnation, MemberId};
use cosigner_core::watermark::{Epoch, Epochs, InactiveReason, Mark};
use cosigner_engine::protocol::{
    Certificates, KnownSigners, KnownWatermark, MAX_CERTIFICATE_BYTES, Message, PeerKnowledge,
    RecoveryAnswer, RecoveryBody, SignedIncarnation, SignedIncarnationError, Standing,
    UncheckedIncarnation,
};
use pb::known_watermark::Mark as WireMark;
use pb::recovery_answer::Body;

use super::fields::{
    decode as decode_fields, decode_hrs, decode_incarnation, encode as encode_fields, encode_hrs,
    encode_incarnation, key,
};
use super::{
    MAX_INCARNATION_SIGNATURE_BYTES, MAX_KNOWN_WATERMARKS, MAX_SIGNERS, WireError, check_limit,
    ledger, pb,
};

pub(super) fn encode_signed_incarnation(
    signed: &SignedIncarnation,
) -> Result<pb::SignedIncarnation, WireError> {
    let UncheckedIncarnation { member, incarnation, certificate, signature } =
        signed.to_unchecked();
    let signed = pb::SignedIncarnation {
        member: u32::from(member.get()),
        incarnation: Some(encode_incarnation(incarnation)),
        certificate,
        signature,
    };

    check_lengths(&signed)?;
    Ok(signed)
}

/// Decodes an incarnation, and checks that its member signed it.
pub(super) fn decode_signed_incarnation(
    signed: pb::SignedIncarnation,
    certificates: &Certificates,
) -> Result<SignedIncarnation, WireError> {
    check_lengths(&signed)?;
    let member = MemberId::new(signed.member.into())?;
    let known = certificates.get(member).ok_or(WireError::UnknownPeer(member))?;

    let incarnation = decode_incarnation(signed.incarnation)?;
    let pb::SignedIncarnation { certificate, signature, .. } = signed;
    Ok(UncheckedIncarnation { member, incarnation, certificate, signature }.check(known)?)
}

fn check_lengths(signed: &pb::SignedIncarnation) -> Result<(), WireError> {
    check_limit("certificate", MAX_CERTIFICATE_BYTES, signed.certificate.len())?;
    check_limit(
        "signature of an incarnation",
        MAX_INCARNATION_SIGNATURE_BYTES,
        signed.signature.len(),
    )
}

pub(super) fn encode_answer(answer: RecoveryAnswer) -> Result<pb::RecoveryAnswer, WireError> {
    let body = match answer.body {
        RecoveryBody::Refused(signed) => Body::Refused(encode_signed_incarnation(&signed)?),
        RecoveryBody::Given(given) => {
            check_limit("known watermarks", MAX_KNOWN_WATERMARKS, given.watermarks.len())?;
            check_limit("incarnations", MAX_SIGNERS, given.incarnations.len())?;
            let incarnations = given.incarnations.iter().map(encode_signed_incarnation);
            Body::Given(pb::Given {
                incarnation: Some(encode_incarnation(given.incarnation)),
                watermarks: given.watermarks.into_iter().map(encode_watermark).collect(),
                incarnations: incarnations.collect::<Result<_, _>>()?,
                signers: encode_signers(&given.signers),
                predecessor: given.predecessor.map(|predecessor| pb::Predecessor {
                    incarnation: Some(encode_incarnation(predecessor.incarnation)),
                    seen_running: predecessor.was_seen_running,
                }),
                logs: entries(&given.logs).map(encode_logged).collect(),
            })
        }
    };

    Ok(pb::RecoveryAnswer { asked: Some(encode_incarnation(answer.asked)), body: Some(body) })
}

pub(super) fn decode_answer(
    answer: pb::RecoveryAnswer,
    certificates: &Certificates,
) -> Result<RecoveryAnswer, WireError> {
    let body = match answer.body.ok_or(WireError::Missing("body of an answer"))? {
        Body::Refused(signed) => {
            RecoveryBody::Refused(decode_signed_incarnation(signed, certificates)?)
        }
        Body::Given(given) => {
            check_limit("known watermarks", MAX_KNOWN_WATERMARKS, given.watermarks.len())?;

            let signers = decode_signers(given.signers);
            let watermarks = given.watermarks.into_iter().map(decode_watermark);
            let (incarnations, replaced) = reported_incarnations(given.incarnations, certificates)?;

            RecoveryBody::Given(PeerKnowledge {
                incarnation: decode_incarnation(given.incarnation)?,
                watermarks: watermarks.collect::<Result<_, _>>()?,
                incarnations,
                signers,
                replaced,
                predecessor: given.predecessor.map(decode_predecessor).transpose()?,
                logs: decode_logs(given.logs)?,
            })
        }
    };

    Ok(RecoveryAnswer { asked: decode_incarnation(answer.asked)?, body })
}

fn encode_logged((member, entry): (MemberId, Incarnation)) -> pb::LoggedIncarnation {
    let incarnation = Some(encode_incarnation(entry));
    pb::LoggedIncarnation { member: member.get().into(), incarnation }
}

fn decode_logs(entries: Vec<pb::LoggedIncarnation>) -> Result<IncarnationLogs, WireError> {
    check_limit("logged incarnations", MAX_SIGNERS * IncarnationLog::MAX_LEN, entries.len())?;
    let mut logs = IncarnationLogs::new();
    for entry in entries {
        let log = logs.entry(MemberId::new(entry.member.into())?).or_default();
        log.record(decode_incarnation(entry.incarnation)?);
    }
    Ok(logs)
}

fn decode_predecessor(predecessor: pb::Predecessor) -> Result<Predecessor, WireError> {
    let incarnation = decode_incarnation(predecessor.incarnation)?;
    Ok(Predecessor { incarnation, was_seen_running: predecessor.seen_running })
}

/// Bit 0 is `is_changing`. Bit n is set if member n is in `members`, and bit 16 + n if it is in
/// `present`, which means that it holds a share of the active generation.
fn encode_signers(signers: &KnownSigners) -> u32 {
    let present = encode_members(&signers.present);
    let members = encode_members(&signers.members);
    present << 16 | members | u32::from(signers.is_changing)
}

/// Bit n stands for member n.
pub(super) fn encode_members(members: &BTreeSet<MemberId>) -> u32 {
    members.iter().fold(0, |all, member| all | 1 << member.get())
}

pub(super) fn decode_members(bits: u32) -> BTreeSet<MemberId> {
    let members = (1..16).filter(|member| bits & 1 << member != 0);
    members.filter_map(|member| MemberId::new(member).ok()).collect()
}

fn decode_signers(bits: u32) -> KnownSigners {
    KnownSigners {
        members: decode_members(bits),
        is_changing: bits & 1 != 0,
        present: decode_members(bits >> 16),
    }
}

/// Returns the highest valid incarnation of each member. Also returns the members whose incarnation
/// carries a certificate that no member has ever had, because their machine may have been replaced.
/// An incarnation that fails verification is ignored, and the rest of the answer still counts.
fn reported_incarnations(
    incarnations: Vec<pb::SignedIncarnation>,
    certificates: &Certificates,
) -> Result<(Vec<SignedIncarnation>, BTreeMap<MemberId, CertificatePin>), WireError> {
    check_limit("incarnations", MAX_SIGNERS, incarnations.len())?;

    let mut highest = BTreeMap::<MemberId, SignedIncarnation>::new();
    let mut replaced = BTreeMap::new();
    for unchecked in incarnations {
        match decode_signed_incarnation(unchecked, certificates) {
            Ok(signed) => {
                let known = highest.get(&signed.member()).map(SignedIncarnation::incarnation);
                if known.is_none_or(|known| known < signed.incarnation()) {
                    highest.insert(signed.member(), signed);
                }
            }
            Err(WireError::SignedIncarnation(SignedIncarnationError::OtherCertificate {
                member,
                found,
                ..
            })) if certificates.check_new(found).is_ok() => {
                replaced.insert(member, found);
            }
            Err(_) => {}
        }
    }

    Ok((highest.into_values().collect(), replaced))
}

pub(super) fn encode_key_states(keys: Vec<KnownWatermark>) -> Result<pb::KeyStates, WireError> {
    check_limit("key states", Message::MAX_KEY_STATES, keys.len())?;
    Ok(pb::KeyStates { keys: keys.into_iter().map(encode_watermark).collect() })
}

pub(super) fn decode_key_states(states: pb::KeyStates) -> Result<Vec<KnownWatermark>, WireError> {
    check_limit("key states", Message::MAX_KEY_STATES, states.keys.len())?;
    states.keys.into_iter().map(decode_watermark).collect()
}

fn encode_watermark(known: KnownWatermark) -> pb::KnownWatermark {
    let mark = known.mark.map(|mark| match mark.fields() {
        Some(fields) => WireMark::Fields(encode_fields(fields.clone())),
        None => WireMark::BytesUnknown(encode_hrs(mark.hrs())),
    });
    let ceiling = known.ceiling.map_or(0, Height::get);

    pb::KnownWatermark {
        chain: known.chain.as_str().to_owned(),
        key: known.key.as_bytes().to_vec(),
        // `elsewhere` marks an inactive key, and carries its real ceiling. The released format
        // then has a ceiling of 1 here.
        ceiling: if known.elsewhere.is_some() { Height::FIRST.get() } else { ceiling },
        elsewhere: known
            .elsewhere
            .map(|state| pb::Elsewhere { ceiling, left_out: state == InactiveReason::LeftOut }),
        lowest: known.min_generation,
        idle: known.is_idle,
        ledger: known.ledger.as_deref().map(ledger::encode),
        ceiling_epoch: known.epochs.ceiling.0,
        handover_epoch: known.epochs.handover.0,
        suspended_at: known.suspended_at.map_or(0, Height::get),
        resumed_through: known.resumed_through.map_or(0, Height::get),
        mark,
    }
}

fn decode_watermark(known: pb::KnownWatermark) -> Result<KnownWatermark, WireError> {
    let mark = match known.mark {
        Some(WireMark::Fields(fields)) => Some(Mark::signed(decode_fields(Some(fields))?)),
        Some(WireMark::BytesUnknown(hrs)) => Some(Mark::bytes_unknown(decode_hrs(Some(hrs))?)),
        None => None,
    };

    let ceiling = known.elsewhere.map_or(known.ceiling, |state| state.ceiling);
    let elsewhere = known.elsewhere.map(|state| {
        if state.left_out { InactiveReason::LeftOut } else { InactiveReason::HandedOver }
    });
    let unless_zero = |height: i64| (height != 0).then(|| Height::new(height)).transpose();

    let chain = ChainId::new(known.chain)?;
    let epochs =
        Epochs { ceiling: Epoch(known.ceiling_epoch), handover: Epoch(known.handover_epoch) };
    let key = key(&known.key)?;

    Ok(KnownWatermark {
        chain,
        key,
        mark,
        ceiling: unless_zero(ceiling)?,
        elsewhere,
        suspended_at: unless_zero(known.suspended_at)?,
        resumed_through: unless_zero(known.resumed_through)?,
        epochs,
        ledger: known.ledger.map(ledger::decode).transpose()?.map(Into::into),
        min_generation: known.lowest,
        is_idle: known.idle,
    })
}

pub(super) fn encode_standing(standing: &Standing) -> Result<pb::Standing, WireError> {
    let Standing { incarnation, state_current, raft_generation, recorded } = standing;
    check_limit("incarnations", MAX_SIGNERS, recorded.len())?;
    Ok(pb::Standing {
        incarnation: Some(encode_incarnation(*incarnation)),
        proven: *state_current,
        birth: *raft_generation,
        // Without this, 0.4.0 confirms none of our planned stops.
        confirms_stops: true,
        incarnations: recorded.iter().map(encode_signed_incarnation).collect::<Result<_, _>>()?,
    })
}

pub(super) fn decode_standing(
    standing: pb::Standing,
    certificates: &Certificates,
) -> Result<Standing, WireError> {
    let pb::Standing {
        incarnation,
        proven: state_current,
        birth: raft_generation,
        incarnations,
        ..
    } = standing;
    let incarnation = decode_incarnation(incarnation)?;
    let (recorded, _) = reported_incarnations(incarnations, certificates)?;
    Ok(Standing { incarnation, state_current, raft_generation, recorded })
}
