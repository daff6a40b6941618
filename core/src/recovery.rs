//! State recovery (I8): a member whose disk may have gone back in time hears what the others know, and adopts it.
//!
//! - `answers`: whose answers it needs.
//! - `unserved`: what it knows and tells of chains that it does not serve.

mod answers;
#[cfg(test)]
mod answers_tests;
mod unserved;

use std::collections::{BTreeMap, BTreeSet};

use crate::participant::Participant;
use crate::protocol::{KnownSigners, KnownWatermark, RecoveryAnswer, RecoveryBody};
use crate::state_current::{Adoption, MustAsk};
use crate::types::{ChainId, Incarnation, KeyId, MemberId, UnixMillis};
use crate::watermark::{JumpLimit, Mark, Transition, without_limits_lifted_here};
use answers::RecoveryAnswers;
pub use answers::{PassedOver, Progress};
pub use unserved::{UnconfiguredChain, UnservedChains, UnservedKey};

/// Most chains and keys in one answer that are unknown here. With 14 peers, all of them still fit
/// into one answer of this member.
const MOST_UNKNOWN_CHAINS: usize = 256;

/// The state recovery of one incarnation of a member.
pub struct Recovery {
    answers: RecoveryAnswers,
    must_ask: MustAsk,
}

/// What a recovery has adopted. All of it must be written.
pub struct Adopted {
    /// Gives the receipt when that is done.
    pub adoption: Adoption,
    /// The records of chains that are served.
    pub served: Vec<(ChainId, Transition)>,
    /// Those of other chains.
    pub unserved: Vec<(ChainId, KeyId, Transition)>,
}

/// Why a recovery adopts nothing yet.
#[derive(Debug, PartialEq, Eq)]
pub enum NotAdopted {
    /// More members must answer.
    TooFewAnswers,
    /// No answer knows this chain, whose watermark cannot be read; said once. None of them counts any more.
    UnknownToAll(ChainId),
}

/// The members that can have signed with any key, as far as this one knows.
pub fn known_signers(own: &Participant, unserved: &UnservedChains) -> KnownSigners {
    KnownSigners::of_all(own.signers().chain(unserved.signers()))
}

impl Recovery {
    /// Nobody has answered yet.
    pub fn new(me: MemberId, must_ask: MustAsk, asked: Incarnation) -> Self {
        Self { answers: RecoveryAnswers::new(me, must_ask.needed, asked), must_ask }
    }

    /// The terms on which to ask again after [`Progress::BeginAbove`]. A disk that has lost an incarnation is outdated, whatever its
    /// operator has said.
    pub const fn again(&self) -> MustAsk {
        let mut must_ask = self.must_ask;
        must_ask.is_operator_trusted = false;
        must_ask
    }

    /// Takes an answer. `None` if it cannot be true: it does not count, and its sender is to blame.
    pub fn hear(
        &mut self,
        from: MemberId,
        answer: RecoveryAnswer,
        own: &Participant,
        unserved: &UnservedChains,
        now: UnixMillis,
    ) -> Option<Progress> {
        if let RecoveryBody::Given { watermarks, .. } = &answer.body
            && let Some(why) = too_many(own, unserved, watermarks)
                .or_else(|| watermarks.iter().find_map(|it| too_far(own, unserved, it, now)))
        {
            self.answers.pass_over(from, why);
            return None;
        }
        self.answers.know_signers(known_signers(own, unserved), own.limit_tellers());
        Some(self.answers.answer(from, answer, own.incarnations()))
    }

    /// Whether the answers are enough to adopt them.
    pub fn is_enough(&self, own: &Participant, now: UnixMillis) -> bool {
        self.answers.is_enough() && !self.waits_for_confirmation(own, now)
    }

    /// Whether enough have answered, but a limit or a replacement that too few have told may yet be confirmed by another member.
    pub fn waits_for_confirmation(&self, own: &Participant, now: UnixMillis) -> bool {
        let told = |chain: &ChainId, key: &_| self.answers.told(chain, key, now);
        self.answers.is_enough()
            && !self.missing().is_empty()
            && (own.has_unconfirmed_limit(told, now) || self.answers.has_doubted_machine())
    }

    /// Adopts the highest watermark among this disk and the answers, for every chain and key, and the highest incarnation of every
    /// member. Without enough answers only where the operator vouches for the disk.
    /// Fails with [`NotAdopted`]; nothing has changed in `own` and `unserved` then.
    pub fn adopt(
        &mut self,
        own: &mut Participant,
        unserved: &mut UnservedChains,
        now: UnixMillis,
    ) -> Result<Adopted, NotAdopted> {
        let is_incomplete = !self.is_enough(own, now);
        if is_incomplete && !self.must_ask.is_operator_trusted {
            return Err(NotAdopted::TooFewAnswers);
        }
        let answers = &self.answers;
        let told = |chain: &ChainId, key: &_| answers.told(chain, key, now);
        // I2: an unreadable watermark file is never replaced by an empty one.
        let unknown =
            own.unread_chains().into_iter().find(|(chain, key)| told(chain, key).is_empty());
        if let Some((chain, _)) = unknown {
            let is_new = self.answers.pass_over_ignorant(&chain);
            let news = is_new.then_some(NotAdopted::UnknownToAll(chain));
            return Err(news.unwrap_or(NotAdopted::TooFewAnswers));
        }
        let keys = own.keys().into_iter();
        // Only a start on a trusted disk gets here with incomplete answers.
        let merged = |(chain, key)| {
            let mut told = told(&chain, &key);
            if let Some((record, _)) = own.readable(&chain, &key).filter(|_| is_incomplete) {
                told = without_limits_lifted_here(record, &told);
            }
            own.merge(&chain, &told, 0, now).map(|it| (chain, it))
        };
        let served: Vec<(ChainId, Transition)> = keys.filter_map(merged).collect();
        let mut reported = answers.reported_chains();
        reported.retain(|(chain, key)| own.key_id(chain) != Some(*key));
        let unserved = unserved.merge(reported, told, now);
        for (member, incarnation) in answers.incarnations() {
            own.record_incarnation(member, incarnation);
        }
        let writing =
            served.iter().map(|(chain, _)| (chain.clone(), own.last_write(chain))).collect();
        Ok(Adopted { adoption: Adoption { writing, is_storing: true }, served, unserved })
    }

    /// How many answers are needed at least.
    pub const fn needed(&self) -> usize {
        self.must_ask.needed
    }

    /// Members whose answers count.
    pub fn counted(&self) -> BTreeSet<MemberId> {
        self.answers.counted().collect()
    }

    /// Members that can have signed, and whose answers are missing or not enough.
    pub fn missing(&self) -> BTreeSet<MemberId> {
        self.answers.missing()
    }

    /// Answers that do not count, and why.
    pub const fn passed_over(&self) -> &BTreeMap<MemberId, PassedOver> {
        self.answers.passed_over()
    }
}

/// Limits the unknown chains in one answer. This member must report everything that it adopts
/// to others, and no peer may fill its answers up.
fn too_many(
    own: &Participant,
    unserved: &UnservedChains,
    watermarks: &[KnownWatermark],
) -> Option<PassedOver> {
    let is_own = |it: &&KnownWatermark| {
        own.key_id(&it.chain) == Some(it.key) || unserved.record(&it.chain, &it.key).is_some()
    };
    let reported = watermarks.iter().filter(|it| !is_own(it)).count();
    (reported > MOST_UNKNOWN_CHAINS)
        .then_some(PassedOver::TooMany { reported, most: MOST_UNKNOWN_CHAINS })
}

/// Rejects a watermark with which a dishonest member could stop this one for good.
fn too_far(
    own: &Participant,
    unserved: &UnservedChains,
    reported: &KnownWatermark,
    now: UnixMillis,
) -> Option<PassedOver> {
    let at = reported.mark.as_ref().map(Mark::hrs)?;
    let (own, limit) = match own.readable(&reported.chain, &reported.key) {
        Some((record, limit)) => (record, limit),
        None => (unserved.record(&reported.chain, &reported.key)?, JumpLimit::default()),
    };
    let own_at = own.hrs()?;
    let is_plausible = own.allows_rise_to(at.height, now, limit);
    let chain = reported.chain.clone();
    (!is_plausible).then_some(PassedOver::TooFar { chain, reported: at, own: own_at })
}
