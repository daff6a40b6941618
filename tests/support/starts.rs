//! How an engine of a member starts, decided as a node decides it, from values that a start could have read.
//!
//! Included by the library's own tests and by the fuzzers, too.

#![allow(dead_code, unreachable_pub, missing_docs, reason = "each user takes another part")]

use std::collections::{BTreeMap, BTreeSet};

use cosigner::signing::{DiskAtStart, Holders, Start};
use cosigner::types::MemberId;
use cosigner::watermark::{BootId, BootRecordContent, Tag};

const BOOT: BootId = BootId([1; 16]);
const TAG: Tag = Tag([2; 16]);

/// The boot record proves the disk.
pub fn proven() -> Start {
    with_boot_record(BTreeSet::new(), false)
}

/// So it does, because `state trust-disk` has written it.
pub fn trusted(members: BTreeSet<MemberId>) -> Start {
    with_boot_record(members, true)
}

/// The machine was rebooted.
pub fn unproven(members: BTreeSet<MemberId>, is_lost: bool) -> Start {
    DiskAtStart { is_lost, ..DiskAtStart::default() }.start(&holders(members))
}

fn with_boot_record(members: BTreeSet<MemberId>, is_vouched_for: bool) -> Start {
    let boot_record = BootRecordContent::new(BOOT, TAG, BTreeMap::new());
    let (boot, here, tag) = (Some(BOOT), Some(&boot_record), Some(TAG));
    DiskAtStart { boot, here, tag, is_vouched_for, ..DiskAtStart::default() }
        .start(&holders(members))
}

fn holders(present: BTreeSet<MemberId>) -> Holders {
    Holders { me: MemberId::FIRST, present, others: BTreeSet::new(), is_unsettled: false }
}
