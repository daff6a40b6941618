//! Validates the two slots of a watermark file against each other, and checks that one record may
//! follow another: the content at a step is never replaced (I1), and the watermark never goes down
//! (I2). The slots are written in turn, and each write has the next sequence number.

use super::fault::Fault;
use super::rule::{Mark, Record};
use super::slot::{DecodeError, SLOT_BYTES, Stored, decode};
use crate::types::{ChainId, KeyId};

/// Returns the newer slot, if both slots are intact and consecutive.
pub(super) fn newest(content: &[u8]) -> Result<Stored, Fault> {
    let expected = 2 * SLOT_BYTES;
    let found = content.len();
    let (first, second) = content
        .split_at_checked(SLOT_BYTES)
        .filter(|_| found == expected)
        .ok_or(Fault::Length { expected, found })?;

    let (first, second) = match (decode_at_index(0, first), decode_at_index(1, second)) {
        (Err(DecodeError::Version(found)), _) | (_, Err(DecodeError::Version(found))) => {
            return Err(Fault::Version { found });
        }
        (Err(DecodeError::Damaged), Err(DecodeError::Damaged)) => {
            return Err(Fault::BothSlotsDamaged);
        }
        (Err(DecodeError::Damaged), Ok(intact)) => return Err(one_damaged(0, &intact)),
        (Ok(intact), Err(DecodeError::Damaged)) => return Err(one_damaged(1, &intact)),
        (Ok(first), Ok(second)) => (first, second),
    };

    check_owner(&second, &first.chain, &first.key)?;
    if first.seq.abs_diff(second.seq) != 1 {
        return Err(Fault::SequenceGap { first: first.seq, second: second.seq });
    }

    let (older, mut newer) = if first.seq < second.seq { (first, second) } else { (second, first) };
    check_successor(&older.record, &newer.record)?;

    // A torn write loses the ledger of its slot. Every change of it was written to both.
    if newer.record.stored_ledger().is_none() {
        newer.record = newer.record.with_ledger(older.record.stored_ledger().cloned());
    }
    Ok(newer)
}

/// Returns every readable slot of a file that may be damaged.
pub(super) fn readable(content: &[u8], chain: &ChainId, key: &KeyId) -> Result<Vec<Stored>, Fault> {
    let mut readable = Vec::new();
    for (index, slot) in content.chunks(SLOT_BYTES).enumerate() {
        match decode_at_index(index, slot) {
            Ok(stored) => {
                check_owner(&stored, chain, key)?;
                readable.push(stored);
            }
            Err(DecodeError::Version(found)) => return Err(Fault::Version { found }),
            Err(DecodeError::Damaged) => {}
        }
    }
    Ok(readable)
}

/// Decodes a slot. A slot whose sequence number belongs to the other slot was copied, and counts as
/// damaged.
fn decode_at_index(index: usize, slot: &[u8]) -> Result<Stored, DecodeError> {
    decode(slot).and_then(|stored| {
        if slot_index(stored.seq) == index { Ok(stored) } else { Err(DecodeError::Damaged) }
    })
}

pub(super) const fn slot_index(seq: u64) -> usize {
    if seq.is_multiple_of(2) { 0 } else { 1 }
}

fn one_damaged(slot: usize, other: &Stored) -> Fault {
    Fault::OneSlotDamaged { slot, seq: other.seq, hrs: other.record.hrs() }
}

pub(super) fn check_owner(stored: &Stored, chain: &ChainId, key: &KeyId) -> Result<(), Fault> {
    if stored.chain != *chain {
        return Err(Fault::OtherChain { expected: chain.clone(), found: stored.chain.clone() });
    }
    if stored.key != *key {
        return Err(Fault::OtherKey { expected: *key, found: stored.key });
    }
    Ok(())
}

/// Checks that `next` may follow `current`. The watermark is never lowered (I2). At an equal
/// height, round and step, the content may be forgotten but never replaced (I1).
pub(super) fn check_successor(current: &Record, next: &Record) -> Result<(), Fault> {
    let recorded = current.hrs();
    let asked = next.hrs();
    // `None`, for a key that never signed, is lower than any height.
    if asked < recorded {
        return Err(Fault::Lower { recorded, asked });
    }

    match (recorded, next.mark().and_then(Mark::fields)) {
        (Some(hrs), Some(fields))
            if asked == recorded && current.mark().and_then(Mark::fields) != Some(fields) =>
        {
            Err(Fault::OtherContent { hrs })
        }
        _ => Ok(()),
    }
}
