//! CometBFT's `priv_validator_key.json` (`privval/file.go`, `FilePVKey`).
//!
//! CometBFT itself reads only `priv_key`. Here all parts of the file must match, because a wrong
//! key would otherwise be noticed only after the key was split. No error contains a value from the
//! file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use curve25519_dalek::scalar::clamp_integer;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::ed25519::Ed25519Secret;
use super::ml_dsa::PACKED_BYTES;
use super::secret::Secret;
use crate::types::{Algorithm, PublicKey, base64_bytes, plain_json, text_of};

/// The prefixes of type names. Releases use different ones for some algorithms, so all are
/// accepted. The last is that of gno.land.
const PREFIXES: [&str; 3] = ["tendermint/", "cometbft/", "/tm."];
/// The length of a seed and its public key, in bytes.
const ED25519_BYTES: usize = 64;

/// A validator's key that can be split: the RFC 8032 seed or the BLS key, wiped when dropped, and its
/// public key.
pub struct KeyFile {
    pub seed: Zeroizing<[u8; 32]>,
    pub public_key: PublicKey,
}

#[derive(Deserialize)]
struct Raw<'f> {
    address: Option<&'f str>,
    #[serde(borrow)]
    pub_key: Option<Typed<'f>>,
    priv_key: Typed<'f>,
}

/// Borrows from the text, so that the secret stays in the one buffer that is wiped.
#[derive(Deserialize)]
struct Typed<'f> {
    /// gno.land has the second name.
    #[serde(rename = "type", alias = "@type")]
    tag: &'f str,
    value: &'f str,
}

impl KeyFile {
    /// Parses a key file whose key can be split.
    /// The error says what is wrong with the file. It never contains a secret.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let text = text_of(text).map_err(|why| why.to_string())?;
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

    /// Parses a bare Ed25519 key in base64, as tmkms's softsign has it.
    fn parse_softsign(text: &str) -> Result<Self, String> {
        let secret = Ed25519Secret::parse(text, None).ok();
        let parsed =
            secret.and_then(|it| Some(Self { seed: it.seed()?, public_key: it.public_key() }));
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
    // The error of serde is left out, because it quotes values.
    let raw: Raw<'_> = serde_json::from_str(&text).map_err(|error| {
        format!(
            "not a priv_validator_key.json (line {}, column {}). Use the file exactly as CometBFT \
             wrote it",
            error.line(),
            error.column()
        )
    })?;
    let private = raw.priv_key.tag;
    let algorithm = algorithm("PrivKey", private).ok_or_else(|| {
        format!(
            "priv_key has the unsupported type {private:?}. The supported types are Ed25519, \
             Secp256k1, Secp256k1eth, MlDsa65 and Bls12_381"
        )
    })?;
    if let Some(Typed { tag: public, .. }) = raw.pub_key
        && self::algorithm("PubKey", public) != Some(algorithm)
    {
        return Err(format!(
            "priv_key has type {private:?}, but pub_key has type {public:?}. The file mixes two \
             different keys"
        ));
    }
    let secret = secret(algorithm, raw.priv_key.value)?;
    let derived = secret.public_key().ok_or_else(|| no_private_key(algorithm))?;
    match raw.pub_key {
        Some(public) if public_key(algorithm, public.value)? != derived => {
            return Err(
                "pub_key does not match priv_key. The file mixes two different keys".to_owned()
            );
        }
        // CometBFT writes such a file for another key.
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
    let is_its = |found: &str| {
        found.eq_ignore_ascii_case(&expected)
            || bech32::decode(found).is_ok_and(|(_, bytes)| bytes == derived.address())
    };
    match raw.address {
        Some(found) if !found.is_empty() && !is_its(found) => Err(format!(
            "the address {found} does not match the key's address {expected}. The file mixes two \
             different keys"
        )),
        _ => Ok((secret, derived)),
    }
}

/// Parses a type name such as `tendermint/PrivKeyEd25519`, where `kind` is `PrivKey` or `PubKey`.
fn algorithm(kind: &str, tag: &str) -> Option<Algorithm> {
    let name = PREFIXES.iter().find_map(|prefix| tag.strip_prefix(prefix))?.strip_prefix(kind)?;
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
    // An Ed25519 key has its public key behind it.
    let (private, public) = match algorithm {
        Algorithm::Ed25519 => bytes.split_at_checked(32).unwrap_or_default(),
        _ => (bytes.as_slice(), [].as_slice()),
    };
    let secret = Secret::from_bytes(algorithm, private).ok_or_else(|| no_private_key(algorithm))?;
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

/// The error for a value that is no base64, or truncated.
fn damaged(field: &str, expected: usize) -> String {
    format!("the file is damaged: {field} is not {expected} bytes in base64")
}

fn no_private_key(algorithm: Algorithm) -> String {
    format!("the file is damaged: priv_key is not a valid {algorithm} private key")
}

/// The order of the group, little-endian.
const ORDER: [u8; 32] = *b"\xed\xd3\xf5\x5c\x1a\x63\x12\x58\xd6\x9c\xf7\xa2\xde\xf9\xde\x14\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x10";

/// A key as the text of a key file: scalar and nonce prefix in base64.
pub struct ExpandedKey {
    /// For [`FileSource`](crate::backend::FileSource), with the key's `public_key` in the settings.
    pub text: Zeroizing<String>,
    /// Whether tmkms reads the same key in it. It clamps every scalar (RFC 8032), which changes
    /// half of those that never had a seed.
    pub is_for_tmkms: bool,
}

impl ExpandedKey {
    /// `prefix` is what nonces are derived from: 32 bytes, secret and random.
    pub fn new(scalar: &[u8; 32], prefix: &[u8; 32]) -> Self {
        let clamped = clamped(scalar);
        let is_for_tmkms = clamped.is_some();
        let scalar = clamped.unwrap_or_else(|| Zeroizing::new(*scalar));
        let mut bytes = Zeroizing::new([0; 64]);
        let (first, second) = bytes.split_at_mut(32);
        first.copy_from_slice(&*scalar);
        second.copy_from_slice(prefix);
        Self { text: Zeroizing::new(BASE64.encode(*bytes)), is_for_tmkms }
    }
}

/// The integer that is the same scalar and that clamping does not change, if there is one. There is
/// for every key that was made from a seed.
fn clamped(scalar: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
    let mut integer = Zeroizing::new(*scalar);
    for _ in 0..8 {
        if clamp_integer(*integer) == *integer {
            return Some(integer);
        }
        let mut carry = 0;
        for (byte, order) in integer.iter_mut().zip(ORDER) {
            let (sum, first) = byte.overflowing_add(order);
            let (sum, second) = sum.overflowing_add(carry);
            (*byte, carry) = (sum, u8::from(first || second));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use curve25519_dalek::scalar::Scalar;
    use ed25519_dalek::hazmat::ExpandedSecretKey;
    use ed25519_dalek::{SigningKey, VerifyingKey};
    use sha2::{Digest as _, Sha512};

    use super::super::ed25519::Ed25519Secret;
    use super::*;
    use crate::types::{PublicKey, TextError};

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
    fn reads_what_cometbft_writes() {
        let key = KeyFile::parse(file().as_bytes()).unwrap();
        assert_eq!(*key.seed, seed());
        assert_eq!(hex::encode(&key.public_key.as_bytes()[..4]), "03a107bf");
        let bare = file().replace("56475AA75463474C0285DF5DBF2BCAB73DA65135", "");
        assert!(KeyFile::parse(bare.as_bytes()).is_ok());
    }

    #[test]
    fn reads_the_same_key_from_json_as_other_programs_write_it() {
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
    fn a_key_without_its_public_key_is_taken_only_where_that_is_known() {
        let alone = file().replace("\"pub_key\"", "\"other\"");
        assert!(refusal(&alone).contains("a priv_key but no pub_key"));
        let public = PublicKey::ed25519(SigningKey::from_bytes(&seed()).verifying_key().to_bytes());
        assert_eq!(parse(&alone, Some(&public)).unwrap().1, public);
    }

    #[test]
    fn refuses_keys_of_other_kinds_by_their_name() {
        for found in ["tendermint/PrivKeySr25519", "PrivKeyEd25519", "tendermint/PubKeyEd25519"] {
            let text = file().replace("tendermint/PrivKeyEd25519", found);
            let refused = refusal(&text);
            assert!(
                refused.contains(&format!("priv_key has the unsupported type {found:?}.")),
                "{refused}"
            );
        }
        let text = file().replace("tendermint/PubKeyEd25519", "tendermint/PubKeySecp256k1");
        assert!(refusal(&text).contains("but pub_key has type \"tendermint/PubKeySecp256k1\""));
    }

    #[test]
    fn a_key_that_cannot_be_split_says_what_can_be_done_with_it() {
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
    fn refuses_whatever_does_not_belong_together() {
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
        assert!(refusal(&address).contains("the address 56475AA8"));
    }

    #[test]
    fn shows_where_it_stopped_and_never_a_value() {
        let text =
            "{\n\"pub_key\": {\"type\":\"a\",\"value\":\"b\"},\n\"priv_key\": \"c2VjcmV0\"\n}";
        let refused = refusal(text);
        assert!(refused.contains("(line 3, ") && !refused.contains("c2VjcmV0"), "{refused}");
    }

    #[test]
    fn a_key_that_had_a_seed_is_written_as_every_program_reads_it() {
        for seed in 0..50 {
            let seed = [seed; 32];
            let public = SigningKey::from_bytes(&seed).verifying_key();
            let hash: [u8; 32] = Sha512::digest(seed)[..32].try_into().unwrap();
            let scalar = Scalar::from_bytes_mod_order(clamp_integer(hash));
            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);
            assert!(written.is_for_tmkms);
            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            assert_eq!(bytes[..32], clamp_integer(hash));
            // As tmkms does.
            assert_eq!(VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes)), public);
            let expected = PublicKey::ed25519(public.to_bytes());
            let read = Ed25519Secret::parse(&written.text, Some(&expected)).unwrap();
            assert_eq!(read.public_key(), expected);
        }
    }

    #[test]
    fn a_key_that_never_had_a_seed_is_read_here_and_says_whether_elsewhere() {
        let mut elsewhere = 0;
        for number in 1..=100_u64 {
            let scalar = Scalar::from(number) * Scalar::from(u64::MAX).invert();
            let public = VerifyingKey::from(&ExpandedSecretKey { scalar, hash_prefix: [5; 32] });
            let written = ExpandedKey::new(scalar.as_bytes(), &[5; 32]);
            let bytes: [u8; 64] = BASE64.decode(&*written.text).unwrap().try_into().unwrap();
            let theirs = VerifyingKey::from(&ExpandedSecretKey::from_bytes(&bytes));
            assert_eq!(theirs == public, written.is_for_tmkms);
            elsewhere += u32::from(written.is_for_tmkms);
            let expected = PublicKey::ed25519(public.to_bytes());
            assert!(Ed25519Secret::parse(&written.text, Some(&expected)).is_ok());
        }
        assert!((30..=70).contains(&elsewhere), "{elsewhere}");
    }
}
