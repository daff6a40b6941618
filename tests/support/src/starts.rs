//! Builds an engine's [`Start`] with the product's own decision logic, from values that a cosigner
//! could read at startup.
//!
//! The library's unit tests and the fuzzers include this file too.

#![allow(dead_code, unreachable_pub, missing_docs, reason = "each user takes another part")]

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::types::MemberId;
use cosigner_core::watermark::{BootId, BootRecordContent, Tag};
use cosigner_engine::signing::{DiskAtStart, Holders, Start, StopRecord};

const BOOT: BootId = BootId([1; 16]);
const TAG: Tag = Tag([2; 16]);

/// A start at which the boot record proves that the disk is current.
pub fn proven() -> Start {
    with_boot_record(BTreeSet::new(), false)
}

/// A start with a boot record that `state trust-disk` has written.
pub fn trusted(members: BTreeSet<MemberId>) -> Start {
    with_boot_record(members, true)
}

/// A start after a reboot, without a boot record. `is_lost` says that the signing state is missing
/// or damaged.
pub fn unproven(members: BTreeSet<MemberId>, is_lost: bool) -> Start {
    DiskAtStart { is_lost, ..DiskAtStart::default() }.start(&holders(members))
}

/// A start on the disk that a planned stop has left.
pub fn stopped(members: BTreeSet<MemberId>, record: StopRecord, has_boot_record: bool) -> Start {
    let boot_record = BootRecordContent::new(BOOT, TAG, BTreeMap::new());
    let disk = DiskAtStart {
        boot: Some(BOOT),
        current: Some(&boot_record).filter(|_| has_boot_record),
        tag: Some(TAG),
        stop_record: Some(record),
        ..DiskAtStart::default()
    };
    disk.start(&holders(members))
}

fn with_boot_record(members: BTreeSet<MemberId>, is_vouched_for: bool) -> Start {
    let boot_record = BootRecordContent::new(BOOT, TAG, BTreeMap::new());
    let disk = DiskAtStart {
        boot: Some(BOOT),
        current: Some(&boot_record),
        tag: Some(TAG),
        is_vouched_for,
        ..DiskAtStart::default()
    };
    disk.start(&holders(members))
}

fn holders(present: BTreeSet<MemberId>) -> Holders {
    Holders { me: MemberId::FIRST, present, others: BTreeSet::new(), is_unsettled: false }
}
