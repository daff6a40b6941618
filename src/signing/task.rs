//! Computations on long extensions and with BLS keys, done beside the engine. Hashing a megabyte or a pairing takes milliseconds,
//! and the votes of other chains must not wait for it.
//!
//! The engine returns a [`Task`] as an effect. The composition root runs it and returns the
//! [`Computed`] result as an input. Only a task can create that result, so its signatures are
//! verified and its shares still wait for their watermark (I3, I5).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::backend::{KeyFault, Signatures};
use crate::bls::{self, SignatureShare};
use crate::frost::{NonceCommitment, SigningPackage};
use crate::privval::{Extension, Fields};
use crate::protocol::{Forwarded, Part, SessionId, Signed};
use crate::signing::verified::{Content, Made, message_of};
use crate::types::{ChainId, MemberId, Signature};
use cosigner_core::key::ChainKey;
use cosigner_core::participant::{
    Caller, PendingResponse, RawReadyResponse, RawWork, ReadyResponse, Work,
};
use cosigner_core::verified::{Verified, extension_is_signed};

pub struct Task(Job);

pub struct Computed(Done);

enum Job {
    Shares { work: Box<Work>, me: MemberId, known: Vec<NonceCommitment> },
    RawShares { work: Box<RawWork>, me: MemberId },
    Packages(Packages),
    Sum(Sum, Content),
    RawSum(Sum, Vec<u8>),
    Forwarded { check: Check, peer: MemberId, forwarded: Forwarded },
    KeyUsed { key: Arc<ChainKey>, content: Content, signatures: Signatures },
}

/// The result of a [`Job`].
pub(crate) enum Done {
    Shares { chain: ChainId, caller: Caller, made: Result<PendingResponse, Box<ReadyResponse>> },
    RawShares(RawReadyResponse),
    Sum { chain: ChainId, summed: Summed<Made> },
    RawSum(Summed<Signature>),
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

/// For each member one share of each message.
pub(crate) type Given = BTreeMap<MemberId, Vec<SignatureShare>>;

/// The shares of t members of a BLS key.
pub(crate) struct Sum {
    pub(crate) key: Arc<ChainKey>,
    pub(crate) session: SessionId,
    pub(crate) shares: Given,
}

pub(crate) struct Summed<T> {
    pub(crate) session: SessionId,
    pub(crate) signers: Vec<MemberId>,
    /// What has verified, or those whose shares are wrong.
    pub(crate) outcome: Result<T, BTreeSet<MemberId>>,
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

    pub(crate) fn raw_shares(work: RawWork, me: MemberId) -> Self {
        Self(Job::RawShares { work: Box::new(work), me })
    }

    pub(crate) const fn sum(sum: Sum, content: Content) -> Self {
        Self(Job::Sum(sum, content))
    }

    pub(crate) const fn raw_sum(sum: Sum, bytes: Vec<u8>) -> Self {
        Self(Job::RawSum(sum, bytes))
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
            Job::RawShares { work, me } => Done::RawShares(work.compute(me)),
            Job::Packages(packages) => packages.make(),
            Job::Sum(sum, content) => {
                Done::Sum { chain: sum.key.chain.clone(), summed: sum.of_vote(&content) }
            }
            Job::RawSum(sum, bytes) => {
                let signature = sum.of_part(0).filter(|it| sum.key.verifier.accepts(&bytes, it));
                Done::RawSum(sum.summed(signature, || vec![Cow::Borrowed(&bytes)]))
            }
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
            let message = message_of(part, &key, &fields, extension.as_ref())?;
            Some((id, key.package(&commitments, &message).ok()?))
        };
        let packages = rounds.into_iter().filter_map(package).collect();
        Done::Packages { chain: key.chain.clone(), session, packages }
    }
}

impl Sum {
    /// I5: only the sums are verified, unless one is wrong.
    fn of_vote(&self, content: &Content) -> Summed<Made> {
        let vote = content.wants_vote.then(|| self.of_part(0)).flatten();
        let signatures = Signatures { vote, extension: self.of_part(1), non_rp: self.of_part(2) };
        let message =
            |part| message_of(part, &self.key, &content.fields, content.extension.as_ref());
        let made = Made::check(&self.key, content, signatures).ok();
        self.summed(made, || Part::ALL.into_iter().filter_map(message).collect())
    }

    fn of_part(&self, part: usize) -> Option<Signature> {
        let shares =
            self.shares.iter().filter_map(|(member, shares)| Some((*member, *shares.get(part)?)));
        bls::sum(&shares.collect())
    }

    /// Without a result, names the members that have not given the right share of each message, and no other.
    fn summed<'m, T>(
        &self,
        result: Option<T>,
        messages: impl FnOnce() -> Vec<Cow<'m, [u8]>>,
    ) -> Summed<T> {
        let signers: Vec<MemberId> = self.shares.keys().copied().collect();
        let culprits = || {
            let messages = messages();
            let are_right = |member: MemberId, shares: &[SignatureShare]| {
                let is_right = |(message, share): (&Cow<'_, [u8]>, _)| {
                    self.key.accepts_share(member, message, share)
                };
                shares.len() == messages.len() && messages.iter().zip(shares).all(is_right)
            };
            let wrong = self.shares.iter().filter(|(member, shares)| !are_right(**member, shares));
            let culprits: BTreeSet<MemberId> = wrong.map(|(member, _)| *member).collect();
            // The member list does not fit its key. The same shares must not be added up again and again.
            if culprits.is_empty() { signers.iter().copied().collect() } else { culprits }
        };
        let outcome = result.ok_or_else(culprits);
        Summed { session: self.session, signers, outcome }
    }
}

impl Check {
    /// I5: the signature of the vote, if it and those of the extension verify for this request.
    pub(crate) fn genuine(&self) -> Option<Verified> {
        let Self { key, fields, extension, signed } = self;
        let fields = fields.with_timestamp(signed.timestamp);
        let verified = Verified::check(key, &fields, &signed.signature)?;
        // The reply carries this timestamp, and not every vote encoding signs it.
        if verified.fields().timestamp() != signed.timestamp {
            return None;
        }
        let signature = signed.extension_signature.as_ref();
        extension_is_signed(key, fields.hrs(), extension.as_ref(), signature).then_some(verified)
    }
}
