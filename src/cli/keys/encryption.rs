//! `keys encrypt` and `keys decrypt`: rewrite `keys/` while the cosigner is stopped.

use cosigner_home::Home;
use cosigner_home::commands::encryption::{decrypt_keys, encrypt_keys};
use cosigner_home::config::KeysSecret;
use cosigner_home::keystore::SecretKind;
use cosigner_home::load::read_keys_secret;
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
    match command {
        KeysCommand::Encrypt(args) => encrypt(home, args),
        KeysCommand::Decrypt(_) => decrypt(home),
    }
}

fn encrypt(home: &Home, args: &EncryptArgs) -> Result<Outcome, Failure> {
    let new_secret = |source: &KeysSecret| {
        let secret = read_new_secret(source)?;
        let is_passphrase = args.passphrase || *source == KeysSecret::Prompt;
        if is_passphrase && let Ok(passphrase) = str::from_utf8(&secret) {
            warn_of_lookalikes(passphrase);
        }
        let kind = if is_passphrase { SecretKind::Passphrase } else { SecretKind::Random };
        Ok((secret, kind))
    };
    if !encrypt_keys(home, args.old_secret.as_ref(), new_secret)? {
        return Outcome::Unchanged.report("keys/ is already encrypted with this secret\n");
    }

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

fn decrypt(home: &Home) -> Result<Outcome, Failure> {
    if !decrypt_keys(home)? {
        return Outcome::Unchanged.report("keys/ is already in plaintext\n");
    }

    Outcome::Changed.report(
        "keys/ is now in plaintext. Remove `keys_secret` from cosigner.toml before the next \
         start.\n\
         Run `cosigner backup` again, because earlier backups still need the secret.\n",
    )
}
