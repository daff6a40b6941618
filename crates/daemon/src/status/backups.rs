//! Detects whether the last backup of a home directory is obsolete. `last-backup.json` records what
//! that backup contains.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use cosigner_core::fs::{read_text, replace_private};
use cosigner_core::types::{ChainId, ClusterKey, MemberId, Refusal};
use cosigner_engine::protocol::Identity;
use cosigner_home::Home;
use cosigner_home::config::{ChainSettings, Overrides};
use cosigner_home::load::{KnownMembers, LoadError, known_members};
use cosigner_monitor::{Inventory, InventoryChanges, KeyVersion, Status};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::runtime::command_channels::command_channels;
use crate::status::explainer::Explainer;
use crate::status::peer_status::parse_status;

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

/// Lists the members and keys of a home directory. Reads no validator secret, and works while the
/// cosigner is running.
pub fn inventory_of(home: &Home) -> Result<Inventory, LoadError> {
    let chains = home.settings(&Overrides::default())?.chains;
    let entry = |id: &ChainId, key_id, generation| {
        let own = chains.iter().find(|chain| chain.id == *id);
        let first_id = own.and_then(|chain| chain.first_id.as_ref()).map(ChainId::to_string);
        (id.to_string(), KeyVersion { key_id, generation, first_id })
    };

    let Some(KnownMembers { cluster, certificates, .. }) = known_members(home)? else {
        let version = |chain: &ChainSettings| {
            let key_id =
                chain.public_key.as_ref().map(|key| key.id().to_string()).unwrap_or_default();
            entry(&chain.id, key_id, 1)
        };
        let keys = chains.iter().map(version).collect();
        return Ok(Inventory { members: BTreeMap::new(), keys });
    };

    let members =
        certificates.iter().map(|(member, pins)| (member.get(), pins.current.to_string()));
    let version =
        |key: &ClusterKey| entry(&key.chain, key.public_key.id().to_string(), key.generation);
    Ok(Inventory {
        members: members.collect(),
        keys: cluster.keys().values().map(version).collect(),
    })
}

/// Returns what has changed since the last backup. `None` if nothing has, or if there is no backup.
pub fn changes_since_backup(home: &Home) -> Option<InventoryChanges> {
    let backup = BackupRecord::read(home)?;
    inventory_of(home).ok()?.changes_since(&backup.inventory)
}

/// What the status and the metrics show about a home directory and its backup.
#[derive(Clone, Default)]
pub(crate) struct HomeFacts {
    pub(crate) inventory: Option<Inventory>,
    pub(crate) obsolete: Option<String>,
    pub(crate) has_backup: Option<bool>,
}

/// Rereads the home directory whenever one of its files changes. A hung disk stalls only this task.
pub(crate) fn watch_backup(home: &Home) -> watch::Receiver<HomeFacts> {
    let (sender, facts) = watch::channel(HomeFacts::default());
    let home = home.clone();

    tokio::spawn(async move {
        let mut previous_stamps = Vec::new();
        while !sender.is_closed() {
            let home = home.clone();
            let sender = sender.clone();
            let check = spawn_blocking(move || {
                let stamps = file_stamps(&home);
                if stamps != previous_stamps {
                    let obsolete = changes_since_backup(&home).map(|changes| changes.to_string());
                    sender.send_replace(HomeFacts {
                        inventory: inventory_of(&home).ok(),
                        obsolete,
                        has_backup: Some(BackupRecord::read(&home).is_some()),
                    });
                }
                stamps
            });
            previous_stamps = check.await.unwrap_or_default();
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

    let stamp = |path: &PathBuf| {
        path.metadata().ok().map(|meta| (meta.ino(), meta.mtime(), meta.mtime_nsec()))
    };
    files.iter().map(stamp).collect()
}

/// Asks the peers for their status while this cosigner is not running. If a peer gives no answer
/// because a certificate was refused, the error holds that refusal.
pub fn ask_statuses(
    known: &KnownMembers,
    identity: &Identity,
) -> Result<Vec<Result<Status, Option<Refusal>>>, String> {
    let channels =
        command_channels(&known.cluster, known.me, identity, known.certificates.clone())?;
    let ask = async |member: MemberId| match Explainer::fetch_live_report(&channels, member, None)
        .await
    {
        Ok(report) => parse_status(member, &report.status).map_err(|_| None),
        Err(_) => Err(channels.refusal(member).await),
    };

    let runtime =
        Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    Ok(runtime.block_on(async { join_all(channels.others().into_iter().map(ask)).await }))
}
