//! Pausing, resuming and handing over a key while its cosigner is running.
//!
//! These commands change the record as `state ceiling` and `state export` do on a stopped cosigner:
//! a pause sets the key's ceiling. The caller must have checked that a threshold of operators have
//! approved the command.

use super::Participant;
use crate::types::{ChainId, Height, SetupHash, UnixMillis};
use crate::watermark::{FileCondition, KeyEvent, Transition};

/// What operators can do to the key of a running cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCommand {
    /// Sets a ceiling, unless a lower one is already set.
    Pause(Height),
    /// Removes the ceiling of an active key.
    Unpause {
        /// Another signer may have signed up to this height.
        above: Option<Height>,
    },
    /// Gives the key to another signer.
    HandOver,
}

impl Participant {
    /// Applies a command. Returns the record to write, or `None` if the command does not apply.
    pub fn command(
        &mut self,
        chain: &ChainId,
        command: KeyCommand,
        now: UnixMillis,
    ) -> Option<Transition> {
        let state = self.chains.get(chain)?;
        let record = &state.record;

        match command {
            // Raising a ceiling would lift it for some heights, which no operator has approved.
            KeyCommand::Pause(height)
                if record.configured_ceiling().is_some_and(|set| set < height) =>
            {
                None
            }
            KeyCommand::Pause(height) => {
                self.apply_event(chain, KeyEvent::SetCeiling(Some(height)), now)
            }

            // A suspended key has a foreign vote, so its watermark does not show everything that
            // was signed and must not be handed over.
            KeyCommand::HandOver if record.suspended_at().is_some() => None,
            KeyCommand::HandOver => self.apply_event(chain, KeyEvent::HandOver, now),

            // An inactive key must stay inactive, and raising its watermark would activate it.
            KeyCommand::Unpause { .. } if !record.state().is_active() => None,
            KeyCommand::Unpause { above } => {
                if let Some(above) = above {
                    if !record.allows_rise_to(above, now, state.height_jump) {
                        return None;
                    }

                    // The raised record is not written by itself. The one that removes the ceiling
                    // builds on it, so no crash can separate the two changes (I2).
                    let _raised = self.apply_event(
                        chain,
                        KeyEvent::Raise(above, FileCondition::Current),
                        now,
                    );
                }
                self.apply_event(chain, KeyEvent::SetCeiling(None), now)
            }
        }
    }

    /// The setup hash of the shares that this cosigner signs with. `None` while the holders are
    /// changing, because cosigners that it does not know of may then have signed.
    pub fn settled_setup(&self, chain: &ChainId) -> Option<SetupHash> {
        let state = self.chains.get(chain)?;
        (!state.signers().is_changing).then_some(state.key.setup)
    }
}
