//! Converts vote extensions and their signatures to and from protobuf. Bytes are shared, never
//! copied. `non_rp` is the second extension of CometBFT v2, which has no replay protection.

use cosigner_core::privval::{Extension, ExtensionSignature, MAX_EXTENSION_BYTES};
use cosigner_engine::protocol::CarriedExtension;
use pb::carried::Form;

use super::fields::{decode_signature, encode_signature};
use super::{WireError, array, check_limit, pb};

pub(super) fn encode_extension(extension: Extension) -> Result<pb::Extension, WireError> {
    let bytes = extension.bytes().clone();
    let extension = pb::Extension { bytes, non_rp: extension.non_rp().cloned() };
    check_lengths(&extension)?;
    Ok(extension)
}

pub(super) fn decode_extension(extension: pb::Extension) -> Result<Extension, WireError> {
    check_lengths(&extension)?;
    let pb::Extension { bytes, non_rp } = extension;
    let extension = Extension::new(bytes);
    Ok(match non_rp {
        Some(non_rp) => extension.with_non_rp(non_rp),
        None => extension,
    })
}

fn check_lengths(extension: &pb::Extension) -> Result<(), WireError> {
    check_limit("extension", MAX_EXTENSION_BYTES, extension.bytes.len())?;
    let non_rp = extension.non_rp.as_ref().map_or(0, |bytes| bytes.len());
    check_limit("non-rp extension", MAX_EXTENSION_BYTES, non_rp)
}

/// Encodes either a whole extension, or only the digest of one that was already sent on this link.
pub(super) fn encode_carried(carried: CarriedExtension) -> Result<pb::Carried, WireError> {
    let form = match carried {
        CarriedExtension::Whole(extension) => Form::Whole(encode_extension(extension)?),
        CarriedExtension::Named(digest) => Form::Named(digest.to_vec()),
    };
    Ok(pb::Carried { form: Some(form) })
}

pub(super) fn decode_carried(carried: pb::Carried) -> Result<CarriedExtension, WireError> {
    match carried.form.ok_or(WireError::Missing("form of an extension"))? {
        Form::Whole(extension) => Ok(CarriedExtension::Whole(decode_extension(extension)?)),
        Form::Named(digest) => Ok(CarriedExtension::Named(array("name of an extension", &digest)?)),
    }
}

/// The replay-protected signature, and the signature without replay protection.
type SignaturePair = (Option<pb::Signature>, Option<pb::Signature>);

pub(super) fn encode_extension_signature(
    signature: Option<&ExtensionSignature>,
) -> Result<SignaturePair, WireError> {
    let Some(ExtensionSignature { replay_protected, non_rp }) = signature else {
        return Ok((None, None));
    };
    let non_rp = non_rp.as_ref().map(encode_signature).transpose()?;
    Ok((Some(encode_signature(replay_protected)?), non_rp))
}

pub(super) fn decode_extension_signature(
    replay_protected: Option<pb::Signature>,
    non_rp: Option<pb::Signature>,
) -> Result<Option<ExtensionSignature>, WireError> {
    let non_rp = non_rp.map(decode_signature).transpose()?;
    match replay_protected.map(decode_signature).transpose()? {
        Some(replay_protected) => Ok(Some(ExtensionSignature { replay_protected, non_rp })),
        None if non_rp.is_some() => Err(WireError::Missing("extension signature")),
        None => Ok(None),
    }
}
