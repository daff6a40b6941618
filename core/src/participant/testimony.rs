//! A cosigner's part in the chain check: testifying about a vote, and withholding signatures.
//!
//! The chain check looks for [foreign votes]. Each cosigner testifies whether it agreed to a vote
//! that was seen on the chain. If a threshold deny it, the key is suspended and signs nothing until
//! it is resumed.
//!
//! [foreign votes]: crate::provenance::ForeignVote

use super::Participant;
use crate::provenance::{Claim, Hold, Statement, Testimony, Withheld};
use crate::types::{ChainId, Hrs};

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

    /// See [`Hold::lacks_required_rpc`].
    pub fn lacks_required_rpc(&self, chain: &ChainId) -> bool {
        self.chains.get(chain).is_some_and(|state| state.hold.lacks_required_rpc)
    }

    /// Why the chain check delays a node's request, if it does.
    pub fn delays(&self, chain: &ChainId, hrs: Hrs) -> Option<Withheld> {
        let state = self.chains.get(chain)?;
        state.hold.delays(&state.record, hrs)
    }
}
