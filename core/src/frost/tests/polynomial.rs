//! Public shares tell their threshold, and whether they are those of a key.

use super::*;

fn dealt(seed: u8, t: u16, n: u16) -> Dealt {
    deal(&[seed; 32], Threshold::new(t, n).unwrap(), &mut Seeded::new(seed.into())).unwrap()
}

fn key(dealt: &Dealt) -> VerifyingKey {
    VerifyingKey::from_public_key(&dealt.public_key).unwrap()
}

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

#[test]
fn shares_tell_how_many_of_them_sign() {
    for (t, n) in [(2, 2), (2, 3), (3, 3), (3, 4), (3, 5), (5, 5), (4, 7), (8, 15)] {
        let dealt = dealt(1, t, n);
        assert_eq!(threshold_of(&key(&dealt), &dealt.verifying_shares), Some(t), "{t} of {n}");
    }
}

#[test]
fn shares_that_are_not_all_of_this_key_tell_nothing() {
    let (dealt, other) = (dealt(1, 3, 5), dealt(2, 3, 5));
    let of = |key: &VerifyingKey, change: &dyn Fn(&mut BTreeMap<MemberId, VerifyingShare>)| {
        let mut shares = dealt.verifying_shares.clone();
        change(&mut shares);
        threshold_of(key, &shares)
    };
    assert_eq!(of(&key(&other), &|_| ()), None, "another public key");
    assert_eq!(of(&key(&dealt), &|shares| shares.clear()), None);
    assert_eq!(of(&key(&dealt), &|shares| shares.retain(|member, _| *member < id(3))), None);
    for member in 1..=5 {
        let foreign = other.verifying_shares[&id(member)];
        let change = |shares: &mut BTreeMap<_, _>| {
            shares.insert(id(member), foreign);
        };
        assert_eq!(of(&key(&dealt), &change), None, "member {member} has that of another key");
        for with in (1..=5).filter(|with| *with != member) {
            let swap = |shares: &mut BTreeMap<_, _>| {
                let [one, two] = [member, with].map(|it| dealt.verifying_shares[&id(it)]);
                shares.insert(id(member), two);
                shares.insert(id(with), one);
            };
            assert_eq!(of(&key(&dealt), &swap), None, "{member} and {with} are swapped");
        }
    }
}
