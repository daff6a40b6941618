//! Another signer goes on with the key, above a height that was agreed on or that was exported, while the cluster keeps
//! its disks. Nothing that the other one may sign is ever signed here, whoever joins, and whatever a disk forgets.
//!
//! One content at each height: whatever is signed on both sides is signed twice. State recovery is one step, since the
//! model around it has shown what its answers are worth.

mod cases;
mod steps;

use crate::key::{self, Height, Key, apply, reports, served};
use cosigner_core::types::Threshold;
use cosigner_core::watermark::Event;

type Member = usize;

/// Heights are 1 and up to this.
const HIGHEST: Height = 2;

/// What can be taken out of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Who gets a share takes over the ceiling.
    JoinsBelow,
    /// So does a member whose disk went back, though its file is whole.
    RecoversBelow,
    /// So does one whose state was lost and made anew (`state rejoin`, `state init`).
    BeginsBelow,
    /// One more must tell a limit than may lie.
    OneMoreThanLie,
    /// But not more than there are while as many are silent as may be down.
    NoMoreThanStop,
    /// `state trust-disk` counts for one start.
    TrustOnce,
    /// `state export` needs a proven disk.
    ProvenExport,
    /// Where a member may lie, or have an older disk, all are exported from.
    AllExported,
    /// An export leaves a mark, with which a member signs nothing.
    ExportMarks,
    /// The mark counts whatever others have signed.
    MarkStays,
    /// `state raise` takes it away, above all that the other signer has signed.
    RaisedAbove,
}

#[derive(Clone, Copy, Debug)]
pub struct List {
    pub members: &'static [Member],
    pub threshold: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// All members were told a ceiling, above which the other one signs.
    Ceiling(Height),
    /// It signs above the highest export, and later the chain comes back.
    Exports,
}

#[derive(Clone, Copy, Debug)]
pub struct AnotherSigner {
    pub way: Way,
    /// Who holds shares, one list after the other.
    pub lists: &'static [List],
    /// How often a member has to ask the others, one at a time.
    pub recoveries: u8,
    /// Whether disks forget something then.
    pub forgets: bool,
    pub liar: Option<Member>,
    pub without: Option<Condition>,
}

impl List {
    fn threshold(&self) -> Threshold {
        key::threshold(self.threshold, self.members.len())
    }

    /// How many may lie without a double sign.
    const fn may_lie(&self) -> usize {
        2 * self.threshold - self.members.len() - 1
    }

    const fn may_stop(&self) -> usize {
        self.members.len() - self.threshold
    }
}

impl AnotherSigner {
    fn keeps(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    /// How many members have to be exported from.
    fn exports(&self, list: List) -> usize {
        let is_all = list.may_lie() > 0 && self.keeps(Condition::AllExported);
        if is_all { list.members.len() } else { list.may_stop() + 1 }
    }

    /// What these members tell: a liar says whatever it likes.
    fn told(&self, state: &steps::State, members: &[Member]) -> Vec<Vec<Key>> {
        let honest = members.iter().filter(|it| Some(**it) != self.liar);
        let honest: Vec<Key> = honest.map(|it| state.disks[*it]).collect();
        if honest.len() == members.len() {
            return vec![honest];
        }
        let lies = [Key::NEW.after(Event::HandOver).unwrap(), Key::NEW];
        lies.map(|lie| honest.iter().copied().chain([lie]).collect()).to_vec()
    }

    /// The reports as the product gets them. A condition is taken out by distorting them, so that
    /// the product's function behaves as if it lacked that condition.
    fn distorted(&self, told: &[Key], list: List, keeps_limits: bool) -> Vec<Key> {
        let highest = |is_active: bool| {
            told.iter().filter(|key| key.is_active() == is_active).map(|key| key.mark).max()
        };
        let drops_limits = match self.without {
            Some(Condition::OneMoreThanLie) => return told.repeat(list.may_lie() + 1),
            Some(Condition::NoMoreThanStop) => told.len() <= list.may_lie(),
            Some(Condition::MarkStays) => highest(true) > highest(false),
            _ => !keeps_limits,
        };
        told.iter().map(|key| if drops_limits { key.without_limits() } else { *key }).collect()
    }

    fn recovered(&self, own: Option<Key>, told: &[Key], list: List, keeps_limits: bool) -> Key {
        let told = served(&self.distorted(told, list, keeps_limits));
        apply(own, Event::Learn(reports(&told, list.threshold()))).unwrap()
    }
}
