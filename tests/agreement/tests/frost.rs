//! Tests our FROST against `frost-ed25519`, in sessions that mix signers of both implementations.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use cosigner::frost::deal::{Dealt, deal};
use cosigner::frost::dkg::{Dealing, Plan, SharePart};
use cosigner::frost::{
    HedgeSecret, RawCommitment, RawShare, SigningPackage, VerifyingKey, commit, sign,
};
use cosigner::types::{MemberId, Threshold};
use curve25519_dalek::edwards::CompressedEdwardsY;
use curve25519_dalek::scalar::Scalar;
use frost_ed25519 as reference;
use proptest::prelude::*;
use rand_core::{TryCryptoRng, TryRng};
use sha2::{Digest as _, Sha512};

/// A deterministic random number generator for tests.
struct SeededRng {
    seed: u64,
    drawn: u64,
}

impl SeededRng {
    fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(64) {
            self.drawn += 1;
            let block = Sha512::new()
                .chain_update(self.seed.to_le_bytes())
                .chain_update(self.drawn.to_le_bytes())
                .finalize();
            chunk.copy_from_slice(&block[..chunk.len()]);
        }
    }

    fn number(&mut self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

impl TryRng for SeededRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.number() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.number())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for SeededRng {}

fn id(number: u64) -> MemberId {
    MemberId::new(number).unwrap()
}

fn dealt(t: u16, n: u16) -> Dealt {
    deal(&[42; 32], Threshold::new(t, n).unwrap(), &mut SeededRng::new(1)).unwrap()
}

fn key(dealt: &Dealt) -> VerifyingKey {
    VerifyingKey::from_public_key(&dealt.public_key).unwrap()
}

impl rand_core_06::RngCore for SeededRng {
    fn next_u32(&mut self) -> u32 {
        self.number() as u32
    }

    fn next_u64(&mut self) -> u64 {
        self.number()
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.fill(bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_core_06::Error> {
        self.fill(bytes);
        Ok(())
    }
}

impl rand_core_06::CryptoRng for SeededRng {}

fn reference_id(member: MemberId) -> reference::Identifier {
    member.get().try_into().unwrap()
}

/// Dealt key material in the types of `frost-ed25519`.
struct TheirKeys {
    packages: BTreeMap<MemberId, reference::keys::KeyPackage>,
    public: reference::keys::PublicKeyPackage,
}

fn keys_as_theirs(dealt: &Dealt, t: u16) -> TheirKeys {
    let key = reference::VerifyingKey::deserialize(dealt.public_key.as_bytes()).unwrap();
    let verifying = |member| {
        let bytes = dealt.verifying_shares[member].to_bytes();
        reference::keys::VerifyingShare::deserialize(&bytes).unwrap()
    };
    let packages = dealt.shares.iter().map(|(member, share)| {
        let share =
            reference::keys::SigningShare::deserialize(share.to_bytes().as_slice()).unwrap();
        let package = reference::keys::KeyPackage::new(
            reference_id(*member),
            share,
            verifying(member),
            key,
            t,
        );
        (*member, package)
    });
    let shares = dealt.shares.keys().map(|member| (reference_id(*member), verifying(member)));
    TheirKeys {
        packages: packages.collect(),
        public: reference::keys::PublicKeyPackage::new(shares.collect(), key, Some(t)),
    }
}

/// Converts their commitments to our wire format, in which both points are divided by the cofactor
/// 8.
fn commitments_as_ours(commitments: &reference::round1::SigningCommitments) -> RawCommitment {
    let eighth = Scalar::from(8_u8).invert();
    let halves = [commitments.hiding(), commitments.binding()].map(|half| {
        let point = CompressedEdwardsY::from_slice(&half.serialize().unwrap()).unwrap();
        (point.decompress().unwrap() * eighth).compress().to_bytes()
    });
    RawCommitment(halves.as_flattened().try_into().unwrap())
}

/// Converts our wire format to their commitments, by multiplying both points by the cofactor.
fn commitments_as_theirs(raw: RawCommitment) -> reference::round1::SigningCommitments {
    let [hiding, binding] = [&raw.0[..32], &raw.0[32..]].map(|half| {
        let point = CompressedEdwardsY::from_slice(half).unwrap().decompress().unwrap();
        reference::round1::NonceCommitment::deserialize(
            point.mul_by_cofactor().compress().as_bytes(),
        )
        .unwrap()
    });
    reference::round1::SigningCommitments::new(hiding, binding)
}

/// Runs one signing session, which both implementations aggregate. The members whose bit is set in
/// `our_mask` use our implementation, and the others use `frost-ed25519`.
fn mixed_session(
    dealt: &Dealt,
    t: u16,
    signers: &[MemberId],
    our_mask: u32,
    message: &[u8],
    seed: u64,
) -> [u8; 64] {
    let is_ours = |member: MemberId| our_mask >> member.get() & 1 == 1;
    let mut rng = SeededRng::new(seed);
    let hedge = HedgeSecret::random(&mut rng).unwrap();
    let theirs = keys_as_theirs(dealt, t);

    let mut our_nonces = BTreeMap::new();
    let mut their_nonces = BTreeMap::new();
    let mut commitments = BTreeMap::new();
    for member in signers {
        if is_ours(*member) {
            let (secret, public) = commit(&hedge, &mut rng).unwrap();
            our_nonces.insert(*member, secret);
            commitments.insert(*member, public);
        } else {
            let share = theirs.packages[member].signing_share();
            let (secret, public) = reference::round1::commit(share, &mut rng);
            their_nonces.insert(*member, secret);
            commitments.insert(*member, commitments_as_ours(&public).decode().unwrap());
        }
    }

    let package = SigningPackage::new(&key(dealt), &commitments, message).unwrap();
    let public = commitments.iter().map(|(member, commitment)| {
        (reference_id(*member), commitments_as_theirs(commitment.raw()))
    });
    let their_package = reference::SigningPackage::new(public.collect(), message);

    // Given the commitments, only one share per member is valid. So if both sides accept a share,
    // both would have produced it.
    let mut shares = BTreeMap::new();
    let mut their_shares = BTreeMap::new();
    for member in signers {
        let keys = &theirs.packages[member];
        let bytes = match our_nonces.remove(member) {
            Some(nonces) => sign(nonces, *member, &dealt.shares[member], &package).unwrap(),
            None => {
                let share =
                    reference::round2::sign(&their_package, &their_nonces[member], keys).unwrap();
                RawShare(share.serialize().try_into().unwrap())
            }
        };
        let share = reference::round2::SignatureShare::deserialize(&bytes.0).unwrap();
        frost_core::verify_signature_share(
            reference_id(*member),
            keys.verifying_share(),
            &share,
            &their_package,
            keys.verifying_key(),
        )
        .unwrap();
        package.verify_share(*member, &dealt.verifying_shares[member], bytes).unwrap();
        their_shares.insert(reference_id(*member), share);
        shares.insert(*member, bytes);
    }

    let signature = package.aggregate(&shares, &dealt.verifying_shares).unwrap();
    let their_signature =
        reference::aggregate(&their_package, &their_shares, &theirs.public).unwrap();
    assert_eq!(signature.as_slice(), their_signature.serialize().unwrap());
    key(dealt).verify(message, &signature).unwrap();
    signature
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..Default::default() })]

    #[test]
    fn frost_ed25519_produces_identical_shares_and_accepts_ours(
        (t, n) in (2..=9_u16).prop_flat_map(|n| (n / 2 + 1..=n, Just(n))),
        order in any::<[u64; 9]>(),
        extra_signers in 0..3_u16,
        our_mask in any::<u32>(),
        message in prop::collection::vec(any::<u8>(), 0..300),
        key_seed in any::<[u8; 32]>(),
        seed in any::<u64>(),
    ) {
        let dealt =
            deal(&key_seed, Threshold::new(t, n).unwrap(), &mut SeededRng::new(seed)).unwrap();
        let mut members: Vec<_> = dealt.shares.keys().copied().collect();
        members.sort_by_key(|member| order[usize::from(member.get()) - 1]);
        members.truncate(usize::from(t + extra_signers));
        mixed_session(&dealt, t, &members, our_mask, &message, seed ^ 1);
    }
}

#[test]
fn frost_ed25519_agrees_for_the_largest_cluster() {
    let dealt = dealt(8, 15);
    let members: Vec<_> = dealt.shares.keys().copied().collect();
    for (index, signers) in [&members[..8], &members[7..], &members[..]].into_iter().enumerate() {
        mixed_session(&dealt, 8, signers, 0x5555, b"fifteen", index as u64);
    }
}

#[test]
fn frost_ed25519_refuses_the_shares_that_we_refuse() {
    let dealt = dealt(2, 3);
    let theirs = keys_as_theirs(&dealt, 2);
    let mut rng = SeededRng::new(5);
    let hedge = HedgeSecret::random(&mut rng).unwrap();
    let [one, three] = [(); 2].map(|()| commit(&hedge, &mut rng).unwrap());
    let commitments = BTreeMap::from([(id(1), one.1), (id(3), three.1)]);
    let public = commitments.iter().map(|(member, commitment)| {
        (reference_id(*member), commitments_as_theirs(commitment.raw()))
    });
    let their_package = reference::SigningPackage::new(public.collect(), b"message");
    let package = SigningPackage::new(&key(&dealt), &commitments, b"message").unwrap();

    let share = |(member, nonces)| {
        (member, sign(nonces, member, &dealt.shares[&member], &package).unwrap())
    };
    let mut shares = BTreeMap::from([(id(1), one.0), (id(3), three.0)].map(share));
    shares.get_mut(&id(3)).unwrap().0[0] ^= 1;

    let ours = package.aggregate(&shares, &dealt.verifying_shares).unwrap_err();
    let their_shares = shares.iter().map(|(member, share)| {
        (reference_id(*member), reference::round2::SignatureShare::deserialize(&share.0).unwrap())
    });
    let their_error =
        reference::aggregate(&their_package, &their_shares.collect(), &theirs.public).unwrap_err();

    assert_eq!(ours.culprits(), &BTreeSet::from([id(3)]));
    assert_eq!(their_error.culprits(), [reference_id(id(3))]);
}

/// Member 1 uses our implementation, and the other two use `frost-ed25519`.
#[test]
fn dkg_interoperates_with_frost_ed25519() {
    let mut rng = SeededRng::new(11);
    let me = id(1);
    let others = [id(2), id(3)];
    let receivers = BTreeSet::from([id(1), id(2), id(3)]);
    let plan = Plan::new_key([0; 32], Threshold::new(2, 3).unwrap(), receivers).unwrap();

    // Round 1: each member broadcasts its commitment and proof.
    let (dealing, mut secret_parts) = plan.deal(me, None, &mut rng).unwrap();
    let bytes = dealing.to_bytes();
    let (points, proof) = bytes.split_at(64);
    let commitment =
        reference::keys::VerifiableSecretSharingCommitment::deserialize(points.chunks(32));
    let ours = reference::keys::dkg::round1::Package::new(
        commitment.unwrap(),
        reference::Signature::deserialize(proof).unwrap(),
    );

    let mut packages = BTreeMap::from([(reference_id(me), ours)]);
    let mut dealings = BTreeMap::from([(me, dealing)]);
    let mut secrets = BTreeMap::new();
    for member in others {
        let (secret, package) =
            reference::keys::dkg::part1(reference_id(member), 3, 2, &mut rng).unwrap();
        let points = package.commitment().serialize_whole().unwrap();
        let proof = package.proof_of_knowledge().serialize().unwrap();
        let dealing = Dealing::from_bytes(&plan, &[points, proof].concat()).unwrap();
        dealings.insert(member, dealing);
        packages.insert(reference_id(member), package);
        secrets.insert(member, secret);
    }
    let transcript = plan.transcript(dealings).unwrap();

    // Round 2: each member sends a secret part to every other member.
    let mut parts = BTreeMap::from([(me, secret_parts.remove(&me).unwrap())]);
    let mut their_parts: BTreeMap<MemberId, BTreeMap<_, _>> = BTreeMap::new();
    let mut waiting = BTreeMap::new();
    for (member, secret) in secrets {
        let mut received = packages.clone();
        received.remove(&reference_id(member));
        let (secret, sent) = reference::keys::dkg::part2(secret, &received).unwrap();
        for (receiver, package) in sent {
            if receiver == reference_id(me) {
                let bytes = package.signing_share().serialize().try_into().unwrap();
                parts.insert(member, SharePart::from_bytes(&bytes).unwrap());
            } else {
                let other =
                    others.into_iter().find(|other| reference_id(*other) == receiver).unwrap();
                their_parts.entry(other).or_default().insert(reference_id(member), package);
            }
        }
        let ours =
            reference::keys::SigningShare::deserialize(secret_parts[&member].to_bytes().as_slice());
        let ours = reference::keys::dkg::round2::Package::new(ours.unwrap());
        their_parts.entry(member).or_default().insert(reference_id(me), ours);
        waiting.insert(member, (secret, received));
    }

    // All members arrive at the same public key and verifying shares.
    transcript.signing_share(me, &parts).unwrap();
    for (member, (secret, received)) in waiting {
        let (_, public) =
            reference::keys::dkg::part3(&secret, &received, &their_parts[&member]).unwrap();
        let key = public.verifying_key().serialize().unwrap();
        assert_eq!(key, transcript.public_key().as_bytes());
        for (receiver, share) in transcript.verifying_shares() {
            let theirs = public.verifying_shares()[&reference_id(*receiver)].serialize().unwrap();
            assert_eq!(theirs, share.to_bytes());
        }
    }
}
