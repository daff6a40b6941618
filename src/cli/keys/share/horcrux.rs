//! Imports and exports Horcrux shards. A shard is the same kind of share as ours, in plaintext.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cosigner_core::added_key::KeyOrigin;
use cosigner_engine::custody::{Shard, SigningHistory};
use cosigner_home::Home;
use cosigner_home::keystore::{HeldShare, MAX_SHARES_PER_FILE};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::cli::address::{chain_id, describe};
use crate::cli::common::files::{files_in, read_text};
use crate::cli::common::network;
use crate::cli::common::values::now;
use crate::cli::keys::keygen::add_node_step;
use crate::cli::keys::live_import::{NewChainKey, RunningMember, report_import};
use crate::cli::provision::{COMPARE_ADDRESS_STEP, ChainOptions, next_steps};
use crate::cli::state::{read_state_file, stale_export_warning};
use crate::cli::{Failure, Outcome};
use crate::fs::shell_quote;
use crate::key_share::KeyShare;
use crate::types::{Algorithm, ChainId, ClusterKey, MemberId, PublicKey};
use crate::watermark::{Dialect, Mark, Record, highest};

/// A program whose shards are shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Program {
    /// A Horcrux v3 shard, `CHAIN_shard.json`.
    Horcrux,
}

/// The contents of `CHAIN_shard.json`. The fields are borrowed, so that no unwiped copy of the
/// secret is left in memory.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ShardFile<'t> {
    /// Base64 of [`PROTOBUF_PREFIX`] or [`AMINO_PREFIX`], followed by the public key.
    pub_key: &'t str,
    /// Base64 of a little-endian scalar.
    private_shard: &'t str,
    id: u64,
}

/// The tag and length of the `ed25519` field of `tendermint.crypto.PublicKey`.
const PROTOBUF_PREFIX: [u8; 2] = [0x0a, 32];
/// Amino's type prefix and length, which older shards use.
const AMINO_PREFIX: [u8; 5] = [0x16, 0x24, 0xde, 0x64, 32];

/// The arguments of `share import --from horcrux`.
pub(super) struct Import<'a> {
    /// A shard, or a directory of shards.
    pub(super) path: &'a Path,
    pub(super) chain: Option<&'a ChainId>,
    pub(super) threshold: u16,
    pub(super) state_files: &'a [PathBuf],
    /// The record from `--state-height` or `--state-later`, which replaces the state files.
    pub(super) watermark_from_flags: Option<Record>,
    pub(super) options: &'a ChainOptions,
    pub(super) origin: Option<KeyOrigin>,
}

impl Import<'_> {
    pub(super) fn run(&self, home: &Home) -> Result<Outcome, Failure> {
        let mut keys = Vec::new();
        let mut shards = Vec::new();
        let mut text = String::new();
        for (chain, file) in self.files()? {
            network::check_supported(&chain)?;
            let (member, public_key, share) = read_shard(&file)?;
            network::warn_of_algorithm(&chain, public_key.algorithm());

            let first = self.initial_record(home, &chain, &public_key)?;
            let past = first.as_ref().map(SigningHistory::from_record);
            shards.push(Shard::new(&chain, member, self.threshold, &public_key, &share, past));

            let settings = self.options.settings(&chain)?;
            text += &describe(&public_key, &settings.bech32_prefix());
            text += &network::required_setting_lines(&chain);
            keys.push((chain, public_key, first, settings.render()));
        }

        let running = RunningMember::from_home(home)?.ok_or_else(|| {
            Failure::failed(
                "no cosigner of a cluster is running with this home directory. Start the \
                 cosigner, then import the shard",
            )
        })?;

        let mut new_keys = Vec::new();
        for (chain, public_key, first, tables) in &keys {
            new_keys.push(NewChainKey { chain, public_key, first: first.as_ref(), tables });
        }
        text += &self.next_steps();
        report_import(
            running.submit(new_keys.into_iter().zip(shards).collect(), self.origin)?,
            &text,
        )
    }

    fn is_staged(&self) -> bool {
        self.watermark_from_flags.as_ref().is_some_and(Record::is_staged)
    }

    fn next_steps(&self) -> String {
        let cutover = if matches!(self.origin, Some(KeyOrigin::LostIn(_))) {
            "Keep Horcrux stopped, and activate the key as `cosigner status` shows."
        } else if self.is_staged() {
            "Horcrux is still the only signer. Cut over one chain at a time, as \
             docs/migrate/horcrux.md describes: take the chain out of Horcrux on every machine, \
             pass its final state files to `cosigner begin`, and run `cosigner approve` on the \
             other cosigners."
        } else {
            "The key is active, so never let Horcrux sign for this chain again."
        };

        next_steps(&[
            COMPARE_ADDRESS_STEP.to_owned(),
            add_node_step(!self.options.validators.is_empty()),
            "Run `cosigner backup` on each cosigner.".to_owned(),
            cutover.to_owned(),
            "Once a chain's blocks contain the cosigners' votes, destroy its Horcrux shards and \
             their backups. A threshold of them can still sign, even after a reshare."
                .to_owned(),
        ])
    }

    /// The shard file of each chain.
    fn files(&self) -> Result<Vec<(ChainId, PathBuf)>, Failure> {
        let shown = self.path.display();
        let all = match (files_in(self.path), self.chain) {
            (Ok(all), _) => all,
            (Err(_), Some(chain)) => return Ok(vec![(chain.clone(), self.path.to_owned())]),
            (Err(error), None) => {
                return Err(Failure::usage(format!(
                    "{shown}: pass a directory of shards, or one shard with --chain-id ({error})"
                )));
            }
        };

        let mut shards = Vec::new();
        for file in all {
            let name = file.file_name().and_then(|name| name.to_str()?.strip_suffix("_shard.json"));
            let Some(name) = name else { continue };
            let chain = chain_id(name)
                .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
            if self.chain.is_none_or(|selected| *selected == chain) {
                shards.push((chain, file));
            }
        }

        if !(1..=MAX_SHARES_PER_FILE).contains(&shards.len()) {
            return Err(Failure::usage(format!(
                "{shown}: expected 1 to {MAX_SHARES_PER_FILE} files named CHAIN_shard.json, found {}",
                shards.len()
            )));
        }
        if self.chain.is_none() && (!self.is_staged() || self.options.is_given()) {
            return Err(Failure::usage(
                "a state, node, prefix or RPC belongs to one chain. Select it with --chain-id, or \
                 import the whole directory with only --state-later",
            ));
        }
        Ok(shards)
    }

    /// Returns the initial watermark, which covers everything that Horcrux may have signed. Returns
    /// `None` if no record was given and the state files show no signature.
    fn initial_record(
        &self,
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Option<Record>, Failure> {
        let hint = "To continue without the files, use `--state-height H` with a height a few \
                         blocks above the chain's latest block";
        let read = |path: &PathBuf| read_state_file(home, path, Dialect::Horcrux, chain, key, hint);
        let marks: Vec<Option<Mark>> =
            self.state_files.iter().map(read).collect::<Result<_, _>>()?;
        Ok(self
            .watermark_from_flags
            .clone()
            .or_else(|| Some(Record::at_mark(highest(marks)?, now()))))
    }
}

fn read_shard(path: &Path) -> Result<(MemberId, PublicKey, KeyShare), Failure> {
    let text = read_text(path).map_err(Failure::could_not("read", path))?;
    // Discard the parser's errors, because they could quote the secret.
    let not_a_shard = || {
        Failure::usage(format!(
            "{}: not a Horcrux shard. Expected a CHAIN_shard.json with pubKey, privateShard and \
             id. If this is a share.json from Horcrux v2, run `horcrux config migrate` first",
            path.display()
        ))
    };

    let file: ShardFile<'_> = serde_json::from_str(&text).map_err(|_| not_a_shard())?;
    let public_key = BASE64.decode(file.pub_key).map_err(|_| not_a_shard())?;
    let bytes = public_key
        .strip_prefix(&PROTOBUF_PREFIX)
        .or_else(|| public_key.strip_prefix(&AMINO_PREFIX));
    let bytes = bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(not_a_shard)?;
    let share = BASE64.decode(file.private_shard).map(Zeroizing::new).map_err(|_| not_a_shard())?;
    let share = share.as_slice().try_into().map_err(|_| not_a_shard())?;

    let refused = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
    let share = KeyShare::from_bytes(Algorithm::Ed25519, share)
        .map_err(|error| refused(error.to_string()))?;
    let member = MemberId::new(file.id).map_err(|error| refused(error.to_string()))?;
    Ok((member, PublicKey::ed25519(bytes), share))
}

/// Refuses what Horcrux cannot use: a key that is not Ed25519, or member IDs that are not 1 to n.
pub(super) fn check_compatible(cluster_key: &ClusterKey) -> Result<(), Failure> {
    let algorithm = cluster_key.public_key.algorithm();
    if algorithm != Algorithm::Ed25519 {
        return Err(Failure::refused(format!(
            "Horcrux supports only ed25519 keys, but this key is {algorithm}. Nothing was written"
        )));
    }

    let holders: Vec<u16> =
        cluster_key.verifying_shares.keys().map(|member| member.get()).collect();
    if (1..).zip(&holders).all(|(number, holder)| number == *holder) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "Horcrux needs consecutive IDs starting at 1, but the shares of chain {} belong to member \
         IDs {holders:?}. Use `cosigner propose` to remove the cosigners above the gap, then to \
         add new cosigners. They get the IDs after the highest remaining ID. Nothing was written",
        cluster_key.chain
    )))
}

/// This cosigner's share as a Horcrux shard.
pub(super) fn shard_file(me: MemberId, held: &HeldShare) -> Zeroizing<Vec<u8>> {
    let share = held.share.to_bytes();
    let pub_key = BASE64.encode([PROTOBUF_PREFIX.as_slice(), held.public_key.as_bytes()].concat());
    let private_shard = Zeroizing::new(BASE64.encode(share.as_slice()));
    let id = me.get().into();
    let file = ShardFile { pub_key: &pub_key, private_shard: &private_shard, id };
    // Serializing strings and integers cannot fail.
    Zeroizing::new(serde_json::to_vec(&file).unwrap_or_default())
}

pub(super) fn export_report(
    me: MemberId,
    chain: &ChainId,
    held: &HeldShare,
    record: &Record,
    out: &Path,
) -> String {
    // Horcrux signs at the height that its state is set to, so report the height above the
    // watermark.
    let next_height = record.hrs().map_or(1, |hrs| hrs.height.get().saturating_add(1));
    format!(
        "Wrote the share of cosigner {me} for chain {chain} to {out}, in plaintext. Any {t} such \
         files from different cosigners can reconstruct the key.\n\
         All files must have the same share generation, and this file has generation \
         {generation}. Do not run `cosigner reshare` between the exports.\n\
         Before you start any Horcrux instance:\n\
         1. Stop and disable all cosigners. They do not know what Horcrux signs, so running both \
         causes a double sign.\n\
         2. Set the state of every Horcrux instance to the highest height that any cosigner's \
         export reports. This cosigner reports {next_height}:\n    horcrux state set \
         {quoted_chain} {next_height}\n\
         {warning}",
        warning = stale_export_warning(record),
        out = out.display(),
        t = held.threshold.t(),
        generation = held.generation,
        quoted_chain = shell_quote(&chain)
    )
}
