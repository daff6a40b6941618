//! Encrypts or decrypts `keys/` while the cosigner is stopped.

use zeroize::Zeroizing;

use crate::config::{CosignerSettings, KeysSecret, Overrides};
use crate::directory::{Home, HomeLock};
use crate::failure::Failure;
use crate::keystore::{SecretKind, StoredKeys};
use crate::load::{LoadError, open_keys, read_keys_secret};
use crate::store::remove_spare;

/// Encrypts `keys/`, or changes its secret. `new_secret` reads the secret from the configured
/// source. Returns whether anything changed.
pub fn encrypt_keys(
    home: &Home,
    old_secret: Option<&KeysSecret>,
    new_secret: impl FnOnce(&KeysSecret) -> Result<(Zeroizing<Vec<u8>>, SecretKind), Failure>,
) -> Result<bool, Failure> {
    let (node, _lock) = lock_home(home)?;
    let path = home.keys();
    let Some(source) = &node.keys_secret else {
        return Err(Failure::usage(format!(
            "{}: first set `keys_secret` under [node] to the source of the secret, for example \
             keys_secret = \"credential:cosigner.keys\"",
            home.cosigner_toml().display()
        )));
    };

    let stored = StoredKeys::open(&path)?;
    let keystore = match (old_secret, stored.is_encrypted()) {
        (None, false) => stored.read(None)?,
        (Some(old), true) => {
            let question = format!("Old passphrase for {}: ", path.display());
            stored.read(Some(&read_keys_secret(old, &question)?))?
        }
        (Some(_), false) => {
            let path = path.display();
            return Err(Failure::usage(format!("{path} is not encrypted. Omit --old-secret")));
        }
        (None, true) => {
            drop(stored);
            open_keys(home, &node)?;
            // An earlier run may have been interrupted just before it removed the old database.
            remove_spare(&path)?;
            return Ok(false);
        }
    };
    drop(stored);

    let (secret, kind) = new_secret(source)?;
    keystore.rewrite(Some((&secret, kind)))?;
    Ok(true)
}

/// Stores `keys/` in plaintext. Returns whether anything changed.
pub fn decrypt_keys(home: &Home) -> Result<bool, Failure> {
    let (node, _lock) = lock_home(home)?;
    if !StoredKeys::from_home(home)?.is_encrypted() {
        // An earlier run may have been interrupted just before it removed the old database.
        remove_spare(&home.keys())?;
        return Ok(false);
    }

    open_keys(home, &node)?.rewrite(None)?;
    Ok(true)
}

fn lock_home(home: &Home) -> Result<(CosignerSettings, HomeLock), Failure> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = settings.node else {
        return Err(Failure::usage(
            "a standalone signer has no keys/ directory. The location of its whole key is set in \
             cosigner.toml",
        ));
    };

    home.check_permissions(true).map_err(LoadError::from)?;
    let lock = home.lock().map_err(LoadError::from)?;
    Ok((node, lock))
}
