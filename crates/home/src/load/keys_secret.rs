//! Opens `keys/`, encrypted or not.

use std::env;
use std::path::Path;

use cosigner_core::fs::shell_quote;
use zeroize::Zeroizing;

use super::LoadError;
use crate::backend::{SecretFileError, read_secret_file};
use crate::config::{ConfigError, CosignerSettings, KeysSecret};
use crate::directory::Home;
use crate::keystore::{Keystore, StoredKeys};

const FILE_DESCRIPTION: &str = "secret for keys/";
/// A longer file is assumed to hold something other than the secret.
const MAX_SECRET_BYTES: usize = 4096;

/// The environment variable in which systemd passes the directory of a service's credentials.
const CREDENTIALS: &str = "CREDENTIALS_DIRECTORY";

/// Opens a cosigner's `keys/`, and reads or prompts for its secret if the settings require one.
/// Fails if the keys belong to another member, cannot be opened, or are not encrypted as
/// configured.
pub fn open_keys(home: &Home, node: &CosignerSettings) -> Result<Keystore, LoadError> {
    let stored = StoredKeys::from_home(home)?;
    let shown = home.keys();
    let shown = shown.display();
    let refused = |reason| Err(ConfigError::in_file(&home.cosigner_toml(), reason).into());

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
        let path = home.keys();
        let configured = node.id;
        let keys = keystore.me();
        return Err(LoadError::WrongMember { path, configured, keys });
    }
    Ok(keystore)
}

/// Reads the secret of an encrypted `keys/`. `question` is the prompt for a passphrase. Fails with
/// [`LoadError::Config`] if the secret is unavailable, or with [`LoadError::KeysSecret`] if its
/// file cannot be used.
pub fn read_keys_secret(
    source: &KeysSecret,
    question: &str,
) -> Result<Zeroizing<Vec<u8>>, LoadError> {
    let refused = |reason: String| LoadError::Config(ConfigError::Refused(reason));
    match source {
        KeysSecret::File(path) => Ok(read_secret_file(path, FILE_DESCRIPTION, MAX_SECRET_BYTES)?),
        KeysSecret::Credential(name) => {
            let missing = || {
                refused(format!(
                    "keys_secret = \"{source}\": this process has no such credential. systemd \
                     provides it if the unit has LoadCredentialEncrypted={name} and \
                     /etc/credstore.encrypted/{name} exists. To run a command manually, use: \
                     systemd-run --pipe --wait --uid=cosigner \
                     --property=LoadCredentialEncrypted={} cosigner …",
                    shell_quote(&format!("{name}:/etc/credstore.encrypted/{name}"))
                ))
            };
            let directory = env::var_os(CREDENTIALS).ok_or_else(missing)?;
            match read_secret_file(
                &Path::new(&directory).join(name),
                FILE_DESCRIPTION,
                MAX_SECRET_BYTES,
            ) {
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
