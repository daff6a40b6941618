//! Fuzzes the responses of Vault's Transit engine. An accepted signature must verify with the
//! expected key. No error may reveal the token, or contain a control character.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner::types::PublicKey;
use cosigner_home::backend::fuzz_vault;
use ed25519_dalek::{Signature, Signer as _, SigningKey, Verifier as _, VerifyingKey};

const TOKEN: &str = "hvs.n0t-f0r-the-l0g";
const MESSAGE: &[u8] = b"message";

static KEY: LazyLock<SigningKey> = LazyLock::new(|| SigningKey::from_bytes(&[7; 32]));

/// The values that the fuzzer cannot guess, each with its placeholder in the input.
static VALUES: LazyLock<[(&str, String); 3]> = LazyLock::new(|| {
    [
        ("$TOKEN", TOKEN.to_owned()),
        ("$KEY", BASE64.encode(KEY.verifying_key())),
        ("$SIGNATURE", BASE64.encode(KEY.sign(MESSAGE).to_bytes())),
    ]
});

/// Parses `STATUS BODY`.
fn response(line: &str) -> Option<(u16, Vec<u8>)> {
    let (status, body) = line.split_once(' ')?;
    let status = status.parse().ok().filter(|status| (100..1000).contains(status))?;
    let body = VALUES.iter().fold(body.to_owned(), |body, (name, value)| body.replace(name, value));
    Some((status, body.into_bytes()))
}

/// The first line is the response with the key, and the rest is the response with the signature.
pub fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Some((first, rest)) = text.split_once('\n') else { return };
    let Some(responses) = response(first).zip(response(rest)) else { return };

    let pinned = PublicKey::ed25519(KEY.verifying_key().to_bytes());
    for expected in [None, Some(&pinned)] {
        match fuzz_vault(TOKEN, expected, MESSAGE, responses.clone().into()) {
            Ok((key, signatures)) => {
                assert!(expected.is_none_or(|expected| *expected == key));
                let signature = Signature::from_slice(signatures.vote.unwrap().as_bytes()).unwrap();
                let key = VerifyingKey::try_from(key.as_bytes()).unwrap();
                // A weak key that Vault has chosen can have signatures that only ZIP 215 accepts.
                assert!(key.is_weak() || key.verify(MESSAGE, &signature).is_ok());
            }
            Err(fault) => {
                let message = fault.to_string();
                assert!(!message.contains(TOKEN), "{message}");
                assert!(!message.chars().any(char::is_control), "{message:?}");
            }
        }
    }
}
