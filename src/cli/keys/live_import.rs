//! Adds chains to a running cosigner, for `share import` and `init --join`.
//!
//! Each operator submits a [`Shard`]: either this member's piece of a key that was split elsewhere,
//! or only the public key if the key stays whole. After the last submission, the members reshare
//! the pieces into fresh shares, and store only those (see [`cosigner_engine::custody`]). They then restart
//! with the key, one at a time.
//!
//! A key that is imported with `--state-later` is staged until `cosigner begin` supplies the old
//! signer's final state.

use std::time::Duration;

use cosigner_core::added_key::KeyOrigin;
use cosigner_daemon::control::{CreatedShares, ImportShard, ImportShards, ReportChain};
use cosigner_engine::custody::{ImportExtras, LastSigned, Shard, SigningHistory};
use cosigner_home::config::Overrides;
use cosigner_home::{
    Home, HomeError, KnownMembers, check_key_origin, known_members, settings_with_chain,
};

use crate::cli::common::running::ask_across_restarts;
use crate::cli::common::script::wait_for;
use crate::cli::common::shared_key::KeyUses;
use crate::cli::common::values::now;
use crate::cli::keys::add_chain::check_same_key;
use crate::cli::keys::origin::note_recovery_stop;
use crate::cli::membership::reshare::{describe_shares, run_share_request};
use crate::cli::state::describe_hrs;
use crate::cli::{Failure, Outcome, note};
use crate::fs::shell_quote;
use crate::types::{ChainId, PublicKey};
use crate::watermark::{Record, peek};

/// Prints the result of an import. `next_steps` follow a completed one.
pub(in crate::cli) fn report_import(
    (outcome, created): (Outcome, Vec<CreatedShares>),
    next_steps: &str,
) -> Result<Outcome, Failure> {
    let shares: String = created.iter().map(describe_shares).collect();
    outcome.report(&match outcome {
        Outcome::Pending => {
            "Import accepted. The shares are created after the import on the last cosigner.\n\
             Until then, the import is held only in memory. Repeat it if this cosigner restarts or \
             reloads.\n"
                .to_owned()
        }
        Outcome::Changed => shares + next_steps,
        Outcome::Unchanged => {
            shares
                + "Already imported, so nothing was changed. `cosigner chain list` shows whether a \
                      key is staged or active.\n"
        }
    })
}

/// A member whose cosigner is running.
pub(in crate::cli) struct RunningMember<'h> {
    home: &'h Home,
    pub(in crate::cli) known: KnownMembers,
}

/// The key of a chain that is being added.
pub(in crate::cli) struct NewChainKey<'k> {
    pub(in crate::cli) chain: &'k ChainId,
    pub(in crate::cli) public_key: &'k PublicKey,
    /// The initial watermark. `None` if the state files record no signature.
    pub(in crate::cli) first: Option<&'k Record>,
    /// The tables to append to `cosigner.toml`.
    pub(in crate::cli) tables: &'k str,
}

impl<'h> RunningMember<'h> {
    /// Returns `None` if no cosigner is running in `home`, or if it is a standalone signer.
    pub(in crate::cli) fn from_home(home: &'h Home) -> Result<Option<Self>, Failure> {
        if !home.control_socket().exists() || !matches!(home.lock(), Err(HomeError::InUse { .. })) {
            return Ok(None);
        }
        Ok(known_members(home)?.map(|known| Self { home, known }))
    }

    /// Checks all keys, and then sends their shards to the running cosigner. Also returns a
    /// description of the shares, if this import was the last one.
    pub(in crate::cli) fn submit(
        &self,
        imports: Vec<(NewChainKey<'_>, Shard)>,
        origin: Option<KeyOrigin>,
    ) -> Result<(Outcome, Vec<CreatedShares>), Failure> {
        let mut lost_records = Vec::new();
        for (NewChainKey { chain, public_key, .. }, _) in &imports {
            let key = (*chain, public_key.id());
            let lost = check_key_origin(self.home, &self.known.cluster, key, origin, now())?;
            lost_records.push(lost);
        }
        let imports =
            imports.into_iter().zip(&lost_records).map(|((key, shard), lost)| match lost {
                Some(lost) => {
                    (NewChainKey { first: Some(lost), ..key }, shard.with_history_of(lost))
                }
                None => (key, shard),
            });

        let (keys, shards): (Vec<_>, Vec<_>) = imports.unzip();
        self.check_settings(&keys)?;
        keys.iter().try_for_each(|key| self.check_not_above_watermark(key))?;
        KeyUses::from_list(&self.known.cluster)
            .warn_of_additions(keys.iter().map(|key| (key.chain, key.public_key)));

        let with_extras = |(shard, key): (Shard, &NewChainKey<'_>)| {
            // The initial watermark records the old signer's last signature.
            let last =
                key.first.and_then(Record::mark).map(|mark| LastSigned::from_mark(key.chain, mark));
            shard.with_extras(ImportExtras { tables: key.tables.to_owned(), last })
        };
        let shards: Vec<_> = shards.into_iter().zip(&keys).map(with_extras).collect();

        let is_staged =
            |key: &NewChainKey<'_>| key.first.is_some_and(Record::is_staged) && !self.may_sign(key);
        let failure_advice = if keys.iter().all(is_staged) {
            "The cosigners will not sign with this key before `cosigner begin`, unless an \
                 earlier run provided its state. Fix the problem, then run the same command again"
        } else {
            "The cosigners may start signing with this key at any time, so keep the old signer \
                 stopped. Fix the problem, then run the same command again"
        };

        // Earlier releases know only the request for one shard.
        let (mut outcome, created) = match <[Shard; 1]>::try_from(shards) {
            Ok([shard]) => run_share_request(self.home, &ImportShard(shard), failure_advice)?,
            Err(shards) => run_share_request(self.home, &ImportShards(shards), failure_advice)?,
        };
        if created.len() < keys.len() {
            let is_done = || Ok(keys.iter().all(|key| self.is_served_by_all(key.chain)));
            outcome = wait_for(Duration::ZERO, is_done)?;
        }
        if outcome != Outcome::Pending && keys.iter().any(is_staged) {
            note(format_args!(
                "the key is staged. When you are ready for the cutover, stop the old signer \
                 permanently and run `cosigner begin`"
            ));
        }
        keys.iter().for_each(|key| note_recovery_stop(self.home, key.chain, &key.public_key.id()));
        Ok((outcome, created))
    }

    fn is_served_by_all(&self, chain: &ChainId) -> bool {
        let reports = ask_across_restarts(self.home, &ReportChain(chain.clone()));
        reports.is_ok_and(|reports| reports.holders.unreachable().is_empty())
    }

    /// Whether an earlier run may have activated the key by providing its state.
    fn may_sign(&self, key: &NewChainKey<'_>) -> bool {
        let stored = peek(&self.home.watermarks(), key.chain, &key.public_key.id());
        stored.is_ok_and(|file| !file.record.is_staged())
    }

    /// Checks that the cosigner will still be able to start once the chains are added.
    fn check_settings(&self, keys: &[NewChainKey<'_>]) -> Result<(), Failure> {
        let settings = self.home.settings(&Overrides::default())?;
        let serves = |id: &ChainId| settings.chains.iter().any(|served| served.id == *id);
        let mut tables = String::new();
        for NewChainKey { chain, public_key, tables: own_tables, .. } in keys {
            if serves(chain) {
                check_same_key(self.home.root(), &self.known.cluster, chain, public_key)?;
            } else {
                // The tables of two new chains can also conflict with each other.
                tables.push_str(own_tables);
                settings_with_chain(self.home, chain, &tables, None)?;
            }
        }
        Ok(())
    }

    /// Refuses a state that the existing watermark does not cover. Importing a key that is already
    /// in `cluster.toml` leaves its watermark unchanged, so a higher state would be lost.
    fn check_not_above_watermark(&self, key: &NewChainKey<'_>) -> Result<(), Failure> {
        let chain = key.chain;
        let Some(cluster_key) = self.known.cluster.keys().get(chain) else { return Ok(()) };
        if cluster_key.public_key != *key.public_key {
            return Err(Failure::refused(format!(
                "the member list has a different key for chain {chain}. If the validator has a new \
                 key, first remove the chain with `cosigner chain remove --chain-id \
                 {quoted_chain}`. Then, one cosigner at a time, stop the cosigner, run `cosigner \
                 member drop-key {quoted_chain}`, and start it again",
                quoted_chain = shell_quote(&chain)
            )));
        }

        let stored_record = peek(&self.home.watermarks(), chain, &key.public_key.id())?.record;
        let imported_history =
            key.first.map_or(SigningHistory::Nothing, SigningHistory::from_record);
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
             --chain-id {quoted_chain}` with the other signer's state files, or `cosigner state \
             raise` with a height that the chain has not reached. Put the [[chain]] and \
             [[validator]] tables back into cosigner.toml if they are missing. Then start the \
             cosigners",
            describe_hrs(key.first.and_then(Record::hrs)),
            describe_hrs(stored_record.hrs()),
            quoted_chain = shell_quote(&chain)
        )))
    }
}
