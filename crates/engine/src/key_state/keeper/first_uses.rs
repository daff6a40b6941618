//! Records in the ledger for which stops a `begin` or `resume` was first used, so that repeating
//! the command cannot lift a later one.

use cosigner_core::types::ChainId;
use cosigner_core::watermark::Record;
use cosigner_core::watermark::ledger::Binding;

use super::KeyKeeper;
use crate::call::CallError;
use crate::custody::{FirstUse, Form};
use crate::key_state::calls::StoreFirstUse;
use crate::signing::KeyCommand;

/// The commands that were first used before one of the record's stops.
pub(super) fn spent(record: &Record) -> Vec<FirstUse> {
    let ledger = record.ledger();
    let spent = |form| {
        let first = ledger.first_use(form).filter(|first| !first.occasion.permits(form, record))?;
        Some(FirstUse { form, stop: None, at_unix_ms: first.at_unix_ms })
    };
    Form::ALL.into_iter().filter_map(spent).collect()
}

impl KeyKeeper {
    /// Returns once the online peers have stored the use too, so that no single disk can lose it.
    pub async fn record_first_use(
        &self,
        chain: ChainId,
        first: FirstUse,
    ) -> Result<bool, CallError> {
        let call = StoreFirstUse(chain, first);
        self.ask_all(self.host.peers(), &call).await;
        self.store_first_use(call).await
    }

    pub(super) async fn store_first_use(
        &self,
        StoreFirstUse(chain, first): StoreFirstUse,
    ) -> Result<bool, CallError> {
        self.import_first_uses().await?;
        let record = self.host.queue(&chain, KeyCommand::Read).await?;
        let binding = Binding::new(&record, first.at_unix_ms);
        self.host.queue(&chain, KeyCommand::Bind(first.form, binding)).await?;
        Ok(record.ledger().first_use(first.form).is_none())
    }

    /// Imports the first uses of version 0.3.0, once. Later commands are queued behind its writes.
    pub(super) async fn import_first_uses(&self) -> Result<(), CallError> {
        let import = || async {
            for (chain, own) in self.chains().await? {
                let Some(record) = own.record else { continue };
                for (form, binding) in self.host.legacy_first_uses(&chain, record).await? {
                    drop(self.host.queue(&chain, KeyCommand::Bind(form, binding)));
                }
            }
            Ok(())
        };
        self.imported_first_uses.get_or_try_init(import).await.copied()
    }
}
