//! `share combine`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use zeroize::Zeroizing;

use super::write;
use crate::backend::ExpandedKey;
use crate::cli::Failure;
use crate::cli::address::chain_id;
use crate::cli::state::confirm;
use crate::config::KeysSecret;
use crate::fs::shell;
use crate::home::read_keys_secret;
use crate::key_share;
use crate::keystore::{Keystore, KeystoreError, StoredKeys};
use crate::types::{Algorithm, ChainId, MemberId, PublicKey};

/// Put a split key together again, on an offline machine
///
/// Takes keys/ of as many members as sign together, and writes the whole key to a file that
/// `cosigner init --backend file` reads. Of a BLS12-381 key that is a priv_validator_key.json. That of an Ed25519 key, which tmkms
/// reads too, cannot be turned into one: that needs the seed, which shares do not have. Asks for the chain id on standard input first.
///
/// Whoever has the file is the validator. Stop all cosigners for good before anything signs with it,
/// and take over the highest height, round and step of `cosigner state export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner share combine --chain-id cosmoshub-4 --out validator.key /media/1/keys /media/2/keys")]
pub(in crate::cli) struct Args {
    /// The keys/ directories of different members, copied from their homes
    #[arg(value_name = "KEYS", required = true)]
    keys: Vec<PathBuf>,
    /// The chain
    #[arg(long, value_name = "CHAIN", value_parser = chain_id)]
    chain_id: ChainId,
    /// The file to write; never overwritten
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Where the secret of an encrypted keys/ is, written like `keys_secret`; may be repeated
    #[arg(long, value_name = "SOURCE")]
    keys_secret: Vec<KeysSecret>,
}

pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let chain = &args.chain_id;
    if args.out.symlink_metadata().is_ok() {
        return Err(super::exists(&args.out));
    }
    // Read the shares, which must be of one key and one split.
    let (mut shares, mut first) = (BTreeMap::new(), None);
    for path in &args.keys {
        let at = |why: &dyn Display| format!("{}: {why}", path.display());
        let keystore = open(path, &args.keys_secret)?;
        let member = keystore.me();
        let held = keystore.present_share(chain)?;
        let held = held.ok_or_else(|| {
            Failure::usage(at(&format_args!("no share of the key of chain {chain}")))
        })?;
        let split = (held.public_key, held.threshold, held.generation);
        if *first.get_or_insert_with(|| split.clone()) != split {
            return Err(Failure::refused(at(
                &"the share is of another key, or of another split, than the first one",
            )));
        }
        if shares.insert(member, held.share).is_some() {
            return Err(Failure::usage(at(&format_args!("member {member} is there twice"))));
        }
    }
    let Some((public_key, threshold, _)) = first else { return Ok(()) };
    let needed = usize::from(threshold.t());
    if shares.len() < needed {
        return Err(Failure::usage(format!(
            "the key is split {}-of-{}: keys/ of {needed} members are needed, and {} given",
            threshold.t(),
            threshold.n(),
            shares.len()
        )));
    }
    let scalar = key_share::combine(&shares, &public_key).ok_or_else(|| {
        Failure::refused("the shares do not add up to the key: one of the directories is damaged")
    })?;

    // Write the key once it is clear that this is meant.
    confirm(
        format_args!(
            "{}Type the chain id to go on: ",
            warning(chain, &args.out, &shares.keys().copied().collect::<Vec<_>>())
        ),
        chain.as_str(),
    )?;
    write_key(args, &scalar, &public_key)
}

fn write_key(args: &Args, scalar: &[u8; 32], public_key: &PublicKey) -> Result<(), Failure> {
    let chain = &args.chain_id;
    if public_key.algorithm() == Algorithm::Bls12381 {
        write(&args.out, bls_key_file(scalar, public_key).as_bytes())?;
        return crate::cli::print(&format!(
            "The key of chain {chain} is in {}, as CometBFT's priv_validator_key.json.\n\
             Whatever signs with it begins with the highest state of `cosigner state export`.\n",
            args.out.display()
        ));
    }
    let mut prefix = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *prefix)
        .map_err(|why| Failure::failed(format!("no randomness from the system: {why}")))?;
    let key = ExpandedKey::new(scalar, &prefix);
    write(&args.out, key.text.as_bytes())?;
    let out = shell(&args.out.display().to_string());
    let tmkms = match key.is_for_tmkms {
        true => "tmkms reads it as key_format = \"base64\".",
        false => {
            "tmkms cannot use it: it changes the scalars of keys that were never made from a seed."
        }
    };
    crate::cli::print(&format!(
        "The key of chain {chain} is in {out}.\n\
         Make a home that signs with it, with a height that the chain has not reached:\n    \
         cosigner init --chain-id {chain} --backend file --path {out} \\\n        \
         --public-key {} --state-height H\n\
         {tmkms}\n",
        public_key.base64()
    ))
}

fn bls_key_file(private: &[u8; 32], key: &PublicKey) -> Zeroizing<String> {
    let (address, public) = (hex::encode_upper(key.address()), key.comet_json(false));
    let head = format!(
        r#"{{"address":"{address}","pub_key":{public},"priv_key":{{"type":"cometbft/PrivKeyBls12_381","value":""#
    );
    Zeroizing::new([head.as_str(), &Zeroizing::new(BASE64.encode(private)), "\"}}\n"].concat())
}

/// Opens the keys of one member. Each may have its own secret: that which fits is used.
fn open(path: &Path, secrets: &[KeysSecret]) -> Result<Keystore, Failure> {
    let stored = StoredKeys::open(path)?;
    if !stored.is_encrypted() {
        return Ok(stored.read(None)?);
    }
    let shown = path.display();
    for source in secrets {
        let secret = read_keys_secret(source, &format!("Passphrase of {shown}: "))?;
        match stored.read(Some(&secret)) {
            Err(KeystoreError::WrongSecret(_)) => {}
            other => return Ok(other?),
        }
    }
    Err(match secrets {
        [] => Failure::usage(format!(
            "{shown} is encrypted: give its secret, as in --keys-secret file:/media/1/secret or --keys-secret prompt"
        )),
        _ => Failure::refused(format!(
            "{shown} is encrypted with another secret: none of --keys-secret fits"
        )),
    })
}

fn warning(chain: &ChainId, out: &Path, members: &[MemberId]) -> String {
    let members: Vec<String> = members.iter().map(ToString::to_string).collect();
    format!(
        "The whole key of chain {chain} will be written to {}, from the shares of members {}.\n\
         Whoever has this file is the validator. Do this on a machine without a network.\n\
         The shares go on signing: stop all cosigners for good before anything signs with the file.\n",
        out.display(),
        members.join(", ")
    )
}
