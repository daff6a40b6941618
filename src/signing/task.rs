//! Computations on long extensions, done beside the engine. Hashing a megabyte takes milliseconds,
//! and the votes of other chains must not wait for it.
//!
//! The engine returns a [`Task`] as an effect. The composition root runs it and returns the
//! [`Computed`] result as an input. Only a task can create that result, so its signatures are
//! verified and its shares still wait for their watermark (I3, I5).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::backend::{KeyFault, Signatures};
use crate::frost::{NonceCommitment, SigningPackage};
use crate::privval::{Extension, Fields};
use crate::protocol::{Forwarded, Part, SessionId, Signed};
use crate::signing::verified::{Content, Made, message_of};
use crate::types::{ChainId, MemberId};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{Caller, PendingResponse, ReadyResponse, Work};
use cosigner_core::verified::{Verified, extension_is_signed};

pub struct Task(Job);

pub struct Computed(Done);

enum Job {
    Shares { work: Box<Work>, me: MemberId, known: Vec<NonceCommitment> },
    Packages(Packages),
    Forwarded { check: Check, peer: MemberId, forwarded: Forwarded },
    KeyUsed { key: Arc<ChainKey>, content: Content, signatures: Signatures },
}

/// The result of a [`Job`].
pub(crate) enum Done {
    Shares { chain: ChainId, caller: Caller, made: Result<PendingResponse, Box<ReadyResponse>> },
    Packages { chain: ChainId, session: SessionId, packages: Vec<(u32, SigningPackage)> },
    Forwarded { peer: MemberId, forwarded: Forwarded, genuine: Option<Verified> },
    KeyUsed { chain: ChainId, made: Result<Made, KeyFault> },
}

/// Rounds that the coordinator aggregates without a share of its own.
pub(crate) struct Packages {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) session: SessionId,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    pub(crate) rounds: Vec<(u32, Part, BTreeMap<MemberId, NonceCommitment>)>,
}

pub(crate) struct Check {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    pub(crate) signed: Signed,
}

impl Task {
    pub(crate) fn shares(work: Work, me: MemberId, known: Vec<NonceCommitment>) -> Self {
        Self(Job::Shares { work: Box::new(work), me, known })
    }

    pub(crate) const fn packages(packages: Packages) -> Self {
        Self(Job::Packages(packages))
    }

    pub(crate) const fn forwarded(check: Check, peer: MemberId, forwarded: Forwarded) -> Self {
        Self(Job::Forwarded { check, peer, forwarded })
    }

    pub(crate) const fn key_used(
        key: Arc<ChainKey>,
        content: Content,
        signatures: Signatures,
    ) -> Self {
        Self(Job::KeyUsed { key, content, signatures })
    }

    /// Runs the computation. It takes milliseconds and needs no other state.
    pub fn run(self) -> Computed {
        Computed(match self.0 {
            Job::Shares { work, me, known } => {
                let (chain, caller) = (work.chain().clone(), work.caller());
                let find = |raw: &_| known.iter().find(|known| known.raw() == *raw).cloned();
                Done::Shares { chain, caller, made: work.pending_response(me, find) }
            }
            Job::Packages(packages) => packages.make(),
            Job::Forwarded { check, peer, forwarded } => {
                Done::Forwarded { peer, forwarded, genuine: check.genuine() }
            }
            Job::KeyUsed { key, content, signatures } => {
                let made = Made::check(&key, &content, signatures);
                Done::KeyUsed { chain: key.chain.clone(), made }
            }
        })
    }
}

impl Computed {
    pub(crate) fn into_done(self) -> Done {
        self.0
    }
}

impl Packages {
    /// A package that cannot be computed is left out. Its signing set then never completes, and
    /// another is opened.
    fn make(self) -> Done {
        let Self { key, session, fields, extension, rounds } = self;
        let package = |(id, part, commitments): (u32, Part, BTreeMap<_, _>)| {
            let message = message_of(part, &key.chain, &fields, extension.as_ref())?;
            Some((id, key.package(&commitments, &message).ok()?))
        };
        let packages = rounds.into_iter().filter_map(package).collect();
        Done::Packages { chain: key.chain.clone(), session, packages }
    }
}

impl Check {
    /// I5: the signature of the vote, if it and those of the extension verify for this request.
    pub(crate) fn genuine(&self) -> Option<Verified> {
        let Self { key, fields, extension, signed } = self;
        let fields = fields.with_timestamp(signed.timestamp);
        let verified = Verified::check(key, &fields, &signed.signature)?;
        let signature = signed.extension_signature.as_ref();
        extension_is_signed(key, fields.hrs(), extension.as_ref(), signature).then_some(verified)
    }
}
