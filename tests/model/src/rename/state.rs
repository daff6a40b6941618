//! What the cosigners store and remember about one chain ID.

use std::fmt;
use std::hash::{Hash, Hasher};

use cosigner_core::privval::{BlockId, Fields};
use cosigner_core::types::{ChainId, Round, UnixMillis};
use cosigner_core::watermark::{
    Decision, InactiveReason, JumpLimit, KeyEvent, Mark, Record, decide, transition,
};

use crate::key::{Height, height, vote};

pub const NOW: UnixMillis = UnixMillis(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote {
    pub height: Height,
    pub is_nil: bool,
}

/// The nodes ask for two contents at height 1. One content at height 2 shows that signing goes on.
pub const VOTES: [Vote; 3] = [
    Vote { height: 1, is_nil: false },
    Vote { height: 1, is_nil: true },
    Vote { height: 2, is_nil: false },
];

impl Vote {
    fn fields(self) -> Fields {
        let mut fields = vote(self.height);
        if let Fields::Vote(vote) = &mut fields {
            vote.block_id = BlockId::new(Some([1; 32]), 1, Some([1; 32])).filter(|_| !self.is_nil);
        }
        fields
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Watermark {
    NeverSigned,
    /// It covers this whole height.
    Floor(Height),
    Signed(Vote),
    /// The peers have reported different contents at this height.
    Disputed(Height),
}

/// The product's `Record`. Unlike [`crate::key::Key`], it has contents and a floor of height 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct File {
    pub watermark: Watermark,
    pub is_active: bool,
}

/// The file after an event, or `None` if the product refuses it.
pub fn apply(own: Option<File>, event: KeyEvent<'_>) -> Option<File> {
    let next = transition(own.map(File::record).as_ref(), event, NOW).ok()?;
    Some(File::from_record(next.record()))
}

impl File {
    pub const UNUSED: Self = Self { watermark: Watermark::NeverSigned, is_active: true };

    /// The file after releasing a share, or `None` if the rule denies that.
    pub fn after_vote(self, vote: Vote) -> Option<Self> {
        let chain = ChainId::new("model").unwrap();
        match decide(&self.record(), &chain, &vote.fields(), NOW, JumpLimit::default()).ok()? {
            Decision::Advance(record) => Some(Self::from_record(&record)),
            Decision::Again => Some(self),
        }
    }

    pub fn record(self) -> Record {
        let record = match self.watermark {
            Watermark::NeverSigned => Record::never_signed(NOW),
            Watermark::Floor(at) => Record::floor(height(at), NOW),
            Watermark::Signed(vote) => Record::at_mark(Mark::signed(vote.fields()), NOW),
            Watermark::Disputed(at) => Record::at_mark(Mark::bytes_unknown(vote(at).hrs()), NOW),
        };
        record.with_inactive_reason((!self.is_active).then_some(InactiveReason::LeftOut))
    }

    pub fn from_record(record: &Record) -> Self {
        let watermark = record.mark().map_or(Watermark::NeverSigned, |mark| {
            let height = mark.hrs().height.get().try_into().unwrap();
            match mark.fields() {
                Some(Fields::Vote(vote)) => {
                    Watermark::Signed(Vote { height, is_nil: vote.block_id.is_none() })
                }
                _ if mark.hrs().round == Round::MAX => Watermark::Floor(height),
                _ => Watermark::Disputed(height),
            }
        });
        Self { watermark, is_active: record.state().is_active() }
    }
}

/// The share and the member list have no effect until the ID is in the settings, and are omitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Disk {
    pub file: Option<File>,
    pub is_in_settings: bool,
}

/// The command that a process is working on. A restart forgets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Pending {
    RenameApproved,
    /// The rename has written the watermark, but not yet the settings.
    RenameStarted,
    BeginApproved(Height),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cosigner {
    pub disk: Disk,
    pub pending: Option<Pending>,
    pub is_offline: bool,
    pub is_recovering: bool,
    /// It lacked the ID after the first signature, in the way that the case's goal describes.
    pub was_behind: bool,
}

impl Cosigner {
    /// Its file, if it is online with a proven disk and serves the ID.
    pub fn served(&self) -> Option<File> {
        let is_ready = !self.is_offline && !self.is_recovering;
        self.disk.file.filter(|_| is_ready && self.disk.is_in_settings)
    }

    pub fn is_signing(&self) -> bool {
        self.served().is_some_and(|file| file.is_active)
    }

    /// Whether it has recorded this vote, and releases a share for it.
    pub fn signs(&self, vote: Vote) -> bool {
        self.served().is_some_and(|file| {
            file.watermark == Watermark::Signed(vote) && file.after_vote(vote).is_some()
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub cosigners: Vec<Cosigner>,
    /// Which of [`VOTES`] have a signature.
    pub signed: [bool; VOTES.len()],
    /// Whether the ID has ever been activated with a threshold of approvals.
    pub was_activated: bool,
}

impl State {
    pub fn signatures_at(&self, height: Height) -> usize {
        let signed = VOTES.iter().zip(self.signed).filter(|(_, is_signed)| *is_signed);
        signed.filter(|(vote, _)| vote.height == height).count()
    }
}

/// The cosigners are interchangeable, so the search visits only one of their orders.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut cosigners = self.cosigners.clone();
        cosigners.sort_unstable();
        (cosigners, self.signed, self.was_activated).hash(hasher);
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.file {
            Some(file) => write!(f, "{:?}, {:?}", file.watermark, file.record().state())?,
            None => f.write_str("no watermark")?,
        }
        f.write_str(if self.is_in_settings { ", in the settings" } else { ", not in the settings" })
    }
}
