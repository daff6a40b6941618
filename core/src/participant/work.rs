//! Computes the signature shares of one admitted request from its spent nonces.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pending_response::{Caller, Payload, PendingResponse, ReadyResponse};
use crate::frost::{FrostError, NonceCommitment, Nonces, RawCommitment, SigningPackage, sign};
use crate::key::ChainKey;
use crate::privval::{Extension, Fields, RawAllowed};
use crate::protocol::{Failure, Part, SessionId, SetShare, SigningSet};
use crate::state_current::StateCurrent;
use crate::types::{ChainId, MemberId};

/// Spent nonces, and what to sign with them.
pub struct Work {
    /// I8: no share is computed without it.
    pub(super) state_current: StateCurrent,
    pub(super) caller: Caller,
    pub(super) session: SessionId,
    /// The key, in the generation of shares that the request named.
    pub(super) key: Arc<ChainKey>,
    pub(super) fields: Fields,
    pub(super) extension: Option<Extension>,
    /// The extension's bytes without replay protection, if this cosigner's settings allow them.
    pub(super) non_rp: Option<RawAllowed>,
    /// Empty for a BLS key, which needs no nonces.
    pub(super) spent: Vec<SpentNonces>,
}

/// One signing set with the nonces taken for it. They have left their pool and cannot be copied:
/// signing a vote or raw bytes takes them by value (I4).
pub(super) struct SpentNonces {
    pub(super) set: SigningSet,
    pub(super) nonces: Nonces,
    pub(super) commitment: NonceCommitment,
}

impl Work {
    /// The coordinator that sent the request.
    pub const fn caller(&self) -> Caller {
        self.caller
    }

    /// The signing session of the request.
    pub const fn session(&self) -> SessionId {
        self.session
    }

    /// The chain of the request.
    pub fn chain(&self) -> &ChainId {
        &self.key.chain
    }

    /// Whether the computation is slow enough to delay other requests.
    pub fn is_long(&self) -> bool {
        self.key.is_slow() || self.extension.as_ref().is_some_and(Extension::is_long)
    }

    /// The commitments of all signers in the request's signing sets.
    pub fn commitments(&self) -> impl Iterator<Item = &RawCommitment> {
        self.spent
            .iter()
            .flat_map(|spent| spent.set.signers.values().map(|signer| &signer.commitment))
    }

    /// Computes the shares. The result cannot be released until their watermark is on disk (I3).
    /// `known` looks up commitments that are already decoded.
    ///
    /// # Errors
    /// The response to send instead of shares.
    pub fn pending_response(
        self,
        me: MemberId,
        known: impl Fn(&RawCommitment) -> Option<NonceCommitment>,
    ) -> Result<PendingResponse, Box<ReadyResponse>> {
        let caller = self.caller;
        let session = self.session;
        let sets = self.spent.iter().map(SpentNonces::set_id).collect();
        self.shares(me, known).map_err(|_| {
            Box::new(ReadyResponse::failure(caller, session, sets, Failure::Malformed))
        })
    }

    /// Builds the sign bytes from the fields, and R and the challenge from all commitments. The
    /// share uses nothing that the coordinator has computed.
    fn shares(
        self,
        me: MemberId,
        known: impl Fn(&RawCommitment) -> Option<NonceCommitment>,
    ) -> Result<PendingResponse, FrostError> {
        let Self { state_current, caller, session, key, fields, extension, non_rp, spent } = self;
        let vote = key.sign_bytes(&fields);
        let wants_extension =
            key.is_split_bls() || spent.iter().any(|nonces| nonces.set.part == Part::Extension);
        let extension = extension.filter(|_| wants_extension);
        let extension = extension.map(|wanted| wanted.sign_bytes(&key.chain, fields.hrs()));

        let share = |spent: SpentNonces| {
            let message = match spent.set.part {
                Part::Vote => Some(vote.as_slice()),
                Part::Extension => extension.as_deref(),
                Part::NonRp => non_rp.as_ref().map(RawAllowed::as_bytes),
            };
            // `admit` has refused sets for a part that the request does not have.
            spent.share(me, &key, message.ok_or(FrostError::NoSigners)?, &known)
        };

        let payload = match key.bls() {
            Some(bls_shares) => {
                let parts = [
                    Some(vote.as_slice()),
                    extension.as_deref(),
                    non_rp.as_ref().map(RawAllowed::as_bytes),
                ];
                let shares = parts.into_iter().flatten().map(|message| bls_shares.sign(message));
                Payload::BlsShares(shares.collect::<Option<_>>().ok_or(FrostError::NoSigners)?)
            }
            None => Payload::Shares(spent.into_iter().map(share).collect::<Result<_, _>>()?),
        };

        Ok(PendingResponse { _state_current: state_current, key, caller, session, fields, payload })
    }
}

impl SpentNonces {
    pub(super) const fn set_id(&self) -> u32 {
        self.set.id
    }

    pub(super) fn share(
        self,
        me: MemberId,
        key: &ChainKey,
        message: &[u8],
        known: &impl Fn(&RawCommitment) -> Option<NonceCommitment>,
    ) -> Result<(SetShare, SigningPackage), FrostError> {
        let mut commitments = BTreeMap::new();
        let mut unknown = Vec::new();
        for (&member, signer) in &self.set.signers {
            let own = (member == me).then(|| self.commitment.clone());
            match own.or_else(|| known(&signer.commitment)) {
                Some(decoded) => drop(commitments.insert(member, decoded)),
                None => unknown.push((member, signer.commitment)),
            }
        }

        let (members, unknown): (Vec<MemberId>, Vec<RawCommitment>) = unknown.into_iter().unzip();
        commitments.extend(members.into_iter().zip(RawCommitment::decode_all(&unknown)?));

        // `check_share_request` has refused requests for shares of a whole key.
        let package = key.package(&commitments, message)?;
        let secret = key.split()?.share.as_ref().ok_or(FrostError::NoSigners)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "secret exit: released only after the watermark (I3)"
        )]
        let share = sign(self.nonces, me, secret, &package)?;
        Ok((SetShare { set: self.set.id, part: self.set.part, share }, package))
    }
}
