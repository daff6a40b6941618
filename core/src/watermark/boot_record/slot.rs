//! The entry of one file in the boot record. The writer of that file holds it.

use std::io;
use std::sync::Arc;

use super::format::{Name, entry};
use super::kept::Kept;

/// Notes the writes to one file. Only [`super::BootRecord::begin`] creates it.
#[derive(Debug)]
pub struct BootRecordSlot {
    file: Arc<Kept>,
    offset: u64,
    name: String,
    field: Name,
    seq: u64,
    /// The same file's entry in another boot record.
    beside: Option<Box<Self>>,
}

impl BootRecordSlot {
    /// Prepares an entry without writing it. Returns `None` if the name is invalid.
    pub(super) fn new(file: &Arc<Kept>, offset: u64, name: &str, seq: u64) -> Option<Self> {
        let field = Name::new(name)?;
        Some(Self {
            file: Arc::clone(file),
            offset,
            name: name.to_owned(),
            field,
            seq,
            beside: None,
        })
    }

    /// Notes that the file has reached a sequence number. Call this after the write to the disk and
    /// before the release of any share for it (I3, I8).
    ///
    /// # Errors
    /// An error if the number is lower than the last one, or the system's error. The content of the
    /// boot record is then unknown.
    pub fn note(&mut self, seq: u64) -> io::Result<()> {
        if seq < self.seq {
            let lower = format!("{} was at write {}, not at {seq}", self.name, self.seq);
            return Err(io::Error::other(lower));
        }
        self.file.write_at(&entry(seq, &self.field), self.offset)?;
        self.seq = seq;
        self.beside.as_mut().map_or(Ok(()), |beside| beside.note(seq))
    }

    /// Notes every write in another boot record, too.
    #[must_use]
    pub fn with_beside(self, other: Option<Self>) -> Self {
        Self { beside: other.map(Box::new), ..self }
    }

    /// The name of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The same slot, whose boot record cannot be written.
    #[cfg(test)]
    pub(in crate::watermark) fn broken(mut self) -> Self {
        self.file = Arc::new(Kept::broken());
        self
    }
}
