//! Reads the evidence about the disk of a cluster member.

use std::path::{Path, PathBuf};

use cosigner_core::state_current::DiskAtStart;
use tracing::info;

use super::error::RollbackError;
use super::inventory::Inventory;
use super::places::BootRecordPlaces;
use crate::home::{Home, StoredIncarnations};
use crate::types::CertificatePin;
use crate::watermark::{BootId, BootRecord, BootRecordError};

/// A member's watermark files and boot records. The boot records stay locked until this is dropped.
pub(super) struct MemberEvidence {
    pub(super) files: Inventory,
    /// The boot record in the place of this process.
    pub(super) here: Option<BootRecord>,
    /// That of the last start, if it was in another place.
    pub(super) earlier: Option<BootRecord>,
}

impl MemberEvidence {
    /// Refuses unless this process can invalidate the boot record of the last start (I8).
    pub(super) fn read(
        home: &Home,
        places: &BootRecordPlaces,
        name: CertificatePin,
    ) -> Result<Self, RollbackError> {
        let files = Inventory::read(&home.watermarks())?;
        if let Some(dir) = places.of_another_user() {
            return Err(RollbackError::StartedByAnotherUser(dir.to_owned()));
        }

        let open_in = |dir: &Option<PathBuf>| dir.as_ref().map_or(Ok(None), |dir| open(dir, name));
        Ok(Self { files, here: open_in(&places.present)?, earlier: open_in(&places.earlier)? })
    }

    /// The evidence as the core judges it, without the operator's settings.
    pub(super) fn disk(&self, incarnations: &StoredIncarnations) -> DiskAtStart<'_> {
        DiskAtStart {
            boot: BootId::present().ok(),
            here: self.here.as_ref().and_then(BootRecord::content),
            earlier: self.earlier.as_ref().and_then(BootRecord::content),
            tag: incarnations.tag,
            writes: self.files.counts(incarnations.seq),
            is_lost: incarnations.lost,
            has_damaged: self.files.has_damaged(),
            is_refuted: incarnations.refuted,
            is_vouched_for: incarnations.trusted.is_some(),
            ..DiskAtStart::default()
        }
    }

    /// Both boot records, the earlier one first.
    pub(super) fn boot_records(&self) -> impl Iterator<Item = &BootRecord> {
        self.earlier.iter().chain(&self.here)
    }
}

/// Opens the boot record, if one can be kept. Refuses if another process holds it: this home is
/// then a copy, and must not supersede the process that runs (I8).
pub(super) fn open(dir: &Path, name: CertificatePin) -> Result<Option<BootRecord>, RollbackError> {
    match BootRecord::open(dir, &name.0) {
        Ok(boot_record) => Ok(Some(boot_record)),
        Err(why @ BootRecordError::InUse { .. }) => Err(RollbackError::Running(why)),
        Err(why) => {
            info!(%why, "cannot keep a boot record, so every start will run state recovery");
            Ok(None)
        }
    }
}
