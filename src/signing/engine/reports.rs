//! What members report to each other each second: which chains a ping asks about, and validators that request what the settings
//! rule out. Their node then stops, and the operator can ask any member for the reason.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::types::ChainId;

/// With so many chains or fewer, each ping asks for the reports of all. With more it asks for a part of them: the reports
/// of 20 chains would cost more than their votes.
const ASKED_AT_ONCE: usize = 5;
/// No report is older than so many pings.
const MOST_PARTS: usize = 4;

/// Whether it is the turn of the chain with this number, of so many.
pub(super) fn is_due(number: usize, chains: usize, ping: u64) -> bool {
    let parts = (chains / ASKED_AT_ONCE).clamp(1, MOST_PARTS);
    number % parts == usize::try_from(ping).unwrap_or_default() % parts
}

/// A request that is not repeated for this long no longer counts: the node was corrected, or uses
/// another signer.
const FORGOTTEN: Duration = Duration::from_secs(600);

/// What the validators of this node request that the settings rule out, and when they last did.
#[derive(Default)]
pub(super) struct Misfits(BTreeMap<ChainId, (String, Instant)>);

impl Misfits {
    /// Records what a validator requests that the settings rule out. `None` if it has stopped.
    pub(super) fn set(&mut self, chain: ChainId, why: Option<String>, now: Instant) {
        match why {
            Some(why) => self.0.insert(chain, (why, now)),
            None => self.0.remove(&chain),
        };
    }

    pub(super) fn own(&self, chain: &ChainId, now: Instant) -> Option<&String> {
        let (why, at) = self.0.get(chain)?;
        (now < *at + FORGOTTEN).then_some(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_chains_are_always_asked_about_and_many_in_turn() {
        for chains in 1..=100 {
            let due = |ping| (0..chains).filter(|&number| is_due(number, chains, ping)).count();
            let asked: usize = (7..11).map(due).sum();
            if chains < 10 {
                assert_eq!(due(7), chains);
            } else {
                assert!(due(7) < chains && asked >= chains, "{chains}: {asked}");
            }
            // Nobody is left out.
            let is_asked = |&number: &usize| (7..11).any(|ping| is_due(number, chains, ping));
            assert!((0..chains).all(|number| is_asked(&number)), "{chains}");
        }
    }
}
