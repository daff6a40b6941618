//! Chains that this process does not [serve]. It signs nothing for them, but recovering peers rely
//! on its reports of who holds shares of their keys, and of what was signed.
//!
//! [serve]: crate::recovery::UnservedChains

use std::collections::{BTreeMap, BTreeSet};

use super::Findings;
use crate::added_key::is_undecided;
use crate::protocol::{KnownSigners, KnownWatermark};
use crate::types::{ChainId, KeyId, Threshold, UnixMillis};
use crate::watermark::{KeyEvent, PeerReport, Record, Reports, Transition, transition};

/// A watermark file of a chain that this process does not serve.
pub struct UnservedWatermark {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// The record in the file.
    pub record: Record,
}

/// A key in the member list whose chain this process does not serve.
pub struct UnservedKey {
    /// The chain.
    pub chain: ChainId,
    /// The key.
    pub key: KeyId,
    /// The members that may have signed with the key, as far as this cosigner knows. Empty if this
    /// cosigner has no share.
    pub signers: KnownSigners,
    /// The threshold of the key.
    pub threshold: Threshold,
    /// The active generation of shares, or 0 for a whole key.
    pub generation: u32,
    /// Whether this cosigner has a share of that generation.
    pub has_share: bool,
}

/// The keys and records of the chains that this cosigner does not serve.
///
/// A cosigner *serves* the chains that it signs for. It can also have a key or a watermark of other
/// chains, such as those that are not in its settings. These can change while the process is
/// running, because a new member serves a chain only after its next start.
pub struct UnservedChains {
    records: BTreeMap<(ChainId, KeyId), Record>,
    keys: BTreeMap<(ChainId, KeyId), UnservedKey>,
    /// The threshold assumed for a key that is not in the member list: the lowest one possible.
    majority: Threshold,
}

impl UnservedChains {
    /// Collects the files and keys found at startup. `members` is the size of the member list.
    pub fn new(files: Vec<UnservedWatermark>, keys: Vec<UnservedKey>, members: usize) -> Self {
        let records = files.into_iter().map(|file| ((file.chain, file.key), file.record));
        let majority = u16::try_from(members).ok().and_then(|n| Threshold::majority(n).ok());
        let majority = majority.unwrap_or(Threshold::STANDALONE);
        let mut unserved = Self { records: records.collect(), keys: BTreeMap::new(), majority };
        keys.into_iter().for_each(|key| unserved.update_key(key, None));
        unserved
    }

    /// Updates a key after this cosigner has received other shares of it, or has learned what was
    /// signed with them.
    pub fn update_key(&mut self, key: UnservedKey, record: Option<Record>) {
        let id = (key.chain.clone(), key.key);
        if let Some(record) = record {
            self.records.insert(id.clone(), record);
        }
        self.keys.insert(id, key);
    }

    /// The chains for which this cosigner has a share of the active generation.
    pub fn shares(&self) -> impl Iterator<Item = &ChainId> {
        self.keys.values().filter(|key| key.has_share).map(|key| &key.chain)
    }

    /// Whether the member list has a key for the chain.
    pub fn has_key(&self, chain: &ChainId) -> bool {
        self.keys.keys().any(|(key_chain, _)| key_chain == chain)
    }

    /// The record of a chain and key.
    pub fn record(&self, chain: &ChainId, key: &KeyId) -> Option<&Record> {
        self.records.get(&(chain.clone(), *key))
    }

    /// For each key, the members that may have signed with it.
    pub(super) fn signers(&self) -> impl Iterator<Item = KnownSigners> + '_ {
        self.keys.iter().filter_map(|(id, key)| {
            if !key.signers.members.is_empty() {
                return Some(key.signers.clone());
            }

            // Shares have been retired, so this cosigner may have been removed. As with a served
            // chain, it does not know who has signed since.
            let has_left = self.records.get(id).is_some_and(|record| record.min_generation() > 0);
            has_left.then(|| KnownSigners { is_changing: true, ..KnownSigners::default() })
        })
    }

    /// The watermark of each file, as reported to peers.
    pub fn watermarks(&self) -> impl Iterator<Item = KnownWatermark> + '_ {
        self.records.iter().map(|(id, record)| {
            // As with a served chain, previous shares are retired while the holders are changing.
            let changing = self.keys.get(id).filter(|key| key.signers.is_changing);
            let active_generation = changing.map_or(0, |key| key.generation);
            KnownWatermark {
                is_idle: true,
                ..KnownWatermark::from_record(id.0.clone(), id.1, record, active_generation)
            }
        })
    }

    /// Merges every record with the peers' reports, and returns the records to write. This includes
    /// chains that this disk does not know. The disk may predate them, and the next recovering peer
    /// must be able to learn of them from this cosigner.
    pub(super) fn merge(
        &mut self,
        reported: BTreeSet<(ChainId, KeyId)>,
        reports_for: impl Fn(&ChainId, &KeyId) -> Vec<PeerReport>,
        findings: Findings,
        now: UnixMillis,
    ) -> Vec<(ChainId, KeyId, Transition)> {
        let all: BTreeSet<_> = reported.into_iter().chain(self.records.keys().cloned()).collect();
        let mut changed = Vec::new();
        for id in all {
            let threshold = self.keys.get(&id).map_or(self.majority, |key| key.threshold);
            let own = self.records.get(&id);
            let peer_reports = &reports_for(&id.0, &id.1);
            // A copy would count as checked, whatever the key's holder decides.
            if own.is_none() && findings.latest_recovery.is_some() && is_undecided(peer_reports) {
                continue;
            }

            let reports = Reports { peer_reports, threshold, min_generation: 0 };
            let corrected = findings.correct(own, reports, now);
            if let Ok(next) =
                transition(corrected.as_ref(), KeyEvent::RecoverUnserved(reports), now)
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
    use crate::added_key::lost_key;
    use crate::types::Height;
    use crate::watermark::InactiveReason;
    use crate::watermark::ledger::Unchecked;

    const RECOVERED: Findings = Findings { latest_recovery: Some(20), is_stale: false };

    #[test]
    fn unchecked_import_is_stopped_even_if_its_chain_is_not_served() {
        let (chain, key, now) =
            (ChainId::new("c").unwrap(), KeyId::from_bytes([7; 32]), UnixMillis(1));
        let record = Record::staged(now).with_admission(None, Some(Unchecked::Addition));
        let files = vec![UnservedWatermark { chain: chain.clone(), key, record }];
        let mut unserved = UnservedChains::new(files, Vec::new(), 3);

        unserved.merge(BTreeSet::new(), |_, _| Vec::new(), RECOVERED, now);

        assert_eq!(unserved.record(&chain, &key).unwrap().recovery_stop().unwrap().id, 20);
    }

    #[test]
    fn unknown_chain_is_copied_only_from_a_checked_record_and_with_its_stop() {
        let (id, now) = ((ChainId::new("c").unwrap(), KeyId::from_bytes([7; 32])), UnixMillis(1));
        let copy_of = |reported: Record| {
            let mut unserved = UnservedChains::new(Vec::new(), Vec::new(), 4);
            let reports_for = |_: &ChainId, _: &KeyId| vec![PeerReport::from(reported.clone())];
            unserved.merge(BTreeSet::from([id.clone()]), reports_for, RECOVERED, now);
            unserved.record(&id.0, &id.1).cloned()
        };

        let unchecked = Record::never_signed(now).with_admission(None, Some(Unchecked::Repair));
        assert_eq!(copy_of(unchecked), None);
        assert_eq!(copy_of(lost_key(20, now)).unwrap().recovery_stop().unwrap().id, 20);
    }

    #[test]
    fn chain_unknown_to_the_local_disk_is_recorded_as_left_out() {
        let id = (ChainId::new("c").unwrap(), KeyId::from_bytes([7; 32]));
        let reported = Record::floor(Height::new(9).unwrap(), UnixMillis(1));
        let mut unserved = UnservedChains::new(Vec::new(), Vec::new(), 3);
        let reports_for = |_: &ChainId, _: &KeyId| vec![PeerReport::from(reported.clone()); 2];

        let changed = unserved.merge(
            BTreeSet::from([id.clone()]),
            reports_for,
            Findings::default(),
            UnixMillis(1),
        );

        let expected = transition(Some(&reported), KeyEvent::LeaveOut, UnixMillis(1)).unwrap();
        let [(chain, key, next)] = &changed[..] else { panic!("{changed:?}") };
        assert_eq!((chain, key, next.record()), (&id.0, &id.1, expected.record()));
        assert_eq!(next.record().inactive_reason(), Some(InactiveReason::LeftOut));
    }
}
