//! The disk of a stopped cosigner, as the commands see and change it (I8).
//!
//! A command's write hides whether the disk was current. So a member's next start asks its peers. A
//! standalone signer has none: its boot record notes the write, as it notes a signature.

use cosigner_core::state_current::Verdict;

use super::error::{KeepError, RollbackError};
use super::inventory::Inventory;
use super::member::MemberEvidence;
use super::now;
use super::places::{BootRecordPlaces, note_boot_record};
use super::standalone::Standalone;
use super::watermarks::Watermarks;
use crate::home::{
    Home, IncarnationStore, LoadError, StoredIncarnations, TakenState, put_made_anew, put_refuted,
    put_trusted, put_unproven,
};
use crate::store::{Batch, Store};
use crate::types::{ChainId, KeyId};
use crate::watermark::{BootId, BootRecord, FileCondition, FileError, Record, Tag, Transition};

/// The disk of a home that this process has locked, with its verdict recorded. Each method that
/// writes consumes it, because the verdict is then out of date.
pub struct StoppedDisk<'t> {
    home: &'t Home,
    verdict: Verdict,
    signer: Signer<'t>,
}

enum Signer<'t> {
    Member(Member<'t>),
    Standalone(Standalone),
}

struct Member<'t> {
    home: &'t Home,
    state: &'t Store,
    incarnations: &'t StoredIncarnations,
    evidence: MemberEvidence,
}

impl<'t> StoppedDisk<'t> {
    /// Reaches the verdict, and records a rollback. Refuses if another process on this machine runs as
    /// this cosigner, or if the boot record belongs to another user.
    pub fn open(home: &'t Home, taken: &'t TakenState) -> Result<Self, RollbackError> {
        let setting = taken.settings.node.as_ref().and_then(|node| node.witness_dir.as_deref());
        let places = BootRecordPlaces::of(home, setting);

        let (Some(name), Some(state), Some(incarnations)) =
            (taken.name, &taken.state, &taken.incarnations)
        else {
            let keys = taken.keys.iter().map(|(chain, key)| (chain.clone(), key.id()));
            let judged = Standalone::judge(home, places, keys.collect())?;
            judged.lock()?;
            let verdict = judged.disk.verdict();
            return Ok(Self { home, verdict, signer: Signer::Standalone(judged) });
        };

        let evidence = MemberEvidence::read(home, &places, name)?;
        let verdict = evidence.disk(incarnations).verdict();
        let member = Member { home, state, incarnations, evidence };
        // A file that cannot be read looks like one that went back, and may be about to be repaired.
        if matches!(verdict, Verdict::RolledBack(_)) && !member.evidence.files.has_damaged() {
            member.store(put_refuted(Batch::new()))?;
        }
        Ok(Self { home, verdict, signer: Signer::Member(member) })
    }

    pub const fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    /// What `state raise` may assume about a file that is not damaged. A member's file counts as
    /// current, because its next start asks the peers.
    pub fn condition_of(&self, chain: &ChainId, key: &KeyId) -> FileCondition {
        match &self.signer {
            Signer::Member(_) => FileCondition::Current,
            Signer::Standalone(judged) => judged.disk.condition_of(chain, key),
        }
    }

    /// Refuses a standalone signer's disk if it was rolled back, and names the remedy.
    pub fn check_standalone(&self) -> Result<(), RollbackError> {
        match &self.signer {
            Signer::Member(_) => Ok(()),
            Signer::Standalone(judged) => judged.receipt().map(drop),
        }
    }

    /// Whether a start in this boot has had a boot record that this command cannot find, as in a
    /// container without that directory. It would go on proving an older copy of the disk.
    pub fn misses_boot_record(&self) -> bool {
        let Signer::Member(Member { incarnations, evidence, .. }) = &self.signer else {
            return false;
        };
        incarnations.proven_in.is_some()
            && incarnations.proven_in == BootId::present().ok()
            && !evidence.boot_records().any(BootRecord::is_of_this_boot)
    }

    /// Changes the state of a key. Refuses a standalone signer's disk if it was rolled back.
    pub fn commit(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.update(chain, |watermarks| watermarks.commit(chain, key, next))
    }

    /// The same for a handover. A proven disk stays proven, so that its other keys can be exported, too.
    pub fn hand_over(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.update(chain, |watermarks| watermarks.commit(chain, key, next))?;
        match self.signer {
            Signer::Member(member) if self.verdict == Verdict::Current => Ok(member.prove()?),
            _ => Ok(()),
        }
    }

    /// Creates a watermark from another signer's state. Refuses as [`Self::commit`] does.
    pub fn create(
        self,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
    ) -> Result<(), RollbackError> {
        self.forget_proving_boot()?;
        self.update(chain, |watermarks| watermarks.create_after(chain, key, record, 0))
    }

    /// Creates a watermark by the operator's word, on any disk. A height covers whatever a lost file
    /// had, but "never signed" does not: such a file is stale if this boot has seen the lost one.
    pub fn init(self, chain: &ChainId, key: &KeyId, record: &Record) -> Result<(), RollbackError> {
        let count = record.hrs().map_or(0, |_| self.count_above_every_copy(chain, key));
        self.forget_proving_boot()?;
        self.write(chain, |watermarks| watermarks.create_after(chain, key, record, count))
    }

    /// Raises a watermark, on any disk. This is the remedy for a stale file, and only for that one.
    pub fn raise(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        let count = self.count_above_every_copy(chain, key);
        self.write(chain, |watermarks| watermarks.replace(chain, key, next, count))?;
        match &self.signer {
            Signer::Member(_) => Ok(()),
            Signer::Standalone(judged) => record(judged),
        }
    }

    /// Resets a watermark, on any disk.
    pub fn reset(
        self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
    ) -> Result<(), RollbackError> {
        self.write(chain, |watermarks| watermarks.replace(chain, key, next, 0))
    }

    /// The operator vouches for a member's disk, for the next start in this boot. The proof is in
    /// memory, so that no image of the disk brings it back. Returns the new verdict, which is the old
    /// one if the disk is lost or rolled back, or if there is no place for a boot record.
    pub fn vouch(self) -> Result<Verdict, RollbackError> {
        let Signer::Member(member) = self.signer else { return Ok(self.verdict) };
        let has_place = member.evidence.boot_records().next().is_some();
        if matches!(self.verdict, Verdict::Lost | Verdict::RolledBack(_)) || !has_place {
            return Ok(self.verdict);
        }

        let (state, boot) = (member.state, BootId::present().map_err(RollbackError::keep)?);
        member.prove()?;
        state.commit_blocking(put_trusted(Batch::new(), boot)).map_err(RollbackError::keep)?;
        Ok(Verdict::Current)
    }

    /// A write after which a standalone signer refuses every earlier image of its disk.
    fn update(
        &self,
        chain: &ChainId,
        write: impl FnOnce(&Watermarks) -> Result<(), FileError>,
    ) -> Result<(), RollbackError> {
        self.check_standalone()?;
        // Also before the write, because this command may be killed.
        self.outdate_images()?;
        self.write(chain, write)?;
        self.outdate_images()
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
            let (chain, home) = (chain.clone(), self.home.root().to_owned());
            LoadError::Watermark { chain, home, source: Box::new(source) }.into()
        })
    }

    fn outdate_images(&self) -> Result<(), RollbackError> {
        let Signer::Standalone(judged) = &self.signer else { return Ok(()) };
        let watermarks = Watermarks::after_verdict(self.home);
        for (chain, key) in &judged.disk.served {
            watermarks.rewrite(chain, key)?;
        }
        record(judged)
    }

    /// `disk_is_never_restored` says nothing about a watermark that the operator has created.
    fn forget_proving_boot(&self) -> Result<(), LoadError> {
        match &self.signer {
            Signer::Member(member) => member.store(put_made_anew(Batch::new())),
            Signer::Standalone(_) => Ok(()),
        }
    }

    /// A member's count does not matter here: its state recovery raises it.
    fn count_above_every_copy(&self, chain: &ChainId, key: &KeyId) -> u64 {
        match &self.signer {
            Signer::Member(_) => 0,
            Signer::Standalone(judged) => judged.disk.count_above_every_copy(chain, key, now()),
        }
    }
}

fn record(judged: &Standalone) -> Result<(), RollbackError> {
    judged.record(&judged.disk.served, &judged.present_counts()?)
}

impl Member<'_> {
    /// Makes the next start ask the peers, even from an image of the disk as it is now.
    fn invalidate_proof(&self) -> Result<(), LoadError> {
        self.evidence.boot_records().try_for_each(BootRecord::disown)?;
        self.store(put_unproven(Batch::new()))
    }

    /// Writes a new tag to the disk and then the boot record, as a start does. It uses only the place
    /// of the last start, where the next one looks. A second place would go on proving this disk.
    fn prove(self) -> Result<(), KeepError> {
        let tag = Tag::draw()?;
        let mut store = IncarnationStore::new(self.state.clone(), self.incarnations);
        store.prove(&tag)?;
        let counts = Inventory::read(&self.home.watermarks())?.counts(store.seq());

        let mut boot_records = self.evidence.earlier.into_iter().chain(self.evidence.here);
        if let Some(first) = boot_records.next() {
            boot_records.try_for_each(|other| other.disown())?;
            if let Some(dir) = first.path().parent() {
                note_boot_record(self.home, dir)?;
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
