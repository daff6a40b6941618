//! Schedules the calls to whole keys, which are in a file, a token, AWS KMS or Vault. Each key
//! signs one request at a time, with votes before raw bytes. This module also tracks whether this
//! cosigner can access each key.
//!
//! It does not decide what may be signed: a call needs an [`Approved`] receipt from a quorum (I7),
//! or a [`RawAllowed`] one. The backend is not trusted, so its signatures are verified before they
//! are released (I5). Calls are never cancelled, so one that hangs blocks its key on this cosigner.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use cosigner_core::approvals::Approved;
use cosigner_core::privval::{Extension, RawAllowed};
use cosigner_core::types::{ChainId, Signature};

use crate::log::{error, info, warn};
use crate::protocol::SessionId;
use crate::signing::engine::context::Context;
use crate::signing::engine::io::Effect;
use crate::signing::task::Task;
use crate::signing::verified::{Content, VerifiedSignatures};
use crate::signing::{KeyFault, Signatures};

/// A key that has not answered for this long is reported, and another cosigner is asked to sign.
/// This is shorter than the request timeout, to leave time for that.
const KEY_TIMEOUT: Duration = Duration::from_millis(500);

/// A leader whose key has been failing for this long steps down.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two step-downs. An election takes time, and the next leader's key may
/// be failing too.
const MIN_STEP_DOWN_INTERVAL: Duration = Duration::from_secs(10);

const OVERTAKEN_REASON: &str = "a later request overtook this request while the key was busy";

/// The running call and the waiting requests of each whole key.
pub(crate) struct WholeKeys(BTreeMap<ChainId, KeyQueue>);

#[derive(Debug, Default)]
struct KeyQueue {
    in_use: Option<KeyCall>,
    /// The next vote to sign. Only the highest one is kept.
    next: Option<(Content, Approved)>,
    /// Raw bytes, which wait for all votes. The coordinator limits their number.
    raw: VecDeque<(SessionId, RawAllowed)>,
    /// The result of the last call, if its request had already ended. The node retries, and without
    /// this cache a slow key would sign the extension again for each retry, and never in time.
    unclaimed: Option<(Content, VerifiedSignatures)>,
    /// When this cosigner last stepped down because of this key.
    stepped_down_at: Option<Instant>,
}

/// A call to the backend that has not returned.
#[derive(Clone, Debug)]
struct KeyCall {
    kind: CallKind,
    since: Instant,
    /// The call was reported as late, and its requests were passed to other cosigners if possible.
    is_late: bool,
}

#[derive(Clone, Debug)]
enum CallKind {
    Vote(Content),
    Raw(SessionId),
}

impl KeyQueue {
    /// Marks the running call as late once it has exceeded `KEY_TIMEOUT`, and returns it. Each call
    /// is returned only once.
    fn take_late(&mut self, now: Instant) -> Option<KeyCall> {
        let call = self.in_use.as_mut()?;
        if call.is_late || now < call.since + KEY_TIMEOUT {
            return None;
        }
        call.is_late = true;
        Some(call.clone())
    }

    /// The cached signatures for this content, if their request had ended before they arrived. The
    /// cache serves only requests for an extension alone. A retry does not need the key for the
    /// vote itself, because the vote's signature is already known by then.
    fn unclaimed(&self, content: &Content) -> Option<&VerifiedSignatures> {
        if content.wants_vote {
            return None;
        }
        let (signed, signatures) = self.unclaimed.as_ref()?;
        let is_same = signed.fields == content.fields && signed.extension == content.extension;
        is_same.then_some(signatures)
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
        if let Some(signatures) = queue.unclaimed(&content) {
            let (coordinator, event) = cx.coordinating();
            coordinator.key_signed(&chain, &content, signatures, event);
            return;
        }

        match &queue.in_use {
            Some(KeyCall { kind: CallKind::Vote(used), .. }) if *used == content => {}
            // The same content already waits.
            Some(_) if queue.next.as_ref().is_some_and(|(next, _)| *next == content) => {}
            Some(_) => {
                // Keep only the higher of two waiting votes: the other is outdated by the time the
                // key is free.
                let waiting = queue.next.take();
                let (kept, dropped) = match waiting {
                    Some(next) if next.0.fields.hrs() > content.fields.hrs() => {
                        (next, Some((content, approved)))
                    }
                    other => ((content, approved), other),
                };
                queue.next = Some(kept);
                if let Some((overtaken, _)) = dropped {
                    fail_sessions(
                        cx,
                        &chain,
                        &overtaken,
                        &KeyFault::Other(OVERTAKEN_REASON.to_owned()),
                    );
                }
            }
            None => {
                let kind = CallKind::Vote(content);
                queue.in_use = Some(KeyCall { kind, since: cx.now, is_late: false });
                cx.effects.push(Effect::UseKey { chain, approved });
            }
        }
    }

    /// Handles the backend's result for a vote, and verifies its signatures.
    pub(crate) fn on_vote_signed(
        &mut self,
        cx: &mut Context,
        chain: &ChainId,
        result: Result<Signatures, KeyFault>,
    ) {
        let in_use = self.0.get(chain).and_then(|queue| queue.in_use.as_ref());
        let (Some(key), Some(KeyCall { kind: CallKind::Vote(content), .. })) =
            (cx.keys.get(chain), in_use)
        else {
            return;
        };

        let verified = match result {
            Err(fault) => Err(fault),
            Ok(signatures)
                if key.is_slow() || content.extension.as_ref().is_some_and(Extension::is_long) =>
            {
                let task = Task::verify_whole_key(key.clone(), content.clone(), signatures);
                return cx.effects.push(Effect::Compute(Box::new(task)));
            }
            Ok(signatures) => VerifiedSignatures::check(key, content, signatures),
        };
        self.finish_call(cx, chain, verified);
    }

    /// Ends the running call with its verified signatures (I5) or its error, and starts the next
    /// call.
    pub(crate) fn finish_call(
        &mut self,
        cx: &mut Context,
        chain: &ChainId,
        verified: Result<VerifiedSignatures, KeyFault>,
    ) {
        let Some(queue) = self.0.get_mut(chain) else { return };
        let Some(KeyCall { kind: CallKind::Vote(content), .. }) = queue.in_use.take() else {
            return;
        };

        let (coordinator, event) = cx.coordinating();
        let result = verified.map(|verified| {
            let is_claimed = coordinator.key_signed(chain, &content, &verified, event);
            queue.unclaimed = (!is_claimed).then(|| (content.clone(), verified));
        });
        if let Err(fault) = &result {
            log_bad_signature(cx, chain, fault);
            fail_sessions(cx, chain, &content, fault);
        }

        // If the request itself was at fault, that says nothing about the key.
        if !result.as_ref().is_err_and(KeyFault::is_request_error) {
            self.record_health(cx, chain, result);
        }

        self.start_next_call(cx, chain.clone());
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
        if let Some(KeyCall { is_late: true, since, .. }) = &queue.in_use {
            let waited = cx.now.saturating_duration_since(*since);
            return cx.coordinator.raw_failed(session, &KeyFault::NoAnswer { waited });
        }

        queue.raw.push_back((session, allowed));
        self.start_next_call(cx, chain);
    }

    pub(crate) fn on_raw_signed(
        &mut self,
        cx: &mut Context,
        chain: ChainId,
        result: Result<Signature, KeyFault>,
    ) {
        let Some(queue) = self.0.get_mut(&chain) else { return };
        let Some(KeyCall { kind: CallKind::Raw(session), .. }) = queue.in_use.take() else {
            return;
        };

        let result =
            result.and_then(|signature| cx.coordinator.raw_signed(session, signature, cx.now));
        if let Err(fault) = &result {
            log_bad_signature(cx, &chain, fault);
            cx.coordinator.raw_failed(session, fault);
        }

        if !result.as_ref().is_err_and(KeyFault::is_request_error) {
            self.record_health(cx, &chain, result);
        }
        self.start_next_call(cx, chain);
    }

    /// The number of raw-bytes requests that are waiting for the key.
    #[cfg(test)]
    pub(crate) fn waiting_raw(&self, chain: &ChainId) -> usize {
        self.0.get(chain).map_or(0, |queue| queue.raw.len())
    }

    /// Starts the next call if the key is free: votes first, then raw bytes whose request is still
    /// open.
    fn start_next_call(&mut self, cx: &mut Context, chain: ChainId) {
        let Some(queue) = self.0.get_mut(&chain).filter(|queue| queue.in_use.is_none()) else {
            return;
        };

        if let Some((content, approved)) = queue.next.take() {
            self.sign(cx, chain.clone(), content, approved);
            // If the vote was answered from the cache, the key is still free.
            return self.start_next_call(cx, chain);
        }

        while let Some((session, allowed)) = queue.raw.pop_front() {
            if cx.coordinator.waits_for_raw(session) {
                let kind = CallKind::Raw(session);
                queue.in_use = Some(KeyCall { kind, since: cx.now, is_late: false });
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
                info!(%chain, cause = fault.reason_code(), "the key can be used again, after {down} s");
                return;
            }
            (Err(fault), Some((known, since))) if fault.reason_code() == known.reason_code() => {
                (fault, since)
            }
            (Err(fault), known) => {
                warn!(%chain, cause = fault.reason_code(), "the key cannot be used: its backend {fault}");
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
            if let Some(KeyCall { kind, since, .. }) = late {
                let waited = cx.now.saturating_duration_since(since);
                let fault = KeyFault::NoAnswer { waited };
                self.record_health(cx, &chain, Err(fault.clone()));

                // If no other cosigner can sign, keep waiting: the answer may still arrive in time.
                if cx.others_ready(&chain).next().is_some() {
                    let waiting = self.0.get_mut(&chain).and_then(|queue| queue.next.take());
                    if let CallKind::Vote(content) = &kind {
                        fail_sessions(cx, &chain, content, &fault);
                    }
                    if let Some((content, _)) = waiting {
                        fail_sessions(cx, &chain, &content, &fault);
                    }
                }

                if let CallKind::Raw(session) = kind {
                    cx.coordinator.raw_failed(session, &fault);
                }
            }

            self.step_down_if_failing(cx, &chain);
        }
    }

    /// Transfers leadership if this leader's key keeps failing or its watermark cannot be written,
    /// and another cosigner can sign.
    fn step_down_if_failing(&mut self, cx: &mut Context, chain: &ChainId) {
        if cx.leader != Some(cx.me) || cx.others_ready(chain).next().is_none() {
            return;
        }
        let Some(queue) = self.0.get_mut(chain) else { return };

        let failing = cx.key_faults.get(chain);
        let keeps_failing = failing.is_some_and(|(_, at)| cx.now >= *at + STEP_DOWN_DELAY);
        let may_step_down =
            queue.stepped_down_at.is_none_or(|at| cx.now >= at + MIN_STEP_DOWN_INTERVAL);
        if (keeps_failing || cx.participant.has_stopped(chain)) && may_step_down {
            queue.stepped_down_at = Some(cx.now);
            warn!(%chain, "this leader cannot use the key, but another cosigner can; transferring \
                leadership");
            cx.effects.push(Effect::StepDown);
        }
    }
}

/// Ends the sessions that wait for this use of the key.
fn fail_sessions(cx: &mut Context, chain: &ChainId, content: &Content, fault: &KeyFault) {
    let (coordinator, event) = cx.coordinating();
    coordinator.key_failed(chain, content, fault, event);
}

/// Logs that a key returned an invalid signature, unless that is already known.
fn log_bad_signature(cx: &Context, chain: &ChainId, fault: &KeyFault) {
    let known = cx.key_faults.get(chain).map(|(known, _)| known);
    if *fault == KeyFault::BadSignature && known != Some(fault) {
        error!(%chain, "the key's backend {fault}");
    }
}
