//! Gathers the evidence on whether the disk of a cosigner in a cluster was rolled back. A start
//! (`member_start`) and a command (`command`) both use it, and the core then reaches the verdict.
//!
//! The evidence has two sides. The disk has the watermark files and the [`StoredIncarnations`],
//! each with its write count, as well as the [tag](cosigner_core::watermark::Tag) of the previous
//! start and the results of earlier checks. The [`BootRecord`] in memory has the counts and the tag
//! that the disk should have. There are two boot records if their directory has changed since the
//! previous start.

use std::path::{Path, PathBuf};

use cosigner_core::state_current::{ContentHash, DiskAtStart};
use cosigner_core::types::CertificatePin;
use cosigner_core::watermark::{BootId, BootRecord, BootRecordError};
use cosigner_engine::log::info;

use super::error::RollbackError;
use super::inventory::Inventory;
use super::places::BootRecordPlaces;
use crate::directory::Home;
use crate::incarnation_store::StoredIncarnations;

/// A cosigner's watermark files and boot records. The boot records stay locked until this is
/// dropped.
pub(super) struct MemberEvidence {
    boot: Option<BootId>,
    pub(super) files: Inventory,
    /// The boot record in the directory that this process uses.
    pub(super) current: Option<BootRecord>,
    /// The boot record of the previous start, if that start used another directory.
    pub(super) previous: Option<BootRecord>,
}

impl MemberEvidence {
    /// Reads the evidence. Fails if this process could not invalidate the boot record of the
    /// previous start, because that record could later prove a rolled-back disk (I8).
    ///
    /// `name` is the member's original certificate, which identifies its boot records.
    pub(super) fn read(
        home: &Home,
        places: &BootRecordPlaces,
        name: CertificatePin,
    ) -> Result<Self, RollbackError> {
        let files = Inventory::read(&home.watermarks())?;
        if let Some(dir) = places.owned_by_another_user(home.machine()) {
            return Err(RollbackError::StartedByAnotherUser(dir.to_owned()));
        }

        let open_in = |dir: &Option<PathBuf>| {
            dir.as_ref().map_or(Ok(None), |dir| open_boot_record(home, dir, name))
        };
        Ok(Self {
            boot: home.machine().boot_id().ok(),
            files,
            current: open_in(&places.current)?,
            previous: open_in(&places.previous)?,
        })
    }

    /// Combines both sides into the input of the core's verdict. The fields that depend on the
    /// operator's settings keep their defaults.
    pub(super) fn disk(&self, incarnations: &StoredIncarnations) -> DiskAtStart<'_> {
        DiskAtStart {
            boot: self.boot,
            current: self.current.as_ref().and_then(BootRecord::content),
            previous: self.previous.as_ref().and_then(BootRecord::content),
            tag: incarnations.tag,
            writes: self.files.counts(incarnations.seq),
            is_lost: incarnations.lost,
            has_damaged: self.files.has_damaged(),
            has_recorded_rollback: incarnations.refuted,
            is_vouched_for: incarnations.trusted.is_some(),
            stop_record: incarnations.stop_record,
            waiting_record: incarnations.waiting_record,
            contents: ContentHash::new(&self.files.readable),
            ..DiskAtStart::default()
        }
    }

    /// Both boot records, the earlier one first.
    pub(super) fn boot_records(&self) -> impl Iterator<Item = &BootRecord> {
        self.previous.iter().chain(&self.current)
    }
}

/// Opens the boot record, or returns `None` if none can be kept. Fails if another process holds it:
/// this home is then a copy, and must not supersede the running process (I8).
pub(super) fn open_boot_record(
    home: &Home,
    dir: &Path,
    name: CertificatePin,
) -> Result<Option<BootRecord>, RollbackError> {
    let boot = home.machine().boot_id().map_err(|source| BootRecordError::NoBootId { source });
    match boot.and_then(|boot| BootRecord::open_in_boot(dir, &name.0, boot)) {
        Ok(boot_record) => Ok(Some(boot_record)),
        Err(error @ BootRecordError::InUse { .. }) => Err(RollbackError::Running(error)),
        Err(error) => {
            info!(why = %error, "cannot keep a boot record, so every start will run state recovery");
            Ok(None)
        }
    }
}
