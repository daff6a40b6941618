//! Plans the addition of a key to a home directory, whether its cosigner is stopped or running.
//!
//! Planning runs every check and writes nothing. The caller then writes in this order: watermark,
//! share, `cluster.toml`, `cosigner.toml`. Until the last write, a cosigner starts as it did before,
//! and an interrupted addition can be repeated.

mod recovery_file;

use cosigner_core::added_key::{self, AddedBy, DroppedKeyError, FirstRecord, KeyPast, OriginError};
use cosigner_core::fs::shell_quote;
use cosigner_core::types::{ChainId, Cluster, ClusterKey, UnixMillis};
use cosigner_core::watermark::{
    Fault, FileError, KeyEvent, Record, Refusal, Stored, Transition, peek, transition,
};
use zeroize::Zeroizing;

use crate::config::{ConfigError, Overrides, with_tables};
use crate::directory::Home;
use crate::keystore::{Keystore, KeystoreError};
use crate::load::LoadError;
use crate::settings::AddedChain;

pub use recovery_file::{Arrival, highest_recovery_id, store_recovery};

/// The initial watermark of an added key. An existing watermark is only ever raised to it (I2).
pub enum InitialWatermark {
    /// No state was provided, so a watermark must already exist.
    Unknown,
    /// The state for a chain that this cosigner has never served. It never replaces the lost
    /// watermark of a chain that was served, because it may be older than what was signed since.
    Initial(Record),
    /// A state that the operator provides now, for this home directory. It may replace a lost
    /// watermark.
    Given(Record),
    /// The state on which all running cosigners have agreed.
    Agreed(Record),
}

/// The write that an addition needs: a new watermark file, or a change to the existing one.
pub enum WatermarkWrite {
    Create(FirstRecord),
    Change(Transition),
}

#[derive(Debug, thiserror::Error)]
pub enum AdditionError {
    #[error(transparent)]
    Dropped(#[from] DroppedKeyError),
    #[error("chain {0}: {1}. Nothing was changed")]
    Origin(ChainId, OriginError),
    #[error(transparent)]
    Watermarks(#[from] FileError),
    #[error(
        "chain {0} has no watermark, and the file does not provide one. Pass --state-height H with \
         a height that the chain has not reached"
    )]
    NoWatermark(ChainId),
    #[error(
        "this cosigner has had the key of chain {0} before, and has lost its watermark. Add the key \
         with --state-later, and activate it with `cosigner begin`"
    )]
    LostWatermark(ChainId),
    #[error(
        "adding chain {0} would make cosigner.toml invalid: {1}. Nothing was changed. Fix the file \
         and try again. If it has the line `validator = []`, remove that line"
    )]
    Settings(ChainId, Box<ConfigError>),
    #[error(
        "adding chain {added} would create a duplicate [[validator]] entry, because {address} is \
         the node of chain {existing}. Nothing was changed. Correct the address, or rename \
         {existing} if its ID is changing. Only if {existing} is a mistyped ID that has never \
         signed, run `cosigner chain remove --chain-id {}` first. See \
         docs/chains.md#correct-a-chain-id",
        shell_quote(existing.as_str())
    )]
    NodeOfAnotherChain { added: ChainId, existing: ChainId, address: String },
    #[error(transparent)]
    Home(#[from] LoadError),
    #[error(transparent)]
    Keystore(#[from] KeystoreError),
    #[error(transparent)]
    Transition(#[from] Refusal),
}

cosigner_engine::fail_calls_with!(AdditionError);

/// A key that is being added to a home directory.
pub struct KeyAddition<'a> {
    pub home: &'a Home,
    pub keystore: &'a Keystore,
    /// The member list before the addition.
    pub list: &'a Cluster,
    pub key: &'a ClusterKey,
    /// Whether an interrupted addition has already stored this very share.
    pub has_share: bool,
    pub by: AddedBy,
    /// In a rename, the previous chain ID.
    pub renamed_from: Option<&'a ChainId>,
}

impl KeyAddition<'_> {
    /// Checks that the key may be added, and returns the write that its watermark needs, if any.
    pub fn plan(
        &self,
        initial: InitialWatermark,
        now: UnixMillis,
    ) -> Result<Option<WatermarkWrite>, AdditionError> {
        let Self { home, keystore, list, key, has_share, by, renamed_from } = *self;
        let ClusterKey { chain, public_key, .. } = key;
        let unusable = |source| LoadError::Watermark {
            chain: chain.clone(),
            home: home.root().to_owned(),
            source: Box::new(source),
        };
        let stored = match peek(&home.watermarks(), chain, &public_key.id()) {
            Err(error) if !matches!(error.fault, Fault::Missing) => {
                return Err(unusable(error).into());
            }
            stored => stored,
        };

        // Only running cosigners agree on a state.
        let is_proven = matches!(initial, InitialWatermark::Agreed(_));
        let arrival = Arrival { chain, key: public_key.id(), by, renamed_from, is_proven };
        let admission = arrival.admit(home)?;
        let initial = match admission.lost_record(now) {
            Some(lost) if is_proven => InitialWatermark::Agreed(lost),
            Some(lost) => InitialWatermark::Given(lost),
            None => initial,
        };

        // I6: the next start would refuse a whole key that was split here, because it needs fewer
        // approvals. The other chains would stop too.
        let held_generation = keystore.latest_generation(chain, public_key)?;
        if key.threshold.is_none() && held_generation.is_some() {
            return Err(LoadError::IsSplit { path: home.keys(), chain: chain.clone() }.into());
        }

        // The generation that this home directory has had before. An interrupted addition must not
        // count: on running cosigners it leaves an inactive generation behind, and on a stopped one
        // it leaves the share that is being added.
        let generation = match initial {
            InitialWatermark::Agreed(_) => keystore.last_active_generation(chain, public_key)?,
            _ => held_generation.filter(|_| !has_share),
        };
        added_key::check(list, key, KeyPast { generation, watermark: stored.as_ref().ok() })?;

        let is_listed = list.keys().get(chain).is_some_and(|own| own.public_key == *public_key);
        let was_served =
            if key.threshold.is_none() { is_listed } else { held_generation.is_some() };
        match (stored, initial) {
            (Ok(Stored { record, .. }), initial) => {
                match admission.stop(&record, self.min_generation(), now) {
                    Some(stop) => Ok(Some(WatermarkWrite::Change(stop))),
                    None => self.plan_change(&record, &initial, now),
                }
            }
            (Err(_), InitialWatermark::Unknown) => Err(AdditionError::NoWatermark(chain.clone())),
            // I2: a share file may be older than what the lost watermark covered.
            (Err(_), InitialWatermark::Agreed(first))
                if generation.is_some() && first.state().is_active() =>
            {
                Err(AdditionError::LostWatermark(chain.clone()))
            }
            (Err(missing), InitialWatermark::Initial(_)) if was_served => {
                Err(unusable(missing).into())
            }
            (
                Err(_),
                InitialWatermark::Initial(first)
                | InitialWatermark::Given(first)
                | InitialWatermark::Agreed(first),
            ) => Ok(Some(WatermarkWrite::Create(admission.first_record(first, now)))),
        }
    }

    /// I1: if the members have changed, a split key may previously have been a whole key here. A
    /// whole key has generation 0, so a minimum of 1 rules it out even if older settings return.
    fn min_generation(&self) -> u32 {
        u32::from(self.list.name().is_some() && self.key.threshold.is_some())
    }

    fn plan_change(
        &self,
        own: &Record,
        initial: &InitialWatermark,
        now: UnixMillis,
    ) -> Result<Option<WatermarkWrite>, AdditionError> {
        let min_generation = self.min_generation();
        let event = match initial {
            InitialWatermark::Unknown => KeyEvent::AddChain { first: None, min_generation },
            InitialWatermark::Initial(first) | InitialWatermark::Given(first) => {
                KeyEvent::AddChain { first: Some(first), min_generation }
            }
            InitialWatermark::Agreed(first) => KeyEvent::AddKey {
                first,
                is_first_generation: self.key.generation == 1,
                min_generation,
            },
        };
        let next = transition(Some(own), event, now)?;

        // Staging on a stopped cosigner always writes, so that it asks its peers at its next start.
        let stages =
            matches!(event, KeyEvent::AddChain { first: Some(first), .. } if first.is_staged());
        Ok((stages || next.record() != own).then_some(WatermarkWrite::Change(next)))
    }
}

/// Returns the `current` text of `cosigner.toml` with a chain's tables appended, or `None` if it
/// already has the chain. The result is also checked against the member list, if one is given.
pub fn settings_with_chain(
    home: &Home,
    current: &str,
    chain: &ChainId,
    tables: &str,
    list: Option<&Cluster>,
) -> Result<Option<Zeroizing<String>>, AdditionError> {
    let settings = home.settings_in(current, &Overrides::default()).map_err(LoadError::Config)?;
    if settings.chains.iter().any(|known| known.id == *chain) {
        return Ok(None);
    }

    let nodes = AddedChain::from_tables(chain, tables, false).nodes;
    if let Some(taken) = settings.validators.iter().find(|known| nodes.contains(&known.address)) {
        let (existing, address) = (taken.chain.clone(), taken.address.to_string());
        return Err(AdditionError::NodeOfAnotherChain { added: chain.clone(), existing, address });
    }

    let invalid = |error| AdditionError::Settings(chain.clone(), Box::new(error));
    let text = with_tables(current, tables);
    let next = home.settings_in(&text, &Overrides::default()).map_err(invalid)?;
    list.map_or(Ok(()), |list| next.check_against(list, &home.cosigner_toml())).map_err(invalid)?;
    Ok(Some(text))
}
