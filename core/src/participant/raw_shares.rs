//! One cosigner's part in signing raw bytes: it spends the nonces, checks the bytes against its own
//! settings, and gives a share.
//!
//! Raw bytes have no watermark, because I3 applies only to what could be a vote. [`RawAllowed`]
//! proves that these bytes cannot be one, and only a [`RawAllowed`] is signed here.

use std::sync::Arc;

use tracing::debug;

use super::pending_response::Caller;
use super::work::SpentNonces;
use super::{ChainState, Participant, preconditions};
use crate::key::ChainKey;
use crate::privval::{RawAllowed, RawMessage, RawRefused};
use crate::protocol::{Failure, RawAnswer, RawAnswerBody, RawShareRequest, SessionId};
use crate::state_current::StateCurrent;
use crate::types::{ChainId, MemberId};
use crate::watermark::KeyUse;

/// The maximum number of raw-bytes requests that may wait to be computed. Further requests are
/// refused as busy.
const MAX_WAITING_RAW_REQUESTS: usize = 8;

/// Why a cosigner does not sign raw bytes.
#[derive(Debug, thiserror::Error)]
pub enum RawDenial {
    /// Another signer may be using the key.
    #[error("raw bytes are not signed while the key is suspended, staged or handed over")]
    KeyInactive,
    /// The chain's settings or the bytes themselves forbid it.
    #[error(transparent)]
    Bytes(#[from] RawRefused),
}

/// Spent nonces, and the raw bytes to sign with them.
pub struct RawWork {
    /// I8: raw bytes are not a vote, but a cosigner that may be superseded gives no share at all.
    _state_current: StateCurrent,
    caller: Caller,
    session: SessionId,
    key: Arc<ChainKey>,
    allowed: RawAllowed,
    sets: Vec<SpentNonces>,
}

/// A response to a raw-bytes request. Only [`RawWork::compute`] can put shares into it, and that
/// requires the receipts [`StateCurrent`] and [`RawAllowed`].
pub struct RawReadyResponse {
    caller: Caller,
    answer: RawAnswer,
}

impl RawReadyResponse {
    fn new(caller: Caller, session: SessionId, sets: Vec<u32>, body: RawAnswerBody) -> Self {
        Self { caller, answer: RawAnswer { session, sets, body } }
    }

    /// The caller and the answer to send to it.
    pub fn into_parts(self) -> (Caller, RawAnswer) {
        (self.caller, self.answer)
    }
}

impl ChainState {
    fn allow_raw(&self, message: &RawMessage) -> Result<RawAllowed, RawDenial> {
        if !self.record.state().permits(KeyUse::RawBytes) {
            return Err(RawDenial::KeyInactive);
        }
        Ok(RawAllowed::new(&self.key.chain, &self.key.dialect, message)?)
    }
}

impl Participant {
    /// Checks raw bytes against the key's state and this cosigner's own settings. `None` if it does
    /// not serve the chain.
    pub fn allow_raw(
        &self,
        chain: &ChainId,
        message: &RawMessage,
    ) -> Option<Result<RawAllowed, RawDenial>> {
        Some(self.chains.get(chain)?.allow_raw(message))
    }

    /// Checks a raw-bytes request. `waiting` is the number of requests that are already admitted.
    /// The nonces that the request names leave the pool even if it is refused. They move into the
    /// returned work, so they can sign neither a vote nor other bytes (I4).
    ///
    /// # Errors
    /// The response to send instead of shares.
    pub fn admit_raw(
        &mut self,
        caller: Caller,
        request: RawShareRequest,
        waiting: usize,
    ) -> Result<RawWork, Box<RawReadyResponse>> {
        let session = request.session;
        let ids: Vec<u32> = request.sets.iter().map(|set| set.id).collect();
        let answer = |body| Box::new(RawReadyResponse::new(caller, session, ids.clone(), body));
        let failure = |failure| answer(RawAnswerBody::Failed(failure));

        // I4: take the nonces out of the pool before any check can fail.
        let spent_nonces = self.spend(caller, &request.sets);

        let Some(state) = self.chains.get(&request.chain) else {
            return Err(failure(Failure::UnknownKey));
        };
        let local = preconditions::LocalMember::new(self);
        let (state_current, key) =
            preconditions::check_split_key(state, &local, request.key, request.setup)
                .map_err(failure)?;
        // A BLS key uses no nonces, so its request must have no signing sets.
        if key.has_nonces() || !request.sets.is_empty() {
            preconditions::check_sets(key, &local, &request.sets).map_err(failure)?;
        }
        let sets = spent_nonces.ok_or_else(|| failure(Failure::UnknownNonce))?;

        if waiting >= MAX_WAITING_RAW_REQUESTS {
            return Err(failure(Failure::Busy));
        }
        let allowed = state.allow_raw(&request.message).map_err(|denial| match denial {
            // An honest coordinator cannot know this, so it must not count as misbehaviour.
            RawDenial::KeyInactive => failure(Failure::State),
            RawDenial::Bytes(refused) => answer(RawAnswerBody::Refused(refused.to_string())),
        })?;

        Ok(RawWork {
            _state_current: state_current,
            caller,
            session,
            key: Arc::clone(key),
            allowed,
            sets,
        })
    }
}

impl RawWork {
    /// Whether the computation is slow enough to delay other requests.
    pub fn is_long(&self) -> bool {
        self.key.is_slow()
    }

    /// Computes the shares of member `me`.
    pub fn compute(self, me: MemberId) -> RawReadyResponse {
        let Self { caller, session, key, allowed, sets, .. } = self;
        if let Some(bls_shares) = key.bls() {
            log_shares(&key.chain, session, &allowed, &[0]);
            let share = bls_shares.sign(allowed.as_bytes());
            let body =
                share.map_or(RawAnswerBody::Failed(Failure::Malformed), RawAnswerBody::BlsShare);
            return RawReadyResponse::new(caller, session, Vec::new(), body);
        }

        let ids: Vec<u32> = sets.iter().map(SpentNonces::set_id).collect();
        let share = |spent: SpentNonces| {
            let result = spent.share(me, &key, allowed.as_bytes(), &|_| None);
            result.map(|(share, _)| share)
        };
        let body = match sets.into_iter().map(share).collect::<Result<Vec<_>, _>>() {
            Ok(shares) => {
                log_shares(&key.chain, session, &allowed, &ids);
                RawAnswerBody::Shares(shares)
            }
            Err(_) => RawAnswerBody::Failed(Failure::Malformed),
        };
        RawReadyResponse::new(caller, session, ids, body)
    }
}

/// Logs one line for each share before it leaves, for audits.
fn log_shares(chain: &ChainId, session: SessionId, allowed: &RawAllowed, sets: &[u32]) {
    use sha2::{Digest as _, Sha256};
    if !tracing::enabled!(target: "cosigner::gave", tracing::Level::DEBUG) {
        return;
    }
    let content = hex::encode(Sha256::digest(allowed.as_bytes()));
    for set in sets {
        debug!(
            target: "cosigner::gave",
            %chain,
            kind = "raw",
            content,
            session = hex::encode(session.0),
            set,
            "gave a share",
        );
    }
}
