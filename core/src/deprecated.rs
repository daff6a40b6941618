//! Methods and constants under the names that earlier releases gave them. Each forwards to its
//! replacement. Renamed types and functions have aliases in their own modules.
//!
//! Enums, and tuple structs with public fields, are re-exported instead, although Rust cannot
//! deprecate a re-export. A type alias would break `use Enum::Variant` and the tuple constructor.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Instant;

use crate::frost::dkg::{DkgError, PlanIn};
use crate::frost::{Curve, PublicShareIn};
use crate::privval::{Extension, Fields};
use crate::types::{
    ChainId, Cluster, Edition, Height, HostPort, LineLimit, MemberId, SetupHash, Threshold,
    UnixMillis, ValueError, VerificationCode,
};
use crate::watermark::{
    BootRecord, BootRecordSlot, InactiveReason, Mark, ObservedHeight, Record, Tag, Unproven,
};

impl<C: Curve> PlanIn<C> {
    /// Use [`Self::from_key`].
    #[deprecated(note = "renamed to `from_key`")]
    pub fn of_key(
        context: [u8; 32],
        threshold: Threshold,
        receivers: BTreeSet<MemberId>,
        key: &C::Point,
        dealers: &BTreeMap<MemberId, PublicShareIn<C>>,
    ) -> Result<Self, DkgError> {
        Self::from_key(context, threshold, receivers, key, dealers)
    }
}

impl Extension {
    /// Use [`Self::should_send_digest`].
    #[deprecated(note = "renamed to `should_send_digest`")]
    pub fn is_worth_naming(&self) -> bool {
        self.should_send_digest()
    }
}

impl VerificationCode {
    /// Use [`Self::from_hash`].
    #[deprecated(note = "renamed to `from_hash`")]
    pub fn of(hash: &[u8; 32]) -> Result<Self, ValueError> {
        Self::from_hash(hash)
    }
}

impl Cluster {
    /// Use [`Self::hash_excluding`].
    #[deprecated(note = "renamed to `hash_excluding`")]
    pub fn hash_beside(&self, chain: &ChainId) -> SetupHash {
        self.hash_excluding(chain)
    }
}

impl Edition {
    /// Use [`Self::from_cluster`].
    #[deprecated(note = "renamed to `from_cluster`")]
    pub fn of(list: &Cluster) -> Self {
        Self::from_cluster(list)
    }
}

impl HostPort {
    /// Use [`Self::from_rpc_url`].
    #[deprecated(note = "renamed to `from_rpc_url`")]
    pub fn of_rpc(url: &str) -> Result<Self, ValueError> {
        Self::from_rpc_url(url)
    }

    /// Use [`Self::from_system_format`].
    #[deprecated(note = "renamed to `from_system_format`")]
    pub fn of_system(text: &str) -> Option<Self> {
        Self::from_system_format(text)
    }
}

impl LineLimit {
    /// Use [`Self::suppress`].
    #[deprecated(note = "renamed to `suppress`")]
    pub fn leave_out(&mut self, now: Instant) {
        self.suppress(now)
    }

    /// Use [`Self::take_suppressed`].
    #[deprecated(note = "renamed to `take_suppressed`")]
    pub fn told(&mut self, now: Instant) -> Option<u64> {
        self.take_suppressed(now)
    }
}

impl Threshold {
    /// Use [`Self::STANDALONE`].
    #[deprecated(note = "renamed to `STANDALONE`")]
    pub const ALONE: Self = Self::STANDALONE;

    /// Use [`Self::required_limit_reports`].
    #[deprecated(note = "renamed to `required_limit_reports`")]
    pub fn limit_tellers(self) -> usize {
        self.required_limit_reports()
    }
}

impl BootRecord {
    /// Use [`Self::contradicted_by_other_owners`].
    #[deprecated(note = "renamed to `contradicted_by_other_owners`")]
    pub fn contradicted_beside(&self, disk: &BTreeMap<String, u64>) -> Option<(PathBuf, Unproven)> {
        self.contradicted_by_other_owners(disk)
    }

    /// Use [`Self::merge_counts`].
    #[deprecated(note = "renamed to `merge_counts`")]
    pub fn with_gone(&self, disk: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
        self.merge_counts(disk)
    }

    /// Use [`Self::preserved_tag`].
    #[deprecated(note = "renamed to `preserved_tag`")]
    pub fn tag_kept(&self) -> Tag {
        self.preserved_tag()
    }
}

impl Tag {
    /// Use [`Self::NONE`].
    #[deprecated(note = "renamed to `NONE`")]
    pub const NOBODYS: Self = Self::NONE;

    /// Use [`Self::STANDALONE`].
    #[deprecated(note = "renamed to `STANDALONE`")]
    pub const ALONE: Self = Self::STANDALONE;

    /// Use [`Self::random`].
    #[deprecated(note = "renamed to `random`")]
    pub fn draw() -> io::Result<Self> {
        Self::random()
    }
}

impl Unproven {
    /// Use [`Self::from_counts`].
    #[deprecated(note = "renamed to `from_counts`")]
    pub fn of(name: &str, witness: u64, disk: Option<u64>) -> Option<Self> {
        Self::from_counts(name, witness, disk)
    }
}

impl BootRecordSlot {
    /// Use [`Self::with_mirror`].
    #[deprecated(note = "renamed to `with_mirror`")]
    #[must_use]
    pub fn with_beside(self, other: Option<Self>) -> Self {
        self.with_mirror(other)
    }
}

impl ObservedHeight {
    /// Use [`Self::from_fields`].
    #[deprecated(note = "renamed to `from_fields`")]
    pub fn of(fields: &Fields) -> Self {
        Self::from_fields(fields)
    }
}

impl Record {
    /// Use [`Self::staged`].
    #[deprecated(note = "renamed to `staged`")]
    #[must_use]
    pub const fn before_begin(now: UnixMillis) -> Self {
        Self::staged(now)
    }

    /// Use [`Self::is_staged`].
    #[deprecated(note = "renamed to `is_staged`")]
    pub fn awaits_begin(&self) -> bool {
        self.is_staged()
    }

    /// Use [`Self::imported`].
    #[deprecated(note = "renamed to `imported`")]
    #[must_use]
    pub fn moved_in(mark: Mark, now: UnixMillis) -> Self {
        Self::imported(mark, now)
    }

    /// Use [`Self::inactive_reason`].
    #[deprecated(note = "renamed to `inactive_reason`")]
    pub const fn elsewhere(&self) -> Option<InactiveReason> {
        self.inactive_reason()
    }

    /// Use [`Self::min_generation`].
    #[deprecated(note = "renamed to `min_generation`")]
    pub const fn lowest(&self) -> u32 {
        self.min_generation()
    }

    /// Use [`Self::with_inactive_reason`].
    #[deprecated(note = "renamed to `with_inactive_reason`")]
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "this alias is disallowed too")]
    pub const fn with_elsewhere(self, reason: Option<InactiveReason>) -> Self {
        self.with_inactive_reason(reason)
    }

    /// Use [`Self::with_min_generation`].
    #[deprecated(note = "renamed to `with_min_generation`")]
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "this alias is disallowed too")]
    pub fn with_lowest(self, min_generation: u32) -> Self {
        self.with_min_generation(min_generation)
    }

    /// Use [`Self::configured_ceiling`].
    #[deprecated(note = "renamed to `configured_ceiling`")]
    pub const fn set_ceiling(&self) -> Option<Height> {
        self.configured_ceiling()
    }
}
