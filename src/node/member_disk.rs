//! What commands ask of a member's disk while no process uses it, and how its operator vouches for it (I8).

use std::collections::BTreeMap;

use super::error::{KeepError, NodeError};
use super::watermark_files::Files;
use crate::home::{
    Home, IncarnationStore, StoredIncarnations, TakenState, note_boot_record, put_refuted,
    put_trusted,
};
use crate::store::{Batch, Store};
use crate::watermark::{BootId, BootRecord, BootRecordError, Tag, list};
use cosigner_core::state_current::DiskAtStart;

/// What the boot records say of a member's disk.
#[derive(Debug)]
pub enum MemberDisk {
    /// It has all that was written to it in this boot, and before.
    Current,
    /// It may have gone back in time: nothing in this boot proves it.
    Unknown,
    /// It has gone back in time.
    WentBack(String),
}

/// The boot records of a member, opened, and what is on its disk.
struct Opened<'t> {
    boot_records: Vec<BootRecord>,
    disk: BTreeMap<String, u64>,
    incarnations: &'t StoredIncarnations,
}

impl<'t> Opened<'t> {
    /// `None` for a node alone.
    fn of(home: &Home, taken: &'t TakenState) -> Result<Option<Self>, NodeError> {
        let Some((incarnations, (pin, places))) =
            taken.incarnations.as_ref().zip(taken.boot_record.as_ref())
        else {
            return Ok(None);
        };
        super::startup_check::check_same_user(places)?;
        let mut boot_records = Vec::new();
        for dir in places.all() {
            match BootRecord::open(dir, &pin.0) {
                Ok(boot_record) => boot_records.push(boot_record),
                Err(why @ BootRecordError::InUse { .. }) => return Err(NodeError::Running(why)),
                // There is no place for one.
                Err(_) => {}
            }
        }
        let disk = Files::read(&home.watermarks())?.sequences(incarnations.seq);
        Ok(Some(Self { boot_records, disk, incarnations }))
    }

    fn judge(&self) -> MemberDisk {
        if self.incarnations.refuted {
            return MemberDisk::WentBack(
                "a start or a command has found that it was put back, or that a copy of this home has run, and the others have not answered since"
                    .to_owned(),
            );
        }
        let mut boot_records = self.boot_records.iter().map(BootRecord::content);
        let disk = DiskAtStart {
            boot: BootId::present().ok(),
            here: boot_records.next().flatten(),
            earlier: boot_records.next().flatten(),
            tag: self.incarnations.tag,
            writes: self.disk.clone(),
            is_lost: self.incarnations.lost,
            ..DiskAtStart::default()
        };
        match disk.contradiction() {
            Some(why) => MemberDisk::WentBack(why.to_string()),
            None if disk.is_proven() => MemberDisk::Current,
            None => MemberDisk::Unknown,
        }
    }

    /// Writes a new tag to the disk, then the boot record of every file there, as a start does. Only where the last start had
    /// its own: the next one looks there, wherever it runs, and takes it over. Any other place would go on proving this disk.
    fn prove(self, home: &Home, state: &Store) -> Result<(), KeepError> {
        let tag = Tag::draw()?;
        let mut store = IncarnationStore::new(state.clone(), self.incarnations);
        store.prove(&tag)?;
        let disk = Files::read(&home.watermarks())?.sequences(store.seq());
        let mut boot_records = self.boot_records.into_iter();
        if let Some(first) = boot_records.next() {
            boot_records.try_for_each(|other| other.disown())?;
            if let Some(dir) = first.path().parent() {
                note_boot_record(home, dir)?;
            }
            first.begin(&tag, &disk)?;
        }
        Ok(())
    }
}

/// Whether a member's disk has all that this member has signed, as far as this machine knows. A node alone trusts its disk.
/// Fails if another process of this member runs, or its files cannot be read.
pub fn member_disk(home: &Home, taken: &TakenState) -> Result<MemberDisk, NodeError> {
    Ok(Opened::of(home, taken)?.map_or(MemberDisk::Current, |opened| opened.judge()))
}

/// Notes on a member's disk that it has gone back, as a start does: a reboot, or the writes of a command, would hide that (I8).
pub fn note_older_member(home: &Home, taken: &TakenState) -> Result<(), NodeError> {
    // A file that cannot be read looks like one that went back, and may be about to be repaired.
    let is_whole = list(&home.watermarks()).is_ok_and(|all| all.iter().all(Result::is_ok));
    let is_older = is_whole && matches!(member_disk(home, taken), Ok(MemberDisk::WentBack(_)));
    if let Some(state) = taken.state.as_ref().filter(|_| is_older) {
        state.commit_blocking(put_refuted(Batch::new())).map_err(KeepError::from)?;
    }
    Ok(())
}

/// Goes on proving a disk that was [`MemberDisk::Current`] until a command wrote to it.
pub fn keep_proof(home: &Home, taken: &TakenState) -> Result<(), NodeError> {
    let Some((opened, state)) = Opened::of(home, taken)?.zip(taken.state.as_ref()) else {
        return Ok(());
    };
    opened.prove(home, state).map_err(NodeError::from)
}

/// The operator vouches for this disk: the next start in this boot finds it proven, and an older copy of it refuted. That is
/// noted in memory, so that no image of the disk brings it back.
pub fn vouch_for_disk(home: &Home, taken: &TakenState) -> Result<MemberDisk, NodeError> {
    let Some((opened, state)) = Opened::of(home, taken)?.zip(taken.state.as_ref()) else {
        return Ok(MemberDisk::Current);
    };
    let judged = opened.judge();
    if matches!(judged, MemberDisk::WentBack(_)) || opened.boot_records.is_empty() {
        return Ok(judged);
    }
    let boot = BootId::present().map_err(KeepError::from)?;
    opened.prove(home, state)?;
    state.commit_blocking(put_trusted(Batch::new(), boot)).map_err(KeepError::from)?;
    Ok(MemberDisk::Current)
}
