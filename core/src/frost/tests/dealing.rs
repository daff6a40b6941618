//! Tests of splitting a key and of signing with the new shares.
//!
//! `Dealt::prove` checks a split by signing with every set of t members.

use super::*;
use crate::frost::error::DealError;

/// Seed 00..1f and its public key, as CometBFT v0.38.25 derives it.
fn known_key_pair() -> ([u8; 32], PublicKey) {
    let seed = std::array::from_fn(|index| index as u8);
    let key = "03a107bff3ce10be1d70dd18e74bc09967e4d6309ba50d5f1ddc8664125531b8";
    (seed, PublicKey::ed25519(hex::decode(key).unwrap().try_into().unwrap()))
}

#[test]
fn threshold_of_shares_reconstructs_the_key() {
    let dealt = dealt(2, 3);
    let seed = ed25519_dalek::hazmat::ExpandedSecretKey::from(&[42; 32]);
    // Each pair is a member ID, and the member whose share is supplied under that ID.
    let combined = |members: &[(u64, u64)]| {
        let share = |(member, owner): &(u64, u64)| {
            let bytes = dealt.shares[&id(*owner)].to_bytes();
            (id(*member), SigningShare::from_bytes(&bytes).unwrap())
        };
        combine(&members.iter().map(share).collect(), &dealt.public_key)
    };

    for members in [&[(1, 1), (2, 2)][..], &[(1, 1), (3, 3)], &[(1, 1), (2, 2), (3, 3)]] {
        assert_eq!(*combined(members).unwrap(), seed.scalar.to_bytes());
    }
    for members in [&[][..], &[(1, 1)], &[(1, 1), (2, 3)]] {
        assert_eq!(combined(members), None);
    }
}

#[test]
fn every_quorum_signs_for_the_key_that_was_split() {
    let (seed, public_key) = known_key_pair();
    for (t, n, sets) in [(2, 3, 3), (3, 5, 10), (4, 7, 35), (2, 2, 1), (3, 4, 4)] {
        let threshold = Threshold::new(t, n).unwrap();
        let dealt = deal(&seed, threshold, &mut SeededRng::new(7)).unwrap();
        assert_eq!(dealt.public_key, public_key);
        assert_eq!(dealt.shares.len(), usize::from(n));

        let mut progress = Vec::new();
        dealt.prove(|done, all| progress.push((done, all))).unwrap();
        assert_eq!(progress, (0..=sets).map(|done| (done, sets)).collect::<Vec<_>>());
    }
}

#[test]
fn dealing_supports_gaps_in_member_ids() {
    let threshold = Threshold::new(3, 4).unwrap();
    let members = BTreeSet::from([1, 2, 4, 15].map(id));
    let among = |members: &BTreeSet<MemberId>| {
        deal_among(&[42; 32], threshold, members, &mut SeededRng::new(7))
    };

    let dealt = among(&members).unwrap();
    assert!(dealt.shares.keys().eq(&members));
    dealt.prove(|_, all| assert_eq!(all, 4)).unwrap();

    // The number of members must equal the threshold's n.
    for others in [&[1, 2, 4][..], &[1, 2, 3, 4, 5]] {
        let others = others.iter().copied().map(id).collect();
        assert!(matches!(among(&others).err(), Some(DealError::Share(_))));
    }
}

#[test]
#[ignore = "6435 sets: some 20 s without optimisation; step: slow-unit"]
fn every_quorum_of_the_largest_cluster_signs() {
    let start = Instant::now();
    dealt(8, 15).prove(|_, all| assert_eq!(all, 6435)).unwrap();
    println!("6435 sets: {:?}", start.elapsed());
}

#[test]
fn fewer_cosigners_than_the_threshold_cannot_sign() {
    for (t, n) in [(2, 3), (3, 5), (4, 7)] {
        let dealt = dealt(t, n);
        let signers: Vec<_> = (1..u64::from(t)).collect();
        let (package, shares) = signed(&dealt, session(&dealt, &signers, b"message", 1));
        let refused = package.aggregate(&shares, &dealt.verifying_shares);
        assert_eq!(refused, Err(FrostError::InvalidAggregate));
    }
}

#[test]
fn more_cosigners_than_the_threshold_can_sign() {
    let dealt = dealt(2, 3);
    let (package, shares) = signed(&dealt, session(&dealt, &[1, 2, 3], b"message", 1));
    let signature = package.aggregate(&shares, &dealt.verifying_shares).unwrap();
    key(&dealt).verify(b"message", &signature).unwrap();
}

#[test]
fn each_split_of_a_key_produces_different_shares() {
    let threshold = Threshold::new(2, 3).unwrap();
    let [first, second] =
        [1, 2].map(|seed| deal(&[42; 32], threshold, &mut SeededRng::new(seed)).unwrap());
    assert_eq!(first.public_key, second.public_key);
    for (member, share) in &first.shares {
        assert_ne!(share.to_bytes(), second.shares[member].to_bytes());
    }
}

#[test]
fn share_check_rejects_swapped_missing_and_extra_shares() {
    let mut swapped = dealt(2, 3);
    let one = swapped.shares.remove(&id(1)).unwrap();
    let two = swapped.shares.remove(&id(2)).unwrap();
    swapped.shares.insert(id(1), two);
    swapped.shares.insert(id(2), one);
    assert_eq!(swapped.prove(|_, _| ()), Err(DealError::Share(id(1))));

    let mut short = dealt(2, 3);
    short.shares.remove(&id(3));
    assert!(matches!(short.prove(|_, _| ()), Err(DealError::Share(_))));

    let mut long = dealt(2, 3);
    let stray = SigningShare::from_bytes(&[1; 32]).unwrap();
    long.verifying_shares.insert(id(4), stray.verifying_share());
    assert!(
        matches!(long.prove(|_, _| ()), Err(DealError::Share(_))),
        "a public share without a secret share"
    );
}

#[test]
fn share_check_reports_the_quorum_that_cannot_sign() {
    // A share of another key with its matching public share. Only signing can detect this.
    let mut wrong = dealt(3, 3);
    let stray = SigningShare::from_bytes(&[1; 32]).unwrap();
    wrong.verifying_shares.insert(id(2), stray.verifying_share());
    wrong.shares.insert(id(2), stray);
    let signers = [1, 2, 3].map(id).to_vec();
    let error = FrostError::InvalidAggregate;
    assert_eq!(wrong.prove(|_, _| ()), Err(DealError::Subset { signers, error }));
}

#[test]
fn refuses_shares_of_another_key() {
    let mut wrong = dealt(2, 3);
    wrong.public_key = known_key_pair().1;
    assert!(matches!(wrong.prove(|_, _| ()), Err(DealError::Subset { .. })));
}

#[test]
fn dealing_fails_with_a_broken_rng() {
    let threshold = Threshold::new(3, 5).unwrap();
    let split = |rng: &mut BrokenRng| deal(&[42; 32], threshold, rng).err();
    assert!(matches!(split(&mut BrokenRng::Fails), Some(DealError::Randomness(_))));
    assert_eq!(split(&mut BrokenRng::Repeats(0)), Some(DealError::NotRandom));
    assert_eq!(split(&mut BrokenRng::Repeats(9)), Some(DealError::NotRandom));
}

#[test]
fn dealing_refuses_a_one_of_one_split() {
    let result = deal(&[42; 32], Threshold::new(1, 1).unwrap(), &mut SeededRng::new(1));
    assert_eq!(result.err(), Some(DealError::WholeKey));
}
