//! Chains that this process does not serve. It signs nothing for them, but others rely on what it tells of them: who has
//! shares of their keys, and what was signed.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::{KnownSigners, KnownWatermark};
use crate::types::{ChainId, KeyId, Threshold, UnixMillis};
use crate::watermark::{Event, Record, Reports, Told, Transition, transition};

/// A watermark file of a chain that this process does not serve.
pub struct UnconfiguredChain {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// Its record.
    pub record: Record,
}

/// A key of the member list whose chain this process does not serve.
pub struct UnservedKey {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// The members that can have signed with it, as far as this one knows; nobody if this one has no share.
    pub signers: KnownSigners,
    /// How many of them sign.
    pub threshold: Threshold,
    /// The generation of its shares that is in force; 0 for a whole key.
    pub generation: u32,
    /// Whether this member has one of them.
    pub has_share: bool,
}

/// What this member holds of chains that it does not serve. It changes while the process runs: a member that has joined
/// serves a chain only after its next start.
pub struct UnservedChains {
    records: BTreeMap<(ChainId, KeyId), Record>,
    keys: BTreeMap<(ChainId, KeyId), UnservedKey>,
    /// For a key that the member list does not have: the lowest that there may be.
    majority: Threshold,
}

impl UnservedChains {
    /// `members` is the number of members in the list.
    pub fn new(files: Vec<UnconfiguredChain>, keys: Vec<UnservedKey>, members: usize) -> Self {
        let records = files.into_iter().map(|file| ((file.chain, file.key), file.record));
        let majority = u16::try_from(members).ok().and_then(|n| Threshold::majority(n).ok());
        let majority = majority.unwrap_or(Threshold::ALONE);
        let mut unserved = Self { records: records.collect(), keys: BTreeMap::new(), majority };
        keys.into_iter().for_each(|key| unserved.hold(key, None));
        unserved
    }

    /// This member holds other shares than before, or has learnt what was signed with them.
    pub fn hold(&mut self, key: UnservedKey, record: Option<Record>) {
        let id = (key.chain.clone(), key.key);
        if let Some(record) = record {
            self.records.insert(id.clone(), record);
        }
        self.keys.insert(id, key);
    }

    /// The chains of whose keys this member has a share in force.
    pub fn shares(&self) -> impl Iterator<Item = &ChainId> {
        self.keys.values().filter(|key| key.has_share).map(|key| &key.chain)
    }

    /// Whether the member list has a key for the chain.
    pub fn has_key(&self, chain: &ChainId) -> bool {
        self.keys.keys().any(|(listed, _)| listed == chain)
    }

    /// The record of a chain and key.
    pub fn record(&self, chain: &ChainId, key: &KeyId) -> Option<&Record> {
        self.records.get(&(chain.clone(), *key))
    }

    /// The members that can have signed with each key.
    pub(super) fn signers(&self) -> impl Iterator<Item = KnownSigners> + '_ {
        self.keys.iter().filter_map(|(id, key)| {
            if !key.signers.members.is_empty() {
                return Some(key.signers.clone());
            }
            // Shares are over here, so this member may have left: as of a chain that is served, it does not know who has signed since.
            let has_left = self.records.get(id).is_some_and(|record| record.lowest() > 0);
            has_left.then(|| KnownSigners { is_changing: true, ..KnownSigners::default() })
        })
    }

    /// What others are told of each file.
    pub fn watermarks(&self) -> impl Iterator<Item = KnownWatermark> + '_ {
        self.records.iter().map(|(id, record)| {
            // As of a chain that is served: while holders change, former shares are over.
            let changing = self.keys.get(id).filter(|key| key.signers.is_changing);
            let in_force = changing.map_or(0, |key| key.generation);
            KnownWatermark {
                is_idle: true,
                ..KnownWatermark::of(id.0.clone(), id.1, record, in_force)
            }
        })
    }

    /// Merges every record with those that others tell, also of chains that this disk does not know: it may be older than they
    /// are, and the next member that asks must learn of them here, too. Returns what has to be written.
    pub(super) fn merge(
        &mut self,
        reported: BTreeSet<(ChainId, KeyId)>,
        told: impl Fn(&ChainId, &KeyId) -> Vec<Told>,
        now: UnixMillis,
    ) -> Vec<(ChainId, KeyId, Transition)> {
        let all: BTreeSet<_> = reported.into_iter().chain(self.records.keys().cloned()).collect();
        let mut changed = Vec::new();
        for id in all {
            let threshold = self.keys.get(&id).map_or(self.majority, |key| key.threshold);
            let own = self.records.get(&id);
            let reports = Reports { told: &told(&id.0, &id.1), threshold, lowest: 0 };
            if let Ok(next) = transition(own, Event::LearnUnserved(reports), now)
                && own != Some(next.record())
            {
                self.records.insert(id.clone(), next.record().clone());
                changed.push((id.0, id.1, next));
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Height;
    use crate::watermark::Elsewhere;

    #[test]
    fn a_chain_of_which_this_disk_knows_nothing_counts_as_left_out() {
        let id = (ChainId::new("c").unwrap(), KeyId::from_bytes([7; 32]));
        let told = Record::floor(Height::new(9).unwrap(), UnixMillis(1));
        let mut unserved = UnservedChains::new(Vec::new(), Vec::new(), 3);
        let tell = |_: &ChainId, _: &KeyId| vec![Told::from(told.clone()); 2];
        let changed = unserved.merge(BTreeSet::from([id.clone()]), tell, UnixMillis(1));
        let expected = told.clone().with_elsewhere(Some(Elsewhere::LeftOut));
        let [(chain, key, next)] = &changed[..] else { panic!("{changed:?}") };
        assert_eq!((chain, key, next.record()), (&id.0, &id.1, &expected));
    }
}
