//! The member list: the cosigners of a cluster, and the public data of each key's shares.
//!
//! This module validates and hashes the list. The `config` module reads and writes it as
//! `cluster.toml`.
//!
//! The list is versioned in [editions]. It gets a *name*, the hash of its original members, when
//! its members or share holders first change. Only a list with a name may have gaps in its IDs, or
//! members without a share.
//!
//! [editions]: crate::types::Edition

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use super::{Algorithm, ChainId, MemberId, PublicKey, Threshold, ValueError};

/// A fingerprint: the SHA-256 hash of a member's self-signed certificate in DER. Peers accept only
/// the certificate with this hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CertificatePin(pub [u8; 32]);

/// A hash of part of the member list, by which cosigners check that they agree on that part. It
/// never covers addresses, so that a member can move.
///
/// The *setup* of a key is its [`Cluster::key_hash`]. It covers the key, the threshold, the public
/// shares and the holders' fingerprints, and so identifies one [generation](ClusterKey::generation)
/// of shares.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetupHash(pub [u8; 32]);

/// A cosigner's entry in the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member ID.
    pub id: MemberId,
    /// The `host:port` at which its peers reach it.
    pub address: String,
    /// The fingerprint of its certificate.
    pub certificate: CertificatePin,
}

/// The public data of one chain's consensus key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterKey {
    /// The chain that it signs for.
    pub chain: ChainId,
    /// The validator's public key.
    pub public_key: PublicKey,
    /// The threshold, or `None` for a whole key that every member can reach.
    pub threshold: Option<Threshold>,
    /// The generation of the shares, starting at 1. Each reshare creates a new generation of shares
    /// of the same key. Shares of different generations cannot be combined.
    pub generation: u32,
    /// Each member's public share, compressed; empty for a whole key.
    pub verifying_shares: BTreeMap<MemberId, Vec<u8>>,
}

/// The member list, which is the same on every cosigner. [`Cluster::new`] creates the first
/// edition, and members can join and leave later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    serial: u64,
    /// The hash of the original members, which identifies the cluster in all editions. Set once the
    /// membership has changed, or once a member holds no share of some key.
    name: Option<SetupHash>,
    members: BTreeMap<MemberId, Member>,
    keys: BTreeMap<ChainId, ClusterKey>,
}

/// Why a member list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// Member IDs must be unique. Until the membership changes, they must also be 1 to n.
    #[error("member IDs must be 1 to {members} with no duplicates, but found {found}")]
    Ids {
        /// The number of members in the list.
        members: usize,
        /// The duplicate or out-of-range ID.
        found: MemberId,
    },
    /// Two members share an address.
    #[error("cosigners {first} and {second} have the same address {address}")]
    SameAddress {
        /// The address.
        address: String,
        /// One member.
        first: MemberId,
        /// The other.
        second: MemberId,
    },
    /// Two members have the same certificate, so one could impersonate the other.
    #[error("cosigners {first} and {second} have the same certificate")]
    SameCertificate {
        /// One member.
        first: MemberId,
        /// The other.
        second: MemberId,
    },
    /// A chain has two keys.
    #[error("chain {0} has two keys")]
    SameChain(ChainId),
    /// A key's number of shares does not match the number of members.
    #[error("the key of chain {chain} is {threshold}, but the member list has {members} members")]
    MemberCount {
        /// The chain.
        chain: ChainId,
        /// Its threshold.
        threshold: Threshold,
        /// The number of members in the list.
        members: usize,
    },
    /// A key's public share is missing, unexpected or of the wrong length.
    #[error("the key of chain {chain} has a missing or extra verifying share (cosigner {member})")]
    VerifyingShares {
        /// The chain.
        chain: ChainId,
        /// The member.
        member: MemberId,
    },
    /// A key that cannot be split has a threshold.
    #[error(
        "the key of chain {chain} is {algorithm} and has a threshold, but only Ed25519 and \
         BLS12-381 keys can be split. A whole key has no threshold. Use `cosigner init` to create \
         a cluster for it"
    )]
    Unsplittable {
        /// The chain.
        chain: ChainId,
        /// The key's algorithm.
        algorithm: Algorithm,
    },
    /// Too few or too many members.
    #[error("a cluster must have 1 to 15 cosigners, not {0}")]
    Size(usize),
    /// The membership cannot change while the list has a whole key. Cosigners approve its
    /// signatures by majority, which requires that all of them have the same list.
    #[error(
        "chain {0} uses a whole key, so cosigners cannot be added or removed. Create a new cluster \
         for the key. If the chain has ended, remove it from cosigner.toml and reload instead; \
         then, unless you are adding a cosigner, run `cosigner member drop-key {quoted}` on each \
         cosigner",
        quoted = super::shell_quote(.0)
    )]
    WholeKey(ChainId),
}

impl Cluster {
    /// Validates and creates a member list. `serial` numbers its editions, starting at 1.
    ///
    /// # Errors
    /// [`ClusterError`] if the members or keys are inconsistent.
    pub fn new(
        serial: u64,
        members: Vec<Member>,
        keys: Vec<ClusterKey>,
    ) -> Result<Self, ClusterError> {
        Self::checked(None, serial, members, keys)
    }

    /// Like [`Self::new`], for a list whose membership has changed. `name` is the hash of the
    /// original members. IDs may have gaps, and not every member needs to hold a share of each key.
    ///
    /// # Errors
    /// [`ClusterError`] if the members or keys are inconsistent.
    pub fn changed(
        name: SetupHash,
        serial: u64,
        members: Vec<Member>,
        keys: Vec<ClusterKey>,
    ) -> Result<Self, ClusterError> {
        Self::checked(Some(name), serial, members, keys)
    }

    fn checked(
        name: Option<SetupHash>,
        serial: u64,
        members: Vec<Member>,
        keys: Vec<ClusterKey>,
    ) -> Result<Self, ClusterError> {
        let members = checked_members(members, name.is_some())?;

        let mut by_chain = BTreeMap::new();
        for key in keys {
            check_shares(&key, &members, name.is_some())?;
            if let Some(duplicate) = by_chain.insert(key.chain.clone(), key) {
                return Err(ClusterError::SameChain(duplicate.chain));
            }
        }

        Ok(Self { serial, name, members, keys: by_chain })
    }

    /// Returns the next edition of the list, with these members.
    ///
    /// # Errors
    /// [`ClusterError`] as for [`Self::changed`].
    pub fn with_members(&self, members: Vec<Member>) -> Result<Self, ClusterError> {
        if let Some(whole) = self.keys.values().find(|key| key.threshold.is_none()) {
            return Err(ClusterError::WholeKey(whole.chain.clone()));
        }

        let serial = self.serial.saturating_add(1);
        let keys = self.keys.values().cloned().collect();
        Self::changed(self.members_hash(), serial, members, keys)
    }

    /// Returns the same edition with new addresses for the given members.
    ///
    /// # Errors
    /// [`ClusterError::SameAddress`].
    pub fn moved(&self, addresses: &BTreeMap<MemberId, String>) -> Result<Self, ClusterError> {
        let mut members: Vec<Member> = self.members.values().cloned().collect();
        for member in &mut members {
            if let Some(address) = addresses.get(&member.id) {
                member.address.clone_from(address);
            }
        }

        Self::checked(self.name, self.serial, members, self.keys.values().cloned().collect())
    }

    /// Returns the next edition of the list, in which `key` is added or replaces its chain's key.
    ///
    /// # Errors
    /// [`ClusterError`] as for [`Self::new`].
    pub fn with_key(&self, key: ClusterKey) -> Result<Self, ClusterError> {
        let others = self.keys.values().filter(|existing| existing.chain != key.chain).cloned();
        let keys = others.chain([key.clone()]).collect();

        // A list in which some member has no share of a key is valid only if it has a name.
        let all_hold_key =
            key.threshold.is_none() || key.verifying_shares.len() == self.members.len();
        let name = self.name.or_else(|| (!all_hold_key).then(|| self.members_hash()));

        let members = self.members.values().cloned().collect();
        Self::checked(name, self.serial.saturating_add(1), members, keys)
    }

    /// Returns the same edition without the key of `chain`.
    #[must_use]
    pub fn without_key(mut self, chain: &ChainId) -> Self {
        self.keys.remove(chain);
        self
    }

    /// Returns the same list with another serial.
    #[must_use]
    pub fn as_edition(self, serial: u64) -> Self {
        Self { serial, ..self }
    }

    /// The edition number. Of two cosigners, the one with the lower serial is out of date.
    pub const fn serial(&self) -> u64 {
        self.serial
    }

    /// All members, by ID.
    pub const fn members(&self) -> &BTreeMap<MemberId, Member> {
        &self.members
    }

    /// All keys by chain.
    pub const fn keys(&self) -> &BTreeMap<ChainId, ClusterKey> {
        &self.keys
    }

    /// The member with this certificate fingerprint.
    pub fn member_by_pin(&self, pin: CertificatePin) -> Option<MemberId> {
        self.members.values().find(|member| member.certificate == pin).map(|member| member.id)
    }

    /// The hash of member IDs and fingerprints that cosigners compare in the handshake. After a
    /// membership change, it remains the hash of the original members.
    pub fn members_hash(&self) -> SetupHash {
        self.name
            .unwrap_or_else(|| SetupHash(members_digest(self.members.values()).finalize().into()))
    }

    /// The hash of the original members. It is `None` until the membership changes, or a member is
    /// left without a share of some key.
    pub const fn name(&self) -> Option<SetupHash> {
        self.name
    }

    /// The members that may have signed, and whose answers therefore count in state recovery. These
    /// are the holders of any share, or all members if the list has a whole key or no key at all.
    pub fn signers(&self) -> BTreeSet<MemberId> {
        let shares = self.keys.values().flat_map(|key| key.verifying_shares.keys().copied());
        let is_whole = |key: &ClusterKey| key.threshold.is_none();
        if self.keys.is_empty() || self.keys.values().any(is_whole) {
            return self.members.keys().copied().collect();
        }
        shares.collect()
    }

    /// The hash of this chain's key and of its holders' IDs and fingerprints. Every message about
    /// the chain includes it. Other chains and members without a share do not affect it.
    pub fn key_hash(&self, chain: &ChainId) -> Option<SetupHash> {
        let key = self.keys.get(chain)?;

        let is_holder = |member: &&Member| {
            key.threshold.is_none() || key.verifying_shares.contains_key(&member.id)
        };
        let mut digest = members_digest(self.members.values().filter(is_holder));

        absorb(&mut digest, key.chain.as_str().as_bytes());
        absorb(&mut digest, key.public_key.id().as_bytes());
        let (t, n) = key.threshold.map_or((0, 0), |threshold| (threshold.t(), threshold.n()));
        absorb(&mut digest, &t.to_be_bytes());
        absorb(&mut digest, &n.to_be_bytes());
        absorb(&mut digest, &key.generation.to_be_bytes());

        for (member, share) in &key.verifying_shares {
            absorb(&mut digest, &member.get().to_be_bytes());
            absorb(&mut digest, share);
        }

        Some(SetupHash(digest.finalize().into()))
    }

    /// The hash of the members and of all keys except this chain's. It does not cover shares,
    /// because a cosigner with outdated shares of several keys gets current ones for one key at a
    /// time.
    pub fn hash_excluding(&self, chain: &ChainId) -> SetupHash {
        let mut digest = members_digest(self.members.values());
        for other in self.keys.values().filter(|other| other.chain != *chain) {
            absorb(&mut digest, other.chain.as_str().as_bytes());
            absorb(&mut digest, other.public_key.id().as_bytes());
        }
        SetupHash(digest.finalize().into())
    }
}

/// Starts a hash with the IDs and fingerprints of these members.
fn members_digest<'m>(members: impl Iterator<Item = &'m Member>) -> Sha256 {
    let mut digest = Sha256::new();
    absorb(&mut digest, b"cosigner cluster v1");
    for member in members {
        absorb(&mut digest, &member.id.get().to_be_bytes());
        absorb(&mut digest, &member.certificate.0);
    }
    digest
}

/// Hashes a field with a length prefix, so that different lists never give the same input.
fn absorb(digest: &mut Sha256, field: &[u8]) {
    digest.update((field.len() as u64).to_be_bytes());
    digest.update(field);
}

fn checked_members(
    members: Vec<Member>,
    has_name: bool,
) -> Result<BTreeMap<MemberId, Member>, ClusterError> {
    let count = members.len();
    if count == 0 || count > 15 {
        return Err(ClusterError::Size(count));
    }

    let mut by_id: BTreeMap<MemberId, Member> = BTreeMap::new();
    for member in members {
        let is_gap = !has_name && usize::from(member.id.get()) > count;
        if is_gap || by_id.contains_key(&member.id) {
            return Err(ClusterError::Ids { members: count, found: member.id });
        }

        for other in by_id.values() {
            let first = other.id;
            let second = member.id;
            if other.address == member.address {
                return Err(ClusterError::SameAddress { address: member.address, first, second });
            }
            if other.certificate == member.certificate {
                return Err(ClusterError::SameCertificate { first, second });
            }
        }

        by_id.insert(member.id, member);
    }

    Ok(by_id)
}

/// Checks that the key has one public share of the right length per holder, and none if it is
/// whole. Every member must be a holder, unless the list has a name.
fn check_shares(
    key: &ClusterKey,
    members: &BTreeMap<MemberId, Member>,
    has_name: bool,
) -> Result<(), ClusterError> {
    let algorithm = key.public_key.algorithm();
    let share_count = key.threshold.map_or(0, |threshold| usize::from(threshold.n()));
    let expected: BTreeSet<MemberId> = match key.threshold {
        Some(_) if algorithm.public_share_bytes().is_none() => {
            return Err(ClusterError::Unsplittable { chain: key.chain.clone(), algorithm });
        }
        Some(threshold)
            if share_count != members.len() && !(has_name && share_count < members.len()) =>
        {
            return Err(ClusterError::MemberCount {
                chain: key.chain.clone(),
                threshold,
                members: members.len(),
            });
        }
        // Some members may hold no share, but every holder must be a member.
        Some(_) if share_count < members.len() && key.verifying_shares.len() == share_count => {
            let holders = key.verifying_shares.keys().copied();
            holders.filter(|holder| members.contains_key(holder)).collect()
        }
        Some(_) => members.keys().copied().collect(),
        None => BTreeSet::new(),
    };

    let mut shares = key.verifying_shares.iter();
    if let Some((&member, _)) =
        shares.find(|(_, share)| Some(share.len()) != algorithm.public_share_bytes())
    {
        return Err(ClusterError::VerifyingShares { chain: key.chain.clone(), member });
    }

    let found: BTreeSet<MemberId> = key.verifying_shares.keys().copied().collect();
    match expected.symmetric_difference(&found).next() {
        Some(&member) => Err(ClusterError::VerifyingShares { chain: key.chain.clone(), member }),
        None => Ok(()),
    }
}

impl fmt::Debug for CertificatePin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", hex::encode(self.0))
    }
}

impl fmt::Display for CertificatePin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", hex::encode(self.0))
    }
}

impl FromStr for CertificatePin {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let mut pin = [0; 32];
        let hex = text.strip_prefix("sha256:").unwrap_or_default();
        hex::decode_to_slice(hex, &mut pin).map(|()| Self(pin)).map_err(|_| {
            ValueError(format!(
                "expected a certificate fingerprint (\"sha256:\" and 64 hex digits), found {text:?}"
            ))
        })
    }
}

impl fmt::Debug for SetupHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Display for SetupHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> MemberId {
        MemberId::new(number).unwrap()
    }

    fn member(number: u64) -> Member {
        let pin = CertificatePin([u8::try_from(number).unwrap(); 32]);
        Member { id: id(number), address: format!("10.0.0.{number}:2222"), certificate: pin }
    }

    fn key(chain: &str, t: u16, n: u16) -> ClusterKey {
        ClusterKey {
            chain: ChainId::new(chain).unwrap(),
            public_key: PublicKey::ed25519([9; 32]),
            threshold: Some(Threshold::new(t, n).unwrap()),
            generation: 1,
            verifying_shares: (1..=u64::from(n)).map(|number| (id(number), vec![1; 32])).collect(),
        }
    }

    fn three() -> Vec<Member> {
        (1..=3).map(member).collect()
    }

    #[test]
    fn cluster_rejects_id_gaps_duplicates_and_wrong_counts() {
        let gap = vec![member(1), member(3)];
        assert_eq!(
            Cluster::new(1, gap, vec![]),
            Err(ClusterError::Ids { members: 2, found: id(3) })
        );

        let mut same_address = three();
        same_address[2].address = same_address[0].address.clone();
        assert!(matches!(
            Cluster::new(1, same_address, vec![]),
            Err(ClusterError::SameAddress { .. })
        ));

        let mut same_pin = three();
        same_pin[2].certificate = same_pin[0].certificate;
        assert_eq!(
            Cluster::new(1, same_pin, vec![]),
            Err(ClusterError::SameCertificate { first: id(1), second: id(3) })
        );

        assert!(matches!(
            Cluster::new(1, three(), vec![key("a", 3, 4)]),
            Err(ClusterError::MemberCount { .. })
        ));

        let mut lacking = key("a", 2, 3);
        lacking.verifying_shares.remove(&id(2));
        assert!(matches!(
            Cluster::new(1, three(), vec![lacking]),
            Err(ClusterError::VerifyingShares { .. })
        ));

        assert!(matches!(
            Cluster::new(1, three(), vec![key("a", 2, 3), key("a", 2, 3)]),
            Err(ClusterError::SameChain(_))
        ));
        assert_eq!(Cluster::new(1, vec![], vec![]), Err(ClusterError::Size(0)));
    }

    #[test]
    fn cluster_identity_survives_membership_changes() {
        let chain = ChainId::new("a").unwrap();
        let base = Cluster::new(4, three(), vec![key("a", 2, 3)]).unwrap();
        let grown = base.with_members((1..=4).map(member).collect()).unwrap();
        assert_eq!((grown.serial(), grown.signers().len()), (5, 3));
        assert_eq!(
            grown.members_hash(),
            base.members_hash(),
            "the cluster's identity must not change"
        );
        assert_eq!(grown.key_hash(&chain), base.key_hash(&chain), "the key's hash must not change");
        assert_ne!(grown.hash_excluding(&chain), base.hash_excluding(&chain));

        let all = grown.with_key(ClusterKey { generation: 2, ..key("a", 3, 4) }).unwrap();
        assert_eq!(all.signers().len(), 4);
        assert_eq!(all.members_hash(), base.members_hash());

        let mut left = key("a", 3, 4);
        left.threshold = Threshold::new(2, 3).ok();
        left.verifying_shares.remove(&id(2));
        let left = all.with_key(left).unwrap();
        let gap = left.with_members([1, 3, 4].map(member).into()).unwrap();
        assert_eq!(gap.signers(), [1, 3, 4].map(id).into());
        assert_eq!(gap.key_hash(&chain), left.key_hash(&chain));

        // A member that holds a share cannot be removed.
        let holder = all.with_members(three());
        assert!(matches!(holder, Err(ClusterError::MemberCount { .. })), "{holder:?}");

        let whole =
            ClusterKey { threshold: None, verifying_shares: BTreeMap::new(), ..key("a", 2, 3) };
        let with_whole_key = Cluster::new(1, three(), vec![whole]).unwrap();
        let grown = with_whole_key.with_members((1..=4).map(member).collect());
        assert_eq!(grown, Err(ClusterError::WholeKey(chain)));

        // A member can also lose its share in a list whose membership has never changed.
        let two = base.with_key(key("a", 2, 2)).unwrap();
        assert_eq!((two.signers().len(), two.members_hash()), (2, base.members_hash()));

        let mut held_by_non_member = key("a", 2, 3);
        held_by_non_member.verifying_shares.remove(&id(3));
        held_by_non_member.verifying_shares.insert(id(9), vec![1; 32]);
        assert!(matches!(
            all.with_key(held_by_non_member),
            Err(ClusterError::VerifyingShares { .. })
        ));
    }

    #[test]
    fn only_ed25519_and_bls_keys_split_and_the_hash_covers_the_algorithm() {
        let cluster_with = |algorithm, threshold| {
            let bytes = vec![2; Algorithm::public_key_bytes(algorithm)];
            let public_key = PublicKey::new(algorithm, bytes).unwrap();
            let verifying_shares = BTreeMap::new();
            let whole =
                ClusterKey { public_key, threshold: None, verifying_shares, ..key("a", 2, 3) };
            let shared = key("a", 2, 3);
            let ClusterKey { threshold: split, verifying_shares, .. } = shared;
            let split = ClusterKey { threshold: split, verifying_shares, ..whole.clone() };
            Cluster::new(1, three(), vec![if threshold { split } else { whole }])
        };

        let mut hashes = BTreeSet::new();
        for algorithm in Algorithm::ALL {
            let hash =
                cluster_with(algorithm, false).unwrap().key_hash(&ChainId::new("a").unwrap());
            assert!(hashes.insert(hash.unwrap().0), "{algorithm}");

            let split = cluster_with(algorithm, true);
            if algorithm == Algorithm::Ed25519 {
                split.unwrap();
            } else if algorithm == Algorithm::Bls12381 {
                assert!(
                    matches!(split, Err(ClusterError::VerifyingShares { .. })),
                    "BLS public shares have 48 bytes"
                );
            } else {
                let chain = ChainId::new("a").unwrap();
                assert_eq!(split, Err(ClusterError::Unsplittable { chain, algorithm }));
            }
        }
    }

    #[test]
    fn hashes_cover_fingerprints_and_shares_but_not_addresses_or_other_chains() {
        let chain = ChainId::new("a").unwrap();
        let base = Cluster::new(1, three(), vec![key("a", 2, 3)]).unwrap();
        let mut moved = three();
        moved[0].address = "elsewhere:1".into();
        let moved = Cluster::new(1, moved, vec![key("a", 2, 3), key("b", 3, 3)]).unwrap();
        assert_eq!(base.members_hash(), moved.members_hash());
        assert_eq!(base.key_hash(&chain), moved.key_hash(&chain));

        let mut repinned = three();
        repinned[0].certificate = CertificatePin([77; 32]);
        let repinned = Cluster::new(1, repinned, vec![key("a", 2, 3)]).unwrap();
        assert_ne!(base.members_hash(), repinned.members_hash());
        assert_ne!(base.key_hash(&chain), repinned.key_hash(&chain));

        let rethreshold = Cluster::new(1, three(), vec![key("a", 3, 3)]).unwrap();
        assert_ne!(base.key_hash(&chain), rethreshold.key_hash(&chain));
        let mut other = key("a", 2, 3);
        other.verifying_shares.insert(id(2), vec![2; 32]);
        let other = Cluster::new(1, three(), vec![other]).unwrap();
        assert_ne!(base.key_hash(&chain), other.key_hash(&chain));
        assert_eq!(base.key_hash(&ChainId::new("b").unwrap()), None);

        let hash_with = |other: ClusterKey| {
            let both = Cluster::new(1, three(), vec![key("a", 2, 3), other]).unwrap();
            both.hash_excluding(&chain)
        };
        let mut reshared = key("b", 2, 3);
        reshared.generation += 1;
        reshared.verifying_shares.insert(id(2), vec![2; 32]);
        assert_eq!(hash_with(key("b", 2, 3)), hash_with(reshared));
        assert_ne!(hash_with(key("b", 2, 3)), base.hash_excluding(&chain));
    }
}
