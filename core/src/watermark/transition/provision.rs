//! Events that give a key or a share to a home that may already have a watermark for it.

use super::Reports;
use super::peers::merged;
use crate::types::{Threshold, UnixMillis};
use crate::watermark::key_state::KeyState;
use crate::watermark::merge::{Told, merge};
use crate::watermark::rule::{Elsewhere, Record};

/// An initial state above the watermark activates the key, as an import does.
pub(super) fn add_chain(own: &Record, first: Option<&Record>) -> Record {
    let Some(first) = first else { return own.clone() };
    let higher = if first.hrs() > own.hrs() { first } else { own };

    // The previous signer is still signing, whatever this home knows from earlier.
    if first.state() == KeyState::Staged {
        return higher.clone().with_elsewhere(own.elsewhere().or(first.elsewhere()));
    }
    higher.clone()
}

pub(super) fn add_key(
    own: &Record,
    first: &Record,
    is_first_generation: bool,
    now: UnixMillis,
) -> Record {
    // Before its first shares exist, nobody can have taken a key out: this cosigner has only heard
    // of it in a state recovery. But an initial state below what it heard is not the last one.
    let was_only_heard_of = is_first_generation && own.elsewhere() == Some(Elsewhere::LeftOut);
    let kept = own.elsewhere().filter(|_| !was_only_heard_of || first.hrs() < own.hrs());

    let raised = merge(Some(own), [first.mark()], now).unwrap_or_else(|| own.clone());
    raised.with_elsewhere(kept.or(first.elsewhere()))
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
    let told: Vec<Told> =
        records.iter().map(|record| Told::by_holder(record.clone(), own_as_holder)).collect();
    merged(own, Reports { told: &told, threshold, lowest: 0 }, now)
}
