//! CometBFT's `priv_validator_key.json` (`privval/file.go`, `FilePVKey`).
//!
//! CometBFT itself reads only `priv_key`. This parser requires all parts of the file to match,
//! because a wrong key would otherwise be noticed only after it was split. Errors quote no part of
//! the file, because a private key may have been pasted into any field.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::types::{Algorithm, PublicKey, base64_bytes, plain_json, text_of};
use curve25519_dalek::scalar::clamp_integer;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::ed25519::Ed25519Secret;
use super::ml_dsa::PACKED_BYTES;
use super::secret::Secret;

/// The prefixes of type names. CometBFT releases differ for some algorithms, so every prefix is
/// accepted. gno.land uses the last one.
const TYPE_PREFIXES: [&str; 3] = ["tendermint/", "cometbft/", "/tm."];
/// The length of a seed and its public key, in bytes.
const ED25519_BYTES: usize = 64;

/// A validator key that can be split. `seed` is the RFC 8032 seed or the BLS scalar, and is wiped
/// when dropped.
pub struct KeyFile {
    pub seed: Zeroizing<[u8; 32]>,
    pub public_key: PublicKey,
}

#[derive(Deserialize)]
struct RawKeyFile<'f> {
    address: Option<&'f str>,
    #[serde(borrow)]
    pub_key: Option<TypedValue<'f>>,
    priv_key: TypedValue<'f>,
}

/// Borrows from the text, so that the secret stays in the one buffer that is wiped.
#[derive(Deserialize)]
struct TypedValue<'f> {
    /// gno.land uses `@type`.
    #[serde(rename = "type", alias = "@type")]
    tag: &'f str,
    value: &'f str,
}

impl KeyFile {
    /// Parses a key file whose key can be split. The error describes the problem, and never
    /// includes a secret.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = text_of(text).map_err(|error| error.to_string())?;

        let is_softsign = !text.trim().is_empty() && base64_bytes(text).is_some();
        if is_softsign {
            return Self::parse_softsign(text);
        }

        let (secret, public_key) = parse(text, None)?;
        let algorithm = secret.algorithm();
        let seed = secret.seed().ok_or_else(|| {
            format!(
                "the file holds a {algorithm} key, and only Ed25519 and BLS12-381 keys can be \
                 split. Use it as a whole key with `cosigner init --backend file --algorithm \
                 {algorithm}`. For a cluster, add --cosigner once for each cosigner"
            )
        })?;
        Ok(Self { seed, public_key })
    }

    /// Parses a bare Ed25519 key in base64, the format of tmkms's softsign.
    fn parse_softsign(text: &str) -> Result<Self, String> {
        let secret = Ed25519Secret::parse(text, None).ok();
        let parsed =
            secret.and_then(|key| Some(Self { seed: key.seed()?, public_key: key.public_key() }));
        parsed.ok_or_else(|| {
            "the file is base64, but holds neither an Ed25519 seed (32 bytes) nor a seed with its \
             public key (64 bytes). An expanded key cannot be split. Use it as a whole key with \
             `cosigner init --backend file`"
                .to_owned()
        })
    }
}

/// Parses a key file. A file without `pub_key` is accepted only if the caller knows the `expected`
/// public key.
pub(super) fn parse(
    text: &str,
    expected: Option<&PublicKey>,
) -> Result<(Secret, PublicKey), String> {
    if text.trim().is_empty() {
        return Err(
            "the file is empty. Use the validator's key file exactly as CometBFT or tmkms wrote it"
                .to_owned(),
        );
    }

    let text = plain_json(text);
    // Omit serde's message, because it quotes values from the file.
    let raw: RawKeyFile<'_> = serde_json::from_str(&text).map_err(|error| {
        format!(
            "not a priv_validator_key.json (line {}, column {}). Use the file exactly as CometBFT \
             wrote it",
            error.line(),
            error.column()
        )
    })?;

    let algorithm = algorithm("PrivKey", raw.priv_key.tag).ok_or(
        "priv_key has an unsupported type. The supported types are Ed25519, Secp256k1, \
         Secp256k1eth, MlDsa65 and Bls12_381",
    )?;
    let public_algorithm = raw.pub_key.as_ref().map(|key| self::algorithm("PubKey", key.tag));
    if let Some(other) = public_algorithm.filter(|found| *found != Some(algorithm)) {
        return Err(format!(
            "the type of priv_key is {}, but that of pub_key is {}. The file mixes two different keys",
            type_name(algorithm),
            other.map_or("unsupported", type_name)
        ));
    }

    let secret = secret(algorithm, raw.priv_key.value)?;
    let derived = secret.public_key().ok_or_else(|| invalid_private_key(algorithm))?;
    match raw.pub_key {
        Some(public) if public_key(algorithm, public.value)? != derived => {
            return Err(
                "pub_key does not match priv_key. The file mixes two different keys".to_owned()
            );
        }
        // CometBFT's `node_key.json` looks like this, and is not the validator's key.
        None if expected.is_none() => {
            return Err(
                "the file has a priv_key but no pub_key, like CometBFT's node_key.json, which is \
                 not a validator key. Use priv_validator_key.json. If this really is the \
                 validator's key, add the pub_key that the chain shows for it"
                    .to_owned(),
            );
        }
        _ => {}
    }

    let expected = hex::encode_upper(derived.address());
    let matches_key = |found: &str| {
        found.eq_ignore_ascii_case(&expected)
            || bech32::decode(found).is_ok_and(|(_, bytes)| bytes == derived.address())
    };
    match raw.address {
        Some(found) if !found.is_empty() && !matches_key(found) => Err(format!(
            "the address in the file does not match the key's address {expected}. The file \
             mixes two different keys"
        )),
        _ => Ok((secret, derived)),
    }
}

/// Parses a type name such as `tendermint/PrivKeyEd25519`, where `kind` is `PrivKey` or `PubKey`.
fn algorithm(kind: &str, tag: &str) -> Option<Algorithm> {
    let name =
        TYPE_PREFIXES.iter().find_map(|prefix| tag.strip_prefix(prefix))?.strip_prefix(kind)?;
    Algorithm::ALL.into_iter().find(|algorithm| type_name(*algorithm) == name)
}

/// The last part of CometBFT's type name.
const fn type_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Ed25519 => "Ed25519",
        Algorithm::Secp256k1 => "Secp256k1",
        Algorithm::Secp256k1Eth => "Secp256k1eth",
        Algorithm::MlDsa65 => "MlDsa65",
        Algorithm::Bls12381 => "Bls12_381",
    }
}

fn secret(algorithm: Algorithm, value: &str) -> Result<Secret, String> {
    let expected = match algorithm {
        Algorithm::Ed25519 => ED25519_BYTES,
        Algorithm::Secp256k1 | Algorithm::Secp256k1Eth | Algorithm::Bls12381 => 32,
        Algorithm::MlDsa65 => PACKED_BYTES,
    };
    let bytes = base64_bytes(value).filter(|bytes| bytes.len() == expected);
    let bytes = bytes.ok_or_else(|| damaged("priv_key", expected))?;

    // An Ed25519 `priv_key` is the seed followed by the public key.
    let (private, public) = match algorithm {
        Algorithm::Ed25519 => bytes.split_at_checked(32).unwrap_or_default(),
        _ => (bytes.as_slice(), [].as_slice()),
    };
    let secret =
        Secret::from_bytes(algorithm, private).ok_or_else(|| invalid_private_key(algorithm))?;
    if algorithm == Algorithm::Ed25519
        && secret.public_key().is_none_or(|key| key.as_bytes() != public)
    {
        return Err("the file is damaged: the two halves of priv_key do not match".to_owned());
    }

    Ok(secret)
}

fn public_key(algorithm: Algorithm, value: &str) -> Result<PublicKey, String> {
    let expected = algorithm.public_key_bytes();
    // CometBFT v2 writes both coordinates of a secp256k1eth key.
    let bytes = base64_bytes(value).filter(|bytes| [expected, 65].contains(&bytes.len()));
    let key = bytes.and_then(|bytes| PublicKey::from_encoding(algorithm, &bytes).ok());
    key.ok_or_else(|| damaged("pub_key", expected))
}

/// The error for a value that is not base64 or has the wrong length.
fn damaged(field: &str, expected: usize) -> String {
    format!("the file is damaged: {field} is not {expected} bytes in base64")
}

fn invalid_private_key(algorithm: Algorithm) -> String {
    format!("the file is damaged: priv_key is not a valid {algorithm} private key")
}

/// The order of the Ed25519 group, little-endian.
const GROUP_ORDER: [u8; 32] = *b"\xed\xd3\xf5\x5c\x1a\x63\x12\x58\xd6\x9c\xf7\xa2\xde\xf9\xde\x14\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x10";

/// An expanded Ed25519 key as the text of a key file: the scalar and the nonce prefix in base64.
pub(crate) struct ExpandedKey {
    /// The content for a [`FileSource`](crate::backend::FileSource). The settings must also give
    /// the key's `public_key`.
    pub(crate) text: Zeroizing<String>,
    /// Whether tmkms reads the text as the same key. tmkms clamps every scalar (RFC 8032), which
    /// changes half of the keys that were not derived from a seed.
    pub(crate) is_tmkms_compatible: bool,
}

impl ExpandedKey {
    /// Nonces are derived from `prefix`, so it must be secret and random.
    pub(crate) fn new(scalar: &[u8; 32], prefix: &[u8; 32]) -> Self {
        let clamped = clamped(scalar);
        let is_tmkms_compatible = clamped.is_some();
        let scalar = clamped.unwrap_or_else(|| Zeroizing::new(*scalar));

        let mut bytes = Zeroizing::new([0; 64]);
        let (first, second) = bytes.split_at_mut(32);
        first.copy_from_slice(&*scalar);
        second.copy_from_slice(prefix);
        Self { text: Zeroizing::new(BASE64.encode(*bytes)), is_tmkms_compatible }
    }
}

/// Finds an integer that is congruent to `scalar` modulo the group order, and that clamping leaves
/// unchanged. One exists for every key that was derived from a seed.
fn clamped(scalar: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
    let mut integer = Zeroizing::new(*scalar);
    // A clamped integer is below 2^255, which is less than eight times the group order.
    for _ in 0..8 {
        if clamp_integer(*integer) == *integer {
            return Some(integer);
        }

        let mut carry = 0;
        for (byte, order) in integer.iter_mut().zip(GROUP_ORDER) {
            let (sum, first_overflow) = byte.overflowing_add(order);
            let (sum, second_overflow) = sum.overflowing_add(carry);
            (*byte, carry) = (sum, u8::from(first_overflow || second_overflow));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use cosigner_core::types::{PublicKey, TextError};
    use curve25519_dalek::scalar::Scalar;
    use ed25519_dalek::hazmat::ExpandedSecretKey;
    use ed25519_dalek::{SigningKey, VerifyingKey};
    use sha2::{Digest as _, Sha512};

    use super::super::ed25519::Ed25519Secret;
    use super::*;

    fn seed() -> [u8; 32] {
        std::array::from_fn(|index| index as u8)
    }

    fn file() -> String {
        let public = SigningKey::from_bytes(&seed()).verifying_key().to_bytes();
        let private = BASE64.encode([seed(), public].concat());
        let public = BASE64.encode(public);
        format!(
            "{{\n  \"address\": \"56475AA75463474C0285DF5DBF2BCAB73DA65135\",\n  \
             \"pub_key\": {{\"type\": \"tendermint/PubKeyEd25519\", \"value\": \"{public}\"}},\n  \
             \"priv_key\": {{\"type\": \"tendermint/PrivKeyEd25519\", \"value\": \"{private}\"}}\n}}\n"
        )
    }

    fn refusal(text: &str) -> String {
        KeyFile::parse(text.as_bytes()).err().unwrap()
    }

    #[test]
    fn parses_a_cometbft_key_file() {
        let key = KeyFile::parse(file().as_bytes()).unwrap();
        assert_eq!(*key.seed, seed());
        assert_eq!(hex::encode(&key.public_key.as_bytes()[..4]), "03a107bf");
        let bare = file().replace("56475AA75463474C0285DF5DBF2BCAB73DA65135", "");
        assert!(KeyFile::parse(bare.as_bytes()).is_ok());
    }

    #[test]
    fn key_file_accepts_json_escapes_bom_and_crlf_but_not_utf16() {
        let escaped = file().replace('/', "\\/").replace('+', "\\u002B").replace('=', "\\u003d");
        assert_ne!(escaped, file());
        for text in [escaped, format!("\u{feff}{}", file()), file().replace('\n', "\r\n")] {
            assert_eq!(*KeyFile::parse(text.as_bytes()).unwrap().seed, seed());
        }

        let wide: Vec<u8> = file().encode_utf16().flat_map(u16::to_le_bytes).collect();
        let refused = KeyFile::parse(&[b"\xff\xfe", wide.as_slice()].concat()).err();
        assert_eq!(refused, Some(TextError::Utf16.to_string()));
        assert!(refusal(" \n").contains("the file is empty"));
    }

    #[test]
    fn key_file_without_pub_key_requires_a_known_public_key() {
        let without_public_key = file().replace("\"pub_key\"", "\"other\"");
        assert!(refusal(&without_public_key).contains("a priv_key but no pub_key"));
        let public = PublicKey::ed25519(SigningKey::from_bytes(&seed()).verifying_key().to_bytes());
        assert_eq!(parse(&without_public_key, Some(&public)).unwrap().1, public);
    }

    #[test]
    fn unsupported_or_mixed_key_types_are_refused() {
        for found in ["tendermint/PrivKeySr25519", "PrivKeyEd25519", "tendermint/PubKeyEd25519"] {
            let refused = refusal(&file().replace("tendermint/PrivKeyEd25519", found));
            assert!(refused.contains("priv_key has an unsupported type"), "{refused}");
        }
        let text = file().replace("tendermint/PubKeyEd25519", "tendermint/PubKeySecp256k1");
        assert!(refusal(&text).contains("but that of pub_key is Secp256k1"));
    }

    #[test]
    fn private_key_in_the_wrong_field_is_not_printed() {
        let private = BASE64.encode(seed());
        for field in ["/address", "/priv_key/type", "/pub_key/type"] {
            let mut json: serde_json::Value = serde_json::from_str(&file()).unwrap();
            *json.pointer_mut(field).unwrap() = private.as_str().into();

            let refused = refusal(&json.to_string());
            assert!(!refused.contains(&private), "{refused}");
        }
    }

    #[test]
    fn unsplittable_key_error_suggests_the_file_backend() {
        use crate::backend::tests_support::comet_key_file;
        for algorithm in Algorithm::ALL {
            let (text, public_key) = comet_key_file(algorithm, 7);
            let found = KeyFile::parse(text.as_bytes());
            if algorithm.public_share_bytes().is_some() {
                assert_eq!(found.unwrap().public_key, public_key);
                continue;
            }

            let text = found.err().unwrap();
            let command = format!("--backend file --algorithm {algorithm}");
            assert!(text.contains(&format!("holds a {algorithm} key, and only Ed25519")), "{text}");
            assert!(text.contains(&command), "{text}");
        }
    }

    #[test]
    fn refuses_a_key_file_with_inconsistent_fields() {
        let public = SigningKey::from_bytes(&seed()).verifying_key().to_bytes();
        let private = BASE64.encode([seed(), public].concat());
        let with = |bytes: &[u8]| file().replace(&private, &BASE64.encode(bytes));

        let mut halves = [seed(), public].concat();
        halves[63] ^= 1;
        assert!(refusal(&with(&halves)).contains("two halves of priv_key"));
        let short = damaged("priv_key", 64);
        assert_eq!(refusal(&with(&seed())), short);
        assert_eq!(refusal(&file().replace(&private, "!")), short);

        let other = file().replace(&BASE64.encode(public), &BASE64.encode([5; 32]));
        assert!(refusal(&other).contains("pub_key does not match priv_key"));
        let address = file().replace("56475AA7", "56475AA8");
        assert!(refusal(&address).contains("does not match the key's address 56475AA7"));
    }

    #[test]
    fn key_file_parse_error_shows_the_position_but_no_value() {
        let text =
            "{\n\"pub_key\": {\"type\":\"a\",\"value\":\"b\"},\n\"priv_key\": \"c2VjcmV0\"\n}";
        let refused = refusal(text);
        assert!(refused.contains("(line 3, ") && !refused.contains("c2VjcmV0"), "{refused}");
    }

    #[test]
    fn expanded_key_from_a_seed_is_tmkms_compatible() {
        for seed in 0..50 {
            let seed = [seed; 32];
            let public = SigningKey::from_bytes(&seed).verifying_key();
            let hash: [u8; 32] = Sha512::digest(seed)[..32].try_into().unwrap();
            let scalar = Scalar::from_bytes_mod_order(clamp_integer(hash));

            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);
            assert!(written.is_tmkms_compatible);
            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            assert_eq!(bytes[..32], clamp_integer(hash));

            // Read the key the way tmkms does.
            assert_eq!(VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes)), public);

            let expected = PublicKey::ed25519(public.to_bytes());
            let read = Ed25519Secret::parse(&written.text, Some(&expected)).unwrap();
            assert_eq!(read.public_key(), expected);
        }
    }

    #[test]
    fn seedless_key_round_trips_and_reports_tmkms_compatibility() {
        let mut compatible = 0;
        for number in 1..=100_u64 {
            let scalar = Scalar::from(number) * Scalar::from(u64::MAX).invert();
            let public = VerifyingKey::from(&ExpandedSecretKey { scalar, hash_prefix: [5; 32] });
            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);

            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            let tmkms_key = VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes));
            assert_eq!(tmkms_key == public, written.is_tmkms_compatible);
            compatible += u32::from(written.is_tmkms_compatible);

            let expected = PublicKey::ed25519(public.to_bytes());
            assert!(Ed25519Secret::parse(&written.text, Some(&expected)).is_ok());
        }
        assert!((30..=70).contains(&compatible), "{compatible}");
    }
}
