//! Plans and writes the addition of a chain to the home directory of one stopped cosigner.
//!
//! Planning runs every check and writes nothing. It never lowers an existing watermark (I2), and it
//! refuses to add a dropped key again where old backups could sign alongside the current cosigners
//! (I1, I6). These checks can use only what this home directory still records.
//!
//! The *member list* is `cluster.toml`, which names the members and their keys. A key is *dropped*
//! when it is removed from that list. A chain is *served* while it is in `cosigner.toml`. Each
//! reshare of a key creates a new *generation* of shares.
//!
//! Invariants I1, I2 and I6 are defined in `docs/internals/design.md`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::lists::{adopts_list, check_unused};
use crate::cli::common::values::now;
use crate::cli::state::{TAKEN_BACK_WARNING, open_disk};
use crate::cli::{Failure, note};
use crate::config::{ConfigError, Settings, parse_cluster, with_tables};
use crate::home::{
    Home, LoadError, LockedState, lock_state, min_generation_for_first_share, open_keys,
};
use crate::key_share::KeyShare;
use crate::keystore::Keystore;
use crate::types::{ChainId, Cluster, ClusterKey, KeyId, MemberId};
use crate::watermark::{
    Event, Fault, FileError, KeyState, Record, Stored, Transition, peek, transition,
};

/// Creating a watermark file writes each of its two slots once. An interrupted addition leaves such
/// a file behind, and the command may then be run again.
const NEW_WATERMARK_WRITES: u64 = 2;

/// A member's home directory, which stays locked until this value is dropped.
pub(in crate::cli) struct LockedHome {
    home: Home,
    pub(in crate::cli) me: MemberId,
    pub(in crate::cli) list: Cluster,
    pub(in crate::cli) list_text: String,
    /// Zeroized because it may contain a PIN.
    settings_text: Zeroizing<String>,
    locked_state: LockedState,
    pub(in crate::cli) keystore: Keystore,
}

/// A chain to add to one home directory.
pub(in crate::cli) struct Addition<'a> {
    pub(in crate::cli) chain: &'a ChainId,
    pub(in crate::cli) list: &'a Cluster,
    pub(in crate::cli) list_text: &'a str,
    /// The tables to append to `cosigner.toml`.
    pub(in crate::cli) settings: &'a str,
    /// This member's share. `None` for a whole key, or if the share is already stored.
    pub(in crate::cli) share: Option<KeyShare>,
    /// The initial watermark. An existing watermark is only ever raised to it.
    pub(in crate::cli) floor: InitialWatermark,
}

/// The initial watermark of an added chain.
pub(in crate::cli) enum InitialWatermark {
    /// No state was provided, so a watermark must already exist.
    Unknown,
    /// The state for a chain that this cosigner has never served. It never replaces the lost
    /// watermark of a chain that was served, because it may be older than what was signed since.
    Initial(Record),
    /// A state that the operator provides now, for this home directory. It may replace a lost
    /// watermark.
    Given(Record),
}

/// The planned writes to one home directory. A part that is already in place is `None`.
pub(in crate::cli) struct Change<'h> {
    pub(super) home: &'h LockedHome,
    chain: ChainId,
    key: KeyId,
    watermark: Option<WatermarkWrite>,
    share: Option<(KeyShare, Cluster)>,
    list: Option<String>,
    settings: Option<Zeroizing<String>>,
}

enum WatermarkWrite {
    Create(Record),
    Change(Transition),
}

impl LockedHome {
    /// Locks a home directory and reads it as `start` would.
    pub(in crate::cli) fn lock(path: &Path) -> Result<Self, Failure> {
        let home = Home::new(path);
        let locked_state = lock_state(&home).map_err(|error| match error {
            // Exit with code 3 even if a standalone signer cannot open its key, because a chain is
            // never added to such a home directory.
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
    pub(in crate::cli) fn lock_all(paths: &[PathBuf]) -> Result<Vec<Self>, Failure> {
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
            Self::lock(path)
        };
        paths.iter().map(lock_one).collect()
    }

    pub(in crate::cli) fn root(&self) -> &Path {
        self.home.root()
    }

    /// The full text of `cosigner.toml`.
    pub(in crate::cli) fn settings_text(&self) -> &str {
        &self.settings_text
    }

    /// The error for a member list that belongs to another cluster.
    pub(in crate::cli) fn other_cluster(&self) -> Failure {
        Failure::refused(format!(
            "{}: the key was prepared for another cluster. Its members or their certificates do \
             not match this home directory",
            self.root().display()
        ))
    }

    pub(in crate::cli) fn serves(&self, chain: &ChainId) -> bool {
        self.locked_state.settings.chains.iter().any(|known| known.id == *chain)
    }

    /// Runs every check and returns the planned writes. Writes nothing.
    pub(in crate::cli) fn plan(&self, addition: Addition<'_>) -> Result<Change<'_>, Failure> {
        let Addition { chain, list, list_text, settings, share, floor } = addition;
        let adopts_list = adopts_list(self, list, chain)?;
        let effective_list = if adopts_list { list } else { &self.list };
        let settings = self.with_settings(chain, settings, effective_list)?;
        let Some(cluster_key) = effective_list.keys().get(chain) else {
            return Err(self.other_cluster());
        };

        check_unused(
            self.root(),
            &self.list,
            |chain| self.serves(chain),
            chain,
            &cluster_key.public_key,
        )?;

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

        let has_ever_held_share = self.keystore.has_ever_held(chain, &cluster_key.public_key)?;
        let was_served = if is_whole {
            // I6: the next start would refuse a whole key that was split here, and the other chains
            // would stop too.
            if has_ever_held_share {
                let path = self.home.keys();
                return Err(LoadError::IsSplit { path, chain: chain.clone() }.into());
            }
            let own = self.list.keys().get(chain);
            own.is_some_and(|own| own.public_key == cluster_key.public_key)
        } else {
            has_ever_held_share
        };

        self.check_not_dropped(chain, cluster_key, has_ever_held_share && !has_share)?;
        if share.is_some() {
            self.check_generation(chain, cluster_key)?;
        }

        let watermark = self.plan_watermark(
            chain,
            &key,
            floor,
            was_served,
            min_generation_for_first_share(&self.list, cluster_key),
        )?;

        let list = adopts_list.then(|| list_text.to_owned());
        Ok(Change { home: self, chain: chain.clone(), key, watermark, share, list, settings })
    }

    /// I6: a key that was dropped from the member list cannot be added again after a membership
    /// change. Old copies of the list and of `keys/` could sign alongside the current members.
    fn check_not_dropped(
        &self,
        chain: &ChainId,
        key: &ClusterKey,
        has_other_share: bool,
    ) -> Result<(), Failure> {
        let is_listed =
            self.list.keys().get(chain).is_some_and(|own| own.public_key == key.public_key);
        let stored = peek(&self.home.watermarks(), chain, &key.public_key.id());

        // For a split key, only a stored share distinguishes a list that has dropped the key from
        // one that predates it. For a whole key, the evidence is a used watermark.
        let was_used =
            |file: Stored| !file.record.state().is_active() || file.seq > NEW_WATERMARK_WRITES;
        let had_key = has_other_share || (key.threshold.is_none() && stored.is_ok_and(was_used));
        // `name()` is `None` until the first membership change.
        if is_listed || !had_key || self.list.name().is_none() {
            return Ok(());
        }

        Err(Failure::refused(format!(
            "{}: this key of chain {chain} was dropped from the member list, and the membership \
             has changed. The key cannot be added again, because old backups could sign alongside \
             the current cosigners. Create a new cluster for it",
            self.root().display()
        )))
    }

    /// I1: shares are retired by their generation alone. A dropped key that is split again restarts
    /// at generation 1, so its old shares with a higher generation would never be retired.
    fn check_generation(&self, chain: &ChainId, key: &ClusterKey) -> Result<(), Failure> {
        let is_listed =
            self.list.keys().get(chain).is_some_and(|own| own.public_key == key.public_key);
        let latest = self.keystore.latest_generation(chain, &key.public_key)?;
        let Some(latest) = latest.filter(|latest| !is_listed && *latest > key.generation) else {
            return Ok(());
        };

        Err(Failure::refused(format!(
            "{}: this key of chain {chain} was dropped from the member list after a reshare (share \
             generation {latest}). The key cannot be added again with new shares, because backups \
             of the old shares could sign alongside them. Create a new cluster for it",
            self.root().display()
        )))
    }

    /// Returns `cosigner.toml` with the chain's tables appended, or `None` if it already has the
    /// chain.
    fn with_settings(
        &self,
        chain: &ChainId,
        tables: &str,
        list: &Cluster,
    ) -> Result<Option<Zeroizing<String>>, Failure> {
        if self.serves(chain) {
            return Ok(None);
        }

        let text = with_tables(&self.settings_text, tables);
        let file = self.home.cosigner_toml();
        let refused = |error: ConfigError| super::would_be_invalid(chain, &error);
        let settings = Settings::parse(&text, &file, self.root()).map_err(refused)?;
        settings.check_against(list, &file).map_err(refused)?;
        Ok(Some(text))
    }

    /// Plans the watermark write. An existing watermark is never lowered (I2). `was_served` means
    /// that this cosigner has had the key before, so a missing watermark was lost.
    fn plan_watermark(
        &self,
        chain: &ChainId,
        key: &KeyId,
        floor: InitialWatermark,
        was_served: bool,
        min_generation: u32,
    ) -> Result<Option<WatermarkWrite>, Failure> {
        let (floor, may_create) = match floor {
            InitialWatermark::Unknown => (None, false),
            InitialWatermark::Initial(record) => (Some(record), !was_served),
            InitialWatermark::Given(record) => (Some(record), true),
        };

        match (peek(&self.home.watermarks(), chain, key), floor) {
            (Ok(Stored { record, .. }), first) => {
                let event = Event::AddChain { first: first.as_ref(), min_generation };
                let next = transition(Some(&record), event, now())?;
                // Staging always writes, so that the cosigner asks its peers at its next start.
                let is_staged = first.is_some_and(|first| first.state() == KeyState::Staged);
                Ok((is_staged || *next.record() != record).then_some(WatermarkWrite::Change(next)))
            }
            (Err(error), Some(floor)) if may_create && is_missing(&error) => {
                Ok(Some(WatermarkWrite::Create(floor)))
            }
            (Err(error), None) if is_missing(&error) => Err(Failure::usage(format!(
                "{}: chain {chain} has no watermark, and the file does not provide one. Pass \
                 --state-height H with a height that the chain has not reached",
                self.root().display()
            ))),
            (Err(source), _) => Err(LoadError::Watermark {
                chain: chain.clone(),
                home: self.root().to_owned(),
                source: Box::new(source),
            }
            .into()),
        }
    }
}

impl Change<'_> {
    /// Writes the watermark, then the share. A cosigner ignores both until the chain is in its
    /// settings.
    pub(super) fn write_watermark_and_share(&self) -> Result<(), Failure> {
        let LockedHome { home, locked_state, keystore, .. } = self.home;
        let dir = home.watermarks();
        let chain = &self.chain;
        let key = &self.key;

        match &self.watermark {
            Some(WatermarkWrite::Create(record)) => {
                // The next start asks the peers, which may know of a ceiling or another signer.
                open_disk(home, locked_state)?.create(chain, key, record)?;
            }
            Some(WatermarkWrite::Change(next)) => {
                let was_inactive = !peek(&dir, chain, key)?.record.state().is_active();
                open_disk(home, locked_state)?.commit(chain, key, next)?;
                if was_inactive && next.record().state().is_active() {
                    note(format_args!("{}: {TAKEN_BACK_WARNING}", home.root().display()));
                }
            }
            None => {}
        }

        if let Some((share, list)) = &self.share {
            keystore.add(list, chain, share)?;
        }
        Ok(())
    }

    /// Writes `cluster.toml`. This must follow the share.
    pub(super) fn write_list(&self) -> Result<(), Failure> {
        let Some(text) = &self.list else { return Ok(()) };
        let path = self.home.home.cluster_toml();
        crate::fs::replace(&path, text.as_bytes()).map_err(Failure::could_not("write", &path))
    }

    /// Writes `cosigner.toml`. This comes last, because it makes the cosigner serve the chain.
    pub(super) fn write_settings(&self) -> Result<(), Failure> {
        let Some(text) = &self.settings else { return Ok(()) };
        let path = self.home.home.cosigner_toml();
        crate::fs::replace(&path, text.as_bytes()).map_err(Failure::could_not("write", &path))
    }

    pub(super) fn summary_line(&self) -> String {
        let Self { home, watermark, share, list, settings, .. } = self;
        let remark = match (watermark, share, list, settings) {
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
         and add a [[chain]] table with the key and a [[validator]] table to {}. Then run:\n  \
         cosigner state init --home {home} --chain-id CHAIN --height H\n  \
         cosigner config check --home {home}\n\
         If the key has never signed, use --never-signed instead of --height. Alternatively, \
         create a separate home directory with `cosigner init`",
        settings.display()
    ))
}

const fn is_missing(error: &FileError) -> bool {
    matches!(error.fault, Fault::Missing)
}
