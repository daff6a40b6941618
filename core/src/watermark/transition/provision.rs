//! Events that add a key or a share to a home directory that may already have its watermark.
//!
//! `own` is the existing record, and `initial` is the one that the operator supplies. Either may be
//! [inactive], because another signer may have used the key.
//!
//! [inactive]: crate::watermark::KeyState

use super::Reports;
use crate::types::{Threshold, UnixMillis};
use crate::watermark::key_state::KeyState;
use crate::watermark::ledger::{Round, Source};
use crate::watermark::merge::merge;
use crate::watermark::peer_report::PeerReport;
use crate::watermark::rule::{InactiveReason, Record};

/// An initial state above the watermark activates the key, as an import does, unless that state is
/// itself inactive or the key is suspended.
pub(super) fn add_chain(own: &Record, initial: Option<&Record>) -> Record {
    let Some(initial) = initial else { return own.clone() };
    let higher = if initial.hrs() > own.hrs() { initial } else { own };

    // The previous signer is still signing, regardless of the earlier local record.
    if initial.state() == KeyState::Staged {
        return higher
            .clone()
            .with_inactive_reason(own.inactive_reason().or(initial.inactive_reason()));
    }
    higher.clone()
}

/// Adds a key to a running cosigner. `is_first_generation` means that these are the key's first
/// shares, not the result of a later reshare.
pub(super) fn add_key(
    own: &Record,
    initial: &Record,
    is_first_generation: bool,
    now: UnixMillis,
) -> Record {
    // A key cannot have been removed before its first shares exist, so "left out" then only means
    // that this cosigner heard of the key in a state recovery. The key still stays inactive if the
    // initial state is below that record, because such a state is outdated.
    let is_known_only_from_peers =
        is_first_generation && own.inactive_reason() == Some(InactiveReason::LeftOut);
    let retained_reason =
        own.inactive_reason().filter(|_| !is_known_only_from_peers || initial.hrs() < own.hrs());

    let raised = merge(Some(own), [initial.mark()], now).unwrap_or_else(|| own.clone());
    raised.with_inactive_reason(retained_reason.or(initial.inactive_reason()))
}

/// Merges the `records` that the share holders send in a reshare. `has_share` says whether this
/// cosigner held a share before.
pub(super) fn join_holders(
    own: Option<&Record>,
    records: &[Record],
    threshold: Threshold,
    has_share: bool,
    now: UnixMillis,
) -> Record {
    // Before its first share, this cosigner cannot have left the chain out itself, so it takes the
    // state of the holders.
    let source = if has_share { Source::Unserved } else { Source::FirstShare };
    let peer_reports: Vec<PeerReport> = records.iter().cloned().map(PeerReport::from).collect();
    Round::new(Reports { peer_reports: &peer_reports, threshold, min_generation: 0 }, source)
        .merge(own, now)
}
