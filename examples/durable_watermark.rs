//! `watermark`: signs a prevote only after the watermark that covers it is on disk, so that a
//! restart cannot cause a double sign. The last command is refused:
//!
//!     mkdir -m 0700 state
//!     cargo run --example durable_watermark -- state init
//!     cargo run --example durable_watermark -- state sign 5 block-a
//!     cargo run --example durable_watermark -- state sign 5 block-b
//!
//! The file cannot detect that it was restored from a backup. After a restore, a real signer must
//! learn from elsewhere what it has signed.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use cosigner::privval::{BlockId, Fields, Vote, VoteKind, sign_bytes};
use cosigner::types::{ChainId, Height, KeyId, PublicKey, Round, Timestamp, UnixMillis};
use cosigner::watermark::{Decision, JumpLimit, Record, WatermarkFile, decide};
use ed25519_dalek::{Signature, Signer as _, SigningKey};
use sha2::{Digest as _, Sha256};

const CHAIN: &str = "test-1";
/// Everyone knows this key, so never use it on a real chain.
const SEED: [u8; 32] = [7; 32];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(output) => {
            println!("{output}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

pub(crate) fn run(arguments: &[&str]) -> Result<String, Box<dyn Error>> {
    let chain = ChainId::new(CHAIN)?;
    let key = SigningKey::from_bytes(&SEED);

    match arguments {
        // Signing never creates the file, because a missing watermark may be a lost one.
        [directory, "init"] => {
            let record = Record::never_signed(now()?);
            WatermarkFile::create(Path::new(directory), &chain, &key_id(&key), &record)?;
            Ok("created the watermark".to_owned())
        }
        [directory, "sign", height, block] => {
            let vote = prevote(Height::new(height.parse()?)?, block)?;
            let signature = sign(Path::new(directory), &chain, &key, &vote)?;
            Ok(hex::encode(signature.to_bytes()))
        }
        _ => Err("usage: durable_watermark DIRECTORY (init | sign HEIGHT BLOCK)".into()),
    }
}

/// Applies the double-sign rule, makes its result durable, and only then signs.
fn sign(
    directory: &Path,
    chain: &ChainId,
    key: &SigningKey,
    vote: &Fields,
) -> Result<Signature, Box<dyn Error>> {
    // The open file is locked, so a second process cannot sign at the same time.
    let (mut file, record, _) = WatermarkFile::open(directory, chain, &key_id(key))?;

    match decide(&record, chain, vote, now()?, JumpLimit::default())? {
        Decision::Advance(next) => {
            file.write(&next)?;
        }
        // The file already has this vote, and opening has made it durable.
        Decision::Again => {}
    }

    Ok(key.sign(&sign_bytes(chain, vote)))
}

fn prevote(height: Height, block: &str) -> Result<Fields, Box<dyn Error>> {
    let hash = Sha256::digest(block).into();
    Ok(Fields::Vote(Vote {
        kind: VoteKind::Prevote,
        height,
        round: Round::new(0)?,
        block_id: BlockId::new(Some(hash), 1, Some(hash)),
        timestamp: Timestamp::new(1_700_000_000, 0)?,
    }))
}

fn key_id(key: &SigningKey) -> KeyId {
    PublicKey::ed25519(key.verifying_key().to_bytes()).id()
}

fn now() -> Result<UnixMillis, Box<dyn Error>> {
    Ok(UnixMillis(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?))
}
