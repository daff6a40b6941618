//! Detects a disk that was rolled back (restored from an older copy), and is the only source of
//! writable watermark files.
//!
//! Such a disk may have lost signatures, so it must not sign (invariant I8). Each watermark file
//! counts its writes. The [boot record](cosigner_core::watermark::BootRecord), which a restore does
//! not affect, keeps the same counts, and proves a matching disk to be current. A new write could
//! thus hide a rollback. A start and a command therefore take the same steps in the same order:
//!
//! 1. Read the evidence: the watermark files, the boot records, and what earlier verdicts recorded.
//! 2. Let `cosigner_core::state_current` reach the [`DiskVerdict`].
//! 3. Record a rollback on the disk, and invalidate every proof that the writes would outdate.
//! 4. Write.
//!
//! A start gets its [`Watermarks`] from [`MemberStart`] or [`start_standalone`], and a command
//! writes through [`StoppedDisk`]. `clippy.toml` forbids opening a watermark for writing elsewhere.
//!
//! The limits are in `docs/limits.md`. A restored snapshot that includes memory is not detected,
//! and neither is a standalone signer's disk that is restored across a reboot.

mod boot_record_writer;
mod command;
mod error;
mod history;
mod inventory;
mod member;
mod member_start;
mod notes;
mod places;
mod service_user;
mod standalone;
mod standalone_start;
mod start_count;
mod start_mark;
mod watermarks;

use cosigner_core::recovery::UnservedWatermark;
use cosigner_core::state_current::Start;

use crate::load::Loaded;

pub use boot_record_writer::BootRecordWriter;
pub use command::StoppedDisk;
pub use cosigner_core::state_current::DiskVerdict;
pub use error::{PersistError, RollbackError};
pub use history::history_of;
pub use member_start::{MemberStart, next_incarnation};
pub use places::BootRecordPlaces;
pub use service_user::ServiceUser;
pub use standalone::record_rollback;
pub use standalone_start::{leave_out_all, start_standalone};
pub use start_count::StartCount;
pub use watermarks::{Watermarks, WritableWatermark, create_first_watermarks};

/// The disk of a starting cosigner, after its verdict was recorded.
pub struct OpenDisk {
    /// Whether the cosigner may sign at once, or must ask its peers first.
    pub start: Start,
    pub watermarks: Watermarks,
    /// The watermarks of chains that are not in the settings.
    pub unconfigured_chains: Vec<UnservedWatermark>,
    pub boot_record: BootRecordWriter,
    /// Call [`BootRecordPlaces::save`] once the boot record has been written.
    pub places: BootRecordPlaces,
}

/// Fails as a start would if its disk or boot record is refused. No watermark and no boot record
/// changes. As in a start, the rollback of a standalone signer is noted on its disk.
pub fn check_disk_of(loaded: &Loaded) -> Result<(), RollbackError> {
    let Loaded { home, settings, membership, chains, .. } = loaded;
    match membership.as_ref().zip(settings.node.as_ref()) {
        Some((membership, node)) => MemberStart::check(home, node, membership, chains),
        None => standalone::check_disk(home, chains),
    }
}
