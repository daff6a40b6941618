//! Fuzzes the dealing and the secret part that one malicious dealer sends in a DKG or a reshare, on
//! both curves. Only that dealer is ever blamed, any change of its dealing changes the transcript's
//! hash, a reshare keeps the key, and an accepted share matches its public share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use cosigner::bls::Bls12381;
use cosigner::frost::dkg::{DealingIn, DkgError, PlanIn, SharePartIn, TranscriptIn};
use cosigner::frost::{Curve, Ed25519, ShareIn};
use cosigner::types::{MemberId, Threshold};

use crate::support::driver::{TestRng, id};

const ATTACKER: u64 = 3;
const VICTIM: u64 = 1;

/// A DKG, and a reshare of its key.
static ED25519: LazyLock<[HonestRun<Ed25519>; 2]> = LazyLock::new(honest_runs);
static BLS: LazyLock<[HonestRun<Bls12381>; 2]> = LazyLock::new(honest_runs);

/// What the dealers send if all are honest.
struct HonestRun<C: Curve> {
    plan: PlanIn<C>,
    dealings: BTreeMap<MemberId, DealingIn<C>>,
    /// By receiver and dealer.
    parts: BTreeMap<MemberId, BTreeMap<MemberId, [u8; 32]>>,
    transcript: TranscriptIn<C>,
    is_reshare: bool,
}

fn honest_runs<C: Curve>() -> [HonestRun<C>; 2] {
    let members: BTreeSet<MemberId> = (1..=3).map(id).collect();
    let plan = PlanIn::new_key([1; 32], Threshold::new(2, 3).unwrap(), members.clone());
    let first = HonestRun::new(plan.unwrap(), &BTreeMap::new());

    let share = |member: &MemberId| {
        (*member, first.transcript.signing_share(*member, &first.parts_for(*member)).unwrap())
    };
    let shares = members.iter().map(share).collect();
    let key = C::point_of(first.transcript.public_key()).unwrap();
    let holders = first.transcript.verifying_shares();
    let plan = PlanIn::from_key([2; 32], Threshold::new(3, 3).unwrap(), members, &key, holders);
    let second = HonestRun::new(plan.unwrap(), &shares);
    [first, second]
}

impl<C: Curve> HonestRun<C> {
    fn new(plan: PlanIn<C>, shares: &BTreeMap<MemberId, ShareIn<C>>) -> Self {
        let mut rng = TestRng(shares.len() as u64, 0);
        let mut dealings = BTreeMap::new();
        let mut parts: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for dealer in plan.dealers() {
            let (dealing, dealt) = plan.deal(dealer, shares.get(&dealer), &mut rng).unwrap();
            dealings.insert(dealer, dealing);
            for (receiver, part) in dealt {
                parts.entry(receiver).or_default().insert(dealer, *part.to_bytes());
            }
        }

        let transcript = plan.transcript(dealings.clone()).unwrap();
        Self { plan, dealings, parts, transcript, is_reshare: !shares.is_empty() }
    }

    fn parts_for(&self, receiver: MemberId) -> BTreeMap<MemberId, SharePartIn<C>> {
        let parts = self.parts[&receiver].iter();
        parts.map(|(dealer, bytes)| (*dealer, SharePartIn::from_bytes(bytes).unwrap())).collect()
    }

    fn attack(&self, is_replaced: bool, part_mask: &[u8; 32], input: &[u8]) {
        let (attacker, victim) = (id(ATTACKER), id(VICTIM));
        let honest_bytes = self.dealings[&attacker].to_bytes();
        let bytes = if is_replaced { input.to_vec() } else { xor(&honest_bytes, input) };
        let Ok(dealing) = DealingIn::from_bytes(&self.plan, &bytes) else {
            return assert_ne!(bytes, honest_bytes);
        };
        assert_eq!(dealing.to_bytes(), bytes);

        let mut dealings = self.dealings.clone();
        dealings.insert(attacker, dealing);
        let transcript = match self.plan.transcript(dealings) {
            Ok(transcript) => transcript,
            Err(error) => return assert_blames_attacker(&error),
        };
        assert_eq!(transcript.hash() == self.transcript.hash(), bytes == honest_bytes);
        assert!(!self.is_reshare || transcript.public_key() == self.transcript.public_key());

        let part = xor(&self.parts[&victim][&attacker], part_mask);
        let Ok(part) = SharePartIn::from_bytes(&part.try_into().unwrap()) else { return };
        let mut parts = self.parts_for(victim);
        parts.insert(attacker, part);
        match transcript.signing_share(victim, &parts) {
            Ok(share) => {
                assert_eq!(share.verifying_share(), transcript.verifying_shares()[&victim]);
            }
            Err(error) => {
                assert!(bytes != honest_bytes || *part_mask != [0; 32], "{error}");
                assert_blames_attacker(&error);
            }
        }
    }
}

/// A mask that is too short leaves the rest unchanged.
fn xor(bytes: &[u8], mask: &[u8]) -> Vec<u8> {
    let mask = mask.iter().chain(std::iter::repeat(&0));
    bytes.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect()
}

fn assert_blames_attacker(error: &DkgError) {
    let DkgError::Invalid { culprits } = error else { panic!("nobody is blamed: {error}") };
    assert!(culprits.keys().eq([&id(ATTACKER)]), "{error}");
}

/// The first byte has three flags: a reshare (1), BLS12-381 (2), and a dealing that replaces the
/// honest one instead of being XORed onto it (4). The next 32 bytes are XORed onto the honest part.
/// The rest is the dealing.
pub fn run(input: &[u8]) {
    let Some((flags, rest)) = input.split_first() else { return };
    let Some((part_mask, dealing)) = rest.split_first_chunk() else { return };

    let (index, is_replaced) = (usize::from(flags & 1), flags & 4 != 0);
    if flags & 2 == 0 {
        ED25519[index].attack(is_replaced, part_mask, dealing);
    } else {
        BLS[index].attack(is_replaced, part_mask, dealing);
    }
}
