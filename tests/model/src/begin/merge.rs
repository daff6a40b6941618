//! Merges the peers' keys into a cosigner's own, with the product's code.

use std::cell::RefCell;
use std::collections::HashMap;

use cosigner_core::types::Threshold;
use cosigner_core::watermark::KeyEvent;

use crate::key::{Height, Key, apply, peer_reports_of, reports};

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Merge {
    Activate(Height),
    Follow(Threshold),
    Recover(Threshold),
}

type Call = (Merge, Option<Key>, Vec<Key>);

thread_local! {
    /// The same calls recur in many states.
    static RESULTS: RefCell<HashMap<Call, Option<Key>>> = RefCell::default();
}

impl Merge {
    /// The merged key, or `None` if the product refuses. `own` is `None` if it is lost.
    pub fn apply(self, own: Option<Key>, peers: &[Key]) -> Option<Key> {
        let call = (self, own, peers.to_vec());
        RESULTS.with_borrow_mut(|results| *results.entry(call).or_insert_with_key(run))
    }
}

fn run((merge, own, peers): &Call) -> Option<Key> {
    let peers = &peer_reports_of(peers);
    match *merge {
        Merge::Activate(height) => {
            let last = Key::above(height).record();
            apply(*own, KeyEvent::Activate { last: last.mark()?, active: peers })
        }
        Merge::Follow(threshold) => apply(*own, KeyEvent::Follow(reports(peers, threshold))),
        Merge::Recover(threshold) => apply(*own, KeyEvent::Recover(reports(peers, threshold))),
    }
}
