//! Shows whether a cluster member's disk is the one with which it last started in this boot. Any
//! other disk may have missed a resume, so its pauses lose their approvals.
//!
//! The [`BootRecord`] alone cannot show that. A `state` command clears its tag, and `state
//! trust-disk` writes one for any disk. A start therefore leaves a *mark* beside it, which names the
//! disk's incarnation. The boot record's write counts reveal an earlier image of that incarnation.
//!
//! The mark never affects what is signed. Without it, an intended pause may page.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use cosigner_core::fs::replace_private;
use cosigner_core::types::Incarnation;
use cosigner_core::watermark::BootRecord;

/// The mark of one incarnation.
pub(super) struct StartMark {
    boot_record: PathBuf,
    incarnation: Incarnation,
}

impl StartMark {
    pub(super) fn new(boot_record: &BootRecord, incarnation: Incarnation) -> Self {
        Self { boot_record: boot_record.path().to_owned(), incarnation }
    }

    /// Whether the last start has left this mark.
    pub(super) fn exists(&self) -> bool {
        let stored = fs::read_to_string(self.path()).ok();
        self.content().is_ok_and(|content| Some(content) == stored)
    }

    /// Call this only after the approvals of a disk without its mark were dropped.
    pub(super) fn write(&self) -> io::Result<()> {
        replace_private(&self.path(), self.content()?.as_bytes())
    }

    /// For a process whose writes no boot record counts.
    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn path(&self) -> PathBuf {
        self.boot_record.with_extension("start")
    }

    /// The inode keeps the mark from outliving its boot record.
    fn content(&self) -> io::Result<String> {
        let inode = fs::metadata(&self.boot_record)?.ino();
        let Incarnation { number, id } = self.incarnation;
        Ok(format!("{inode} {number} {}\n", hex::encode(id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_holds_for_one_incarnation_and_one_boot_record() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record = dir.path().join("record");
        fs::write(&boot_record, "").unwrap();
        let mark = |id| {
            let incarnation = Incarnation { number: 1, id: [id; 16] };
            StartMark { boot_record: boot_record.clone(), incarnation }
        };

        assert!(!mark(1).exists());
        mark(1).write().unwrap();
        assert!(mark(1).exists() && !mark(2).exists());

        replace_private(&boot_record, b"").unwrap();
        assert!(!mark(1).exists());
    }
}
