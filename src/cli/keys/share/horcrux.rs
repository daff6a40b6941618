//! Imports and exports Horcrux shards. A shard is the same kind of share as ours, in plaintext.

use std::path::{Path, PathBuf};

use cosigner_core::added_key::KeyOrigin;
use cosigner_home::Home;
use cosigner_home::commands::share::{HorcruxExport, HorcruxShard, RunningMember};
use cosigner_home::keystore::MAX_SHARES_PER_FILE;
use cosigner_home::settings::AddedChain;

use crate::cli::address::{chain_id, describe};
use crate::cli::common::chain_id_check::{check_shard_name, shard_chain};
use crate::cli::common::files::files_in;
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::network;
use crate::cli::keys::keygen::add_node_step;
use crate::cli::keys::live_import::{report_import, submit};
use crate::cli::provision::{COMPARE_ADDRESS_STEP, ChainOptions, next_steps};
use crate::cli::state::{read_state_file, stale_export_warning};
use crate::cli::{Failure, Outcome};
use crate::fs::shell_quote;
use crate::types::{ChainId, PublicKey};
use crate::watermark::{Dialect, Mark, Record};

/// A program whose shards are shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Program {
    /// A Horcrux v3 shard, `CHAIN_shard.json`.
    Horcrux,
}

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
        let mut imports = Vec::new();
        let mut text = String::new();
        for (chain, file) in self.files()? {
            network::check_supported(&chain)?;
            let shard = HorcruxShard::read(&file, HOOKS)?;
            if !self.options.skip_chain_check {
                check_shard_name(&chain, &file)?;
            }
            let public_key = shard.public_key();
            network::warn_of_algorithm(&chain, public_key.algorithm());

            let marks = self.read_state_files(home, &chain, public_key)?;

            let settings = self.options.settings(&chain)?;
            let added = AddedChain::from_settings(&settings, self.is_staged());
            self.options.check_ids(Some(home), &[added])?;
            text += &describe(public_key, &settings.bech32_prefix());
            text += &network::required_setting_lines(&chain);
            let given = self.watermark_from_flags.clone();
            imports.push(shard.into_import(&settings, self.threshold, given, marks));
        }

        let running = RunningMember::from_home(home)?.ok_or_else(|| {
            Failure::failed(
                "no cosigner of a cluster is running with this home directory. Start the \
                 cosigner, then import the shard",
            )
        })?;

        text += &self.next_steps();
        report_import(submit(&running, imports, self.origin)?, &text)
    }

    fn is_staged(&self) -> bool {
        self.watermark_from_flags.as_ref().is_some_and(Record::is_staged)
    }

    fn next_steps(&self) -> String {
        let cutover = if matches!(self.origin, Some(KeyOrigin::LostIn(_))) {
            "Keep Horcrux stopped, and activate the key as `cosigner status` shows."
        } else if self.is_staged() {
            "Horcrux is still the only signer. Run `cosigner cutover` for one chain at a time, as \
             docs/migrate/horcrux.md shows."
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
            let Some(name) = shard_chain(&file) else { continue };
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

    fn read_state_files(
        &self,
        home: &Home,
        chain: &ChainId,
        key: &PublicKey,
    ) -> Result<Vec<Option<Mark>>, Failure> {
        let hint = "To continue without the files, use `--state-height H` with a height a few \
                         blocks above the chain's latest block";
        let read = |path: &PathBuf| read_state_file(home, path, Dialect::Horcrux, chain, key, hint);
        self.state_files.iter().map(read).collect()
    }
}

pub(super) fn export_report(chain: &ChainId, export: &HorcruxExport, out: &Path) -> String {
    let HorcruxExport { member: me, threshold, generation, record, .. } = export;
    let next_height = export.next_height();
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
        t = threshold.t(),
        quoted_chain = shell_quote(&chain)
    )
}
