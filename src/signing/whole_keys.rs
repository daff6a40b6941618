//! Whole keys: uses each key for one request at a time, votes before raw bytes, and tracks whether
//! this node can access it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tracing::{error, info, warn};

use crate::backend::{Approved, KeyFault, Signatures};
use crate::privval::{Extension, RawAllowed};
use crate::protocol::SessionId;
use crate::signing::engine::context::Context;
use crate::signing::engine::io::Effect;
use crate::signing::task::Task;
use crate::signing::verified::{Content, Made};
use crate::types::{ChainId, Signature};

/// A key that has not answered for this long is reported, and another member is asked to sign. It
/// is shorter than the timeout of a request, so that there is time for that.
const KEY_TIMEOUT: Duration = Duration::from_millis(500);

/// A leader whose key has failed for this long gives up leadership,
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
/// but not again within this time. An election takes time, and the keys of the others may be no
/// better.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

const OVERTAKEN: &str = "a later request overtook this request while the key was busy";

/// The present use of each whole key, and what waits for it.
pub(crate) struct WholeKeys(BTreeMap<ChainId, KeyQueue>);

#[derive(Debug, Default)]
struct KeyQueue {
    in_use: Option<InUse>,
    /// The next vote to sign. Only the highest one is kept.
    next: Option<(Content, Approved)>,
    /// Raw bytes, which wait for all votes. The coordinator limits their number.
    raw: VecDeque<(SessionId, RawAllowed)>,
    /// What the last call returned, if its request had ended before. The validator asks again, and
    /// without this a slow key would sign the extension anew each time, and never in time.
    unclaimed: Option<(Content, Made)>,
    handed_over: Option<Instant>,
}

/// A call to the backend that has not returned.
#[derive(Clone, Debug)]
struct InUse {
    of: Use,
    since: Instant,
    /// The call was reported as late, and its requests went to other members if possible.
    is_late: bool,
}

#[derive(Clone, Debug)]
enum Use {
    Vote(Content),
    Raw(SessionId),
}

impl KeyQueue {
    /// Returns a call once, when it becomes late.
    fn take_late(&mut self, now: Instant) -> Option<InUse> {
        let call = self.in_use.as_mut()?;
        if call.is_late || now < call.since + KEY_TIMEOUT {
            return None;
        }
        call.is_late = true;
        Some(call.clone())
    }

    /// What the key has signed for this content without a request that took it. This is for
    /// extensions: the signature of a vote is known by then, and repeated.
    fn unclaimed(&self, content: &Content) -> Option<&Made> {
        let (signed, made) = self.unclaimed.as_ref().filter(|_| !content.wants_vote)?;
        let is_same = signed.fields == content.fields && signed.extension == content.extension;
        is_same.then_some(made)
    }
}

impl WholeKeys {
    pub(crate) fn new(chains: impl Iterator<Item = ChainId>) -> Self {
        Self(chains.map(|chain| (chain, KeyQueue::default())).collect())
    }

    // ---- votes ----------------------------------------------------------------------------------

    /// Uses the key with the receipt of a complete set of approvals. A call is never cancelled: a
    /// request for the same content joins it, and any other waits for its end.
    pub(crate) fn sign(
        &mut self,
        cx: &mut Context,
        chain: ChainId,
        content: Content,
        approved: Approved,
    ) {
        let Some(queue) = self.0.get_mut(&chain) else { return };
        if let Some(made) = queue.unclaimed(&content) {
            let (coordinator, present) = cx.coordinating();
            coordinator.key_signed(&chain, &content, made, present);
            return;
        }
        match &queue.in_use {
            Some(InUse { of: Use::Vote(used), .. }) if *used == content => {}
            // The same content already waits.
            Some(_) if queue.next.as_ref().is_some_and(|(next, _)| *next == content) => {}
            Some(_) => {
                // Keep only the higher of two waiting votes: the other is outdated by the time the
                // key is free.
                let waiting = queue.next.take();
                let (first, second) = match waiting {
                    Some(next) if next.0.fields.hrs() > content.fields.hrs() => {
                        (next, Some((content, approved)))
                    }
                    other => ((content, approved), other),
                };
                queue.next = Some(first);
                if let Some((overtaken, _)) = second {
                    fail(cx, &chain, &overtaken, &KeyFault::Other(OVERTAKEN.to_owned()));
                }
            }
            None => {
                let of = Use::Vote(content);
                queue.in_use = Some(InUse { of, since: cx.now, is_late: false });
                cx.effects.push(Effect::UseKey { chain, approved });
            }
        }
    }

    /// The backend has returned from signing a vote.
    pub(crate) fn signed(
        &mut self,
        cx: &mut Context,
        chain: &ChainId,
        result: Result<Signatures, KeyFault>,
    ) {
        let in_use = self.0.get(chain).and_then(|queue| queue.in_use.as_ref());
        let (Some(key), Some(InUse { of: Use::Vote(content), .. })) = (cx.keys.get(chain), in_use)
        else {
            return;
        };
        let made = match result {
            Err(fault) => Err(fault),
            Ok(signatures)
                if key.is_slow() || content.extension.as_ref().is_some_and(Extension::is_long) =>
            {
                let task = Task::key_used(key.clone(), content.clone(), signatures);
                return cx.effects.push(Effect::Compute(Box::new(task)));
            }
            Ok(signatures) => Made::check(key, content, signatures),
        };
        self.done(cx, chain, made);
    }

    /// The use of a key has ended, and its signatures are verified (I5).
    pub(crate) fn done(&mut self, cx: &mut Context, chain: &ChainId, made: Result<Made, KeyFault>) {
        let Some(queue) = self.0.get_mut(chain) else { return };
        let Some(InUse { of: Use::Vote(content), .. }) = queue.in_use.take() else { return };
        let (coordinator, present) = cx.coordinating();
        let result = made.map(|made| {
            let is_claimed = coordinator.key_signed(chain, &content, &made, present);
            queue.unclaimed = (!is_claimed).then(|| (content.clone(), made));
        });
        if let Err(fault) = &result {
            log_bad_signature(cx, chain, fault);
            fail(cx, chain, &content, fault);
        }
        // If the request itself was at fault, that says nothing about the key.
        if !result.as_ref().is_err_and(KeyFault::is_of_the_request) {
            self.record_health(cx, chain, result);
        }
        self.next_use(cx, chain.clone());
    }

    // ---- raw bytes ------------------------------------------------------------------------------

    /// Queues raw bytes behind all votes that wait for the key.
    pub(crate) fn sign_raw(
        &mut self,
        cx: &mut Context,
        chain: ChainId,
        session: SessionId,
        allowed: RawAllowed,
    ) {
        let Some(queue) = self.0.get_mut(&chain) else { return };
        // Remove raw bytes whose request has ended, so that they do not pile up behind a key that
        // hangs.
        queue.raw.retain(|(session, _)| cx.coordinator.waits_for_raw(*session));
        if let Some(InUse { is_late: true, since, .. }) = &queue.in_use {
            let waited = cx.now.saturating_duration_since(*since);
            return cx.coordinator.raw_failed(session, &KeyFault::NoAnswer { waited });
        }
        queue.raw.push_back((session, allowed));
        self.next_use(cx, chain);
    }

    pub(crate) fn signed_raw(
        &mut self,
        cx: &mut Context,
        chain: ChainId,
        result: Result<Signature, KeyFault>,
    ) {
        let Some(queue) = self.0.get_mut(&chain) else { return };
        let Some(InUse { of: Use::Raw(session), .. }) = queue.in_use.take() else { return };
        let result =
            result.and_then(|signature| cx.coordinator.raw_signed(session, signature, cx.now));
        if let Err(fault) = &result {
            log_bad_signature(cx, &chain, fault);
            cx.coordinator.raw_failed(session, fault);
        }
        if !result.as_ref().is_err_and(KeyFault::is_of_the_request) {
            self.record_health(cx, &chain, result);
        }
        self.next_use(cx, chain);
    }

    /// Receipts for raw bytes that wait for a key.
    #[cfg(test)]
    pub(crate) fn waiting_raw(&self, chain: &ChainId) -> usize {
        self.0.get(chain).map_or(0, |queue| queue.raw.len())
    }

    /// Uses a free key for what waits: votes first, then raw bytes whose request is still open.
    fn next_use(&mut self, cx: &mut Context, chain: ChainId) {
        let Some(queue) = self.0.get_mut(&chain).filter(|queue| queue.in_use.is_none()) else {
            return;
        };
        if let Some((content, approved)) = queue.next.take() {
            self.sign(cx, chain.clone(), content, approved);
            // The vote may have needed no use of the key.
            return self.next_use(cx, chain);
        }
        while let Some((session, allowed)) = queue.raw.pop_front() {
            if cx.coordinator.waits_for_raw(session) {
                let of = Use::Raw(session);
                queue.in_use = Some(InUse { of, since: cx.now, is_late: false });
                cx.effects.push(Effect::SignRaw { chain, allowed });
                return;
            }
        }
    }

    // ---- access to the key ----------------------------------------------------------------------

    /// Records whether the key can be used, and logs each change once.
    pub(crate) fn record_health(
        &mut self,
        cx: &mut Context,
        chain: &ChainId,
        health: Result<(), KeyFault>,
    ) {
        if !self.0.contains_key(chain) {
            return;
        }
        let known = cx.key_faults.remove(chain);
        let (fault, since) = match (health, known) {
            (Ok(()), None) => return,
            (Ok(()), Some((fault, since))) => {
                let down = cx.now.saturating_duration_since(since).as_secs();
                info!(%chain, cause = fault.word(), "the key can be used again, after {down} s");
                return;
            }
            (Err(fault), Some((known, since))) if fault.word() == known.word() => (fault, since),
            (Err(fault), known) => {
                warn!(%chain, cause = fault.word(), "the key cannot be used: its backend {fault}");
                (fault, known.map_or(cx.now, |(_, since)| since))
            }
        };
        cx.key_faults.insert(chain.clone(), (fault, since));
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        let calls = self.0.values().filter_map(|queue| queue.in_use.as_ref());
        calls.filter(|call| !call.is_late).map(|call| call.since + KEY_TIMEOUT).min()
    }

    /// Handles late calls, and a leader that cannot sign.
    pub(crate) fn timer(&mut self, cx: &mut Context) {
        let chains: Vec<ChainId> = self.0.keys().cloned().collect();
        for chain in chains {
            let late = self.0.get_mut(&chain).and_then(|queue| queue.take_late(cx.now));
            if let Some(InUse { of, since, .. }) = late {
                let waited = cx.now.saturating_duration_since(since);
                let fault = KeyFault::NoAnswer { waited };
                self.record_health(cx, &chain, Err(fault.clone()));
                // Without another member to ask, keep waiting: the answer may still arrive in time.
                if cx.others_ready(&chain).next().is_some() {
                    let waiting = self.0.get_mut(&chain).and_then(|queue| queue.next.take());
                    if let Use::Vote(content) = &of {
                        fail(cx, &chain, content, &fault);
                    }
                    if let Some((content, _)) = waiting {
                        fail(cx, &chain, &content, &fault);
                    }
                }
                if let Use::Raw(session) = of {
                    cx.coordinator.raw_failed(session, &fault);
                }
            }
            self.hand_over(cx, &chain);
        }
    }

    /// Transfers leadership if this leader cannot use the key for a while and another member can.
    fn hand_over(&mut self, cx: &mut Context, chain: &ChainId) {
        let leads = cx.leader == Some(cx.me) && cx.others_ready(chain).next().is_some();
        let Some(queue) = self.0.get_mut(chain).filter(|_| leads) else { return };
        let failing = cx.key_faults.get(chain);
        let fails_for_long = failing.is_some_and(|(_, at)| cx.now >= *at + HAND_OVER_AFTER);
        let may_again = queue.handed_over.is_none_or(|at| cx.now >= at + HAND_OVER_EVERY);
        if (fails_for_long || cx.participant.has_stopped(chain)) && may_again {
            queue.handed_over = Some(cx.now);
            warn!(%chain, "this leader cannot use the key, but another cosigner can; transferring \
                leadership");
            cx.effects.push(Effect::StepDown);
        }
    }
}

/// Ends the sessions that wait for this use of the key.
fn fail(cx: &mut Context, chain: &ChainId, content: &Content, fault: &KeyFault) {
    let (coordinator, present) = cx.coordinating();
    coordinator.key_failed(chain, content, fault, present);
}

/// Logs that a key returned an invalid signature, unless that is already known.
fn log_bad_signature(cx: &Context, chain: &ChainId, fault: &KeyFault) {
    let known = cx.key_faults.get(chain).map(|(known, _)| known);
    if *fault == KeyFault::BadSignature && known != Some(fault) {
        error!(%chain, "the key's backend {fault}");
    }
}
