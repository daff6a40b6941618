//! A cosigner's part in the chain check: testifying about a vote, withholding signatures, and
//! suspending and resuming its key.
//!
//! The chain check looks for [foreign votes]. Each cosigner testifies whether it agreed to a vote
//! that was seen on the chain. If a threshold deny it, the key is suspended and signs nothing until
//! it is resumed.
//!
//! [foreign votes]: crate::provenance::ForeignVote

use super::Participant;
use crate::provenance::{Claim, ForeignVote, Hold, Statement, Testimony, Withheld};
use crate::types::{ChainId, Height, Hrs, UnixMillis};
use crate::watermark::{KeyEvent, Transition, transition};

impl Participant {
    /// What this cosigner says about a claim. Returns `None` if it does not serve the chain.
    pub fn testify(&self, chain: &ChainId, claim: &Claim) -> Option<Statement> {
        let state = self.chains.get(chain)?;

        // A disk that may be rolled back does not show what its cosigner has agreed to (I8).
        let can_testify = self.state_current.is_some() && !state.is_retired(&state.key);
        let testimony = if can_testify {
            state.agreements.testify(&state.record, claim)
        } else {
            Testimony::Unknown
        };

        let mut incarnations = self.incarnations.clone();
        incarnations.insert(self.me, self.incarnation);
        Some(Statement {
            member: self.me,
            incarnations,
            testimony,
            setup: state.key.setup.0,
            threshold: state.key.threshold.t(),
        })
    }

    /// Replaces the restrictions that the chain check puts on this chain's signatures.
    pub fn set_hold(&mut self, chain: &ChainId, hold: Hold) {
        if let Some(state) = self.chains.get_mut(chain) {
            state.hold = hold;
        }
    }

    /// Why the chain check delays a node's request, if it does.
    pub fn delays(&self, chain: &ChainId, hrs: Hrs) -> Option<Withheld> {
        let state = self.chains.get(chain)?;
        state.hold.delays(&state.record, hrs)
    }

    /// Suspends an active key. Returns the record to write.
    pub fn suspend(
        &mut self,
        chain: &ChainId,
        foreign: &ForeignVote,
        now: UnixMillis,
    ) -> Option<Transition> {
        // State recovery assumes that every watermark write during the recovery is its own.
        self.state_current.as_ref()?;
        let state = self.chains.get_mut(chain)?;

        // The key may have been resumed above the vote while the peers were being asked.
        let vote = foreign.vote();
        if state.agreements.testify(&state.record, &vote.claim()) != Testimony::Denied {
            return None;
        }

        let next = transition(Some(&state.record), KeyEvent::Suspend(vote.fields()), now).ok()?;
        state.record = next.record().clone();
        Some(next)
    }

    /// Lifts all suspensions below a height, and signs only above it. Returns the record to write.
    pub fn resume(
        &mut self,
        chain: &ChainId,
        above: Height,
        now: UnixMillis,
    ) -> Option<Transition> {
        // A peer may request this, and must not be able to stop the key permanently.
        let state = self.chains.get(chain)?;
        if !state.record.allows_rise_to(above, now, state.height_jump) {
            return None;
        }

        self.apply_event(chain, KeyEvent::Resume(above), now)
    }
}
