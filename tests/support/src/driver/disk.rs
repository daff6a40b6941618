//! A cosigner's disk, in memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use cosigner_core::recovery::IncarnationLogs;
use cosigner_core::types::{ChainId, Incarnation, KeyId, MemberId};
use cosigner_core::watermark::{Record, SLOT_BYTES, SlotDisk, Stored};
use cosigner_engine::protocol::SignedIncarnation;
use cosigner_engine::signing::ChainKey;

/// The persistent state of a process.
#[derive(Clone)]
pub struct Disk {
    /// The content of the watermark file.
    pub watermark: Vec<u8>,
    pub damage: Option<Damage>,
    /// The incarnation of the latest state recovery.
    pub own: Incarnation,
    pub incarnations: BTreeMap<MemberId, SignedIncarnation>,
    /// The incarnation that each incarnation of a peer has replaced.
    pub replaced: BTreeMap<Incarnation, Incarnation>,
    pub logs: IncarnationLogs,
    /// The watermarks of chains that are not in this cosigner's settings.
    pub unconfigured_chains: BTreeMap<(ChainId, KeyId), Record>,
}

/// What is wrong with a watermark file.
#[derive(Clone)]
pub enum Damage {
    /// Neither slot is readable.
    Unreadable,
    /// One slot is readable, and the other may have held a higher watermark.
    OneSlotReadable(Box<Record>),
}

impl Disk {
    /// Mirrors `incarnation_store::read_predecessors`.
    pub fn predecessors(&self) -> BTreeMap<MemberId, Incarnation> {
        let find = |signed: &SignedIncarnation| {
            Some((signed.member(), *self.replaced.get(&signed.incarnation())?))
        };
        self.incarnations.values().filter_map(find).collect()
    }

    pub fn new(key: &ChainKey, record: &Record, own: Incarnation) -> Self {
        let slot = |seq| {
            let stored =
                Stored { chain: key.chain.clone(), key: key.id, seq, record: record.clone() };
            let mut slot = stored.to_bytes().unwrap();
            slot.resize(SLOT_BYTES, 0);
            slot
        };

        // The file has two slots. Both hold the record, with sequence numbers 2 and 1.
        let watermark = [slot(2), slot(1)].concat();
        let incarnations = BTreeMap::new();
        let unconfigured_chains = BTreeMap::new();
        Self {
            watermark,
            damage: None,
            replaced: BTreeMap::new(),
            logs: BTreeMap::new(),
            own,
            incarnations,
            unconfigured_chains,
        }
    }

    /// Stores these incarnations, keeping the highest for each member.
    pub fn record(&mut self, incarnations: &[SignedIncarnation]) {
        for signed_incarnation in incarnations {
            let known = self
                .incarnations
                .get(&signed_incarnation.member())
                .map(SignedIncarnation::incarnation);
            if known < Some(signed_incarnation.incarnation()) {
                self.incarnations.insert(signed_incarnation.member(), signed_incarnation.clone());
            }
        }
    }
}

/// An in-memory watermark file. Clones share the bytes, so a test can read them after the process
/// that wrote them has crashed.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Mutex<Vec<u8>>>);

impl MemoryDisk {
    pub fn new(content: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(content)))
    }

    pub fn content(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }
}

impl SlotDisk for MemoryDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.content())
    }

    fn write_slot(&mut self, index: usize, slot: &[u8; SLOT_BYTES]) -> io::Result<()> {
        self.0.lock().unwrap()[index * SLOT_BYTES..][..SLOT_BYTES].copy_from_slice(slot);
        Ok(())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        Ok(true)
    }
}
