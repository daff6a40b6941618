//! The hash functions H1 to H5 of FROST(Ed25519, SHA-512), RFC 9591 §6.1.

use curve25519_dalek::scalar::Scalar;
use sha2::{Digest as _, Sha512};
use zeroize::Zeroizing;

use crate::types::MemberId;

/// The `contextString` of RFC 9591 §6.1. Inputs are concatenated without length prefixes.
const CONTEXT: &[u8] = b"FROST-ED25519-SHA512-v1";

/// The hash state that the binding factors of all signers start from (RFC 9591 §4.4).
pub(super) struct BindingFactors(Sha512);

impl BindingFactors {
    /// Starts H1 with the part that is the same for all signers, [`binding_input_prefix`].
    pub(super) fn new(prefix: &[u8]) -> Self {
        Self(tagged(b"rho").chain_update(prefix))
    }

    /// Computes H1 over the prefix and the signer's identifier. Each signer must have its own
    /// factor: RFC 9591 §5.2 warns that a shared factor weakens unforgeability.
    pub(super) fn for_signer(&self, member: MemberId) -> Scalar {
        Scalar::from_hash(self.0.clone().chain_update(identifier(member).as_bytes()))
    }
}

/// Converts a member ID to its FROST identifier.
pub(super) fn identifier(member: MemberId) -> Scalar {
    Scalar::from(member.get())
}

/// Returns the 160 bytes `group_public_key ‖ H4(message) ‖ H5(commitment list)` (RFC 9591 §4.4).
/// `commitments` must be in ascending order of member ID (§4.3).
pub(super) fn binding_input_prefix<'c>(
    public_key: &[u8; 32],
    message: &[u8],
    commitments: impl Iterator<Item = (MemberId, &'c [u8; 64])>,
) -> Vec<u8> {
    let message = tagged(b"msg").chain_update(message).finalize();

    let mut list = tagged(b"com");
    for (member, commitment) in commitments {
        list.update(identifier(member).as_bytes());
        list.update(commitment);
    }

    [public_key.as_slice(), &message, &list.finalize()].concat()
}

/// H2, the challenge of RFC 8032. It has no context string, so that the result is an ordinary
/// Ed25519 signature.
pub(super) fn challenge(
    group_commitment: &[u8; 32],
    public_key: &[u8; 32],
    message: &[u8],
) -> Scalar {
    Scalar::from_hash(
        Sha512::new().chain_update(group_commitment).chain_update(public_key).chain_update(message),
    )
}

/// The challenge for a dealer's proof that it knows its secret, as in the key generation of ZF's
/// `frost-core`.
pub(super) fn proof_challenge(
    dealer: MemberId,
    public: &[u8; 32],
    commitment: &[u8; 32],
) -> Scalar {
    let hash = tagged(b"dkg").chain_update(identifier(dealer).as_bytes());
    Scalar::from_hash(hash.chain_update(public).chain_update(commitment))
}

/// H3, a nonce from fresh randomness and a secret (RFC 9591 §4.1, `nonce_generate`).
pub(super) fn nonce(random: &[u8; 32], secret: &[u8]) -> Scalar {
    let mut wide = Zeroizing::new([0; 64]);
    let hasher = tagged(b"nonce").chain_update(random).chain_update(secret);
    hasher.finalize_into((&mut *wide).into());
    Scalar::from_bytes_mod_order_wide(&wide)
}

fn tagged(tag: &[u8]) -> Sha512 {
    Sha512::new().chain_update(CONTEXT).chain_update(tag)
}
