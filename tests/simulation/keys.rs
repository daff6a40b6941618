//! Keys, shares and identities, which are generated once and shared by all schedules.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cosigner::key_share::{KeyShare, split};
use cosigner::types::{
    Algorithm, ChainId, Cluster, ClusterKey, Member, MemberId, PublicKey, Signature, Threshold,
};
use cosigner_core::approvals::Approved;
use cosigner_engine::protocol::Identity;
use cosigner_engine::signing::{ChainKey, Signatures, WholeKeyInfo};
use ed25519_dalek::{Signer as _, SigningKey};
use rcgen::{CertificateParams, KeyPair};
use sha2::{Digest as _, Sha256};

use super::plan::{KeySetup, Plan};
use super::random::Rng;

/// The key and its shares at the start of a schedule.
#[derive(Clone)]
pub struct InitialKey {
    pub kind: KeyKind,
    /// All members, including any that have no share yet, and the key.
    pub cluster: Cluster,
    /// Empty for a whole key.
    pub shares: Shares,
    /// The first member's view of the key.
    pub key: Arc<ChainKey>,
}

pub type Shares = BTreeMap<MemberId, [u8; 32]>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyKind {
    setup: KeySetup,
    /// The number of members without a share.
    others: u16,
    is_bls: bool,
}

const SECRET: [u8; 32] = [3; 32];

/// What precedes the seed of an Ed25519 key in PKCS#8 (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

static KEYS: LazyLock<Mutex<BTreeMap<KeyKind, InitialKey>>> = LazyLock::new(Mutex::default);

static IDENTITIES: LazyLock<BTreeMap<MemberId, Identity>> = LazyLock::new(|| {
    let make = |id| (MemberId::new(id).unwrap(), new_identity(&mut Rng::new(id)));
    (1..=15).map(make).collect()
});

static CHAIN: LazyLock<ChainId> = LazyLock::new(|| ChainId::new("simulated-1").unwrap());

static WHOLE_KEY: LazyLock<SigningKey> = LazyLock::new(|| SigningKey::from_bytes(&SECRET));

pub fn chain() -> &'static ChainId {
    &CHAIN
}

pub fn identity(member: MemberId) -> &'static Identity {
    &IDENTITIES[&member]
}

pub fn address_of(member: MemberId) -> String {
    format!("10.0.0.{member}:2222")
}

/// An identity that depends only on the seed, as do the hashes and recovery IDs that include it.
pub fn new_identity(rng: &mut Rng) -> Identity {
    let key = [PKCS8_PREFIX, &rng.bytes::<32>()].concat();
    let pair = KeyPair::try_from(key.as_slice()).unwrap();
    let certificate = CertificateParams::default().self_signed(&pair).unwrap();

    let length = u32::try_from(certificate.der().len()).unwrap().to_be_bytes();
    Identity::from_bytes(&[&[1], &length[..], certificate.der(), &key].concat()).unwrap()
}

/// The whole key as CometBFT stores it.
pub fn whole_key_file() -> String {
    let public = WHOLE_KEY.verifying_key().to_bytes();
    let value = |kind: &str, bytes: &[u8]| serde_json::json!({ "type": format!("tendermint/{kind}"), "value": BASE64_STANDARD.encode(bytes) });
    let file = serde_json::json!({
        "address": hex::encode_upper(&Sha256::digest(public)[..20]),
        "pub_key": value("PubKeyEd25519", &public),
        "priv_key": value("PrivKeyEd25519", &WHOLE_KEY.to_keypair_bytes()),
    });
    file.to_string()
}

/// The key of a schedule.
pub fn initial_key(plan: &Plan) -> InitialKey {
    let kind = KeyKind { setup: plan.key_setup, others: plan.others, is_bls: plan.is_bls() };
    KEYS.lock().unwrap().entry(kind).or_insert_with(|| generate_key(kind)).clone()
}

fn generate_key(kind: KeyKind) -> InitialKey {
    let new_member = |id: u64| {
        let id = MemberId::new(id).unwrap();
        Member { id, address: address_of(id), certificate: identity(id).pin() }
    };
    let members = |n: u16| (1..=u64::from(n)).map(new_member).collect::<Vec<Member>>();

    let mut cluster = Cluster::new(1, members(kind.setup.n()), Vec::new()).unwrap();
    let (listed, shares) = deal(chain(), kind, &cluster, &mut Rng::new(7));
    cluster = cluster.with_key(listed).unwrap();
    if kind.others > 0 {
        cluster = cluster.with_members(members(kind.setup.n() + kind.others)).unwrap();
    }

    let (listed, setup) = (&cluster.keys()[chain()], cluster.key_hash(chain()).unwrap());
    let key = match shares.get(&MemberId::FIRST) {
        Some(share) => {
            let share = KeyShare::from_bytes(listed.public_key.algorithm(), share).unwrap();
            ChainKey::new(MemberId::FIRST, listed, setup, share)
        }
        None => ChainKey::whole(WholeKeyInfo {
            chain: chain().clone(),
            public_key: listed.public_key.clone(),
            approvals: Threshold::majority(kind.setup.n()).unwrap(),
            setup,
            members: cluster.members().keys().copied().collect(),
            message_limit: None,
        }),
    };
    InitialKey { kind, key: Arc::new(key.unwrap()), cluster, shares }
}

/// Returns a chain's entry in the member list, and its shares. All chains have the same key.
pub fn deal(
    chain: &ChainId,
    kind: KeyKind,
    cluster: &Cluster,
    rng: &mut Rng,
) -> (ClusterKey, Shares) {
    let whole = ClusterKey {
        chain: chain.clone(),
        public_key: PublicKey::ed25519(WHOLE_KEY.verifying_key().to_bytes()),
        threshold: None,
        generation: 1,
        verifying_shares: BTreeMap::new(),
    };
    if kind.setup.is_whole() {
        return (whole, Shares::new());
    }

    let threshold = Threshold::majority(cluster.members().len().try_into().unwrap()).unwrap();
    let algorithm = if kind.is_bls { Algorithm::Bls12381 } else { Algorithm::Ed25519 };
    let holders = (threshold, &cluster.members().keys().copied().collect());
    let (public_key, dealt) = split(algorithm, &SECRET, holders, rng, |_, _| ()).unwrap();
    let shares = dealt.iter().map(|(id, share)| (*id, *share.to_bytes())).collect();

    let verifying_shares = dealt.iter().map(|(&id, share)| (id, share.public().clone())).collect();
    (ClusterKey { public_key, threshold: Some(threshold), verifying_shares, ..whole }, shares)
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
