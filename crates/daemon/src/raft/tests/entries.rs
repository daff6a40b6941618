//! Tests of the entries in the Raft log.

use cosigner_core::types::{Algorithm, ChainId, Signature};
use cosigner_engine::protocol::{
    MAX_SIGN_BYTES, MAX_SIGNATURE_BYTES, SettledError, SettledSignature,
};

use super::settled;

#[test]
fn settled_signature_round_trips_through_json() {
    let entry = settled("chain-1", 7, 1);
    let record = serde_json::to_vec(&entry).unwrap();
    assert!(record.len() < 600, "{} bytes", record.len());
    assert_eq!(serde_json::from_slice::<SettledSignature>(&record).unwrap(), entry);
}

#[test]
fn largest_entry_fits_in_a_record_and_a_larger_one_is_refused() {
    let mut entry = settled(&"c".repeat(50), 7, 1);
    entry.sign_bytes = vec![0; MAX_SIGN_BYTES];
    entry.signature = Signature::new(Algorithm::Ed25519, vec![0; MAX_SIGNATURE_BYTES]);
    let record = serde_json::to_vec(&entry).unwrap();
    assert!(record.len() + 200 < cosigner_home::store::MAX_VALUE_BYTES);
    serde_json::from_slice::<SettledSignature>(&record).unwrap();

    entry.sign_bytes.push(0);
    let record = serde_json::to_vec(&entry).unwrap();
    assert!(serde_json::from_slice::<SettledSignature>(&record).is_err());
}

#[test]
fn hrs_requires_valid_sign_bytes_for_the_same_chain() {
    let entry = settled("chain-1", 7, 1);
    assert_eq!(entry.hrs().unwrap().height.get(), 7);
    let foreign = SettledSignature { chain: ChainId::new("chain-2").unwrap(), ..entry.clone() };
    assert!(matches!(foreign.hrs(), Err(SettledError::Chain { .. })));
    let garbage = SettledSignature { sign_bytes: vec![1, 2, 3], ..entry };
    assert!(matches!(garbage.hrs(), Err(SettledError::SignBytes(_))));
}
