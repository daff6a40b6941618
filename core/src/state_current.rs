//! Decides whether a disk is current (I8). A restored snapshot or a cloned disk looks like an
//! ordinary restart, so every process must obtain the receipt [`StateCurrent`] again. There are
//! three ways to obtain it:
//!
//! 1. [`StandaloneDisk::start`]: a standalone signer, if nothing on its machine contradicts its
//!    disk.
//! 2. [`DiskAtStart::start`]: a cosigner in a cluster, if the [boot record] of this boot proves its
//!    disk.
//! 3. [`Adoption::complete`]: a cosigner in a cluster, once state recovery has enough answers and
//!    has written what they report. After a planned stop, fewer are enough (see [`StopRecord`]).
//!
//! These are pure functions, and they trust the evidence that the caller has read. They cannot
//! detect a VM snapshot with memory, which also restores the boot record and the receipt.
//!
//! [boot record]: crate::watermark::BootRecord

mod standalone;
mod stop_record;
mod verdict;
mod waiting_record;

use std::collections::{BTreeMap, BTreeSet};

use crate::key::ChainKey;
use crate::types::{ChainId, KeyId, MemberId, Threshold};
use crate::watermark::{BootId, BootRecordContent, Tag, Unproven, Watermarked, file_name};

pub use standalone::{StandaloneDisk, WriteCounts};
pub(crate) use stop_record::Resumption;
pub use stop_record::{PlannedStop, StopRecord};
pub use verdict::{DiskVerdict, Rollback};
pub use waiting_record::{ContentHash, WaitingRecord, WaitingStart};

/// The name under which a boot record counts the writes of a cosigner's incarnation records.
pub const INCARNATIONS: &str = "incarnations";

/// The receipt that the disk holds what this cosigner last agreed to. Every share and approval
/// requires it.
///
/// A disk is *current* if it has not been rolled back. It is *proven* once the process has this
/// receipt, and *unproven* until then.
///
/// ```
/// # use cosigner_core::state_current::StateCurrent;
/// let receipt: StateCurrent = StateCurrent::standalone([], &[].into(), &[].into()).unwrap();
/// ```
/// ```compile_fail
/// # use cosigner_core::state_current::StateCurrent;
/// let receipt: StateCurrent = StateCurrent { is_alone: false };
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StateCurrent {
    /// Whether it was issued to a standalone signer, without the checks that a cluster needs.
    is_alone: bool,
}

impl StateCurrent {
    const CLUSTER_MEMBER: Self = Self { is_alone: false };

    /// Issues the receipt for a standalone signer, which has no peers to ask. `seen` is the write
    /// count of each watermark file according to the evidence on this machine. `disk` is the write
    /// count in each existing file.
    ///
    /// # Errors
    /// The chains in `served` whose files were rolled back.
    pub fn standalone<'k>(
        served: impl IntoIterator<Item = (&'k ChainId, &'k KeyId)>,
        seen: &BTreeMap<String, u64>,
        disk: &BTreeMap<String, u64>,
    ) -> Result<Self, BTreeMap<ChainId, Unproven>> {
        let stale = served.into_iter().filter_map(|(chain, key)| {
            let name = file_name(chain, key);
            let reason = Unproven::from_counts(&name, *seen.get(&name)?, disk.get(&name).copied())?;
            Some((chain.clone(), reason))
        });
        let stale: BTreeMap<ChainId, Unproven> = stale.collect();
        if stale.is_empty() { Ok(Self { is_alone: true }) } else { Err(stale) }
    }

    /// Whether the receipt is valid for a key. A standalone signer's receipt is not valid for the
    /// key of a cluster.
    pub(crate) fn covers(self, key: &ChainKey) -> bool {
        !self.is_alone || key.members.len() == 1
    }
}

/// How a process starts.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// Its disk is current.
    StateCurrent(StateCurrent),
    /// It must first run state recovery with its peers.
    StateRecovery(RecoveryPlan),
}

/// The requirements of a state recovery. Only [`DiskAtStart::start`] can create a plan.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryPlan {
    /// The minimum number of peers that must answer.
    pub(crate) needed: usize,
    is_lost: bool,
    pub(crate) is_rolled_back: bool,
    pub(crate) is_operator_trusted: bool,
    pub(crate) resumption: Option<Resumption>,
}

impl RecoveryPlan {
    /// Whether the local state is unreadable or known to be stale. The cosigner then answers no
    /// peer's recovery until its own has ended.
    pub const fn is_lost(self) -> bool {
        self.is_lost
    }

    /// Whether the operator vouches for this disk, so that the cosigner need not wait for answers.
    pub const fn is_operator_trusted(self) -> bool {
        self.is_operator_trusted
    }

    /// The planned stop whose confirmers can end this recovery early.
    pub fn planned_stop(self) -> Option<PlannedStop> {
        self.resumption.map(|resumption| resumption.stop)
    }
}

/// The members that may have signed with a cosigner's keys, according to its disk.
#[derive(Clone, Debug)]
pub struct Holders {
    /// This cosigner's member ID.
    pub me: MemberId,
    /// The current signers, according to the member list.
    pub present: BTreeSet<MemberId>,
    /// The holders of every generation of shares that this cosigner has, and the holders before an
    /// unfinished membership change.
    pub others: BTreeSet<MemberId>,
    /// Whether this cosigner does not yet know everything that was signed before a membership
    /// change.
    pub is_unsettled: bool,
}

impl Holders {
    /// The number of answers that state recovery needs: enough to include a peer from every signing
    /// set. While the holders are changing, all other holders must answer.
    ///
    /// A replacement machine must become known to more than half of the holders. Otherwise the old
    /// machine and the holders that still accept it could complete the recovery of the next
    /// rolled-back disk.
    fn answers_needed(&self, is_replacement: bool) -> usize {
        let signers: BTreeSet<&MemberId> = self.present.union(&self.others).collect();
        let peers = signers.iter().filter(|member| ***member != self.me).count();
        let is_changing = self.is_unsettled || signers.len() != self.present.len();

        if is_changing {
            peers
        } else if is_replacement {
            peers.min(signers.len() / 2 + 1)
        } else {
            Threshold::in_every_set(signers.len())
        }
    }
}

/// The evidence that a cosigner in a cluster reads at startup, before it writes anything. The
/// default value proves nothing.
#[derive(Debug, Default)]
pub struct DiskAtStart<'a> {
    /// The ID of the current boot, if there is a location for a boot record.
    pub boot: Option<BootId>,
    /// The boot record in the location that this start uses.
    pub current: Option<&'a BootRecordContent>,
    /// The boot record of the previous start, if that used another location.
    pub previous: Option<&'a BootRecordContent>,
    /// The tag that the previous start left on the disk. It is removed or replaced by a start
    /// without proof, by a command that writes to the disk, and by a later process that uses
    /// another location.
    pub tag: Option<Tag>,
    /// The sequence number of each watermark file that can be read, and of the [`INCARNATIONS`].
    pub writes: BTreeMap<String, u64>,
    /// The state was recreated, or the watermark of a served chain cannot be read.
    pub is_lost: bool,
    /// This machine replaces another one, and its state has not been proven yet.
    pub is_replacement: bool,
    /// Some watermark file cannot be read, perhaps of a chain that is not served.
    pub has_damaged: bool,
    /// An earlier start has found that this disk was rolled back, and no recovery has completed
    /// since.
    pub has_recorded_rollback: bool,
    /// The tag was written by `state trust-disk`.
    pub is_vouched_for: bool,
    /// The boot in which the disk was last proven, if `disk_is_never_restored` is set and there is
    /// a location for a boot record.
    pub never_restored_since: Option<BootId>,
    /// Present if this disk's incarnation has ended with a planned stop.
    pub stop_record: Option<StopRecord>,
    /// Present if this disk's incarnation is still waiting for the confirmers of a planned stop.
    pub waiting_record: Option<WaitingRecord>,
    /// The hash of the watermark files that can be read.
    pub contents: ContentHash,
}

impl DiskAtStart<'_> {
    /// The verdict on the disk. A known rollback outweighs every proof.
    pub fn verdict(&self) -> DiskVerdict {
        if self.has_recorded_rollback {
            DiskVerdict::RolledBack(Rollback::Recorded)
        } else if let Some(reason) = self.contradiction() {
            DiskVerdict::RolledBack(Rollback::Contradicted(reason))
        } else if self.is_lost {
            DiskVerdict::Lost
        } else if self.matches_boot_record() && self.waiting_record.is_none() {
            DiskVerdict::Current
        } else {
            DiskVerdict::Unverified { except: BTreeSet::new() }
        }
    }

    /// Decides whether the cosigner may sign immediately, or must run state recovery first.
    pub fn start(&self, holders: &Holders) -> Start {
        let verdict = self.verdict();
        let (is_lost, is_operator_trusted) = match verdict {
            // Another machine may still have a boot record that proves an image of this disk. So
            // the peers must learn of a new incarnation, although the start does not wait for them.
            DiskVerdict::Current if self.is_vouched_for => (false, true),
            // The stop record may be in an image of this disk, so its confirmers must learn of a new
            // incarnation before anything more is signed.
            DiskVerdict::Current if self.stop_record.is_some() => {
                (false, self.never_restored_since.is_some())
            }
            DiskVerdict::Current => return Start::StateCurrent(StateCurrent::CLUSTER_MEMBER),
            DiskVerdict::Unverified { .. } => (false, self.is_trusted_by_setting()),
            DiskVerdict::Lost | DiskVerdict::RolledBack(_) => (true, false),
        };

        // A cosigner with a damaged file cannot tell recovering peers what that file held. Its
        // state therefore counts as lost, even if it does not serve that chain.
        let is_lost = is_lost || self.has_damaged;

        Start::StateRecovery(RecoveryPlan {
            needed: holders.answers_needed(self.is_replacement),
            is_lost,
            is_rolled_back: matches!(verdict, DiskVerdict::RolledBack(_)),
            is_operator_trusted,
            resumption: self.resumption(is_lost),
        })
    }

    /// The planned stop that this start may resume from with fewer answers. That needs a stop
    /// record or a waiting record, a disk that still has its tag, and state that is not lost.
    fn resumption(&self, is_lost: bool) -> Option<Resumption> {
        let Self { tag, is_vouched_for, .. } = *self;
        let is_intact = tag.is_some() && !is_lost;
        let resumption = match self.waiting_record {
            Some(record) => record.resume(self.contents, self.matches_boot_record()),
            None => self.stop_record?.resume(&self.writes, self.is_proven()),
        };
        // The boot record that `state trust-disk` writes does not rule out a restored disk.
        resumption.filter(|_| is_intact && !is_vouched_for)
    }

    /// What the result of [`Self::start`] must store, if it resumes from a planned stop.
    pub fn waiting_start(&self, start: Start) -> Option<WaitingStart> {
        let Start::StateRecovery(RecoveryPlan { resumption, is_operator_trusted, .. }) = start
        else {
            return None;
        };
        let record =
            WaitingRecord { resumption: resumption?, contents: self.contents, is_operator_trusted };

        let kept_tag = self.tag.filter(|_| self.matches_boot_record());
        let keeps_incarnation = kept_tag.is_some() && self.waiting_record.is_some();
        Some(WaitingStart { record, kept_tag, keeps_incarnation })
    }

    /// Whether the verdict is [`DiskVerdict::Current`].
    pub fn is_proven(&self) -> bool {
        self.verdict() == DiskVerdict::Current
    }

    fn matches_boot_record(&self) -> bool {
        let Some((boot, tag)) = self.boot.zip(self.tag) else { return false };
        self.boot_records().any(|record| {
            record.proves(boot, &tag, &self.writes).is_ok() && self.foreign_file(record).is_none()
        })
    }

    /// The reason why the disk was certainly rolled back, if a boot record shows that.
    pub fn contradiction(&self) -> Option<Unproven> {
        self.boot_records().find_map(|record| record.contradicts(self.boot?, &self.writes))
    }

    /// A watermark file whose write count is too far ahead of the boot record to be the file that
    /// the boot record tracked. It may have been copied from another cosigner.
    pub fn foreign_file(&self, boot_record: &BootRecordContent) -> Option<&String> {
        let mut watermarks = self.writes.iter().filter(|(name, _)| *name != INCARNATIONS);
        watermarks.find(|(name, seq)| boot_record.is_far_behind(name, **seq)).map(|(name, _)| name)
    }

    /// Whether `disk_is_never_restored` applies to an unverified disk. If the previous start was
    /// waiting for confirmers, it must also have applied to that start.
    fn is_trusted_by_setting(&self) -> bool {
        let is_continued =
            self.never_restored_since.is_some() && self.matches_boot_record() && !self.has_damaged;
        (is_continued || self.is_trusted_after_reboot())
            && self.waiting_record.is_none_or(|record| record.is_operator_trusted)
    }

    /// Whether `disk_is_never_restored` applies: the disk is intact, was current in an earlier
    /// boot, and nothing has contradicted it since. Within one boot, the boot record decides
    /// instead.
    fn is_trusted_after_reboot(&self) -> bool {
        let Some((boot, proven_in)) = self.boot.zip(self.never_restored_since) else {
            return false;
        };

        let is_intact = !self.is_lost && !self.has_damaged;
        is_intact
            && self.tag.is_some()
            && proven_in != boot
            && !self.boot_records().any(|record| record.is_from_boot(boot))
    }

    fn boot_records(&self) -> impl Iterator<Item = &BootRecordContent> {
        self.previous.into_iter().chain(self.current)
    }
}

/// Tracks the writes of the records that a state recovery has adopted. Only
/// [`Recovery::adopt`](crate::recovery::Recovery::adopt) creates one.
#[derive(Debug)]
pub struct Adoption {
    /// The chains whose watermark files are being written, each with the sequence number of its
    /// previous write.
    pub(crate) writing: BTreeMap<ChainId, u64>,
    /// Whether the incarnations and the watermarks of unserved chains are still being written.
    pub(crate) is_storing: bool,
}

impl Adoption {
    /// Takes the receipt of a watermark write. A write with a higher sequence number must be the
    /// recovery's, because a recovering cosigner writes no other watermark.
    pub fn written(&mut self, receipt: &Watermarked) {
        self.writing.retain(|chain, before| chain != receipt.chain() || receipt.seq() <= *before);
    }

    /// Notes that the incarnations and the watermarks of unserved chains are on disk.
    pub const fn stored(&mut self) {
        self.is_storing = false;
    }

    /// The receipt, as soon as everything is on disk.
    pub fn complete(&self) -> Option<StateCurrent> {
        (!self.is_storing && self.writing.is_empty()).then_some(StateCurrent::CLUSTER_MEMBER)
    }
}

#[cfg(test)]
mod tests;
