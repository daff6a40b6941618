//! The shares of one admitted request: spent nonces, and the arithmetic that uses them.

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
    /// The key in the generation of shares that was asked for.
    pub(super) key: Arc<ChainKey>,
    pub(super) fields: Fields,
    pub(super) extension: Option<Extension>,
    /// The extension's bytes without replay protection, if this member's own settings allow them.
    pub(super) non_rp: Option<RawAllowed>,
    /// None for a BLS key.
    pub(super) spent: Vec<Spent>,
}

/// One signing set with the nonces taken for it. They have left their pool and cannot be copied:
/// signing a vote or raw bytes takes them by value (I4).
pub(super) struct Spent {
    pub(super) set: SigningSet,
    pub(super) nonces: Nonces,
    pub(super) commitment: NonceCommitment,
}

impl Work {
    /// Who asked.
    pub const fn caller(&self) -> Caller {
        self.caller
    }

    /// In which session.
    pub const fn session(&self) -> SessionId {
        self.session
    }

    /// For which chain.
    pub fn chain(&self) -> &ChainId {
        &self.key.chain
    }

    /// Whether the computation is long enough to delay other requests.
    pub fn is_long(&self) -> bool {
        self.key.is_slow() || self.extension.as_ref().is_some_and(Extension::is_long)
    }

    /// The commitments of all signers in its sets.
    pub fn commitments(&self) -> impl Iterator<Item = &RawCommitment> {
        self.spent
            .iter()
            .flat_map(|spent| spent.set.signers.values().map(|signer| &signer.commitment))
    }

    /// Computes the shares. The result stays closed until their watermark is on disk (I3). `known`
    /// finds commitments that are already decoded.
    /// The error is the answer to send instead.
    pub fn pending_response(
        self,
        me: MemberId,
        known: impl Fn(&RawCommitment) -> Option<NonceCommitment>,
    ) -> Result<PendingResponse, Box<ReadyResponse>> {
        let (caller, session) = (self.caller, self.session);
        let sets = self.spent.iter().map(Spent::set_id).collect();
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
        let is_wanted = key.is_split_bls() || spent.iter().any(|it| it.set.part == Part::Extension);
        let extension = extension.filter(|_| is_wanted);
        let extension = extension.map(|it| it.sign_bytes(&key.chain, fields.hrs()));
        let share = |spent: Spent| {
            let message = match spent.set.part {
                Part::Vote => Some(vote.as_slice()),
                Part::Extension => extension.as_deref(),
                Part::NonRp => non_rp.as_ref().map(RawAllowed::as_bytes),
            };
            // `admit` has refused sets for a part that the request does not have.
            spent.share(me, &key, message.ok_or(FrostError::NoSigners)?, &known)
        };
        let payload = match key.bls() {
            Some(own) => {
                let parts = [
                    Some(vote.as_slice()),
                    extension.as_deref(),
                    non_rp.as_ref().map(RawAllowed::as_bytes),
                ];
                Payload::BlsShares(
                    parts.into_iter().flatten().map(|message| own.sign(message)).collect(),
                )
            }
            None => Payload::Shares(spent.into_iter().map(share).collect::<Result<_, _>>()?),
        };
        Ok(PendingResponse { _state_current: state_current, key, caller, session, fields, payload })
    }
}

impl Spent {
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
        let (mut commitments, mut unknown) = (BTreeMap::new(), Vec::new());
        for (&member, signer) in &self.set.signers {
            let own = (member == me).then(|| self.commitment.clone());
            match own.or_else(|| known(&signer.commitment)) {
                Some(decoded) => drop(commitments.insert(member, decoded)),
                None => unknown.push((member, signer.commitment)),
            }
        }
        let (members, unknown): (Vec<MemberId>, Vec<RawCommitment>) = unknown.into_iter().unzip();
        commitments.extend(members.into_iter().zip(RawCommitment::decode_all(&unknown)?));
        // `check` has refused requests for shares of a whole key.
        let package = key.package(&commitments, message)?;
        let share = sign(self.nonces, me, &key.split()?.share, &package)?;
        Ok((SetShare { set: self.set.id, part: self.set.part, share }, package))
    }
}
