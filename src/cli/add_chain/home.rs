//! A home that no node runs with, and what a new chain changes in it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use super::lists::{check_unused, takes_over};
use crate::cli::state::{TAKEN_BACK, now, open_disk};
use crate::cli::{Failure, note};
use crate::config::{ConfigError, Settings, parse_cluster, with_tables};
use crate::home::{Home, LoadError, TakenState, lowest_of_first_share, open_keys, take_state};
use crate::key_share::KeyShare;
use crate::keystore::Keystore;
use crate::types::{ChainId, Cluster, ClusterKey, KeyId, MemberId};
use crate::watermark::{
    Event, Fault, FileError, KeyState, Record, Stored, Transition, peek, transition,
};

/// One for each slot. An addition that was broken off leaves such a watermark file, and may be run again.
const WRITES_OF_A_NEW_FILE: u64 = 2;

/// A member's home, taken: its lock is held until this is dropped.
pub(in crate::cli) struct TakenHome {
    home: Home,
    pub(in crate::cli) me: MemberId,
    pub(in crate::cli) list: Cluster,
    pub(in crate::cli) list_text: String,
    /// There may be a PIN in it.
    settings_text: Zeroizing<String>,
    taken: TakenState,
    pub(in crate::cli) keystore: Keystore,
}

/// One more chain, as one home gets it.
pub(in crate::cli) struct Addition<'a> {
    pub(in crate::cli) chain: &'a ChainId,
    pub(in crate::cli) list: &'a Cluster,
    pub(in crate::cli) list_text: &'a str,
    /// What `cosigner.toml` is to say, as tables.
    pub(in crate::cli) settings: &'a str,
    /// This member's share; `None` if the key is whole, or if the home has the share already.
    pub(in crate::cli) share: Option<KeyShare>,
    /// Where the watermark begins; one that is there already only rises to it.
    pub(in crate::cli) floor: Floor,
}

/// Where a chain's watermark begins.
pub(in crate::cli) enum Floor {
    /// Nothing says so: there has to be a watermark.
    Unknown,
    /// For a chain that this home has never served. If it has, and the watermark is gone, then this one
    /// may be older than what was signed, and is not used.
    Begin(Record),
    /// What the operator says now, for this home.
    Given(Record),
}

/// What is to be written into a home: nothing where all is there.
pub(in crate::cli) struct Change<'h> {
    pub(super) home: &'h TakenHome,
    chain: ChainId,
    key: KeyId,
    watermark: Option<Watermark>,
    share: Option<(KeyShare, Cluster)>,
    list: Option<String>,
    settings: Option<Zeroizing<String>>,
}

enum Watermark {
    Create(Record),
    Change(Transition),
}

impl TakenHome {
    /// Takes a home and reads it as `start` would.
    pub(in crate::cli) fn take(path: &Path) -> Result<Self, Failure> {
        let home = Home::new(path);
        let taken = take_state(&home).map_err(|error| match error {
            // Exit code 3 also where a node alone cannot open its key: nothing is added to such a home.
            LoadError::Key { .. } => Failure::refused(error),
            other => other.into(),
        })?;
        let Some(node) = &taken.settings.node else {
            return Err(alone(&home));
        };
        let me = node.id;
        let read = |path: &Path| fs::read_to_string(path).map_err(Failure::could_not("read", path));
        let settings_text = Zeroizing::new(read(&home.cosigner_toml())?);
        let list_text = read(&home.cluster_toml())?;
        let list = parse_cluster(&list_text, &home.cluster_toml())?;
        let keystore = open_keys(&home, node)?;
        // The members are the sealed ones, and what is served has its share.
        let split = taken.settings.chains.iter().map(|chain| &chain.id).filter(|chain| {
            list.keys().get(chain).is_some_and(|listed| listed.threshold.is_some())
        });
        keystore.keys(&list, split)?;
        Ok(Self { home, me, list, list_text, settings_text, taken, keystore })
    }

    /// Takes the homes that `--join` names, each once.
    pub(in crate::cli) fn take_all(paths: &[PathBuf]) -> Result<Vec<Self>, Failure> {
        let mut seen = BTreeSet::new();
        for path in paths {
            // One that is not there is said below.
            if !seen.insert(fs::canonicalize(path).unwrap_or_else(|_| path.clone())) {
                return Err(Failure::usage(format!(
                    "{} is listed twice. List each cosigner's home directory once",
                    path.display()
                )));
            }
        }
        let take = |path: &PathBuf| {
            let file = Home::new(path).cosigner_toml();
            // Of a home that cannot be read, `take` says why.
            if matches!(file.try_exists(), Ok(false)) {
                return Err(Failure::usage(format!(
                    "--join: {}: not found. Pass the cosigners' home directories, as created by \
                     `cosigner split-key` or `cosigner init`",
                    file.display()
                )));
            }
            Self::take(path)
        };
        paths.iter().map(take).collect()
    }

    pub(in crate::cli) fn root(&self) -> &Path {
        self.home.root()
    }

    /// What `cosigner.toml` says, all of it.
    pub(in crate::cli) fn settings_text(&self) -> &str {
        &self.settings_text
    }

    /// Of a member list that is not this home's.
    pub(in crate::cli) fn other_cluster(&self) -> Failure {
        Failure::refused(format!(
            "{}: the key was prepared for another cluster. Its members or their certificates do \
             not match this home directory",
            self.root().display()
        ))
    }

    pub(in crate::cli) fn serves(&self, chain: &ChainId) -> bool {
        self.taken.settings.chains.iter().any(|known| known.id == *chain)
    }

    /// Checks all that can be checked, and says what is to be written. Writes nothing.
    pub(in crate::cli) fn plan(&self, addition: Addition<'_>) -> Result<Change<'_>, Failure> {
        let Addition { chain, list, list_text, settings, share, floor } = addition;
        let takes_over = takes_over(self, list, chain)?;
        let list_in_force = if takes_over { list } else { &self.list };
        let settings = self.with_settings(chain, settings, list_in_force)?;
        let Some(listed) = list_in_force.keys().get(chain) else {
            return Err(self.other_cluster());
        };
        check_unused(
            self.root(),
            &self.list,
            |chain| self.serves(chain),
            chain,
            &listed.public_key,
        )?;
        let key = listed.public_key.id();
        let is_whole = listed.threshold.is_none();
        let has_share = self.keystore.keys(list_in_force, [chain]).is_ok();
        let share = match share {
            _ if is_whole || has_share => None,
            Some(share) => Some((share, list_in_force.clone())),
            None => {
                return Err(Failure::refused(format!(
                    "{}: cluster.toml lists chain {chain}, but this cosigner has no share of its \
                     key. Restore keys/ from a backup, or import the share file with `cosigner \
                     share import`",
                    self.root().display()
                )));
            }
        };
        let has_key = self.keystore.knows(chain, &listed.public_key)?;
        let was_served = if is_whole {
            // I6: the next start would refuse it, and with it the other chains.
            if has_key {
                let path = self.home.keys();
                return Err(LoadError::IsSplit { path, chain: chain.clone() }.into());
            }
            let own = self.list.keys().get(chain);
            own.is_some_and(|own| own.public_key == listed.public_key)
        } else {
            has_key
        };
        self.check_not_dropped(chain, listed, has_key && !has_share)?;
        if share.is_some() {
            self.check_generation(chain, listed)?;
        }
        let watermark = self.watermark(
            chain,
            &key,
            floor,
            was_served,
            lowest_of_first_share(&self.list, listed),
        )?;
        let list = takes_over.then(|| list_text.to_owned());
        Ok(Change { home: self, chain: chain.clone(), key, watermark, share, list, settings })
    }

    /// I6: a key that has left the list does not come back for other members. Older copies of the list and of `keys/` would sign
    /// beside them.
    fn check_not_dropped(
        &self,
        chain: &ChainId,
        key: &ClusterKey,
        has_other_share: bool,
    ) -> Result<(), Failure> {
        let is_listed =
            self.list.keys().get(chain).is_some_and(|own| own.public_key == key.public_key);
        let stored = peek(&self.home.watermarks(), chain, &key.public_key.id());
        // Only a share tells an older list from one that has lost a split key.
        let was_used = |it: Stored| !it.record.state().is_active() || it.seq > WRITES_OF_A_NEW_FILE;
        let had_it = has_other_share || (key.threshold.is_none() && stored.is_ok_and(was_used));
        if is_listed || !had_it || self.list.name().is_none() {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "{}: this key of chain {chain} was dropped from the member list, and the membership \
             has changed. The key cannot be added again, because old backups could sign alongside \
             the current cosigners. Create a new cluster for it",
            self.root().display()
        )))
    }

    /// I1: shares count as former ones by their generation alone. A key that has left the list and is split anew counts from 1 again,
    /// so that its shares from before would never be over.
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

    /// `cosigner.toml` with the chain at its end; `None` if it has it.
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
        let refused = |why: ConfigError| super::would_be_invalid(chain, &why);
        let settings = Settings::parse(&text, &file, self.root()).map_err(refused)?;
        settings.check_against(list, &file).map_err(refused)?;
        Ok(Some(text))
    }

    /// I2: a watermark that is there only rises.
    fn watermark(
        &self,
        chain: &ChainId,
        key: &KeyId,
        floor: Floor,
        known: bool,
        lowest: u32,
    ) -> Result<Option<Watermark>, Failure> {
        let (floor, may_create) = match floor {
            Floor::Unknown => (None, false),
            Floor::Begin(record) => (Some(record), !known),
            Floor::Given(record) => (Some(record), true),
        };
        match (peek(&self.home.watermarks(), chain, key), floor) {
            (Ok(Stored { record, .. }), first) => {
                let event = Event::AddChain { first: first.as_ref(), lowest };
                let next = transition(Some(&record), event, now())?;
                // Staging always writes, so that a member's next start asks the others.
                let is_staged = first.is_some_and(|first| first.state() == KeyState::Staged);
                Ok((is_staged || *next.record() != record).then_some(Watermark::Change(next)))
            }
            (Err(error), Some(floor)) if may_create && is_missing(&error) => {
                Ok(Some(Watermark::Create(floor)))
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
    /// Watermark, then share. Neither is looked at by a node that does not have the chain in its settings.
    pub(super) fn secure(&self) -> Result<(), Failure> {
        let TakenHome { home, taken, keystore, .. } = self.home;
        let (dir, chain, key) = (home.watermarks(), &self.chain, &self.key);
        match &self.watermark {
            Some(Watermark::Create(record)) => {
                // The next start asks the others, who may know of a ceiling or of another signer.
                open_disk(home, taken)?.create(chain, key, record)?;
            }
            Some(Watermark::Change(next)) => {
                let was_inactive = !peek(&dir, chain, key)?.record.state().is_active();
                open_disk(home, taken)?.commit(chain, key, next)?;
                if was_inactive && next.record().state().is_active() {
                    note(format_args!("{}: {TAKEN_BACK}", home.root().display()));
                }
            }
            None => {}
        }
        if let Some((share, list)) = &self.share {
            keystore.add(list, chain, share)?;
        }
        Ok(())
    }

    /// `cluster.toml`, after the share.
    pub(super) fn write_list(&self) -> Result<(), Failure> {
        let Some(text) = &self.list else { return Ok(()) };
        let path = self.home.home.cluster_toml();
        crate::fs::replace(&path, text.as_bytes()).map_err(Failure::could_not("write", &path))
    }

    /// `cosigner.toml`, last: with it the node serves the chain.
    pub(super) fn write_settings(&self) -> Result<(), Failure> {
        let Some(text) = &self.settings else { return Ok(()) };
        let path = self.home.home.cosigner_toml();
        crate::fs::replace(&path, text.as_bytes()).map_err(Failure::could_not("write", &path))
    }

    pub(super) fn line(&self) -> String {
        let Self { home, watermark, share, list, settings, .. } = self;
        let had = match (watermark, share, list, settings) {
            (None, None, None, None) => "  (already up to date)",
            _ => "",
        };
        format!("cosigner {:<2} {}{had}\n", home.me, home.root().display())
    }
}

fn alone(home: &Home) -> Failure {
    let (home, settings) = (home.root().display(), home.cosigner_toml());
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
