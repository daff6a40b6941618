//! The member's side where all are asked at once. For a whole key it gives an approval in place of a share (I7); for a BLS key
//! shares, which need no signing set.
//!
//! The critical section is the same as for shares: check, rule, write, and only then the answer
//! (I3). An approval states that the rule of this member has agreed to these bytes. `approvals` defines
//! what a complete set of approvals permits.

use std::sync::Arc;

use super::pending_response::{Caller, Payload, PendingResponse, ReadyResponse};
use super::preconditions::{self, LocalMember};
use super::{ChainState, MOST_COMPUTING, Participant, Work};
use crate::approvals::content_hash;
use crate::key::ChainKey;
use crate::privval::Extension;
use crate::protocol::{Approval, ApprovalRequest, Failure};
use crate::state_current::StateCurrent;
use crate::types::{MemberId, UnixMillis};
use crate::watermark::Transition;

/// Result of a request for an approval.
pub struct Approving {
    /// The record to write. `None` if the watermark covers these fields, or a write in flight will.
    pub write: Option<Transition>,
    /// The answer, unless it must wait for that write.
    pub ready: Option<ReadyResponse>,
    /// The shares to compute meanwhile, of a BLS key.
    pub work: Option<Work>,
}

impl Participant {
    /// Applies the rule to a request for an approval. `from` is the member at the other end of the
    /// link. The approval names this member, whatever the message contains.
    pub fn approval(
        &mut self,
        caller: Caller,
        from: MemberId,
        request: ApprovalRequest,
        now: UnixMillis,
    ) -> Approving {
        let session = request.session;
        let fail = |failure| {
            let ready = ReadyResponse::failure(caller, session, Vec::new(), failure);
            Approving { write: None, ready: Some(ready), work: None }
        };
        // Check key, members and incarnations (I8) before the rule.
        let extension = self.extension_of(caller, request.extension.as_ref());
        let (state_current, key) = match self.check_approval(caller, from, &request) {
            Ok(checked) => checked,
            Err(why) => return fail(why),
        };
        let extension = match extension {
            Ok(extension) => extension,
            Err(why) => return fail(why),
        };
        let Some(state) = self.chains.get_mut(&request.chain) else {
            return fail(Failure::UnknownKey);
        };
        // Each member checks its own settings, whatever the coordinator allows.
        let Ok(non_rp) = state.key.non_rp_allowed(extension.as_ref()) else {
            return fail(Failure::RefusedExtension);
        };
        // I1, I2: apply the rule. A denial needs no write.
        let write = match state.rule(&request.fields, extension.as_ref(), now) {
            Ok(write) => write,
            Err(denial) => {
                let ready = ReadyResponse::denial(caller, session, Vec::new(), denial);
                return Approving { write: None, ready: Some(ready), work: None };
            }
        };
        if key.is_split_bls() {
            let computing = self.computing.entry((caller, request.chain)).or_default();
            *computing = computing.saturating_add(1);
            let (fields, spent) = (request.fields, Vec::new());
            let work =
                Work { state_current, caller, session, key, fields, extension, non_rp, spent };
            return Approving { write, ready: None, work: Some(work) };
        }
        // I3: the approval stays pending until the write covers it.
        let content = content_of(state, &request, extension.as_ref());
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
        Approving { write, ready: state.add_pending_response(pending), work: None }
    }

    /// Checks everything about a request for an approval except the rule.
    fn check_approval(
        &self,
        caller: Caller,
        from: MemberId,
        request: &ApprovalRequest,
    ) -> Result<(StateCurrent, Arc<ChainKey>), Failure> {
        let state = self.chains.get(&request.chain).ok_or(Failure::UnknownKey)?;
        let local = LocalMember::of(self);
        let (state_current, key) = preconditions::key(state, &local, request.key, request.setup)?;
        let extension_fits = request.extension.is_none() || request.fields.may_carry_extension();
        let both_asked = request.asked.contains_key(&self.me) && request.asked.contains_key(&from);
        // Whoever adds shares up need not give one.
        let is_asked = both_asked || (key.is_split_bls() && request.asked.contains_key(&self.me));
        if key.has_nonces() || !extension_fits || !is_asked {
            return Err(Failure::Malformed);
        }
        for (&member, &incarnation) in &request.asked {
            preconditions::check_signer(key, &local, member, incarnation)?;
        }
        let computing = self.computing.get(&(caller, request.chain.clone()));
        if state.is_busy(caller) || computing >= Some(&MOST_COMPUTING) {
            return Err(Failure::Busy);
        }
        Ok((state_current, Arc::clone(key)))
    }
}

/// Hashes the bytes that are approved. They are built here from the fields, never taken from the
/// coordinator.
fn content_of(
    state: &ChainState,
    request: &ApprovalRequest,
    extension: Option<&Extension>,
) -> [u8; 32] {
    let key = &state.key;
    content_hash(&key.id, &key.sign_bytes(&request.fields), extension)
}
