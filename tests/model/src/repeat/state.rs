//! The state of the model that repeats `begin` and `resume`: each cosigner's record, its approval,
//! and its memory of the command's first use.

use std::hash::{Hash, Hasher};

use cosigner_core::protocol::KnownWatermark;
use cosigner_core::types::{self, ChainId, KeyId, UnixMillis};
use cosigner_core::watermark::{Epoch, Epochs, KeyEvent, KeyState, Record, transition};

use super::MEMBERS;
use crate::key::{Height, Key};

/// Later than every stored epoch, because [`State::renumber_epochs`] keeps those small.
const NOW: UnixMillis = UnixMillis(100);

/// Why a key does not sign, with the height by which a command identifies that stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stop {
    None,
    /// The key is staged or left out.
    Inactive,
    Paused(Height),
    Suspended(Height),
    HandedOver(Height),
}

impl Stop {
    pub const fn height(self) -> Option<Height> {
        match self {
            Self::None | Self::Inactive => None,
            Self::Paused(at) | Self::Suspended(at) | Self::HandedOver(at) => Some(at),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub key: Key,
    suspended_at: Option<types::Height>,
    pub resumed_through: Option<types::Height>,
    ceiling_epoch: u8,
    /// When the key was last handed over or activated.
    pub handover_epoch: u8,
    /// The stop for which the command was first used here. It is kept on disk.
    pub first_use: Option<Stop>,
    /// The height that the command has approved. It is kept only in memory.
    pub approved: Option<Height>,
    /// The command has taken effect here. Tracked only until it has succeeded.
    pub has_taken_effect: bool,
    /// The stop that was set here after the command had succeeded. A repetition must not lift it.
    pub later_stop: Option<Stop>,
}

impl Member {
    pub const fn new(key: Key) -> Self {
        Self {
            key,
            suspended_at: None,
            resumed_through: None,
            ceiling_epoch: 0,
            handover_epoch: 0,
            first_use: None,
            approved: None,
            has_taken_effect: false,
            later_stop: None,
        }
    }

    pub fn record(&self) -> Record {
        let epoch = |epoch: u8| Epoch(epoch.into());
        let epochs =
            Epochs { ceiling: epoch(self.ceiling_epoch), handover: epoch(self.handover_epoch) };
        let record = self.key.record().with_epochs(epochs);

        // Only a report can set the heights of a suspension from outside the core.
        let Self { suspended_at, resumed_through, .. } = *self;
        if suspended_at.or(resumed_through).is_none() {
            return record;
        }
        let chain = ChainId::new("model").unwrap();
        let known = KnownWatermark::from_record(chain, KeyId::from_bytes([0; 32]), &record, 0);
        KnownWatermark { suspended_at, resumed_through, ..known }.to_report(NOW).record
    }

    /// Applies an event, and returns whether the product accepts it.
    pub fn apply(&mut self, event: KeyEvent<'_>) -> bool {
        let Ok(next) = transition(Some(&self.record()), event, NOW) else { return false };
        let record = next.record();
        self.key = Key::from_record(record).without_ledger();
        self.suspended_at = record.suspended_at();
        self.resumed_through = record.resumed_through();
        self.ceiling_epoch = record.epochs().ceiling.0.try_into().unwrap();
        self.handover_epoch = record.epochs().handover.0.try_into().unwrap();
        true
    }

    pub fn stop(&self) -> Stop {
        let small = |height: types::Height| height.get().try_into().unwrap();
        match (self.key.state(), self.suspended_at) {
            (KeyState::Active, _) => Stop::None,
            (KeyState::ActiveUpTo(ceiling), _) => Stop::Paused(small(ceiling)),
            (KeyState::HandedOver, _) => Stop::HandedOver(self.key.watermark),
            (_, Some(height)) => Stop::Suspended(small(height)),
            (_, None) => Stop::Inactive,
        }
    }

    pub fn is_handed_over(&self) -> bool {
        matches!(self.stop(), Stop::HandedOver(_))
    }

    pub fn is_activated_after(&self, handover_epoch: u8) -> bool {
        self.key.is_active() && self.handover_epoch > handover_epoch
    }

    /// Whether the watermark is at or above the end of a height.
    pub const fn covers(&self, height: Height) -> bool {
        self.key.watermark > height || (self.key.watermark == height && !self.key.has_content)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The first stop has not been chosen yet.
    New,
    FirstRun,
    Succeeded,
    /// A later handover has reached at least one cosigner.
    Exporting,
    /// A later pause or suspension has been set.
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    pub members: [Member; MEMBERS],
    pub phase: Phase,
    pub has_signed: bool,
    pub has_restarted: bool,
}

/// Hashes states alike if they differ only in member IDs.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members;
        members.sort_unstable();
        (members, self.phase, self.has_signed, self.has_restarted).hash(hasher);
    }
}

impl State {
    pub fn select(&self, set: &[usize]) -> impl Iterator<Item = &Member> + Clone {
        set.iter().map(|index| &self.members[*index])
    }

    /// A height above all watermarks, such as a command reads from the chain.
    pub fn fresh_height(&self) -> Height {
        self.members.iter().map(|member| member.key.watermark).max().unwrap_or(0) + 1
    }

    /// Replaces each epoch with its rank, because only their order matters.
    pub fn renumber_epochs(&mut self) {
        let before = self.members;
        let rank = |own: u8, epoch: fn(&Member) -> u8| {
            let earlier = before.iter().filter(|other| epoch(other) < own).count();
            if own == 0 { 0 } else { u8::try_from(earlier).unwrap() + 1 }
        };
        for member in &mut self.members {
            member.ceiling_epoch = rank(member.ceiling_epoch, |other| other.ceiling_epoch);
            member.handover_epoch = rank(member.handover_epoch, |other| other.handover_epoch);
        }
    }
}
