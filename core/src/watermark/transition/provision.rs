//! Events that add a key or a share to a home directory that may already have its watermark.

use super::Reports;
use super::peers::merged;
use crate::types::{Threshold, UnixMillis};
use crate::watermark::key_state::KeyState;
use crate::watermark::merge::{PeerReport, merge};
use crate::watermark::rule::{InactiveReason, Record};

/// An initial state above the watermark activates the key, as an import does.
pub(super) fn add_chain(own: &Record, first: Option<&Record>) -> Record {
    let Some(first) = first else { return own.clone() };
    let higher = if first.hrs() > own.hrs() { first } else { own };

    // The previous signer is still signing, regardless of the earlier local record.
    if first.state() == KeyState::Staged {
        return higher
            .clone()
            .with_inactive_reason(own.inactive_reason().or(first.inactive_reason()));
    }
    higher.clone()
}

pub(super) fn add_key(
    own: &Record,
    first: &Record,
    is_first_generation: bool,
    now: UnixMillis,
) -> Record {
    // A key cannot have been removed before its first shares exist, so "left out" then only means
    // that this cosigner heard of the key in a state recovery. The key still stays inactive if the
    // initial state is below that record, because such a state is outdated.
    let was_only_heard_of =
        is_first_generation && own.inactive_reason() == Some(InactiveReason::LeftOut);
    let kept = own.inactive_reason().filter(|_| !was_only_heard_of || first.hrs() < own.hrs());

    let raised = merge(Some(own), [first.mark()], now).unwrap_or_else(|| own.clone());
    raised.with_inactive_reason(kept.or(first.inactive_reason()))
}

pub(super) fn join_holders(
    own: Option<&Record>,
    records: &[Record],
    threshold: Threshold,
    has_share: bool,
    now: UnixMillis,
) -> Record {
    // Before its first share, this cosigner cannot have left the chain out itself, so it takes the
    // state of the holders.
    let own_as_holder = own.filter(|_| has_share);
    let peer_reports: Vec<PeerReport> =
        records.iter().map(|record| PeerReport::by_holder(record.clone(), own_as_holder)).collect();
    merged(own, Reports { peer_reports: &peer_reports, threshold, min_generation: 0 }, now)
}
