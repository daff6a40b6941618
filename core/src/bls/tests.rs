//! Tests that the shares of a BLS key produce the same signatures as the whole key.

use std::collections::BTreeSet;

use getrandom::SysRng;
use proptest::prelude::*;

use super::*;
use crate::frost::deal::deal_in;
use crate::frost::dkg::{DealingIn, PlanIn};
use crate::frost::{PublicShareIn, combine};
use crate::types::Threshold;
use crate::types::bls::tests::vectors;

type MemberShares = BTreeMap<MemberId, ShareIn<Bls12381>>;

fn members(n: u16) -> BTreeSet<MemberId> {
    (1..=n).map(|id| MemberId::new(id.into()).unwrap()).collect()
}

fn dealt(private: &[u8; 32], t: u16, n: u16) -> DealtIn<Bls12381> {
    deal_in(private, Threshold::new(t, n).unwrap(), &members(n), &mut SysRng).unwrap()
}

fn signed<'s>(
    shares: impl Iterator<Item = (&'s MemberId, &'s ShareIn<Bls12381>)>,
    message: &[u8],
) -> BTreeMap<MemberId, SignatureShare> {
    shares
        .map(|(member, share)| (*member, SignatureShare(secret(share).unwrap().sign(message))))
        .collect()
}

/// Runs a plan, passing each dealing through its byte encoding. Returns the key and the new shares.
fn run_plan(
    plan: &PlanIn<Bls12381>,
    current_shares: &MemberShares,
    n: u16,
) -> (PublicKey, MemberShares) {
    let deal =
        |dealer| (dealer, plan.deal(dealer, current_shares.get(&dealer), &mut SysRng).unwrap());
    let mut all: BTreeMap<_, _> = plan.dealers().into_iter().map(deal).collect();
    let sent = all.iter().map(|(dealer, (dealing, _))| {
        (*dealer, DealingIn::from_bytes(plan, &dealing.to_bytes()).unwrap())
    });
    let transcript = plan.transcript(sent.collect()).unwrap();

    let share = |member| {
        let parts =
            all.iter_mut().map(|(dealer, (_, parts))| (*dealer, parts.remove(&member).unwrap()));
        (member, transcript.signing_share(member, &parts.collect()).unwrap())
    };
    (transcript.public_key().clone(), members(n).into_iter().map(share).collect())
}

#[test]
fn bls_threshold_signatures_match_the_cometbft_vectors() {
    for vector in vectors() {
        let dealt = dealt(&vector.private, 2, 3);
        assert_eq!(dealt.public_key, vector.public);
        prove(&dealt, |_, _| {}).unwrap();
        for (message, signature) in vector.signed {
            assert_eq!(
                sum(&signed(dealt.shares.iter().skip(1), &message)).unwrap().as_bytes(),
                signature
            );
        }
        assert_eq!(*reversed(&combine(&dealt.shares, &vector.public).unwrap()), vector.private);
    }
}

#[test]
fn bls_share_check_rejects_a_share_from_another_split() {
    let mut dealt = dealt(&[7; 32], 2, 3);
    let (last, foreign) = self::dealt(&[7; 32], 2, 3).shares.pop_last().unwrap();
    dealt.verifying_shares.insert(last, foreign.verifying_share());
    dealt.shares.insert(last, foreign);
    assert!(
        matches!(prove(&dealt, |_, _| {}), Err(DealError::Subset { signers, .. }) if signers.contains(&last))
    );
}

#[test]
fn bls_reshare_keeps_the_dkg_key_and_old_shares_do_not_combine() {
    let plan = PlanIn::new_key([1; 32], Threshold::new(2, 3).unwrap(), members(3)).unwrap();
    let (key, first) = run_plan(&plan, &MemberShares::new(), 3);

    let dealers: BTreeMap<MemberId, PublicShareIn<Bls12381>> =
        first.iter().take(2).map(|(id, share)| (*id, share.verifying_share())).collect();
    let point = Bls12381::point_of(&key).unwrap();
    let plan =
        PlanIn::from_key([2; 32], Threshold::new(3, 4).unwrap(), members(4), &point, &dealers)
            .unwrap();
    let (same, reshared) = run_plan(&plan, &first, 4);
    assert_eq!(same, key);

    let accepts = |shares| {
        BlsKey::decode(key.as_bytes()).unwrap().accepts(b"m", sum(&shares).unwrap().as_bytes())
    };
    assert!(
        accepts(signed(first.iter().skip(1), b"m"))
            && accepts(signed(reshared.iter().skip(1), b"m"))
    );
    assert!(!accepts(signed(first.iter().take(1).chain(reshared.iter().skip(2)), b"m")));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn bls_threshold_matches_the_whole_key_and_fewer_shares_do_not(
        mut private: [u8; 32],
        message: Vec<u8>,
        order in (2..=9_u16).prop_flat_map(|n| Just(Vec::from_iter(members(n))).prop_shuffle()),
    ) {
        // Keep the big-endian scalar below the group order.
        private[0] &= 0x3f;
        let n = u16::try_from(order.len()).unwrap();
        let dealt = dealt(&private, n / 2 + 1, n);
let t = usize::from(n / 2 + 1);
        let whole = BlsSecret::from_bytes(&private).unwrap().sign(&message);
        let signed_by = |count: usize| sum(&signed(order[..count].iter().map(|id| (id, &dealt.shares[id])), &message)).unwrap();
        prop_assert!(signed_by(t).as_bytes() == whole && signed_by(t - 1).as_bytes() != whole);
    }
}
