//! Commands that change the record of a key while its cosigner is running.
//!
//! They cause the same events as the `state` commands do on a stopped cosigner. The caller must
//! have collected the operators' approvals, and may report success only once the record is on disk.

use super::{ChainState, Participant};
use crate::provenance::{ForeignVote, Testimony};
use crate::recovery::Findings;
use crate::types::{ChainId, Height, SetupHash, UnixMillis};
use crate::watermark::ledger::{Binding, Form, Occasion};
use crate::watermark::{
    FileCondition, KeyEvent, Mark, PeerReport, Record, Refusal, Transition, bind, execute,
};

/// What can be done to the key of a running cosigner.
#[derive(Debug)]
pub enum KeyCommand {
    /// Changes nothing. Its reply is the record, once that is on disk.
    Read,
    /// Sets a ceiling, unless a lower one is already set.
    Pause {
        /// The last height to sign.
        ceiling: Height,
        /// The latest pause that was lifted before the approvals were collected.
        after: u64,
    },
    /// Approves removing the ceiling of an active key.
    Unpause {
        /// Another signer may have signed up to this height.
        above: Option<Height>,
        /// The stops that the operators meant.
        occasion: Occasion,
    },
    /// Gives the key to another signer.
    HandOver {
        /// The latest handover that was lifted before the approvals were collected.
        after: u64,
    },
    /// Stops a key in any state, because its chain is being removed from all cosigners.
    Remove {
        /// The latest handover that was lifted before the approvals were collected.
        after: u64,
    },
    /// Approves activating the key.
    Begin {
        /// The old signer's last signature.
        last: Mark,
        /// The peers that are already active, whose operators may have supplied a later state.
        active: Vec<PeerReport>,
        /// The stops that the operator meant.
        occasion: Occasion,
    },
    /// Records the first use of a command that names no state.
    Bind(Form, Binding),
    /// Raises the watermark to a state of the old signer.
    Raise(Mark),
    /// Suspends an active key.
    Suspend(Box<ForeignVote>),
    /// Lifts all suspensions below a height, and signs only above it.
    Resume(Height),
    /// Adopts what the share holders report in a reshare.
    Adopt {
        /// Their records.
        records: Vec<Record>,
        /// The oldest generation of shares that this cosigner still signs with.
        min_generation: u32,
    },
}

/// Why a command has not taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The chain is not in this process's settings.
    #[error("the cosigner does not serve this chain")]
    NotServed,
    /// The disk is not proven to be current (I8).
    #[error("the cosigner is still in state recovery")]
    Recovering,
    /// This write or an earlier one has failed.
    #[error(
        "the watermark was NOT written to disk. Repair the disk or free up space, then restart the \
         cosigner"
    )]
    NotWritten,
    /// A pause would raise the ceiling.
    #[error("a lower ceiling is already set")]
    LowerCeiling,
    /// The watermark would rise beyond the jump limit.
    #[error("the height is further ahead than `height_jump` allows")]
    HeightJump,
    /// The command was meant for an earlier state of the key.
    #[error("the state of the key has changed since")]
    Outdated,
    /// The command does not apply to the key's state.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl ChainState {
    /// Applies an event to the record. Returns the record to write, if it has changed.
    fn apply(
        &mut self,
        event: KeyEvent<'_>,
        peers: &[PeerReport],
        now: UnixMillis,
    ) -> Result<Option<Transition>, Refusal> {
        let next = execute(&self.record, event, self.reports(peers), now)?;
        Ok(self.adopt_if_changed(next))
    }

    fn adopt_if_changed(&mut self, next: Transition) -> Option<Transition> {
        let is_same = next.record().mark() == self.record.mark()
            && next.record().has_key_state_of(&self.record);
        (!is_same).then(|| self.adopt(next))
    }

    /// A peer may request a command, and must not be able to stop the key permanently.
    fn check_rise(&self, above: Height, now: UnixMillis) -> Result<(), CommandError> {
        let is_allowed = self.record.allows_rise_to(above, now, self.height_jump);
        if is_allowed { Ok(()) } else { Err(CommandError::HeightJump) }
    }

    /// Checks what `transition` leaves to the operator of a stopped cosigner.
    fn check(&self, command: &KeyCommand, now: UnixMillis) -> Result<(), CommandError> {
        let record = &self.record;
        let denies = |foreign: &ForeignVote| {
            self.agreements.testify(record, &foreign.vote().claim()) == Testimony::Denied
        };

        match command {
            // A delayed command must not bring a lifted stop back, or lift a later one.
            KeyCommand::Pause { after, .. } if record.ledger().pauses.lifted > *after => {
                Err(CommandError::Outdated)
            }
            KeyCommand::HandOver { after } | KeyCommand::Remove { after }
                if record.ledger().handovers.lifted > *after =>
            {
                Err(CommandError::Outdated)
            }
            KeyCommand::Unpause { occasion, .. } if !occasion.permits_resume(record) => {
                Err(CommandError::Outdated)
            }
            KeyCommand::Begin { occasion, .. } if !occasion.permits_begin(record) => {
                Err(CommandError::Outdated)
            }
            // Raising a ceiling would lift it for some heights, which no operator has approved.
            KeyCommand::Pause { ceiling: height, .. }
                if record.configured_ceiling().is_some_and(|set| set < *height) =>
            {
                Err(CommandError::LowerCeiling)
            }
            // A suspended key has a foreign vote, so its watermark does not show everything that
            // was signed and must not be handed over.
            KeyCommand::HandOver { .. } if record.suspended_at().is_some() => {
                Err(Refusal::Inactive.into())
            }
            // An inactive key must stay inactive, and raising its watermark would activate it.
            KeyCommand::Unpause { .. } if !record.state().is_active() => {
                Err(Refusal::Inactive.into())
            }
            KeyCommand::Unpause { above: Some(above), .. } | KeyCommand::Resume(above) => {
                self.check_rise(*above, now)
            }
            // The key may have been resumed above the vote while the peers were being asked.
            KeyCommand::Suspend(foreign) if !denies(foreign) => Err(CommandError::Outdated),
            _ => Ok(()),
        }
    }
}

impl Participant {
    /// Applies a command, given the records of the connected `peers`. Returns the record to write.
    ///
    /// # Errors
    /// [`CommandError`], in which case nothing has changed.
    pub fn command(
        &mut self,
        chain: &ChainId,
        command: KeyCommand,
        peers: &[PeerReport],
        now: UnixMillis,
    ) -> Result<Option<Transition>, CommandError> {
        let state = self.chains.get_mut(chain).ok_or(CommandError::NotServed)?;
        // A disk that may be stale could be missing other limits on the key.
        self.state_current.as_ref().ok_or(CommandError::Recovering)?;
        if state.stopped {
            return Err(CommandError::NotWritten);
        }
        state.check(&command, now)?;

        let next = match command {
            KeyCommand::Read => None,
            KeyCommand::Pause { ceiling, .. } => {
                state.apply(KeyEvent::SetCeiling(Some(ceiling)), peers, now)?
            }
            KeyCommand::Unpause { above, .. } => {
                // Only the last record is written, so no crash can separate the two changes (I2).
                let raise = above.map(|above| KeyEvent::Raise(above, FileCondition::Current));
                let raised = match raise.map(|event| state.apply(event, &[], now)) {
                    None | Some(Err(Refusal::NotHigher(_))) => None,
                    Some(raised) => raised?,
                };
                state.apply(KeyEvent::SetCeiling(None), peers, now)?.or(raised)
            }
            KeyCommand::HandOver { .. } => state.apply(KeyEvent::HandOver, peers, now)?,
            KeyCommand::Remove { .. } => state.apply(KeyEvent::LeaveOut, peers, now)?,
            KeyCommand::Begin { last, active, .. } => {
                state.apply(KeyEvent::Activate { last: &last, active: &active }, peers, now)?
            }
            KeyCommand::Bind(form, binding) => {
                state.adopt_if_changed(bind(&state.record, form, binding))
            }
            KeyCommand::Suspend(foreign) => {
                state.apply(KeyEvent::Suspend(foreign.vote().fields()), peers, now)?
            }
            KeyCommand::Resume(above) => state.apply(KeyEvent::Resume(above), peers, now)?,
            KeyCommand::Raise(last) => self.raise(chain, &last, now),
            KeyCommand::Adopt { records, min_generation } => {
                let reports: Vec<PeerReport> = records.into_iter().map(PeerReport::from).collect();
                self.merge(chain, &reports, &[], min_generation, Findings::default(), now)
            }
        };
        Ok(next.zip(self.chains.get_mut(chain)).map(|(next, state)| state.revise(next)))
    }

    /// The setup hash of the shares that this cosigner signs with. `None` while the holders are
    /// changing, because cosigners that it does not know of may then have signed.
    pub fn settled_setup(&self, chain: &ChainId) -> Option<SetupHash> {
        let state = self.chains.get(chain)?;
        (!state.signers().is_changing).then_some(state.key.setup)
    }
}
