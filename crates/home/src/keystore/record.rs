//! The encoding of the records in `keys/`. Fields are fixed-width and big-endian, and the first
//! byte is the format.

use std::collections::BTreeMap;
use std::fmt::Display;

use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{
    Algorithm, CertificatePin, Cluster, ClusterKey, MemberId, PublicKey, Reader, SetupHash,
    Threshold,
};
use zeroize::Zeroizing;

use super::HeldShare;

const FORMAT: u8 = 1;
/// The format of a BLS12-381 share. Releases without BLS treat it as damaged, and do not use
/// another share instead.
const BLS_FORMAT: u8 = 2;

/// The length of the share record at the start of `record`: format, t, n, generation, hash, public
/// key and share.
pub(super) fn share_record_len(record: &[u8]) -> usize {
    let public_key_len = if record.first() == Some(&BLS_FORMAT) { 96 } else { 32 };
    1 + 2 + 2 + 4 + 32 + public_key_len + 32
}

/// The sealed members and this cosigner's ID. The fingerprints allow an error to name what has
/// changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SealedMembers {
    pub(super) me: MemberId,
    pub(super) hash: SetupHash,
    pub(super) pins: BTreeMap<MemberId, CertificatePin>,
}

impl SealedMembers {
    pub(super) fn new(me: MemberId, cluster: &Cluster) -> Self {
        let pins = cluster.members().iter().map(|(id, member)| (*id, member.certificate)).collect();
        Self { me, hash: cluster.members_hash(), pins }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        bytes.extend(self.me.get().to_be_bytes());
        bytes.extend(self.hash.0);
        for (member, pin) in &self.pins {
            bytes.extend(member.get().to_be_bytes());
            bytes.extend(pin.0);
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        rest.take().filter(|format| *format == [FORMAT])?;
        let me = rest.member()?;
        let hash = SetupHash(rest.take()?);

        let mut pins = BTreeMap::new();
        while !rest.0.is_empty() {
            pins.insert(rest.member()?, CertificatePin(rest.take()?));
        }
        Some(Self { me, hash, pins })
    }

    /// Names the first difference between the list and the seal.
    pub(super) fn compare(&self, cluster: &Cluster) -> Result<(), String> {
        let found = cluster.members().len();
        let sealed = self.pins.len();
        if found != sealed {
            return Err(format!("it lists {found} cosigners, expected {sealed}"));
        }

        for (listed, (known, sealed)) in cluster.members().values().zip(&self.pins) {
            let member = listed.id;
            let found = listed.certificate;
            if member != *known {
                return Err(format!("it lists cosigner {member}, expected cosigner {known}"));
            }
            if found != *sealed {
                return Err(format!(
                    "the certificate of cosigner {member} is {found}, expected {sealed}"
                ));
            }
        }

        if self.hash != cluster.members_hash() {
            return Err("the hash of the members differs".to_owned());
        }
        Ok(())
    }
}

/// Encodes a share with the setup in which it was dealt. Returns `None` unless the list has this
/// key with a threshold.
pub(super) fn seal(
    cluster: &Cluster,
    key: &ClusterKey,
    share: &KeyShare,
) -> Option<Zeroizing<Vec<u8>>> {
    let format = match key.public_key.algorithm() {
        Algorithm::Ed25519 => FORMAT,
        Algorithm::Bls12381 => BLS_FORMAT,
        _ => return None,
    };

    // Preallocate: reallocation would leave unwiped copies of the share.
    let mut bytes = Zeroizing::new(Vec::with_capacity(share_record_len(&[format])));
    bytes.push(format);
    bytes.extend(key.threshold?.t().to_be_bytes());
    bytes.extend(key.threshold?.n().to_be_bytes());
    bytes.extend(key.generation.to_be_bytes());
    bytes.extend(cluster.key_hash(&key.chain)?.0);
    bytes.extend(key.public_key.as_bytes());
    #[expect(clippy::disallowed_methods, reason = "secret exit: the record in `keys/`")]
    bytes.extend_from_slice(share.expose_secret());
    Some(bytes)
}

impl HeldShare {
    /// Reads what [`seal`] wrote.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = Reader(bytes);
        let [format] = rest.take()?;
        // `Threshold::new` enforces I6 for sealed values too.
        let threshold = Threshold::new(rest.u16()?, rest.u16()?).ok()?;
        let generation = u32::from_be_bytes(rest.take()?);
        let key_hash = SetupHash(rest.take()?);
        let public_key = match format {
            FORMAT => PublicKey::ed25519(rest.take()?),
            BLS_FORMAT => PublicKey::bls12381(rest.take()?),
            _ => return None,
        };

        let share = KeyShare::from_bytes(public_key.algorithm(), rest.0.try_into().ok()?).ok()?;
        Some(Self { share, threshold, generation, public_key, key_hash })
    }

    /// Names the first difference between the list's key and the seal.
    pub(super) fn compare(&self, cluster: &Cluster, key: &ClusterKey) -> Result<(), String> {
        let differs = |what: &str, found: &dyn Display, sealed: &dyn Display| {
            Err(format!("chain {}: the {what} is {found}, expected {sealed}", key.chain))
        };

        if key.threshold != Some(self.threshold) {
            let found = key.threshold.map_or_else(|| "none".to_owned(), |t| t.to_string());
            return differs("threshold", &found, &self.threshold);
        }
        if key.public_key != self.public_key {
            let found = key.public_key.base64();
            let sealed = self.public_key.base64();
            return differs("public key", &found, &sealed);
        }
        if key.generation != self.generation {
            return differs("share generation", &key.generation, &self.generation);
        }
        if cluster.key_hash(&key.chain) != Some(self.key_hash) {
            return Err(format!("chain {}: the verifying shares differ", key.chain));
        }
        Ok(())
    }
}
