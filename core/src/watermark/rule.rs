//! The double-sign rule: what a cosigner may sign, given its last [`Record`].
//!
//! A request above the watermark advances it. A request at the watermark must repeat the recorded
//! content (I1). Everything else is denied. The rule is pure: it does no I/O and reads no clock.
//! The caller must therefore pass a current record (I8), and make the new record durable before it
//! releases anything (I3).
//!
//! The order of the comparisons and the texts of the denials follow `CheckHRS` in CometBFT's
//! `privval/file.go`. This project adds the ceiling and the height-jump limit ([`JumpLimit`]).

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use super::{Denial, Epochs, KeyState, KeyUse};
use crate::privval::{Fields, FieldsDiff, Kind, sign_bytes};
use crate::types::{ChainId, Height, Hrs, Round, Step, UnixMillis};

/// The default maximum credit: how many heights a record can save up for a jump. It is also the
/// initial credit of a watermark that does not come from this cosigner's own signature.
pub const MAX_CREDIT: u64 = 10_000;

/// How far a height may be ahead of the last signed one.
///
/// A watermark never goes down, so one request for a huge height would block the key. A jump
/// therefore spends *credit*: an allowance of heights that grows with time. This protects only
/// liveness, so each cosigner may have its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JumpLimit {
    /// The maximum credit, in heights. A key has this much credit after its first signature.
    pub most: u64,
    /// The credit earned per second since the last signature, in heights. The default exceeds the
    /// block rate of any chain. On a faster chain, signing stops once the credit is used up.
    pub per_second: u32,
}

/// The heights earned since a record was written.
struct EarnedCredit {
    heights: u64,
    /// The remaining time, which is too short to earn another height.
    unspent_ms: u64,
}

impl JumpLimit {
    /// The whole heights earned in a period.
    pub(super) fn heights_since(self, since: UnixMillis, now: UnixMillis) -> u64 {
        self.earned(since, now).heights
    }

    /// The heights earned in a period. None are earned if the clock was set back.
    fn earned(self, since: UnixMillis, now: UnixMillis) -> EarnedCredit {
        let elapsed = now.0.saturating_sub(since.0);
        let Self { per_second, .. } = self;
        if per_second == 0 {
            return EarnedCredit { heights: 0, unspent_ms: 0 };
        }

        // In thousandths of a height. The product needs at most 96 bits.
        let thousandths = u128::from(elapsed) * u128::from(per_second);
        let heights = u64::try_from(thousandths / 1000).unwrap_or(u64::MAX);
        let unspent_ms = u64::try_from(thousandths % 1000 / u128::from(per_second)).unwrap_or(0);
        EarnedCredit { heights, unspent_ms }
    }
}

impl Default for JumpLimit {
    fn default() -> Self {
        Self { most: MAX_CREDIT, per_second: 20 }
    }
}

/// A watermark: the highest height, round and step that a cosigner agreed to sign, and the content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    hrs: Hrs,
    fields: Option<Fields>,
}

/// Why a key is inactive: another signer may have used it since the record was written. The
/// cosigner signs nothing until it learns what was signed in the meantime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InactiveReason {
    /// The chain was handed over: its watermark was exported.
    HandedOver,
    /// This cosigner was started without the chain. Its peers may still be signing. Staged and
    /// suspended keys are stored with this value, too.
    LeftOut,
}

/// The record of a cosigner for one chain and key: its watermark, its credit for height jumps
/// ([`JumpLimit`]), its [`KeyState`] and its limits.
///
/// # Limits
///
/// A *limit* restricts signing independently of the watermark. There are three:
///
/// - the [ceiling](Self::ceiling);
/// - a handover to another signer ([`InactiveReason::HandedOver`]);
/// - the [minimum share generation](Self::min_generation).
///
/// Limits spread between cosigners, so that a restored disk cannot forget one. The first two can be
/// lifted again, and that spreads too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The watermark, or `None` if the key has never signed.
    mark: Option<Mark>,
    /// The time up to which `credit` has been counted.
    at: UnixMillis,
    /// The heights saved up for a jump.
    credit: u64,
    /// The configured ceiling (`state ceiling`).
    ceiling: Option<Height>,
    inactive_reason: Option<InactiveReason>,
    epochs: Epochs,
    /// The minimum share generation. Shares of earlier generations no longer sign.
    min_generation: u32,
    /// The height of the foreign vote. Peers and older releases see a suspended key as left out.
    suspended_at: Option<Height>,
    /// An operator has lifted every suspension at or below this height.
    resumed_through: Option<Height>,
    /// The time of the last `state reset`.
    reset_at: Option<UnixMillis>,
    /// `None` if the ledger follows from the other fields. It is shared, so a vote allocates none.
    ledger: Option<Arc<Ledger>>,
}

/// How the rule permits a request.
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
    // Check the ceiling first, even for repeats, because another signer may sign above it.
    recorded.check_ceiling(asked.hrs().height)?;

    let Some(mark) = &recorded.mark else {
        return Ok(recorded.advanced(asked, limit.most, now, limit));
    };
    match asked.hrs().cmp(&mark.hrs) {
        Ordering::Less => Err(regression(asked.hrs(), mark.hrs)),
        Ordering::Equal => decide_repeat(mark, chain, asked),
        Ordering::Greater => {
            let credit = recorded.credit_after(mark.hrs.height, asked.hrs().height, now, limit)?;
            Ok(recorded.advanced(asked, credit, now, limit))
        }
    }
}

impl Mark {
    /// A watermark with known content.
    #[must_use]
    pub const fn signed(fields: Fields) -> Self {
        Self { hrs: fields.hrs(), fields: Some(fields) }
    }

    /// A watermark with unknown content. Any content at this height, round and step is denied.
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
    /// --height`). Its watermark is a *floor*: it is at the end of that height, and has no content.
    #[must_use]
    pub const fn floor(height: Height, now: UnixMillis) -> Self {
        let hrs = Hrs { height, round: Round::MAX, step: Step::Precommit };
        Self::at_mark(Mark::bytes_unknown(hrs), now)
    }

    /// The record of a staged key, whose previous signer is still signing (`--state-later`). It
    /// permits nothing until the key is activated with that signer's last sign state.
    #[must_use]
    pub const fn staged(now: UnixMillis) -> Self {
        Self::floor(Height::FIRST, now).with_inactive_reason(Some(InactiveReason::LeftOut))
    }

    /// Like [`Self::staged`], for a chain that has not started yet (`chain rename`). An activation
    /// never lowers a watermark, so only this record lets the key sign height 1.
    #[must_use]
    pub const fn staged_at_genesis(now: UnixMillis) -> Self {
        Self::floor(Height::GENESIS, now).with_inactive_reason(Some(InactiveReason::LeftOut))
    }

    /// Whether the key is staged.
    pub fn is_staged(&self) -> bool {
        self.state() == KeyState::Staged
    }

    /// Whether the key was staged by a rename, and nothing is known of the new chain yet.
    pub fn is_staged_at_genesis(&self) -> bool {
        self.is_staged() && self.mark == Self::staged_at_genesis(self.at).mark
    }

    /// Whether the key may be used. A file stores a staged key as a left-out key with a floor of
    /// 0 or 1. With the floor of 1, even releases that know no staged keys refuse to sign.
    pub fn state(&self) -> KeyState {
        let has_staged_floor = || {
            self.mark == Self::staged(self.at).mark
                || self.mark == Self::staged_at_genesis(self.at).mark
        };
        match (self.inactive_reason, self.ceiling) {
            (None, None) => KeyState::Active,
            (None, Some(ceiling)) => KeyState::ActiveUpTo(ceiling),
            (Some(InactiveReason::LeftOut), _) if has_staged_floor() => KeyState::Staged,
            (Some(InactiveReason::LeftOut), _) => {
                self.suspended_at.map_or(KeyState::LeftOut, KeyState::Suspended)
            }
            (Some(InactiveReason::HandedOver), _) => KeyState::HandedOver,
        }
    }

    /// A record as a peer has reported it.
    pub(crate) const fn from_report(
        mark: Option<Mark>,
        ceiling: Option<Height>,
        inactive_reason: Option<InactiveReason>,
        epochs: Epochs,
        ledger: Option<Arc<Ledger>>,
        min_generation: u32,
        now: UnixMillis,
    ) -> Self {
        Self {
            mark,
            at: now,
            credit: MAX_CREDIT,
            ceiling,
            inactive_reason,
            epochs,
            min_generation,
            suspended_at: None,
            resumed_through: None,
            reset_at: None,
            ledger,
        }
    }

    /// A record with the given watermark and the credit of a new record.
    #[must_use]
    pub const fn at_mark(mark: Mark, now: UnixMillis) -> Self {
        Self::from_parts(Some(mark), now, MAX_CREDIT)
    }

    /// A record with the watermark of the previous signer. Its time is that of the last vote, so
    /// that a validator that was offline for days has enough credit for the heights that it missed.
    #[must_use]
    pub fn imported(mark: Mark, now: UnixMillis) -> Self {
        let voted_at = mark.fields().and_then(|fields| fields.timestamp().unix_millis());
        let at = voted_at.map_or(now, |voted_at| voted_at.min(now));
        Self { at, ..Self::at_mark(mark, now) }
    }

    /// A record read from a file. The rule caps the credit at the chain's limit.
    pub(super) const fn from_parts(mark: Option<Mark>, at: UnixMillis, credit: u64) -> Self {
        Self {
            mark,
            at,
            credit,
            ceiling: None,
            inactive_reason: None,
            epochs: Epochs::NONE,
            min_generation: 0,
            suspended_at: None,
            resumed_through: None,
            reset_at: None,
            ledger: None,
        }
    }

    /// The same record with a different ceiling, or none. [`super::WatermarkFile::write`] never
    /// raises or removes the ceiling that a file already has.
    #[must_use]
    pub const fn with_ceiling(mut self, ceiling: Option<Height>) -> Self {
        self.ceiling = ceiling;
        self
    }

    /// The same record, inactive for the given reason, or active if there is none. The configured
    /// ceiling is kept.
    #[must_use]
    pub const fn with_inactive_reason(mut self, reason: Option<InactiveReason>) -> Self {
        self.inactive_reason = reason;
        if !matches!(reason, Some(InactiveReason::LeftOut)) {
            self.suspended_at = None;
        }

        if reason.is_some() {
            // The file cannot store the credit of an inactive key, and the chain may advance by any
            // number of heights in the meantime.
            self.credit = MAX_CREDIT;
        }

        self
    }

    /// The same record with the limits of `previous`, except its handover, so that no write lifts
    /// them. It keeps the lower ceiling, the higher minimum generation, and the later epochs,
    /// resumption and reset time.
    ///
    /// A handover is not carried over. A caller that writes an active record after a handover must
    /// know what was signed since.
    #[must_use]
    pub fn keeping_limits_of(self, previous: &Self) -> Self {
        let ceiling = previous.ceiling.into_iter().chain(self.ceiling).min();
        let epochs = self.epochs.latest(previous.epochs);
        let reset_at = self.reset_at.max(previous.reset_at);
        let resumed_through = self.resumed_through.max(previous.resumed_through);
        let ledger = self.ledger.clone().or_else(|| previous.ledger.clone());
        let record = self
            .with_ledger(ledger)
            .with_ceiling(ceiling)
            .with_resumed_through(resumed_through)
            .with_min_generation(previous.min_generation)
            .with_epochs(epochs);
        record.with_reset_at(reset_at)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_ledger(mut self, ledger: Option<Arc<Ledger>>) -> Self {
        self.ledger = ledger;
        self
    }

    #[doc(hidden)]
    pub const fn stored_ledger(&self) -> Option<&Arc<Ledger>> {
        self.ledger.as_ref()
    }

    /// The same record with another watermark, and the credit of a new record.
    pub(super) fn with_mark(self, mark: Mark, now: UnixMillis) -> Self {
        Self { mark: Some(mark), at: now, credit: MAX_CREDIT, ..self }
    }

    /// Sets only the height. The ledger then decides whether the key is inactive.
    pub(super) const fn with_suspension(mut self, height: Option<Height>) -> Self {
        self.suspended_at = height;
        self
    }

    /// The same record, suspended because of a vote at this height.
    pub(super) const fn suspended(self, height: Height) -> Self {
        let mut record = self.with_inactive_reason(Some(InactiveReason::LeftOut));
        record.suspended_at = Some(height);
        record
    }

    /// The same record, suspended at this height if it is left out. No other state changes.
    pub(crate) fn suspended_if_left_out(self, height: Option<Height>) -> Self {
        match height {
            Some(height) if self.state() == KeyState::LeftOut => self.suspended(height),
            _ => self,
        }
    }

    /// The height of the foreign vote that caused the suspension, if the key is suspended.
    pub const fn suspended_at(&self) -> Option<Height> {
        self.suspended_at
    }

    pub(crate) const fn with_resumed_through(mut self, height: Option<Height>) -> Self {
        self.resumed_through = height;
        self
    }

    /// The height up to which an operator has lifted all suspensions. Heights order suspensions and
    /// their lifting without a clock, because a later suspension needs a later vote.
    pub const fn resumed_through(&self) -> Option<Height> {
        self.resumed_through
    }

    pub(super) const fn with_reset_at(mut self, reset_at: Option<UnixMillis>) -> Self {
        self.reset_at = reset_at;
        self
    }

    /// When `state reset` last made this cosigner forget its signatures.
    pub const fn reset_at(&self) -> Option<UnixMillis> {
        self.reset_at
    }

    /// The same record with different epochs for its limits.
    #[must_use]
    pub const fn with_epochs(mut self, epochs: Epochs) -> Self {
        self.epochs = epochs;
        self
    }

    /// The epochs of the ceiling and of the handover.
    pub const fn epochs(&self) -> Epochs {
        self.epochs
    }

    /// Why the key is inactive, or `None` if it is active.
    pub const fn inactive_reason(&self) -> Option<InactiveReason> {
        self.inactive_reason
    }

    /// Denies a height at which another signer may sign: any height above the ceiling, and every
    /// height if the key is inactive.
    ///
    /// # Errors
    /// [`Denial::CeilingReached`].
    pub fn check_ceiling(&self, asked: Height) -> Result<(), Denial> {
        if self.state().permits(KeyUse::Vote(asked)) {
            return Ok(());
        }
        Err(Denial::CeilingReached { asked, ceiling: self.ceiling().unwrap_or(Height::FIRST) })
    }

    /// The same record with the minimum share generation raised to `min_generation`. It is never
    /// lowered.
    #[must_use]
    pub fn with_min_generation(mut self, min_generation: u32) -> Self {
        self.min_generation = self.min_generation.max(min_generation);
        self
    }

    pub(super) const fn without_min_generation(mut self) -> Self {
        self.min_generation = 0;
        self
    }

    /// The minimum share generation that may still sign. Earlier generations are *retired*, because
    /// the set of share holders may have changed since.
    pub const fn min_generation(&self) -> u32 {
        self.min_generation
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

    /// The effective ceiling, above which nothing is signed. This is the configured ceiling (`state
    /// ceiling`), or the lowest possible ceiling, height 1, if the key is inactive.
    pub const fn ceiling(&self) -> Option<Height> {
        if self.inactive_reason.is_some() { Some(Height::FIRST) } else { self.ceiling }
    }

    /// The configured ceiling, which is kept while the key is inactive.
    pub const fn configured_ceiling(&self) -> Option<Height> {
        self.ceiling
    }

    /// Whether the watermark may rise to this height within the jump limit. A peer's report of a
    /// greater height is ignored (I8), because a malicious peer could otherwise stop the key
    /// permanently. A staged or recovered key does not know the chain's height, so it allows any
    /// rise.
    pub fn allows_rise_to(&self, height: Height, now: UnixMillis, limit: JumpLimit) -> bool {
        if self.is_staged() || self.recovery_stop().is_some() {
            return true;
        }

        self.hrs().is_none_or(|recorded| {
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
            inactive_reason: self.inactive_reason,
            epochs: self.epochs,
            min_generation: self.min_generation,
            suspended_at: self.suspended_at,
            resumed_through: self.resumed_through,
            reset_at: self.reset_at,
            ledger: self.ledger.clone(),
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
        // A chain may start at any height, like the first signature of a new key.
        if self.mark == Self::staged_at_genesis(now).mark {
            return Ok(limit.most);
        }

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
fn decide_repeat(mark: &Mark, chain: &ChainId, asked: &Fields) -> Result<Decision, Denial> {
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

/// Whether both can be signed without a double sign. Votes may differ in their timestamp. Proposals
/// may not: CometBFT ignores the timestamp that a signer returns for a proposal, so the first
/// timestamp could not be restored.
pub(super) fn is_same_content(one: &Fields, other: &Fields) -> bool {
    match (one.diff(other), other.kind()) {
        (FieldsDiff::Identical, _) => true,
        (FieldsDiff::TimestampOnly, Kind::Prevote | Kind::Precommit) => true,
        (FieldsDiff::TimestampOnly, Kind::Proposal) | (FieldsDiff::Different, _) => false,
    }
}
