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
pub(super) const KEPT: &str = "This node keeps its shard until all members have theirs: the import on the last one makes the shares.\n\
     It keeps it in memory: after a restart or reload, import it again.\n";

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
                "Unless an earlier run has given it a state, the cosigners sign nothing with this key before `cosigner begin`; run the same command again when that is solved"
            }
            false => {
                "The cosigners may begin to sign with this key at any time: keep its old signer stopped, and run the same command again when that is solved"
            }
        };
        let made = follow(self.home, &ControlRequest::AdoptShard(shard), after_failure)?.pop();
        if made.is_some() && is_to_wait {
            note(format_args!(
                "the key waits: stop its old signer for good when all is ready, and run `cosigner begin`"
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
                "the member list has another key for chain {chain}. If the validator has a new one: on one cosigner after the other, stop it, take the \
                 chain out of cosigner.toml, and run `cosigner member drop-key {chain}`"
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
                        "it was handed over: to take it back, stop the other signer for good, and give its state to `cosigner begin`"
                    }
                    true => {
                        "it has begun here, so no other signer may use it. `cosigner state show` says where it stands"
                    }
                    false => "it waits: give the state of its old signer to `cosigner begin`",
                };
                return Err(Failure::refused(format!(
                    "this cluster has the key of chain {chain} already, and {next}. Nothing was changed"
                )));
            }
        }
        Err(Failure::refused(format!(
            "this cluster has the key of chain {chain} already, and another signer may have signed with it since: {}, {}. Stop that one for good, \
             and all cosigners. On each of them run `cosigner state import --chain-id {chain}` with its state files, or `cosigner state \
             raise` with a height that the chain has not reached, and put the [[chain]] and [[validator]] tables back into cosigner.toml \
             if they are missing. Then start them. Nothing was changed",
            words(key.first.and_then(Record::hrs)),
            words(recorded.hrs()),
        )))
    }
}
