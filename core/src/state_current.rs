//! Whether a disk is current (I8). A restored snapshot or a cloned disk looks like an ordinary restart, so every process must earn
//! the receipt [`StateCurrent`] anew. Three decisions give it, each a function of values that others have read:
//!
//! 1. [`StandaloneDisk::start`]: a standalone signer, if nothing on its machine contradicts its disk.
//! 2. [`DiskAtStart::start`]: a member, if the boot record of this boot proves its disk.
//! 3. [`Adoption::complete`]: a member that has heard enough others, and has written down what they know.

mod standalone;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use crate::key::ChainKey;
use crate::types::{ChainId, KeyId, MemberId, Threshold};
use crate::watermark::{BootId, BootRecordContent, Tag, Unproven, Watermarked, file_name};

pub use standalone::{StandaloneDisk, WriteCounts};
pub use verdict::{Rollback, Verdict};

/// The name of a member's incarnation records among the files of a boot record.
pub const INCARNATIONS: &str = "incarnations";

/// Receipt that the disk holds what this member last agreed to. No share and no approval is made without it.
///
/// ```
/// # use cosigner_core::state_current::StateCurrent;
/// let receipt: StateCurrent = StateCurrent::alone([], &[].into(), &[].into()).unwrap();
/// ```
/// ```compile_fail
/// # use cosigner_core::state_current::StateCurrent;
/// let receipt: StateCurrent = StateCurrent { is_alone: false };
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StateCurrent {
    is_alone: bool,
}

impl StateCurrent {
    const OF_A_MEMBER: Self = Self { is_alone: false };

    /// A node alone has nobody to ask. `seen` is how often each watermark file was written, as far as anything on its machine
    /// knows; `disk` the same of the files that are there.
    /// Fails with the chains among `served` whose files have gone back in time.
    pub fn alone<'k>(
        served: impl IntoIterator<Item = (&'k ChainId, &'k KeyId)>,
        seen: &BTreeMap<String, u64>,
        disk: &BTreeMap<String, u64>,
    ) -> Result<Self, BTreeMap<ChainId, Unproven>> {
        let lost = served.into_iter().filter_map(|(chain, key)| {
            let name = file_name(chain, key);
            let why = Unproven::of(&name, *seen.get(&name)?, disk.get(&name).copied())?;
            Some((chain.clone(), why))
        });
        let lost: BTreeMap<ChainId, Unproven> = lost.collect();
        if lost.is_empty() { Ok(Self { is_alone: true }) } else { Err(lost) }
    }

    /// The receipt of a node alone counts for no key that others sign with.
    pub(crate) fn covers(self, key: &ChainKey) -> bool {
        !self.is_alone || key.members.len() == 1
    }
}

/// How a process begins.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// Its disk is current.
    StateCurrent(StateCurrent),
    /// It must ask the other members.
    StateRecovery(MustAsk),
}

/// What a state recovery has to do. Only [`DiskAtStart::start`] says.
#[derive(Clone, Copy, Debug)]
pub struct MustAsk {
    pub(crate) needed: usize,
    is_lost: bool,
    pub(crate) is_operator_trusted: bool,
}

impl MustAsk {
    /// Whether the own state cannot be read, or is known to be old. The member then answers no recovery of others before its own has ended.
    pub const fn is_lost(self) -> bool {
        self.is_lost
    }

    /// Whether the operator vouches for this disk: then it need not wait for answers.
    pub const fn is_operator_trusted(self) -> bool {
        self.is_operator_trusted
    }
}

/// Who can have signed with the keys of a member, as far as its disk knows.
#[derive(Clone, Debug)]
pub struct Holders {
    /// This member.
    pub me: MemberId,
    /// Those that sign, by the member list.
    pub present: BTreeSet<MemberId>,
    /// Those of every generation of shares that it holds, and those before a change that has not ended.
    pub others: BTreeSet<MemberId>,
    /// Whether it does not know yet all that was signed before a change of holders.
    pub is_unsettled: bool,
}

impl Holders {
    /// So many that one of them is in every signing set. While members get shares or lose them, all that have one. More than half must
    /// know a machine that replaces one: otherwise the old one and those that do not could prove the next disk that goes back.
    fn answers_needed(&self, is_replacement: bool) -> usize {
        let signers: BTreeSet<&MemberId> = self.present.union(&self.others).collect();
        let all = signers.iter().filter(|member| ***member != self.me).count();
        match !self.is_unsettled && signers.len() == self.present.len() {
            true if is_replacement => all.min(signers.len() / 2 + 1),
            true => Threshold::in_every_set(signers.len()),
            false => all,
        }
    }
}

/// What the start of a member has read, before it has written anything. The default proves nothing.
#[derive(Debug, Default)]
pub struct DiskAtStart<'a> {
    /// The present boot, if there is a place for a boot record.
    pub boot: Option<BootId>,
    /// The boot record in the place of this start.
    pub here: Option<&'a BootRecordContent>,
    /// That of the last start, if it had another place.
    pub earlier: Option<&'a BootRecordContent>,
    /// The tag of the last start, on the disk. It is gone after a start without proof, after a command that wrote to the disk, and
    /// after a later process in another place.
    pub tag: Option<Tag>,
    /// The sequence number of each watermark file that can be read, and of the [`INCARNATIONS`].
    pub writes: BTreeMap<String, u64>,
    /// The state was made anew, or the watermark of a served chain cannot be read.
    pub is_lost: bool,
    /// This machine takes the place of another one, and its state has not been proven yet.
    pub is_replacement: bool,
    /// Some watermark file cannot be read, perhaps of a chain that is not served.
    pub has_damaged: bool,
    /// An earlier start has found that this disk has gone back, and no recovery has ended since.
    pub is_refuted: bool,
    /// The tag is that of `state trust-disk`.
    pub is_vouched_for: bool,
    /// The boot in which the disk was last proven, if `disk_is_never_restored` is set and can be kept to.
    pub never_restored_since: Option<BootId>,
}

impl DiskAtStart<'_> {
    /// The verdict on a member's disk. A known rollback outweighs every proof.
    pub fn verdict(&self) -> Verdict {
        if self.is_refuted {
            Verdict::RolledBack(Rollback::Recorded)
        } else if let Some(why) = self.contradiction() {
            Verdict::RolledBack(Rollback::Contradicted(why))
        } else if self.is_lost {
            Verdict::Lost
        } else if self.fits_a_boot_record() {
            Verdict::Current
        } else {
            Verdict::Unverified { except: BTreeSet::new() }
        }
    }

    /// Whether the member may sign at once, or whom it must ask.
    pub fn start(&self, holders: &Holders) -> Start {
        let (is_lost, is_operator_trusted) = match self.verdict() {
            Verdict::Current if !self.is_vouched_for => {
                return Start::StateCurrent(StateCurrent::OF_A_MEMBER);
            }
            // Another machine may still have a boot record that proves an image of this disk. So the
            // peers have to hear of a new incarnation, although the start does not wait for them.
            Verdict::Current => (false, true),
            Verdict::Unverified { .. } => (false, self.is_first_of_boot()),
            Verdict::Lost | Verdict::RolledBack(_) => (true, false),
        };
        Start::StateRecovery(MustAsk {
            needed: holders.answers_needed(self.is_replacement),
            // It could not tell others of a damaged file, whether it serves that chain or not.
            is_lost: is_lost || self.has_damaged,
            is_operator_trusted,
        })
    }

    /// Whether the verdict is [`Verdict::Current`].
    pub fn is_proven(&self) -> bool {
        self.verdict() == Verdict::Current
    }

    fn fits_a_boot_record(&self) -> bool {
        let Some((boot, tag)) = self.boot.zip(self.tag) else { return false };
        self.boot_records().any(|it| {
            it.proves(boot, &tag, &self.writes).is_ok() && self.foreign_file(it).is_none()
        })
    }

    /// Why the disk has certainly gone back in time, if a boot record says so.
    pub fn contradiction(&self) -> Option<Unproven> {
        self.boot_records().find_map(|it| it.contradicts(self.boot?, &self.writes))
    }

    /// A watermark file that is not the one that a boot record has seen.
    pub fn foreign_file(&self, boot_record: &BootRecordContent) -> Option<&String> {
        let mut watermarks = self.writes.iter().filter(|(name, _)| *name != INCARNATIONS);
        watermarks.find(|(name, seq)| boot_record.is_far_behind(name, **seq)).map(|(name, _)| name)
    }

    /// Whether `disk_is_never_restored` counts: the disk is whole, was current in an earlier boot, and nothing has spoken against it
    /// since. Within one boot the boot record decides.
    fn is_first_of_boot(&self) -> bool {
        let Some((boot, proven_in)) = self.boot.zip(self.never_restored_since) else {
            return false;
        };
        let is_whole = !self.is_lost && !self.has_damaged;
        is_whole
            && self.tag.is_some()
            && proven_in != boot
            && !self.boot_records().any(|it| it.is_of(boot))
    }

    fn boot_records(&self) -> impl Iterator<Item = &BootRecordContent> {
        self.earlier.into_iter().chain(self.here)
    }
}

/// What a state recovery has found, on its way to the disk. Only [`Recovery::adopt`](crate::recovery::Recovery::adopt) begins one.
#[derive(Debug)]
pub struct Adoption {
    /// Chains whose watermark files are being written, with the sequence number of the write before.
    pub(crate) writing: BTreeMap<ChainId, u64>,
    /// Whether incarnations and the watermarks of chains that are not served are being written.
    pub(crate) is_storing: bool,
}

impl Adoption {
    /// A watermark is on disk. A later one than before must be that of the recovery, because a member writes no other meanwhile.
    pub fn written(&mut self, receipt: &Watermarked) {
        self.writing.retain(|chain, before| chain != receipt.chain() || receipt.seq() <= *before);
    }

    /// All else is on disk.
    pub const fn stored(&mut self) {
        self.is_storing = false;
    }

    /// The receipt, as soon as everything is on disk.
    pub fn complete(&self) -> Option<StateCurrent> {
        (!self.is_storing && self.writing.is_empty()).then_some(StateCurrent::OF_A_MEMBER)
    }
}

#[cfg(test)]
mod tests;
