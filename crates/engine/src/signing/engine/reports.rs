//! Supports the reports that cosigners exchange every second. This module chooses the chains that
//! each ping asks about, and tracks node requests that the settings do not allow. Such a request
//! stops the node. The reports carry the reason to all cosigners, so that the operator can ask any
//! of them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cosigner_core::types::ChainId;

/// The minimum number of chains per group. Each ping asks about one group, because the reports of
/// 20 chains would cost more than their votes.
const MIN_CHAINS_PER_GROUP: usize = 5;
/// The maximum number of groups, and so the maximum age of a report in pings.
const MAX_GROUPS: usize = 4;

/// Whether this ping asks about the chain with index `number`, out of `chains` in total.
pub(super) fn is_due(number: usize, chains: usize, ping: u64) -> bool {
    let groups = (chains / MIN_CHAINS_PER_GROUP).clamp(1, MAX_GROUPS);
    number % groups == usize::try_from(ping).unwrap_or_default() % groups
}

/// A mismatch expires if the request is not repeated for this long. The node has then been fixed,
/// or uses another signer.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(600);

/// What the local nodes request that the settings do not allow, and when they last did so.
#[derive(Default)]
pub(super) struct SettingsMismatches(BTreeMap<ChainId, (String, Instant)>);

impl SettingsMismatches {
    /// Records a chain's mismatch, or clears it if `reason` is `None`.
    pub(super) fn set(&mut self, chain: ChainId, reason: Option<String>, now: Instant) {
        match reason {
            Some(reason) => self.0.insert(chain, (reason, now)),
            None => self.0.remove(&chain),
        };
    }

    pub(super) fn current(&self, chain: &ChainId, now: Instant) -> Option<&String> {
        let (reason, at) = self.0.get(chain)?;
        (now < *at + MISMATCH_TIMEOUT).then_some(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_polling_rotates_only_when_there_are_many_chains() {
        for chains in 1..=100 {
            let due = |ping| (0..chains).filter(|&number| is_due(number, chains, ping)).count();
            let asked: usize = (7..11).map(due).sum();
            if chains < 10 {
                assert_eq!(due(7), chains);
            } else {
                assert!(due(7) < chains && asked >= chains, "{chains}: {asked}");
            }

            // No chain is skipped.
            let is_asked = |&number: &usize| (7..11).any(|ping| is_due(number, chains, ping));
            assert!((0..chains).all(|number| is_asked(&number)), "{chains}");
        }
    }
}
