//! The entry of one file in the [boot record]. The writer of that file owns the entry.
//!
//! The entry has the sequence number of the file's last write, so a lower number on disk at the
//! next start reveals a rollback.
//!
//! [boot record]: crate::watermark::BootRecord

use std::io;
use std::sync::Arc;

use super::file::BootRecordFile;
use super::format::{ENTRY_BYTES, EncodedName, entry};

/// Notes the writes to one file. Only a [`super::BootRecord`] creates it.
#[derive(Debug)]
pub struct BootRecordSlot {
    file: Arc<BootRecordFile>,
    offset: u64,
    name: String,
    encoded_name: EncodedName,
    seq: u64,
    /// The same file's entry in another boot record.
    mirror: Option<Box<Self>>,
}

impl BootRecordSlot {
    /// Prepares an entry without writing it. Returns `None` if the name is invalid.
    pub(super) fn new(
        file: &Arc<BootRecordFile>,
        offset: u64,
        name: &str,
        seq: u64,
    ) -> Option<Self> {
        let encoded_name = EncodedName::new(name)?;
        Some(Self {
            file: Arc::clone(file),
            offset,
            name: name.to_owned(),
            encoded_name,
            seq,
            mirror: None,
        })
    }

    pub(super) fn entry(&self) -> [u8; ENTRY_BYTES] {
        entry(self.seq, &self.encoded_name)
    }

    /// Notes that the file has reached a sequence number. Call this after the write to the disk and
    /// before the release of any signature share for it, so that the boot record never proves a
    /// disk that has lost a signature (I3, I8).
    ///
    /// # Errors
    /// An error if the number is lower than the last one, or an I/O error. The content of the boot
    /// record is then unknown.
    pub fn note(&mut self, seq: u64) -> io::Result<()> {
        if seq < self.seq {
            let message = format!("{} was at write {}, not at {seq}", self.name, self.seq);
            return Err(io::Error::other(message));
        }

        self.file.write_at(&entry(seq, &self.encoded_name), self.offset)?;
        self.seq = seq;
        self.mirror.as_mut().map_or(Ok(()), |mirror| mirror.note(seq))
    }

    /// Notes every write in another boot record, too.
    #[must_use]
    pub fn with_mirror(self, other: Option<Self>) -> Self {
        Self { mirror: other.map(Box::new), ..self }
    }

    /// The name of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The same slot with a boot record that cannot be written.
    #[cfg(test)]
    pub(in crate::watermark) fn broken(mut self) -> Self {
        self.file = Arc::new(BootRecordFile::broken());
        self
    }
}
