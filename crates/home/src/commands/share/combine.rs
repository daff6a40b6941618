//! Reconstructs the whole key from a threshold of shares.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::key_share;
use cosigner_core::types::{Algorithm, ChainId, MemberId, PublicKey};
use zeroize::Zeroizing;

use crate::backend::ExpandedKey;
use crate::commands::destination::Destination;
use crate::config::KeysSecret;
use crate::failure::Failure;
use crate::keystore::{Keystore, KeystoreError, StoredKeys};
use crate::load::read_keys_secret;

/// The public facts about a key that was written.
pub struct CombinedKey {
    pub public_key: PublicKey,
    pub is_tmkms_compatible: bool,
}

/// Writes the whole key, from the shares in the `keys/` directories of different cosigners.
/// `confirm` is given their member IDs. Returns `None` if there are no directories.
pub fn combine_shares(
    chain: &ChainId,
    directories: &[PathBuf],
    secrets: &[KeysSecret],
    out: &Destination<'_>,
    confirm: impl FnOnce(&[MemberId]) -> Result<(), Failure>,
) -> Result<Option<CombinedKey>, Failure> {
    out.is_written(0, |_| false)?;

    // Read the shares, which must all have the same key, threshold and generation.
    let mut shares = BTreeMap::new();
    let mut first_parameters = None;
    for path in directories {
        let with_path = |reason: &dyn Display| format!("{}: {reason}", path.display());
        let keystore = open_keystore(path, secrets)?;
        let member = keystore.me();
        let held_share = keystore.current_share(chain)?;
        let held_share = held_share.ok_or_else(|| {
            Failure::usage(with_path(&format_args!("no share for chain {chain}")))
        })?;

        let parameters = (held_share.public_key, held_share.threshold, held_share.generation);
        if *first_parameters.get_or_insert_with(|| parameters.clone()) != parameters {
            return Err(Failure::refused(with_path(
                &"this share belongs to a different key or share generation than the first share",
            )));
        }
        if shares.insert(member, held_share.share).is_some() {
            return Err(Failure::usage(with_path(&format_args!("duplicate of cosigner {member}"))));
        }
    }

    let Some((public_key, threshold, _)) = first_parameters else { return Ok(None) };
    let needed = usize::from(threshold.t());
    if shares.len() < needed {
        return Err(Failure::usage(format!(
            "the key is split {}-of-{}, so it needs the keys/ directories of {needed} cosigners, \
             but got {}",
            threshold.t(),
            threshold.n(),
            shares.len()
        )));
    }

    #[expect(clippy::disallowed_methods, reason = "secret exit: `share combine`")]
    let scalar = key_share::combine(&shares, &public_key).ok_or_else(|| {
        Failure::refused("the shares do not reconstruct the key. One of the directories is damaged")
    })?;

    confirm(&shares.keys().copied().collect::<Vec<_>>())?;
    write_key(out, &scalar, public_key).map(Some)
}

fn write_key(
    output: &Destination<'_>,
    scalar: &[u8; 32],
    public_key: PublicKey,
) -> Result<CombinedKey, Failure> {
    if public_key.algorithm() == Algorithm::Bls12381 {
        output.write(bls_key_file(scalar, &public_key).as_bytes())?;
        return Ok(CombinedKey { public_key, is_tmkms_compatible: false });
    }

    let mut prefix = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *prefix)
        .map_err(|error| Failure::failed(format!("the system's random source failed: {error}")))?;
    let key = ExpandedKey::new(scalar, &prefix);
    output.write(key.text.as_bytes())?;
    Ok(CombinedKey { public_key, is_tmkms_compatible: key.is_tmkms_compatible })
}

fn bls_key_file(private: &[u8; 32], key: &PublicKey) -> Zeroizing<String> {
    let address = hex::encode_upper(key.address());
    let public = key.comet_json(false);
    let head = format!(
        r#"{{"address":"{address}","pub_key":{public},"priv_key":{{"type":"cometbft/PrivKeyBls12_381","value":""#
    );
    Zeroizing::new([head.as_str(), &Zeroizing::new(BASE64.encode(private)), "\"}}\n"].concat())
}

/// Opens one cosigner's keystore. Each keystore may have its own secret, so all secrets are tried.
fn open_keystore(path: &Path, secrets: &[KeysSecret]) -> Result<Keystore, Failure> {
    let stored = StoredKeys::open(path)?;
    if !stored.is_encrypted() {
        return Ok(stored.read(None)?);
    }

    let shown = path.display();
    for source in secrets {
        let secret = read_keys_secret(source, &format!("Passphrase for {shown}: "))?;
        match stored.read(Some(&secret)) {
            Err(KeystoreError::WrongSecret(_)) => {}
            other => return Ok(other?),
        }
    }

    Err(match secrets {
        [] => Failure::usage(format!(
            "{shown} is encrypted. Pass its secret, for example with `--keys-secret \
             file:/media/1/secret` or `--keys-secret prompt`"
        )),
        _ => Failure::refused(format!(
            "{shown} is encrypted, and none of the --keys-secret values decrypts it"
        )),
    })
}
