//! Whether a vote that was seen on the chain came from these cosigners. Pure functions.
//!
//! A signature that verifies under the validator's key is proof, whoever delivers it. Each cosigner
//! remembers the exact votes that it has agreed to since it started, and gives a [`Testimony`] about
//! a vote after that vote was seen. Any two sets of t cosigners share an honest member. So if t
//! cosigners deny a vote, the cluster did not make it with its present state: either another signer
//! has the key, or this state is stale.
//!
//! A cosigner denies only what it knows for certain. Whatever it may have forgotten is unknown, and
//! never counts against a vote. The check can therefore miss a foreign vote, but it cannot be made to
//! reject one of the cluster's own.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::privval::{Fields, VoteEncoding};
use crate::types::{ChainId, Hrs, Incarnation, MemberId, Signature, UnixMillis, Verifier};
use crate::watermark::{KeyState, KeyUse, Record};

/// How many votes a cosigner remembers for each chain: those of about 500 heights.
const MAX_AGREEMENTS: usize = 1024;

/// How far the clock of a node may be ahead when a vote is compared with the time of a reset.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// A vote whose signature has verified under the validator's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedVote {
    fields: Fields,
    signature: Signature,
    encoding: VoteEncoding,
}

impl SignedVote {
    /// Verifies a vote from any source. Returns `None` if the signature is invalid.
    pub fn verify(
        chain: &ChainId,
        verifier: &Verifier,
        encoding: VoteEncoding,
        fields: &Fields,
        signature: &Signature,
    ) -> Option<Self> {
        let is_valid = verifier.accepts(&encoding.sign_bytes(chain, fields), signature);
        let fields = encoding.signed_fields(fields);
        is_valid.then(|| Self { fields, signature: signature.clone(), encoding })
    }

    /// The fields that the signature covers.
    pub const fn fields(&self) -> &Fields {
        &self.fields
    }

    /// The signature, which another cosigner can verify for itself.
    pub const fn signature(&self) -> &Signature {
        &self.signature
    }

    /// The question to ask about this vote.
    pub fn claim(&self) -> Claim {
        Claim::Vote(self.fields.clone(), self.encoding)
    }
}

/// What a cosigner is asked about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The key has signed exactly these fields, in this encoding.
    Vote(Fields, VoteEncoding),
    /// The key has signed something at this height, round and step.
    Step(Hrs),
}

impl Claim {
    /// The height, round and step of the claim.
    pub const fn hrs(&self) -> Hrs {
        match self {
            Self::Vote(fields, _) => fields.hrs(),
            Self::Step(hrs) => *hrs,
        }
    }
}

/// What one cosigner says about a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Testimony {
    /// It has agreed to exactly this vote.
    Agreed,
    /// Its state accounts for the vote: the watermark covers it, or another signer was meant to sign it.
    Covered,
    /// It has never agreed to this vote, and its state does not account for it.
    Denied,
    /// It cannot tell, because its disk is not proven or its share is retired.
    Unknown,
}

/// The votes that one cosigner has agreed to. They are in memory only.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Agreements {
    /// Every agreement above this is in `votes`.
    complete_above: Option<Hrs>,
    votes: VecDeque<Fields>,
}

impl Agreements {
    /// The memory of a cosigner that starts with this watermark.
    pub const fn above(watermark: Option<Hrs>) -> Self {
        Self { complete_above: watermark, votes: VecDeque::new() }
    }

    /// Remembers fields that the double-sign rule has permitted, including a repetition with another
    /// timestamp.
    pub fn add(&mut self, fields: &Fields) {
        if self.votes.back() == Some(fields) {
            return;
        }
        if self.votes.len() >= MAX_AGREEMENTS {
            let oldest = self.votes.pop_front();
            self.forget_through(oldest.map(|oldest| oldest.hrs()));
        }
        self.votes.push_back(fields.clone());
    }

    /// Stops denying votes at or below a watermark that stands for signatures of others: of a previous
    /// signer, of previous holders, or of this cosigner before its disk was restored.
    pub fn forget_through(&mut self, watermark: Option<Hrs>) {
        self.complete_above = self.complete_above.max(watermark);
    }

    /// The testimony of a cosigner whose disk is current and has this record.
    pub fn testify(&self, record: &Record, claim: &Claim) -> Testimony {
        let hrs = claim.hrs();
        // A suspended cosigner keeps denying, so that the others can reach the same verdict.
        let state = match (record.state(), record.set_ceiling()) {
            (KeyState::Suspended(_), ceiling) => {
                ceiling.map_or(KeyState::Active, KeyState::ActiveUpTo)
            }
            (state, _) => state,
        };
        if !state.permits(KeyUse::Vote(hrs.height)) {
            return Testimony::Covered;
        }

        let Claim::Vote(fields, encoding) = claim else {
            return if Some(hrs) > record.hrs() { Testimony::Denied } else { Testimony::Covered };
        };
        if self.votes.iter().rev().any(|own| encoding.signed_fields(own) == *fields) {
            return Testimony::Agreed;
        }
        let voted_at = fields.timestamp().unix_millis().unwrap_or_default();
        if Some(hrs) <= self.complete_above || precedes_reset(record, voted_at) {
            return Testimony::Covered;
        }
        Testimony::Denied
    }
}

/// Whether a vote or block of this time may be from before `state reset`. An RPC may still serve the
/// previous chain under the same id.
pub fn precedes_reset(record: &Record, time: UnixMillis) -> bool {
    record.reset_at().is_some_and(|reset| time.0 <= reset.0.saturating_add(MAX_CLOCK_SKEW_MS))
}

/// A testimony, and the incarnation and the shares with which its cosigner signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The cosigner that makes the statement.
    pub member: MemberId,
    /// Its own incarnation, and the highest that it has recorded of each other member.
    pub incarnations: BTreeMap<MemberId, Incarnation>,
    /// What the cosigner says.
    pub testimony: Testimony,
    /// The setup hash of its key, which covers the holders and the threshold.
    pub setup: [u8; 32],
    /// The threshold of that key.
    pub threshold: u16,
}

/// What the statements about a claim add up to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// A threshold of cosigners deny it.
    Foreign,
    /// Fewer deny it, and at least one cosigner accounts for it.
    Explained,
    /// Too few cosigners can tell.
    Undecided,
}

/// Adds up this cosigner's statement and those of the other holders.
///
/// In an honest cluster n − t + 1 denials would be enough. But that number shrinks when the threshold
/// is raised, and a malicious signer could complete it. Whenever the cluster can sign, t can answer.
pub fn judge(own: &Statement, others: &BTreeMap<MemberId, Statement>) -> Provenance {
    let all = || others.values().chain([own]);
    // An old copy of a home does not know what a later incarnation has signed (I8).
    let is_superseded = |it: &Statement| {
        all().any(|other| other.incarnations.get(&it.member) > it.incarnations.get(&it.member))
    };
    let denials = all().filter(|it| {
        it.testimony == Testimony::Denied && it.setup == own.setup && !is_superseded(it)
    });

    if denials.count() >= own.threshold.into() {
        Provenance::Foreign
    } else if all().any(|it| matches!(it.testimony, Testimony::Agreed | Testimony::Covered)) {
        Provenance::Explained
    } else {
        Provenance::Undecided
    }
}

/// The receipt for a vote that has verified here, and that a threshold of cosigners deny. A key is
/// suspended only with it, so nothing that an RPC merely claims can suspend one.
#[derive(Clone, Debug)]
pub struct ForeignVote(SignedVote);

impl ForeignVote {
    /// Returns the receipt if [`judge`] finds the vote foreign.
    pub fn prove(
        vote: &SignedVote,
        own: &Statement,
        others: &BTreeMap<MemberId, Statement>,
    ) -> Option<Self> {
        (judge(own, others) == Provenance::Foreign).then(|| Self(vote.clone()))
    }

    /// The vote.
    pub const fn vote(&self) -> &SignedVote {
        &self.0
    }
}

#[cfg(test)]
mod tests;
