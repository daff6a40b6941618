//! Names the stops that a command is meant for, so that a repeated or delayed command lifts no
//! later one.

use serde::{Deserialize, Serialize};

use super::Ledger;
use crate::types::Height;
use crate::watermark::Record;

/// The command lines that name no state, and so look the same for every stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Form {
    /// `begin --from-chain`.
    BeginFromChain,
    /// `resume` without a height.
    Resume,
    /// `resume --no-other-signer`.
    ResumeNoOtherSigner,
}

/// The stops up to one moment: the latest number of each kind. The default names none.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Occasion {
    /// The number of the latest pause.
    pub pause: u64,
    /// The number of the latest handover.
    pub handover: u64,
    /// The height of the latest suspension.
    pub suspension: i64,
}

/// The first use of a [`Form`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Binding {
    /// The stops that the form may lift.
    pub occasion: Occasion,
    /// When it was used.
    pub at_unix_ms: u64,
}

impl Form {
    /// All forms.
    pub const ALL: [Self; 3] = [Self::BeginFromChain, Self::Resume, Self::ResumeNoOtherSigner];
}

impl Occasion {
    /// The stops that a record holds or knows to be lifted, except that of a cluster recovery.
    pub fn from_record(record: &Record) -> Self {
        let ledger = record.ledger();
        let handover = ledger.inactive_since().filter(|_| record.recovery_stop().is_none());
        Self {
            pause: ledger.pauses.latest().unwrap_or(ledger.pauses.lifted),
            handover: handover.unwrap_or(ledger.handovers.lifted),
            suspension: record.suspended_at().or(record.resumed_through()).map_or(0, Height::get),
        }
    }

    /// Whether this names every stop of the record that `begin` would lift.
    pub fn permits_begin(self, record: &Record) -> bool {
        record.ledger().inactive_since() <= Some(self.handover) && self.names_suspension(record)
    }

    /// Whether this names every stop of the record that `resume` would lift.
    pub fn permits_resume(self, record: &Record) -> bool {
        let names_pause = record.ledger().pauses.latest() <= Some(self.pause);
        (names_pause || record.suspended_at().is_some()) && self.names_suspension(record)
    }

    /// Whether this names every stop of the record that `form` would lift.
    pub fn permits(self, form: Form, record: &Record) -> bool {
        match form {
            Form::BeginFromChain => self.permits_begin(record),
            Form::Resume | Form::ResumeNoOtherSigner => self.permits_resume(record),
        }
    }

    fn names_suspension(self, record: &Record) -> bool {
        record.suspended_at().is_none_or(|height| height.get() <= self.suspension)
    }
}

impl Binding {
    /// A first use for the record's stops. If the key is suspended, it excludes any pause.
    pub fn new(record: &Record, at_unix_ms: u64) -> Self {
        let mut occasion = Occasion::from_record(record);
        if record.suspended_at().is_some() {
            occasion.pause = record.ledger().pauses.lifted;
        }
        Self { occasion, at_unix_ms }
    }

    /// The earlier of two first uses. It permits only what both do, so any peer may report one.
    fn earliest(self, other: Self) -> Self {
        let occasion = Occasion {
            pause: self.occasion.pause.min(other.occasion.pause),
            handover: self.occasion.handover.min(other.occasion.handover),
            suspension: self.occasion.suspension.min(other.occasion.suspension),
        };
        Self { occasion, at_unix_ms: self.at_unix_ms.min(other.at_unix_ms) }
    }
}

impl Ledger {
    /// The first use of a form, if it has been used.
    pub fn first_use(&self, form: Form) -> Option<Binding> {
        self.first_uses.get(form as usize).copied().flatten()
    }

    /// Records a use of a form, unless there was an earlier one.
    pub(in crate::watermark) fn bind(&mut self, form: Form, binding: Binding) {
        if let Some(first) = self.first_uses.get_mut(form as usize) {
            first.get_or_insert(binding);
        }
    }

    pub(super) fn merge_first_uses(&mut self, peer: &Self) {
        for (own, reported) in self.first_uses.iter_mut().zip(peer.first_uses) {
            *own = own.iter().copied().chain(reported).reduce(Binding::earliest);
        }
    }

    /// After `state reset`, heights start again, so earlier ones name no suspension.
    pub(in crate::watermark) fn forget_heights(&mut self) {
        self.first_uses.iter_mut().flatten().for_each(|first| first.occasion.suspension = 0);
    }
}
