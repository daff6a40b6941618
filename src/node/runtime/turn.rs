//! Lets one cosigner at a time do something, such as restarting. This affects only liveness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt as _;

use super::peer_calls::{PeerCall, PeerCaller};
use crate::call::CallError;
use crate::types::MemberId;

/// This cosigner's claim to go next.
#[derive(Default)]
pub(in crate::node) struct Turn {
    is_wanted: AtomicBool,
}

impl Turn {
    /// Whether this cosigner has the turn or is trying to take it. The peers ask for this in
    /// `take`.
    pub(in crate::node) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }

    /// Takes the turn until [`Self::give_up`], or returns the peer that goes first. On success, it
    /// returns the peers that did not answer. They may have taken the turn and be restarting.
    ///
    /// A cosigner announces that it wants the turn before it asks its peers. So if two ask at the
    /// same time, at least one learns of the other, and the one with the higher ID yields.
    pub(in crate::node) async fn take(
        &self,
        peers: &PeerCaller,
        question: &impl PeerCall<Reply = bool>,
    ) -> Result<BTreeSet<MemberId>, MemberId> {
        self.is_wanted.store(true, Ordering::SeqCst);
        let replies: BTreeMap<_, _> = peers.ask_each(peers.others(), question).collect().await;
        let Some((&first, _)) = replies.iter().find(|(_, reply)| matches!(reply, Ok(true))) else {
            let silent =
                replies.iter().filter(|(_, it)| matches!(it, Err(CallError::NoAnswer(..))));
            return Ok(silent.map(|(&member, _)| member).collect());
        };
        if first < peers.me {
            self.give_up();
        }
        Err(first)
    }

    pub(in crate::node) fn give_up(&self) {
        self.is_wanted.store(false, Ordering::SeqCst);
    }
}
