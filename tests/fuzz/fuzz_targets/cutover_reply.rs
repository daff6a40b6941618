//! Fuzzes what `cosigner cutover` reads from other machines. The parsers are private, so their
//! properties are in `src/cutover/fuzz.rs`.

use std::sync::LazyLock;

use cosigner::cli::fuzz_cutover;
use cosigner::types::{Algorithm, PublicKey};
use ed25519_dalek::SigningKey;

static KEY: LazyLock<PublicKey> = LazyLock::new(|| {
    let key = SigningKey::from_bytes(&[7; 32]).verifying_key();
    PublicKey::new(Algorithm::Ed25519, key.to_bytes()).unwrap()
});

/// The first byte selects the parser. Form feeds split the rest into up to three outputs.
pub fn run(input: &[u8]) {
    let Some((kind, bytes)) = input.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    let mut parts = text.splitn(3, '\x0c');
    fuzz_cutover(*kind, std::array::from_fn(|_| parts.next().unwrap_or_default()), &KEY);
}
