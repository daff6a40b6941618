//! Decides whether a vote that was seen on the chain came from these cosigners. Pure functions.
//!
//! A valid signature proves that the validator's key signed the vote, whoever reports it. Each
//! cosigner remembers the exact votes that it has agreed to since it started, and gives a
//! [`Testimony`] about a vote after that vote was seen. Any two sets of t cosigners share an honest
//! member. So if t cosigners deny a vote, the cluster did not sign it with its current state:
//! either another signer has the key, or that state is stale.
//!
//! A cosigner denies only what it knows for certain. Anything that it may have forgotten never
//! counts against a vote. The check can therefore miss a [foreign vote], but it cannot be made to
//! reject one of the cluster's own.
//!
//! A vote that too few cosigners have answered for is not forgotten. [`SeenVotes`] keeps it, and a
//! [`Hold`] withholds signatures until they have.
//!
//! [foreign vote]: crate::provenance::ForeignVote

mod hold;
mod seen;

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::privval::{Fields, VoteEncoding};
use crate::types::{ChainId, Hrs, Incarnation, MemberId, Signature, UnixMillis, Verifier};
use crate::watermark::{KeyState, KeyUse, Mark, Record};

pub use hold::{FirstCheck, Hold, Withheld};
pub use seen::SeenVotes;

/// How many votes a cosigner remembers for each chain, enough for about 500 heights.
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

impl AsRef<Fields> for SignedVote {
    fn as_ref(&self) -> &Fields {
        &self.fields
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

    /// Whether a signature of these fields would make the claim true.
    pub fn matches(&self, signed: &Fields) -> bool {
        match self {
            Self::Vote(fields, encoding) => encoding.signed_fields(signed) == *fields,
            Self::Step(hrs) => signed.hrs() == *hrs,
        }
    }
}

/// What one cosigner says about a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Testimony {
    /// The cosigner has agreed to exactly this vote.
    Agreed,
    /// The vote may belong to the chain before `state reset`.
    BeforeReset,
    /// The cosigner cannot tell, because its watermark covers the vote but its memory does not.
    Covered,
    /// Another signer was meant to sign the vote, because the key is inactive here or has a lower
    /// ceiling. That says nothing about the other cosigners.
    Expected,
    /// The cosigner has never agreed to this vote, and its state does not account for it.
    Denied,
    /// The cosigner cannot know, because its disk is not proven or its share is retired.
    Unknown,
}

/// The votes that one cosigner has agreed to. They are kept only in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Agreements {
    /// Every agreement above this point is in `votes`.
    complete_above: Option<Hrs>,
    votes: VecDeque<Fields>,
}

impl Agreements {
    /// Creates the empty memory of a cosigner that starts with this watermark.
    pub const fn above(watermark: Option<Hrs>) -> Self {
        Self { complete_above: watermark, votes: VecDeque::new() }
    }

    /// Remembers fields that the double-sign rule has permitted, including a repeat with another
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

    /// Stops denying votes at or below a watermark that stands for signatures that this process has
    /// not seen. They may come from a previous signer, from previous holders, or from this cosigner
    /// before its disk was restored.
    pub fn forget_through(&mut self, watermark: Option<Hrs>) {
        self.complete_above = self.complete_above.max(watermark);
    }

    /// The testimony of a cosigner whose disk is current and has this record.
    pub fn testify(&self, record: &Record, claim: &Claim) -> Testimony {
        let hrs = claim.hrs();
        // `votes` is lost at a restart, but the watermark still has the content of the last one.
        let last = record.mark().and_then(Mark::fields);
        if self.votes.iter().rev().chain(last).any(|own| claim.matches(own)) {
            return Testimony::Agreed;
        }

        if matches!(claim, Claim::Vote(fields, _) if is_before_reset(record, fields)) {
            return Testimony::BeforeReset;
        }
        if Some(hrs) <= self.complete_above {
            return Testimony::Covered;
        }

        // A suspended cosigner keeps denying, so that its peers can reach the same verdict.
        let state = match (record.state(), record.configured_ceiling()) {
            (KeyState::Suspended(_), ceiling) => {
                ceiling.map_or(KeyState::Active, KeyState::ActiveUpTo)
            }
            (state, _) => state,
        };
        if !state.permits(KeyUse::Vote(hrs.height)) {
            return Testimony::Expected;
        }
        Testimony::Denied
    }
}

/// Whether a vote may belong to the chain before `state reset`.
pub fn is_before_reset(record: &Record, vote: &Fields) -> bool {
    precedes_reset(record, vote.timestamp().unix_millis().unwrap_or_default())
}

/// Whether a vote or block with this timestamp may predate `state reset`. An RPC may still serve
/// the previous chain under the same ID.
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

/// The conclusion from the statements about a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// A threshold of cosigners deny the claim.
    Foreign,
    /// Fewer deny the claim, and a cosigner has agreed to it or knows that it predates a reset.
    Explained,
    /// A threshold of cosigners have answered, and at least one of them cannot tell.
    Unconfirmed,
    /// Too few cosigners have answered.
    Undecided,
}

/// Evaluates this cosigner's statement together with those of the other holders.
///
/// In an honest cluster, n − t + 1 denials would be enough. But that number shrinks when the
/// threshold is raised, and a malicious signer could complete it. Requiring t costs nothing,
/// because t cosigners must be online to sign.
///
/// Any t cosigners that could sign include a signer of each of the cluster's own votes. Their
/// answers therefore never leave such a vote undecided.
pub fn judge(own: &Statement, others: &BTreeMap<MemberId, Statement>) -> Provenance {
    let all = || others.values().chain([own]);
    // An old copy of a home directory does not know what a later incarnation has signed (I8).
    let is_superseded = |statement: &Statement| {
        all().any(|other| {
            other.incarnations.get(&statement.member)
                > statement.incarnations.get(&statement.member)
        })
    };
    let denials = all().filter(|statement| {
        statement.testimony == Testimony::Denied
            && statement.setup == own.setup
            && !is_superseded(statement)
    });

    if denials.count() >= own.threshold.into() {
        return Provenance::Foreign;
    }

    let count = |testimony| all().filter(|statement| statement.testimony == testimony).count();
    let covered = count(Testimony::Covered);
    if count(Testimony::Agreed) + count(Testimony::BeforeReset) > 0 {
        Provenance::Explained
    } else if covered > 0 && covered + count(Testimony::Denied) >= own.threshold.into() {
        Provenance::Unconfirmed
    } else {
        Provenance::Undecided
    }
}

/// The receipt for a *foreign vote*: a vote on the chain that has this key's signature, but that
/// these cosigners did not sign.
///
/// This cosigner has verified the signature, and a threshold of cosigners deny the vote. Suspending
/// a key requires the receipt, so a mere claim from an RPC cannot suspend one.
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
