//! Checks the keys that are added to a running cosigner.
//!
//! Each operator submits a [`Shard`]: either this member's piece of a key that was split elsewhere,
//! or only the public key if the key stays whole. After the last submission, the members reshare
//! the pieces into fresh shares, and store only those (see [`cosigner_engine::custody`]).
//! They then restart with the key, one at a time.
//!
//! A key that is imported with `--state-later` is staged until `cosigner begin` supplies the old
//! signer's final state.

use cosigner_core::added_key::{AddedBy, KeyOrigin};
use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, PublicKey};
use cosigner_core::watermark::{Record, peek};
use cosigner_engine::custody::{ImportExtras, LastSigned, Shard, SigningHistory};
use zeroize::Zeroizing;

use crate::addition::{Arrival, settings_with_chain};
use crate::commands::add_chain::check_same_key;
use crate::commands::hooks::Hooks;
use crate::commands::provision::NewKey;
use crate::commands::state::describe_hrs;
use crate::config::Overrides;
use crate::directory::{Home, HomeError};
use crate::failure::Failure;
use crate::load::{KnownMembers, known_members};

/// A member whose cosigner is running.
pub struct RunningMember<'h> {
    home: &'h Home,
    pub(crate) known: KnownMembers,
}

/// The key of a chain that is being added.
pub struct NewChainKey {
    pub chain: ChainId,
    pub public_key: PublicKey,
    /// The initial watermark. `None` if the state files record no signature.
    pub(super) first: Option<Record>,
    /// The tables to append to `cosigner.toml`. They may contain a PIN.
    pub(super) tables: Zeroizing<String>,
}

/// A key with this member's shard, for [`RunningMember::check`].
pub struct KeyImport {
    pub(super) key: NewChainKey,
    pub(super) shard: Shard,
}

/// Shards that have passed [`RunningMember::check`].
pub struct CheckedShards(Vec<Shard>);

impl CheckedShards {
    /// Only for the client of the control socket, because a serialized shard reveals its share.
    pub fn into_shards(self) -> Vec<Shard> {
        self.0
    }
}

impl<'h> RunningMember<'h> {
    /// Returns `None` if no cosigner is running in `home`, or if it is a standalone signer.
    pub fn from_home(home: &'h Home) -> Result<Option<Self>, Failure> {
        if !home.control_socket().exists() || !matches!(home.lock(), Err(HomeError::InUse { .. })) {
            return Ok(None);
        }
        Ok(known_members(home)?.map(|known| Self { home, known }))
    }

    pub const fn home(&self) -> &'h Home {
        self.home
    }

    /// The import of a key that stays whole.
    pub fn whole_key(&self, key: &NewKey) -> KeyImport {
        let history = SigningHistory::from_record(key.record());
        let shard = Shard::whole(key.chain(), self.known.me, key.public_key(), history);
        let key = NewChainKey {
            chain: key.chain().clone(),
            public_key: key.public_key().clone(),
            first: Some(key.record().clone()),
            tables: key.settings().render(),
        };
        KeyImport { key, shard }
    }

    /// Checks all keys, and returns them with the shards to send to the running cosigner.
    pub fn check(
        &self,
        imports: Vec<KeyImport>,
        origin: Option<KeyOrigin>,
        hooks: &Hooks,
    ) -> Result<(Vec<NewChainKey>, CheckedShards), Failure> {
        // The cosigner checks this too, but only after the last operator's import.
        let mut lost_records = Vec::new();
        for KeyImport { key, .. } in &imports {
            let key = Arrival::running(&key.chain, key.public_key.id(), AddedBy::Operator(origin));
            lost_records.push(key.admit(self.home)?.lost_record(self.home.now()));
        }
        let imports = imports.into_iter().zip(&lost_records);
        let imports = imports.map(|(KeyImport { key, shard }, lost)| match lost {
            Some(lost) => {
                (NewChainKey { first: Some(lost.clone()), ..key }, shard.with_history_of(lost))
            }
            None => (key, shard),
        });

        let (keys, shards): (Vec<_>, Vec<_>) = imports.unzip();
        self.check_settings(&keys)?;
        keys.iter().try_for_each(|key| self.check_not_above_watermark(key))?;
        let added: Vec<_> = keys.iter().map(|key| (&key.chain, &key.public_key)).collect();
        (hooks.warn_of_additions)(&self.known.cluster, &added);

        let with_extras = |(shard, key): (Shard, &NewChainKey)| {
            // The initial watermark records the old signer's last signature.
            let last = key
                .first
                .as_ref()
                .and_then(Record::mark)
                .map(|mark| LastSigned::from_mark(&key.chain, mark));
            shard.with_extras(ImportExtras { tables: key.tables.to_string(), last, origin })
        };
        let shards: Vec<_> = shards.into_iter().zip(&keys).map(with_extras).collect();

        Ok((keys, CheckedShards(shards)))
    }

    /// Whether the key signs nothing before `cosigner begin`.
    pub fn is_staged(&self, key: &NewChainKey) -> bool {
        key.first.as_ref().is_some_and(Record::is_staged) && !self.may_sign(key)
    }

    /// Whether an earlier run may have activated the key by providing its state.
    fn may_sign(&self, key: &NewChainKey) -> bool {
        let stored = peek(&self.home.watermarks(), &key.chain, &key.public_key.id());
        stored.is_ok_and(|file| !file.record.is_staged())
    }

    /// Checks that the cosigner will still be able to start once the chains are added.
    fn check_settings(&self, keys: &[NewChainKey]) -> Result<(), Failure> {
        let current = self.home.settings_text()?;
        let settings = self.home.settings_in(&current, &Overrides::default())?;
        let serves = |id: &ChainId| settings.chains.iter().any(|served| served.id == *id);
        let mut tables = String::new();
        for NewChainKey { chain, public_key, tables: own_tables, .. } in keys {
            if serves(chain) {
                check_same_key(self.home.root(), &self.known.cluster, chain, public_key)?;
            } else {
                // The tables of two new chains can also conflict with each other.
                tables.push_str(own_tables);
                settings_with_chain(self.home, &current, chain, &tables, None)?;
            }
        }
        Ok(())
    }

    /// Refuses a state that the existing watermark does not cover. Importing a key that is already
    /// in `cluster.toml` leaves its watermark unchanged, so a higher state would be lost.
    fn check_not_above_watermark(&self, key: &NewChainKey) -> Result<(), Failure> {
        let chain = &key.chain;
        let Some(cluster_key) = self.known.cluster.keys().get(chain) else { return Ok(()) };
        if cluster_key.public_key != key.public_key {
            return Err(Failure::refused(format!(
                "the member list has a different key for chain {chain}. If the validator has a new \
                 key, first remove the chain. Then, one cosigner at a time, stop the cosigner, \
                 run `cosigner member drop-key {quoted_chain}`, and start it again. See \
                 docs/chains.md#remove-a-chain",
                quoted_chain = shell_quote(&chain)
            )));
        }

        let stored_record = peek(&self.home.watermarks(), chain, &key.public_key.id())?.record;
        let imported_history =
            key.first.as_ref().map_or(SigningHistory::Nothing, SigningHistory::from_record);
        let is_staged_import = imported_history == SigningHistory::Staged;
        let settings = self.home.settings(&Overrides::default())?;
        let is_served = settings.chains.iter().any(|served| served.id == *chain);
        // A repeated import is accepted. The exception is `--state-later` for a chain that is not
        // served and whose key is not staged, because the import would not stage that key again.
        if imported_history.is_repeated_by(&stored_record)
            && (is_served || !is_staged_import || stored_record.is_staged())
        {
            return Ok(());
        }

        if is_staged_import || stored_record.is_staged() {
            let advice = if stored_record.is_staged() {
                "the key is staged. To activate it, pass the old signer's final state to \
                 `cosigner begin`"
            } else if stored_record.state().is_active() {
                "the key is active, so no other signer may have the chain. Run `cosigner state \
                 show` to see its watermark"
            } else {
                "the key was handed over. To take it back, stop the other signer permanently and \
                 pass its final state to `cosigner begin`"
            };
            return Err(Failure::refused(format!(
                "this cluster already has the key of chain {chain}, and {advice}. Nothing was \
                 changed"
            )));
        }

        Err(Failure::refused(format!(
            "this cluster already has the key of chain {chain}, and another signer may have used \
             it since (provided: {}; recorded: {}). Nothing was changed. Stop the other signer \
             permanently and stop all cosigners. On each cosigner, run `cosigner state import \
             --chain-id {quoted_chain}` with the other signer's state files (or raise the \
             watermark to a height that the chain has not reached), put any missing [[chain]] and \
             [[validator]] tables back into cosigner.toml, and only then start the cosigners",
            describe_hrs(key.first.as_ref().and_then(Record::hrs)),
            describe_hrs(stored_record.hrs()),
            quoted_chain = shell_quote(&chain)
        )))
    }
}
