//! One more chain in a member that runs: for `share import` and `init --join`. The members take the key when each has it from its own
//! operator (`custody`), and start anew with it one after the other.

use super::reshare::follow;
use super::state::words;
use super::{Failure, note};
use crate::config::{Overrides, with_tables};
use crate::custody::{Brought, LastSigned, Past};
use crate::home::{Home, HomeError, KnownMembers, known_members};
use crate::node::{ControlRequest, MadeShares, Shard};
use crate::types::{ChainId, PublicKey};
use crate::watermark::{Record, peek};

/// What a member says that is not the last one.
pub(super) const KEPT: &str = "Import accepted. The shares are created after the import on the last cosigner.\n\
     Until then, the import is held only in memory. Repeat it if this cosigner restarts or \
     reloads.\n";

/// A member whose node runs.
pub(super) struct RunningMember<'h> {
    home: &'h Home,
    pub(super) known: KnownMembers,
}

/// A key for one more chain.
pub(super) struct NewChainKey<'k> {
    pub(super) chain: &'k ChainId,
    pub(super) public_key: &'k PublicKey,
    /// `None` if state files know of no signature.
    pub(super) first: Option<&'k Record>,
    /// What `cosigner.toml` is to say; the defaults if `None`.
    pub(super) tables: Option<&'k str>,
}

impl<'h> RunningMember<'h> {
    /// `None` if no process uses the home, or it is no member's.
    pub(super) fn of(home: &'h Home) -> Result<Option<Self>, Failure> {
        if !home.control_socket().exists() || !matches!(home.lock(), Err(HomeError::InUse { .. })) {
            return Ok(None);
        }
        Ok(known_members(home)?.map(|known| Self { home, known }))
    }

    /// Gives the node its shard. Returns the key if all members have theirs now.
    pub(super) fn bring(
        &self,
        key: &NewChainKey<'_>,
        shard: Shard,
    ) -> Result<Option<MadeShares>, Failure> {
        self.check_settings(key)?;
        self.check_covered(key)?;
        let last = key.first.and_then(Record::mark).map(|mark| LastSigned::of(key.chain, mark));
        let shard = match key.tables {
            Some(tables) => shard.with(Brought { tables: tables.to_owned(), last }),
            None => shard,
        };
        let is_to_wait = key.first.is_some_and(Record::awaits_begin);
        let after_failure = match is_to_wait && !self.may_sign(key) {
            true => {
                "The cosigners will not sign with this key before `cosigner begin`, unless an \
                 earlier run provided its state. Fix the problem, then run the same command again"
            }
            false => {
                "The cosigners may start signing with this key at any time, so keep the old signer \
                 stopped. Fix the problem, then run the same command again"
            }
        };
        let made = follow(self.home, &ControlRequest::AdoptShard(shard), after_failure)?.pop();
        if made.is_some() && is_to_wait {
            note(format_args!(
                "the key is staged. When you are ready for the cutover, stop the old signer \
                 permanently and run `cosigner begin`"
            ));
        }
        Ok(made)
    }

    /// Whether an earlier run may have given the key a state.
    fn may_sign(&self, key: &NewChainKey<'_>) -> bool {
        let stored = peek(&self.home.watermarks(), key.chain, &key.public_key.id());
        stored.is_ok_and(|it| !it.record.awaits_begin())
    }

    /// The node must be able to start with the chain.
    fn check_settings(&self, key: &NewChainKey<'_>) -> Result<(), Failure> {
        let (chain, text) = (key.chain, self.home.settings_text()?);
        let settings = self.home.settings_in(&text, &Overrides::default())?;
        let serves = |listed: &ChainId| settings.chains.iter().any(|it| it.id == *listed);
        super::add_chain::check_unused(
            self.home.root(),
            &self.known.cluster,
            serves,
            chain,
            key.public_key,
        )?;
        let Some(tables) = key.tables.filter(|_| !serves(chain)) else { return Ok(()) };
        let next = self.home.settings_in(&with_tables(&text, tables), &Overrides::default());
        next.map(drop).map_err(|why| super::add_chain::would_be_invalid(chain, &why))
    }

    /// A key that this cluster has already keeps its watermark: a higher state would be lost.
    fn check_covered(&self, key: &NewChainKey<'_>) -> Result<(), Failure> {
        let chain = key.chain;
        let Some(listed) = self.known.cluster.keys().get(chain) else { return Ok(()) };
        if listed.public_key != *key.public_key {
            return Err(Failure::refused(format!(
                "the member list has a different key for chain {chain}. If the validator has a new \
                 key, first remove the chain with `cosigner chain remove --chain-id {chain}`. \
                 Then, one cosigner at a time, stop the cosigner, run `cosigner member drop-key \
                 {chain}`, and start it again"
            )));
        }
        let recorded = peek(&self.home.watermarks(), chain, &key.public_key.id())?.record;
        let given = key.first.map_or(Past::Nothing, Past::of);
        match (given == Past::ToldLater, recorded.awaits_begin()) {
            (true, true) => return Ok(()),
            (false, false) if given <= Past::of(&recorded) && recorded.state().is_active() => {
                return Ok(());
            }
            (false, false) => {}
            (is_later, _) => {
                let next = match is_later {
                    true if !recorded.state().is_active() => {
                        "the key was handed over. To take it back, stop the other signer \
                         permanently and pass its final state to `cosigner begin`"
                    }
                    true => {
                        "the key is active, so no other signer may use it. Run `cosigner state \
                         show` to see its watermark"
                    }
                    false => {
                        "the key is staged. To activate it, pass the old signer's final state \
                        to `cosigner begin`"
                    }
                };
                return Err(Failure::refused(format!(
                    "this cluster already has the key of chain {chain}, and {next}. Nothing was \
                     changed"
                )));
            }
        }
        Err(Failure::refused(format!(
            "this cluster already has the key of chain {chain}, and another signer may have used \
             it since (provided: {}; recorded: {}). Nothing was changed. Stop the other signer \
             permanently and stop all cosigners. On each cosigner, run `cosigner state import \
             --chain-id {chain}` with the other signer's state files, or `cosigner state raise` \
             with a height that the chain has not reached. Put the [[chain]] and [[validator]] \
             tables back into cosigner.toml if they are missing. Then start the cosigners",
            words(key.first.and_then(Record::hrs)),
            words(recorded.hrs()),
        )))
    }
}
