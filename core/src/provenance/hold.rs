//! The *hold*: the votes and proposals that a cosigner must not sign for now, because the chain
//! check has not ruled out that another signer is using the key.
//!
//! The participant applies the hold to every vote and proposal, whichever cosigner coordinates it.
//! A hold can only prevent signatures, so the double-sign rule does not depend on it.

use crate::types::{Height, Hrs};
use crate::watermark::{Denial, Epochs, KeyUse, Record};

/// The restrictions on one key. The default restricts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The height of the highest vote that too few cosigners have answered for.
    pub unexplained: Option<Height>,
    /// The highest verified vote that is not known to be the cosigners' own.
    pub highest_seen: Option<Hrs>,
    /// The highest verified vote that this cosigner does not know, and is asking its peers about.
    pub in_doubt: Option<Hrs>,
    /// The open height, if it has a vote that the cosigners have no record of.
    pub held_height: Option<Height>,
    /// `Some` if the settings forbid signing until the first search of the chain for another
    /// signer's votes has succeeded.
    pub required: Option<FirstCheck>,
    /// The settings require that search, but name no RPC for it.
    pub lacks_required_rpc: bool,
}

/// The key's epochs (the versions of its ceiling and handover) at the time when its first chain
/// check succeeded. `None` until then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FirstCheck(pub Option<Epochs>);

impl FirstCheck {
    /// Whether the check still counts. Another signer may have had the key until it was activated
    /// or its ceiling was removed, so both events need a new check.
    pub fn is_valid_for(self, record: &Record) -> bool {
        self.0.is_some_and(|checked| {
            let current = record.epochs();
            checked.handover == current.handover
                && (checked.ceiling == current.ceiling || record.configured_ceiling().is_some())
        })
    }
}

/// Why a cosigner signs nothing for the time being.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Withheld {
    /// See [`Hold::unexplained`].
    #[error(
        "block {0} has a vote from this key, and too few cosigners have answered whether they \
         signed it"
    )]
    Unexplained(Height),
    /// See [`Hold::required`].
    #[error("the chain check has not succeeded yet")]
    Unchecked,
    /// See [`Hold::lacks_required_rpc`].
    #[error("the chain check is required, but there is no RPC")]
    NoRpc,
}

impl Hold {
    /// Why a request at this height must wait. A request that the key's state forbids anyway does
    /// not wait, so that the rule denies it with the real reason. The exception is a suspended key
    /// with an unexplained vote, because the request would go to peers that may not know that vote
    /// yet.
    pub fn withholds(&self, record: &Record, height: Height) -> Option<Withheld> {
        let is_unchecked = self.required.is_some_and(|check| !check.is_valid_for(record));
        let unexplained = self.unexplained.map(Withheld::Unexplained);
        if record.suspended_at().is_some() {
            return unexplained;
        }

        let reason = unexplained.or(is_unchecked.then_some(Withheld::Unchecked));
        let reason = reason.or(self.lacks_required_rpc.then_some(Withheld::NoRpc));
        reason.filter(|_| record.state().permits(KeyUse::Vote(height)))
    }

    /// Why a node's request must not go to any coordinator yet, because the peers may not know the
    /// reason and would sign. Unlike `withholds`, this also covers the steps up to a vote that is
    /// in doubt. A cosigner without an RPC passes requests on, because its peers check the chain
    /// themselves.
    pub fn delays(&self, record: &Record, hrs: Hrs) -> Option<Withheld> {
        let in_doubt = self.in_doubt.filter(|vote| hrs <= *vote);
        self.withholds(record, hrs.height)
            .filter(|reason| *reason != Withheld::NoRpc)
            .or(in_doubt.map(|vote| Withheld::Unexplained(vote.height)))
    }

    /// Checks a step that would raise the watermark.
    ///
    /// # Errors
    /// [`Denial::BytesUnknown`] if another signer may have signed that step.
    pub fn check_advance(&self, hrs: Hrs) -> Result<(), Denial> {
        let floor = self.highest_seen.max(self.in_doubt);
        if Some(hrs) <= floor || Some(hrs.height) == self.held_height {
            return Err(Denial::BytesUnknown { hrs });
        }
        Ok(())
    }
}
