//! Tests of storing shares and of comparing the member list with the seal.

use std::collections::BTreeSet;

use cosigner_core::types::{Algorithm, CertificatePin, Member};

use super::*;

pub(super) fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

pub(super) fn chain() -> ChainId {
    ChainId::new("cosmoshub-4").unwrap()
}

/// Tests search files for these bytes, so they must not look like a byte and the padding after it.
pub(super) fn share(number: u8) -> KeyShare {
    let mut bytes = [0x0a; 32];
    bytes[0] = number;
    KeyShare::from_bytes(Algorithm::Ed25519, &bytes).unwrap()
}

fn members() -> Vec<Member> {
    let member = |n: u8| Member {
        id: id(u64::from(n)),
        address: format!("10.0.0.{n}:2222"),
        certificate: CertificatePin([n; 32]),
    };
    (1..=4).map(member).collect()
}

fn key() -> ClusterKey {
    ClusterKey {
        chain: chain(),
        public_key: PublicKey::ed25519([9; 32]),
        threshold: Some(Threshold::new(4, 4).unwrap()),
        generation: 1,
        verifying_shares: (1..=4).map(|n| (id(u64::from(n)), share(n).public().clone())).collect(),
    }
}

pub(super) fn cluster() -> Cluster {
    Cluster::new(1, members(), vec![key()]).unwrap()
}

struct KeystoreFixture {
    _directory: tempfile::TempDir,
    store: Keystore,
}

fn keystore() -> KeystoreFixture {
    let directory = tempfile::tempdir().unwrap();
    let home = Home::new(directory.path());
    Keystore::create(&home, id(2), b"secret", &cluster(), &[(&chain(), &share(2))]).unwrap();
    KeystoreFixture { store: Keystore::open(&home.keys()).unwrap(), _directory: directory }
}

#[track_caller]
fn assert_names(fixture: &KeystoreFixture, cluster: &Cluster, difference: &str) {
    let message = fixture.store.keys(cluster, [&chain()]).unwrap_err().to_string();
    assert!(message.contains(&format!("keys: {difference}. Compare ")), "{message}");
}

#[test]
fn keystore_returns_the_stored_identity_and_share() {
    let fixture = keystore();
    assert_eq!(fixture.store.me(), id(2));
    assert_eq!(fixture.store.identity().unwrap().as_slice(), b"secret");

    let keys = fixture.store.keys(&cluster(), [&chain()]).unwrap();
    let held = &keys[&chain()];
    assert_eq!(held.share.to_bytes(), share(2).to_bytes());
    assert_eq!(Some(held.threshold), key().threshold);
    assert_eq!(held.public_key, key().public_key);
    assert_eq!(Some(held.key_hash), cluster().key_hash(&chain()));
    assert!(!format!("{held:?}").contains("share: "));
}

#[test]
fn shares_stay_valid_after_an_address_change_or_a_new_chain() {
    let mut moved = members();
    moved[0].address = "10.9.9.9:1".into();
    let mut other = key();
    other.chain = ChainId::new("osmosis-1").unwrap();
    let cluster = Cluster::new(2, moved, vec![key(), other.clone()]).unwrap();

    let fixture = keystore();
    fixture.store.keys(&cluster, [&chain()]).unwrap();
    let refused = fixture.store.keys(&cluster, [&chain(), &other.chain]).unwrap_err().to_string();
    assert!(refused.contains("no share of the key of chain osmosis-1"), "{refused}");
}

#[test]
fn shares_match_both_member_lists_until_the_new_one_is_sealed() {
    let fixture = keystore();
    let path = fixture.store.path.clone();
    let new =
        Member { id: id(5), address: "10.0.0.5:2222".into(), certificate: CertificatePin([5; 32]) };
    let grown = cluster().with_members(members().into_iter().chain([new]).collect()).unwrap();
    fixture.store.accept_next(&cluster(), &grown).unwrap();

    let KeystoreFixture { store, _directory } = fixture;
    drop(store);
    let store = Keystore::open(&path).unwrap();
    store.keys(&cluster(), [&chain()]).unwrap();
    store.keys(&grown, [&chain()]).unwrap();

    // The process crashed with the new list in place, and the list changes again.
    store.accept_next(&grown, &cluster()).unwrap();
    drop(store);
    let store = Keystore::open(&path).unwrap();
    store.keys(&grown, [&chain()]).unwrap();

    store.seal_to(&grown).unwrap();
    drop(store);
    let store = Keystore::open(&path).unwrap();
    store.keys(&grown, [&chain()]).unwrap();
    assert!(store.keys(&cluster(), [&chain()]).is_err());
}

#[test]
fn share_of_a_replaced_key_still_loads_with_its_member_list() {
    let fixture = keystore();
    let rotated = ClusterKey { public_key: PublicKey::ed25519([8; 32]), ..key() };
    let next = Cluster::new(2, members(), vec![rotated.clone()]).unwrap();
    assert!(!fixture.store.has_ever_held(&chain(), &rotated.public_key).unwrap());
    fixture.store.add(&next, &chain(), &share(2)).unwrap();

    for (list, key) in [(&next, &rotated), (&cluster(), &key())] {
        let held = fixture.store.keys(list, [&chain()]).unwrap();
        assert_eq!(held[&chain()].public_key, key.public_key);
        assert!(fixture.store.has_ever_held(&chain(), &key.public_key).unwrap());
    }

    // A share replaces an earlier share of the same key.
    let reshared = ClusterKey { generation: 2, ..rotated };
    let reshared = Cluster::new(3, members(), vec![reshared]).unwrap();
    fixture.store.add(&reshared, &chain(), &share(2)).unwrap();
    assert_eq!(fixture.store.keys(&reshared, [&chain()]).unwrap()[&chain()].generation, 2);
    let difference = "chain cosmoshub-4: the share generation is 1, expected 2";
    assert_names(&fixture, &next, difference);
    fixture.store.keys(&cluster(), [&chain()]).unwrap();
}

#[test]
fn adding_a_key_at_runtime_keeps_the_previous_keys_share() {
    let fixture = keystore();
    let rotated = ClusterKey { public_key: PublicKey::ed25519([8; 32]), ..key() };
    let without = cluster().without_key(&chain());
    let next = Cluster::new(2, members(), vec![rotated]).unwrap();

    fixture.store.hold(&without, &next, &chain(), &share(2)).unwrap();
    fixture.store.forget_earlier(&next, &chain()).unwrap();
    fixture.store.keys(&next, [&chain()]).unwrap();
    assert_eq!(fixture.store.last_active_generation(&chain(), &key().public_key).unwrap(), Some(1));
}

#[test]
fn keystore_refuses_a_reshare_that_changes_the_key() {
    let fixture = keystore();
    let other = |chain: ChainId| ClusterKey {
        chain,
        public_key: PublicKey::ed25519([8; 32]),
        generation: 2,
        ..key()
    };
    let next = Cluster::new(2, members(), vec![other(chain())]).unwrap();

    let refused =
        fixture.store.hold(&cluster(), &next, &chain(), &share(2)).unwrap_err().to_string();
    assert!(refused.contains("a reshare cannot change the key"), "{refused}");
    assert!(fixture.store.generations(&cluster(), &chain()).unwrap().is_empty());

    // A chain without a key accepts any key.
    let osmosis = ChainId::new("osmosis-1").unwrap();
    let next = cluster().with_key(other(osmosis.clone())).unwrap();
    fixture.store.hold(&cluster(), &next, &osmosis, &share(2)).unwrap();
    assert_eq!(fixture.store.generations(&cluster(), &osmosis).unwrap().len(), 1);
}

#[test]
fn keystore_reports_an_unfinished_reshare() {
    let fixture = keystore();
    let list = cluster();
    fixture.store.check_finished(&list).unwrap();
    let refused = |fixture: &KeystoreFixture| {
        let message = fixture.store.check_finished(&cluster()).unwrap_err().to_string();
        assert!(message.contains("chain cosmoshub-4 has not finished"), "{message}");
    };

    let next = list.with_key(ClusterKey { generation: 2, ..key() }).unwrap();
    fixture.store.hold(&list, &next, &chain(), &share(2)).unwrap();
    refused(&fixture);
    fixture.store.forget_earlier(&next, &chain()).unwrap();
    fixture.store.check_finished(&next).unwrap();

    // The check also fails while this cosigner has yet to learn what its peers signed.
    for previous in [BTreeSet::new(), [1, 3].map(id).into()] {
        fixture.store.set_unsettled(&chain(), Some(&previous)).unwrap();
        assert_eq!(fixture.store.unsettled(&chain()).unwrap(), Some(previous));
        refused(&fixture);
    }

    fixture.store.forget_all(&chain()).unwrap();
    fixture.store.check_finished(&next).unwrap();
}

#[test]
fn keystore_names_the_edited_field_of_the_member_list() {
    let fixture = keystore();
    let mut pinned = members();
    pinned[2].certificate = CertificatePin([7; 32]);
    let list = Cluster::new(1, pinned, vec![key()]).unwrap();
    let [found, sealed] = [7, 3].map(|byte| CertificatePin([byte; 32]));
    let difference = format!("the certificate of cosigner 3 is {found}, expected {sealed}");
    assert_names(&fixture, &list, &difference);

    let with = |edit: fn(&mut ClusterKey)| {
        let mut key = key();
        edit(&mut key);
        Cluster::new(1, members(), vec![key]).unwrap()
    };
    let lower = with(|key| key.threshold = Some(Threshold::new(3, 4).unwrap()));
    let of_key = |list: &Cluster, difference: &str| {
        assert_names(&fixture, list, &format!("chain cosmoshub-4: the {difference}"));
    };
    of_key(&lower, "threshold is 3-of-4, expected 4-of-4");

    let other = with(|key| key.public_key = PublicKey::ed25519([8; 32]));
    let [found, sealed] = [8, 9].map(|byte| PublicKey::ed25519([byte; 32]).base64());
    of_key(&other, &format!("public key is {found}, expected {sealed}"));

    let later = with(|key| key.generation = 2);
    let refused = fixture.store.keys(&later, [&chain()]).unwrap_err().to_string();
    assert!(refused.contains("(share generation 1, but cluster.toml has 2)"), "{refused}");

    let shares = with(|key| {
        key.verifying_shares.insert(id(1), vec![1; 32]);
    });
    of_key(&shares, "verifying shares differ");

    let mut fewer = key();
    fewer.verifying_shares.remove(&id(4));
    fewer.threshold = Some(Threshold::new(3, 3).unwrap());
    let list = Cluster::new(1, members().into_iter().take(3).collect(), vec![fewer]).unwrap();
    assert_names(&fixture, &list, "it lists 3 cosigners, expected 4");
}

#[test]
fn keystore_refuses_the_share_of_another_cosigner() {
    let directory = tempfile::tempdir().unwrap();
    let home = Home::new(directory.path());
    let refused = Keystore::create(&home, id(2), b"x", &cluster(), &[(&chain(), &share(3))]);
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("does not belong to cosigner 2 but to cosigner 3"), "{refused}");
    assert!(!home.keys().exists());
}

#[test]
fn truncated_newer_or_unsafe_share_records_are_refused() {
    let sealed = record::seal(&cluster(), &key(), &share(1)).unwrap();
    assert!(HeldShare::decode(&sealed).is_some());
    assert!(HeldShare::decode(&sealed[..sealed.len() - 1]).is_none());

    let mut later = sealed.to_vec();
    later[0] = 2;
    assert!(HeldShare::decode(&later).is_none());

    // I6: a 2-of-4 record cannot even be decoded.
    let mut unsafe_threshold = sealed.to_vec();
    unsafe_threshold[2] = 2;
    assert!(HeldShare::decode(&unsafe_threshold).is_none());

    let members = SealedMembers::new(id(1), &cluster());
    assert_eq!(SealedMembers::decode(&members.encode()), Some(members));
}
