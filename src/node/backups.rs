//! Whether the last backup of a home is obsolete. `last-backup.json` in the home says what it holds.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::command_channels::command_channels;
use super::explainer::Explainer;
use super::present::status_of;
use crate::config::{ChainSettings, Overrides};
use crate::fs::{read_text, replace_private};
use crate::home::{Home, KnownMembers, LoadError, known_members};
use crate::ops::{Inventory, InventoryChanges, KeyVersion, Status};
use crate::protocol::Identity;
use crate::types::{ClusterKey, MemberId, Refusal};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupRecord {
    /// In seconds since the Unix epoch.
    pub made_at: u64,
    pub inventory: Inventory,
}

impl BackupRecord {
    pub const FILE_NAME: &str = "last-backup.json";

    fn path(home: &Home) -> PathBuf {
        home.root().join(Self::FILE_NAME)
    }

    /// `None` if no backup was made, or the file cannot be read.
    fn read(home: &Home) -> Option<Self> {
        serde_json::from_str(&read_text(&Self::path(home)).ok()?).ok()
    }

    pub fn write(&self, home: &Home) -> io::Result<()> {
        replace_private(&Self::path(home), &serde_json::to_vec_pretty(self)?)
    }
}

/// Reads no secret of a validator, and works while the cosigner is running.
pub fn inventory_of(home: &Home) -> Result<Inventory, LoadError> {
    let Some(KnownMembers { cluster, certificates, .. }) = known_members(home)? else {
        let version = |chain: &ChainSettings| {
            let key_id =
                chain.public_key.as_ref().map(|key| key.id().to_string()).unwrap_or_default();
            (chain.id.to_string(), KeyVersion { key_id, generation: 1 })
        };
        let keys = home.settings(&Overrides::default())?.chains.iter().map(version).collect();
        return Ok(Inventory { members: BTreeMap::new(), keys });
    };

    let members = certificates.iter().map(|(member, it)| (member.get(), it.present.to_string()));
    let version = |key: &ClusterKey| {
        (
            key.chain.to_string(),
            KeyVersion { key_id: key.public_key.id().to_string(), generation: key.generation },
        )
    };
    Ok(Inventory {
        members: members.collect(),
        keys: cluster.keys().values().map(version).collect(),
    })
}

/// What has changed in a home since its last backup; `None` if nothing has, or there was none.
pub fn changes_since_backup(home: &Home) -> Option<InventoryChanges> {
    let backup = BackupRecord::read(home)?;
    inventory_of(home).ok()?.changes_since(&backup.inventory)
}

/// What `/status` shows of a home.
#[derive(Clone, Default)]
pub(super) struct BackupFacts {
    pub(super) inventory: Option<Inventory>,
    pub(super) obsolete: Option<String>,
}

/// Reads the home again whenever one of its files has changed. A disk that hangs holds up only this.
pub(super) fn watch_backup(home: &Home) -> watch::Receiver<BackupFacts> {
    let (sender, facts) = watch::channel(BackupFacts::default());
    let home = home.clone();
    tokio::spawn(async move {
        let mut seen = Vec::new();
        while !sender.is_closed() {
            let (home, sender) = (home.clone(), sender.clone());
            let check = spawn_blocking(move || {
                let stamps = file_stamps(&home);
                if stamps != seen {
                    let obsolete = changes_since_backup(&home).map(|changes| changes.to_string());
                    sender.send_replace(BackupFacts {
                        inventory: inventory_of(&home).ok(),
                        obsolete,
                    });
                }
                stamps
            });
            seen = check.await.unwrap_or_default();
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    });
    facts
}

fn file_stamps(home: &Home) -> Vec<Option<(u64, i64, i64)>> {
    let files = [
        home.cosigner_toml(),
        home.cluster_toml(),
        home.certificates_toml(),
        home.certificate_key(),
        BackupRecord::path(home),
    ];
    let stamp =
        |path: &PathBuf| path.metadata().ok().map(|it| (it.ino(), it.mtime(), it.mtime_nsec()));
    files.iter().map(stamp).collect()
}

/// Asks the other members for their status, from a home that is not running. An error is the refusal of
/// a certificate, if that is why a member gives no answer.
pub fn ask_statuses(
    known: &KnownMembers,
    identity: &Identity,
) -> Result<Vec<Result<Status, Option<Refusal>>>, String> {
    let channels =
        command_channels(&known.cluster, known.me, identity, known.certificates.clone())?;
    let ask = async |member: MemberId| match Explainer::present_of(&channels, member, None).await {
        Ok(present) => status_of(member, &present.status).map_err(|_| None),
        Err(_) => Err(channels.refusal(member).await),
    };
    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    Ok(runtime.block_on(async { join_all(channels.others().into_iter().map(ask)).await }))
}
