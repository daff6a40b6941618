//! Generates nonces ahead of time for every coordinator, and sends it their commitments.
//!
//! Each coordinator (`Caller`) has its own pool of unused FROST nonces on this cosigner. No nonces
//! are generated until the disk is [proven] to be current, that is, not restored from a copy.
//!
//! [proven]: crate::signing::StateCurrent

use std::collections::BTreeMap;

use cosigner_core::frost::{NonceCommitment, RawCommitment};
use cosigner_core::participant::{Caller, POOL_TARGET};
use rand_core::TryCryptoRng;

use super::context::Context;
use crate::log::error;
use crate::protocol::{LinkId, Message};

/// The number of commitments per message during idle time. A pool that lacks fewer than this is
/// full enough.
const COMMITMENT_BATCH: usize = POOL_TARGET / 4;

/// Nonces generated in one idle step. Few, so that no request waits long for them.
const NONCES_PER_IDLE_STEP: usize = 2;

pub(super) struct NonceSupply<R> {
    rng: R,
    /// Whether any key is split for FROST, the only scheme that needs nonces.
    has_frost_key: bool,
    /// Commitments for the coordinator at the other end of each link that were not sent yet.
    unsent: BTreeMap<LinkId, Vec<RawCommitment>>,
}

impl<R: TryCryptoRng> NonceSupply<R> {
    pub(super) const fn new(rng: R, has_frost_key: bool) -> Self {
        Self { rng, has_frost_key, unsent: BTreeMap::new() }
    }

    /// Generates some nonces for the emptiest pool. Returns `false` if no pool needs any, or if the
    /// random number generator failed: the caller would otherwise retry in a busy loop.
    pub(super) fn idle(&mut self, cx: &mut Context) -> bool {
        if !self.needs_nonces(cx) {
            return false;
        }

        // Finish a partial batch first, so that it is sent in one message.
        let unfilled_pools = cx.participant.short_pools().map(|(caller, missing)| {
            let has_partial_batch =
                matches!(caller, Caller::Link(link) if self.unsent.contains_key(&link));
            (has_partial_batch, missing, caller)
        });
        let emptiest = unfilled_pools
            .max_by_key(|&(has_partial_batch, missing, _)| (has_partial_batch, missing));
        let Some((has_partial_batch, missing, caller)) = emptiest else { return false };
        if !has_partial_batch && missing < COMMITMENT_BATCH {
            return false;
        }

        self.generate(cx, caller, missing.min(NONCES_PER_IDLE_STEP))
    }

    /// Generates a few nonces if the pool is less than half full. A busy cosigner may have no idle
    /// time.
    pub(super) fn top_up_after_request(&mut self, cx: &mut Context, caller: Caller) {
        if cx.participant.missing_nonces(caller) > POOL_TARGET / 2 {
            self.generate(cx, caller, NONCES_PER_IDLE_STEP);
        }
    }

    /// Generates up to an eighth of a pool and sends the commitments at once.
    pub(super) fn generate_and_send(&mut self, cx: &mut Context, caller: Caller, max_count: usize) {
        self.generate(cx, caller, max_count.min(POOL_TARGET / 8));
        self.send(cx, caller);
    }

    /// Drops the unsent commitments of a closed link. Its nonce pool was dropped with it, so that
    /// no nonce is used twice (invariant I4).
    pub(super) fn forget(&mut self, link: LinkId) {
        self.unsent.remove(&link);
    }

    /// A cosigner with an unproven disk releases no shares (invariant I8), so it needs no nonces.
    const fn needs_nonces(&self, cx: &Context) -> bool {
        self.has_frost_key && cx.participant.is_state_current()
    }

    /// Generates nonces, and returns whether there are new ones. Their commitments are sent in
    /// batches, because a message costs more than a nonce.
    fn generate(&mut self, cx: &mut Context, caller: Caller, count: usize) -> bool {
        if !self.needs_nonces(cx) {
            return false;
        }

        let commitments = match cx.participant.refill(caller, count, &mut self.rng) {
            Ok(commitments) => commitments,
            Err(error) => {
                error!(why = %error, "cannot generate nonces");
                return false;
            }
        };
        if commitments.is_empty() {
            return false;
        }

        match caller {
            Caller::Own => cx.coordinator.own_commitments(commitments, cx.now),
            Caller::Link(link) => {
                let unsent = self.unsent.entry(link).or_default();
                unsent.extend(commitments.iter().map(NonceCommitment::raw));
                if unsent.len() >= COMMITMENT_BATCH || cx.participant.missing_nonces(caller) == 0 {
                    self.send(cx, caller);
                }
            }
        }
        true
    }

    fn send(&mut self, cx: &mut Context, caller: Caller) {
        if let Caller::Link(link) = caller
            && let Some(unsent) = self.unsent.remove(&link)
        {
            cx.send_on(link, Message::Commitments(unsent));
        }
    }
}
