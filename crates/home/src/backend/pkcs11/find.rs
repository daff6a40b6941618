//! Finds a token by its label or slot, and a key in that token. An ambiguous match is an error.

use cosigner_core::types::{Algorithm, PublicKey};
use cosigner_engine::signing::KeyFault;
use cryptoki::context::Pkcs11;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;
use cryptoki::slot::Slot;

use super::fault::fault;
use crate::backend::{Pkcs11Source, Token};

/// The relevant attributes of a key. An attribute that the token does not return keeps its default.
#[derive(Default)]
struct KeyAttributes {
    label: String,
    id: Vec<u8>,
    key_type: Option<KeyType>,
    can_sign: Option<bool>,
    always_authenticates: bool,
    parameters: Option<Vec<u8>>,
    point: Option<Vec<u8>>,
}

/// Returns the slot and the serial number of the token.
pub(super) fn token(context: &Pkcs11, token: &Token) -> Result<(Slot, String), KeyFault> {
    let label = match token {
        Token::Slot(number) => {
            let slot = Slot::try_from(*number).map_err(fault)?;
            let info = context.get_token_info(slot).map_err(fault)?;
            return Ok((slot, info.serial_number().to_owned()));
        }
        Token::Label(label) => label,
    };

    let mut found = Vec::new();
    let mut others = Vec::new();
    for slot in context.get_slots_with_token().map_err(fault)? {
        match context.get_token_info(slot) {
            Ok(info) if info.label() == label => {
                found.push((slot, info.serial_number().to_owned()));
            }
            Ok(info) if info.token_initialized() => others.push(format!("{:?}", info.label())),
            Ok(_) => {}
            // The token was removed, but the module still lists its slot.
            Err(error) => others.push(format!("slot {slot}: {}", fault(error))),
        }
    }

    let serials: Vec<&str> = found.iter().map(|(_, serial)| serial.as_str()).collect();
    Err(KeyFault::NotFound(match found.as_slice() {
        [(slot, serial)] => return Ok((*slot, serial.clone())),
        [] if others.is_empty() => {
            format!("no token with label {label:?} was found, and there are no other tokens")
        }
        [] => {
            format!("no token with label {label:?} was found. Other tokens: {}", others.join(", "))
        }
        _ => format!(
            "{} tokens have the label {label:?} (serial numbers {}). Select one by its slot \
             instead",
            found.len(),
            serials.join(", ")
        ),
    }))
}

/// Returns the handle and the public key of the one private key that matches `source`.
pub(super) fn key(
    session: &Session,
    source: &Pkcs11Source,
) -> Result<(ObjectHandle, PublicKey), KeyFault> {
    let mut template = vec![Attribute::Class(ObjectClass::PRIVATE_KEY)];
    if let Some(label) = &source.key_label {
        template.push(Attribute::Label(label.as_bytes().to_vec()));
    }
    if let Some(id) = &source.key_id {
        template.push(Attribute::Id(id.clone()));
    }

    let algorithm = source.algorithm;
    let mut keys = Vec::new();
    for object in session.find_objects(&template).map_err(fault)? {
        keys.push((object, KeyAttributes::read(session, object)?));
    }

    let (right_type, wrong_type): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|(_, key)| key.matches_algorithm(algorithm));
    let [(object, key)] = right_type.as_slice() else {
        return Err(no_unique_key(source, &right_type, &wrong_type));
    };

    if key.can_sign == Some(false) {
        return Err(KeyFault::Unusable(format!(
            "{key} has CKA_SIGN false, so it is not allowed to sign"
        )));
    }
    if key.always_authenticates {
        return Err(KeyFault::Unusable(format!(
            "{key} has CKA_ALWAYS_AUTHENTICATE, so it requires the PIN for every signature"
        )));
    }

    Ok((*object, public_key(session, key, algorithm)?))
}

/// Reads the point of the matching public key object. Falls back to the private key's own point.
fn public_key(
    session: &Session,
    key: &KeyAttributes,
    algorithm: Algorithm,
) -> Result<PublicKey, KeyFault> {
    // Filter by key type afterwards, because a module may not accept it in a search.
    let mut template = vec![Attribute::Class(ObjectClass::PUBLIC_KEY)];
    if key.id.is_empty() {
        template.push(Attribute::Label(key.label.as_bytes().to_vec()));
    } else {
        template.push(Attribute::Id(key.id.clone()));
    }

    let mut points = Vec::new();
    for object in session.find_objects(&template).map_err(fault)? {
        let public = KeyAttributes::read(session, object)?;
        points.extend(public.point.filter(|_| public.key_type == key.key_type));
    }
    if points.is_empty() {
        points.extend(key.point.clone());
    }
    points.sort();
    points.dedup();

    match points.as_slice() {
        [point] => parse_point(algorithm, point).ok_or_else(|| {
            KeyFault::Unusable(format!(
                "{key} has a CKA_EC_POINT of {} bytes that is not a valid {algorithm} public key",
                point.len()
            ))
        }),
        [] => Err(KeyFault::NotFound(format!(
            "{key} has no CKA_EC_POINT, and no public key object has its CKA_ID. Write its public \
             key to the token"
        ))),
        several => Err(KeyFault::NotFound(format!(
            "{key} shares its CKA_ID with {} different public keys. Remove the public keys that do \
             not belong to it",
            several.len()
        ))),
    }
}

/// Explains why the search did not find exactly one key of the right type.
fn no_unique_key(
    source: &Pkcs11Source,
    right_type: &[(ObjectHandle, KeyAttributes)],
    others: &[(ObjectHandle, KeyAttributes)],
) -> KeyFault {
    let list = |keys: &[(ObjectHandle, KeyAttributes)]| -> String {
        keys.iter().map(|(_, key)| key.to_string()).collect::<Vec<_>>().join(", ")
    };
    let label = source.key_label.iter().map(|label| format!("label {label:?}"));
    let id = source.key_id.iter().map(|id| format!("id {}", hex::encode(id)));
    let wanted = label.chain(id).collect::<Vec<_>>().join(" and ");

    match (right_type, others) {
        ([], []) => KeyFault::NotFound(format!("the token has no private key with {wanted}")),
        ([], others) => {
            let kinds = others.iter().map(|(_, key)| format!("{key} is {}", key.describe_type()));
            KeyFault::Unusable(format!(
                "{}, but algorithm = \"{}\" requires {}. Correct `algorithm`, or select another \
                 key",
                kinds.collect::<Vec<_>>().join(", "),
                source.algorithm,
                describe_key_type(source.algorithm),
            ))
        }
        (several, _) => KeyFault::NotFound(format!(
            "{} private keys have {wanted}: {}. Set key_label and key_id to select exactly one",
            several.len(),
            list(several)
        )),
    }
}

/// The PKCS#11 name of this algorithm's keys.
const fn describe_key_type(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Ed25519 => "an Ed25519 key (CKK_EC_EDWARDS)",
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => "a secp256k1 key (CKK_EC)",
        Algorithm::MlDsa65 => "an ML-DSA key (CKK_ML_DSA)",
        Algorithm::Bls12381 => "a BLS12-381 key",
    }
}

impl KeyAttributes {
    fn matches_algorithm(&self, algorithm: Algorithm) -> bool {
        match algorithm {
            Algorithm::Ed25519 => self.key_type == Some(KeyType::EC_EDWARDS),
            Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => {
                let parameters = self.parameters.as_deref().unwrap_or_default();
                self.key_type == Some(KeyType::EC) && is_secp256k1(parameters)
            }
            // The settings do not allow these algorithms with a token.
            Algorithm::MlDsa65 | Algorithm::Bls12381 => false,
        }
    }

    /// Describes the key's type, using [`describe_key_type`] for the supported ones.
    fn describe_type(&self) -> String {
        let known = [Algorithm::Ed25519, Algorithm::Secp256k1];
        match (known.into_iter().find(|known| self.matches_algorithm(*known)), self.key_type) {
            (Some(known), _) => describe_key_type(known).to_owned(),
            (None, Some(other)) => format!("a key of another type ({other})"),
            (None, None) => "a key of unknown type".to_owned(),
        }
    }

    fn read(session: &Session, object: ObjectHandle) -> Result<Self, KeyFault> {
        const WANTED: [AttributeType; 7] = [
            AttributeType::Label,
            AttributeType::Id,
            AttributeType::KeyType,
            AttributeType::Sign,
            AttributeType::AlwaysAuthenticate,
            AttributeType::EcParams,
            AttributeType::EcPoint,
        ];

        let mut key = Self::default();
        for attribute in session.get_attributes(object, &WANTED).map_err(fault)? {
            match attribute {
                Attribute::Label(label) => key.label = String::from_utf8_lossy(&label).into_owned(),
                Attribute::Id(id) => key.id = id,
                Attribute::KeyType(key_type) => key.key_type = Some(key_type),
                Attribute::Sign(signs) => key.can_sign = Some(signs),
                Attribute::AlwaysAuthenticate(always) => key.always_authenticates = always,
                Attribute::EcParams(parameters) => key.parameters = Some(parameters),
                Attribute::EcPoint(point) if !point.is_empty() => key.point = Some(point),
                _ => {}
            }
        }
        Ok(key)
    }
}

impl std::fmt::Display for KeyAttributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "key {:?} (id {})", self.label, hex::encode(&self.id))
    }
}

/// The DER tag of an octet string. Its length follows in the next byte.
const OCTET_STRING: u8 = 0x04;

/// `CKA_EC_PARAMS` of secp256k1: its object identifier, 1.3.132.0.10.
const SECP256K1: [u8; 7] = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x0a];

/// Whether these parameters name the curve secp256k1.
pub(super) fn is_secp256k1(parameters: &[u8]) -> bool {
    parameters == SECP256K1
}

/// Parses a public key. The point is stored directly (PKCS#11 3.1 for Ed25519, some modules for all
/// keys) or in a DER octet string. SoftHSM2 uses the first form for imported Ed25519 keys and the
/// second for its own. Returns `None` for a key on another curve.
pub(super) fn parse_point(algorithm: Algorithm, point: &[u8]) -> Option<PublicKey> {
    let lengths: &[u8] = match algorithm {
        Algorithm::Ed25519 => &[32],
        // Either both coordinates, or one and the sign of the other.
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth => &[65, 33],
        Algorithm::MlDsa65 | Algorithm::Bls12381 => &[],
    };

    let wrapped = |length: u8| point.strip_prefix(&[OCTET_STRING, length]);
    let bare = |length: u8| {
        let has_length = |bytes: &&[u8]| bytes.len() == usize::from(length);
        Some(point).filter(has_length).or_else(|| wrapped(length).filter(has_length))
    };

    let bytes = lengths.iter().copied().find_map(bare)?;
    PublicKey::from_encoding(algorithm, bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::tests_support::key_pair;

    fn ed25519(point: &[u8]) -> Option<PublicKey> {
        parse_point(Algorithm::Ed25519, point)
    }

    fn der(bytes: &[u8]) -> Vec<u8> {
        [&[OCTET_STRING, u8::try_from(bytes.len()).unwrap()], bytes].concat()
    }

    #[test]
    fn parses_raw_and_der_wrapped_ed25519_points() {
        let raw: [u8; 32] = std::array::from_fn(|index| index as u8);
        assert_eq!(ed25519(&raw), Some(PublicKey::ed25519(raw)));
        assert_eq!(ed25519(&der(&raw)), Some(PublicKey::ed25519(raw)));
        // A bare point whose first bytes happen to look like the DER header.
        let mut like_der = raw;
        like_der[..2].copy_from_slice(&[OCTET_STRING, 32]);
        assert_eq!(ed25519(&like_der), Some(PublicKey::ed25519(like_der)));
    }

    #[test]
    fn parses_compressed_and_uncompressed_secp256k1_points() {
        for algorithm in [Algorithm::Secp256k1, Algorithm::Secp256k1Eth] {
            let (_, key) = key_pair(algorithm, 7);
            let short = key.as_bytes();
            let long = key.uncompressed().unwrap();
            for point in [short.to_vec(), long.to_vec(), der(short), der(&long)] {
                assert_eq!(parse_point(algorithm, &point).as_ref(), Some(&key));
            }

            let mut off_curve = long;
            off_curve[64] ^= 1;
            assert_eq!(parse_point(algorithm, &off_curve), None, "not on the curve");
            assert_eq!(parse_point(algorithm, &long[..64]), None);
            assert_eq!(parse_point(algorithm, &[1; 32]), None);
        }
        assert_eq!(parse_point(Algorithm::MlDsa65, &[1; 1952]), None);
    }

    #[test]
    fn refuses_ed25519_points_of_the_wrong_length() {
        for length in [0, 1, 31, 33, 57, 65] {
            assert_eq!(ed25519(&vec![4; length]), None, "{length}");
        }
        assert_eq!(ed25519(&[&[0x04, 33][..], &[1; 32]].concat()), None);
        assert_eq!(ed25519(&[&[OCTET_STRING, 32][..], &[1; 31]].concat()), None);
        assert_eq!(ed25519(&[&[OCTET_STRING, 32][..], &[1; 33]].concat()), None);
    }
}
