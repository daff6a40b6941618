//! Shards of Horcrux, in and out: a shard is a share like ours, in clear text.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::write;
use crate::cli::address::describe;
use crate::cli::bring_key::{KEPT, NewChainKey, RunningMember};
use crate::cli::keygen::next_steps;
use crate::cli::reshare::show;
use crate::cli::state::{now, read_state_file, signed_elsewhere};
use crate::cli::{Failure, network};
use crate::config::{NewChain, default_prefix};
use crate::custody::Past;
use crate::fs::read_text;
use crate::home::Home;
use crate::key_share::KeyShare;
use crate::keystore::HeldShare;
use crate::node::Shard;
use crate::rpc::RpcUrls;
use crate::types::{Algorithm, ChainId, ClusterKey, MemberId, PublicKey};
use crate::watermark::{Dialect, Mark, Record, highest};

/// A program whose shards are shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Program {
    /// A Horcrux v3 shard, `CHAIN_shard.json`.
    Horcrux,
}

/// `CHAIN_shard.json`. Borrowed, so that no copy of the secret is left behind.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ShardFile<'t> {
    /// In base64: [`PROTOBUF`] or [`AMINO`], then the key.
    pub_key: &'t str,
    /// In base64: a scalar, little-endian.
    private_shard: &'t str,
    id: u64,
}

/// The field `ed25519` of `tendermint.crypto.PublicKey`, and its length.
const PROTOBUF: [u8; 2] = [0x0a, 32];
/// Amino's name of the type, and the length; in shards that were made earlier.
const AMINO: [u8; 5] = [0x16, 0x24, 0xde, 0x64, 32];

pub(super) struct Import<'a> {
    pub(super) file: &'a Path,
    pub(super) chain: &'a ChainId,
    pub(super) threshold: u16,
    pub(super) state_files: &'a [PathBuf],
    /// What the operator says instead of files.
    pub(super) given: Option<Record>,
    pub(super) rpc: Option<RpcUrls>,
}

impl Import<'_> {
    pub(super) fn run(&self, home: &Home) -> Result<(), Failure> {
        network::check_supported(self.chain)?;
        let (member, public_key, share) = read(self.file)?;
        network::warn_of_algorithm(self.chain, public_key.algorithm());
        let (chain, first) = (self.chain, self.first_record(home, &public_key)?);
        let shard = Shard::new(
            chain,
            member,
            self.threshold,
            &public_key,
            &share,
            first.as_ref().map(Past::of),
        );
        let running = RunningMember::of(home)?;
        let running = running.ok_or_else(|| {
            Failure::failed(
                "no cosigner of a cluster is running with this home directory. Start the \
                 cosigner, then import the shard",
            )
        })?;
        let tables = self
            .rpc
            .clone()
            .map(|urls| NewChain { rpc: Some(urls), ..NewChain::split(chain) }.render());
        let tables = tables.as_ref().map(|tables| tables.as_str());
        let new = NewChainKey { chain, public_key: &public_key, first: first.as_ref(), tables };
        let Some(made) = running.bring(&new, shard)? else { return crate::cli::print(KEPT) };
        crate::cli::print(&format!(
            "{}{}{}Then destroy the Horcrux shards and their backups. A threshold of them can \
             still reconstruct the key.\n",
            show(&made),
            describe(&public_key, &default_prefix(chain)) + &network::required_setting_lines(chain),
            next_steps(&made.chain)
        ))
    }

    /// The highest that Horcrux may have signed. `None` if its files know of nothing.
    fn first_record(&self, home: &Home, key: &PublicKey) -> Result<Option<Record>, Failure> {
        let otherwise = "To continue without the files, use `--state-height H` with a height a few \
                         blocks above the chain's latest block";
        let read = |path: &PathBuf| {
            read_state_file(home, path, Dialect::Horcrux, self.chain, key, otherwise)
        };
        let marks: Vec<Option<Mark>> =
            self.state_files.iter().map(read).collect::<Result<_, _>>()?;
        Ok(self.given.clone().or_else(|| Some(Record::at_mark(highest(marks)?, now()))))
    }
}

fn read(path: &Path) -> Result<(MemberId, PublicKey, KeyShare), Failure> {
    let text = read_text(path).map_err(Failure::could_not("read", path))?;
    // What the parser says could quote the secret.
    let not_one = || {
        Failure::usage(format!(
            "{}: not a Horcrux shard. Expected a CHAIN_shard.json with pubKey, privateShard and \
             id. If this is a share.json from Horcrux v2, run `horcrux config migrate` first",
            path.display()
        ))
    };
    let file: ShardFile<'_> = serde_json::from_str(&text).map_err(|_| not_one())?;
    let public_key = BASE64.decode(file.pub_key).map_err(|_| not_one())?;
    let bytes = public_key.strip_prefix(&PROTOBUF).or_else(|| public_key.strip_prefix(&AMINO));
    let bytes = bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(not_one)?;
    let share = BASE64.decode(file.private_shard).map(Zeroizing::new).map_err(|_| not_one())?;
    let share = share.as_slice().try_into().map_err(|_| not_one())?;
    let refused = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let share =
        KeyShare::from_bytes(Algorithm::Ed25519, share).map_err(|why| refused(why.to_string()))?;
    let member = MemberId::new(file.id).map_err(|why| refused(why.to_string()))?;
    Ok((member, PublicKey::ed25519(bytes), share))
}

/// Refuses a key that Horcrux could not use, and holders that it could not number.
pub(super) fn check_numbers(listed: &ClusterKey) -> Result<(), Failure> {
    let algorithm = listed.public_key.algorithm();
    if algorithm != Algorithm::Ed25519 {
        return Err(Failure::refused(format!(
            "Horcrux supports only ed25519 keys, but this key is {algorithm}. Nothing was written"
        )));
    }
    let holders: Vec<u16> = listed.verifying_shares.keys().map(|member| member.get()).collect();
    if (1..).zip(&holders).all(|(number, holder)| number == *holder) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "Horcrux needs consecutive IDs starting at 1, but the shares of chain {} belong to member \
         IDs {holders:?}. Use `cosigner propose` to remove the cosigners above the gap, then to \
         add new cosigners. They get the IDs after the highest remaining ID. Nothing was written",
        listed.chain
    )))
}

/// Writes this member's share as a shard of Horcrux.
pub(super) fn export(
    me: MemberId,
    chain: &ChainId,
    held: &HeldShare,
    record: &Record,
    out: &Path,
) -> Result<(), Failure> {
    let share = held.share.to_bytes();
    let pub_key = BASE64.encode([PROTOBUF.as_slice(), held.public_key.as_bytes()].concat());
    let private_shard = Zeroizing::new(BASE64.encode(share.as_slice()));
    let id = me.get().into();
    let file = ShardFile { pub_key: &pub_key, private_shard: &private_shard, id };
    // Numbers and texts can always be encoded.
    let text = Zeroizing::new(serde_json::to_vec(&file).unwrap_or_default());
    // Horcrux signs at the height that it is set to.
    let next = record.hrs().map_or(1, |hrs| hrs.height.get().saturating_add(1));
    write(out, &text)?;
    crate::cli::print(&format!(
        "Wrote the share of cosigner {me} for chain {chain} to {out}, in plaintext. Any {t} such \
         files from different cosigners can reconstruct the key.\n\
         All files must have the same share generation, and this file has generation \
         {generation}. Do not run `cosigner reshare` between the exports.\n\
         Before you start any Horcrux instance:\n\
         1. Stop and disable all cosigners. They do not know what Horcrux signs, so running both \
         causes a double sign.\n\
         2. Set the state of every Horcrux instance to the highest height that any cosigner's \
         export reports. This cosigner reports {next}:\n    horcrux state set {chain} {next}\n\
         {warning}",
        warning = signed_elsewhere(record),
        out = out.display(),
        t = held.threshold.t(),
        generation = held.generation,
    ))
}
