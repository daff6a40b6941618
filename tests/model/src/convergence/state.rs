//! The searched state: the honest cosigners, and what the operators believe.

use cosigner_core::watermark::{Epoch, Epochs, PeerReport, Record};

use crate::key::{Height, Key};

/// The watermark at the start, and the ceiling of every pause.
pub const SIGNED: Height = 2;
/// A height above every floor.
pub const FUTURE: Height = 99;

/// A watermark file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    pub key: Key,
    /// The epochs of the ceiling and the handover. Both are 0 unless releases are mixed.
    pub epochs: [u8; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub disk: Disk,
    pub image: Option<Disk>,
    /// `false` from a lifting by a `state` command until the next state recovery.
    pub is_running: bool,
    pub serves: bool,
    pub is_legacy: bool,
    /// Its operator has stopped the key since anyone last tried to lift a stop.
    pub has_stopped: bool,
    /// Its operator has approved a lifting that is not complete, and has not stopped the key since.
    pub has_approved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// Sorted, because cosigners are interchangeable.
    pub members: Vec<Member>,
    pub threshold: usize,
    pub commands: u8,
    pub faults: u8,
    /// The other signer is running, and may sign any height.
    pub is_relied_on: bool,
    /// The last height that the other signer signs before a threshold vouches that it has stopped.
    pub floor: Height,
    /// Every stop so far was reported as lifted.
    pub is_lifted: bool,
    pub has_playbook_run: bool,
}

impl Disk {
    pub const NEW: Self = Self { key: Key::above(SIGNED), epochs: [0; 2] };

    pub fn record(self) -> Record {
        let [ceiling, handover] = self.epochs.map(|epoch| Epoch(epoch.into()));
        self.key.record().with_epochs(Epochs { ceiling, handover })
    }

    pub fn report(self, is_served: bool) -> PeerReport {
        PeerReport { record: self.record(), is_served }
    }

    pub fn is_stopped(self) -> bool {
        !self.key.permits(FUTURE)
    }

    /// The number of its latest stop.
    pub fn latest(self) -> Option<u64> {
        let ledger = self.record().ledger();
        let pauses = ledger.pauses.held.iter().map(|stop| stop.number);
        pauses
            .chain(ledger.handovers.held.iter().map(|stop| stop.number))
            .chain(ledger.left_out)
            .max()
    }
}

impl Member {
    pub const NEW: Self = Self {
        disk: Disk::NEW,
        image: None,
        is_running: true,
        serves: true,
        is_legacy: false,
        has_stopped: false,
        has_approved: false,
    };

    pub const fn is_online(&self) -> bool {
        self.is_running && self.serves
    }
}

impl State {
    pub fn indices(&self, matches: impl Fn(&Member) -> bool) -> Vec<usize> {
        (0..self.members.len()).filter(|index| matches(&self.members[*index])).collect()
    }

    pub fn count(&self, matches: impl Fn(&Member) -> bool) -> usize {
        self.members.iter().filter(|member| matches(member)).count()
    }
}
