//! `keys encrypt` and `keys decrypt`: rewrite `keys/` while the cosigner is stopped.

use cosigner_home::config::{CosignerSettings, KeysSecret, Overrides};
use cosigner_home::keystore::{SecretKind, StoredKeys, remove_spare};
use cosigner_home::{Home, HomeLock, LoadError, open_keys, read_keys_secret};
use zeroize::Zeroizing;

use crate::cli::keys::share::passphrase::warn_of_lookalikes;
use crate::cli::{Failure, Outcome};

/// Encrypt or decrypt keys/, to protect the shares on a stolen disk or backup
///
/// Keep the secret off the disk that holds keys/. It can be a systemd credential (which a TPM can
/// protect), a file or a passphrase. Set its source with `keys_secret` under [node] in
/// cosigner.toml.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner keys encrypt --home /var/lib/cosigner")]
pub(in crate::cli) enum KeysCommand {
    Encrypt(EncryptArgs),
    Decrypt(DecryptArgs),
}

/// Encrypt keys/ with the secret from `keys_secret`, or change the secret
///
/// If you lose the secret, you lose the shares in keys/, so keep a copy of the secret elsewhere.
/// After a crash, keys/ is either unchanged or fully encrypted. Run the command again in that case.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner keys encrypt --home /var/lib/cosigner
  cosigner keys encrypt --old-secret file:/media/stick/old-secret

Stop the cosigner first, and set `keys_secret` under [node] in cosigner.toml:
  keys_secret = \"credential:cosigner.keys\"    a systemd credential
  keys_secret = \"file:/media/stick/secret\"    a file on another disk
  keys_secret = \"prompt\"                      a passphrase, typed at each start")]
pub(in crate::cli) struct EncryptArgs {
    /// Treat the credential or file as a human-chosen passphrase instead of random bytes
    #[arg(long)]
    passphrase: bool,
    /// Change the secret: read the current one from this source, in the format of `keys_secret`
    #[arg(long, value_name = "SOURCE")]
    old_secret: Option<KeysSecret>,
}

/// Decrypt keys/ and store it in plaintext
///
/// Needs the secret from `keys_secret`. Remove that setting afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner keys decrypt --home /var/lib/cosigner

Stop the cosigner first.")]
pub(in crate::cli) struct DecryptArgs {}

pub(in crate::cli) fn run(home: &Home, command: &KeysCommand) -> Result<Outcome, Failure> {
    let (node, _lock) = lock_home(home)?;
    match command {
        KeysCommand::Encrypt(args) => encrypt(home, &node, args),
        KeysCommand::Decrypt(_) => decrypt(home, &node),
    }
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

fn encrypt(home: &Home, node: &CosignerSettings, args: &EncryptArgs) -> Result<Outcome, Failure> {
    let path = home.keys();
    let Some(source) = &node.keys_secret else {
        return Err(Failure::usage(format!(
            "{}: first set `keys_secret` under [node] to the source of the secret, for example \
             keys_secret = \"credential:cosigner.keys\"",
            home.cosigner_toml().display()
        )));
    };

    let stored = StoredKeys::open(&path)?;
    let keystore = match (&args.old_secret, stored.is_encrypted()) {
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
            open_keys(home, node)?;
            // An earlier run may have been interrupted just before it removed the old database.
            remove_spare(&path)?;
            return Outcome::Unchanged.report("keys/ is already encrypted with this secret\n");
        }
    };
    drop(stored);

    let secret = read_new_secret(source)?;
    let is_passphrase = args.passphrase || *source == KeysSecret::Prompt;
    if is_passphrase && let Ok(passphrase) = str::from_utf8(&secret) {
        warn_of_lookalikes(passphrase);
    }
    let kind = if is_passphrase { SecretKind::Passphrase } else { SecretKind::Random };
    keystore.rewrite(Some((&secret, kind)))?;

    Outcome::Changed.report(
        "keys/ is now encrypted. Keep a copy of the secret elsewhere: without it, the shares are \
         lost.\n\
         Earlier backups of keys/ can be read without this secret. Run `cosigner backup` again, \
         and destroy the earlier backups.\n\
         If one may have been copied, split the key again (see docs/recovery.md).\n",
    )
}

/// Reads the new secret. A prompted passphrase must be typed twice.
fn read_new_secret(source: &KeysSecret) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let secret = read_keys_secret(source, "New passphrase for keys/: ")?;
    if *source == KeysSecret::Prompt
        && read_keys_secret(source, "Repeat the passphrase: ")? != secret
    {
        return Err(Failure::usage("the passphrases do not match. Nothing was changed"));
    }
    Ok(secret)
}

fn decrypt(home: &Home, node: &CosignerSettings) -> Result<Outcome, Failure> {
    if !StoredKeys::open(&home.keys())?.is_encrypted() {
        // An earlier run may have been interrupted just before it removed the old database.
        remove_spare(&home.keys())?;
        return Outcome::Unchanged.report("keys/ is already in plaintext\n");
    }

    open_keys(home, node)?.rewrite(None)?;
    Outcome::Changed.report(
        "keys/ is now in plaintext. Remove `keys_secret` from cosigner.toml before the next \
         start.\n\
         Run `cosigner backup` again, because earlier backups still need the secret.\n",
    )
}
