//! Tells whether one cosigner has activated a key after another has handed it over.

use crate::watermark::Record;

/// A cosigner's place in the sequence of a key's handovers and activations.
#[derive(Clone, Copy)]
pub struct HandoverPosition {
    /// 2n − 1 during handover n, and 2n once the cosigner has agreed to lift it. `None` for a
    /// record of version 0.3.0, which has no [ledger](crate::watermark::ledger).
    pub rank: Option<u64>,
    /// The time by which that version orders them.
    pub epoch: u64,
}

impl HandoverPosition {
    /// The position of the cosigner that has this record.
    pub fn from_record(record: &Record) -> Self {
        let ledger = record.ledger();
        let handed_over = ledger.inactive_since().unwrap_or(0).saturating_mul(2).saturating_sub(1);
        let rank = handed_over.max(ledger.handovers.approved.saturating_mul(2));
        Self {
            rank: (!ledger.handovers.is_legacy).then_some(rank),
            epoch: record.epochs().handover.0,
        }
    }

    /// Compares the ranks, or the times if either position has no rank.
    pub fn is_after(self, other: Self) -> bool {
        match self.rank.zip(other.rank) {
            Some((own, other)) => own > other,
            None => self.epoch > other.epoch,
        }
    }
}
