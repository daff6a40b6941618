//! Verifies the signatures from whole keys, from BLS aggregation and from the Raft log. A signature
//! is released only after it has been verified over the request's sign bytes (I5).

use std::borrow::Cow;

use cosigner_core::key::ChainKey;
use cosigner_core::privval::{Extension, ExtensionSignature, Fields, VoteEncoding};
use cosigner_core::verified::{Verified, extension_is_signed};
use cosigner_core::watermark::Mark;

use crate::protocol::{Part, SettledSignature};
use crate::signing::{KeyFault, Signatures};

/// Verifies a signature that was replicated through Raft. Returns it only if it is valid in the
/// key's configured vote encoding, so that it can answer a request.
pub(crate) fn replicated(key: &ChainKey, settled: &SettledSignature) -> Option<Verified> {
    let (chain, fields) = VoteEncoding::parse_any(&settled.sign_bytes).ok()?;
    if chain != key.chain {
        return None;
    }
    Verified::check(key, &fields, &settled.signature)
}

/// What a replicated entry proves that the key has signed. The vote encoding does not matter here:
/// a signature from before the setting was changed still rules out another block at its step.
pub(crate) fn replicated_mark(key: &ChainKey, settled: &SettledSignature) -> Option<Mark> {
    let (chain, fields) = VoteEncoding::parse_any(&settled.sign_bytes).ok()?;
    let is_proof =
        chain == key.chain && key.verifier.accepts(&settled.sign_bytes, &settled.signature);
    is_proof.then(|| Mark::signed(fields))
}

/// Builds the Raft entry that replicates a verified signature.
pub(crate) fn settled(key: &ChainKey, verified: &Verified) -> SettledSignature {
    SettledSignature {
        chain: key.chain.clone(),
        key: key.id,
        sign_bytes: key.sign_bytes(verified.fields()),
        signature: verified.signature().clone(),
    }
}

/// The verified signatures of a whole key or a BLS aggregation. Only [`Self::check`] creates them.
#[derive(Debug)]
pub(crate) struct VerifiedSignatures {
    vote: Option<Verified>,
    extension: Option<ExtensionSignature>,
}

impl VerifiedSignatures {
    /// I5: verifies the signatures over sign bytes that are built here.
    ///
    /// Fails with [`KeyFault::BadSignature`] if any signature is missing or invalid. None of them
    /// is used in that case.
    pub(crate) fn check(
        key: &ChainKey,
        content: &Content,
        signatures: Signatures,
    ) -> Result<Self, KeyFault> {
        let Signatures { vote, extension, non_rp } = signatures;
        let vote = vote.and_then(|vote| Verified::check(key, &content.fields, &vote));
        let extension =
            extension.map(|replay_protected| ExtensionSignature { replay_protected, non_rp });

        let hrs = content.fields.hrs();
        let asked = content.extension.as_ref();
        let all_valid = vote.is_some() == content.wants_vote
            && extension_is_signed(key, hrs, asked, extension.as_ref());
        if all_valid { Ok(Self { vote, extension }) } else { Err(KeyFault::BadSignature) }
    }

    /// The signature of the vote, if it was requested, and that of the extension.
    pub(crate) const fn parts(&self) -> (Option<&Verified>, Option<&ExtensionSignature>) {
        (self.vote.as_ref(), self.extension.as_ref())
    }
}

/// What a whole key or a BLS session is asked to sign. It identifies one use of a whole key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) fields: Fields,
    pub(crate) extension: Option<Extension>,
    /// `false` if the vote is already signed, and only its extension needs a signature.
    pub(crate) wants_vote: bool,
}

/// The bytes to sign for one part of a request: the vote, its extension, or the extension's
/// non-replay-protected bytes. `None` if the request has no such part.
pub(crate) fn message_of<'e>(
    part: Part,
    key: &ChainKey,
    fields: &Fields,
    extension: Option<&'e Extension>,
) -> Option<Cow<'e, [u8]>> {
    Some(match part {
        Part::Vote => Cow::Owned(key.sign_bytes(fields)),
        Part::Extension => Cow::Owned(extension?.sign_bytes(&key.chain, fields.hrs())),
        Part::NonRp => Cow::Borrowed(extension?.non_rp()?),
    })
}
