//! The format of a slot: one of the two copies of the record in a watermark file.
//!
//! Besides the watermark, a slot stores how far the height may jump (the [credit]), the record's
//! [limits], and why its key is [inactive]: it was handed over, or left out of the settings.
//!
//! The record is in the first 512 bytes, which disks write completely or not at all. An interrupted
//! write leaves the old record or the new one, never a broken slot. Numbers are big-endian.
//!
//! The [`Epochs`], which date the last change of the ceiling and of the handover, follow if there
//! are any. Older releases do not read them, and write zeros there. Their checksum covers the
//! ceiling and the handover but not the watermark, so they survive the interrupted write of a vote.
//! If the checksum does not match, the limits have no epochs.
//!
//! Three notes follow, also with checksums of their own: the height at which another signer's vote
//! suspended the key, the time of the last reset, and the height of the last resumption. A
//! suspended key is stored as left out, so it still signs nothing if its note is lost.
//!
//! The ledger comes last, if the record stores one. Its checksum covers the record's, so a torn
//! write cannot pair a lifting with an earlier watermark. Version 0.3.0 ignores it, and obeys the
//! ceiling and the state in the record. The rest of the slot is zero.
//!
//! | bytes | what |
//! |---|---|
//! | 0..8 | magic |
//! | 8..10 | version |
//! | 10 | 0 never signed, 1 bytes unknown, 2 with sign bytes |
//! | 11 | length of the chain id |
//! | 12..16 | minimum share generation; 0 if all generations may sign |
//! | 16..24 | sequence number |
//! | 24..56 | key id |
//! | 56..106 | chain id |
//! | 106 | step |
//! | 107 | zero |
//! | 108..112 | round |
//! | 112..120 | height |
//! | 120..128 | `at`, milliseconds since the Unix epoch |
//! | 128..136 | credit, in heights; for an inactive key, see below |
//! | 136..138 | length of the sign bytes |
//! | 138..472 | canonical sign bytes, in the standard encoding on every chain |
//! | 472..480 | effective ceiling; 0 for none; 1 for an inactive key |
//! | 480..512 | SHA-256 of bytes 0..480, in every version |
//! | 512..520 | epoch of the ceiling |
//! | 520..528 | epoch of the handover |
//! | 528..560 | checksum of the epochs, see below |
//! | 560..568 | the height at which a key that is left out was suspended; 0 for none |
//! | 568..576 | time of the last `state reset`, milliseconds since the Unix epoch; 0 for none |
//! | 576..608 | SHA-256 of bytes 560..576 |
//! | 608..616 | the height up to which suspensions were lifted; 0 for none |
//! | 616..648 | SHA-256 of bytes 608..616 |
//! | 1024..1056 | SHA-256 of bytes 480..512 and the ledger |
//! | 1056.. | the ledger as JSON, up to the first zero |
//!
//! For an inactive key, one of the two highest bits of the credit field gives the reason, and the
//! other bits hold the configured ceiling. Releases that do not know these bits still obey the
//! effective ceiling of 1.
//!
//! The checksum of the epochs is the SHA-256 of both epochs, the configured ceiling (0 for none),
//! and one byte: 0 for active, 1 for left out, 2 for handed over.
//!
//! [credit]: crate::watermark::JumpLimit
//! [limits]: crate::watermark::Record#limits
//! [inactive]: crate::watermark::KeyState

use sha2::{Digest as _, Sha256};

use super::fault::Fault;
use super::ledger::Ledger;
use super::rule::{InactiveReason, Mark, Record};
use super::{Epoch, Epochs};
use crate::privval::{parse_sign_bytes, sign_bytes};
use crate::types::{ChainId, Height, Hrs, KeyId, Reader, Round, Step, UnixMillis};

/// Length of a slot in bytes; a file is two of them.
pub const SLOT_BYTES: usize = 4096;

const MAGIC: [u8; 8] = *b"cosignwm";
const VERSION: u16 = 1;
const CHAIN_BYTES: usize = 50;
/// Everything before the ceiling.
const RECORD_BYTES: usize = 472;
/// Everything before the checksum.
const BODY_BYTES: usize = 480;
const SUM_BYTES: usize = 32;
/// Both epochs and their checksum.
const EPOCH_BYTES: usize = 16 + SUM_BYTES;

/// The height of a suspension, the time of a reset, and their checksum.
const NOTE_BYTES: usize = 16 + SUM_BYTES;

const LEDGER_OFFSET: usize = 1024;

const NEVER_SIGNED: u8 = 0;
const BYTES_UNKNOWN: u8 = 1;
const SIGNED: u8 = 2;

/// Flags in the credit field of an inactive key. They count only if the stored ceiling is 1. With
/// any other ceiling they are part of the credit, because the settings allow a credit large enough
/// to set these bits.
const HANDED_OVER: u64 = 1 << 63;
const LEFT_OUT: u64 = 1 << 62;

/// The content of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Sequence number of the write. Each write adds one.
    pub seq: u64,
    /// The record.
    pub record: Record,
}

impl Stored {
    /// Encodes the record for storage outside a watermark file. Every release must read this form,
    /// so it has no epochs.
    ///
    /// # Errors
    /// [`Fault`] if it does not fit into a slot.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Fault> {
        encode(self).map(|slot| slot.into_iter().take(BODY_BYTES + SUM_BYTES).collect())
    }

    /// Like [`Self::to_bytes`], but with the whole record. Version 0.3.0 cannot read this form.
    #[doc(hidden)]
    pub fn to_full_bytes(&self) -> Result<Vec<u8>, Fault> {
        encode(self).map(|slot| {
            slot.into_iter().take(LEDGER_OFFSET + SUM_BYTES + Ledger::MAX_BYTES).collect()
        })
    }

    /// Decodes either form, as a peer has sent it.
    #[doc(hidden)]
    pub fn from_peer_bytes(bytes: &[u8]) -> Option<Self> {
        let stored = decode(bytes).ok()?;
        let signed = stored.record.hrs().map(|hrs| hrs.height);
        let highest = stored.record.suspended_at().max(stored.record.resumed_through());
        // Only the watermark is checked for an implausible jump.
        (highest <= signed).then_some(stored)
    }

    /// Decodes the bytes of [`Self::to_bytes`]; `None` for any others.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        decode(bytes).ok().filter(|_| bytes.len() == BODY_BYTES + SUM_BYTES)
    }
}

/// Why a slot cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// This program never writes such bytes.
    Damaged,
    /// The slot is intact, but has another format version.
    Version(u16),
}

/// Encodes a slot.
pub(super) fn encode(stored: &Stored) -> Result<[u8; SLOT_BYTES], Fault> {
    let body = encode_body(stored)?;
    let mut slot = [0; SLOT_BYTES];
    let sum: [u8; SUM_BYTES] = Sha256::digest(&body).into();
    let epochs = epoch_bytes(&stored.record).unwrap_or([0; EPOCH_BYTES]);
    let notes = note_bytes(stored.record.suspended_at(), stored.record.reset_at());
    let notes = notes.unwrap_or([0; NOTE_BYTES]);
    let resumption = stored.record.resumed_through().map(resumption_bytes).unwrap_or_default();

    let content = body.iter().chain(&sum).chain(&epochs).chain(&notes).chain(&resumption);
    for (to, from) in slot.iter_mut().zip(content) {
        *to = *from;
    }
    if let Some(ledger) = stored.record.stored_ledger() {
        write_ledger(&mut slot, &sum, ledger).ok_or(Fault::RecordTooLong)?;
    }
    Ok(slot)
}

/// Encodes in place, because this runs for every vote.
fn write_ledger(slot: &mut [u8], record_sum: &[u8], ledger: &Ledger) -> Option<()> {
    let (sum, json) = slot.get_mut(LEDGER_OFFSET..)?.split_first_chunk_mut()?;
    serde_json::to_writer(json.get_mut(..Ledger::MAX_BYTES)?, ledger).ok()?;
    *sum = ledger_sum(record_sum, json.split(|byte| *byte == 0).next()?);
    Some(())
}

fn read_ledger(slot: &[u8], record_sum: &[u8]) -> Option<Ledger> {
    let (sum, rest) = slot.get(LEDGER_OFFSET..)?.split_first_chunk()?;
    let json = rest.split(|byte| *byte == 0).next()?;
    Ledger::from_bytes(json).filter(|_| *sum == ledger_sum(record_sum, json))
}

fn ledger_sum(record_sum: &[u8], json: &[u8]) -> [u8; SUM_BYTES] {
    Sha256::new_with_prefix(record_sum).chain_update(json).finalize().into()
}

/// Decodes a slot. Only bytes that [`encode`] would write are accepted.
pub(super) fn decode(slot: &[u8]) -> Result<Stored, DecodeError> {
    let (body_bytes, rest) = slot.split_at_checked(BODY_BYTES).ok_or(DecodeError::Damaged)?;
    let (sum, trailer) = rest.split_first_chunk::<SUM_BYTES>().ok_or(DecodeError::Damaged)?;
    if Sha256::digest(body_bytes).as_slice() != sum {
        return Err(DecodeError::Damaged);
    }

    let (record_bytes, ceiling) =
        body_bytes.split_at_checked(RECORD_BYTES).ok_or(DecodeError::Damaged)?;
    let mut rest = Reader(record_bytes);
    if rest.take() != Some(MAGIC) {
        return Err(DecodeError::Damaged);
    }
    match rest.u16() {
        Some(VERSION) => {}
        Some(other) => return Err(DecodeError::Version(other)),
        None => return Err(DecodeError::Damaged),
    }

    let mut stored = read_stored(rest).ok_or(DecodeError::Damaged)?;
    let ceiling = read_ceiling(Reader(ceiling)).ok_or(DecodeError::Damaged)?;
    stored.record = with_stored_limits(stored.record, ceiling);
    stored.record = with_stored_epochs(stored.record, trailer);
    stored.record =
        with_stored_notes(stored.record, trailer.get(EPOCH_BYTES..).unwrap_or_default());
    let resumption = trailer.get(EPOCH_BYTES + NOTE_BYTES..).and_then(read_resumption);
    stored.record = stored.record.with_resumed_through(resumption);
    stored.record = stored.record.with_ledger(read_ledger(slot, sum).map(Into::into));

    match encode_body(&stored) {
        Ok(reencoded) if reencoded == body_bytes => Ok(stored),
        _ => Err(DecodeError::Damaged),
    }
}

/// The epochs of a record with their checksum; `None` if it has none.
fn epoch_bytes(record: &Record) -> Option<[u8; EPOCH_BYTES]> {
    if record.epochs() == Epochs::NONE {
        return None;
    }

    let Epochs { ceiling, handover } = record.epochs();
    let ceiling = ceiling.0.to_be_bytes();
    let handover = handover.0.to_be_bytes();
    let state = match record.inactive_reason() {
        None => 0,
        Some(InactiveReason::LeftOut) => 1,
        Some(InactiveReason::HandedOver) => 2,
    };

    let sum = Sha256::new_with_prefix(ceiling)
        .chain_update(handover)
        .chain_update(record.configured_ceiling().map_or(0, Height::get).to_be_bytes())
        .chain_update([state])
        .finalize();

    let mut bytes = [0; EPOCH_BYTES];
    for (to, from) in bytes.iter_mut().zip(ceiling.iter().chain(&handover).chain(&sum)) {
        *to = *from;
    }
    Some(bytes)
}

/// Adds the epochs at the start of `bytes`, if they were written for the limits of this record.
fn with_stored_epochs(record: Record, bytes: &[u8]) -> Record {
    let mut reader = Reader(bytes);
    let mut epoch = || Epoch(reader.take().map_or(0, u64::from_be_bytes));
    let versioned = record.with_epochs(Epochs { ceiling: epoch(), handover: epoch() });

    let is_valid = epoch_bytes(&versioned).is_some_and(|expected| bytes.starts_with(&expected));
    if is_valid { versioned } else { versioned.with_epochs(Epochs::NONE) }
}

/// The suspension height and the reset time with their checksum; `None` if there are none.
fn note_bytes(
    suspended_at: Option<Height>,
    reset_at: Option<UnixMillis>,
) -> Option<[u8; NOTE_BYTES]> {
    if suspended_at.is_none() && reset_at.is_none() {
        return None;
    }
    let height = suspended_at.map_or(0, Height::get).to_be_bytes();
    let time = reset_at.unwrap_or_default().0.to_be_bytes();
    let sum = Sha256::new_with_prefix(height).chain_update(time).finalize();

    let mut bytes = [0; NOTE_BYTES];
    for (to, from) in bytes.iter_mut().zip(height.iter().chain(&time).chain(&sum)) {
        *to = *from;
    }
    Some(bytes)
}

/// Adds the notes at the start of `bytes`, if their checksum matches.
fn with_stored_notes(record: Record, bytes: &[u8]) -> Record {
    let mut reader = Reader(bytes);
    let height = reader.take().map(i64::from_be_bytes).filter(|height| *height > 0);
    let suspended_at = height.and_then(|height| Height::new(height).ok());
    let reset_at = reader.take().map(u64::from_be_bytes).filter(|time| *time > 0).map(UnixMillis);
    if !note_bytes(suspended_at, reset_at).is_some_and(|expected| bytes.starts_with(&expected)) {
        return record;
    }

    // An interrupted write can leave the notes of an older record behind a newer one.
    record.suspended_if_left_out(suspended_at).with_reset_at(reset_at)
}

/// The height of a resumption with its checksum.
fn resumption_bytes(height: Height) -> Vec<u8> {
    let height = height.get().to_be_bytes();
    height.into_iter().chain(Sha256::digest(height)).collect()
}

/// Reads the height at the start of `bytes`, if its checksum matches.
fn read_resumption(bytes: &[u8]) -> Option<Height> {
    let height = Height::new(i64::from_be_bytes(*bytes.first_chunk()?)).ok()?;
    bytes.starts_with(&resumption_bytes(height)).then_some(height)
}

/// Applies the stored ceiling to a record, and decodes the flags and the configured ceiling that an
/// inactive key keeps in its credit field.
fn with_stored_limits(record: Record, ceiling: Option<Height>) -> Record {
    let credit = record.credit();
    let reason = match (credit & (HANDED_OVER | LEFT_OUT), ceiling) {
        (HANDED_OVER, Some(Height::FIRST)) => InactiveReason::HandedOver,
        (LEFT_OUT, Some(Height::FIRST)) => InactiveReason::LeftOut,
        _ => return record.with_ceiling(ceiling),
    };

    let configured =
        i64::try_from(credit & !(HANDED_OVER | LEFT_OUT)).ok().filter(|height| *height > 0);
    let ceiling = configured.and_then(|height| Height::new(height).ok());
    record.with_ceiling(ceiling).with_inactive_reason(Some(reason))
}

fn encode_body(stored: &Stored) -> Result<Vec<u8>, Fault> {
    let Stored { chain, key, seq, record } = stored;
    let (kind, sign_bytes) = match record.mark().map(Mark::fields) {
        None => (NEVER_SIGNED, Vec::new()),
        Some(None) => (BYTES_UNKNOWN, Vec::new()),
        Some(Some(fields)) => (SIGNED, sign_bytes(chain, fields)),
    };
    let (step, round, height) = record
        .hrs()
        .map_or((0, 0, 0), |hrs| (hrs.step.number(), hrs.round.get(), hrs.height.get()));
    let chain = chain.as_str().as_bytes();
    let too_long = |_| Fault::RecordTooLong;

    let mut body = Vec::with_capacity(BODY_BYTES);
    body.extend(MAGIC);
    body.extend(VERSION.to_be_bytes());
    body.push(kind);
    body.push(u8::try_from(chain.len()).map_err(too_long)?);
    body.extend(record.min_generation().to_be_bytes());
    body.extend(seq.to_be_bytes());
    body.extend(key.as_bytes());
    body.extend(chain.iter().chain(std::iter::repeat(&0)).take(CHAIN_BYTES));
    body.extend([step, 0]);
    body.extend(round.to_be_bytes());
    body.extend(height.to_be_bytes());
    body.extend(record.at().0.to_be_bytes());

    let configured_ceiling = record
        .configured_ceiling()
        .map_or(0, |height| height.get().unsigned_abs().min(LEFT_OUT - 1));
    let credit = match record.inactive_reason() {
        Some(InactiveReason::HandedOver) => HANDED_OVER | configured_ceiling,
        Some(InactiveReason::LeftOut) => LEFT_OUT | configured_ceiling,
        None => record.credit(),
    };
    body.extend(credit.to_be_bytes());

    body.extend(u16::try_from(sign_bytes.len()).map_err(too_long)?.to_be_bytes());
    body.extend(&sign_bytes);
    if body.len() > RECORD_BYTES {
        return Err(Fault::RecordTooLong);
    }
    body.resize(RECORD_BYTES, 0);

    let ceiling = record.ceiling().map_or(0, Height::get);
    if record.configured_ceiling().is_some() && configured_ceiling == 0 {
        return Err(Fault::CeilingZero);
    }
    body.extend(ceiling.to_be_bytes());
    Ok(body)
}

/// Reads everything after the version.
fn read_stored(mut rest: Reader<'_>) -> Option<Stored> {
    let [kind, chain_length] = rest.take()?;
    let min_generation = u32::from_be_bytes(rest.take()?);
    let seq = u64::from_be_bytes(rest.take()?);
    let key = KeyId::from_bytes(rest.take()?);
    let chain = rest.slice(CHAIN_BYTES)?.split_at_checked(usize::from(chain_length))?.0;
    let chain = ChainId::new(std::str::from_utf8(chain).ok()?).ok()?;

    let [step, _zero] = rest.take()?;
    let round = i32::from_be_bytes(rest.take()?);
    let height = i64::from_be_bytes(rest.take()?);
    let at = UnixMillis(u64::from_be_bytes(rest.take()?));
    let credit = u64::from_be_bytes(rest.take()?);
    let length = u16::from_be_bytes(rest.take()?);
    let bytes = rest.slice(usize::from(length))?;

    let mark = match kind {
        NEVER_SIGNED => None,
        BYTES_UNKNOWN => Some(Mark::bytes_unknown(Hrs {
            height: Height::new(height).ok()?,
            round: Round::new(round).ok()?,
            step: Step::from_number(i64::from(step)).ok()?,
        })),
        SIGNED => Some(Mark::signed(parse_sign_bytes(bytes).ok()?.1)),
        _ => return None,
    };

    Some(Stored {
        chain,
        key,
        seq,
        record: Record::from_parts(mark, at, credit).with_min_generation(min_generation),
    })
}

/// Returns `None` for an invalid field, and `Some(None)` if there is no ceiling.
fn read_ceiling(mut rest: Reader<'_>) -> Option<Option<Height>> {
    match i64::from_be_bytes(rest.take()?) {
        0 => Some(None),
        height => Some(Some(Height::new(height).ok()?)),
    }
}

/// The extension of watermark files.
pub(super) const EXTENSION: &str = "watermark";

impl Stored {
    /// The name of the file that this record belongs to, as in a boot record.
    pub fn file_name(&self) -> String {
        file_name(&self.chain, &self.key)
    }
}

/// The name of the watermark file of a chain and key. It consists of hashes, because a chain ID can
/// have characters that a file name cannot. The slots contain the full chain ID and key ID.
#[must_use]
pub fn file_name(chain: &ChainId, key: &KeyId) -> String {
    let prefix = |bytes: &[u8]| hex::encode(bytes.iter().copied().take(8).collect::<Vec<u8>>());
    let chain = Sha256::digest(chain.as_str().as_bytes());
    format!("{}-{}.{EXTENSION}", prefix(&chain), prefix(key.as_bytes()))
}
