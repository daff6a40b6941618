//! The double-sign rule of each cosigner: what it may sign after its last record. Pure: no I/O, no
//! clock.
//!
//! The order of the comparisons and the texts of the denials are those of CometBFT's
//! `privval/file.go`, `CheckHRS`. The ceiling and the height-jump limit are our own.

use std::cmp::Ordering;

use super::{Denial, Epochs, KeyState, KeyUse};
use crate::privval::{Fields, FieldsDiff, Kind, sign_bytes};
use crate::types::{ChainId, Height, Hrs, Round, Step, UnixMillis};

/// Most heights that a record can save up for a jump, unless the chain's settings say otherwise.
/// Also the initial credit of a watermark without a signature of this cosigner.
pub const MAX_CREDIT: u64 = 10_000;

/// How far a height may be ahead of the last signed one. This protects only liveness, so each
/// cosigner may have its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JumpLimit {
    /// Most heights that can be saved up for a jump. The first signature begins with this many.
    pub most: u64,
    /// Heights earned in each second since the last signature. The default is more than any chain
    /// makes. A faster chain stops as soon as its credit is used up.
    pub per_second: u32,
}

/// The heights earned since a record was written.
struct Earned {
    heights: u64,
    /// The rest of the time, too short for another height.
    unspent_ms: u64,
}

impl JumpLimit {
    /// The whole heights earned in a period.
    pub(super) fn heights_since(self, since: UnixMillis, now: UnixMillis) -> u64 {
        self.earned(since, now).heights
    }

    /// The heights earned in a period. A clock that went back earns none.
    fn earned(self, since: UnixMillis, now: UnixMillis) -> Earned {
        let elapsed = now.0.saturating_sub(since.0);
        let Self { per_second, .. } = self;
        if per_second == 0 {
            return Earned { heights: 0, unspent_ms: 0 };
        }
        // In thousandths of a height. The product needs at most 96 bits.
        let parts = u128::from(elapsed) * u128::from(per_second);
        let heights = u64::try_from(parts / 1000).unwrap_or(u64::MAX);
        let unspent_ms = u64::try_from(parts % 1000 / u128::from(per_second)).unwrap_or(0);
        Earned { heights, unspent_ms }
    }
}

impl Default for JumpLimit {
    fn default() -> Self {
        Self { most: MAX_CREDIT, per_second: 20 }
    }
}

/// The highest height, round and step that a cosigner agreed to sign, and the content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    hrs: Hrs,
    fields: Option<Fields>,
}

/// Why another signer may have signed since a record. Nothing is signed then, until somebody tells what was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// The chain was handed over: its watermark was exported.
    HandedOver,
    /// This cosigner was started without the chain. The others may sign on.
    LeftOut,
}

/// The record of a cosigner for one chain and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    mark: Option<Mark>,
    at: UnixMillis,
    credit: u64,
    /// As `state ceiling` has set it.
    ceiling: Option<Height>,
    elsewhere: Option<Elsewhere>,
    epochs: Epochs,
    /// No shares of an earlier generation are given.
    lowest: u32,
    /// The height of the foreign vote. Peers and earlier releases see a suspended key as left out.
    suspended_at: Option<Height>,
    /// The time of the last `state reset`.
    reset_at: Option<UnixMillis>,
}

/// The rule permits the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The request is above the watermark. This record must be durable before anything is released
    /// (I3).
    Advance(Box<Record>),
    /// The content is the recorded one. It may be signed again, and the first record stays.
    Again,
}

/// Decides whether `asked` may be signed after the record. The clock and the limit affect only
/// height jumps: wrong ones can block a request, but never permit two contents.
///
/// # Errors
/// [`Denial`] with the reason.
pub fn decide(
    recorded: &Record,
    chain: &ChainId,
    asked: &Fields,
    now: UnixMillis,
    limit: JumpLimit,
) -> Result<Decision, Denial> {
    // Check the ceiling first, also for repeats: above it another signer signs.
    recorded.check_ceiling(asked.hrs().height)?;
    let Some(mark) = &recorded.mark else {
        return Ok(recorded.advanced(asked, limit.most, now, limit));
    };
    match asked.hrs().cmp(&mark.hrs) {
        Ordering::Less => Err(regression(asked.hrs(), mark.hrs)),
        Ordering::Equal => again(mark, chain, asked),
        Ordering::Greater => {
            let credit = recorded.credit_after(mark.hrs.height, asked.hrs().height, now, limit)?;
            Ok(recorded.advanced(asked, credit, now, limit))
        }
    }
}

impl Mark {
    /// A mark with known content.
    #[must_use]
    pub const fn signed(fields: Fields) -> Self {
        Self { hrs: fields.hrs(), fields: Some(fields) }
    }

    /// A mark with unknown content. Any content at this height, round and step is denied.
    #[must_use]
    pub const fn bytes_unknown(hrs: Hrs) -> Self {
        Self { hrs, fields: None }
    }

    /// Height, round and step.
    pub const fn hrs(&self) -> Hrs {
        self.hrs
    }

    /// The content, `None` if unknown.
    pub const fn fields(&self) -> Option<&Fields> {
        self.fields.as_ref()
    }
}

impl Record {
    /// The record of a key that has never signed. Its first signature may be at any height.
    #[must_use]
    pub const fn never_signed(now: UnixMillis) -> Self {
        Self::from_parts(None, now, MAX_CREDIT)
    }

    /// A record that permits nothing at or below `height`, in any round (`state init|raise
    /// --height`).
    #[must_use]
    pub const fn floor(height: Height, now: UnixMillis) -> Self {
        let hrs = Hrs { height, round: Round::MAX, step: Step::Precommit };
        Self::at_mark(Mark::bytes_unknown(hrs), now)
    }

    /// The record of a key whose old signer still signs (`--state-later`): it permits nothing until it is told what that one has
    /// signed.
    #[must_use]
    pub const fn before_begin(now: UnixMillis) -> Self {
        Self::floor(Height::FIRST, now).with_elsewhere(Some(Elsewhere::LeftOut))
    }

    /// Whether this is such a record.
    pub fn awaits_begin(&self) -> bool {
        self.state() == KeyState::Staged
    }

    /// Whether the key may be used. A file stores a staged key as an inactive one with the lowest
    /// floor, which every release refuses to sign with.
    pub fn state(&self) -> KeyState {
        match (self.elsewhere, self.ceiling) {
            (None, None) => KeyState::Active,
            (None, Some(ceiling)) => KeyState::ActiveUpTo(ceiling),
            (Some(_), _) if self.mark == Self::before_begin(self.at).mark => KeyState::Staged,
            (Some(Elsewhere::LeftOut), _) => {
                self.suspended_at.map_or(KeyState::LeftOut, KeyState::Suspended)
            }
            (Some(Elsewhere::HandedOver), _) => KeyState::HandedOver,
        }
    }

    /// A record as a peer has reported it.
    pub(crate) const fn reported(
        mark: Option<Mark>,
        ceiling: Option<Height>,
        elsewhere: Option<Elsewhere>,
        epochs: Epochs,
        lowest: u32,
        now: UnixMillis,
    ) -> Self {
        let (suspended_at, reset_at) = (None, None);
        let (at, credit) = (now, MAX_CREDIT);
        Self { mark, at, credit, ceiling, elsewhere, epochs, lowest, suspended_at, reset_at }
    }

    /// A record with a mark from elsewhere and the credit of a new record.
    #[must_use]
    pub const fn at_mark(mark: Mark, now: UnixMillis) -> Self {
        Self::from_parts(Some(mark), now, MAX_CREDIT)
    }

    /// A record with the mark of the previous signer. Its time is that of the last vote, so that a
    /// validator that was away for days has enough credit for the heights that it missed.
    #[must_use]
    pub fn moved_in(mark: Mark, now: UnixMillis) -> Self {
        let voted = mark.fields().and_then(|fields| fields.timestamp().unix_millis());
        let at = voted.map_or(now, |voted| voted.min(now));
        Self { at, ..Self::at_mark(mark, now) }
    }

    /// A record from a file. The rule cuts the credit to the chain's limit.
    pub(super) const fn from_parts(mark: Option<Mark>, at: UnixMillis, credit: u64) -> Self {
        Self {
            mark,
            at,
            credit,
            ceiling: None,
            elsewhere: None,
            epochs: Epochs::NONE,
            lowest: 0,
            suspended_at: None,
            reset_at: None,
        }
    }

    /// The same record with another ceiling, or none. A file never takes a higher one than it has: see
    /// [`super::WatermarkFile::write`].
    #[must_use]
    pub const fn with_ceiling(mut self, ceiling: Option<Height>) -> Self {
        self.ceiling = ceiling;
        self
    }

    /// The same record where another signer may have signed since, or cannot have any more. The ceiling that was set stays.
    #[must_use]
    pub const fn with_elsewhere(mut self, elsewhere: Option<Elsewhere>) -> Self {
        self.elsewhere = elsewhere;
        if !matches!(elsewhere, Some(Elsewhere::LeftOut)) {
            self.suspended_at = None;
        }
        if elsewhere.is_some() {
            // Its file has no place for what was saved up, and nobody knows how far the chain goes on.
            self.credit = MAX_CREDIT;
        }
        self
    }

    /// The same record with the limits that `former` had: no write lifts them. But whoever writes another record of a chain
    /// that was handed over knows what was signed since.
    #[must_use]
    pub fn keeping_limits_of(self, former: &Self) -> Self {
        let ceiling = former.ceiling.into_iter().chain(self.ceiling).min();
        let epochs = self.epochs.latest(former.epochs);
        let reset_at = self.reset_at.max(former.reset_at);
        let record = self.with_ceiling(ceiling).with_lowest(former.lowest).with_epochs(epochs);
        record.with_reset_at(reset_at)
    }

    /// The same record, suspended because of a vote at this height.
    pub(super) const fn suspended(self, height: Height) -> Self {
        let mut record = self.with_elsewhere(Some(Elsewhere::LeftOut));
        record.suspended_at = Some(height);
        record
    }

    /// The same record, suspended at this height if it is left out. No other state changes.
    pub(crate) fn noting_suspension(self, height: Option<Height>) -> Self {
        match height.filter(|_| self.state() == KeyState::LeftOut) {
            Some(height) => self.suspended(height),
            None => self,
        }
    }

    /// The height of the vote because of which the key is suspended.
    pub const fn suspended_at(&self) -> Option<Height> {
        self.suspended_at
    }

    pub(super) const fn with_reset_at(mut self, reset_at: Option<UnixMillis>) -> Self {
        self.reset_at = reset_at;
        self
    }

    /// When `state reset` last made this cosigner forget its signatures.
    pub const fn reset_at(&self) -> Option<UnixMillis> {
        self.reset_at
    }

    /// The same record with other versions of its limits.
    #[must_use]
    pub const fn with_epochs(mut self, epochs: Epochs) -> Self {
        self.epochs = epochs;
        self
    }

    /// The versions of the ceiling and of the handover.
    pub const fn epochs(&self) -> Epochs {
        self.epochs
    }

    /// Why another signer may have signed since this record, if one may.
    pub const fn elsewhere(&self) -> Option<Elsewhere> {
        self.elsewhere
    }

    /// Refuses what another signer may sign, or has signed.
    ///
    /// # Errors
    /// [`Denial::CeilingReached`].
    pub fn check_ceiling(&self, asked: Height) -> Result<(), Denial> {
        if self.state().permits(KeyUse::Vote(asked)) {
            return Ok(());
        }
        Err(Denial::CeilingReached { asked, ceiling: self.ceiling().unwrap_or(Height::FIRST) })
    }

    /// The same record, after which no shares of a generation before this one are given. It never goes down.
    #[must_use]
    pub fn with_lowest(mut self, lowest: u32) -> Self {
        self.lowest = self.lowest.max(lowest);
        self
    }

    /// Shares of earlier generations are given no more: others may have got them, and lost them, since.
    pub const fn lowest(&self) -> u32 {
        self.lowest
    }

    /// The watermark, `None` if the key has never signed.
    pub const fn mark(&self) -> Option<&Mark> {
        self.mark.as_ref()
    }

    /// Height, round and step of the watermark, `None` if the key has never signed.
    pub fn hrs(&self) -> Option<Hrs> {
        self.mark.as_ref().map(Mark::hrs)
    }

    /// The wall-clock time up to which credit has been counted.
    pub const fn at(&self) -> UnixMillis {
        self.at
    }

    /// Heights saved up for a jump. The rule counts at most [`JumpLimit::most`] of them.
    pub const fn credit(&self) -> u64 {
        self.credit
    }

    /// The height above which nothing is signed, from 1: as it was set (`state ceiling`), or the lowest that there is if
    /// another signer may have signed since.
    pub const fn ceiling(&self) -> Option<Height> {
        if self.elsewhere.is_some() { Some(Height::FIRST) } else { self.ceiling }
    }

    /// The ceiling that was set, also after a handover.
    pub const fn set_ceiling(&self) -> Option<Height> {
        self.ceiling
    }

    /// Whether the watermark may rise to this height without a jump. A peer's report of a greater
    /// height is ignored (I8), because a lying peer could otherwise stop the key permanently. A key that waits for its old signer
    /// knows no height of the chain.
    pub fn allows_rise_to(&self, height: Height, now: UnixMillis, limit: JumpLimit) -> bool {
        self.hrs().filter(|_| !self.awaits_begin()).is_none_or(|recorded| {
            height <= recorded.height
                || self.credit_after(recorded.height, height, now, limit).is_ok()
        })
    }

    /// The new record after a signature. Its time is set back by the unspent part of a height, so
    /// that a chain with short blocks also earns credit between two steps.
    fn advanced(&self, asked: &Fields, credit: u64, now: UnixMillis, limit: JumpLimit) -> Decision {
        let unspent = limit.earned(self.at, now).unspent_ms;
        Decision::Advance(Box::new(Self {
            mark: Some(Mark::signed(asked.clone())),
            at: UnixMillis(now.0.saturating_sub(unspent)),
            credit: credit.min(limit.most),
            ceiling: self.ceiling,
            elsewhere: self.elsewhere,
            epochs: self.epochs,
            lowest: self.lowest,
            suspended_at: self.suspended_at,
            reset_at: self.reset_at,
        }))
    }

    /// The credit that is left after a rise.
    fn credit_after(
        &self,
        recorded: Height,
        asked: Height,
        now: UnixMillis,
        limit: JumpLimit,
    ) -> Result<u64, Denial> {
        let saved = self.credit.min(limit.most);
        let available = saved.saturating_add(limit.earned(self.at, now).heights);
        let rise = asked.get().abs_diff(recorded.get());
        available.checked_sub(rise).ok_or_else(|| {
            let allowed = recorded.get().saturating_add_unsigned(available);
            // This is at least `recorded`, so it is never negative.
            let allowed = Height::new(allowed).unwrap_or(recorded);
            Denial::HeightJump { asked, recorded, allowed }
        })
    }
}

/// Names the first of height, round and step that is lower.
fn regression(asked: Hrs, recorded: Hrs) -> Denial {
    let Hrs { height, round, .. } = recorded;
    if asked.height < height {
        Denial::HeightRegression { asked: asked.height, recorded: height }
    } else if asked.round < round {
        Denial::RoundRegression { height, asked: asked.round, recorded: round }
    } else {
        Denial::StepRegression { height, round, asked: asked.step, recorded: recorded.step }
    }
}

/// At the recorded height, round and step, only the recorded content may be signed (I1).
fn again(mark: &Mark, chain: &ChainId, asked: &Fields) -> Result<Decision, Denial> {
    let hrs = mark.hrs;
    let Some(fields) = &mark.fields else {
        return Err(Denial::BytesUnknown { hrs });
    };
    if is_same_content(fields, asked) {
        Ok(Decision::Again)
    } else {
        Err(Denial::ConflictingData { hrs, recorded: sign_bytes(chain, fields) })
    }
}

/// Whether signing both is no double sign. Votes may differ in their timestamp. Proposals may not:
/// CometBFT ignores the timestamp that a signer returns for a proposal, so the first one could not
/// be restored.
pub(super) fn is_same_content(one: &Fields, other: &Fields) -> bool {
    match (one.diff(other), other.kind()) {
        (FieldsDiff::Identical, _) => true,
        (FieldsDiff::TimestampOnly, Kind::Prevote | Kind::Precommit) => true,
        (FieldsDiff::TimestampOnly, Kind::Proposal) | (FieldsDiff::Different, _) => false,
    }
}
