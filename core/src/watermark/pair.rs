//! Reads both slots of a file together.

use super::fault::Fault;
use super::rule::{Mark, Record};
use super::slot::{SLOT_BYTES, Stored, Unreadable, decode};
use crate::types::{ChainId, KeyId};

/// Returns the newer slot, if both are whole and follow each other.
pub(super) fn newest(content: &[u8]) -> Result<Stored, Fault> {
    let (expected, found) = (2 * SLOT_BYTES, content.len());
    let (first, second) = content
        .split_at_checked(SLOT_BYTES)
        .filter(|_| found == expected)
        .ok_or(Fault::Length { expected, found })?;
    let (first, second) = match (in_slot(0, first), in_slot(1, second)) {
        (Err(Unreadable::Version(found)), _) | (_, Err(Unreadable::Version(found))) => {
            return Err(Fault::Version { found });
        }
        (Err(Unreadable::Damaged), Err(Unreadable::Damaged)) => {
            return Err(Fault::BothSlotsDamaged);
        }
        (Err(Unreadable::Damaged), Ok(whole)) => return Err(one_damaged(0, &whole)),
        (Ok(whole), Err(Unreadable::Damaged)) => return Err(one_damaged(1, &whole)),
        (Ok(first), Ok(second)) => (first, second),
    };
    check_owner(&second, &first.chain, &first.key)?;
    if first.seq.abs_diff(second.seq) != 1 {
        return Err(Fault::SequenceGap { first: first.seq, second: second.seq });
    }
    let (older, newer) = if first.seq < second.seq { (first, second) } else { (second, first) };
    follows(&older.record, &newer.record)?;
    Ok(newer)
}

/// Returns every readable slot of a file that may be damaged.
pub(super) fn readable(content: &[u8], chain: &ChainId, key: &KeyId) -> Result<Vec<Stored>, Fault> {
    let mut readable = Vec::new();
    for (index, slot) in content.chunks(SLOT_BYTES).enumerate() {
        match in_slot(index, slot) {
            Ok(stored) => {
                check_owner(&stored, chain, key)?;
                readable.push(stored);
            }
            Err(Unreadable::Version(found)) => return Err(Fault::Version { found }),
            Err(Unreadable::Damaged) => {}
        }
    }
    Ok(readable)
}

/// Decodes a slot. If its sequence number belongs to the other slot, it was copied here: that is
/// damage.
fn in_slot(index: usize, slot: &[u8]) -> Result<Stored, Unreadable> {
    decode(slot).and_then(|stored| {
        if slot_of(stored.seq) == index { Ok(stored) } else { Err(Unreadable::Damaged) }
    })
}

pub(super) const fn slot_of(seq: u64) -> usize {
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

/// Checks that a record may follow another. The watermark never goes down (I2). At an equal height,
/// round and step the content may be forgotten, but never replaced by another (I1).
pub(super) fn follows(current: &Record, next: &Record) -> Result<(), Fault> {
    let (recorded, asked) = (current.hrs(), next.hrs());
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
