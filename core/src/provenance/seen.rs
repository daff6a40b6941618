//! The verified votes of a key that are not known to be these cosigners' own.
//!
//! A cosigner that sees such a vote on the chain asks its peers whether they agreed to it. The vote
//! stays unexplained until enough of them have answered about that vote itself, so a later vote of
//! their own cannot clear a foreign one below it. The highest of the votes is what cosigners store
//! and exchange, and what commands consult.

use super::{Provenance, Testimony};
use crate::privval::Fields;

/// The limit on unexplained votes. Beyond it, the vote in the middle is dropped.
const MAX_UNEXPLAINED: usize = 32;

/// The votes of one key that a cosigner has seen. `V` is a [`SignedVote`](super::SignedVote),
/// except in the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SeenVotes<V> {
    /// In ascending order.
    unexplained: Vec<V>,
    /// The highest vote that is foreign, unconfirmed or expected, and so needs no more answers.
    settled: Option<V>,
}

impl<V> Default for SeenVotes<V> {
    fn default() -> Self {
        Self { unexplained: Vec::new(), settled: None }
    }
}

impl<V> SeenVotes<V>
where
    V: AsRef<Fields> + Clone,
{
    /// The highest vote that is not known to be the cosigners' own.
    pub fn highest(&self) -> Option<&V> {
        self.unexplained.iter().chain(&self.settled).max_by_key(|vote| vote.as_ref().hrs())
    }

    /// The votes that too few cosigners have answered for, in ascending order.
    pub fn unexplained(&self) -> &[V] {
        &self.unexplained
    }

    /// The highest vote that needs no more answers.
    pub const fn settled(&self) -> Option<&V> {
        self.settled.as_ref()
    }

    /// Records the outcome of asking the cosigners about a vote. `own` is this cosigner's
    /// testimony, and `verdict` is the conclusion from all answers.
    pub fn record(&mut self, vote: &V, own: Testimony, verdict: Provenance) {
        match (own, verdict) {
            (_, Provenance::Explained) => self.remove(vote),
            // The watermark already keeps this cosigner from signing there.
            (Testimony::Covered, _) if !self.is_unexplained(vote) => {}
            (Testimony::Expected, _) | (_, Provenance::Unconfirmed) => self.settle(vote),
            // A cosigner whose disk is not proven cannot suspend its key yet.
            (Testimony::Unknown, _) | (_, Provenance::Undecided) => self.add_unexplained(vote),
            (_, Provenance::Foreign) => self.settle(vote),
        }
    }

    /// Keeps a vote until an inquiry explains or settles it.
    pub fn add_unexplained(&mut self, vote: &V) {
        if self.is_unexplained(vote) {
            return;
        }

        self.unexplained.push(vote.clone());
        self.unexplained.sort_by_key(|vote| vote.as_ref().hrs());
        if self.unexplained.len() > MAX_UNEXPLAINED {
            self.unexplained.remove(MAX_UNEXPLAINED / 2);
        }
    }

    /// Stops asking about a vote, and keeps it if it is the highest.
    pub fn settle(&mut self, vote: &V) {
        self.remove(vote);
        if self.settled.as_ref().map(|settled| settled.as_ref().hrs()) < Some(vote.as_ref().hrs()) {
            self.settled = Some(vote.clone());
        }
    }

    /// Whether a vote with these fields is waiting for answers.
    pub fn is_unexplained(&self, vote: &V) -> bool {
        self.unexplained.iter().any(|other| other.as_ref() == vote.as_ref())
    }

    fn remove(&mut self, vote: &V) {
        self.unexplained.retain(|other| other.as_ref() != vote.as_ref());
    }
}
