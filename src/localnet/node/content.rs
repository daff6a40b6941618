//! Builds the simulated node's requests, and verifies the signer's replies.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::privval::{
    BlockId, Fields, Proposal, Vote, VoteKind, extension_sign_bytes, proto, sign_bytes,
};
use crate::types::{Algorithm, ChainId, Height, PublicKey, Round, Timestamp};
use ed25519_dalek::VerifyingKey;
use k256::ecdsa::RecoveryId;
use k256::ecdsa::signature::hazmat::PrehashVerifier as _;
use ml_dsa::{EncodedVerifyingKey, MlDsa65};
use sha2::{Digest as _, Sha256};
use sha3::Keccak256;

use super::{Fault, Outcome};
use crate::privval::proto::message::Sum;
use crate::privval::proto::public_key::Sum as PublicKeySum;

/// The fields that a node uses from a signed reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    pub signature: Vec<u8>,
    /// The timestamp in the reply. A node adopts it for votes and ignores it for proposals.
    pub timestamp: Option<proto::Timestamp>,
    /// Empty if there is none.
    pub extension_signature: Vec<u8>,
    /// The signature of v2's extension without replay protection; empty if there is none.
    pub non_rp_signature: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WrongSignature(String);

pub fn now() -> Timestamp {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = i64::try_from(elapsed.as_secs()).unwrap_or(0);
    let nanos = i32::try_from(elapsed.subsec_nanos()).unwrap_or(0);
    Timestamp::new(seconds, nanos).unwrap_or(Timestamp::GO_ZERO)
}

/// A block ID that is unique to `seed`.
pub fn block(seed: u64) -> Option<BlockId> {
    let mut hash = [0xb1; 32];
    hash[..8].copy_from_slice(&seed.to_be_bytes());
    let mut parts_hash = hash;
    parts_hash.reverse();
    BlockId::new(Some(hash), 1, Some(parts_hash))
}

/// A vote with the current time. A negative height or round becomes 0.
pub fn vote(kind: VoteKind, height: i64, round: i32, block_id: Option<BlockId>) -> Fields {
    let height = Height::new(height).unwrap_or_default();
    let round = Round::new(round).unwrap_or_default();
    Fields::Vote(Vote { kind, height, round, block_id, timestamp: now() })
}

/// A proposal with the current time and no proof of lock. A negative height or round becomes 0.
pub fn proposal(height: i64, round: i32, block_id: Option<BlockId>) -> Fields {
    let height = Height::new(height).unwrap_or_default();
    let round = Round::new(round).unwrap_or_default();
    Fields::Proposal(Proposal { height, round, pol_round: -1, block_id, timestamp: now() })
}

/// The request as a node sends it. See [`super::Node::ask`] for `extension`.
pub fn request(chain: &str, fields: &Fields, extension: Option<&[u8]>) -> Sum {
    let block_id = Some(block_id(fields.block_id()));
    let time = fields.timestamp();
    let timestamp = Some(proto::Timestamp { seconds: time.seconds(), nanos: time.nanos() });
    let chain_id = chain.to_owned();

    match fields {
        Fields::Vote(vote) => {
            let vote = proto::Vote {
                r#type: match vote.kind {
                    VoteKind::Prevote => 1,
                    VoteKind::Precommit => 2,
                },
                height: vote.height.get(),
                round: vote.round.get(),
                block_id,
                timestamp,
                validator_address: vec![0xad; 20],
                validator_index: 3,
                extension: extension.unwrap_or_default().to_vec(),
                ..proto::Vote::default()
            };
            let skip_extension_signing = fields.may_carry_extension() && extension.is_none();
            let vote = Some(vote);
            Sum::SignVoteRequest(proto::SignVoteRequest { vote, chain_id, skip_extension_signing })
        }
        Fields::Proposal(proposal) => {
            let proposal = Some(proto::Proposal {
                // CometBFT's `SignedMsgType` of a proposal.
                r#type: 32,
                height: proposal.height.get(),
                round: proposal.round.get(),
                pol_round: proposal.pol_round,
                block_id,
                timestamp,
                ..proto::Proposal::default()
            });
            Sum::SignProposalRequest(proto::SignProposalRequest { proposal, chain_id })
        }
    }
}

fn block_id(block_id: Option<&BlockId>) -> proto::BlockId {
    let Some(id) = block_id else {
        let part_set_header = Some(proto::PartSetHeader::default());
        return proto::BlockId { part_set_header, ..proto::BlockId::default() };
    };

    let bytes = |hash: Option<[u8; 32]>| hash.map_or_else(Vec::new, |hash| hash.to_vec());
    let total = id.parts_total;
    let hash = bytes(id.parts_hash);
    let part_set_header = Some(proto::PartSetHeader { total, hash });
    proto::BlockId { hash: bytes(id.hash), part_set_header }
}

/// Extracts the public key from a reply, which must have the same key in the old and new formats.
pub fn public_key(reply: Option<Sum>) -> Result<PublicKey, Fault> {
    let Some(Sum::PubKeyResponse(response)) = reply else {
        return Err(Fault::Unexpected(format!("{reply:?}")));
    };
    let unexpected = || Fault::Unexpected(format!("{response:?}"));
    let algorithm = Algorithm::from_name(&response.pub_key_type).map_err(|_| unexpected())?;

    let legacy_bytes = match (response.pub_key.as_ref().and_then(|key| key.sum.as_ref()), algorithm)
    {
        (Some(PublicKeySum::Ed25519(bytes)), Algorithm::Ed25519)
        | (Some(PublicKeySum::Secp256k1(bytes)), Algorithm::Secp256k1)
        | (Some(PublicKeySum::Bls12381(bytes)), Algorithm::Bls12381)
        | (Some(PublicKeySum::Mldsa65(bytes)), Algorithm::MlDsa65)
        | (Some(PublicKeySum::Secp256k1eth(bytes)), Algorithm::Secp256k1Eth) => bytes,
        // v2 sends secp256k1eth keys under the field number that ML-DSA has here.
        (Some(PublicKeySum::Mldsa65(bytes)), Algorithm::Secp256k1Eth) if bytes.len() == 65 => bytes,
        _ => return Err(unexpected()),
    };

    if *legacy_bytes != response.pub_key_bytes || response.error.is_some() {
        return Err(unexpected());
    }
    PublicKey::from_encoding(algorithm, legacy_bytes).map_err(|_| unexpected())
}

/// Interprets the reply to a signing request. An error reply from the signer is `Outcome::Refused`,
/// which is final. A `Fault` means that the reply is unusable, and the node then retries.
pub fn outcome(reply: Option<Sum>) -> Result<Outcome, Fault> {
    let (error, signed) = match reply {
        None => return Err(Fault::Unexpected("of zero length".to_owned())),
        Some(Sum::SignedVoteResponse(response)) => {
            let signed = response.vote.map(|vote| Signed {
                signature: vote.signature,
                timestamp: vote.timestamp,
                extension_signature: vote.extension_signature,
                non_rp_signature: vote.non_rp_extension_signature,
            });
            (response.error, signed)
        }
        Some(Sum::SignedProposalResponse(response)) => {
            let signed = response.proposal.map(|proposal| Signed {
                signature: proposal.signature,
                timestamp: proposal.timestamp,
                extension_signature: Vec::new(),
                non_rp_signature: Vec::new(),
            });
            (response.error, signed)
        }
        Some(other) => return Err(Fault::Unexpected(format!("{other:?}"))),
    };

    match (error, signed) {
        (Some(proto::RemoteSignerError { code, description }), _) => {
            Ok(Outcome::Refused { code, description })
        }
        (None, Some(signed)) => Ok(Outcome::Signed(signed)),
        (None, None) => Err(Fault::Unexpected("with neither signature nor error".to_owned())),
    }
}

/// Verifies a reply against the sign bytes that the node builds from its request. A vote uses the
/// timestamp in the reply, and a proposal uses the one in the request.
pub fn verify(
    chain: &str,
    key: &PublicKey,
    fields: &Fields,
    extension: Option<&[u8]>,
    signed: &Signed,
) -> Result<(), WrongSignature> {
    let invalid = |what: &dyn ToString| WrongSignature(what.to_string());
    let chain = ChainId::new(chain).map_err(|error| invalid(&error))?;
    let wrong_signature = || invalid_signature(&fields.kind().to_string(), fields);

    let covered = match (fields, &signed.timestamp) {
        (Fields::Vote(_), Some(time)) => {
            let time = Timestamp::new(time.seconds, time.nanos).map_err(|error| invalid(&error))?;
            fields.with_timestamp(time)
        }
        (Fields::Vote(_), None) => return Err(wrong_signature()),
        (Fields::Proposal(_), _) => fields.clone(),
    };
    if !is_valid_signature(key, &sign_bytes(&chain, &covered), &signed.signature) {
        return Err(wrong_signature());
    }

    // A node halts permanently if an extension signature is missing or unexpected.
    let extension = extension.filter(|_| fields.may_carry_extension());
    let has_extension_signature = !signed.extension_signature.is_empty();
    if !signed.non_rp_signature.is_empty() || (has_extension_signature && extension.is_none()) {
        return Err(invalid(&"the reply has an extension signature that was not requested"));
    }

    let Some(extension) = extension else { return Ok(()) };
    if !has_extension_signature {
        return Err(invalid(&"an extension signature is missing"));
    }

    let hrs = fields.hrs();
    let bytes = extension_sign_bytes(&chain, hrs.height, hrs.round, extension);
    if is_valid_signature(key, &bytes, &signed.extension_signature) {
        Ok(())
    } else {
        Err(invalid_signature("vote extension", fields))
    }
}

fn invalid_signature(what: &str, fields: &Fields) -> WrongSignature {
    let hrs = fields.hrs();
    WrongSignature(format!("invalid signature for the {what} at {}/{}", hrs.height, hrs.round))
}

/// Verifies with the cryptographic libraries directly, independently of the code under test.
fn is_valid_signature(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
    match key.algorithm() {
        Algorithm::Ed25519 => {
            let key: Option<[u8; 32]> = key.as_bytes().try_into().ok();
            let key = key.and_then(|key| VerifyingKey::from_bytes(&key).ok());
            let signature = ed25519_dalek::Signature::from_slice(signature).ok();
            key.zip(signature)
                .is_some_and(|(key, signature)| key.verify_strict(message, &signature).is_ok())
        }
        Algorithm::Secp256k1 => is_valid_ecdsa(key, &Sha256::digest(message), signature, None),
        Algorithm::Secp256k1Eth => {
            let digest = Keccak256::digest(message);
            signature
                .split_last()
                .is_some_and(|(v, pair)| is_valid_ecdsa(key, &digest, pair, Some(*v)))
        }
        // BLS is the exception. CometBFT's own test vectors cover this verifier.
        Algorithm::Bls12381 => crate::types::BlsKey::decode(key.as_bytes())
            .is_some_and(|key| key.accepts(message, signature)),
        Algorithm::MlDsa65 => {
            let key = EncodedVerifyingKey::<MlDsa65>::try_from(key.as_bytes()).ok();
            let signature = ml_dsa::Signature::<MlDsa65>::try_from(signature).ok();
            key.zip(signature).is_some_and(|(key, signature)| {
                ml_dsa::VerifyingKey::decode(&key).verify_with_context(message, &[], &signature)
            })
        }
    }
}

/// Verifies an ECDSA signature, which must have a low `s`. If `v` is given, it must recover `key`.
fn is_valid_ecdsa(key: &PublicKey, digest: &[u8], pair: &[u8], v: Option<u8>) -> bool {
    let Ok(pair) = k256::ecdsa::Signature::from_slice(pair) else { return false };
    let Ok(key) = k256::ecdsa::VerifyingKey::from_sec1_bytes(key.as_bytes()) else { return false };
    let recovered = v.is_none_or(|v| {
        let v = RecoveryId::from_byte(v).filter(|_| v <= 1);
        let found = v.map(|v| k256::ecdsa::VerifyingKey::recover_from_prehash(digest, &pair, v));
        found.is_some_and(|found| found.is_ok_and(|found| found == key))
    });
    recovered && pair.normalize_s() == pair && key.verify_prehash(digest, &pair).is_ok()
}
