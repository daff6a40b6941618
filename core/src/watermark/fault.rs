//! What can be wrong with a [watermark file], and how to fix it.
//!
//! [watermark file]: crate::watermark::WatermarkFile

use std::io;
use std::path::{Path, PathBuf};

use crate::types::{ChainId, Hrs, KeyId, shell_quote};

/// The end of every remedy that sets a height. It warns of another signer, because the lost record
/// may have said that the key is handed over or staged.
const SAFE_HEIGHT_ADVICE: &str = "a height that the chain has not reached. If another signer now signs for \
    this chain, remove the chain from cosigner.toml instead";

/// A watermark file that cannot be used or written.
#[derive(Debug, thiserror::Error)]
#[error("watermark file {}: {fault}", path.display())]
pub struct FileError {
    /// The file, or the directory if that could not be read.
    pub path: PathBuf,
    /// What is wrong.
    pub fault: Fault,
}

/// What is wrong with a watermark file. None of these faults ever makes a key start at zero (I2).
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The file does not exist.
    #[error(
        "the file does not exist. A missing watermark does not mean that the key has never signed. \
         Run `cosigner state init --height H` with {SAFE_HEIGHT_ADVICE}"
    )]
    Missing,
    /// The file exists, and `create` never replaces one.
    #[error(
        "the file already exists. To raise its watermark, run `cosigner state raise --height H`"
    )]
    Exists,
    /// Only a damaged file can be repaired.
    #[error("the file is not damaged, so its watermark can only be raised by a normal write")]
    NotDamaged,
    /// Other users have access to the file, see [`exposed`](crate::access::exposed).
    #[error(
        "its permissions are {mode:04o}, which gives other users access. Run `chmod 600 {}`",
        shell_quote(&path.display())
    )]
    Mode {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// Another process, or another part of this one, has the file open.
    #[error(
        "another cosigner process is using the file. Two processes that share a state directory \
         could double sign"
    )]
    Locked,
    /// The file was truncated or extended.
    #[error(
        "the file is damaged (it has {found} bytes instead of {expected}). Run \
         `cosigner state raise --height H` with {SAFE_HEIGHT_ADVICE}"
    )]
    Length {
        /// The length of an intact file, in bytes.
        expected: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// No record can be read.
    #[error(
        "both slots are damaged, so the last sign state is lost. Run \
         `cosigner state raise --height H` with {SAFE_HEIGHT_ADVICE}"
    )]
    BothSlotsDamaged,
    /// One slot is damaged. The readable one may be the older record.
    #[error(
        "slot {slot} is damaged. The other slot (write {seq}) says {}, which may be one signature \
         behind. Run `cosigner state raise --height H` with {SAFE_HEIGHT_ADVICE}",
        describe_watermark(*hrs)
    )]
    OneSlotDamaged {
        /// The damaged slot, 0 or 1.
        slot: usize,
        /// The sequence number of the readable slot.
        seq: u64,
        /// The watermark in the readable slot.
        hrs: Option<Hrs>,
    },
    /// A write between the two slots is missing.
    #[error(
        "a write was lost (the slots' sequence numbers {first} and {second} are not consecutive). \
         Run `cosigner state raise --height H` with {SAFE_HEIGHT_ADVICE}"
    )]
    SequenceGap {
        /// Sequence number of slot 0.
        first: u64,
        /// Sequence number of slot 1.
        second: u64,
    },
    /// The file of another chain was moved or copied here.
    #[error(
        "the file belongs to chain {found}, not to {expected}. Move this home directory's original \
         file back. Never use a copy from a backup"
    )]
    OtherChain {
        /// The chain it was opened for.
        expected: ChainId,
        /// The chain it names.
        found: ChainId,
    },
    /// The file of another key was moved or copied here.
    #[error(
        "the file belongs to key {found}, not to {expected}. Move this home directory's original \
         file back. Never use a copy from a backup"
    )]
    OtherKey {
        /// The key it was opened for.
        expected: KeyId,
        /// The key it names.
        found: KeyId,
    },
    /// The name of the file does not match the chain and key in it.
    #[error(
        "its content belongs in a file named {expected}. Move any copies out of the state directory"
    )]
    Misnamed {
        /// The right file name.
        expected: String,
    },
    /// Another version of this program wrote the file.
    #[error(
        "the file has format version {found}, but this binary only supports version 1. Use a newer \
         release"
    )]
    Version {
        /// The version it names.
        found: u16,
    },
    /// The path no longer leads to the open file.
    #[error(
        "the file was moved, removed or replaced while in use, so signing with it has stopped. If \
         the original file still exists, move it back and restart the cosigner, but never use a \
         copy or a backup, because it lacks the later signatures. If the original is gone, run \
         `cosigner state init --height H` with {SAFE_HEIGHT_ADVICE}"
    )]
    Moved,
    /// An earlier write failed, so the content of the disk is unknown.
    #[error("an earlier write to the file failed. Check the disk and restart the cosigner")]
    Poisoned,
    /// The boot record cannot be written, so a rollback of the disk could go unnoticed (I8).
    #[error(
        "cannot write its boot record: {source}. Signing with this file has stopped until the \
         cosigner is restarted"
    )]
    Witness {
        /// The system's error.
        source: io::Error,
    },
    /// The boot record slot belongs to another file.
    #[error("the file was given the boot record slot of {found}")]
    OtherWitness {
        /// The file that it belongs to.
        found: String,
    },
    /// A write would lower the watermark (I2).
    #[error("the watermark is at {} and cannot be lowered to {}", describe_watermark(*recorded), describe_watermark(*asked))]
    Lower {
        /// The watermark.
        recorded: Option<Hrs>,
        /// The record to write.
        asked: Option<Hrs>,
    },
    /// A write would replace the recorded content at one height, round and step by another (I1).
    #[error("the content recorded at {hrs} cannot be replaced with different content")]
    OtherContent {
        /// The height, round and step.
        hrs: Hrs,
    },
    /// The file has had 2⁶⁴ writes, which cannot happen in practice.
    #[error("its sequence number has reached the maximum")]
    SequenceExhausted,
    /// The ceiling is 0, which means no ceiling in the file.
    #[error("a ceiling must be at least height 1")]
    CeilingZero,
    /// The record does not fit into one disk sector.
    #[error("the record is larger than one disk sector")]
    RecordTooLong,
    /// An I/O operation failed.
    #[error("cannot {action} it: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl FileError {
    pub(super) fn new(path: &Path, fault: Fault) -> Self {
        Self { path: path.to_owned(), fault }
    }
}

impl Fault {
    /// For `map_err`: names the operation that failed.
    pub(super) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}

fn describe_watermark(hrs: Option<Hrs>) -> String {
    hrs.map_or_else(|| "never signed".to_owned(), |hrs| hrs.to_string())
}
