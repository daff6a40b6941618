//! Lets a cosigner resume after a planned stop with one answer fewer than state recovery needs
//! (I8).
//!
//! A cosigner that stops while too few peers are online ends its incarnation permanently. It writes
//! a [`StopRecord`] to its disk, after all other writes. A disk with that record therefore has
//! everything that the incarnation has signed. It is stale only if a later incarnation has signed.
//!
//! The record names half of the peers as its confirmers. A later incarnation can prove its disk
//! only with the answers of all confirmers, or of more than half of the peers. Either way, some
//! confirmer records it. So if each confirmer reports the stopped incarnation as the direct
//! [`Predecessor`] of the one that is asking, no other has signed, and the disk is current.
//!
//! `state trust-disk` starts an incarnation that the confirmers may never hear of, and other
//! `state` commands change a disk without any incarnation. A confirmer must therefore have been
//! running since before the stop, unless the boot record rules out a restored disk.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::{INCARNATIONS, WriteCounts};
use crate::protocol::{KnownSigners, Predecessor};
use crate::types::{Incarnation, MemberId, Threshold};

/// The decision to end an incarnation with a [`StopRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedStop {
    incarnation: Incarnation,
    /// Bit n stands for member n.
    confirmers: u16,
}

impl PlannedStop {
    /// Returns `None` if `online` peers are enough for a normal state recovery, or if too few of
    /// them are `able` to confirm the stop.
    pub(crate) fn new(
        incarnation: Incarnation,
        signers: &KnownSigners,
        online: &BTreeSet<MemberId>,
        able: &BTreeSet<MemberId>,
    ) -> Option<Self> {
        let answers = online.intersection(&signers.members).count();
        let confirmers = able.intersection(&signers.members);
        let confirmers = confirmers.fold(0, |all, member| all | 1 << member.get());

        let stop = Self { incarnation, confirmers };
        let is_needed = answers < Threshold::in_every_set(signers.members.len());
        (is_needed && stop.meets_every_recovery(signers)).then_some(stop)
    }

    /// The peers that must confirm the stop.
    pub fn confirmers(self) -> BTreeSet<MemberId> {
        let numbers = (1..16).filter(|number| self.confirmers & 1 << number != 0);
        numbers.filter_map(|number| MemberId::new(number).ok()).collect()
    }

    /// Whether every normal state recovery among these signers includes a confirmer. That holds if
    /// the confirmers are at least half of the peers, and the holders are not changing.
    pub(crate) fn meets_every_recovery(self, signers: &KnownSigners) -> bool {
        let confirmers = self.confirmers().intersection(&signers.members).count();
        !signers.is_changing && confirmers >= (signers.members.len() / 2).max(1)
    }

    /// The record for a disk with these write counts. No watermark may be written after this.
    pub fn record(self, writes: &WriteCounts) -> StopRecord {
        StopRecord { stop: self, watermarks: digest(writes) }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let Self { incarnation: Incarnation { number, id }, confirmers } = self;
        [&number.to_be_bytes()[..], &id, &confirmers.to_be_bytes()].concat()
    }

    /// Decodes the beginning of `bytes`, and also returns the rest.
    pub(super) fn split_from(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (number, rest) = bytes.split_first_chunk()?;
        let (id, rest) = rest.split_first_chunk()?;
        let (confirmers, rest) = rest.split_first_chunk()?;

        let incarnation = Incarnation { number: u64::from_be_bytes(*number), id: *id };
        Some((Self { incarnation, confirmers: u16::from_be_bytes(*confirmers) }, rest))
    }
}

/// What a planned stop leaves on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopRecord {
    stop: PlannedStop,
    /// A hash of the names and write counts of the watermark files.
    watermarks: [u8; 32],
}

impl StopRecord {
    /// The incarnation that has ended.
    pub const fn incarnation(&self) -> Incarnation {
        self.stop.incarnation
    }

    /// See [`PlannedStop::confirmers`].
    pub fn confirmers(&self) -> BTreeSet<MemberId> {
        self.stop.confirmers()
    }

    /// The layout is the incarnation's number and ID, the confirmers and the hash. Numbers are
    /// big-endian.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.stop.to_bytes()[..], &self.watermarks].concat()
    }

    /// Returns `None` if the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (stop, watermarks) = PlannedStop::split_from(bytes)?;
        Some(Self { stop, watermarks: watermarks.try_into().ok()? })
    }

    /// Returns `None` if a watermark file was written, restored, added or removed since the stop,
    /// unless the boot record has counted that.
    pub(super) fn resume(&self, writes: &WriteCounts, has_boot_record: bool) -> Option<Resumption> {
        let is_unchanged = digest(writes) == self.watermarks;
        (is_unchanged || has_boot_record).then_some(Resumption { stop: self.stop, has_boot_record })
    }
}

/// A start on the disk that a planned stop has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resumption {
    pub(crate) stop: PlannedStop,
    /// Whether a boot record shows that the disk was not restored.
    pub(crate) has_boot_record: bool,
}

impl Resumption {
    /// Whether a confirmer's report shows that no incarnation has followed the stopped one.
    pub(crate) fn is_confirmed_by(self, predecessor: Predecessor) -> bool {
        predecessor.incarnation == self.stop.incarnation
            && (predecessor.was_seen_running || self.has_boot_record)
    }
}

fn digest(writes: &WriteCounts) -> [u8; 32] {
    let mut hash = Sha256::new();
    for (name, count) in writes.iter().filter(|(name, _)| *name != INCARNATIONS) {
        hash.update(name);
        hash.update([0]);
        hash.update(count.to_be_bytes());
    }
    hash.finalize().into()
}
