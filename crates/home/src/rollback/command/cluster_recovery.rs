//! Makes a disk current again in a cluster recovery, whatever its verdict (I8).
//!
//! A disk is current if it has everything that its cosigner has signed. After a cluster recovery,
//! that holds for two reasons. Every key is stopped until its watermark is above the chain, and no
//! earlier copy of the disk has a certificate that the peers accept. The disk counts as lost until
//! both are written, so an interrupted recovery proves nothing.

use cosigner_core::types::{ChainId, KeyId};
use cosigner_core::watermark::{Fault, FileError, Transition, sequence_at};

use super::{Signer, StoppedDisk};
use crate::incarnation_store::{IncarnationStore, StoredIncarnations, put_lost};
use crate::rollback::error::{PersistError, RollbackError};
use crate::rollback::next_incarnation;
use crate::rollback::watermarks::Watermarks;
use crate::store::Batch;

impl StoppedDisk<'_> {
    /// Whether this is a cluster member with a place for the proof that its disk is current.
    pub fn can_be_proven(&self) -> bool {
        matches!(&self.signer, Signer::Member(it) if it.evidence.boot_records().next().is_some())
    }

    /// Writes the `stopped` records, calls `isolate` to shut the previous machines out, and proves
    /// the disk for this boot.
    pub fn recover<'k>(
        self,
        stopped: impl Iterator<Item = (&'k ChainId, KeyId, Transition)>,
        isolate: impl FnOnce() -> Result<(), PersistError>,
    ) -> Result<(), RollbackError> {
        let Signer::Member(member) = self.signer else {
            return Err(RollbackError::persist("a standalone signer has no cluster to recover"));
        };
        member.invalidate_proof()?;
        member.store(put_lost(Batch::new()))?;

        // This machine may have a boot record of an earlier disk, which no count may contradict.
        let count = sequence_at(self.home.now());
        let watermarks = Watermarks::after_verdict(self.home);
        for (chain, key, next) in stopped {
            match watermarks.replace(chain, &key, &next, count) {
                Err(FileError { fault: Fault::Missing, .. }) => {
                    watermarks.create_after(chain, &key, next.record(), count)?
                }
                replaced => replaced?,
            }
        }
        isolate()?;

        // A restored peer does not know its earlier incarnations, and must not be superseded by them.
        let previous = StoredIncarnations {
            seq: member.incarnations.seq.max(count),
            ..member.incarnations.clone()
        };
        let mut store = IncarnationStore::new(member.state.clone(), &previous);
        let number = previous.own.number.saturating_add(1).max(self.home.now().0);
        let own = next_incarnation(self.home, number)?;
        store.begin(own).map_err(RollbackError::persist)?;
        store.forget(&previous.recorded.into_keys().collect()).map_err(RollbackError::persist)?;
        Ok(member.prove_in(store)?)
    }
}
