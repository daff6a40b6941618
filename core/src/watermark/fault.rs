//! What can be wrong with a watermark file, and how to fix it.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::{ChainId, Hrs, KeyId};

/// What is lost may have said that the chain is handed over, or waits for its old signer.
const UNREACHED: &str = "a height that the chain has not reached. If another signer has this chain now, take it out of cosigner.toml instead";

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
        "it does not exist, and a missing watermark is not a fresh one; \
         run `cosigner state init --height H`, with {UNREACHED}"
    )]
    Missing,
    /// The file exists, and `create` never replaces one.
    #[error(
        "it exists already; to raise the watermark in it run `cosigner state raise --height H`"
    )]
    Exists,
    /// Only a damaged file can be repaired.
    #[error("it is not damaged; its record can only be raised by an ordinary write")]
    NotDamaged,
    /// Other users have access to the file, see [`exposed`](crate::access::exposed).
    #[error("its mode is {mode:04o}, others than its owner could use it; run `chmod 600 {}`", path.display())]
    Mode {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// Another process, or another part of this one, has the file open.
    #[error("another cosigner uses it; two of them on one state directory would sign twice")]
    Locked,
    /// The file was truncated or extended.
    #[error(
        "it is {found} bytes long, not {expected}: damaged; \
         run `cosigner state raise --height H` with {UNREACHED}"
    )]
    Length {
        /// Length of a whole file, bytes.
        expected: usize,
        /// Length found, bytes.
        found: usize,
    },
    /// No record can be read.
    #[error(
        "both of its slots are damaged, what was signed last is lost; \
         run `cosigner state raise --height H` with {UNREACHED}"
    )]
    BothSlotsDamaged,
    /// One slot is damaged. The readable one may be the older record.
    #[error(
        "slot {slot} is damaged; the other one, number {seq}, says {}, which may be one signature too old; \
         run `cosigner state raise --height H` with {UNREACHED}",
        at(*hrs)
    )]
    OneSlotDamaged {
        /// The damaged slot, 0 or 1.
        slot: usize,
        /// Sequence number of the other.
        seq: u64,
        /// Watermark of the other.
        hrs: Option<Hrs>,
    },
    /// A write between the two slots is missing.
    #[error(
        "its slots are numbered {first} and {second}, which do not follow each other: a write is lost; \
         run `cosigner state raise --height H` with {UNREACHED}"
    )]
    SequenceGap {
        /// Sequence number of slot 0.
        first: u64,
        /// Sequence number of slot 1.
        second: u64,
    },
    /// The file of another chain was moved or copied here.
    #[error(
        "it belongs to chain {found}, not to {expected}; put this home's own file back, never a copy from a backup"
    )]
    OtherChain {
        /// The chain it was opened for.
        expected: ChainId,
        /// The chain it names.
        found: ChainId,
    },
    /// The file of another key was moved or copied here.
    #[error(
        "it belongs to key {found}, not to {expected}; put this home's own file back, never a copy from a backup"
    )]
    OtherKey {
        /// The key it was opened for.
        expected: KeyId,
        /// The key it names.
        found: KeyId,
    },
    /// The name of the file does not match the chain and key in it.
    #[error("its content belongs into {expected}; move copies out of the state directory")]
    Misnamed {
        /// The right file name.
        expected: String,
    },
    /// Another version of this program wrote the file.
    #[error("its format is version {found}, this program knows version 1; run the newer program")]
    Version {
        /// The version it names.
        found: u16,
    },
    /// The path no longer leads to the open file.
    #[error(
        "it was moved, removed or replaced while in use; nothing more is signed with it. Only if the very same file \
         is still there, put it back and restart the cosigner; never a copy or a backup, which has forgotten what was \
         signed since: without the file itself, use `cosigner state init --height H` with {UNREACHED}"
    )]
    Moved,
    /// An earlier write failed, so the content of the disk is unknown.
    #[error("an earlier write to it failed; look to the disk and restart the cosigner")]
    Poisoned,
    /// The boot record cannot be written, so a rollback of the disk could stay unnoticed (I8).
    #[error(
        "its witness cannot be written: {source}; nothing more is signed with it until the cosigner is restarted"
    )]
    Witness {
        /// The system's error.
        source: io::Error,
    },
    /// The boot record slot belongs to another file.
    #[error("it was given the witness of {found}")]
    OtherWitness {
        /// The file that it belongs to.
        found: String,
    },
    /// A write would lower the watermark (I2).
    #[error("it stands at {}, a record at {} would lower it", at(*recorded), at(*asked))]
    Lower {
        /// The watermark.
        recorded: Option<Hrs>,
        /// The record to write.
        asked: Option<Hrs>,
    },
    /// A write would replace the recorded content at one height, round and step by another (I1).
    #[error("what it records at {hrs} cannot be replaced by other content")]
    OtherContent {
        /// The height, round and step.
        hrs: Hrs,
    },
    /// The file has had 2⁶⁴ writes, which cannot happen in practice.
    #[error("its sequence number cannot be raised any more")]
    SequenceExhausted,
    /// The ceiling is 0, which means no ceiling in the file.
    #[error("a ceiling is a height from 1")]
    CeilingZero,
    /// The record does not fit into one disk sector.
    #[error("the record does not fit into one sector")]
    RecordTooLong,
    /// The system refused an operation.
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
    /// For `map_err`: names the operation that the system refused.
    pub(super) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, source }
    }
}

fn at(hrs: Option<Hrs>) -> String {
    hrs.map_or_else(|| "never signed".to_owned(), |hrs| hrs.to_string())
}
