use std::collections::BTreeSet;

use super::*;
use crate::types::{Algorithm, CertificatePin, Member};

pub(super) fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

pub(super) fn chain() -> ChainId {
    ChainId::new("cosmoshub-4").unwrap()
}

pub(super) fn share(number: u8) -> KeyShare {
    let mut bytes = [0; 32];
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

struct Kept {
    _directory: tempfile::TempDir,
    store: Keystore,
}

fn keystore() -> Kept {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys");
    Keystore::create(&path, id(2), b"secret", &cluster(), &[(&chain(), &share(2))]).unwrap();
    Kept { store: Keystore::open(&path).unwrap(), _directory: directory }
}

#[track_caller]
fn assert_names(kept: &Kept, cluster: &Cluster, difference: &str) {
    let said = kept.store.keys(cluster, [&chain()]).unwrap_err().to_string();
    assert!(said.contains(&format!("keys: {difference}. Compare ")), "{said}");
}

#[test]
fn gives_back_what_was_kept() {
    let kept = keystore();
    assert_eq!(kept.store.me(), id(2));
    assert_eq!(kept.store.identity().unwrap().as_slice(), b"secret");
    let keys = kept.store.keys(&cluster(), [&chain()]).unwrap();
    let held = &keys[&chain()];
    assert_eq!(held.share.to_bytes(), share(2).to_bytes());
    assert_eq!(Some(held.threshold), key().threshold);
    assert_eq!(held.public_key, key().public_key);
    assert_eq!(Some(held.key_hash), cluster().key_hash(&chain()));
    assert!(!format!("{held:?}").contains("share: "));
}

#[test]
fn a_member_may_move_and_another_chain_may_join() {
    let mut moved = members();
    moved[0].address = "10.9.9.9:1".into();
    let mut other = key();
    other.chain = ChainId::new("osmosis-1").unwrap();
    let cluster = Cluster::new(2, moved, vec![key(), other.clone()]).unwrap();
    let kept = keystore();
    kept.store.keys(&cluster, [&chain()]).unwrap();
    let refused = kept.store.keys(&cluster, [&chain(), &other.chain]).unwrap_err().to_string();
    assert!(refused.contains("no share of the key of chain osmosis-1"), "{refused}");
}

#[test]
fn while_the_list_is_replaced_the_shares_fit_both_and_then_only_the_new_one() {
    let kept = keystore();
    let path = kept.store.path.clone();
    let new =
        Member { id: id(5), address: "10.0.0.5:2222".into(), certificate: CertificatePin([5; 32]) };
    let grown = cluster().with_members(members().into_iter().chain([new]).collect()).unwrap();
    kept.store.accept_next(&cluster(), &grown).unwrap();
    let Kept { store, _directory } = kept;
    drop(store);
    let store = Keystore::open(&path).unwrap();
    store.keys(&cluster(), [&chain()]).unwrap();
    store.keys(&grown, [&chain()]).unwrap();
    // The process has died with the new list in its place, and the list changes once more.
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
fn the_share_of_a_key_that_was_replaced_serves_again_with_the_list_that_names_it() {
    let kept = keystore();
    let rotated = ClusterKey { public_key: PublicKey::ed25519([8; 32]), ..key() };
    let next = Cluster::new(2, members(), vec![rotated.clone()]).unwrap();
    assert!(!kept.store.knows(&chain(), &rotated.public_key).unwrap());
    kept.store.add(&next, &chain(), &share(2)).unwrap();
    for (list, key) in [(&next, &rotated), (&cluster(), &key())] {
        let held = kept.store.keys(list, [&chain()]).unwrap();
        assert_eq!(held[&chain()].public_key, key.public_key);
        assert!(kept.store.knows(&chain(), &key.public_key).unwrap());
    }
    // Shares of the same key take each other's place.
    let renewed = ClusterKey { generation: 2, ..rotated };
    let renewed = Cluster::new(3, members(), vec![renewed]).unwrap();
    kept.store.add(&renewed, &chain(), &share(2)).unwrap();
    assert_eq!(kept.store.keys(&renewed, [&chain()]).unwrap()[&chain()].generation, 2);
    let difference = "chain cosmoshub-4: the share generation is 1, expected 2";
    assert_names(&kept, &next, difference);
    kept.store.keys(&cluster(), [&chain()]).unwrap();
}

#[test]
fn a_key_that_enters_while_the_node_runs_keeps_the_share_of_the_one_before() {
    let kept = keystore();
    let rotated = ClusterKey { public_key: PublicKey::ed25519([8; 32]), ..key() };
    let (without, next) =
        (cluster().without_key(&chain()), Cluster::new(2, members(), vec![rotated]).unwrap());
    kept.store.hold(&without, &next, &chain(), &share(2)).unwrap();
    kept.store.forget_earlier(&next, &chain()).unwrap();
    kept.store.keys(&next, [&chain()]).unwrap();
    assert_eq!(kept.store.last_in_force(&chain(), &key().public_key).unwrap(), Some(1));
}

#[test]
fn shares_of_another_key_are_never_held() {
    let kept = keystore();
    let other = |chain: ChainId| ClusterKey {
        chain,
        public_key: PublicKey::ed25519([8; 32]),
        generation: 2,
        ..key()
    };
    let next = Cluster::new(2, members(), vec![other(chain())]).unwrap();
    let refused = kept.store.hold(&cluster(), &next, &chain(), &share(2)).unwrap_err().to_string();
    assert!(refused.contains("a reshare cannot change the key"), "{refused}");
    assert!(kept.store.generations(&cluster(), &chain()).unwrap().is_empty());
    // A chain without a key takes any.
    let osmosis = ChainId::new("osmosis-1").unwrap();
    let next = cluster().with_key(other(osmosis.clone())).unwrap();
    kept.store.hold(&cluster(), &next, &osmosis, &share(2)).unwrap();
    assert_eq!(kept.store.generations(&cluster(), &osmosis).unwrap().len(), 1);
}

#[test]
fn says_where_new_shares_are_not_finished() {
    let kept = keystore();
    let list = cluster();
    kept.store.check_finished(&list).unwrap();
    let refused = |kept: &Kept| {
        let why = kept.store.check_finished(&cluster()).unwrap_err().to_string();
        assert!(why.contains("chain cosmoshub-4 has not finished"), "{why}");
    };
    let next = list.with_key(ClusterKey { generation: 2, ..key() }).unwrap();
    kept.store.hold(&list, &next, &chain(), &share(2)).unwrap();
    refused(&kept);
    kept.store.forget_earlier(&next, &chain()).unwrap();
    kept.store.check_finished(&next).unwrap();
    // Nor where this member has still to learn what others signed.
    for former in [BTreeSet::new(), [1, 3].map(id).into()] {
        kept.store.set_unsettled(&chain(), Some(&former)).unwrap();
        assert_eq!(kept.store.unsettled(&chain()).unwrap(), Some(former));
        refused(&kept);
    }
    kept.store.forget_all(&chain()).unwrap();
    kept.store.check_finished(&next).unwrap();
}

#[test]
fn names_what_was_edited_in_the_member_list() {
    let kept = keystore();
    let mut pinned = members();
    pinned[2].certificate = CertificatePin([7; 32]);
    let list = Cluster::new(1, pinned, vec![key()]).unwrap();
    let [found, sealed] = [7, 3].map(|byte| CertificatePin([byte; 32]));
    let difference = format!("the certificate of cosigner 3 is {found}, expected {sealed}");
    assert_names(&kept, &list, &difference);

    let with = |edit: fn(&mut ClusterKey)| {
        let mut key = key();
        edit(&mut key);
        Cluster::new(1, members(), vec![key]).unwrap()
    };
    let lower = with(|key| key.threshold = Some(Threshold::new(3, 4).unwrap()));
    let of_key = |list: &Cluster, difference: &str| {
        assert_names(&kept, list, &format!("chain cosmoshub-4: the {difference}"));
    };
    of_key(&lower, "threshold is 3-of-4, expected 4-of-4");
    let other = with(|key| key.public_key = PublicKey::ed25519([8; 32]));
    let [found, sealed] = [8, 9].map(|byte| PublicKey::ed25519([byte; 32]).base64());
    of_key(&other, &format!("public key is {found}, expected {sealed}"));
    let later = with(|key| key.generation = 2);
    let refused = kept.store.keys(&later, [&chain()]).unwrap_err().to_string();
    assert!(refused.contains("(share generation 1, but cluster.toml has 2)"), "{refused}");
    let shares = with(|key| {
        key.verifying_shares.insert(id(1), vec![1; 32]);
    });
    of_key(&shares, "verifying shares differ");
    let mut fewer = key();
    fewer.verifying_shares.remove(&id(4));
    fewer.threshold = Some(Threshold::new(3, 3).unwrap());
    let list = Cluster::new(1, members().into_iter().take(3).collect(), vec![fewer]).unwrap();
    assert_names(&kept, &list, "it lists 3 cosigners, expected 4");
}

#[test]
fn refuses_to_keep_the_share_of_another_member() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("keys");
    let refused = Keystore::create(&path, id(2), b"x", &cluster(), &[(&chain(), &share(3))]);
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("does not belong to cosigner 2 but to cosigner 3"), "{refused}");
    assert!(!path.exists());
}

#[test]
fn refuses_records_that_are_cut_or_of_a_later_format() {
    let sealed = record::seal(&cluster(), &key(), &share(1)).unwrap();
    assert!(HeldShare::decode(&sealed).is_some());
    assert!(HeldShare::decode(&sealed[..sealed.len() - 1]).is_none());
    let mut later = sealed.to_vec();
    later[0] = 2;
    assert!(HeldShare::decode(&later).is_none());
    // I6: 2 of 4 cannot even be read.
    let mut unsafe_threshold = sealed.to_vec();
    unsafe_threshold[2] = 2;
    assert!(HeldShare::decode(&unsafe_threshold).is_none());
    let members = SealedMembers::of(id(1), &cluster());
    assert_eq!(SealedMembers::decode(&members.encode()), Some(members));
}
