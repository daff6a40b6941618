//! Tests of deriving the threshold from public shares, and of detecting shares of another key.

use super::*;

fn dealt(seed: u8, t: u16, n: u16) -> Dealt {
    deal(&[seed; 32], Threshold::new(t, n).unwrap(), &mut SeededRng::new(seed.into())).unwrap()
}

fn key(dealt: &Dealt) -> VerifyingKey {
    VerifyingKey::from_public_key(&dealt.public_key).unwrap()
}

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

#[test]
fn threshold_is_derived_from_the_verifying_shares() {
    for (t, n) in [(2, 2), (2, 3), (3, 3), (3, 4), (3, 5), (5, 5), (4, 7), (8, 15)] {
        let dealt = dealt(1, t, n);
        assert_eq!(threshold_of(&key(&dealt), &dealt.verifying_shares), Some(t), "{t} of {n}");
    }
}

#[test]
fn inconsistent_verifying_shares_yield_no_threshold() {
    let other = dealt(2, 3, 5);
    let dealt = dealt(1, 3, 5);
    let threshold_after =
        |key: &VerifyingKey, change: &dyn Fn(&mut BTreeMap<MemberId, VerifyingShare>)| {
            let mut shares = dealt.verifying_shares.clone();
            change(&mut shares);
            threshold_of(key, &shares)
        };

    assert_eq!(threshold_after(&key(&other), &|_| ()), None, "another public key");
    assert_eq!(threshold_after(&key(&dealt), &|shares| shares.clear()), None);
    assert_eq!(
        threshold_after(&key(&dealt), &|shares| shares.retain(|member, _| *member < id(3))),
        None
    );

    for member in 1..=5 {
        let foreign = other.verifying_shares[&id(member)];
        let change = |shares: &mut BTreeMap<_, _>| {
            shares.insert(id(member), foreign);
        };
        assert_eq!(
            threshold_after(&key(&dealt), &change),
            None,
            "member {member} has a share of another key"
        );

        for partner in (1..=5).filter(|partner| *partner != member) {
            let swap = |shares: &mut BTreeMap<_, _>| {
                let [one, two] =
                    [member, partner].map(|number| dealt.verifying_shares[&id(number)]);
                shares.insert(id(member), two);
                shares.insert(id(partner), one);
            };
            assert_eq!(
                threshold_after(&key(&dealt), &swap),
                None,
                "{member} and {partner} are swapped"
            );
        }
    }
}
