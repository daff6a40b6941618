//! Commands that change the record of a key while its cosigner is running.
//!
//! They cause the same events as the `state` commands do on a stopped cosigner. The caller must
//! have collected the operators' approvals, and may report success only once the record is on disk.

use super::{ChainState, Participant};
use crate::provenance::{ForeignVote, Testimony};
use crate::types::{ChainId, Height, SetupHash, UnixMillis};
use crate::watermark::{
    FileCondition, KeyEvent, Mark, PeerReport, Record, Refusal, Reports, Transition, transition,
};

/// What can be done to the key of a running cosigner.
#[derive(Debug)]
pub enum KeyCommand {
    /// Changes nothing. Its reply is the record, once that is on disk.
    Read,
    /// Sets a ceiling, unless a lower one is already set.
    Pause(Height),
    /// Removes the ceiling of an active key.
    Unpause {
        /// Another signer may have signed up to this height.
        above: Option<Height>,
    },
    /// Gives the key to another signer.
    HandOver,
    /// Activates the key after the old signer's last signature. The reports come from the peers
    /// that are already active, whose operators may have supplied a later state.
    Begin(Mark, Vec<PeerReport>),
    /// Activates the key because these peers with proven disks are already signing.
    Follow(Vec<PeerReport>),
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
    /// Applies an event to the record. Returns the record to write.
    fn apply(&mut self, event: KeyEvent<'_>, now: UnixMillis) -> Result<Transition, Refusal> {
        let next = transition(Some(&self.record), event, now)?;
        self.record = next.record().clone();

        // The peers may still be collecting this cosigner's denial of the foreign vote.
        if !matches!(event, KeyEvent::Suspend(_)) {
            self.agreements.forget_through(self.record.hrs());
        }
        Ok(next)
    }

    /// A peer may request a command, and must not be able to stop the key permanently.
    fn check_rise(&self, above: Height, now: UnixMillis) -> Result<(), CommandError> {
        let is_allowed = self.record.allows_rise_to(above, now, self.height_jump);
        if is_allowed { Ok(()) } else { Err(CommandError::HeightJump) }
    }

    /// Checks what [`transition`] leaves to the operator of a stopped cosigner.
    fn check(&self, command: &KeyCommand, now: UnixMillis) -> Result<(), CommandError> {
        let record = &self.record;
        let denies = |foreign: &ForeignVote| {
            self.agreements.testify(record, &foreign.vote().claim()) == Testimony::Denied
        };

        match command {
            // Raising a ceiling would lift it for some heights, which no operator has approved.
            KeyCommand::Pause(height)
                if record.configured_ceiling().is_some_and(|set| set < *height) =>
            {
                Err(CommandError::LowerCeiling)
            }
            // A suspended key has a foreign vote, so its watermark does not show everything that
            // was signed and must not be handed over.
            KeyCommand::HandOver if record.suspended_at().is_some() => {
                Err(Refusal::Inactive.into())
            }
            // An inactive key must stay inactive, and raising its watermark would activate it.
            KeyCommand::Unpause { .. } if !record.state().is_active() => {
                Err(Refusal::Inactive.into())
            }
            KeyCommand::Unpause { above: Some(above) } | KeyCommand::Resume(above) => {
                self.check_rise(*above, now)
            }
            // The key may have been resumed above the vote while the peers were being asked.
            KeyCommand::Suspend(foreign) if !denies(foreign) => Err(CommandError::Outdated),
            _ => Ok(()),
        }
    }
}

impl Participant {
    /// Applies a command. Returns the record to write, if there is one.
    ///
    /// # Errors
    /// [`CommandError`], in which case nothing has changed.
    pub fn command(
        &mut self,
        chain: &ChainId,
        command: KeyCommand,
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
            KeyCommand::Pause(height) => {
                Some(state.apply(KeyEvent::SetCeiling(Some(height)), now)?)
            }
            KeyCommand::Unpause { above } => {
                // The raised record is not written by itself. The one that removes the ceiling
                // builds on it, so no crash can separate the two changes (I2).
                if let Some(above) = above {
                    let _raised = state.apply(KeyEvent::Raise(above, FileCondition::Current), now);
                }
                Some(state.apply(KeyEvent::SetCeiling(None), now)?)
            }
            KeyCommand::HandOver => Some(state.apply(KeyEvent::HandOver, now)?),
            KeyCommand::Begin(last, active) => {
                Some(state.apply(KeyEvent::Activate { last: &last, active: &active }, now)?)
            }
            KeyCommand::Follow(active) => {
                let threshold = state.weakest_threshold();
                let reports = Reports { peer_reports: &active, threshold, min_generation: 0 };
                Some(state.apply(KeyEvent::Follow(reports), now)?)
            }
            KeyCommand::Suspend(foreign) => {
                Some(state.apply(KeyEvent::Suspend(foreign.vote().fields()), now)?)
            }
            KeyCommand::Resume(above) => Some(state.apply(KeyEvent::Resume(above), now)?),
            KeyCommand::Raise(last) => {
                self.adopt_holder_records(chain, vec![Record::at_mark(last, now)], 0, now)
            }
            KeyCommand::Adopt { records, min_generation } => {
                self.adopt_holder_records(chain, records, min_generation, now)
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
