//! Writes this cosigner's share to an encrypted file, or as a Horcrux shard.

use std::path::Path;

use cosigner_core::types::{ChainId, MemberId, Threshold};
use cosigner_core::watermark::{KeyState, Record, peek};

use super::horcrux::{check_compatible, shard_file};
use super::share_file_failure;
use crate::commands::add_chain::LockedHome;
use crate::commands::destination::Destination;
use crate::commands::hooks::{Hooks, ReadPassphrase};
use crate::commands::state::{StoppedHome, open_current};
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::{
    HeldShare, MAX_SHARE_FILE_BYTES, ShareContent, ShareHead, open_share, seal_share,
};
use crate::load::lock_state;

/// The public facts about an exported shard.
pub struct HorcruxExport {
    pub member: MemberId,
    pub threshold: Threshold,
    pub generation: u32,
    /// The watermark before the handover.
    pub record: Record,
    /// `false` if an earlier run has written the shard.
    pub is_new: bool,
}

impl HorcruxExport {
    /// The height for Horcrux's state. Horcrux signs at that height, so it is above the watermark.
    pub fn next_height(&self) -> i64 {
        self.record.hrs().map_or(1, |hrs| hrs.height.get().saturating_add(1))
    }
}

/// Writes the share in plaintext, after durably handing the chain over.
pub fn export_shard(
    home: &Home,
    chain: &ChainId,
    out: &Destination<'_>,
    is_never_restored: bool,
    hooks: &Hooks,
) -> Result<HorcruxExport, Failure> {
    // Check the share and the output path first, so that a refusal does not hand the chain over.
    let locked = prepare(home, chain)?;
    locked.list.keys().get(chain).map_or(Ok(()), check_compatible)?;
    let held_share = locked.keystore.keys(&locked.list, [chain])?;
    let held_share = held_share.get(chain).ok_or_else(|| no_share(chain, ""))?;
    let me = locked.me;
    let record = peek(&home.watermarks(), chain, &held_share.public_key.id())?.record;
    drop(locked);

    let shard = shard_file(me, held_share);
    let is_handed_over = record.state() == KeyState::HandedOver;
    let HeldShare { threshold, generation, .. } = *held_share;
    let export = HorcruxExport { member: me, threshold, generation, record, is_new: false };
    if out.is_written(shard.len(), |file| is_handed_over && file == shard.as_slice())? {
        return Ok(export);
    }

    // Horcrux signs with this share next, so record the handover before the shard is written.
    let locked = lock_state(home)?;
    if let Some(key) = locked.keys.get(chain) {
        let stopped = StoppedHome::new(home, &locked, hooks.host, hooks.note);
        let disk = open_current(stopped, chain, is_never_restored)?;
        disk.hand_over(key, || (hooks.warn_of_export)(home, chain, key.id()))?;
    }

    out.write(&shard)?;
    Ok(HorcruxExport { is_new: true, ..export })
}

/// Writes a share file, and returns this cosigner's ID. Returns `None` if the file is current.
pub fn export_share(
    home: &Home,
    chain: &ChainId,
    (out, output): (&Path, &Destination<'_>),
    passphrase: ReadPassphrase<'_>,
) -> Result<Option<MemberId>, Failure> {
    let locked = prepare(home, chain)?;
    let no_share = |detail| no_share(chain, detail);
    let settings = chain_tables(&locked, chain).ok_or_else(|| {
        no_share(
            ": cosigner.toml has no [[chain]] table for it. Restore that table first, because it \
             is exported with the share",
        )
    })?;
    let held_share = locked.keystore.keys(&locked.list, [chain])?;
    let held_share = held_share.get(chain).ok_or_else(|| no_share(""))?;

    let passphrase = passphrase()?;
    let head = ShareHead {
        member: locked.me,
        members: locked.list.members_hash(),
        serial: locked.list.serial(),
        chain: chain.clone(),
    };
    let content = ShareContent {
        #[expect(clippy::disallowed_methods, reason = "secret exit: an encrypted share file")]
        share: held_share.share.to_bytes(),
        floor: Vec::new(),
        list: locked.list_text.clone(),
        settings,
    };
    let is_current = |file: &[u8]| {
        #[expect(clippy::disallowed_methods, reason = "secret exit: only compared")]
        open_share(file, passphrase.as_str()).is_ok_and(|(found, stored)| {
            found == head
                && stored.iter().all(|stored| {
                    stored.share == content.share && stored.settings == content.settings
                })
        })
    };
    if output.is_written(MAX_SHARE_FILE_BYTES, is_current)? {
        return Ok(None);
    }
    let file = seal_share(&head, &[content], passphrase.as_str())
        .map_err(|error| share_file_failure(out, &error))?;
    output.write(&file)?;
    Ok(Some(locked.me))
}

fn no_share(chain: &ChainId, detail: &str) -> Failure {
    Failure::usage(format!("this home directory has no share to export for chain {chain}{detail}"))
}

/// Locks the home directory and checks that it has a share for the chain.
fn prepare(home: &Home, chain: &ChainId) -> Result<LockedHome, Failure> {
    let locked = LockedHome::lock(home.clone())?;
    let cluster_key = locked.list.keys().get(chain);
    let cluster_key =
        cluster_key.ok_or_else(|| no_share(chain, ": cluster.toml does not list this chain"))?;
    if cluster_key.threshold.is_none() {
        return Err(no_share(chain, ": it uses a whole key. See cosigner.toml for its location"));
    }
    if !locked.keystore.has_share(chain)? {
        return Err(no_share(chain, ""));
    }
    Ok(locked)
}

/// Returns the chain's `[[chain]]` and `[[validator]]` tables from `cosigner.toml`.
fn chain_tables(home: &LockedHome, chain: &ChainId) -> Option<String> {
    let mut file: toml::Table = home.settings_text().parse().ok()?;
    let mut take_tables = |table: &str, key: &str| -> Vec<toml::Value> {
        let Some(toml::Value::Array(all)) = file.remove(table) else { return Vec::new() };
        let is_for_chain = |entry: &toml::Value| {
            entry.get(key).and_then(toml::Value::as_str) == Some(chain.as_str())
        };
        all.into_iter().filter(is_for_chain).collect()
    };

    let chains = take_tables("chain", "id");
    let validators = take_tables("validator", "chain_id");
    if chains.is_empty() {
        return None;
    }

    let mut tables = toml::Table::new();
    tables.insert("chain".to_owned(), chains.into());
    if !validators.is_empty() {
        tables.insert("validator".to_owned(), validators.into());
    }
    toml::to_string(&tables).ok()
}
