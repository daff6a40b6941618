//! Facts that follow from a single status.

use cosigner_core::types::{Height, Round};
use cosigner_core::watermark::KeyState;

use super::{ChainStatus, CheckMode, KeyStateCode, Status, Stop, WatermarkStatus};

impl WatermarkStatus {
    /// Whether a command such as `state raise` set the watermark, rather than a signature.
    pub(crate) fn is_raised(&self) -> bool {
        self.round == Round::MAX.get()
    }
}

impl ChainStatus {
    /// The state of the key. A status does not distinguish an unconfigured key from one that was
    /// handed over.
    pub fn state(&self) -> KeyState {
        if let Some(height) = self.suspended_height.and_then(|height| Height::new(height).ok()) {
            return KeyState::Suspended(height);
        }

        match &self.key_state {
            None | Some(KeyStateCode::Active) => {
                let ceiling = self.ceiling.and_then(|ceiling| Height::new(ceiling).ok());
                ceiling.map_or(KeyState::Active, KeyState::ActiveUpTo)
            }
            Some(KeyStateCode::Staged) => KeyState::Staged,
            Some(_) => KeyState::HandedOver,
        }
    }

    /// The `chain_check` setting. Releases without the check have none.
    pub fn chain_check_mode(&self) -> Option<CheckMode> {
        // Settings are reported in serialized form, so a string includes its quotes.
        self.settings.get("chain_check").map(|mode| mode.trim_matches('"').into())
    }

    /// Whether the cosigner searches blocks for other signers when it is its turn.
    pub fn checks_blocks(&self) -> bool {
        self.rpc.is_some() && self.chain_check_mode().is_some_and(|mode| mode != CheckMode::Off)
    }

    /// Whether the key is staged. The old signer is still signing, so the nodes are not dialled.
    pub fn is_staged(&self) -> bool {
        self.state() == KeyState::Staged
    }

    /// Whether `chain rename` has staged the key. Its chain may not exist yet.
    pub fn is_staged_at_genesis(&self) -> bool {
        self.is_staged() && self.watermark.is_some_and(|mark| mark.height == 0)
    }

    /// The state of the key, as operators see it.
    pub fn describe_state(&self) -> String {
        match (&self.stopped, self.state()) {
            (Some(Stop::Paused | Stop::UnapprovedPause), KeyState::ActiveUpTo(ceiling)) => {
                format!("paused at height {ceiling}")
            }
            _ if self.recovery.is_some() => "recovered".to_owned(),
            (_, state) => state.to_string(),
        }
    }
}

impl Status {
    pub fn chain(&self, id: &str) -> Option<&ChainStatus> {
        self.chains.iter().find(|chain| chain.id == id)
    }

    /// The chains that are not stopped on purpose.
    pub fn running_chains(&self) -> impl Iterator<Item = &ChainStatus> {
        self.chains.iter().filter(|chain| chain.stopped.is_none())
    }
}
