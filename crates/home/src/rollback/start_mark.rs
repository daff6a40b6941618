//! Shows whether a cluster member's disk is the one with which it last started in this boot. Any
//! other disk may have missed a resume, so its pauses lose their approvals.
//!
//! The [`BootRecord`] alone cannot show that. A `state` command clears its tag, and `state
//! trust-disk` writes one for any disk. A start that has proved its disk therefore leaves a *mark*,
//! which names the incarnation. The boot record's write counts reveal an earlier image of that
//! incarnation, so a mark may lie only beside the record that counts the writes.
//!
//! The mark never affects what is signed. Without it, an intended pause may page.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cosigner_core::fs::remove_if_exists;
use cosigner_core::types::Incarnation;
use cosigner_core::watermark::BootRecord;
use cosigner_engine::log::warn;

use super::notes::replace_for_owner;

/// The mark of one incarnation.
pub(super) struct StartMark {
    boot_record: PathBuf,
    pub(super) incarnation: Incarnation,
}

impl StartMark {
    pub(super) fn new(boot_record: &BootRecord, incarnation: Incarnation) -> Self {
        Self { boot_record: boot_record.path().to_owned(), incarnation }
    }

    /// Whether the previous start has left this mark.
    pub(super) fn exists(&self) -> bool {
        let path = path_beside(&self.boot_record);
        let stored = path.is_file().then(|| fs::read_to_string(&path).ok()).flatten();
        self.content().is_ok_and(|content| Some(content) == stored)
    }

    /// Call this only after the approvals of a disk without its mark were dropped.
    pub(super) fn write(&self) {
        let path = path_beside(&self.boot_record);
        if let Err(error) = self.content().and_then(|it| replace_for_owner(&path, &it)) {
            warn!(why = %error, "cannot write {}, so a pause may page later", path.display());
        }
    }

    /// A start removes every mark that it finds, because that boot record may not count its writes.
    pub(super) fn remove_beside(boot_record: &BootRecord) {
        let path = path_beside(boot_record.path());
        if let Err(error) = remove_if_exists(&path) {
            warn!(why = %error, "cannot remove {}", path.display());
        }
    }

    /// Includes the boot record's inode, so that the mark does not match a recreated record.
    fn content(&self) -> io::Result<String> {
        let inode = fs::metadata(&self.boot_record)?.ino();
        let Incarnation { number, id } = self.incarnation;
        Ok(format!("{inode} {number} {}\n", hex::encode(id)))
    }
}

fn path_beside(boot_record: &Path) -> PathBuf {
    boot_record.with_extension("start")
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
        mark(1).write();
        assert!(mark(1).exists() && !mark(2).exists());

        replace_for_owner(&boot_record, "").unwrap();
        assert!(!mark(1).exists());
    }
}
