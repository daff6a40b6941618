//! Opens `keys/`, encrypted or not.

use std::env;
use std::path::Path;

use zeroize::Zeroizing;

use super::{Home, LoadError};
use crate::backend::{SecretFileError, read_secret_file};
use crate::config::{ConfigError, KeysSecret, NodeSettings};
use crate::keystore::{Keystore, StoredKeys};

const WHAT: &str = "secret for keys/";
/// Longer files hold something else, in bytes.
const LONGEST_SECRET: usize = 4096;

/// Where systemd puts the credentials of a service.
const CREDENTIALS: &str = "CREDENTIALS_DIRECTORY";

/// Opens a member's `keys/`. If the settings say so, it reads its secret, or asks for it.
/// Fails if they are another member's, cannot be opened, or are not encrypted as the settings say.
pub fn open_keys(home: &Home, node: &NodeSettings) -> Result<Keystore, LoadError> {
    let stored = StoredKeys::open(&home.keys())?;
    let shown = home.keys();
    let shown = shown.display();
    let refused = |why| Err(ConfigError::in_file(&home.cosigner_toml(), why).into());
    let keystore = match (&node.keys_secret, stored.is_encrypted()) {
        (None, false) => stored.read(None)?,
        (Some(source), true) => {
            let secret = read_keys_secret(source, &format!("Passphrase for {shown}: "))?;
            stored.read(Some(&secret))?
        }
        (None, true) => {
            return refused(format!(
                "{shown} is encrypted. Set `keys_secret` under [node] to the location of its \
                 secret, for example keys_secret = \"credential:cosigner.keys\""
            ));
        }
        (Some(_), false) => {
            return refused(format!(
                "[node] has `keys_secret`, but {shown} is not encrypted. Run `cosigner keys \
                 encrypt`, or remove the setting"
            ));
        }
    };
    if keystore.me() != node.id {
        let (path, configured, keys) = (home.keys(), node.id, keystore.me());
        return Err(LoadError::WrongMember { path, configured, keys });
    }
    Ok(keystore)
}

/// The secret of an encrypted `keys/`; a person is asked this question.
/// Fails with [`LoadError::Config`] if it is not there, [`LoadError::KeysSecret`] if its file cannot be used.
pub fn read_keys_secret(
    source: &KeysSecret,
    question: &str,
) -> Result<Zeroizing<Vec<u8>>, LoadError> {
    let refused = |why: String| LoadError::Config(ConfigError::Refused(why));
    match source {
        KeysSecret::File(path) => Ok(read_secret_file(path, WHAT, LONGEST_SECRET)?),
        KeysSecret::Credential(name) => {
            let missing = || {
                refused(format!(
                    "keys_secret = \"{source}\": this process has no such credential. systemd \
                     provides it if the unit has LoadCredentialEncrypted={name} and \
                     /etc/credstore.encrypted/{name} exists. To run a command manually, use: \
                     systemd-run --pipe --wait --uid=cosigner \
                     --property=LoadCredentialEncrypted={name}:/etc/credstore.encrypted/{name} \
                     cosigner …"
                ))
            };
            let directory = env::var_os(CREDENTIALS).ok_or_else(missing)?;
            match read_secret_file(&Path::new(&directory).join(name), WHAT, LONGEST_SECRET) {
                Err(SecretFileError::Missing { .. }) => Err(missing()),
                other => Ok(other?),
            }
        }
        KeysSecret::Prompt => {
            let typed = rpassword::prompt_password(question).map_err(|_| {
                refused(
                    "keys_secret = \"prompt\": there is no terminal to read the passphrase from. \
                     Run the cosigner in a terminal, or set keys_secret to \"credential:NAME\" or \
                     \"file:PATH\""
                        .to_owned(),
                )
            })?;
            Ok(Zeroizing::new(typed.into_bytes()))
        }
    }
}
