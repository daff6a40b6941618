//! What the members and the old signer know, and how records are merged.

use std::fmt;
use std::hash::{Hash, Hasher};

use super::{FIRST, Height};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    pub mark: Height,
    /// What was signed at the mark is known.
    pub has_content: bool,
    pub is_left_out: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub is_careless: bool,
    /// `None` if it is lost.
    pub record: Option<Record>,
    pub copy: Option<Record>,
    /// In memory only.
    pub approved: Option<Height>,
    pub is_proven: bool,
    /// It has given a share at the contested height.
    pub has_given: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// All but the liar, which has no state.
    pub members: Vec<Member>,
    pub threshold: usize,
    /// The last signature of the old signer.
    pub last: Height,
    pub has_stopped: bool,
    pub restarts: u8,
    pub has_failed: bool,
}

/// Two states are one if they differ in the names of members alone.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.clone();
        members.sort_unstable();
        (members, self.last, self.has_stopped, self.restarts, self.has_failed).hash(hasher);
    }
}

impl Record {
    pub const WAITING: Self = Self { mark: FIRST, has_content: false, is_left_out: true };

    pub fn raised(self, mark: Height) -> Self {
        if mark > self.mark { Self { mark, has_content: false, ..self } } else { self }
    }
}

impl Member {
    pub const fn new(is_careless: bool, record: Record) -> Self {
        let record = Some(record);
        Self { is_careless, record, copy: None, approved: None, is_proven: true, has_given: false }
    }

    pub fn mark(&self) -> Height {
        self.record.map_or(0, |record| record.mark)
    }

    pub fn is_left_out(&self) -> bool {
        self.record.is_some_and(|record| record.is_left_out)
    }

    /// An approval is dropped when it has been carried out.
    pub fn signs(&self) -> bool {
        self.is_proven && !self.is_left_out() && self.approved.is_none()
    }
}

/// How many others have to sign for a member to follow them.
pub fn followed(t: usize, n: usize) -> usize {
    t.min(n - 1).max(2)
}

/// `merge_records` of `core/src/watermark/merge.rs`, for a chain that nobody has handed over.
pub fn merge(own: Option<Record>, told: &[Record], t: usize, n: usize) -> Record {
    let all = || told.iter().chain(&own);
    let mark = all().map(|it| it.mark).max().unwrap_or(FIRST);
    let has_content = all().all(|it| it.mark < mark || it.has_content);
    Record { mark, has_content, is_left_out: is_left_out(own, told, t, n) }
}

fn is_left_out(own: Option<Record>, told: &[Record], t: usize, n: usize) -> bool {
    let away = || told.iter().filter(|it| it.is_left_out);
    let serving = || told.iter().filter(|it| !it.is_left_out);
    if serving().count() >= followed(t, n) {
        return false;
    }
    if own.map_or(away().count() > 0, |own| own.is_left_out) {
        return true;
    }
    let tellers = (2 * t - n).min(n - t + 1).min(told.len());
    let left_out_at = away().map(|it| it.mark).max();
    let can_sign = n - away().count() >= t;
    let has_signed = serving().chain(&own).any(|it| Some(it.mark) > left_out_at);
    let is_begun = away().chain(&own).any(|it| it.has_content);
    let go_on = serving().count() > 0 && can_sign && (has_signed || !is_begun);
    away().count() >= tellers && !go_on
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mark {}, {}", self.mark, if self.is_left_out { "waits" } else { "signs" })
    }
}
