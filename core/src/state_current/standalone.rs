//! The verdict on the disk of a standalone signer (I8). Pure functions.
//!
//! A standalone signer has no peers to ask, so it trusts its disk unless something on its machine
//! contradicts it. Each watermark file counts its writes, and a file is stale if it has fewer than
//! the evidence requires. [Boot records] vanish at a reboot, so a stale file is also noted on the
//! disk. The note is the count that the file must reach, so it stays stale until `state raise`
//! gives it that count.
//!
//! A disk that is restored across a reboot leaves no evidence, except in its stored history of
//! recent votes, so such a rollback can go undetected.
//!
//! [Boot records]: crate::watermark::BootRecord

use std::collections::{BTreeMap, BTreeSet};

use super::{DiskVerdict, Rollback, StateCurrent};
use crate::types::{ChainId, KeyId, UnixMillis};
use crate::watermark::{FileCondition, Stored, Unproven, file_name, sequence_at};

/// More writes than any single change of a key's state takes.
const MAX_WRITES_PER_CHANGE: u64 = 8;

/// How often each watermark file was written, by file name.
pub type WriteCounts = BTreeMap<String, u64>;

/// The evidence about a standalone signer's disk, read before anything is written to it.
#[derive(Debug, Default)]
pub struct StandaloneDisk {
    /// The keys of the chains in the settings.
    pub served: BTreeMap<ChainId, KeyId>,
    /// Every watermark file that can be read.
    pub files: Vec<Stored>,
    /// The highest counts in the boot records of this boot. Read these before `files`, because a
    /// running process writes in the opposite order.
    pub seen: WriteCounts,
    /// The counts that earlier verdicts have noted on the disk.
    pub noted: WriteCounts,
    /// The served chains with which the signer has started in this boot.
    pub started: BTreeSet<ChainId>,
    /// The files that are older than the vote history on the same disk.
    pub behind_history: BTreeSet<String>,
    /// Whether the disk predates a start in this boot. Any of its files may then be stale, even one
    /// whose chain that start did not serve.
    pub predates_a_start: bool,
}

impl StandaloneDisk {
    /// The verdict. Only the served chains count, because the others sign nothing.
    pub fn verdict(&self) -> DiskVerdict {
        #[expect(clippy::disallowed_methods, reason = "receipt source: only judged, not returned")]
        match self.start() {
            Err(stale) => DiskVerdict::RolledBack(Rollback::Watermarks(stale)),
            Ok(_) if self.served.keys().eq(&self.started) => DiskVerdict::Current,
            Ok(_) => DiskVerdict::Unverified { except: self.started.clone() },
        }
    }

    /// The receipt that a start needs.
    ///
    /// # Errors
    /// The served chains whose files are stale.
    #[expect(clippy::disallowed_methods, reason = "receipt source: its callers are checked")]
    pub fn start(&self) -> Result<StateCurrent, BTreeMap<ChainId, Unproven>> {
        StateCurrent::standalone(&self.served, &self.required(), &self.counts())
    }

    /// What `state raise` may assume about the file of a key, provided that it is not damaged.
    pub fn condition_of(&self, chain: &ChainId, key: &KeyId) -> FileCondition {
        #[expect(clippy::disallowed_methods, reason = "receipt source: only judged, not returned")]
        if self.start().is_err_and(|stale| stale.contains_key(chain)) {
            FileCondition::RolledBack
        } else if self.is_in_boot_record(&file_name(chain, key)) {
            FileCondition::Current
        } else {
            FileCondition::Unverified
        }
    }

    /// Whether a boot record shows that a file is current. Otherwise it may have missed a resume.
    pub fn is_verified(&self, chain: &ChainId, key: &KeyId) -> bool {
        let name = file_name(chain, key);
        self.is_in_boot_record(&name) && self.stale([name]).is_empty()
    }

    /// The files whose pause must lose its approval before a boot record counts them. A stale file
    /// is left to `state raise`, because a write could make it look current.
    pub fn doubtful_pauses(&self) -> impl Iterator<Item = &Stored> {
        self.files.iter().filter(|file| {
            file.record.ledger().pause_approval.is_some()
                && !self.is_verified(&file.chain, &file.key)
                && self.stale([file.file_name()]).is_empty()
        })
    }

    /// What has to be noted on the disk, so that this verdict outlasts a reboot.
    pub fn notes(&self) -> WriteCounts {
        // Another home directory on this machine may be using a key that is handed over here. A
        // stale staged key must still be noted, or it would be activated a second time.
        let must_check = |file: &&Stored| {
            self.predates_a_start || file.record.state().is_active() || file.record.is_staged()
        };
        let served = self.served.iter().map(|(chain, key)| file_name(chain, key));
        self.stale(served.chain(self.files.iter().filter(must_check).map(Stored::file_name)))
    }

    /// What has to be noted before these files are changed, so that the stale ones stay stale.
    pub fn notes_before_change(&self, names: impl IntoIterator<Item = String>) -> WriteCounts {
        let stale = self.stale(names).into_iter();
        stale.map(|(name, count)| (name, count.saturating_add(MAX_WRITES_PER_CHANGE))).collect()
    }

    /// A write count above that of every copy of a file. Use it only when the operator has
    /// confirmed that the new watermark is above every signature.
    pub fn count_above_every_copy(&self, chain: &ChainId, key: &KeyId, now: UnixMillis) -> u64 {
        self.required().remove(&file_name(chain, key)).unwrap_or(0).max(sequence_at(now))
    }

    /// The count that each file needs in order not to be stale: the highest that the notes or a
    /// boot record require. Other evidence gives no count. A file that it shows to be stale
    /// therefore needs more than its own count, by a margin that one change of the key's state
    /// cannot make up.
    pub fn required(&self) -> WriteCounts {
        let suspect = self.counts().into_iter();
        let suspect = suspect
            .filter(|(name, _)| self.predates_a_start || self.behind_history.contains(name))
            .map(|(name, count)| (name, count.saturating_add(MAX_WRITES_PER_CHANGE)));

        let mut required = self.noted.clone();
        for (name, count) in self.seen.clone().into_iter().chain(suspect) {
            let highest = required.entry(name).or_default();
            *highest = count.max(*highest);
        }
        required
    }

    /// The required count of each of these files that is stale or missing.
    fn stale(&self, names: impl IntoIterator<Item = String>) -> WriteCounts {
        let required = self.required();
        let counts = self.counts();
        let required_if_stale = |name: String| {
            let count = required.get(&name).filter(|count| counts.get(&name) < Some(count))?;
            Some((name, *count))
        };
        names.into_iter().filter_map(required_if_stale).collect()
    }

    fn is_in_boot_record(&self, name: &str) -> bool {
        self.seen.get(name).is_some_and(|count| *count > 0)
    }

    fn counts(&self) -> WriteCounts {
        self.files.iter().map(|file| (file.file_name(), file.seq)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Height;
    use crate::watermark::{KeyEvent, Record, transition};

    const KEY: KeyId = KeyId::from_bytes([8; 32]);

    fn chain(name: &str) -> ChainId {
        ChainId::new(name).unwrap()
    }

    fn name(chain_name: &str) -> String {
        file_name(&chain(chain_name), &KEY)
    }

    /// A disk with three chains: `served` is served, `unserved` is still active, and `exported` is
    /// handed over. Each file has 100 writes.
    fn disk() -> StandaloneDisk {
        let active = Record::never_signed(UnixMillis(1));
        let exported = transition(Some(&active), KeyEvent::HandOver, UnixMillis(1)).unwrap();
        let file = |name, record: &Record| Stored {
            chain: chain(name),
            key: KEY,
            seq: 100,
            record: record.clone(),
        };

        StandaloneDisk {
            served: [(chain("served"), KEY)].into(),
            files: vec![
                file("served", &active),
                file("unserved", &active),
                file("exported", exported.record()),
            ],
            ..StandaloneDisk::default()
        }
    }

    /// The disk after its notes were stored and the machine was rebooted.
    fn rebooted(before: &StandaloneDisk) -> StandaloneDisk {
        StandaloneDisk { noted: before.notes(), ..disk() }
    }

    #[test]
    fn only_a_start_in_this_boot_proves_a_standalone_disk() {
        let served = chain("served");
        let written = StandaloneDisk { seen: [(name("served"), 100)].into(), ..disk() };
        let started = StandaloneDisk { started: [served.clone()].into(), ..disk() };

        assert!(disk().start().is_ok() && !disk().verdict().proves(&served));
        assert!(!written.verdict().proves(&served));
        assert_eq!(started.verdict(), DiskVerdict::Current);
        assert_eq!(disk().condition_of(&served, &KEY), FileCondition::Unverified);
        assert_eq!(written.condition_of(&served, &KEY), FileCondition::Current);
    }

    #[test]
    fn pause_is_doubted_unless_its_file_is_verified_or_stale() {
        let pause = KeyEvent::SetCeiling(Height::new(9).ok());
        let count_doubted = |mut disk: StandaloneDisk| {
            for file in disk.files.iter_mut().take(2) {
                let paused = transition(Some(&file.record), pause, UnixMillis(1)).unwrap();
                file.record = paused.record().clone();
            }
            disk.doubtful_pauses().count()
        };
        let seen = |count| StandaloneDisk { seen: [(name("unserved"), count)].into(), ..disk() };

        assert_eq!([disk(), seen(100), seen(101)].map(count_doubted), [2, 1, 1]);
        assert!(seen(100).is_verified(&chain("unserved"), &KEY));
        assert!(!seen(101).is_verified(&chain("unserved"), &KEY));
    }

    #[test]
    fn each_kind_of_evidence_refuses_a_standalone_disk_until_it_is_raised() {
        let served = chain("served");
        for evidence in [
            StandaloneDisk { seen: [(name("served"), 101)].into(), ..disk() },
            StandaloneDisk { behind_history: [name("served")].into(), ..disk() },
            StandaloneDisk { predates_a_start: true, ..disk() },
        ] {
            let mut later = rebooted(&evidence);
            for disk in [&evidence, &later] {
                assert!(matches!(disk.verdict(), DiskVerdict::RolledBack(_)), "{disk:?}");
                assert_eq!(disk.condition_of(&served, &KEY), FileCondition::RolledBack);
            }

            later.files[0].seq = later.count_above_every_copy(&served, &KEY, UnixMillis(0));
            assert!(later.start().is_ok(), "{later:?}");
        }
    }

    #[test]
    fn handed_over_file_is_noted_only_if_the_whole_disk_is_rolled_back() {
        let all = ["served", "unserved", "exported"].map(name);
        let noted = |disk: StandaloneDisk| all.clone().map(|name| disk.notes().contains_key(&name));
        let seen = all.clone().map(|name| (name, 101)).into();

        assert_eq!(noted(disk()), [false; 3]);
        assert_eq!(noted(StandaloneDisk { seen, ..disk() }), [true, true, false]);
        assert_eq!(noted(StandaloneDisk { predates_a_start: true, ..disk() }), [true; 3]);
    }

    #[test]
    fn a_change_does_not_hide_that_a_file_is_stale() {
        let before = StandaloneDisk { seen: [(name("served"), 101)].into(), ..disk() };
        let noted = before.notes_before_change([name("served"), name("unserved")]);
        assert_eq!(noted.keys().collect::<Vec<_>>(), [&name("served")]);

        let mut after = StandaloneDisk { noted, ..disk() };
        after.files[0].seq += MAX_WRITES_PER_CHANGE;
        assert!(after.start().is_err());
    }
}
