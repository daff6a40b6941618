//! The record of a key, small enough to be part of a searched state.
//!
//! This file has no rules. Each change expands a [`Key`] into the product's `Record`, and calls the
//! product's `transition` or `decide`. A key has no epochs, so no clock can affect it.

use std::fmt;
use std::sync::Arc;

use cosigner_core::privval::{Fields, Vote, VoteKind};
use cosigner_core::types::{self, ChainId, Round, Threshold, Timestamp, UnixMillis};
use cosigner_core::watermark::ledger::Ledger;
use cosigner_core::watermark::{
    Decision, InactiveReason, JumpLimit, KeyEvent, KeyState, KeyUse, Mark, PeerReport, Record,
    Reports, decide, transition,
};

use crate::interned::Interner;

static LEDGERS: Interner<Arc<Ledger>> = Interner::new();

pub type Height = u8;

const NOW: UnixMillis = UnixMillis(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The height of the watermark; 0 if the key has never signed.
    pub watermark: Height,
    /// The watermark is a vote that may be repeated. Otherwise it covers its whole height.
    pub has_content: bool,
    /// The highest height that may be signed.
    ceiling: Option<Height>,
    /// Whether the key is active, and if not, why.
    activity: Activity,
    /// The number of the stored ledger.
    ledger: Option<u16>,
}

/// The product's `InactiveReason`, with the ordering and hash that a search needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Activity {
    Active,
    /// The key is staged, or its chain was removed from the settings.
    LeftOut,
    /// The state was exported for another signer.
    HandedOver,
}

pub fn height(height: Height) -> types::Height {
    types::Height::new(height.into()).unwrap()
}

pub fn threshold(t: usize, n: usize) -> Threshold {
    Threshold::new(t.try_into().unwrap(), n.try_into().unwrap()).unwrap()
}

/// The model has one content at each height.
pub fn vote(at: Height) -> Fields {
    Fields::Vote(Vote {
        kind: VoteKind::Precommit,
        height: height(at),
        round: Round::new(0).unwrap(),
        block_id: None,
        timestamp: Timestamp::new(0, 0).unwrap(),
    })
}

/// The reports of peers that serve the chain.
pub fn peer_reports_of(keys: &[Key]) -> Vec<PeerReport> {
    keys.iter().map(|key| key.record().into()).collect()
}

pub const fn reports(peer_reports: &[PeerReport], threshold: Threshold) -> Reports<'_> {
    Reports { peer_reports, threshold, min_generation: 0 }
}

/// The key after an event, or `None` if the product refuses it. `own` is `None` if it is lost.
pub fn apply(own: Option<Key>, event: KeyEvent<'_>) -> Option<Key> {
    let next = transition(own.map(Key::record).as_ref(), event, NOW).ok()?;
    Some(Key::from_record(next.record()))
}

impl Key {
    pub const NEW: Self = Self {
        watermark: 0,
        has_content: false,
        ceiling: None,
        activity: Activity::Active,
        ledger: None,
    };

    /// A key that is installed, but signs nothing until it is activated.
    pub fn staged() -> Self {
        Self::from_record(&Record::staged(NOW))
    }

    /// An active key that signs nothing at or below a height.
    pub const fn above(watermark: Height) -> Self {
        Self { watermark, ..Self::NEW }
    }

    /// What a cosigner would report or adopt if it knew only watermarks.
    pub const fn without_limits(self) -> Self {
        Self { ceiling: None, activity: Activity::Active, ledger: None, ..self }
    }

    /// The key as version 0.3.0 stores it.
    pub const fn without_ledger(self) -> Self {
        Self { ledger: None, ..self }
    }

    pub fn after(self, event: KeyEvent<'_>) -> Option<Self> {
        apply(Some(self), event)
    }

    /// The key after releasing a share at a height, or `None` if the rule denies that.
    pub fn after_vote(self, at: Height) -> Option<Self> {
        let chain = ChainId::new("model").unwrap();
        match decide(&self.record(), &chain, &vote(at), NOW, JumpLimit::default()).ok()? {
            Decision::Advance(record) => Some(Self::from_record(&record)),
            Decision::Again => Some(self),
        }
    }

    pub fn state(self) -> KeyState {
        self.record().state()
    }

    pub fn is_active(self) -> bool {
        self.state().is_active()
    }

    pub fn permits(self, at: Height) -> bool {
        self.state().permits(KeyUse::Vote(height(at)))
    }

    pub fn record(self) -> Record {
        let record = match self.watermark {
            0 => Record::never_signed(NOW),
            at if self.has_content => Record::at_mark(Mark::signed(vote(at)), NOW),
            at => Record::floor(height(at), NOW),
        };

        let inactive_reason = match self.activity {
            Activity::Active => None,
            Activity::LeftOut => Some(InactiveReason::LeftOut),
            Activity::HandedOver => Some(InactiveReason::HandedOver),
        };
        let record = record.with_ledger(self.ledger.map(|number| LEDGERS.value(number)));
        record.with_ceiling(self.ceiling.map(height)).with_inactive_reason(inactive_reason)
    }

    pub fn from_record(record: &Record) -> Self {
        let small = |height: types::Height| height.get().try_into().unwrap();
        Self {
            watermark: record.hrs().map_or(0, |hrs| small(hrs.height)),
            has_content: record.mark().is_some_and(|mark| mark.fields().is_some()),
            ledger: record.stored_ledger().map(|ledger| LEDGERS.number(&without_approval(ledger))),
            ceiling: record.configured_ceiling().map(small),
            activity: match record.inactive_reason() {
                None => Activity::Active,
                Some(InactiveReason::LeftOut) => Activity::LeftOut,
                Some(InactiveReason::HandedOver) => Activity::HandedOver,
            },
        }
    }
}

/// The approval of a pause affects only alerts, and would multiply the states.
fn without_approval(ledger: &Arc<Ledger>) -> Arc<Ledger> {
    if ledger.pause_approval.is_none() {
        return Arc::clone(ledger);
    }
    Ledger { pause_approval: None, ..Ledger::clone(ledger) }.into()
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "watermark {}, {:?}", self.watermark, self.state())
    }
}

/// Every subset of these items.
pub fn subsets<T: Copy>(items: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..1_u32 << items.len()).map(move |bits| {
        let chosen = items.iter().enumerate().filter(|(index, _)| bits & 1 << index != 0);
        chosen.map(|(_, item)| *item).collect()
    })
}
