//! Records in the ledger for which stops a `begin` or `resume` was first used, so that repeating
//! the command cannot lift a later one.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{ChainActions, StoreFirstUse};
use crate::call::CallError;
use crate::custody::{FirstUse, Form};
use crate::home::{read_legacy_first_uses, write_legacy_first_use};
use crate::node::control::{Changed, RecordFirstUse};
use crate::node::runtime::key_commands::queue;
use crate::node::runtime::peer_calls::proven_chains;
use crate::signing::KeyCommand;
use crate::watermark::Record;
use crate::watermark::ledger::{Binding, Occasion};

/// How often the import looks whether state recovery has ended.
const IMPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The commands that were first used before one of the record's stops.
pub(super) fn spent(record: &Record) -> Vec<FirstUse> {
    let ledger = record.ledger();
    let spent = |form| {
        let first = ledger.first_use(form).filter(|first| !first.occasion.permits(form, record))?;
        Some(FirstUse { form, stop: None, at_unix_ms: first.at_unix_ms })
    };
    Form::ALL.into_iter().filter_map(spent).collect()
}

impl ChainActions {
    /// Returns once the online peers have stored the use too, so that no single disk can lose it.
    pub(in crate::node) async fn record_first_use(
        &self,
        RecordFirstUse(chain, first): RecordFirstUse,
    ) -> Result<Changed, CallError> {
        let call = StoreFirstUse(chain, first);
        self.peers.ask_all(self.peers.others(), &call).await;
        Ok(Changed { changed: self.store_first_use(call).await? })
    }

    pub(in crate::node) async fn store_first_use(
        &self,
        StoreFirstUse(chain, first): StoreFirstUse,
    ) -> Result<bool, CallError> {
        self.import_first_uses().await?;
        let record = queue(&self.events, &chain, KeyCommand::Read).durable().await?;
        let binding =
            Binding { occasion: Occasion::from_record(&record), at_unix_ms: first.at_unix_ms };
        queue(&self.events, &chain, KeyCommand::Bind(first.form, binding)).durable().await?;

        let key = self.activations.key_id(&chain).ok_or(CallError::NotReady)?;
        let home = self.home.clone();
        spawn_blocking(move || write_legacy_first_use(&home, &chain, &key, &first)).await??;
        Ok(record.ledger().first_use(first.form).is_none())
    }

    /// Imports the first uses of version 0.3.0 as soon as the disk is proven.
    pub(in crate::node) async fn import_at_start(self: Arc<Self>) {
        while self.import_first_uses().await.is_err() {
            sleep(IMPORT_INTERVAL).await;
        }
    }

    /// Succeeds at once if it has run before. Later commands are queued behind its writes.
    pub(super) async fn import_first_uses(&self) -> Result<(), CallError> {
        let import = || async {
            for (chain, own) in proven_chains(&self.events).await? {
                let Some((key, record)) = self.activations.key_id(&chain).zip(own.record) else {
                    continue;
                };
                let (home, name) = (self.home.clone(), chain.clone());
                let read =
                    spawn_blocking(move || read_legacy_first_uses(&home, &name, &key, &record));
                for (form, binding) in read.await? {
                    drop(queue(&self.events, &chain, KeyCommand::Bind(form, binding)));
                }
            }
            Ok(())
        };
        self.imported_first_uses.get_or_try_init(import).await.copied()
    }
}
