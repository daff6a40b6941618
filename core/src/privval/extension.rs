//! Vote extensions: application data that is attached to a precommit for a block.

use std::fmt;
use std::sync::{Arc, OnceLock};

use prost::bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::canonical::extension_sign_bytes;
use super::fields::Fields;
use crate::types::{ChainId, Hrs, Signature};

/// Longest vote extension of either kind, in bytes (`types/vote.go`, `MaxVoteExtensionSize`).
pub const MAX_EXTENSION_BYTES: usize = 1024 * 1024;

/// Hashing an extension longer than this would noticeably delay other requests.
const MAX_INLINE_HASH_BYTES: usize = 32 * 1024;

/// Extensions up to this length are sent again in full instead of being referenced by digest.
const MAX_RESEND_BYTES: usize = 1024;

/// The domain separator of [`Extension::digest`].
const DOMAIN: &[u8] = b"cosigner vote extension v1";

/// The data that an application attached to a precommit. Clones share the bytes.
#[derive(Clone)]
pub struct Extension(Arc<Inner>);

struct Inner {
    bytes: Bytes,
    non_rp: Option<Bytes>,
    digest: OnceLock<[u8; 32]>,
}

/// The signatures of one extension. Either all its parts are signed, or none is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtensionSignature {
    /// The signature over `CanonicalVoteExtension`.
    pub replay_protected: Signature,
    /// The signature over v2's bytes without replay protection. Present exactly if the extension
    /// has those bytes.
    pub non_rp: Option<Signature>,
}

impl Extension {
    /// Creates an extension as in v0.38 to v1. It may be empty.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let digest = OnceLock::new();
        Self(Arc::new(Inner { bytes, non_rp: None, digest }))
    }

    /// Returns a copy that also has v2's bytes without replay protection, which may be empty.
    pub fn with_non_rp(&self, non_rp: impl Into<Bytes>) -> Self {
        let bytes = self.0.bytes.clone();
        let non_rp = Some(non_rp.into());
        Self(Arc::new(Inner { bytes, non_rp, digest: OnceLock::new() }))
    }

    /// The replay-protected bytes, which are signed together with height, round and chain ID.
    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    /// The part without replay protection, which CometBFT v2 adds to an extension. It is signed as
    /// it is, without the height, round and chain ID. `Some`, possibly empty, if the chain signs
    /// it.
    pub fn non_rp(&self) -> Option<&Bytes> {
        self.0.non_rp.as_ref()
    }

    /// The bytes that the signature with replay protection covers.
    pub fn sign_bytes(&self, chain: &ChainId, hrs: Hrs) -> Vec<u8> {
        extension_sign_bytes(chain, hrs.height, hrs.round, self.bytes())
    }

    /// A hash of both parts. It is computed once for all clones, and takes a few milliseconds for
    /// the longest extension.
    pub fn digest(&self) -> [u8; 32] {
        let Inner { bytes, non_rp, digest } = &*self.0;
        *digest.get_or_init(|| {
            let length = |bytes: &Bytes| (bytes.len() as u64).to_be_bytes();
            let hash = Sha256::new()
                .chain_update(DOMAIN)
                .chain_update(length(bytes))
                .chain_update(bytes)
                .chain_update([u8::from(non_rp.is_some())]);
            hash.chain_update(non_rp.as_deref().unwrap_or_default()).finalize().into()
        })
    }

    /// The combined length of both parts.
    pub fn total_bytes(&self) -> usize {
        self.bytes().len().saturating_add(self.non_rp().map_or(0, Bytes::len))
    }

    /// Whether the extension is long enough that it should be hashed on a separate thread.
    pub fn is_long(&self) -> bool {
        self.total_bytes() > MAX_INLINE_HASH_BYTES
    }

    /// Whether to send the digest instead of the bytes to a peer that already has them.
    pub fn should_send_digest(&self) -> bool {
        self.total_bytes() > MAX_RESEND_BYTES
    }
}

impl PartialEq for Extension {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (self.bytes() == other.bytes() && self.non_rp() == other.non_rp())
    }
}

impl Eq for Extension {}

/// Shows only the lengths. An extension may be a megabyte long, and is never logged.
impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut builder = f.debug_struct("Extension");
        builder.field("bytes", &self.bytes().len());
        builder.field("non_rp", &self.non_rp().map(Bytes::len)).finish()
    }
}

/// A request for a signature over a vote or proposal, and possibly over a vote extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignRequest {
    /// The validated vote or proposal.
    pub fields: Fields,
    /// The extension to sign, possibly empty. It is `Some` exactly for a precommit for a block,
    /// unless the node asked to skip it. This works with every release, because releases without
    /// extensions ignore the extra signature.
    pub extension: Option<Extension>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_digest_separates_protected_and_non_rp_bytes() {
        let digests = [
            Extension::new("ab").digest(),
            Extension::new("ab").with_non_rp("").digest(),
            Extension::new("a").with_non_rp("b").digest(),
            Extension::new("").with_non_rp("ab").digest(),
        ];
        for (index, digest) in digests.iter().enumerate() {
            assert!(!digests[..index].contains(digest), "{index}");
        }
        assert_eq!(Extension::new("ab").digest(), digests[0]);
    }

    #[test]
    fn adding_non_rp_bytes_invalidates_the_cached_digest() {
        let first = Extension::new("ab");
        let digest = first.digest();
        assert_ne!(first.with_non_rp("c").digest(), digest);
    }

    #[test]
    fn extension_debug_output_hides_the_bytes() {
        let shown = format!("{:?}", Extension::new("secret").with_non_rp("secret"));
        assert_eq!(shown, "Extension { bytes: 6, non_rp: Some(6) }");
    }
}
