//! Generates nonces ahead of time for every coordinator, and sends it their commitments.

use std::collections::BTreeMap;

use rand_core::TryCryptoRng;
use tracing::error;

use super::context::Context;
use crate::frost::{NonceCommitment, RawCommitment};
use crate::protocol::{LinkId, Message};
use cosigner_core::participant::{Caller, POOL_TARGET};

/// Commitments sent to a coordinator in one message while there is time. A pool that lacks fewer is
/// full enough.
const COMMITMENT_BATCH: usize = POOL_TARGET / 4;

/// Nonces generated in one idle step. Few, so that no request waits long for them.
const IDLE_STEP: usize = 2;

pub(super) struct NonceSupply<R> {
    rng: R,
    /// Whether any key is split.
    is_wanted: bool,
    /// Commitments for the coordinator at the other end of each link that were not sent yet.
    unsent: BTreeMap<LinkId, Vec<RawCommitment>>,
}

impl<R: TryCryptoRng> NonceSupply<R> {
    pub(super) const fn new(rng: R, is_wanted: bool) -> Self {
        Self { rng, is_wanted, unsent: BTreeMap::new() }
    }

    /// Generates some nonces for the emptiest pool; `false` if no pool needs any.
    pub(super) fn idle(&mut self, cx: &mut Context) -> bool {
        if !self.is_useful(cx) {
            return false;
        }
        // First complete a batch that was begun, so that it fits into one message.
        let short = cx.participant.short_pools().map(|(caller, missing)| {
            let is_begun = matches!(caller, Caller::Link(link) if self.unsent.contains_key(&link));
            (is_begun, missing, caller)
        });
        let emptiest = short.max_by_key(|&(is_begun, missing, _)| (is_begun, missing));
        let Some((is_begun, missing, caller)) = emptiest else { return false };
        if !is_begun && missing < COMMITMENT_BATCH {
            return false;
        }
        self.make(cx, caller, missing.min(IDLE_STEP));
        true
    }

    /// If idle time is too short to fill a pool, each answer tops it up.
    pub(super) fn top_up(&mut self, cx: &mut Context, caller: Caller) {
        if cx.participant.missing(caller) > POOL_TARGET / 2 {
            self.make(cx, caller, IDLE_STEP);
        }
    }

    /// Generates up to an eighth of a pool and sends the commitments at once.
    pub(super) fn refill(&mut self, cx: &mut Context, caller: Caller, most: usize) {
        self.make(cx, caller, most.min(POOL_TARGET / 8));
        self.send(cx, caller);
    }

    /// The link has ended, and its pool was dropped with it (I4).
    pub(super) fn forget(&mut self, link: LinkId) {
        self.unsent.remove(&link);
    }

    /// I8: an unproven member gives no shares, so its nonces are useless.
    const fn is_useful(&self, cx: &Context) -> bool {
        self.is_wanted && cx.participant.is_state_current()
    }

    /// Generates nonces. Their commitments are sent in batches, because a message costs more than a
    /// nonce.
    fn make(&mut self, cx: &mut Context, caller: Caller, count: usize) {
        if !self.is_useful(cx) {
            return;
        }
        let made = match cx.participant.refill(caller, count, &mut self.rng) {
            Ok(made) => made,
            Err(why) => {
                error!(%why, "cannot generate nonces");
                return;
            }
        };
        if made.is_empty() {
            return;
        }
        match caller {
            Caller::Own => cx.coordinator.own_commitments(made, cx.now),
            Caller::Link(link) => {
                let unsent = self.unsent.entry(link).or_default();
                unsent.extend(made.iter().map(NonceCommitment::raw));
                if unsent.len() >= COMMITMENT_BATCH || cx.participant.missing(caller) == 0 {
                    self.send(cx, caller);
                }
            }
        }
    }

    fn send(&mut self, cx: &mut Context, caller: Caller) {
        if let Caller::Link(link) = caller
            && let Some(unsent) = self.unsent.remove(&link)
        {
            cx.send_on(link, Message::Commitments(unsent));
        }
    }
}
