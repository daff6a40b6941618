//! Tests the decisions about whether a disk is current.
//!
//! A cosigner whose boot record does not prove its disk recovers its state from its peers. It need
//! not wait for them if the operator vouches for the disk.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ContentHash, DiskAtStart, Holders, INCARNATIONS, PlannedStop, Start, StateCurrent, StopRecord,
    WaitingRecord, WaitingStart,
};
use crate::key::{ChainKey, WholeKeyInfo};
use crate::protocol::KnownSigners;
use crate::types::{ChainId, Incarnation, MemberId, PublicKey, SetupHash, Threshold};
use crate::watermark::{BootId, BootRecordContent, Tag};

const BOOT: BootId = BootId([1; 16]);
const TAG: Tag = Tag([2; 16]);

fn members(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<MemberId> {
    numbers.into_iter().map(|number| MemberId::new(number).unwrap()).collect()
}

fn writes(watermark: u64) -> BTreeMap<String, u64> {
    [("watermark".to_owned(), watermark), (INCARNATIONS.to_owned(), 3)].into()
}

fn three_holders() -> Holders {
    Holders {
        me: MemberId::FIRST,
        present: members(1..=3),
        others: members([]),
        is_unsettled: false,
    }
}

/// How a cosigner starts if its disk matches its boot record, apart from `change`.
fn start(change: impl FnOnce(&mut DiskAtStart<'_>)) -> &'static str {
    let boot_record = BootRecordContent::new(BOOT, TAG, writes(100));
    let boot = Some(BOOT);
    let current = Some(&boot_record);
    let tag = Some(TAG);
    let mut disk =
        DiskAtStart { boot, current, tag, writes: writes(100), ..DiskAtStart::default() };

    change(&mut disk);
    match disk.start(&three_holders()) {
        Start::StateCurrent(_) => "signs",
        Start::StateRecovery(plan) => match (plan.planned_stop(), plan.is_operator_trusted()) {
            (None, false) => "recovers",
            (None, true) => "recovers without waiting",
            (Some(_), false) => "resumes",
            (Some(_), true) => "resumes without waiting",
        },
    }
}

#[test]
fn only_a_boot_record_matching_the_whole_disk_proves_it_current() {
    assert_eq!(start(|_| {}), "signs");
    assert_eq!(
        start(|disk| disk.writes = writes(101)),
        "signs",
        "killed between disk and boot record"
    );
    assert_eq!(
        start(|disk| disk.previous = disk.current.take()),
        "signs",
        "the boot record directory has changed"
    );
    assert_eq!(start(|disk| disk.writes = writes(99)), "recovers");
    assert_eq!(start(|disk| disk.writes = writes(1000)), "recovers", "the file of another member");
    assert_eq!(start(|disk| disk.current = None), "recovers");
    assert_eq!(start(|disk| disk.tag = None), "recovers");
    assert_eq!(start(|disk| disk.boot = Some(BootId([9; 16]))), "recovers");
    assert_eq!(start(|disk| disk.is_lost = true), "recovers");
}

#[test]
fn recovery_knows_that_its_disk_was_rolled_back() {
    let plan = |has_recorded_rollback| {
        let disk = DiskAtStart { has_recorded_rollback, ..DiskAtStart::default() };
        let Start::StateRecovery(plan) = disk.start(&three_holders()) else { panic!("proven") };
        plan
    };
    assert!(plan(true).is_rolled_back && !plan(false).is_rolled_back);

    let own = Incarnation { number: 7, id: [0; 16] };
    let recovery = crate::recovery::Recovery::new(MemberId::FIRST, plan(false), own, None);
    assert!(recovery.retry_plan().is_rolled_back, "a peer knows a later incarnation");
}

#[test]
fn operator_override_requires_its_boot_record() {
    assert_eq!(start(|disk| disk.is_vouched_for = true), "recovers without waiting");
    assert_eq!(start(|disk| (disk.is_vouched_for, disk.current) = (true, None)), "recovers");
}

/// The number of answers that the recovery of an unproven disk needs.
fn needed(is_replacement: bool, holders: &Holders) -> usize {
    match (DiskAtStart { is_replacement, ..DiskAtStart::default() }).start(holders) {
        Start::StateRecovery(plan) => plan.needed,
        Start::StateCurrent(_) => panic!("expected a state recovery"),
    }
}

#[test]
fn all_share_holders_must_answer_during_a_membership_change() {
    let five = || Holders { present: members(1..=5), others: members(1..=5), ..three_holders() };
    assert_eq!(needed(false, &five()), 3);
    assert_eq!(needed(false, &Holders { is_unsettled: true, ..five() }), 4);
    assert_eq!(needed(false, &Holders { others: members([6]), ..five() }), 5);
}

#[test]
fn replacement_cosigner_needs_answers_from_a_majority() {
    let needed_for = |n| needed(true, &Holders { present: members(1..=n), ..three_holders() });
    assert_eq!([2, 3, 4, 5, 6].map(needed_for), [1, 2, 3, 3, 4]);
}

#[test]
fn standalone_signer_receipt_does_not_cover_a_cluster_key() {
    let key = |n: u16| {
        let public = ed25519_dalek::SigningKey::from_bytes(&[1; 32]).verifying_key();
        let info = WholeKeyInfo {
            chain: ChainId::new("c").unwrap(),
            public_key: PublicKey::ed25519(public.to_bytes()),
            approvals: Threshold::majority(n).unwrap(),
            setup: SetupHash([0; 32]),
            members: members(1..=n.into()),
            message_limit: None,
        };
        ChainKey::whole(info).unwrap()
    };

    let receipt = StateCurrent::standalone([], &BTreeMap::new(), &BTreeMap::new()).unwrap();
    assert!(receipt.covers(&key(1)));
    assert!(!receipt.covers(&key(3)));
}

#[test]
fn receipt_of_an_earlier_write_does_not_complete_recovery() {
    use super::Adoption;
    use crate::types::{KeyId, UnixMillis};
    use crate::watermark::{Record, WatermarkFile};

    let dir = tempfile::tempdir().unwrap();
    let chain = ChainId::new("c").unwrap();
    let key = KeyId::from_bytes([1; 32]);
    let record = Record::never_signed(UnixMillis(1));
    WatermarkFile::create(dir.path(), &chain, &key, &record).unwrap();
    let (mut file, _, earlier) = WatermarkFile::open(dir.path(), &chain, &key).unwrap();
    let mut adoption = Adoption { writing: [(chain, earlier.seq())].into(), is_storing: false };

    adoption.written(&earlier);
    assert!(adoption.complete().is_none());
    adoption.written(&file.write(&record).unwrap());
    assert!(adoption.complete().is_some());
}

#[test]
fn a_recorded_rollback_outweighs_a_boot_record_and_the_operator() {
    fn rebooted(disk: &mut DiskAtStart<'_>) {
        (disk.current, disk.never_restored_since) = (None, Some(BootId([9; 16])));
    }
    assert_eq!(start(|disk| disk.has_recorded_rollback = true), "recovers");
    assert_eq!(
        start(|disk| (disk.has_recorded_rollback, disk.is_vouched_for) = (true, true)),
        "recovers"
    );

    assert_eq!(start(rebooted), "recovers without waiting");
    let rebooted_after_a_rollback = |disk: &mut DiskAtStart<'_>| {
        rebooted(disk);
        disk.has_recorded_rollback = true;
    };
    assert_eq!(start(rebooted_after_a_rollback), "recovers");
}

/// The record of a stop of cosigner 1 at which only cosigner 2 was online.
fn stop_record() -> Option<StopRecord> {
    let signers = KnownSigners { members: members(1..=3), ..KnownSigners::default() };
    let incarnation = Incarnation { number: 4, id: [5; 16] };
    let stop = PlannedStop::new(incarnation, &signers, &members([2]), &members([2]));
    Some(stop.unwrap().record(&writes(100)))
}

#[test]
fn boot_record_alone_does_not_continue_a_stopped_incarnation() {
    assert_eq!(start(|disk| disk.stop_record = stop_record()), "resumes");

    let never_restored =
        start(|disk| (disk.stop_record, disk.never_restored_since) = (stop_record(), Some(BOOT)));
    assert_eq!(never_restored, "resumes without waiting");
}

#[test]
fn stop_record_does_not_apply_to_a_disk_that_the_operator_vouches_for() {
    let vouched = start(|disk| (disk.stop_record, disk.is_vouched_for) = (stop_record(), true));
    assert_eq!(vouched, "recovers without waiting");
}

#[test]
fn stop_record_applies_only_to_the_intact_disk_that_it_was_written_on() {
    fn rebooted(disk: &mut DiskAtStart<'_>) {
        (disk.stop_record, disk.current) = (stop_record(), None);
    }
    let changes: [fn(&mut DiskAtStart<'_>); 7] = [
        |disk| disk.writes = writes(99),
        |disk| disk.writes = writes(101),
        |disk| disk.writes.extend([("another".to_owned(), 1)]),
        |disk| disk.tag = None,
        |disk| disk.is_lost = true,
        |disk| disk.has_damaged = true,
        |disk| disk.has_recorded_rollback = true,
    ];

    assert_eq!(start(rebooted), "resumes");
    for (index, change) in changes.into_iter().enumerate() {
        let outcome = start(|disk| {
            rebooted(disk);
            change(disk);
        });
        assert_eq!(outcome, "recovers", "change {index}");
    }
}

#[test]
fn stop_record_survives_its_encoding() {
    let bytes = stop_record().unwrap().to_bytes();
    assert_eq!(StopRecord::from_bytes(&bytes), stop_record());
    assert_eq!(StopRecord::from_bytes(&bytes[1..]), None);
}

/// What a start after a planned stop stores, if its disk matches its boot record apart from
/// `change`. `previous` is the start before it, if that was already waiting.
fn wait(
    previous: Option<WaitingStart>,
    change: impl FnOnce(&mut DiskAtStart<'_>),
) -> Option<WaitingStart> {
    let mut waiting = None;
    let outcome = start(|disk| {
        match previous {
            Some(start) => {
                disk.waiting_record = WaitingRecord::from_bytes(&start.record.to_bytes())
            }
            None => disk.stop_record = stop_record(),
        }
        change(disk);
        waiting = disk.waiting_start(disk.start(&three_holders()));
    });
    assert_ne!(outcome, "signs");
    waiting
}

fn restart(_: &mut DiskAtStart<'_>) {}

fn reboot(disk: &mut DiskAtStart<'_>) {
    disk.current = None;
}

#[test]
fn waiting_incarnation_continues_only_with_its_boot_record() {
    let kept = |start: Option<WaitingStart>| start.map(|it| (it.keeps_incarnation, it.kept_tag));
    assert_eq!(kept(wait(None, restart)), Some((false, Some(TAG))));
    assert_eq!(kept(wait(None, reboot)), Some((false, None)));

    let first = wait(None, reboot);
    assert_eq!(kept(wait(first, restart)), Some((true, Some(TAG))));
    assert_eq!(kept(wait(first, reboot)), Some((false, None)));
    assert_eq!(kept(wait(first, |disk| disk.tag = Some(Tag([9; 16])))), Some((false, None)));
    assert_eq!(kept(wait(first, |disk| disk.writes = writes(99))), None);
}

#[test]
fn restored_disk_is_ruled_out_only_if_every_waiting_start_had_a_boot_record() {
    let is_ruled_out = |starts: [fn(&mut DiskAtStart<'_>); 3]| {
        starts.into_iter().fold(None, wait).unwrap().record.resumption.has_boot_record
    };
    assert!(is_ruled_out([restart, restart, restart]));
    assert!(!is_ruled_out([reboot, restart, restart]));
    assert!(!is_ruled_out([restart, reboot, restart]));
}

#[test]
fn waiting_record_survives_a_reboot_only_with_the_same_watermarks() {
    use crate::types::{KeyId, UnixMillis};
    use crate::watermark::{Record, Stored};

    let hash = |seq, time| {
        let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
        ContentHash::new(&[Stored {
            chain,
            key,
            seq,
            record: Record::never_signed(UnixMillis(time)),
        }])
    };
    let first = wait(None, |disk| disk.contents = hash(1, 1));
    assert!(wait(first, |disk| (disk.current, disk.contents) = (None, hash(9, 1))).is_some());
    assert!(wait(first, |disk| (disk.current, disk.contents) = (None, hash(1, 2))).is_none());
    assert!(wait(first, |disk| disk.contents = hash(2, 2)).is_some(), "killed while adopting");
}

#[test]
fn waiting_record_survives_the_end_of_a_pause_approval() {
    use crate::types::{Height, KeyId, UnixMillis};
    use crate::watermark::{KeyEvent, Record, Stored, doubt_pause, transition};

    let hash = |record: &Record| {
        let (chain, key) = (ChainId::new("c").unwrap(), KeyId::from_bytes([1; 32]));
        ContentHash::new(&[Stored { chain, key, seq: 1, record: record.clone() }])
    };
    let active = Record::never_signed(UnixMillis(1));
    let pause = KeyEvent::SetCeiling(Height::new(9).ok());
    let paused = transition(Some(&active), pause, UnixMillis(1)).unwrap().record().clone();
    let doubted = doubt_pause(&paused).record().clone();

    assert_ne!(paused, doubted);
    assert_eq!(hash(&paused), hash(&doubted));
    assert_ne!(hash(&paused), hash(&active));
}

#[test]
fn waiting_disk_is_trusted_only_if_the_setting_has_applied_to_every_start() {
    fn set(disk: &mut DiskAtStart<'_>) {
        disk.never_restored_since = Some(BootId([9; 16]));
    }
    let is_trusted = |starts: [fn(&mut DiskAtStart<'_>); 2]| {
        starts.into_iter().fold(None, wait).unwrap().record.is_operator_trusted
    };
    assert!(is_trusted([set, set]));
    assert!(!is_trusted([set, restart]));
    assert!(!is_trusted([reboot, set]));
}
