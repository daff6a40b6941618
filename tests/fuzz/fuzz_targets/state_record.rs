//! Fuzzes the records beside the watermark: stop records, waiting records, boot records, the votes
//! that the chain check has seen, and a watermark record with its ledger, as a peer sends it.
//! Accepted records must round-trip.

use cosigner::watermark::Stored;
use cosigner_core::state_current::{StopRecord, WaitingRecord};
use cosigner_core::watermark::fuzz_boot_record;
use cosigner_home::directory::StoredVotes;
use sha2::{Digest as _, Sha256};

// `core/src/watermark/slot.rs` has the format of a watermark record.
const BODY_BYTES: usize = 480;
const LEDGER_OFFSET: usize = 1024;

fn check_stop(bytes: &[u8]) {
    if let Some(record) = StopRecord::from_bytes(bytes) {
        assert_eq!(record.to_bytes(), bytes);
        assert!(record.confirmers().len() <= 15);
    }
    if let Some(record) = WaitingRecord::from_bytes(bytes) {
        assert_eq!(WaitingRecord::from_bytes(&record.to_bytes()), Some(record));
        assert_eq!(StopRecord::from_bytes(bytes), None);
    }
}

fn check_seen_votes(json: &[u8]) {
    let Ok(votes) = serde_json::from_slice::<StoredVotes>(json) else { return };
    let written = serde_json::to_vec(&votes).unwrap();
    let again: StoredVotes = serde_json::from_slice(&written).unwrap();
    assert_eq!(again.highest(), votes.highest());
    assert_eq!(serde_json::to_vec(&again).unwrap(), written);
}

/// `bytes` are a record's body and then its ledger. Both get valid checksums.
fn check_peer_record(bytes: &[u8]) {
    let Some((body, ledger)) = bytes.split_at_checked(BODY_BYTES) else { return };
    let checksum = Sha256::digest(body);
    let mut sent = [body, checksum.as_slice()].concat();
    sent.resize(LEDGER_OFFSET, 0);
    sent.extend(Sha256::new_with_prefix(checksum).chain_update(ledger).finalize());
    sent.extend(ledger);

    // Whatever a cosigner accepts, it must be able to store.
    let Some(stored) = Stored::from_peer_bytes(&sent) else { return };
    assert_eq!(Stored::from_peer_bytes(&stored.to_full_bytes().unwrap()), Some(stored));
}

/// The first byte selects what the rest is: a stop or waiting record (`s`), a boot record without
/// its checksums (`b`), seen votes (`v`) or a peer's watermark record (`p`).
pub fn run(input: &[u8]) {
    match input.split_first() {
        Some((b's', bytes)) => check_stop(bytes),
        Some((b'b', bodies)) => fuzz_boot_record(bodies),
        Some((b'v', json)) => check_seen_votes(json),
        Some((b'p', bytes)) => check_peer_record(bytes),
        _ => {}
    }
}
