//! Handles the requests that a coordinator sends to all cosigners at once. For a whole key, the
//! cosigner gives an approval instead of a share (I7). For a BLS key, it gives shares, which need
//! no signing set.
//!
//! The order is the same as for FROST shares: check the request, apply the rule, write the
//! watermark, and only then respond (I3). An approval states that this cosigner's rule has agreed
//! to the bytes. [`crate::approvals`] defines what a complete set of approvals permits.

use std::sync::Arc;

use super::pending_response::{Caller, Payload, PendingResponse, ReadyResponse};
use super::preconditions::{self, LocalMember};
use super::{ChainState, MAX_BACKGROUND_COMPUTATIONS, Participant, Work};
use crate::approvals::content_hash;
use crate::key::ChainKey;
use crate::privval::Extension;
use crate::protocol::{Approval, ApprovalRequest, Failure};
use crate::state_current::StateCurrent;
use crate::types::{MemberId, UnixMillis};
use crate::watermark::Transition;

/// The result of an approval request.
pub struct ApprovalOutcome {
    /// The record to write. `None` if the watermark or a write in flight covers these fields.
    pub write: Option<Transition>,
    /// The response, unless it must wait for that write.
    pub ready: Option<ReadyResponse>,
    /// For a BLS key, the shares to compute during the write.
    pub work: Option<Work>,
}

impl Participant {
    /// Applies the rule to an approval request. `from` is the peer at the other end of the link.
    /// The approval names `from` as its coordinator, whatever the message contains.
    pub fn approval(
        &mut self,
        caller: Caller,
        from: MemberId,
        request: ApprovalRequest,
        now: UnixMillis,
    ) -> ApprovalOutcome {
        let session = request.session;
        let fail = |failure| {
            let ready = ReadyResponse::failure(caller, session, Vec::new(), failure);
            ApprovalOutcome { write: None, ready: Some(ready), work: None }
        };

        // Check key, members and incarnations (I8) before the rule.
        let extension = self.resolve_extension(caller, request.extension.as_ref());
        let (state_current, key) = match self.check_approval(caller, from, &request) {
            Ok(checked) => checked,
            Err(error) => return fail(error),
        };
        let extension = match extension {
            Ok(extension) => extension,
            Err(error) => return fail(error),
        };
        let Some(state) = self.chains.get_mut(&request.chain) else {
            return fail(Failure::UnknownKey);
        };

        // Each cosigner checks its own settings, whatever the coordinator allows.
        let Ok(non_rp) = state.key.non_rp_allowed(extension.as_ref()) else {
            return fail(Failure::RefusedExtension);
        };

        // I1, I2: apply the rule. A denial needs no write.
        let write = match state.apply_rule(&request.fields, extension.as_ref(), now) {
            Ok(write) => write,
            Err(denial) => {
                let ready = ReadyResponse::denial(caller, session, Vec::new(), denial);
                return ApprovalOutcome { write: None, ready: Some(ready), work: None };
            }
        };

        if key.is_split_bls() {
            let computing = self.computing.entry((caller, request.chain)).or_default();
            *computing = computing.saturating_add(1);
            let fields = request.fields;
            let spent = Vec::new();
            let work =
                Work { state_current, caller, session, key, fields, extension, non_rp, spent };
            return ApprovalOutcome { write, ready: None, work: Some(work) };
        }

        // I3: the approval stays pending until the write covers it.
        let content = approved_content_hash(state, &request, extension.as_ref());
        let approval = Approval { coordinator: from, content, incarnation: self.incarnation };
        let fields = request.fields;
        let pending = PendingResponse {
            _state_current: state_current,
            key,
            caller,
            session,
            fields,
            payload: Payload::Approval(approval),
        };
        ApprovalOutcome { write, ready: state.add_pending_response(pending), work: None }
    }

    /// Checks everything about an approval request except the rule.
    fn check_approval(
        &self,
        caller: Caller,
        from: MemberId,
        request: &ApprovalRequest,
    ) -> Result<(StateCurrent, Arc<ChainKey>), Failure> {
        let state = self.chains.get(&request.chain).ok_or(Failure::UnknownKey)?;
        let local = LocalMember::new(self);
        let (state_current, key) =
            preconditions::check_key(state, &local, request.key, request.setup)?;

        let is_extension_valid =
            request.extension.is_none() || request.fields.may_carry_extension();
        let includes_both =
            request.asked.contains_key(&self.me) && request.asked.contains_key(&from);
        // The coordinator of a BLS signature does not have to contribute a share itself.
        let is_asked =
            includes_both || (key.is_split_bls() && request.asked.contains_key(&self.me));
        if key.has_nonces() || !is_extension_valid || !is_asked {
            return Err(Failure::Malformed);
        }

        for (&member, &incarnation) in &request.asked {
            preconditions::check_signer(key, &local, member, incarnation)?;
        }
        preconditions::check_hold(state, &request.fields)?;

        let computing = self.computing.get(&(caller, request.chain.clone()));
        if state.is_busy(caller) || computing >= Some(&MAX_BACKGROUND_COMPUTATIONS) {
            return Err(Failure::Busy);
        }
        Ok((state_current, Arc::clone(key)))
    }
}

/// Hashes the bytes that are approved. They are built here from the fields, never taken from the
/// coordinator.
fn approved_content_hash(
    state: &ChainState,
    request: &ApprovalRequest,
    extension: Option<&Extension>,
) -> [u8; 32] {
    let key = &state.key;
    content_hash(&key.id, &key.sign_bytes(&request.fields), extension)
}
