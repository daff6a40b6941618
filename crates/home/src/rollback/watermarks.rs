//! Opens watermark files for writing. `clippy.toml` forbids this everywhere else.
//!
//! Every write raises a file's write count, and so could hide a rollback. Write access is therefore
//! given only after the [verdict](crate::rollback::DiskVerdict) of the rollback check has been
//! recorded.
//!
//! If a file may be a stale copy, its write count jumps to the current time. Every earlier copy
//! then has a lower count, however often it was written. The
//! [boot record](cosigner_core::watermark::BootRecord) thus never accepts such a copy as current.
//! The exception is a file that is known to be stale: it keeps its low count, so that it is still
//! refused.
//!
//! Signing requires a [`Watermarked`] receipt, which shows that a record is on disk.

#![expect(clippy::disallowed_methods, reason = "a `Watermarks` exists only after a verdict")]
#![cfg_attr(not(test), deny(clippy::disallowed_types))]

use std::path::PathBuf;

use cosigner_core::added_key::FirstRecord;
use cosigner_core::recovery::UnservedWatermark;
use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::{
    BootRecordSlot, Fault, FileError, KeyEvent, Opened, ReadFile, Record, Repair, Transition,
    WatermarkFile, Watermarked, doubt_pause, list, sequence_at, transition,
};
use cosigner_engine::log::info;

use super::error::{PersistError, RollbackError};
use crate::directory::Home;
use crate::load::LoadedWatermark;

/// Write access to the watermarks of a home whose verdict has been recorded.
#[derive(Clone, Debug)]
pub struct Watermarks {
    home: Home,
    /// Whether a boot record matches every file.
    is_proven: bool,
    /// Whether these are a cluster member's files, and no start mark rules out a restore.
    may_be_restored: bool,
}

/// Creates the watermarks of a new home.
pub fn create_first_watermarks<'w>(
    home: &Home,
    watermarks: impl IntoIterator<Item = (&'w ChainId, &'w KeyId, &'w Record)>,
) -> Result<(), FileError> {
    let dir = Watermarks::for_new_home(home)?.home.watermarks();
    watermarks
        .into_iter()
        .try_for_each(|(chain, key, record)| WatermarkFile::create(&dir, chain, key, record))
}

impl Watermarks {
    /// Write access to files that may be stale copies.
    pub(super) fn after_verdict(home: &Home) -> Self {
        Self { home: home.clone(), is_proven: false, may_be_restored: false }
    }

    /// Makes [`Self::open`] drop the approval of each pause if the disk may be restored.
    pub(super) fn doubting_pauses(self, may_be_restored: bool) -> Self {
        Self { may_be_restored, ..self }
    }

    /// Write access to a home without watermarks, which has nothing that could have been rolled back.
    pub fn for_new_home(home: &Home) -> Result<Self, FileError> {
        let dir = home.watermarks();
        if !list(&dir)?.is_empty() {
            return Err(FileError { path: dir, fault: Fault::Exists });
        }
        Ok(Self::after_verdict(home))
    }

    /// Write access to files that match a boot record.
    pub(super) fn for_proven_disk(home: &Home) -> Self {
        Self { is_proven: true, ..Self::after_verdict(home) }
    }

    /// Opens the file of a configured chain, and returns its record and the receipt for it. A
    /// damaged or missing file has no receipt, and gets its record from state recovery (I2).
    pub fn open(
        &self,
        chain: &ChainId,
        key: KeyId,
        loaded: LoadedWatermark,
    ) -> Result<(WritableWatermark, Option<Record>, Option<Watermarked>), FileError> {
        let (state, record, receipt) = match loaded {
            LoadedWatermark::Intact(file) => {
                let (mut file, record, mut receipt) =
                    self.open_for_writing(file, !self.is_proven)?;
                if let Some(doubted) = self.doubt(&record) {
                    receipt = file.commit(&doubted)?;
                }
                let record = file.record().clone();
                (FileState::Open(Box::new(file)), Some(record), Some(receipt))
            }
            LoadedWatermark::Damaged { best, repair } => {
                (FileState::Damaged(repair), best.as_ref().map(without_approval), None)
            }
            LoadedWatermark::Absent => {
                let chain = chain.clone();
                (FileState::Absent { chain, key }, None, None)
            }
        };

        Ok((WritableWatermark { home: self.home.clone(), state: Some(state) }, record, receipt))
    }

    /// Drops a pause's approval from a file that may have missed a resume. The peers pass it back,
    /// unless too few of them hold it. The pause must then page.
    fn doubt(&self, record: &Record) -> Option<Transition> {
        let is_approved = record.ledger().pause_approval.is_some();
        (self.may_be_restored && is_approved).then(|| doubt_pause(record))
    }

    /// Applies [`Self::doubt`] to the file of an unconfigured chain, which peers are also told about.
    pub(super) fn doubt_unconfigured(&self, file: &mut UnservedWatermark) -> Result<(), FileError> {
        if let Some(doubted) = self.doubt(&file.record) {
            self.commit(&file.chain, &file.key, &doubted)?;
            file.record = doubted.record().clone();
        }
        Ok(())
    }

    /// Creates a file. Its count starts at the current time, so that another cosigner's file does
    /// not match this cosigner's boot record.
    pub fn create(
        &self,
        chain: &ChainId,
        key: &KeyId,
        first: &FirstRecord,
    ) -> Result<(), FileError> {
        self.create_after(chain, key, first.record(), sequence_at(self.home.now()))
    }

    /// Changes a file that is not open.
    pub fn commit(&self, chain: &ChainId, key: &KeyId, next: &Transition) -> Result<(), FileError> {
        let (mut file, ..) = WatermarkFile::open(&self.home.watermarks(), chain, key)?;
        file.commit(next).map(drop)
    }

    /// Stores what state recovery has found for an unconfigured chain.
    pub fn store_recovered(
        &self,
        chain: &ChainId,
        key: &KeyId,
        recovered: &Transition,
    ) -> Result<(), PersistError> {
        let next = |local: Option<&Record>, is_damaged| {
            transition(
                local,
                KeyEvent::StoreUnserved { learnt: recovered, is_damaged },
                self.home.now(),
            )
        };

        match WatermarkFile::open_for_recovery(&self.home.watermarks(), chain, key) {
            Ok(Opened::Whole(file)) => {
                let (mut file, local, _) = self.open_for_writing(file, true)?;
                file.commit(&next(Some(&local), false)?)?;
            }
            Ok(Opened::Damaged { best, mend: repair }) => {
                let best = best.as_ref().map(without_approval);
                repair.commit(&next(best.as_ref(), true)?, sequence_at(self.home.now()))?;
            }
            Err(FileError { fault: Fault::Missing, .. }) => {
                self.create_after(chain, key, recovered.record(), sequence_at(self.home.now()))?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Deactivates ("leaves out") the key of an unconfigured chain, because another signer may use
    /// it from now on. A file that is known to be stale keeps its low count, and so stays stale.
    pub(super) fn leave_out(
        &self,
        unconfigured: &mut UnservedWatermark,
        is_stale: bool,
    ) -> Result<(), RollbackError> {
        let UnservedWatermark { chain, key, .. } = &*unconfigured;
        info!(
            %chain,
            "the chain is not in cosigner.toml, so it is marked as handed over to another signer"
        );

        let file = WatermarkFile::read(&self.home.watermarks(), chain, key)?;
        let (mut file, record, _) = self.open_for_writing(file, !is_stale)?;
        let next = transition(Some(&record), KeyEvent::LeaveOut, self.home.now());
        file.commit(&next.map_err(RollbackError::persist)?)?;
        unconfigured.record = file.record().clone();
        Ok(())
    }

    /// Rewrites a file, if it exists, so that every earlier copy has a lower count. The count must
    /// not jump to the current time. Another Unix user may own a boot record with a higher count,
    /// which this process cannot read, and a jump would hide the rollback from that record.
    pub(super) fn rewrite(&self, chain: &ChainId, key: &KeyId) -> Result<(), FileError> {
        match WatermarkFile::read(&self.home.watermarks(), chain, key) {
            Err(FileError { fault: Fault::Missing, .. }) => Ok(()),
            file => file?.begin().map(drop),
        }
    }

    /// Opening counts as a write. With `jump_count_to_now`, the count also jumps to the current time.
    fn open_for_writing(
        &self,
        file: ReadFile,
        jump_count_to_now: bool,
    ) -> Result<(WatermarkFile, Record, Watermarked), FileError> {
        if jump_count_to_now { file.begin_after(self.home.now()) } else { file.begin() }
    }

    /// Creates a file whose write count continues from `count`.
    pub(super) fn create_after(
        &self,
        chain: &ChainId,
        key: &KeyId,
        record: &Record,
        count: u64,
    ) -> Result<(), FileError> {
        WatermarkFile::create_after(&self.home.watermarks(), chain, key, record, count)
    }

    pub(super) fn replace(
        &self,
        chain: &ChainId,
        key: &KeyId,
        next: &Transition,
        count: u64,
    ) -> Result<(), FileError> {
        WatermarkFile::replace(&self.home.watermarks(), chain, key, next, count)
    }
}

/// The readable copy in a damaged file may predate a resume.
fn without_approval(record: &Record) -> Record {
    doubt_pause(record).record().clone()
}

/// The watermark file of a configured chain.
pub struct WritableWatermark {
    home: Home,
    /// `None` after a failed repair or creation.
    state: Option<FileState>,
}

enum FileState {
    Open(Box<WatermarkFile>),
    /// Repaired by the first write, which is the result of state recovery.
    Damaged(Repair),
    /// Created by the first write, which is the result of state recovery.
    Absent {
        chain: ChainId,
        key: KeyId,
    },
}

impl WritableWatermark {
    /// Writes a record, which is durable when this returns. After a failure, every later write
    /// fails.
    pub fn commit(&mut self, transition: &Transition) -> Result<Watermarked, FileError> {
        let (file, receipt) = match self.state.take() {
            Some(FileState::Open(mut file)) => {
                let written = file.commit(transition);
                self.state = Some(FileState::Open(file));
                return written;
            }
            Some(FileState::Damaged(repair)) => {
                repair.commit(transition, sequence_at(self.home.now()))?
            }
            Some(FileState::Absent { chain, key }) => {
                let (dir, record) = (self.home.watermarks(), transition.record());
                let count = sequence_at(self.home.now());
                WatermarkFile::create_after(&dir, &chain, &key, record, count)?;
                let (file, _, receipt) = WatermarkFile::open(&dir, &chain, &key)?;
                (file, receipt)
            }
            None => return Err(poisoned()),
        };

        self.state = Some(FileState::Open(Box::new(file)));
        Ok(receipt)
    }

    /// Attaches the file's boot record slot, which counts every write from now on.
    pub fn prove(&mut self, slot: BootRecordSlot) -> Result<(), FileError> {
        match &mut self.state {
            Some(FileState::Open(file)) => file.prove(slot),
            // The file was never written, so the disk cannot be known to be current.
            _ => Err(poisoned()),
        }
    }
}

fn poisoned() -> FileError {
    FileError { path: PathBuf::new(), fault: Fault::Poisoned }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use cosigner_core::privval::{Fields, Vote, VoteKind};
    use cosigner_core::types::{Height, Round, Threshold, Timestamp, UnixMillis};
    use cosigner_core::watermark::{InactiveReason, Mark, Reports, SLOT_BYTES, file_name, peek};

    use super::*;

    fn watermarks_dir() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let dir = Home::new(root.path()).watermarks();
        fs::create_dir_all(&dir).unwrap();
        (root, dir)
    }

    fn watermarks(dir: &Path) -> Watermarks {
        Watermarks::after_verdict(&Home::new(dir.ancestors().nth(2).unwrap()))
    }

    #[test]
    fn a_first_watermark_is_not_created_beside_another() {
        let (_root, dir) = watermarks_dir();
        let home = Home::new(&dir);
        fs::create_dir_all(home.watermarks()).unwrap();
        let create = |name| {
            let chain = ChainId::new(name).unwrap();
            create_first_watermarks(&home, [(&chain, &KeyId::from_bytes([8; 32]), &record_at(5))])
        };
        create("a-1").unwrap();
        assert!(matches!(create("b-1").unwrap_err().fault, Fault::Exists));
    }

    fn record_at(height: i64) -> Record {
        let vote = Vote {
            kind: VoteKind::Prevote,
            height: Height::new(height).unwrap(),
            round: Round::new(0).unwrap(),
            block_id: None,
            timestamp: Timestamp::new(1, 0).unwrap(),
        };
        Record::at_mark(Mark::signed(Fields::Vote(vote)), UnixMillis(1))
    }

    /// The result of a state recovery in which no peer knows more than `record`.
    fn recovered(record: &Record) -> Transition {
        let reports = Reports {
            peer_reports: &[],
            threshold: Threshold::new(2, 3).unwrap(),
            min_generation: 0,
        };
        transition(Some(record), KeyEvent::RecoverUnserved(reports), UnixMillis(1)).unwrap()
    }

    #[test]
    fn repaired_unconfigured_watermark_keeps_the_recovered_limits() {
        let chain = ChainId::new("dormant-1").unwrap();
        let key = KeyId::from_bytes([8; 32]);
        let found = record_at(9).with_ceiling(Height::new(70).ok()).with_min_generation(3);
        for damage in [vec![], vec![0; SLOT_BYTES * 2]] {
            let (_root, dir) = watermarks_dir();
            WatermarkFile::create(&dir, &chain, &key, &record_at(5)).unwrap();
            fs::write(dir.join(file_name(&chain, &key)), damage).unwrap();
            watermarks(&dir).store_recovered(&chain, &key, &recovered(&found)).unwrap();
            let record = peek(&dir, &chain, &key).unwrap().record;
            assert_eq!(
                (record.configured_ceiling(), record.min_generation()),
                (found.configured_ceiling(), 3)
            );
            assert_eq!(record.inactive_reason(), Some(InactiveReason::LeftOut));
        }
    }

    #[test]
    fn damaged_watermark_loses_the_approval_of_its_pause() {
        let chain = ChainId::new("dormant-1").unwrap();
        let key = KeyId::from_bytes([8; 32]);
        let pause = KeyEvent::SetCeiling(Height::new(70).ok());
        let paused = transition(Some(&record_at(5)), pause, UnixMillis(1)).unwrap();
        let approval = |record: &Record| record.ledger().pause_approval;
        assert!(approval(paused.record()).is_some());

        let (_root, dir) = watermarks_dir();
        let path = dir.join(file_name(&chain, &key));
        WatermarkFile::create(&dir, &chain, &key, paused.record()).unwrap();
        let mut content = fs::read(&path).unwrap();
        content[100] ^= 1;
        fs::write(&path, content).unwrap();

        let opened = WatermarkFile::open_for_recovery(&dir, &chain, &key).unwrap();
        let Opened::Damaged { best, mend: repair } = opened else { panic!("not damaged") };
        let loaded = LoadedWatermark::Damaged { best, repair };
        let (_, served, _) = watermarks(&dir).open(&chain, key, loaded).unwrap();

        watermarks(&dir).store_recovered(&chain, &key, &recovered(&record_at(4))).unwrap();
        for record in [served.unwrap(), peek(&dir, &chain, &key).unwrap().record] {
            assert_eq!(
                (record.configured_ceiling(), approval(&record)),
                (Height::new(70).ok(), None)
            );
        }
    }

    #[test]
    fn state_recovery_never_lowers_an_unconfigured_chain_watermark() {
        let chain = ChainId::new("dormant-1").unwrap();
        let key = KeyId::from_bytes([8; 32]);
        for case in ["missing", "intact", "one slot damaged", "empty"] {
            for (local, found) in [(5, 9), (9, 5), (9, 9)] {
                let (_root, dir) = watermarks_dir();
                let path = dir.join(file_name(&chain, &key));
                if case != "missing" {
                    WatermarkFile::create(&dir, &chain, &key, &record_at(local)).unwrap();
                    let mut content = fs::read(&path).unwrap();
                    assert_eq!(content.len(), SLOT_BYTES * 2);
                    match case {
                        "one slot damaged" => content[100] ^= 1,
                        "empty" => content.clear(),
                        _ => {}
                    }
                    fs::write(&path, content).unwrap();
                }
                watermarks(&dir)
                    .store_recovered(&chain, &key, &recovered(&record_at(found)))
                    .unwrap();
                let own_can_be_read = case == "intact" || case == "one slot damaged";
                let expected = if own_can_be_read { local.max(found) } else { found };
                assert_eq!(
                    peek(&dir, &chain, &key).unwrap().record.hrs(),
                    record_at(expected).hrs()
                );
            }
        }
    }
}
