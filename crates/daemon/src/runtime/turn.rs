//! Lets one cosigner at a time do something, such as restarting. This affects only liveness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use cosigner_core::types::MemberId;
use cosigner_engine::call::{CallError, PeerCall};
use futures_util::StreamExt as _;

use super::peer_calls::PeerCaller;

/// This cosigner's claim to go next.
#[derive(Default)]
pub(crate) struct Turn {
    is_wanted: AtomicBool,
    /// Whether the last attempt found a peer with a lower ID that wants the turn.
    has_yielded: AtomicBool,
}

impl Turn {
    /// Whether this cosigner has the turn or is trying to take it. The peers ask for this in
    /// `take`.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }

    /// Takes the turn, or returns the peer that goes first. On success, it returns the peers that
    /// did not answer. They may have taken the turn and be restarting. In both cases, the caller
    /// must end with [`Self::give_up`].
    ///
    /// A cosigner announces that it wants the turn before it asks its peers. So if two ask at the
    /// same time, at least one learns of the other, and the one with the higher ID yields.
    ///
    /// After yielding, a cosigner does not announce again while a lower ID wants the turn. Each
    /// attempt would block the winner for a round trip, which at a distance is almost all the time.
    pub(crate) async fn take(
        &self,
        peers: &PeerCaller,
        question: &impl PeerCall<Reply = bool>,
    ) -> Result<BTreeSet<MemberId>, MemberId> {
        if self.has_yielded.load(Ordering::SeqCst)
            && let Err(first) = ask_peers(peers, question).await
            && first < peers.me
        {
            return Err(first);
        }

        self.is_wanted.store(true, Ordering::SeqCst);
        let outcome = ask_peers(peers, question).await;
        let must_yield = outcome.as_ref().is_err_and(|first| *first < peers.me);
        self.is_wanted.store(!must_yield, Ordering::SeqCst);
        self.has_yielded.store(must_yield, Ordering::SeqCst);
        outcome
    }

    pub(crate) fn give_up(&self) {
        self.is_wanted.store(false, Ordering::SeqCst);
        self.has_yielded.store(false, Ordering::SeqCst);
    }
}

/// Fails with the lowest ID that wants the turn. Otherwise returns the peers that did not answer.
async fn ask_peers(
    peers: &PeerCaller,
    question: &impl PeerCall<Reply = bool>,
) -> Result<BTreeSet<MemberId>, MemberId> {
    let replies: BTreeMap<_, _> = peers.ask_each(peers.others(), question).collect().await;
    if let Some((&first, _)) = replies.iter().find(|(_, reply)| matches!(reply, Ok(true))) {
        return Err(first);
    }

    let silent = replies.iter().filter(|(_, reply)| matches!(reply, Err(CallError::NoAnswer(..))));
    Ok(silent.map(|(&member, _)| member).collect())
}
