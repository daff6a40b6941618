//! Adds a chain to the home directory of a stopped cosigner: locks it, plans the writes, and
//! performs them. [`KeyAddition`] plans the watermark.
//!
//! The order is watermark, share, member list (`cluster.toml`, which also lists the keys), and
//! settings. Parts that are in place are skipped, so an interrupted command can be repeated.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::fs::shell_quote;
use cosigner_core::key_share::KeyShare;
use cosigner_core::types::{ChainId, Cluster, KeyId, MemberId};
use cosigner_core::watermark::peek;
use zeroize::Zeroizing;

use super::check_same_key;
use super::lists::adopts_list;
use crate::addition::{InitialWatermark, KeyAddition, WatermarkWrite, settings_with_chain};
use crate::commands::hooks::Hooks;
use crate::commands::state::open_disk;
use crate::config::parse_cluster;
use crate::directory::Home;
use crate::failure::Failure;
use crate::keystore::Keystore;
use crate::load::{LoadError, LockedState, lock_state, open_keys};
use crate::settings::SettingsFile;

/// A member's home directory, which stays locked until this value is dropped.
pub struct LockedHome {
    home: Home,
    pub(crate) me: MemberId,
    pub(crate) list: Cluster,
    pub(crate) list_text: String,
    /// Zeroized because it may contain a PIN.
    settings_text: Zeroizing<String>,
    locked_state: LockedState,
    pub(crate) keystore: Keystore,
}

/// A chain to add to one home directory.
pub(crate) struct Addition<'a> {
    pub(crate) chain: &'a ChainId,
    /// A member list that has the new key. It replaces the home directory's own list if it is
    /// newer.
    pub(crate) list: &'a Cluster,
    pub(crate) list_text: &'a str,
    /// The tables to append to `cosigner.toml`.
    pub(crate) settings: &'a str,
    /// This member's share. `None` for a whole key, or if the share is already stored.
    pub(crate) share: Option<KeyShare>,
    /// The initial watermark. An existing watermark is only ever raised to it.
    pub(crate) floor: InitialWatermark,
    pub(crate) origin: Option<KeyOrigin>,
}

/// The planned writes to one home directory. A part that is already in place is `None`.
pub(crate) struct Change<'h> {
    pub(super) home: &'h LockedHome,
    chain: ChainId,
    key: KeyId,
    watermark: Option<WatermarkWrite>,
    /// The share, with the member list that has its key.
    share: Option<(KeyShare, Cluster)>,
    /// The new text of `cluster.toml`.
    list: Option<String>,
    /// The tables to append to `cosigner.toml`.
    tables: Option<Zeroizing<String>>,
}

impl LockedHome {
    /// Locks a home directory and reads it as `start` would.
    pub(crate) fn lock(home: Home) -> Result<Self, Failure> {
        let locked_state = lock_state(&home).map_err(|error| match error {
            // A standalone signer cannot open its key. Report a refusal instead of a failure that
            // may be transient, because a retry could not add a chain here either.
            LoadError::Key { .. } => Failure::refused(error),
            other => other.into(),
        })?;

        let Some(node) = &locked_state.settings.node else {
            return Err(standalone_failure(&home));
        };
        let me = node.id;

        let read = |path: &Path| fs::read_to_string(path).map_err(Failure::could_not("read", path));
        let settings_text = Zeroizing::new(read(&home.cosigner_toml())?);
        let list_text = read(&home.cluster_toml())?;
        let list = parse_cluster(&list_text, &home.cluster_toml())?;
        let keystore = open_keys(&home, node)?;

        // Check that the members match the ones that the keystore is sealed to, and that every
        // served chain with a split key has its share.
        let split_chains =
            locked_state.settings.chains.iter().map(|chain| &chain.id).filter(|chain| {
                list.keys().get(chain).is_some_and(|cluster_key| cluster_key.threshold.is_some())
            });
        keystore.keys(&list, split_chains)?;

        Ok(Self { home, me, list, list_text, settings_text, locked_state, keystore })
    }

    /// Locks the home directories that `--join` names. Refuses duplicates.
    pub fn lock_all(paths: &[PathBuf]) -> Result<Vec<Self>, Failure> {
        let mut canonical_paths = BTreeSet::new();
        for path in paths {
            // A path that does not exist is reported below.
            if !canonical_paths.insert(fs::canonicalize(path).unwrap_or_else(|_| path.clone())) {
                return Err(Failure::usage(format!(
                    "{} is listed twice. List each cosigner's home directory once",
                    path.display()
                )));
            }
        }

        let lock_one = |path: &PathBuf| {
            let file = Home::new(path).cosigner_toml();
            // Other errors, such as an unreadable directory, are reported by `Self::lock`.
            if matches!(file.try_exists(), Ok(false)) {
                return Err(Failure::usage(format!(
                    "--join: {}: not found. Pass the cosigners' home directories, as created by \
                     `cosigner split-key` or `cosigner init`",
                    file.display()
                )));
            }
            Self::lock(Home::new(path))
        };
        paths.iter().map(lock_one).collect()
    }

    pub const fn list(&self) -> &Cluster {
        &self.list
    }

    pub(crate) fn root(&self) -> &Path {
        self.home.root()
    }

    /// The full text of `cosigner.toml`.
    pub(crate) fn settings_text(&self) -> &str {
        &self.settings_text
    }

    /// The error for a member list that belongs to another cluster.
    pub(crate) fn other_cluster(&self) -> Failure {
        Failure::refused(format!(
            "{}: the key was prepared for another cluster. Its members or their certificates do \
             not match this home directory",
            self.root().display()
        ))
    }

    pub(crate) fn serves(&self, chain: &ChainId) -> bool {
        self.locked_state.settings.chains.iter().any(|known| known.id == *chain)
    }

    /// Runs every check and returns the planned writes. Writes nothing.
    pub(crate) fn plan(&self, addition: Addition<'_>) -> Result<Change<'_>, Failure> {
        let Addition { chain, list, list_text, settings, share, floor, origin } = addition;
        let adopts_list = adopts_list(self, list, chain)?;
        let effective_list = if adopts_list { list } else { &self.list };
        let (home, current) = (&self.home, &self.settings_text);
        let tables = settings_with_chain(home, current, chain, settings, Some(effective_list))?
            .map(|_| Zeroizing::new(settings.to_owned()));
        let Some(cluster_key) = effective_list.keys().get(chain) else {
            return Err(self.other_cluster());
        };

        if self.serves(chain) {
            check_same_key(self.root(), &self.list, chain, &cluster_key.public_key)?;
        }

        let key = cluster_key.public_key.id();
        let is_whole = cluster_key.threshold.is_none();
        let has_share = self.keystore.keys(effective_list, [chain]).is_ok();
        let share = match share {
            _ if is_whole || has_share => None,
            Some(share) => Some((share, effective_list.clone())),
            None => {
                return Err(Failure::refused(format!(
                    "{}: cluster.toml lists chain {chain}, but this cosigner has no share of its \
                     key. Restore keys/ from a backup, or import the share file with `cosigner \
                     share import`",
                    self.root().display()
                )));
            }
        };

        let Self { home, keystore, list, .. } = self;
        let (by, renamed_from) = (AddedBy::Operator(origin), None);
        let addition =
            KeyAddition { home, keystore, list, key: cluster_key, has_share, by, renamed_from };
        let watermark = addition.plan(floor, home.now()).map_err(|error| {
            let Failure { exit, message } = error.into();
            Failure::new(exit, format!("{}: {message}", self.root().display()))
        })?;

        let list = adopts_list.then(|| list_text.to_owned());
        Ok(Change { home: self, chain: chain.clone(), key, watermark, share, list, tables })
    }
}

impl Change<'_> {
    /// Writes the watermark, then the share. A cosigner ignores both until the chain is in its
    /// settings.
    pub(super) fn write_watermark_and_share(&self, hooks: &Hooks) -> Result<(), Failure> {
        let LockedHome { home, locked_state, keystore, .. } = self.home;
        let dir = home.watermarks();
        let chain = &self.chain;
        let key = &self.key;

        match &self.watermark {
            Some(WatermarkWrite::Create(record)) => {
                // Writing through `open_disk` makes the next start run state recovery. The peers
                // may know of a ceiling or a handover that this new record lacks.
                open_disk(home, locked_state, hooks.note)?.create(chain, key, record)?;
            }
            Some(WatermarkWrite::Change(next)) => {
                let was_inactive = !peek(&dir, chain, key)?.record.state().is_active();
                open_disk(home, locked_state, hooks.note)?.commit(chain, key, next)?;
                // The given state has activated a key that another signer may still be using.
                if was_inactive && next.record().state().is_active() {
                    (hooks.warn_of_activation)(home);
                }
            }
            None => {}
        }

        if let Some((share, list)) = &self.share {
            keystore.add(list, chain, share)?;
        }
        (hooks.note_recovery_stop)(home, chain, key);
        Ok(())
    }

    /// Writes `cluster.toml`. This must follow the share.
    pub(super) fn write_list(&self) -> Result<(), Failure> {
        let Some(text) = &self.list else { return Ok(()) };
        let path = self.home.home.cluster_toml();
        cosigner_core::fs::replace(&path, text.as_bytes())
            .map_err(Failure::could_not("write", &path))
    }

    /// Writes `cosigner.toml`. This comes last, because it makes the cosigner serve the chain.
    pub(super) fn write_settings(&self) -> Result<(), Failure> {
        let Some(tables) = &self.tables else { return Ok(()) };
        let append = |home: &Home, current: &str| {
            Ok(settings_with_chain(home, current, &self.chain, tables, None)?)
        };
        SettingsFile::new(&self.home.home).edit(append).map(drop)
    }

    pub(super) fn summary_line(&self) -> String {
        let Self { home, watermark, share, list, tables, .. } = self;
        let remark = match (watermark, share, list, tables) {
            (None, None, None, None) => "  (already up to date)",
            _ => "",
        };
        format!("cosigner {:<2} {}{remark}\n", home.me, home.root().display())
    }
}

fn standalone_failure(home: &Home) -> Failure {
    let settings = home.cosigner_toml();
    let home = home.root().display();
    Failure::usage(format!(
        "{home} belongs to a standalone signer, not to a cluster. To add a chain, stop the signer \
         and add a [[chain]] table with the key and a [[validator]] table to {}. Then run \
         `cosigner state init --home {} --chain-id CHAIN --height H` with a height that the \
         chain has not reached. If the key has never signed, use --never-signed instead of \
         --height. To use a second home directory instead, see docs/chains.md#add-a-whole-key",
        settings.display(),
        shell_quote(&home)
    ))
}
