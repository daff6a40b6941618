//! `keys encrypt` and `keys decrypt`.

use zeroize::Zeroizing;

use super::Failure;
use crate::config::{KeysSecret, NodeSettings, Overrides};
use crate::home::{Home, HomeLock, LoadError, open_keys, read_keys_secret};
use crate::keystore::{SecretKind, StoredKeys, remove_former};

/// Encrypt keys/, so that nobody can use the share on a stolen disk or backup
///
/// The secret is not on the same disk: it is a credential of systemd, which a TPM can protect, another file, or a
/// passphrase. `keys_secret` under [node] in cosigner.toml says where it is.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  cosigner keys encrypt --home /var/lib/cosigner")]
pub(super) enum KeysCommand {
    Encrypt(EncryptArgs),
    Decrypt(DecryptArgs),
}

/// Encrypt keys/ with the secret that `keys_secret` names, or change the secret
///
/// Without the secret, the share in keys/ is lost: keep a copy of it in another place. A crash leaves keys/ as it was
/// or encrypted; then run the command again.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner keys encrypt --home /var/lib/cosigner
  cosigner keys encrypt --old-secret file:/media/stick/old-secret

Stop the node first, and set `keys_secret` under [node] in cosigner.toml:
  keys_secret = \"credential:cosigner.keys\"    a credential of systemd
  keys_secret = \"file:/media/stick/secret\"    a file on another disk
  keys_secret = \"prompt\"                      a passphrase, typed at each start")]
pub(super) struct EncryptArgs {
    /// The credential or file holds a passphrase that a person chose, not random bytes
    #[arg(long)]
    passphrase: bool,
    /// Where the secret is that keys/ is encrypted with now, written like `keys_secret`; to change it
    #[arg(long, value_name = "SOURCE")]
    old_secret: Option<KeysSecret>,
}

/// Write keys/ in clear again
///
/// Needs the secret that `keys_secret` names. Remove that setting afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner keys decrypt --home /var/lib/cosigner

Stop the node first.")]
pub(super) struct DecryptArgs {}

pub(super) fn run(home: &Home, command: &KeysCommand) -> Result<(), Failure> {
    let (node, _lock) = take(home)?;
    match command {
        KeysCommand::Encrypt(args) => encrypt(home, &node, args),
        KeysCommand::Decrypt(_) => decrypt(home, &node),
    }
}

fn take(home: &Home) -> Result<(NodeSettings, HomeLock), Failure> {
    let settings = home.settings(&Overrides::default())?;
    let Some(node) = settings.node else {
        return Err(Failure::usage(
            "this node signs alone and has no keys/: its whole key is where cosigner.toml says",
        ));
    };
    home.check_modes(true).map_err(LoadError::from)?;
    let lock = home.lock().map_err(LoadError::from)?;
    Ok((node, lock))
}

fn encrypt(home: &Home, node: &NodeSettings, args: &EncryptArgs) -> Result<(), Failure> {
    let path = home.keys();
    let Some(source) = &node.keys_secret else {
        return Err(Failure::usage(format!(
            "{}: first set `keys_secret` under [node] to where the secret is, as in keys_secret = \
             \"credential:cosigner.keys\"",
            home.cosigner_toml().display()
        )));
    };
    let stored = StoredKeys::open(&path)?;
    let keystore = match (&args.old_secret, stored.is_encrypted()) {
        (None, false) => stored.read(None)?,
        (Some(old), true) => {
            let question = format!("Old passphrase of {}: ", path.display());
            stored.read(Some(&read_keys_secret(old, &question)?))?
        }
        (Some(_), false) => {
            let path = path.display();
            return Err(Failure::usage(format!("{path} is not encrypted: omit --old-secret")));
        }
        (None, true) => {
            drop(stored);
            open_keys(home, node)?;
            // A run before may have been cut short after its last but one step.
            remove_former(&path)?;
            return super::print("keys/ is encrypted with this secret already\n");
        }
    };
    drop(stored);
    let secret = choose(source)?;
    let is_typed = args.passphrase || *source == KeysSecret::Prompt;
    let kind = if is_typed { SecretKind::Passphrase } else { SecretKind::Random };
    keystore.rewrite(Some((&secret, kind)))?;
    super::print(
        "keys/ is encrypted. Without its secret, the share in it is lost: keep a copy of the secret in another place.\n\
         Backups of keys/ from before can be read without this secret. Run `cosigner backup` again, and destroy them.\n\
         If somebody may have copied one, split the key anew.\n",
    )
}

/// A passphrase is typed twice.
fn choose(source: &KeysSecret) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let secret = read_keys_secret(source, "New passphrase for keys/: ")?;
    if *source == KeysSecret::Prompt && read_keys_secret(source, "The same again: ")? != secret {
        return Err(Failure::usage("the two passphrases differ; nothing was changed"));
    }
    Ok(secret)
}

fn decrypt(home: &Home, node: &NodeSettings) -> Result<(), Failure> {
    open_keys(home, node)?.rewrite(None)?;
    super::print(
        "keys/ is in clear. Remove `keys_secret` from cosigner.toml before the next start.\n\
         Run `cosigner backup` again: the backups from before need the secret.\n",
    )
}
