//! Notes a standalone signer's stale watermarks on its disk. A rolled-back disk must not sign (I8),
//! but the evidence is in [boot records](cosigner_core::watermark::BootRecord), which do not
//! survive a reboot.
//!
//! A watermark file has lost writes if its write count is below one that it is known to have
//! reached.

use std::collections::BTreeMap;
use std::fs::metadata;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use cosigner_core::fs::replace_private;
use rustix::process::geteuid;

use crate::directory::Home;

/// The file in `state/` that has one line for each stale watermark file, with its name and the
/// write count that it must reach.
const LOST_WRITES_FILE: &str = "lost_writes";

/// The required write counts of the watermark files that were found to be stale. A file that has
/// been raised since has a higher count.
pub(super) fn noted_lost_writes(home: &Home) -> BTreeMap<String, u64> {
    let text = std::fs::read_to_string(home.state().join(LOST_WRITES_FILE)).unwrap_or_default();
    let entry = |line: &str| {
        let (name, seq) = line.split_once(' ')?;
        Some((name.to_owned(), seq.parse().ok()?))
    };
    text.lines().filter_map(entry).collect()
}

pub(super) fn note_lost_writes(home: &Home, lost: BTreeMap<String, u64>) -> io::Result<()> {
    if lost.is_empty() {
        return Ok(());
    }

    let mut noted = noted_lost_writes(home);
    noted.extend(lost);
    let text: String = noted.iter().map(|(name, seq)| format!("{name} {seq}\n")).collect();
    write_note(home, LOST_WRITES_FILE, &text)
}

/// Replaces a file in `state/`.
pub(super) fn write_note(home: &Home, name: &str, text: &str) -> io::Result<()> {
    replace_for_owner(&home.state().join(name), text)
}

/// Replaces a private file. If root writes it, the owner of its directory can still read it.
pub(super) fn replace_for_owner(path: &Path, text: &str) -> io::Result<()> {
    replace_private(path, text.as_bytes())?;

    let Some(directory) = path.parent().filter(|_| geteuid().is_root()) else { return Ok(()) };
    let owner = metadata(directory)?;
    if owner.uid() == 0 { Ok(()) } else { lchown(path, Some(owner.uid()), Some(owner.gid())) }
}
