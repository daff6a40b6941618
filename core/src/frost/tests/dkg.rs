//! Tests that DKG and resharing produce working shares, and identify every malicious dealer.
//!
//! Each dealer publishes a `Dealing`, and sends each receiver a secret part of its new share.

use curve25519_dalek::scalar::Scalar;
use serde_json::Value;

use super::*;
use crate::frost::dkg::{Dealing, DkgError, DkgFault, Plan, SharePart, Transcript};

const ZF: &str = include_str!("../../../../tests/fixtures/vectors/zf-dkg.json");

type Dealings = BTreeMap<MemberId, Dealing>;
/// Receiver → dealer → part.
type Parts = BTreeMap<MemberId, BTreeMap<MemberId, SharePart>>;

fn ids(numbers: &[u64]) -> BTreeSet<MemberId> {
    numbers.iter().map(|number| id(*number)).collect()
}

fn new_key(t: u16, n: u16) -> Plan {
    let receivers = (1..=n).map(|number| id(number.into())).collect();
    Plan::new_key([7; 32], Threshold::new(t, n).unwrap(), receivers).unwrap()
}

fn reshare(from: &Dealt, dealers: &[u64], t: u16, receivers: &[u64]) -> Plan {
    let n = receivers.len().try_into().unwrap();
    let dealers =
        dealers.iter().map(|dealer| (id(*dealer), from.verifying_shares[&id(*dealer)])).collect();
    let threshold = Threshold::new(t, n).unwrap();
    Plan::reshare([7; 32], threshold, ids(receivers), &key(from), &dealers).unwrap()
}

/// Runs every dealer of the plan.
fn deal_all(plan: &Plan, from: Option<&Dealt>) -> (Dealings, Parts) {
    let mut dealings = Dealings::new();
    let mut parts = Parts::new();
    for dealer in plan.dealers() {
        let share = from.map(|from| &from.shares[&dealer]);
        let rng = &mut SeededRng::new(dealer.get().into());
        let (dealing, dealt) = plan.deal(dealer, share, rng).unwrap();
        dealings.insert(dealer, dealing);
        for (receiver, part) in dealt {
            parts.entry(receiver).or_default().insert(dealer, part);
        }
    }
    (dealings, parts)
}

/// The new shares of all receivers.
fn new_shares(plan: &Plan, from: Option<&Dealt>, threshold: Threshold) -> Dealt {
    let (dealings, parts) = deal_all(plan, from);
    let transcript = plan.transcript(dealings).unwrap();
    let share = |(receiver, parts)| (receiver, transcript.signing_share(receiver, &parts).unwrap());

    let result = Dealt {
        public_key: transcript.public_key().clone(),
        shares: parts.into_iter().map(share).collect(),
        verifying_shares: transcript.verifying_shares().clone(),
        threshold,
    };

    for (receiver, share) in &result.shares {
        assert_eq!(share.verifying_share(), result.verifying_shares[receiver]);
    }
    result
}

fn signs(dealt: &Dealt, signers: &[u64]) -> bool {
    let (package, shares) = signed(dealt, session(dealt, signers, b"message", 9));
    package.aggregate(&shares, &dealt.verifying_shares).is_ok()
}

#[test]
fn dkg_generates_a_key_that_needs_a_threshold_to_sign() {
    let generated = new_shares(&new_key(2, 3), None, Threshold::new(2, 3).unwrap());
    assert!(signs(&generated, &[1, 2]) && signs(&generated, &[3, 1]) && !signs(&generated, &[2]));
    let generated = new_shares(&new_key(3, 5), None, Threshold::new(3, 5).unwrap());
    assert!(signs(&generated, &[5, 2, 4]) && !signs(&generated, &[5, 2]));
}

#[test]
fn reshare_keeps_the_key_across_threshold_and_membership_changes() {
    let first = dealt(2, 3);
    // Reshare among the same members, then to five members without member 2, then back to 2-of-3.
    let refreshed =
        new_shares(&reshare(&first, &[1, 3], 2, &[1, 2, 3]), Some(&first), first.threshold);
    let wide = Threshold::new(3, 5).unwrap();
    let grown = reshare(&refreshed, &[1, 2], 3, &[1, 3, 4, 5, 6]);
    let grown = new_shares(&grown, Some(&refreshed), wide);
    let shrunk =
        new_shares(&reshare(&grown, &[3, 4, 6], 2, &[1, 2, 6]), Some(&grown), first.threshold);

    for (reshared, few, enough) in [
        (&refreshed, &[2][..], &[1, 2][..]),
        (&grown, &[3, 6], &[3, 5, 6]),
        (&shrunk, &[2], &[2, 6]),
    ] {
        assert_eq!(reshared.public_key, first.public_key);
        assert!(signs(reshared, enough) && !signs(reshared, few));
    }
}

#[test]
fn shares_from_before_and_after_a_reshare_do_not_combine() {
    let first = dealt(2, 3);
    let mut mixed =
        new_shares(&reshare(&first, &[1, 2], 2, &[1, 2, 3]), Some(&first), first.threshold);
    let old = SigningShare::from_bytes(&first.shares[&id(1)].to_bytes()).unwrap();
    mixed.verifying_shares.insert(id(1), old.verifying_share());
    mixed.shares.insert(id(1), old);
    assert!(!signs(&mixed, &[1, 2]) && signs(&mixed, &[2, 3]));
}

#[test]
fn transcript_hash_differs_for_different_plans() {
    let first = dealt(2, 3);
    let hash = |plan: &Plan, from: Option<&Dealt>| {
        *plan.transcript(deal_all(plan, from).0).unwrap().hash()
    };
    let threshold = Threshold::new(2, 3).unwrap();
    let other_context = Plan::new_key([8; 32], threshold, ids(&[1, 2, 3])).unwrap();
    let hashes = BTreeSet::from([
        hash(&new_key(2, 3), None),
        hash(&other_context, None),
        hash(&new_key(3, 3), None),
        hash(&Plan::new_key([7; 32], threshold, ids(&[1, 2, 4])).unwrap(), None),
        hash(&reshare(&first, &[1, 2], 2, &[1, 2, 3]), Some(&first)),
        hash(&reshare(&first, &[1, 3], 2, &[1, 2, 3]), Some(&first)),
    ]);

    assert_eq!(hashes.len(), 6);
    assert_eq!(hash(&new_key(2, 3), None), hash(&new_key(2, 3), None));
}

#[test]
fn dkg_plan_rejects_wrong_receivers_and_invalid_dealers() {
    let first = dealt(2, 3);
    let threshold = Threshold::new(2, 3).unwrap();
    for receivers in [&[1, 2][..], &[1, 2, 3, 4]] {
        let refused = Plan::new_key([7; 32], threshold, ids(receivers)).unwrap_err();
        assert!(matches!(refused, DkgError::Receivers { .. }), "{refused}");
    }
    let single = Plan::new_key([7; 32], Threshold::new(1, 1).unwrap(), ids(&[1]));
    assert!(matches!(single, Err(DkgError::Receivers { .. })));

    let plan = |dealers: &[(u64, u64)]| {
        let share =
            |(dealer, owner): &(u64, u64)| (id(*dealer), first.verifying_shares[&id(*owner)]);
        let dealers = dealers.iter().map(share).collect();
        Plan::reshare([7; 32], threshold, ids(&[1, 2, 3]), &key(&first), &dealers).err()
    };

    assert_eq!(plan(&[(1, 1), (2, 2)]), None);
    assert_eq!(plan(&[(1, 1)]), Some(DkgError::NotTheKey(ids(&[1]))));
    assert_eq!(plan(&[(1, 1), (2, 3)]), Some(DkgError::NotTheKey(ids(&[1, 2]))));
}

#[test]
fn dealers_proof_gets_another_nonce_even_if_the_random_bytes_repeat() {
    let from = dealt(2, 3);
    let nonce_commitment = |dealers: &[u64], dealer: u64| {
        let plan = reshare(&from, dealers, 2, &[1, 2, 3]);
        let share = Some(&from.shares[&id(dealer)]);
        let (dealing, _) = plan.deal(id(dealer), share, &mut SeededRng::new(1)).unwrap();
        dealing.to_bytes()[64..96].to_vec()
    };

    assert_eq!(nonce_commitment(&[1, 2], 1), nonce_commitment(&[1, 2], 1));
    // The dealt secret differs. Two proofs with one nonce would reveal the share.
    assert_ne!(nonce_commitment(&[1, 2], 1), nonce_commitment(&[1, 3], 1));
}

#[test]
fn dkg_dealing_requires_a_valid_dealer_and_a_working_rng() {
    let first = dealt(2, 3);
    let plan = reshare(&first, &[1, 2], 2, &[1, 2, 3]);
    let deal = |plan: &Plan, me, share: Option<u64>| {
        let share = share.map(|owner| &first.shares[&id(owner)]);
        plan.deal(id(me), share, &mut SeededRng::new(1)).err()
    };

    assert_eq!(deal(&plan, 1, Some(1)), None);
    for (me, share) in [(1, Some(2)), (1, None), (3, Some(3))] {
        assert_eq!(deal(&plan, me, share), Some(DkgError::NotADealer(id(me))));
    }
    for (me, share) in [(4, None), (1, Some(1))] {
        assert_eq!(deal(&new_key(2, 3), me, share), Some(DkgError::NotADealer(id(me))));
    }

    let broken = |rng: &mut BrokenRng| new_key(2, 3).deal(id(1), None, rng).err();
    assert!(matches!(broken(&mut BrokenRng::Fails), Some(DkgError::Randomness(_))));
    for byte in [0, 9] {
        assert_eq!(broken(&mut BrokenRng::Repeats(byte)), Some(DkgError::NotRandom));
    }
}

/// Builds the transcript after `tamper` has changed the dealings.
fn tampered_transcript(
    plan: &Plan,
    from: Option<&Dealt>,
    tamper: impl FnOnce(&mut Dealings),
) -> Result<Transcript, DkgError> {
    let mut dealings = deal_all(plan, from).0;
    tamper(&mut dealings);
    plan.transcript(dealings)
}

fn invalid(member: u64, fault: DkgFault) -> DkgError {
    DkgError::Invalid { culprits: BTreeMap::from([(id(member), fault)]) }
}

#[test]
fn dkg_identifies_the_dealer_of_an_invalid_dealing() {
    let first = dealt(2, 3);
    let dkg_plan = new_key(2, 3);
    let reshare_plan = reshare(&first, &[1, 2], 2, &[1, 2, 3]);

    // A copy of another dealer's dealing has that dealer's proof and share.
    let copied = |dealings: &mut Dealings| {
        let copy = dealings[&id(1)].clone();
        dealings.insert(id(2), copy);
    };
    assert_eq!(
        tampered_transcript(&dkg_plan, None, copied).unwrap_err(),
        invalid(2, DkgFault::Proof)
    );
    let refused = tampered_transcript(&reshare_plan, Some(&first), copied).unwrap_err();
    assert_eq!(refused, invalid(2, DkgFault::NotItsShare));
    assert_eq!(
        refused.to_string(),
        "cosigner 2 contributed something other than its own share of the key"
    );

    // A dealing for another threshold.
    let higher = |dealings: &mut Dealings| {
        dealings.insert(id(2), deal_all(&new_key(3, 3), None).0.remove(&id(2)).unwrap());
    };
    assert_eq!(
        tampered_transcript(&dkg_plan, None, higher).unwrap_err(),
        invalid(2, DkgFault::Threshold)
    );

    // One dealer is missing, and one is unexpected.
    let other = |dealings: &mut Dealings| {
        let dealing = dealings.remove(&id(2)).unwrap();
        dealings.insert(id(4), dealing);
    };
    let refused = tampered_transcript(&dkg_plan, None, other).unwrap_err();
    assert_eq!(refused, DkgError::WrongDealers { missing: ids(&[2]), foreign: ids(&[4]) });
}

#[test]
fn invalid_share_part_is_detected_by_receiver_and_third_parties() {
    let plan = new_key(2, 3);
    let (dealings, mut parts) = deal_all(&plan, None);
    let transcript = plan.transcript(dealings).unwrap();
    let mut own = parts.remove(&id(1)).unwrap();

    let foreign_part = parts.remove(&id(3)).unwrap().remove(&id(2)).unwrap();
    assert!(transcript.accepts(id(2), id(3), &foreign_part));
    assert!(!transcript.accepts(id(2), id(1), &foreign_part));
    assert!(!transcript.accepts(id(4), id(1), &foreign_part), "member 4 is not a dealer");

    own.insert(id(2), foreign_part);
    let refused = transcript.signing_share(id(1), &own).err();
    assert_eq!(refused, Some(invalid(2, DkgFault::Part)));

    own.remove(&id(2));
    let refused = transcript.signing_share(id(1), &own).err();
    let missing = DkgError::WrongDealers { missing: ids(&[2]), foreign: ids(&[]) };
    assert_eq!(refused, Some(missing));
}

#[test]
fn dealing_encoding_round_trips_and_rejects_invalid_bytes() {
    let first = dealt(2, 3);
    let dkg_plan = new_key(2, 3);
    let reshare_plan = reshare(&first, &[1, 2], 2, &[1, 2, 3]);
    for (plan, from) in [(&dkg_plan, None), (&reshare_plan, Some(&first))] {
        let dealing = deal_all(plan, from).0.remove(&id(1)).unwrap();
        let bytes = dealing.to_bytes();
        assert_eq!(bytes.len(), 128);
        assert_eq!(Dealing::from_bytes(plan, &bytes), Ok(dealing));

        let longer = [bytes.as_slice(), &[0]].concat();
        for wrong in [&bytes[1..], &bytes[..40], &longer] {
            assert_eq!(Dealing::from_bytes(plan, wrong), Err(DkgFault::Threshold));
        }

        // The identity as the first commitment.
        let mut identity = bytes.clone();
        identity[..32].copy_from_slice(&[&[1][..], &[0; 31]].concat());
        assert!(matches!(Dealing::from_bytes(plan, &identity), Err(DkgFault::Point(_))));
    }
}

#[test]
fn dkg_rejects_a_tampered_dealer_proof() {
    let first = dealt(2, 3);
    for (plan, from) in
        [(new_key(2, 3), None), (reshare(&first, &[1, 2], 2, &[1, 2, 3]), Some(&first))]
    {
        let (mut dealings, _) = deal_all(&plan, from);

        let bytes = dealings[&id(1)].to_bytes();
        for offset in [64, 96, 127] {
            let mut changed = bytes.clone();
            changed[offset] ^= 0x10;
            dealings.insert(id(1), Dealing::from_bytes(&plan, &changed).unwrap());
            let refused = plan.transcript(dealings.clone()).unwrap_err();
            assert_eq!(refused, invalid(1, DkgFault::Proof), "byte {offset}");
        }
    }
}

/// Uses the DKG test vectors of `frost-core`.
#[test]
fn dkg_matches_the_frost_core_test_vectors() {
    let vectors: Value = serde_json::from_str(ZF).unwrap();
    let inputs = &vectors["inputs"];
    let bytes = |value: &Value| hex::decode(value.as_str().unwrap()).unwrap();
    let part = |value: &Value| SharePart::from_bytes(&bytes(value).try_into().unwrap()).unwrap();
    let plan = new_key(2, 3);
    let members = || (1..=3).map(|number: u64| (id(number), &inputs[number.to_string()]));
    let dealing = |(member, input): (MemberId, &Value)| {
        let commitments = input["vss_commitments"].as_array().unwrap();
        let all = commitments.iter().chain([&input["proof_of_knowledge"]]).flat_map(bytes);
        (member, Dealing::from_bytes(&plan, &all.collect::<Vec<u8>>()).unwrap())
    };

    let transcript = plan.transcript(members().map(dealing).collect()).unwrap();
    assert_eq!(transcript.public_key().as_bytes(), bytes(&inputs["verifying_key"]));

    for (me, input) in members() {
        // Each entry lists the parts received from the other members. The member's own part is its
        // polynomial evaluated at its ID.
        let scalar = |name: &str| {
            let bytes = bytes(&input[name]).try_into().unwrap();
            Option::<Scalar>::from(Scalar::from_canonical_bytes(bytes)).unwrap()
        };
        let own = scalar("signing_key") + scalar("coefficient") * Scalar::from(me.get());
        let own = SharePart::from_bytes(own.as_bytes()).unwrap();
        let others = input["signing_shares"].as_object().unwrap();
        let others = others.iter().map(|(from, value)| (id(from.parse().unwrap()), part(value)));
        let parts = others.chain([(me, own)]).collect();

        let share = transcript.signing_share(me, &parts).unwrap();
        assert_eq!(share.to_bytes().as_slice(), bytes(&input["signing_share"]));
        let public = transcript.verifying_shares()[&me].to_bytes();
        assert_eq!(public.as_slice(), bytes(&input["verifying_share"]));
    }
}
