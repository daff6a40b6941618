//! Gives commands access to the disk of a stopped cosigner, without letting a rolled-back disk
//! appear current (I8).
//!
//! The [verdict](crate::rollback::DiskVerdict) on the disk rests on the
//! [boot record](cosigner_core::watermark::BootRecord), which keeps the write count of each
//! watermark file. In a cluster, the record proves the disk to be current only if both also hold
//! the same [tag](cosigner_core::watermark::Tag). Disowning a record clears its tag.
//!
//! A command's write hides whether the disk was current. In a cluster, the write therefore makes
//! the next start run state recovery. A standalone signer has no peers to ask, so its boot record
//! counts the write, just as it counts a signature.

mod cluster_recovery;

use cosigner_core::added_key::FirstRecord;
use cosigner_core::state_current::DiskVerdict;
use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::{BootRecord, FileCondition, FileError, Tag, Transition};

use super::error::{PersistError, RollbackError};
use super::inventory::Inventory;
use super::member::MemberEvidence;
use super::places::{BootRecordPlaces, save_boot_record_dir};
use super::standalone::Standalone;
use super::watermarks::Watermarks;
use crate::directory::Home;
use crate::incarnation_store::{
    IncarnationStore, StoredIncarnations, clear_proven_in, put_refuted, put_trusted, put_unproven,
};
use crate::load::{LoadError, LockedState};
use crate::store::{Batch, Store};

/// The disk of a home that this process has locked, with its verdict recorded. Each method that
/// writes consumes it, because the verdict is then out of date.
pub struct StoppedDisk<'t> {
    home: &'t Home,
    verdict: DiskVerdict,
    signer: Signer<'t>,
}

enum Signer<'t> {
    Member(Member<'t>),
    Standalone(Standalone),
}

struct Member<'t> {
    home: &'t Home,
    state: &'t Store,
    /// The rollback state in the database. Its `proven_in` is the boot in which the disk was last
    /// proven, and `refuted` marks a detected rollback.
    incarnations: &'t StoredIncarnations,
    evidence: MemberEvidence,
}

impl<'t> StoppedDisk<'t> {
    /// Reaches the verdict, and records any rollback. Fails if another process on this machine is
    /// running as this cosigner, or if the boot record belongs to another user.
    pub fn open(home: &'t Home, locked: &'t LockedState) -> Result<Self, RollbackError> {
        let setting = locked.settings.node.as_ref().and_then(|node| node.witness_dir.as_deref());
        let places = BootRecordPlaces::locate(home, setting);

        let (Some(name), Some(state), Some(incarnations)) =
            (locked.name, &locked.state, &locked.incarnations)
        else {
            let keys = locked.keys.iter().map(|(chain, key)| (chain.clone(), key.id()));
            let standalone = Standalone::judge(home, places, keys.collect())?;
            standalone.lock()?;
            let verdict = standalone.disk.verdict();
            return Ok(Self { home, verdict, signer: Signer::Standalone(standalone) });
        };

        let evidence = MemberEvidence::read(home, &places, name)?;
        let verdict = evidence.disk(incarnations).verdict();
        let member = Member { home, state, incarnations, evidence };

        // An unreadable file looks like a rolled-back one, but it may be about to be repaired.
        if matches!(verdict, DiskVerdict::RolledBack(_)) && !member.evidence.files.has_damaged() {
            member.store(put_refuted(Batch::new()))?;
        }
        Ok(Self { home, verdict, signer: Signer::Member(member) })
    }

    pub const fn verdict(&self) -> &DiskVerdict {
        &self.verdict
    }

    /// What `state raise` may assume about an undamaged file. In a cluster the file counts as
    /// current, because the next start asks the peers.
    pub(crate) fn condition_of(&self, chain: &ChainId, key: &KeyId) -> FileCondition {
        match &self.signer {
            Signer::Member(_) => FileCondition::Current,
            Signer::Standalone(standalone) => standalone.disk.condition_of(chain, key),
        }
    }

    /// Refuses a standalone signer's disk if it was rolled back, and names the remedy.
    pub(crate) fn check_standalone(&self) -> Result<(), RollbackError> {
        match &self.signer {
            Signer::Member(_) => Ok(()),
            Signer::Standalone(standalone) => standalone.receipt().map(drop),
        }
    }

    /// Whether a start in this boot wrote a boot record that this command cannot find, for example
    /// in a container without that directory. That record would still prove an older copy of the
    /// disk.
    pub(crate) fn misses_boot_record(&self) -> bool {
        let Signer::Member(Member { incarnations, evidence, .. }) = &self.signer else {
            return false;
        };
        incarnations.proven_in.is_some()
            && incarnations.proven_in == self.home.machine().boot_id().ok()
            && !evidence.boot_records().any(BootRecord::is_of_this_boot)
    }

    /// Changes the state of a key. Refuses a standalone signer's disk if it was rolled back.
    pub(crate) fn commit(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.apply(chain, key, next)
    }

    /// Like [`Self::commit`], for handing a key over to another signer. A proven disk stays proven,
    /// so that its other keys can also be exported.
    pub(crate) fn hand_over(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.apply(chain, key, next)?;
        match self.signer {
            Signer::Member(member) if self.verdict == DiskVerdict::Current => Ok(member.prove()?),
            _ => Ok(()),
        }
    }

    /// Creates a watermark from another signer's state. Refuses as [`Self::commit`] does.
    pub(crate) fn create(
        self,
        chain: &ChainId,
        key: &KeyId,
        first: &FirstRecord,
    ) -> Result<(), RollbackError> {
        self.forget_proving_boot()?;
        self.update(chain, |watermarks| watermarks.create_after(chain, key, first.record(), 0))
    }

    /// Creates a watermark that the operator has specified, whatever the verdict.
    ///
    /// A watermark with a height covers everything that a lost file contained, so it gets a write
    /// count above that file's. A watermark that says "never signed" does not. Its count starts at
    /// 0, so it is refused as stale if a boot record has seen the lost file.
    pub(crate) fn init(
        self,
        chain: &ChainId,
        key: &KeyId,
        first: &FirstRecord,
    ) -> Result<(), RollbackError> {
        let record = first.record();
        let has_height = record.hrs().is_some();
        let count = if has_height { self.count_above_every_copy(chain, key) } else { 0 };
        self.forget_proving_boot()?;
        self.write(chain, |watermarks| watermarks.create_after(chain, key, record, count))
    }

    /// Raises a watermark, whatever the verdict. This fixes the stale file of this key, but no
    /// other stale file.
    pub(crate) fn raise(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        let next = self.doubt_if_unverified(chain, key, next);
        let count = self.count_above_every_copy(chain, key);
        self.doubt_pauses()?;
        self.write(chain, |watermarks| watermarks.replace(chain, key, &next, count))?;
        match &self.signer {
            Signer::Member(_) => Ok(()),
            Signer::Standalone(standalone) => record_current_counts(standalone),
        }
    }

    /// Resets a watermark, whatever the verdict.
    pub(crate) fn reset(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.write(chain, |watermarks| watermarks.replace(chain, key, next, 0))
    }

    /// Records that the operator vouches for a cluster member's disk, for the next start in this
    /// boot. The proof is kept in memory, so restoring a disk snapshot cannot bring it back.
    ///
    /// Returns the new verdict. It is unchanged if the disk is lost or rolled back, or if there is
    /// no directory for a boot record.
    pub(crate) fn vouch(self) -> Result<DiskVerdict, RollbackError> {
        let Signer::Member(member) = self.signer else { return Ok(self.verdict) };
        let has_boot_record_dir = member.evidence.boot_records().next().is_some();
        if matches!(self.verdict, DiskVerdict::Lost | DiskVerdict::RolledBack(_))
            || !has_boot_record_dir
        {
            return Ok(self.verdict);
        }

        let state = member.state;
        let boot = self.home.machine().boot_id().map_err(RollbackError::persist)?;
        member.prove()?;
        state.commit_blocking(put_trusted(Batch::new(), boot)).map_err(RollbackError::persist)?;
        Ok(DiskVerdict::Current)
    }

    fn apply(&self, chain: &ChainId, key: &KeyId, next: &Transition) -> Result<(), RollbackError> {
        let next = self.doubt_if_unverified(chain, key, next);
        self.update(chain, |watermarks| watermarks.commit(chain, key, &next))
    }

    /// Performs a write after which a standalone signer refuses every earlier snapshot of its disk.
    fn update(
        &self,
        chain: &ChainId,
        write: impl FnOnce(&Watermarks) -> Result<(), FileError>,
    ) -> Result<(), RollbackError> {
        self.check_standalone()?;
        self.doubt_pauses()?;

        // Invalidate the snapshots before the write as well, because this command may be killed.
        self.invalidate_snapshots()?;
        self.write(chain, write)?;
        self.invalidate_snapshots()
    }

    fn write(
        &self,
        chain: &ChainId,
        write: impl FnOnce(&Watermarks) -> Result<(), FileError>,
    ) -> Result<(), RollbackError> {
        if let Signer::Member(member) = &self.signer {
            member.invalidate_proof()?;
        }

        write(&Watermarks::after_verdict(self.home)).map_err(|source| {
            let chain = chain.clone();
            let home = self.home.root().to_owned();
            LoadError::Watermark { chain, home, source: Box::new(source) }.into()
        })
    }

    /// See [`Standalone::doubt_pauses`]. A cluster member does this at its next start.
    fn doubt_pauses(&self) -> Result<(), RollbackError> {
        match &self.signer {
            Signer::Member(_) => Ok(()),
            Signer::Standalone(standalone) => standalone.doubt_pauses(),
        }
    }

    /// The command derived `next` before [`Self::doubt_pauses`] ran, so writing it unchanged would
    /// bring the approval back.
    fn doubt_if_unverified(&self, chain: &ChainId, key: &KeyId, next: &Transition) -> Transition {
        match &self.signer {
            Signer::Standalone(it) if !it.disk.is_verified(chain, key) => next.doubting_pause(),
            _ => next.clone(),
        }
    }

    /// Makes every earlier snapshot of a standalone signer's disk stale, by rewriting each served
    /// watermark and recording the new counts.
    fn invalidate_snapshots(&self) -> Result<(), RollbackError> {
        let Signer::Standalone(standalone) = &self.signer else { return Ok(()) };
        let watermarks = Watermarks::after_verdict(self.home);
        for (chain, key) in &standalone.disk.served {
            watermarks.rewrite(chain, key)?;
        }
        record_current_counts(standalone)
    }

    /// Stops `disk_is_never_restored` from applying, because that setting says nothing about a
    /// watermark that the operator has created.
    fn forget_proving_boot(&self) -> Result<(), LoadError> {
        match &self.signer {
            Signer::Member(member) => member.store(clear_proven_in(Batch::new())),
            Signer::Standalone(_) => Ok(()),
        }
    }

    /// A write count that makes every earlier copy of the file stale. In a cluster the count does
    /// not matter here, because state recovery raises it.
    fn count_above_every_copy(&self, chain: &ChainId, key: &KeyId) -> u64 {
        match &self.signer {
            Signer::Member(_) => 0,
            Signer::Standalone(standalone) => {
                standalone.disk.count_above_every_copy(chain, key, self.home.now())
            }
        }
    }
}

fn record_current_counts(standalone: &Standalone) -> Result<(), RollbackError> {
    standalone.record(&standalone.disk.served, &standalone.current_counts()?)
}

impl Member<'_> {
    /// Makes the next start ask the peers, even if it starts from a snapshot of the current disk.
    fn invalidate_proof(&self) -> Result<(), LoadError> {
        self.evidence.boot_records().try_for_each(BootRecord::disown)?;
        self.store(put_unproven(Batch::new()))
    }

    /// Writes a new tag to the disk and then to the boot record, as a start does. Uses only the
    /// directory of the previous start, which the next start checks. A boot record in a second
    /// directory would keep proving this disk.
    fn prove(self) -> Result<(), PersistError> {
        let store = IncarnationStore::new(self.state.clone(), self.incarnations);
        self.prove_in(store)
    }

    fn prove_in(self, mut store: IncarnationStore) -> Result<(), PersistError> {
        let tag = Tag(self.home.machine().random_id()?);
        store.prove(&tag, self.home.machine().boot_id().ok())?;
        let counts = Inventory::read(&self.home.watermarks())?.counts(store.seq());

        let mut boot_records = self.evidence.previous.into_iter().chain(self.evidence.current);
        if let Some(first) = boot_records.next() {
            boot_records.try_for_each(|other| other.disown())?;
            if let Some(dir) = first.path().parent() {
                save_boot_record_dir(self.home, dir)?;
            }
            first.begin(&tag, &counts)?;
        }
        Ok(())
    }

    fn store(&self, batch: Batch) -> Result<(), LoadError> {
        let failed = |source| LoadError::State { path: self.home.state_db(), source };
        self.state.commit_blocking(batch).map_err(failed)
    }
}
