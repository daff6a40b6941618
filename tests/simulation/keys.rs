//! Keys, shares and identities, which are generated once and shared by all schedules.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use cosigner::key_share::{KeyShare, split};
use cosigner::privval::{Dialect, RawBytes};
use cosigner::types::{
    Algorithm, ChainId, Cluster, ClusterKey, Member, MemberId, PublicKey, SetupHash, Signature,
    Threshold,
};
use cosigner_core::approvals::Approved;
use cosigner_engine::protocol::Identity;
use cosigner_engine::signing::{ChainKey, Signatures, WholeKeyInfo};
use ed25519_dalek::{Signer as _, SigningKey};

use super::consumer::CONSUMER;
use super::plan::{KeySetup, Plan};
use super::random::Rng;

/// The key and its shares at the start of a schedule.
#[derive(Clone)]
pub struct InitialKey {
    /// All members, including any that have no share yet.
    pub cluster: Cluster,
    /// Empty for a whole key.
    pub shares: BTreeMap<MemberId, [u8; 32]>,
    /// The first member's view of the key.
    pub key: Arc<ChainKey>,
    /// Each member's key for the second chain, if there is one.
    pub consumer: BTreeMap<MemberId, Arc<ChainKey>>,
}

/// The key setup, the number of members without a share, whether the key is BLS, and whether it has
/// a second chain.
type CacheKey = (KeySetup, u16, bool, bool);

static KEYS: LazyLock<Mutex<BTreeMap<CacheKey, InitialKey>>> = LazyLock::new(Mutex::default);

static IDENTITIES: LazyLock<BTreeMap<MemberId, Identity>> = LazyLock::new(|| {
    let make = |id| (MemberId::new(id).unwrap(), Identity::generate().unwrap());
    (1..=8).map(make).collect()
});

static CHAIN: LazyLock<ChainId> = LazyLock::new(|| ChainId::new("simulated-1").unwrap());

static WHOLE_KEY: LazyLock<SigningKey> = LazyLock::new(|| SigningKey::from_bytes(&[3; 32]));

pub fn chain() -> &'static ChainId {
    &CHAIN
}

pub fn identity(member: MemberId) -> &'static Identity {
    &IDENTITIES[&member]
}

pub fn dialect() -> Dialect {
    Dialect { raw_bytes: RawBytes::SignBytes, ..Dialect::default() }
}

/// The key of a schedule.
pub fn initial_key(plan: &Plan) -> InitialKey {
    let kind = (plan.key_setup, plan.others, plan.is_bls(), plan.has_consumer());
    let generate = || InitialKey {
        consumer: if plan.has_consumer() { consumer_keys(kind) } else { BTreeMap::new() },
        ..generate_key(chain(), kind, 7)
    };
    KEYS.lock().unwrap().entry(kind).or_insert_with(generate).clone()
}

/// Splits the same key once more, with other randomness.
fn consumer_keys(kind: CacheKey) -> BTreeMap<MemberId, Arc<ChainKey>> {
    let InitialKey { cluster, shares, key, .. } = generate_key(&CONSUMER, kind, 8);
    let own_key = |me| match cluster.keys().get(&*CONSUMER) {
        Some(listed) => {
            let share = KeyShare::from_bytes(listed.public_key.algorithm(), &shares[&me]).unwrap();
            Arc::new(ChainKey::new(me, listed, key.setup, share).unwrap())
        }
        None => Arc::clone(&key),
    };
    cluster.members().keys().map(|&me| (me, own_key(me))).collect()
}

fn generate_key(
    chain: &ChainId,
    (key_setup, others, is_bls, _): CacheKey,
    seed: u64,
) -> InitialKey {
    let new_member = |id: u64| {
        let id = MemberId::new(id).unwrap();
        Member { id, address: format!("10.0.0.{id}:2222"), certificate: identity(id).pin() }
    };
    let members = |n: u16| (1..=u64::from(n)).map(new_member).collect::<Vec<Member>>();
    let mut cluster = Cluster::new(1, members(key_setup.n()), Vec::new()).unwrap();

    let KeySetup::Shares(t, n) = key_setup else {
        let info = WholeKeyInfo {
            chain: chain.clone(),
            public_key: PublicKey::ed25519(WHOLE_KEY.verifying_key().to_bytes()),
            approvals: Threshold::majority(key_setup.n()).unwrap(),
            setup: SetupHash([1; 32]),
            members: cluster.members().keys().copied().collect(),
            message_limit: Some(4096),
        };
        let key = Arc::new(ChainKey::whole(info).unwrap().with_dialect(dialect()));
        return InitialKey { cluster, shares: BTreeMap::new(), key, consumer: BTreeMap::new() };
    };

    let threshold = Threshold::new(t, n).unwrap();
    let algorithm = if is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
    let holders = (threshold, &cluster.members().keys().copied().collect());
    let (public_key, dealt) =
        split(algorithm, &[3; 32], holders, &mut Rng::new(seed), |_, _| ()).unwrap();
    let cluster_key = ClusterKey {
        chain: chain.clone(),
        public_key,
        threshold: Some(threshold),
        generation: 1,
        verifying_shares: dealt.iter().map(|(&id, share)| (id, share.public().clone())).collect(),
    };

    cluster = cluster.with_key(cluster_key.clone()).unwrap();
    if others > 0 {
        cluster = cluster.with_members(members(n + others)).unwrap();
    }

    let shares = dealt.iter().map(|(id, share)| (*id, *share.to_bytes())).collect();
    let (me, share) = dealt.into_iter().next().unwrap();
    let setup = cluster.key_hash(chain).unwrap();
    let key = ChainKey::new(me, &cluster_key, setup, share).unwrap().with_dialect(dialect());
    InitialKey { cluster, shares, key: Arc::new(key), consumer: BTreeMap::new() }
}

impl InitialKey {
    pub fn is_whole(&self) -> bool {
        self.key.is_whole()
    }
}

pub fn sign_whole(bytes: &[u8]) -> Signature {
    Signature::new(Algorithm::Ed25519, WHOLE_KEY.sign(bytes).to_bytes())
}

/// Signs what was approved, as the backend of a whole key would.
pub fn sign_approved(approved: &Approved) -> Signatures {
    Signatures {
        vote: approved.vote().map(sign_whole),
        extension: approved.extension().map(sign_whole),
        non_rp: approved.non_rp().map(sign_whole),
    }
}
