//! Handles an old signer's state that arrives after the key was activated, for example from another
//! of that signer's machines.

use cosigner_core::types::ChainId;
use cosigner_core::watermark::{Mark, Record, is_floor, merge};

use crate::custody::LastSigned;

/// How far above the watermark a state without sign bytes may be, and still be assumed to belong to
/// this chain.
pub(super) const MAX_HEIGHT_GAP: i64 = 1000;

/// The effect of a state that arrives after the key was activated here.
#[derive(Debug, PartialEq, Eq)]
pub enum LateState {
    /// The watermark already covers the state.
    Covered,
    /// Another machine of the old signer signed more, or different content, than was known at
    /// activation. The watermark is raised to this mark (I2).
    Raises(Mark),
    /// Nothing shows that the state belongs to this chain, and a raise cannot be undone.
    Doubtful,
}

impl LateState {
    /// Compares the old signer's state `last` with this cosigner's watermark record `own`.
    ///
    /// A raise needs evidence that the state is from this chain: its sign bytes, or a signature
    /// near the watermark. A floor, which is only a height that an operator has typed, is neither.
    pub fn classify(chain: &ChainId, last: &LastSigned, own: &Record) -> Self {
        let mark = last.mark(chain);
        if covers(own, &mark) {
            return Self::Covered;
        }

        let own_height = own.hrs().map_or(0, |hrs| hrs.height.get());
        let is_near = last.hrs.height.get() <= own_height.saturating_add(MAX_HEIGHT_GAP);
        let is_nearby_signature = is_near && !is_floor(last.hrs);
        // Sign bytes contain the chain ID.
        let names_this_chain = mark.fields().is_some();

        if is_nearby_signature || names_this_chain { Self::Raises(mark) } else { Self::Doubtful }
    }
}

/// Whether `record` denies everything that conflicts with `mark`: earlier steps, and different
/// content at the same step.
pub(super) fn covers(record: &Record, mark: &Mark) -> bool {
    merge(Some(record), [Some(mark)], record.at()).is_none()
}
