//! Tracks the highest height that the cluster is known to have signed.
//!
//! A watermark never goes down, so a request may be only a limited number of heights ahead. An
//! empty or old record allows a large jump. For such a request, the caller looks up the latest
//! signature, whose height then limits the jump too.

use super::Participant;
use crate::types::{ChainId, Height};
use crate::verified::Verified;
use crate::watermark::ObservedHeight;

impl Participant {
    /// Whether a height is so far above the record that only elapsed time, or an empty record,
    /// allows it.
    pub fn is_far_ahead(&self, chain: &ChainId, requested: Height) -> bool {
        self.chains.get(chain).is_some_and(|state| {
            state.record.hrs().is_none_or(|watermark| {
                let rise = requested.get().saturating_sub(watermark.height.get());
                u64::try_from(rise).is_ok_and(|rise| rise > state.height_jump.most)
            })
        })
    }

    /// Records the height of a verified signature of this chain.
    pub fn observe(&mut self, chain: &ChainId, verified: &Verified) {
        if let Some(state) = self.chains.get_mut(chain) {
            state.observed =
                Some(ObservedHeight::from_fields(verified.fields()).or(state.observed));
        }
    }
}
